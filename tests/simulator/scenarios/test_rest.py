"""A cluster is not at rest while a reverted fault can still fail a final check."""

import pytest

from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.v2.commands import Op
from tests.simulator.invariants import Violated
from tests.simulator.rest import wait_for_rest

from .scenario import Scenario


def scenario_at_rest(members=3, **tuning):
    scenario = Scenario(members, **tuning)
    return scenario, wait_for_rest(scenario.cluster)


@pytest.mark.parametrize("members", [2, 3])
@pytest.mark.parametrize("fault", ["pause", "frozen disk"])
def test_recovered_member_accepts_requests_once_the_cluster_is_at_rest(fault, members):
    scenario, leader = scenario_at_rest(members)
    run = scenario.others(leader)[0]
    (run.process.pause if fault == "pause" else run.machine.disk.freeze)()
    scenario.begin(leader, Op.SET, "/k")
    scenario.run(20.0)
    scenario.cluster.heal()
    wait_for_rest(scenario.cluster)
    assert scenario.put(run, "/k", "v").node.value == "v"


def test_rest_follows_a_delayed_removal_of_the_leader():
    scenario, leader = scenario_at_rest()
    scenario.run(6)  # A removal requires members that have been connected for a while.
    origin = scenario.others(leader)[0]
    scenario.network.link(origin.member_id, leader.member_id).forward_seconds = 2.0
    removal = ConfigChange(ConfigChangeKind.REMOVE, leader.member_id, b"")
    scenario.submit(origin, lambda run: run.node.config_changes.propose(removal))
    scenario.run(0.001)
    scenario.cluster.heal()
    assert leader.member_id in wait_for_rest(scenario.cluster).cluster.removed


def test_rest_follows_a_shutdown_of_the_leader():
    scenario, leader = scenario_at_rest()
    leader.process.after(0, scenario.cluster.stop, leader)
    wait_for_rest(scenario.cluster)
    assert not leader.process.alive
    assert len(scenario.cluster.serving()) == 3


def test_rest_follows_a_followers_delayed_notice_of_a_low_disk():
    scenario, leader = scenario_at_rest()
    follower = scenario.others(leader)[0]
    scenario.network.link(follower.member_id, leader.member_id).seconds = 2.0
    disk = follower.machine.disk
    disk.capacity = disk.used + scenario.cluster.tuning.disk_reserve_bytes // 2
    scenario.until(lambda: follower.node.disk_space.is_low)
    scenario.run(0.2)
    scenario.cluster.heal()
    assert wait_for_rest(scenario.cluster) is leader
    progress = leader.raft.progress[follower.member_id]
    has_stopped = scenario.cluster.run_while(lambda: progress.writable, 3.0)
    assert not has_stopped


def test_cluster_that_does_not_come_to_rest_is_a_violation():
    scenario, leader = scenario_at_rest()
    scenario.cluster.destroy(scenario.others(leader)[0].machine)
    with pytest.raises(Violated, match="after 2 s, because a member is down"):
        wait_for_rest(scenario.cluster, 2)
