"""No request takes effect long after its client has given up on it."""

from math import inf

from kvd.errors import Unavailable
from kvd.replica.node.proposals import ProposalTracker
from kvd.store.v2.commands import Op
from tests.simulator.upgrades import FIRST_RELEASE

from .world import World


def values_after_write_was_queued_at_a_deposed_leader():
    # The leader starts a transfer, learns the next term but not its leader, and is then
    # partitioned for 90 seconds. Only below feature level 5 does it queue the write.
    world = World(3, request_timeout_seconds=7.0)
    for machine in world.cluster.machines.values():
        machine.feature_level_max = FIRST_RELEASE
    leader = world.lead()
    follower, target = world.others(leader)
    world.put(leader, "/owner", "nobody")
    world.settle()
    world.submit(leader, lambda run: run.node.transfer_leadership(target.member_id))
    results = world.begin(follower, Op.SET, "/owner", "old")
    held = leader.node.proposals
    world.until(lambda: leader.raft.leader == 0 and held.has_queued_proposals)
    world.isolate(leader.member_id)
    world.run(30.0)
    assert isinstance(results[0], Unavailable)
    assert results[0].may_take_effect
    world.put(world.lead(), "/owner", "new")
    world.run(60.0)
    world.heal()
    world.run(10.0)
    world.settle()
    return {world.value(run, "/owner") for run in world.cluster.serving()}


def test_write_queued_at_a_deposed_leader_is_not_applied_after_it_has_timed_out():
    assert values_after_write_was_queued_at_a_deposed_leader() == {"new"}


def test_scenario_finds_forwarded_write_that_is_queued_without_a_timeout(monkeypatch):
    enqueue = ProposalTracker.enqueue_forwarded
    monkeypatch.setattr(
        ProposalTracker,
        "enqueue_forwarded",
        lambda self, message, *, now: enqueue(self, message, now=inf),
    )
    assert values_after_write_was_queued_at_a_deposed_leader() == {"old"}


def test_requests_queued_during_long_leader_pause_are_not_applied():
    # No other member can be elected, so the leader is still in office when it resumes.
    world = World(3, request_timeout_seconds=3.0)
    leader = world.lead()
    follower, gone = world.others(leader)
    world.put(leader, "/owner", "nobody")
    world.settle()
    world.cluster.restarts = False
    world.cluster.kill(gone.machine)
    leader.process.pause()
    results = world.begin(follower, Op.SET, "/owner", "old")
    at_the_leader = world.begin(leader, Op.SET, "/owner", "older")
    world.run(60.0)
    assert isinstance(results[0], Unavailable)
    leader.process.resume()
    world.until(lambda: at_the_leader)
    assert isinstance(at_the_leader[0], Unavailable)
    assert not at_the_leader[0].may_take_effect
    world.run(5.0)
    assert world.value(world.lead(), "/owner") == "nobody"
    world.put(world.lead(), "/owner", "new")


def test_short_process_pause_does_not_fail_requests():
    world = World(1)
    leader = world.lead()
    leader.process.pause()
    results = world.begin(leader, Op.SET, "/k", "v")
    world.run(2.0)
    leader.process.resume()
    world.until(lambda: results)
    assert world.value(leader, "/k") == "v"
