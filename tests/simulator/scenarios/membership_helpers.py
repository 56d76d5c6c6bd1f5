"""Helpers that ``test_membership.py`` shares with other tests."""

import attrs

from kvd.errors import ReconfigurationRejected
from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.membership.codec import encode_record
from kvd.store.membership.members import MemberRecord
from tests.simulator.simulated_member import peer_url_of, record_of

from .world import World


def change(world, kind, member_id, *, peer_urls=None):
    """Request a membership change from the leader, retrying until it is applied."""
    record = record_of(member_id, learner=kind is ConfigChangeKind.ADD_LEARNER)
    if peer_urls is not None:
        record = attrs.evolve(record, peer_urls=peer_urls)
    context = b"" if kind is ConfigChangeKind.REMOVE else encode_record(record)
    requested = ConfigChange(kind, member_id, context)

    def done():
        results = world.submit(
            world.lead(), lambda run: run.node.reconfigure(requested)
        )
        world.until(lambda: results)
        return results[0] if not isinstance(results[0], Exception) else None

    while done() is None:
        world.run(0.1)


def add_learner(world, member_id, **how):
    machine = world.cluster.add_machine(member_id)
    world.cluster.start(machine)
    change(world, ConfigChangeKind.ADD_LEARNER, member_id, **how)


def removed_member_comes_back():
    world = World(3)
    leader = world.lead()
    gone = world.others(leader)[0].member_id
    world.isolate(gone)
    change(world, ConfigChangeKind.REMOVE, gone)
    world.run(5.0)  # long enough for the removed member to campaign
    term = world.lead().raft.term
    world.heal()
    machine = world.machine(gone)

    def gone_for_good():
        return machine.removed and machine.run is None

    world.until(gone_for_good)
    for _ in range(2):
        # Restart the removed member with its old data.
        machine.removed = False
        world.cluster.start(machine)
        world.until(gone_for_good, seconds=20.0)
    world.run(3.0)
    assert world.lead().raft.term == term
    assert world.lead() is leader
    world.put(leader, "/k", "v")
    assert leader.raft.status().configuration.voters == {1, 2, 3} - {gone}


def voters(world):
    return world.lead().raft.status().configuration.voters


def slow_newcomer(**how):
    world = World(1, snapshot_count=10, catchup_entries=0, **how)
    leader = world.lead()
    for number in range(50):
        world.put(leader, "/k", str(number))
    machine = world.cluster.add_machine(2)
    change(world, ConfigChangeKind.ADD_LEARNER, 2)
    for number in range(20):  # the new member has not started yet
        world.put(leader, "/k", str(number))
    world.cluster.start(machine)
    world.network.link(1, 2).seconds = 1.0
    for number in range(20):  # the new member's snapshot transfer is slow
        world.put(leader, "/k", str(number))
    world.heal()
    world.until(lambda: voters(world) == {1, 2})
    assert world.value(world.member(2), "/k") is not None
    world.put(world.member(2), "/k", "v")
    world.settle()


def everybody_moves(**how):
    world = World(3, **how)
    away = world.others(world.lead())[0].member_id
    rest = sorted({1, 2, 3} - {away})
    world.cluster.restarts = False
    world.cluster.power_cut(world.machine(away))
    for member_id in rest:
        url = peer_url_of(member_id, network=1)
        world.machine(member_id).addresses.add(url)
        change(world, ConfigChangeKind.UPDATE, member_id, peer_urls=(url,))
        world.machine(member_id).addresses.remove(record_of(member_id).peer_urls[0])
        world.put(world.lead(), "/k", str(member_id))
    world.cluster.start(world.machine(away))
    world.settle()
    assert world.member(away).cluster.members() == world.lead().cluster.members()


def everybody_else_is_replaced(**how):
    world = World(3, **how)
    away = world.others(world.lead())[0].member_id
    world.cluster.restarts = False
    world.cluster.power_cut(world.machine(away))
    for number, gone in enumerate(sorted({1, 2, 3} - {away}), 4):
        add_learner(world, number)
        world.until(lambda number=number: number in voters(world))
        change(world, ConfigChangeKind.REMOVE, gone)
        world.until(lambda gone=gone: world.machine(gone).removed)
    world.cluster.start(world.machine(away))
    world.until(lambda: world.machine(away).run and world.machine(away).run.ready)
    world.settle()
    assert voters(world) == {away, 4, 5}
    world.put(world.member(away), "/k", "v")


def two_changes_at_once():
    # M02: the second change is rejected, whichever member received it.
    world = World(3)
    one, two = world.others(world.lead())
    results = []
    for run, number in ((one, 8), (two, 9)):
        record = MemberRecord(number, "", (peer_url_of(number),), ())
        requested = ConfigChange(
            ConfigChangeKind.ADD_LEARNER, number, encode_record(record)
        )
        results.append(
            world.submit(
                run, lambda run, requested=requested: run.node.reconfigure(requested)
            )
        )
    started = world.timeline.now
    world.until(lambda: all(results))
    assert world.timeline.now - started < world.cluster.tuning.election_seconds
    rejected = [a[0] for a in results if isinstance(a[0], ReconfigurationRejected)]
    assert len(rejected) == 1
    assert len(world.lead().cluster.members()) == 4
