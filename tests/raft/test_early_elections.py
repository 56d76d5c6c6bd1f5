"""Replacing a leader before the election timeout (docs/design/failover.rst)."""

import attrs
import pytest

from kvd.raft.election import SUSPICION_DECAY_ELECTIONS
from kvd.raft.messages import AppendEntries, ConfigChangeKind, RequestVote, VoteResponse
from tests.raft.network import (
    Network,
    change_entry,
    make_follower,
    start_lone_member,
    take_sent,
)


def stable_cluster(size=3, **config):
    network = Network(range(1, size + 1), **{"early_elections": True} | config)
    network.elect(1)
    return network


def pause_leader(network, ticks):
    """Silence the leader for a while, and return the number of new terms."""
    leader = network.leader()
    term = leader.raft.term
    network.isolate(leader.id)
    network.tick(*network.members.keys() - {leader.id}, count=ticks)
    network.heal()
    network.tick(network.leader().id, count=2)
    return network.leader().raft.term - term


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize(("ticks", "terms"), [(2, 0), (3, 1)])
def test_leader_is_replaced_after_three_silent_ticks(size, ticks, terms):
    assert pause_leader(stable_cluster(size), ticks) == terms


@pytest.mark.parametrize("option", ["early_elections", "pre_vote", "check_quorum"])
def test_early_elections_need_the_option_and_harmless_false_alarms(option):
    assert pause_leader(stable_cluster(**{option: False}), 9) == 0


def test_member_without_the_option_ignores_early_pre_votes():
    network = stable_cluster()
    network[2].config = attrs.evolve(network[2].config, early_elections=False)
    network.restart(2)
    network.tick(1)
    assert pause_leader(network, 9) == 0


def test_members_with_unwritable_disks_keep_a_silent_leader():
    network = stable_cluster()
    for member in network:
        member.raft.report_disk_health(writable=False)
    assert pause_leader(network, 9) == 0


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("ticks", [3, 5, 9])
def test_leadership_settles_if_every_leader_pauses(size, ticks):
    network = stable_cluster(size)
    terms = [pause_leader(network, ticks) for _ in range(15)]
    assert terms[0] == 1
    assert not any(terms[5:])


def test_suspicion_timeout_recovers_in_a_stable_cluster():
    network = stable_cluster(election_ticks=5)
    assert [pause_leader(network, 3) for _ in range(2)] == [1, 0]
    network.tick(count=2 * SUSPICION_DECAY_ELECTIONS * 5)
    assert pause_leader(network, 3) == 1


def suspicious_follower():
    member = start_lone_member(early_elections=True)
    make_follower(member, 2, term=1)
    member.read(1)
    member.tick(3)
    assert [request.pre for request in take_sent(member, RequestVote)] == [True, True]
    return member


def test_false_alarm_keeps_the_leader_and_pending_reads():
    member = suspicious_follower()
    member.step(VoteResponse(1, 3, 1, False, True))
    make_follower(member, 2)
    member.tick(2)
    member.step(VoteResponse(1, 3, 2, True, True))
    assert (member.raft.leader, member.raft.term, member.dropped) == (2, 1, [])


def test_member_that_yields_to_a_rival_withdraws_its_early_pre_vote():
    member = suspicious_follower()
    member.step(RequestVote(1, 3, 2, 0, 0, True, False))
    member.tick()
    member.step(VoteResponse(1, 2, 2, True, True))
    assert take_sent(member, RequestVote) == []
    assert member.raft.leader == 2


def test_early_pre_vote_is_not_won_with_an_outdated_configuration():
    member = suspicious_follower()
    change = change_entry(1, 1, ConfigChangeKind.ADD_VOTER, 4)
    member.step(AppendEntries(1, 2, 1, 0, 0, (change,), 0))
    member.tick(3)
    member.step(VoteResponse(1, 3, 2, True, True, 1, 1))
    assert member.raft.term == 1
