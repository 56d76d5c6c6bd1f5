"""
Leadership transfer (Raft thesis 3.10).
"""

from kvd.raft.messages import (
    AppendEntries,
    ConfigChangeKind,
    ConfigChangeRejection,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    LeadershipTransferRequest,
    Propose,
    RaftRole,
    RequestVote,
    TimeoutNow,
)

from .network import (
    Network,
    ack,
    make_follower,
    make_leader,
    start_lone_member,
    take_sent,
)


def make_ready_leader(**how):
    member = start_lone_member(**how)
    make_leader(member)
    ack(member, 2, 3)
    take_sent(member)
    return member


def test_leader_transfer_to_an_up_to_date_member_succeeds():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.tick(count=1)
    assert leader.transfer(2)
    network.settle()
    assert network[2].raft.role is RaftRole.LEADER
    assert network[1].raft.leader == 2
    votes = [m for m in network.sent if isinstance(m, RequestVote) and m.sender == 2]
    assert all(m.transfer and not m.pre for m in votes)
    network.check()


def test_leader_transfer_waits_for_a_slow_target():
    member = make_ready_leader()
    member.propose(b"x")
    assert member.transfer(2)
    assert take_sent(member, TimeoutNow) == []
    ack(member, 3)
    assert take_sent(member, TimeoutNow) == []
    ack(member, 2)
    assert take_sent(member, TimeoutNow) == [TimeoutNow(2, 1, member.raft.term)]


def test_unfinished_leader_transfer_is_aborted_after_an_election_timeout():
    member = make_ready_leader()
    member.propose(b"x")
    member.transfer(2)
    for _ in range(10):
        member.tick()
        member.step(
            HeartbeatResponse(1, 3, member.raft.term, member.state.heartbeat.round)
        )
    assert member.raft.status().transferring_to == 0
    assert member.has_notice("transfer_aborted")
    ack(member, 2)
    assert take_sent(member, TimeoutNow) == []
    assert member.propose(b"y")


def test_leader_transfer_to_a_non_voter_is_rejected():
    member = make_ready_leader(learners=(4,))
    for target in (9, 4, 1):
        assert not member.transfer(target)
    assert member.propose(b"x")


def test_leader_transfer_ends_when_the_target_is_removed():
    member = make_ready_leader()
    assert member.change(ConfigChangeKind.REMOVE, 3) is None
    member.transfer(3)
    take_sent(member)
    ack(member, 2)
    assert 3 not in member.state.configuration.voters
    assert member.raft.status().transferring_to == 0
    assert member.propose(b"y")


def test_second_leader_transfer_replaces_the_first():
    member = make_ready_leader()
    member.propose(b"x")
    member.transfer(2)
    member.tick(5)
    assert member.transfer(2), "a repeated request has no effect"
    assert member.state.transfer.elapsed_ticks == 5
    member.transfer(3)
    assert member.state.transfer.elapsed_ticks == 0
    ack(member, 2)
    assert take_sent(member, TimeoutNow) == []
    ack(member, 3)
    assert [m.to for m in take_sent(member, TimeoutNow)] == [3]


def test_proposals_are_blocked_during_a_leader_transfer():
    member = make_ready_leader()
    member.transfer(2)
    assert not member.propose(b"x")
    assert (
        member.change(ConfigChangeKind.REMOVE, 3) is ConfigChangeRejection.TRANSFERRING
    )
    member.step(Propose(1, 3, 0, ((EntryKind.NORMAL, b"z"),)))
    assert member.log.last == 1
    assert take_sent(member, AppendEntries) == []


def test_leader_transfer_is_canceled_when_the_leader_steps_down():
    member = make_ready_leader()
    member.transfer(2)
    take_sent(member)
    member.step(Heartbeat(1, 3, member.raft.term + 1, 0, 1))
    assert member.raft.status().transferring_to == 0
    make_leader(member)
    ack(member, 2, 3)
    assert take_sent(member, TimeoutNow) == []
    assert member.propose(b"x")


def test_lost_timeoutnow_message_is_resent_during_a_leadership_transfer():
    member = make_ready_leader()
    member.transfer(2)
    take_sent(member)
    member.tick(2)
    take_sent(member)
    member.step(HeartbeatResponse(1, 2, member.raft.term, member.state.heartbeat.round))
    assert take_sent(member, TimeoutNow) == [TimeoutNow(2, 1, member.raft.term)]


def test_follower_forwards_a_transfer_request_to_the_leader():
    member = start_lone_member()
    assert not member.transfer(2)
    make_follower(member, 2, term=1)
    assert member.transfer(3)
    assert take_sent(member) == [LeadershipTransferRequest(2, 1, 0, 3)]
    member = make_ready_leader()
    member.step(LeadershipTransferRequest(1, 2, 0, 2))
    assert take_sent(member, TimeoutNow) == [TimeoutNow(2, 1, member.raft.term)]


def test_timeoutnow_starts_an_election_only_if_it_comes_from_the_leader():
    member = start_lone_member(term=1)
    make_follower(member, 2, term=1)
    member.step(TimeoutNow(1, 3, 1))
    assert member.raft.role is RaftRole.FOLLOWER
    member.step(TimeoutNow(1, 3, 4))
    assert (member.raft.role, member.raft.term) == (RaftRole.CANDIDATE, 5)


def test_leader_transfer_succeeds_although_voters_still_hear_from_the_old_leader():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    for _ in range(5):
        network.tick(count=1)
        target = 2 if network.leader().id != 2 else 3
        leader = network.leader()
        assert leader.transfer(target)
        network.settle()
        assert network.leader().id == target
        network.tick(count=1)
    network.check()
