"""Helpers that ``test_durability.py`` shares with other tests."""

from kvd.errors import Unavailable
from kvd.raft.messages import RaftRole
from kvd.store.v2.commands import Op

from .world import World


def single_node(factories=None):
    """Cut a single member's power after each response, and then at each disk write."""
    world = World(
        1, segment_bytes=1024, snapshot_count=7, catchup_entries=0, factories=factories
    )
    machine = world.machine(1)
    for number in range(12):
        run = world.lead()
        world.put(run, "/k", str(number))
        world.cluster.power_cut(machine)
        assert world.value(world.lead(), "/k") == str(number)
    acknowledged = "11"
    maybe = set()
    for calls in range(24):
        run = world.lead()
        machine.disk.crash_after = calls
        number = 0
        while run.process.alive:
            value = f"{calls}.{number}"
            number += 1
            results = world.begin(run, Op.SET, "/k", value)
            maybe = {value}
            world.until(lambda run=run, got=results: got or not run.process.alive)
            if results and not isinstance(results[0], Exception):
                acknowledged, maybe = value, set()
        found = world.value(world.lead(), "/k")
        assert found in {acknowledged} | maybe
        acknowledged = found


def slow_fsync(whose, factories=None):
    """Check that leadership survives fsyncs of 2 s, which is four election timeouts."""
    # A save that waits behind another job must not count as stuck.
    world = World(3, factories=factories, request_timeout_seconds=6.0)
    leader = world.lead()
    term = leader.raft.term
    slow = {
        "leader": [leader],
        "follower": world.others(leader)[:1],
        "all": [leader, *world.others(leader)],
    }[whose]
    world.run(1.0)
    for run in slow:
        run.machine.disk.sync_seconds = 2.0
    order = []
    results = []
    for number in range(10):
        got = world.begin(leader, Op.SET, "/k", str(number))
        results.append(got)
        world.run(0.05)
    deadline = world.timeline.now + 20.0
    while world.timeline.now < deadline:
        world.run(0.1)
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
