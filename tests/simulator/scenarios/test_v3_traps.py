"""Regression scenarios for v3 bugs that etcd releases have had, on complete members."""

from itertools import permutations

import pytest

from kvd.store.mvcc.rpc_errors import RequestRejected, Status
from tests.simulator.scenarios.scenario import Scenario
from tests.simulator.v3_history import hashes


def serving_v3(members, **tuning):
    scenario = Scenario(members, **tuning)
    scenario.lead()
    scenario.level()
    return scenario


def test_single_member_responds_only_after_write_is_durable():
    # etcd #14370
    scenario = serving_v3(1, segment_bytes=1024, snapshot_count=7, catchup_entries=0)
    for number in range(1, 13):
        run = scenario.lead()
        scenario.result(run, "Put", key=b"k", value=b"%d" % number)
        scenario.cluster.power_cut(run.machine)
        (found,) = scenario.result(scenario.lead(), "Range", key=b"k").kvs
        assert (found.version, found.value) == (number, b"%d" % number)


@pytest.mark.parametrize("which", ["leader", "follower"])
def test_data_and_applied_index_are_consistent_after_a_crash(which):
    # etcd #13766. The member crashes at each of its disk operations in turn.
    scenario = serving_v3(3, segment_bytes=1024, snapshot_count=5, catchup_entries=0)
    for step in range(12):
        leader = scenario.lead()
        other, victim = scenario.others(leader)
        if which == "leader":
            victim = leader
        victim.machine.disk.crash_after = step
        number = 0
        while victim.process.alive:
            number += 1
            scenario.call(other, "Put", key=b"k%d" % (number % 3), value=b"%d" % step)
            scenario.run(0.01)
        scenario.settle()
        assert scenario.member(victim.member_id).restored_index or step < 6
        runs = scenario.cluster.serving()
        (revision,) = {run.v3.revision for run in runs}
        assert len({hashes(run, revision) for run in runs}) == 1


def test_linearizable_read_sees_all_earlier_writes_while_the_leader_is_paused():
    # etcd #7331, #20418, #21375
    scenario = serving_v3(3)
    responded = 0
    for steps in range(30):
        old = scenario.lead()
        follower = scenario.others(old)[0]
        scenario.settle()
        # Pause the leader at a different step of the reads each time.
        for run in (old, follower):
            scenario.call(run, "Range", key=b"k")
        for _ in range(steps):
            scenario.virtual_time.step(scenario.virtual_time.now + 1)
        old.process.pause()
        new = scenario.lead(among=[run.member_id for run in scenario.others(old)])
        scenario.result(new, "Put", key=b"k", value=b"%d" % steps)
        reads = [scenario.call(run, "Range", key=b"k") for run in (old, follower, new)]
        old.process.resume()
        scenario.until(lambda reads=reads: all(reads))
        for (response,) in reads:
            if isinstance(response, RequestRejected):
                assert response.rejection.status is Status.UNAVAILABLE
            else:
                assert [record.value for record in response.kvs] == [b"%d" % steps]
                responded += 1
    assert responded > 60


def test_write_is_applied_at_most_once():
    # etcd #18424
    scenario = serving_v3(3)
    for ends in permutations(scenario.cluster.machines, 2):
        link = scenario.network.link(*ends)
        link.repeat, link.drop = 0.3, 0.1
    for number in range(60):
        leader = scenario.lead()
        follower = scenario.others(leader)[number % 2]
        scenario.call(follower, "Put", key=b"k%d" % number)
        scenario.run(0.01)
        if number % 6 == 0:
            scenario.cluster.kill(leader.machine)
    scenario.heal()
    scenario.settle()
    found = scenario.result(scenario.lead(), "Range", key=b"k", range_end=b"l").kvs
    assert len(found) > 40
    assert {item.version for item in found} == {1}
