"""Scripted scenarios for the rules of Raft on complete members."""

import pytest

from kvd.errors import Unavailable
from kvd.raft.messages import AppendResponse, VoteResponse
from kvd.store.v2.commands import Op
from tests.simulator.scenarios.raft_rules_helpers import (
    _only_out,
    _ring,
    core_breaks,
    leader_dies_before_it_commits,
    partial_connectivity,
)

from .world import World


def test_new_leaders_noop_entry_commits_entries_of_previous_terms():
    leader_dies_before_it_commits()


def elections(world, times, before_each=lambda leader: None):
    """Cut the power of each successive leader, ``times`` times."""
    for number in range(times):
        leader = world.lead()
        world.put(leader, "/k", str(number))
        before_each(leader)
        world.cluster.power_cut(leader.machine)


def test_term_and_vote_are_fsynced_before_the_vote_response():
    world = World(3, election_ticks=3)
    votes = {}

    def observe(message):
        if type(message) is not VoteResponse or message.pre or not message.granted:
            return
        durable = world.cluster.invariants.logs[message.sender].hard_state
        assert durable.term >= message.term
        if durable.term == message.term:
            assert durable.vote == message.to
        assert votes.setdefault((message.sender, message.term), message.to) == (
            message.to
        )
        voter = world.machine(message.sender)
        # Cut the power right after the vote, which must survive the restart.
        if len(votes) % 2:
            world.timeline.after(0, world.cluster.power_cut, voter)

    world.network.observer = observe
    for machine in world.cluster.machines.values():
        machine.disk.sync_seconds = 0.05
    for _ in range(10):
        elections(world, 1)
    assert len(votes) >= 10


def test_term_and_vote_survive_a_restart_of_all_members():
    world = World(3)
    terms = []
    for number in range(8):
        leader = world.lead()
        world.put(leader, "/k", str(number))
        terms.append(leader.raft.term)
        for machine in world.cluster.machines.values():
            world.cluster.power_cut(machine)
    assert terms == sorted(set(terms))
    leader = world.lead()
    assert world.value(leader, "/k") == "7"
    assert world.actions("/k") == ["set"] * 8


def test_appended_entries_are_fsynced_before_they_are_acknowledged():
    world = World(3)
    seen = []

    def observe(message):
        if type(message) is AppendResponse and not message.rejected and message.index:
            log = world.cluster.invariants.logs[message.sender]
            assert max(log.last, log.base) >= message.index
            seen.append(message.index)

    world.network.observer = observe
    leader = world.lead()
    for run in world.others(leader):
        run.machine.disk.sync_seconds = 0.05
    for number in range(20):
        world.put(leader, "/k", str(number))
    assert max(seen) >= 20


def _bridge(network):
    network.isolate([2, 3], [4, 5])


def _only_in(network):
    for other in range(2, 6):
        network.cut(1, other)


@pytest.mark.parametrize("cut", [_ring, _bridge, _only_in, _only_out])
@pytest.mark.parametrize("first", [1, 2, 4])
def test_partially_connected_cluster_elects_and_keeps_a_leader(cut, first):
    partial_connectivity(cut, first)


def test_linearizable_read_waits_until_its_read_index_is_applied():
    world = World(3)
    leader = world.lead()
    follower = world.others(leader)[0]
    link = world.network.link(leader.member_id, follower.member_id)
    for number in range(20):
        link.seconds = 0.001 if number % 2 else 0.04
        event = world.put(leader, "/k", str(number))
        got = world.read(follower, "/k")
        assert got.node.value == str(number)
        assert got.etcd_index >= event.etcd_index


def test_read_stays_linearizable_when_leader_is_paused_at_any_step():
    """
    The leader is paused between two steps of a read, and resumes after an election.

    A read that is sent during the pause must see the new leader's write, or fail. The
    read that was already in flight may see either value.
    """
    outcomes = set()
    for steps in range(0, 40, 2):
        world = World(3, seed=f"pause {steps}")
        leader = world.lead()
        world.put(leader, "/k", "old")
        first = world.submit(leader, lambda run: run.node.read_index())
        for _ in range(steps):
            world.timeline.step(world.timeline.now + 1)
        leader.process.pause()
        second = world.submit(leader, lambda run: run.node.read_index())
        others = [run.member_id for run in world.others(leader)]
        other = world.lead(among=others)
        event = world.put(other, "/k", "new")
        seen = []

        def look(index, seen=seen, leader=leader):
            seen.append(world.value(leader, "/k"))
            return index

        leader.process.resume()
        third = world.submit(
            leader, lambda run, look=look: run.node.read_index().addCallback(look)
        )
        world.until(lambda second=second, third=third: second and third)
        assert first
        assert isinstance(second[0], Unavailable) or (
            leader.node.applied_index >= second[0]
            and world.get(leader, "/k").etcd_index >= event.etcd_index
        )
        assert seen in ([], ["new"])
        outcomes.add(type(second[0]).__name__)
    assert "int" in outcomes


def test_forwarded_write_is_never_proposed_twice():
    world = World(3)
    leader = world.lead()
    for one in (1, 2, 3):
        for other in (1, 2, 3):
            if one != other:
                world.network.link(one, other).repeat = 1.0
    results = []
    for number in range(60):
        follower = world.others(leader)[number % 2]
        results.append(world.begin(follower, Op.CREATE_IN_ORDER, "/q", str(number)))
        world.run(0.03)
        if number % 12 == 11:
            target = follower.member_id
            world.submit(
                leader, lambda run, to=target: run.node.transfer_leadership(to)
            )
            world.run(0.02)
            leader = world.lead()
        if number % 20 == 19:
            world.cluster.kill(leader.machine)
            leader = world.lead()
    world.run(4.0)
    world.settle()
    values = [event.node.value for event in world.cluster.event_log.events]
    assert len(values) == len(set(values))
    assert len(values) > 30
    for number, response in enumerate(results):
        if response and not isinstance(response[0], Exception):
            assert str(number) in values


def test_lost_proposal_is_reported_as_unknown_outcome():
    world = World(3)
    leader = world.lead()
    follower = world.others(leader)[0]
    world.network.link(follower.member_id, leader.member_id).drop = 1.0
    lost = world.begin(follower, Op.SET, "/lost", "x")
    world.run(0.02)
    world.heal()
    late = world.begin(follower, Op.SET, "/late", "y")
    world.run(0.02)
    leader.process.pause()
    cut = world.begin(follower, Op.SET, "/cut", "z")
    world.until(lambda: lost and late and cut)
    assert isinstance(lost[0], Unavailable)
    assert lost[0].may_take_effect
    assert late[0].value.node.value == "y"
    assert isinstance(cut[0], Unavailable)
    assert cut[0].may_take_effect
    leader.process.resume()
    world.settle()
    assert world.actions("/lost") == []
    assert len(world.actions("/cut")) <= 1


@pytest.mark.parametrize("seconds", [0.001, 0.2])
def test_follower_behind_the_compacted_log_receives_a_snapshot(seconds):
    """With slow links, the next snapshot is taken while this one is in transit."""
    world = World(3, snapshot_count=10, catchup_entries=0)
    leader = world.lead()
    slow = world.others(leader)[0]
    world.isolate(slow.member_id)
    for number in range(60):
        world.put(leader, f"/k{number % 7}", str(number))
    made = world.cluster.counts["snapshot_made"]
    assert made >= 5
    world.heal()
    world.network.link(leader.member_id, slow.member_id).seconds = seconds
    for number in range(60, 120):
        world.put(leader, f"/k{number % 7}", str(number))
    world.settle()
    assert world.network.counts.snapshots >= 1
    assert world.cluster.counts["snapshot_restored"] >= 1
    world.until(lambda: world.value(world.member(slow.member_id), "/k0") == "119")


def test_exception_in_raft_core_is_fatal():
    core_breaks()
