"""Ranked elections and proposals bound to a term (docs/design/failover.rst)."""

from itertools import permutations

import pytest

from kvd.errors import PeerError
from kvd.raft.codec import decode_message, encode_message
from kvd.raft.messages import EntryKind, Heartbeat, Propose, RequestVote
from tests.support.raft_log import entries_of

from .network import (
    Network,
    ack,
    make_follower,
    make_leader,
    start_lone_member,
    take_sent,
)


def led_by_one(size=3, **config):
    network = Network(range(1, size + 1), **config)
    return network, network.elect(1).raft.term


def report_down(member, member_id=1):
    member.raft.report_down(member_id)
    member.process_ready()


def forwarded(term, data=b"x"):
    return Propose(1, 3, term, ((EntryKind.NORMAL, data),))


def payloads(member):
    return [it.data for it in entries_of(member.log) if it.kind is EntryKind.NORMAL]


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("is_simultaneous", [False, True])
def test_crash_takes_one_term_and_no_tick_whoever_notices_first(size, is_simultaneous):
    for order in permutations(range(2, size + 1)):
        network, term = led_by_one(size)
        network[1].crash()
        for member_id in order:
            report_down(network[member_id])
            if not is_simultaneous:
                network.settle()
        network.settle()
        assert network.leader().raft.term == term + 1


@pytest.mark.parametrize("order", [(2, 3), (3, 2)])
def test_longer_log_outranks_a_higher_member_id(order):
    network, _ = led_by_one()
    network.cut.add((1, 3))
    network[1].propose(b"x")
    network.settle()
    network[1].crash()
    for member_id in order:
        report_down(network[member_id])
        network.settle()
    assert network.leader().id == 2


@pytest.mark.parametrize("size", [3, 5])
def test_silent_leader_is_replaced_one_tick_after_the_election_timeout(size):
    network, term = led_by_one(size)
    network[1].crash()
    network.tick(count=10)
    assert {member.raft.leader for member in network} == {1}
    network.tick()
    assert network.leader().raft.term == term + 1


@pytest.mark.parametrize(("size", "mistaken"), [(2, [2]), (3, [3]), (5, [4, 5])])
def test_false_alarms_of_a_minority_cause_no_election(size, mistaken):
    network, term = led_by_one(size)
    for _ in range(30):
        for member_id in mistaken:
            report_down(network[member_id])
        network.settle()
        network.tick()
        assert {(m.raft.leader, m.raft.term) for m in network} == {(1, term)}


def test_crash_of_a_follower_starts_no_pre_vote():
    network, _ = led_by_one()
    report_down(network[2], 3)
    assert network[2].raft.leader == 1


@pytest.mark.parametrize("option", ["pre_vote", "check_quorum"])
def test_crash_report_is_ignored_if_a_false_alarm_could_depose_the_leader(option):
    network, _ = led_by_one(**{option: False})
    report_down(network[2])
    assert network[2].raft.leader == 1


@pytest.mark.parametrize("pre_vote", [False, True])
def test_learner_forgets_a_silent_leader_without_campaigning(pre_vote):
    member = start_lone_member(voters=(2, 3), learners=(1,), pre_vote=pre_vote)
    make_follower(member)
    member.tick(40)
    assert member.raft.leader == 0
    assert take_sent(member, RequestVote) == []


def test_highest_ranked_member_that_cannot_win_delays_only_the_first_attempt():
    network, _ = led_by_one(5)
    network[1].crash()
    network.cut.update((sender, 5) for sender in (2, 3, 4))
    for member_id in (5, 4, 3, 2):
        report_down(network[member_id])
    network.settle()
    assert network.leader() is None
    assert network.until_leader(ticks=40).id != 5


def test_bound_proposal_names_the_followers_term():
    member = start_lone_member()
    make_follower(member, term=7)
    member.raft.propose([b"x"], bound=True)
    member.process_ready()
    assert [message.term for message in take_sent(member, Propose)] == [7]


def test_leader_appends_a_bound_proposal_only_in_its_term():
    member = start_lone_member(term=4)
    term = make_leader(member)
    member.step(forwarded(term - 1, b"earlier"))
    member.step(forwarded(term, b"current"))
    member.step(forwarded(term + 1, b"later"))
    member.step(forwarded(0, b"unbound"))
    assert payloads(member) == [b"current", b"unbound"]


def test_bound_proposals_wait_for_a_transfer_to_abort_within_the_size_limit():
    member = start_lone_member(check_quorum=False, uncommitted_bytes_max=1000)
    term = make_leader(member)
    ack(member, 2, 3)
    member.transfer(2)
    for data in (b"a" * 600, b"b" * 600):
        member.step(forwarded(term, data))
    assert payloads(member) == []
    member.tick(10)
    assert payloads(member) == [b"a" * 600]


def test_proposals_held_for_a_transfer_do_not_outlive_the_term():
    member = start_lone_member(check_quorum=False)
    term = make_leader(member)
    member.transfer(2)
    member.step(forwarded(term))
    member.step(Heartbeat(1, 2, term + 1, 0, 1))
    make_leader(member)
    member.transfer(2)
    member.tick(10)
    assert member.has_notice("transfer_aborted")
    assert payloads(member) == []


def test_bound_proposal_ends_with_a_byte_that_kvd_1_0_rejects():
    bound = encode_message(forwarded(7))
    assert encode_message(forwarded(0)).endswith(b"x")
    assert bound.endswith(b"x\x01")
    with pytest.raises(PeerError, match="not marked"):
        decode_message(bound[:-1])
