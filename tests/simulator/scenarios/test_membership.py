"""Scripted scenarios for membership changes on complete members."""

from copy import copy
from functools import partial

from kvd.raft.messages import ConfigChange, ConfigChangeKind, Propose
from tests.simulator.member import Factories
from tests.simulator.scenarios.membership_helpers import (
    add_learner,
    change,
    everybody_else_is_replaced,
    everybody_moves,
    removed_member_comes_back,
    slow_newcomer,
    two_changes_at_once,
    voters,
)
from tests.simulator.simulated_member import peer_url_of, record_of
from tests.simulator.transport import DialingTransport

from .world import World


def configurations(world):
    return {run.raft.status().configuration for run in world.cluster.serving()}


def test_removed_member_cannot_disrupt_elections_or_rejoin_the_cluster():
    removed_member_comes_back()


def test_removed_member_learns_of_removal():
    for member_id in (1, 2, 3):  # one of these is the leader
        world = World(3)
        world.lead()
        change(world, ConfigChangeKind.REMOVE, member_id)
        world.until(lambda: world.machine(member_id).removed)
        rest = [other for other in (1, 2, 3) if other != member_id]
        leader = world.lead(among=rest)
        world.put(leader, "/k", "v")
        world.settle()


def test_snapshot_includes_the_cluster_membership():
    world = World(3, snapshot_count=8, catchup_entries=0, promote_learners=False)
    leader = world.lead()
    slow = world.others(leader)[0].member_id
    world.isolate(slow)
    add_learner(world, 4)
    world.isolate(slow)
    world.until(
        lambda: (
            world.lead().raft.status().progress
            and world.member(4).node.applied_index >= 5
        )
    )
    change(world, ConfigChangeKind.ADD_VOTER, 4)
    for number in range(40):
        world.put(world.lead(), "/k", str(number))
    world.heal()
    world.settle()
    assert world.cluster.counts["snapshot_restored"] >= 1
    (before,) = configurations(world)
    assert before.voters == {1, 2, 3, 4}
    assert world.member(slow).cluster.members() == world.lead().cluster.members()
    for machine in list(world.cluster.machines.values()):
        world.cluster.power_cut(machine)
    world.lead()
    world.settle()
    assert configurations(world) == {before}


def test_config_changes_are_replayed_at_restart():
    world = World(3, promote_learners=False)
    world.lead()
    add_learner(world, 4)
    add_learner(world, 5)
    world.run(1.0)
    change(world, ConfigChangeKind.ADD_VOTER, 4)
    change(world, ConfigChangeKind.REMOVE, 2)
    world.until(lambda: world.machine(2).removed)
    world.settle()
    (before,) = configurations(world)
    assert (before.voters, before.learners) == ({1, 3, 4}, {5})
    for _ in range(3):
        for machine in world.cluster.machines.values():
            if not machine.removed:
                world.cluster.power_cut(machine)
        world.lead()
        world.settle()
        assert configurations(world) == {before}
        assert {
            record.member_id for record in world.lead().cluster.members()
        } == before.voters | before.learners


def test_new_member_catches_up_and_becomes_a_voter():
    newcomer_joins()


def newcomer_joins(**how):
    world = World(3, snapshot_count=8, catchup_entries=0, **how)
    for number in range(30):
        world.put(world.lead(), "/k", str(number))
    add_learner(world, 4)
    world.until(lambda: voters(world) == {1, 2, 3, 4})
    world.settle()
    assert world.cluster.counts["snapshot_restored"] >= 1
    world.put(world.member(4), "/k", "by the newcomer")


def test_adding_a_member_does_not_reduce_availability():
    # M14, M15: once the second member votes, a quorum needs both members.
    slow_newcomer()


def test_wrong_peer_url_of_new_member_does_not_disturb_cluster():
    world = World(3)
    leader = world.lead()
    term = leader.raft.term
    add_learner(world, 4, peer_urls=(peer_url_of(4, network=255),))
    for number in range(20):
        world.put(leader, "/k", str(number))
        world.run(0.5)
    assert world.lead() is leader
    assert leader.raft.term == term
    assert voters(world) == {1, 2, 3}
    # its join was rejected
    assert 4 not in {run.member_id for run in world.cluster.serving()}
    change(world, ConfigChangeKind.UPDATE, 4, peer_urls=record_of(4).peer_urls)
    world.until(lambda: voters(world) == {1, 2, 3, 4})
    world.settle()


def test_members_reconnect_after_a_peer_url_is_updated():
    # M18: a follower that was down during the URL changes still finds its peers.
    everybody_moves()


def test_member_rejoins_after_all_its_peers_were_replaced():
    everybody_else_is_replaced()


def test_removing_one_of_two_members_survives_a_power_loss():
    for seed in range(12):
        one_of_two_is_removed(seed)


def one_of_two_is_removed(seed, **how):
    world = World(2, seed=f"two {seed}", **how)
    leader = world.lead()
    stays, goes = leader.member_id, 3 - leader.member_id
    requested = ConfigChange(ConfigChangeKind.REMOVE, goes)
    machine = world.machine(stays)
    world.submit(leader, lambda run: run.node.reconfigure(requested))
    machine.disk.crash_after = seed
    world.run(0.2)
    machine.disk.crash_after = -1
    if machine.run is not None and machine.run.ready:
        world.cluster.power_cut(machine)
    world.member(stays)
    if goes in world.lead().raft.status().configuration.voters:
        change(world, ConfigChangeKind.REMOVE, goes)
    world.until(lambda: world.machine(goes).removed)
    assert voters(world) == {stays}
    world.put(world.member(stays), "/k", "v")


def test_only_one_config_change_may_be_in_flight():
    two_changes_at_once()


def test_new_member_that_never_published_its_attributes_can_rejoin_after_disk_loss():
    """The leader remembers the first disk's match index, and must probe again."""
    unheard = {4}

    class Transport(DialingTransport):
        def send(self, messages):
            super().send(
                [
                    message
                    for message in messages
                    if message.sender not in unheard or type(message) is not Propose
                ]
            )

    world = World(3, factories=Factories(transport=Transport))
    leader = world.lead()
    for number in range(50):
        world.put(leader, f"/k{number}", "v")
    add_learner(world, 4)
    world.run(3.0)
    (progress,) = [
        item for item in leader.raft.status().progress if item.member_id == 4
    ]
    assert progress.match > 50
    assert not leader.cluster.member(4).client_urls
    unheard.clear()
    world.cluster.lose_disk(world.machine(4))
    world.until(lambda: 4 in leader.raft.status().configuration.voters)
    world.settle()
    assert world.value(world.member(4), "/k49") == "v"


def test_member_after_force_new_cluster_never_follows_a_leader_of_the_old_cluster():
    # Both clusters have the same ID, and the old one still lists the forced member.
    old = World(3, promote_learners=True)
    old.level()
    new = copy(old)  # on the same network
    old.cluster.branched = partial(setattr, new, "cluster")
    forced = old.others(old.lead())[0].member_id
    old.cluster.force(old.machine(forced))
    for world in (new, old):
        added = world.cluster.free_id()
        add_learner(world, added)
        while added not in voters(world):
            world.run(0.1)
    leader = old.lead()
    leader.process.after(0, leader.node.transfer_leadership, added)
    old_cluster_leader = old.lead(among=[added])
    # Leave the forced member without a leader, so that it might follow another.
    new.cluster.restarts = False
    for machine in new.cluster.machines.values():
        new.cluster.kill(machine)
    new.cluster.start(new.machine(forced))
    run = new.member(forced)
    leaders = set()
    for _ in range(20):
        new.run(0.1)
        leaders.add(run.raft.leader)
    assert leaders == {0}
    assert old.cluster.leader() is old_cluster_leader, "its higher term has no effect"
    counted = {
        progress.member_id: progress.match
        for progress in old_cluster_leader.raft.status().progress
    }
    assert counted[forced] == 0


def test_followers_accept_connections_from_each_other():
    """A follower accepts all known peers, not only its leader."""
    world = World(3, seed="peers")
    one, other = world.others(world.lead())
    world.settle()
    assert one.transport.reaches(other.member_id)
