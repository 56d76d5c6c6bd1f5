"""Scripted durability scenarios, which also run with planted bugs."""

from kvd.errors import Unavailable
from kvd.raft.messages import RaftRole
from kvd.store.v2.commands import Op

from .scenario import Scenario


def single_node(factories=None):
    """Cut a single member's power after each response, and then at each disk write."""
    scenario = Scenario(
        1, segment_bytes=1024, snapshot_count=7, catchup_entries=0, factories=factories
    )
    machine = scenario.machine(1)
    for number in range(12):
        run = scenario.lead()
        scenario.put(run, "/k", str(number))
        scenario.cluster.power_cut(machine)
        assert scenario.value(scenario.lead(), "/k") == str(number)
    acknowledged = "11"
    maybe = set()
    for calls in range(24):
        run = scenario.lead()
        machine.disk.crash_after = calls
        number = 0
        while run.process.alive:
            value = f"{calls}.{number}"
            number += 1
            results = scenario.begin(run, Op.SET, "/k", value)
            maybe = {value}
            scenario.until(lambda run=run, got=results: got or not run.process.alive)
            if results and not isinstance(results[0], Exception):
                acknowledged, maybe = value, set()
        found = scenario.value(scenario.lead(), "/k")
        assert found in {acknowledged} | maybe
        acknowledged = found


def slow_fsync(whose, factories=None):
    """Check that leadership survives fsyncs of 2 s, which is four election timeouts."""
    # A save that waits behind another job must not count as stuck.
    scenario = Scenario(3, factories=factories, request_timeout_seconds=6.0)
    leader = scenario.lead()
    term = leader.raft.term
    slow = {
        "leader": [leader],
        "follower": scenario.others(leader)[:1],
        "all": [leader, *scenario.others(leader)],
    }[whose]
    scenario.run(1.0)
    for run in slow:
        run.machine.disk.sync_seconds = 2.0
    order = []
    results = []
    for number in range(10):
        got = scenario.begin(leader, Op.SET, "/k", str(number))
        results.append(got)
        scenario.run(0.05)
    deadline = scenario.virtual_time.now + 20.0
    while scenario.virtual_time.now < deadline:
        scenario.run(0.1)
        for number, got in enumerate(results):
            if got and number not in order:
                order.append(number)
        if leader.raft.role is not RaftRole.LEADER:
            break
    assert leader.raft.role is RaftRole.LEADER
    assert leader.raft.term == term
    assert order == sorted(order)
    assert len(order) == 10
    taken = [got[0] for got in results if not isinstance(got[0], Unavailable)]
    assert [applied.index for applied in taken] == sorted(a.index for a in taken)
    if whose != "all":
        assert taken
