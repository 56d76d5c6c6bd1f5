"""Autopilot neither removes nor empties a member whose history differs."""

import copy

import pytest

from tests.simulator.autopilot.cluster import AutopilotCluster

DEAD_SECONDS = 20


def switch_off(machine):
    machine.is_enabled = False
    machine.kill()


def forked_cluster():
    """Return a cluster whose majority went back, and its survivor, which is off."""
    cluster = AutopilotCluster(dead_member_timeout=DEAD_SECONDS * 1000)
    *restored, survivor = cluster.start(3)
    assert cluster.settle()
    volumes = [copy.deepcopy(machine.disk) for machine in restored]
    cluster.run(10)
    switch_off(survivor)
    for machine, volume in zip(restored, volumes, strict=True):
        volume.power_cut()
        machine.attach(volume)
    cluster.run(8)
    cluster.newest = cluster.leader().parts.cluster
    return cluster, survivor


def member_names(cluster):
    return sorted(record.name for record in cluster.leader().parts.cluster.members())


def assert_keeps_its_data(cluster, survivor):
    member_id = survivor.disk.member_id()
    survivor.start()
    cluster.run(3 * DEAD_SECONDS)
    assert survivor.parts.identity.member_id == member_id
    assert survivor.parts.transport.differing_members()
    assert not survivor.disk.exists("/data/member/quarantine")
    assert survivor.disk.copies() == []


def test_running_survivor_loses_its_vote_to_a_standby_but_stays_a_member():
    cluster, survivor = forked_cluster()
    cluster.machines[3].start()
    assert_keeps_its_data(cluster, survivor)
    assert member_names(cluster) == ["m1", "m2", "m3", "m4"]
    assert cluster.leader().parts.cluster.member(survivor.disk.member_id()).learner


@pytest.mark.parametrize("knows_a_member", [True, False])
def test_survivor_that_was_removed_while_it_was_off_keeps_its_data(knows_a_member):
    cluster, survivor = forked_cluster()
    cluster.machines[3].start()
    cluster.run(2 * DEAD_SECONDS)
    assert member_names(cluster) == ["m1", "m2", "m4"]
    for machine in () if knows_a_member else cluster.machines[:2]:
        machine.attach(machine.new_volume())
        assert cluster.settle()
    assert_keeps_its_data(cluster, survivor)


def test_survivor_joins_again_once_the_operator_has_moved_its_data_away():
    cluster, survivor = forked_cluster()
    assert_keeps_its_data(cluster, survivor)
    survivor.attach(survivor.new_volume())
    assert cluster.settle()


@pytest.mark.parametrize("missed_writes", [0, 2])
def test_after_a_forced_start_only_a_member_without_newer_writes_joins(missed_writes):
    cluster = AutopilotCluster()
    cluster._write = lambda _: None
    lost, returning, forced = cluster.start(3)
    assert cluster.settle()
    cluster.run(2)
    for machine in cluster.machines[:3]:
        if machine.parts.node.is_leader and machine is not lost:
            machine.parts.node.leadership.transfer(lost.parts.node.member_id)
    cluster.run(2)
    switch_off(forced)
    for _ in range(missed_writes):
        AutopilotCluster._write(cluster, lost)
        cluster.run(1)
    switch_off(lost)
    switch_off(returning)
    del cluster.directory_ids[forced.disk.member_id()]  # The forced start replaces it.
    forced.options = {"force_new_cluster": True}
    forced.start()
    cluster.run(5)
    returning.start()
    cluster.run(30)
    assert bool(returning.disk.copies()) == returning.is_serving == (not missed_writes)
