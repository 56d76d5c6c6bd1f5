"""Single-member configuration changes (Raft thesis 4), including known etcd bugs."""

import pytest

from kvd.errors import InvariantViolated
from kvd.raft import membership, replication
from kvd.raft.codec import encode_config_change
from kvd.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfigChange,
    ConfigChangeKind,
    ConfigChangeRejected,
    ConfigChangeRejection,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    LeadershipTransferRequest,
    Propose,
    RaftRole,
    RequestVote,
    SnapshotMeta,
    TimeoutNow,
    VoteResponse,
)

from .network import (
    Disk,
    Network,
    ack,
    bootstrap,
    change_entry,
    configuration,
    log_of,
    make_follower,
    make_leader,
    normal_entry,
    start_lone_member,
    take_sent,
    time_out,
)


def make_ready_leader(**how):
    """Return a leader that has committed in its term and can reach all members."""
    member = start_lone_member(**how)
    make_leader(member)
    ack(member, *sorted(member.state.configuration.voters - {1}))
    take_sent(member)
    return member


def test_config_change_is_rejected_until_the_leader_commits_an_entry_in_its_term():
    # See Ongaro's 2015 report of the bug in single-server changes.
    member = start_lone_member((1, 1), commit=2)
    make_leader(member)
    assert (
        member.change(ConfigChangeKind.ADD_VOTER, 4) is ConfigChangeRejection.NOT_READY
    )
    assert member.log.last == 3, "the change went into the log"
    member.step(
        Propose(
            1,
            3,
            0,
            (
                (
                    EntryKind.CHANGE,
                    encode_config_change(ConfigChange(ConfigChangeKind.REMOVE, 2)),
                ),
            ),
        )
    )
    assert member.log.last == 3
    assert member.has_notice("change_rejected")
    ack(member, 2, 3)
    assert member.change(ConfigChangeKind.ADD_VOTER, 4) is None


# The scenario is from Ongaro's 2015 report of the bug in single-server changes.
def test_competing_config_changes_never_create_two_disjoint_majorities():
    # Member 1 leads {1,2,3,4} and appends the addition of 5 while partitioned. Member 2
    # is elected and removes 1. Then the partition heals.
    network = Network([1, 2, 3, 4], strict_reconfig=False)
    network.elect(1)
    network.add(5)
    network.isolate(1, 5)
    network[1].change(ConfigChangeKind.ADD_VOTER, 5)
    network.settle()
    network.elect(2)
    network.tick(2, 3, 4, count=2)
    assert network[2].change(ConfigChangeKind.REMOVE, 1) is None
    network.tick(2, 3, 4, count=2)
    assert network[2].state.configuration == configuration(2, 3, 4)
    network.heal()
    network.tick(count=60)
    network.check()
    for member in network:
        assert 5 not in member.state.configuration.voters


def test_only_one_config_change_can_be_in_flight():  # Raft thesis 4.1
    member = make_ready_leader()
    assert member.change(ConfigChangeKind.ADD_LEARNER, 4) is None
    last = member.log.last
    assert (
        member.change(ConfigChangeKind.ADD_LEARNER, 5) is ConfigChangeRejection.PENDING
    )
    assert member.log.last == last
    two = tuple(
        (
            EntryKind.CHANGE,
            encode_config_change(ConfigChange(ConfigChangeKind.ADD_LEARNER, n)),
        )
        for n in (6, 7)
    )
    member.step(Propose(1, 2, 0, two))
    assert member.log.last == last
    # Committed is not enough: it must be applied.
    member.raft.step(AppendResponse(1, 2, member.raft.term, last, False, 0, 0))
    assert member.raft.commit == last
    assert (
        member.raft.propose_config_change(ConfigChange(ConfigChangeKind.ADD_LEARNER, 5))
        is ConfigChangeRejection.PENDING
    )
    member.process_ready()
    member.step(Propose(1, 2, 0, two))
    assert member.log.last == last + 1, "only one of two changes is appended"


def test_follower_rejects_a_config_change_while_another_is_pending():
    member = start_lone_member(term=1)
    assert member.change(ConfigChangeKind.REMOVE, 3) is ConfigChangeRejection.NO_LEADER
    make_follower(member, 2, term=1)
    assert member.change(ConfigChangeKind.REMOVE, 3) is None
    change = encode_config_change(ConfigChange(ConfigChangeKind.REMOVE, 3))
    assert take_sent(member) == [Propose(2, 1, 0, ((EntryKind.CHANGE, change),))]
    pending = change_entry(1, 1, ConfigChangeKind.ADD_VOTER, 4)
    member.step(AppendEntries(1, 2, 1, 0, 0, (pending,), 0))
    assert member.change(ConfigChangeKind.REMOVE, 3) is ConfigChangeRejection.PENDING


def test_new_leader_finds_a_pending_config_change_in_its_log():
    # etcd/raft: TestNewLeaderPendingConfig. An earlier leader proposed the change.
    everyone = SnapshotMeta(0, 0, configuration(1, 2, 3))
    pending = change_entry(2, 1, ConfigChangeKind.ADD_VOTER, 4)
    disk = Disk(HardState(1), everyone, [normal_entry(1, 1), pending])
    member = Network(disks={1: disk})[1]
    make_leader(member)
    ack(member, 2, index=2)
    # Our own entry commits, and the change with it, but it is not applied yet.
    member.raft.step(AppendResponse(1, 2, member.raft.term, 3, False, 0, 0))
    assert member.raft.commit == 3
    rejection = member.raft.propose_config_change(
        ConfigChange(ConfigChangeKind.REMOVE, 2)
    )
    assert rejection is ConfigChangeRejection.PENDING
    member.process_ready()
    ack(member, 2, 3)
    assert member.change(ConfigChangeKind.REMOVE, 2) is None


def test_config_change_takes_effect_when_it_is_applied():
    member = make_ready_leader()
    member.change(ConfigChangeKind.ADD_VOTER, 4)
    assert 4 not in member.state.configuration.voters
    assert {m.to for m in take_sent(member, AppendEntries)} == {2, 3}
    ack(member, 2)
    assert member.state.configuration == configuration(1, 2, 3, 4)
    assert {m.to for m in take_sent(member, AppendEntries)} >= {4}
    # The majority is three of four from now on.
    member.propose(b"x")
    at = member.raft.commit
    ack(member, 2)
    assert member.raft.commit == at
    ack(member, 3)
    assert member.raft.commit > at


def test_removed_leader_commits_its_removal_and_then_steps_down():  # Raft thesis 4.2.2
    member = make_ready_leader(voters=(1, 2, 3, 4))
    term = member.raft.term
    assert member.change(ConfigChangeKind.REMOVE, 1) is None
    assert not member.propose(b"x"), "accepted a proposal after its own removal"
    assert member.change(ConfigChangeKind.REMOVE, 2) is ConfigChangeRejection.PENDING
    last = member.log.last
    ack(member, 2)
    assert member.raft.commit < last
    ack(member, 3)
    assert member.raft.commit == last
    assert member.state.configuration == configuration(2, 3, 4)
    assert member.raft.role is RaftRole.LEADER, "it stepped down too early"
    assert (
        member.change(ConfigChangeKind.REMOVE, 2) is ConfigChangeRejection.TRANSFERRING
    )
    # A majority of 2, 3 and 4 must persist the commit. Member 1 does not count.
    for other in (2, 3, 4):
        member.step(
            HeartbeatResponse(1, other, term, member.state.heartbeat.round, last - 1)
        )
    assert member.raft.role is RaftRole.LEADER, "the commit is not durable yet"
    member.step(HeartbeatResponse(1, 2, term, 0, last))
    assert member.raft.role is RaftRole.LEADER, "it counted itself"
    member.step(HeartbeatResponse(1, 3, term, 0, last))
    assert member.raft.role is RaftRole.FOLLOWER
    assert member.has_notice("stepped_down")
    assert [m.to for m in take_sent(member, TimeoutNow)] == [3]
    member.tick(100)
    assert member.raft.role is RaftRole.FOLLOWER


def test_commit_index_is_persisted_immediately_when_a_config_change_commits():
    # Otherwise the survivor of two would need the removed member's vote after a
    # restart.
    network = Network((1, 2))
    network.elect(1)
    network.settle()
    assert network[1].change(ConfigChangeKind.REMOVE, 2) is None
    network.settle()
    member = network[1]
    assert member.disk.hard_state.commit == member.raft.commit == member.log.last
    network.isolate(2)
    member.crash()
    network.restart(1)
    network.tick(1, count=3)
    network.settle()
    assert network[1].raft.role is RaftRole.LEADER


def test_removed_member_may_stop_only_once_a_quorum_durably_knows_of_its_removal():
    check_removal_from_two_member_cluster()


def check_removal_from_two_member_cluster():
    # The leader of two removes the other member, and loses power before persisting the
    # commit. If the other member had already left, no leader could ever be elected.
    network = Network((1, 2))
    leader = network.elect(1)
    network.settle()
    assert leader.change(ConfigChangeKind.REMOVE, 2) is None
    leader.saves_at_once = False
    network.settle()
    network.tick(1, count=3)
    at = leader.log.last
    assert leader.raft.commit == at, "both members have the entry"
    assert leader.state.configuration == configuration(1, 2)
    assert network[2].raft.commit == at - 1, "it has not learned of the commit"
    assert network[2].state.configuration == configuration(1, 2)
    leader.saving = None
    leader.saves_at_once = True
    network.restart(1)
    network.elect(1)
    network.settle()
    network.tick(count=2)
    assert network[1].state.configuration == configuration(1)
    assert network[2].state.configuration == configuration(1)
    assert network[1].propose(b"x")
    network.check()


def test_config_change_commit_is_sent_to_followers_only_once_it_is_durable():
    network = Network((1, 2, 3))
    leader = network.elect(1)
    network.settle()
    leader.saves_at_once = False
    assert leader.change(ConfigChangeKind.REMOVE, 3) is None
    network.settle()
    assert leader.raft.commit == leader.log.last
    assert network[2].raft.commit == leader.log.last - 1
    leader.saved()  # Persists the entry.
    leader.saved()  # Persists the commit index.
    network.settle()
    for member in network:
        assert member.state.configuration == configuration(1, 2)


def test_removed_leader_does_not_count_itself_for_commits():
    member = make_ready_leader(voters=(1, 2, 3))
    member.change(ConfigChangeKind.REMOVE, 1)
    ack(member, 2)
    state = member.state
    assert not state.is_voter
    # An entry on the leader and one of {2, 3} is not on a majority.
    replication.append_as_leader(state, EntryKind.NOOP, (b"",))
    member.process_ready()
    at = member.raft.commit
    ack(member, 2)
    assert member.raft.commit == at
    ack(member, 3)
    assert member.raft.commit == at + 1


def test_leader_being_removed_rejects_leadership_transfers():
    # A member that still uses the old configuration could otherwise depose it.
    member = make_ready_leader(voters=(1, 2, 3))
    assert member.change(ConfigChangeKind.REMOVE, 1) is None
    assert member.raft.is_being_removed
    assert not member.transfer(2)
    member.step(LeadershipTransferRequest(1, 3, 0, 2))
    ack(member, 2, 3)
    assert not member.transfer(2)
    assert take_sent(member, TimeoutNow) == []
    for other in (2, 3):
        member.step(HeartbeatResponse(1, other, member.raft.term, 0, member.log.last))
    assert [m.to for m in take_sent(member, TimeoutNow)] == [3]


@pytest.mark.parametrize("roomy", [2, 3])
def test_removed_leader_hands_leadership_to_an_up_to_date_voter_with_disk_space(roomy):
    member = make_ready_leader(voters=(1, 2, 3, 4))
    assert member.change(ConfigChangeKind.REMOVE, 1) is None
    ack(member, 2, 3)
    term, last = member.raft.term, member.log.last
    for other in (2, 3):
        member.step(HeartbeatResponse(1, other, term, 0, last, other == roomy))
    # Member 4 also has disk space, but its log is too short to win an election.
    assert [m.to for m in take_sent(member, TimeoutNow)] == [roomy]


def test_heartbeat_response_does_not_wait_for_a_slow_disk():
    check_heartbeat_response_with_slow_disk()


def check_heartbeat_response_with_slow_disk():
    # Check-quorum and reads must not wait for the disk, but a removal must.
    member = start_lone_member((1,), term=1)
    removal = change_entry(2, 1, ConfigChangeKind.REMOVE, 3)
    member.step(AppendEntries(1, 2, 1, 1, 1, (removal,), 1))
    take_sent(member)
    member.saves_at_once = False
    member.step(Heartbeat(1, 2, 1, 2, 7))
    assert member.raft.commit == 2
    assert take_sent(member) == [HeartbeatResponse(2, 1, 1, 7, 1)]
    assert member.state.configuration == configuration(1, 2, 3)
    member.saved()
    assert HeartbeatResponse(2, 1, 1, 0, 2) in take_sent(member), (
        "the commit is reported immediately"
    )
    assert member.state.configuration == configuration(1, 2)


def test_follower_reports_a_snapshots_commit_index_only_once_the_snapshot_is_durable():
    member = start_lone_member((1,), term=1)
    take_sent(member)
    member.saves_at_once = False
    meta = SnapshotMeta(9, 1, configuration(1, 2))
    member.step(InstallSnapshot(1, 2, 1, meta))
    member.step(Heartbeat(1, 2, 1, 9, 1))
    assert member.raft.commit == 9
    assert take_sent(member, HeartbeatResponse) == [HeartbeatResponse(2, 1, 1, 1, 0)]
    member.saves_at_once = True
    member.saved()
    member.step(Heartbeat(1, 2, 1, 9, 2))
    assert take_sent(member, HeartbeatResponse) == [HeartbeatResponse(2, 1, 1, 2, 9)]


def test_all_members_learn_when_a_quorum_has_persisted_a_config_change_commit():
    network = Network((1, 2, 3, 4))
    leader = network.elect(1)
    network.tick(count=2)
    assert leader.change(ConfigChangeKind.REMOVE, 4) is None
    network[2].saves_at_once = network[3].saves_at_once = False
    network.settle()
    network[2].saved()
    network.settle()
    assert leader.state.configuration == configuration(1, 2, 3)
    assert not leader.raft.is_config_known_to_quorum, "it is durable only on the leader"
    while network[2].saving:
        network[2].saved()
        network.settle()
    for member_id in (1, 2, 3):
        assert network[member_id].raft.membership.established_index == leader.log.last
    assert network[2].raft.is_config_known_to_quorum


def test_vote_messages_tell_peers_that_a_member_removal_is_committed():
    check_election_when_longest_log_missed_removal()


def check_election_when_longest_log_missed_removal():
    # Member 4 is removed, and a majority (1 and 2) has persisted the commit. Member 3
    # has not. It denies its vote to 2, whose log is shorter, and needs the vote of 4.
    network = Network((1, 2, 3, 4))
    leader = network.elect(1)
    network.tick(count=2)

    def lost(message):
        """Drop the commit index sent to 3, and the last entry sent to the others."""
        entries = isinstance(message, AppendEntries) and message.entries
        if message.to == 3:
            return isinstance(message, AppendEntries | Heartbeat) and not entries
        return entries and entries[-1].data == b"x"

    network.lose = lost
    network.cut = {(3, 1)}
    leader.raft.propose_config_change(ConfigChange(ConfigChangeKind.REMOVE, 4))
    leader.process_ready()
    leader.propose(b"x")
    network.settle()
    network.tick(1, 2, count=2)
    one, two, three, _ = network
    assert one.raft.membership.established_index == one.log.changes[-1]
    assert two.log.last < three.log.last
    assert three.state.configuration == configuration(1, 2, 3, 4)
    network.heal()
    one.crash()
    network[4].crash()
    assert network.until_leader() is three
    assert three.state.configuration == configuration(1, 2, 3)
    assert three.propose(b"y")
    network.settle()
    assert three.applied[-1][2] == b"y"
    network.check()


def test_learner_discovers_its_promotion_from_a_vote_request():
    # Its log is the longest, so the other members cannot win its vote.
    promotion = change_entry(5, 1, ConfigChangeKind.ADD_VOTER, 1)
    member = start_lone_member((1,) * 4, voters=(2, 3, 4), learners=(1,), commit=4)
    member.step(AppendEntries(1, 2, 1, 4, 1, (promotion, normal_entry(6, 1)), 4))
    member.tick(20)
    take_sent(member)
    member.step(RequestVote(1, 3, 2, 5, 1, True, False, 5, 1))
    (response,) = take_sent(member, VoteResponse)
    assert not response.granted
    assert member.state.configuration == configuration(1, 2, 3, 4)
    time_out(member)
    assert {m.to for m in take_sent(member, RequestVote)} == {2, 3, 4}


def test_commit_index_in_a_vote_request_is_adopted_only_if_the_local_entry_matches():
    member = start_lone_member((1, 1, 2), commit=1)
    take_sent(member)
    for commit, term in ((3, 1), (4, 2), (1, 1)):
        member.step(RequestVote(1, 3, 3, 0, 0, True, False, commit, term))
        assert member.raft.commit == 1
    member.step(RequestVote(1, 3, 3, 0, 0, True, False, 2, 1))
    assert member.raft.commit == 2
    (*_, response) = take_sent(member, VoteResponse)
    assert (response.commit, response.commit_term) == (2, 1)
    # A leader ignores the commit index in vote messages.
    make_leader(member)
    member.step(RequestVote(1, 3, 2, 0, 0, True, False, 3, 2))
    assert member.raft.commit == 2


def test_candidate_restarts_its_campaign_after_learning_of_a_config_change():
    member = start_lone_member((1,), commit=1, voters=(1, 2, 3, 4))
    removal = change_entry(2, 1, ConfigChangeKind.REMOVE, 4)
    member.step(AppendEntries(1, 2, 1, 1, 1, (removal,), 1))
    time_out(member)
    assert member.raft.role is RaftRole.PRE_CANDIDATE
    # A member that knows of its own removal still responds.
    member.step(VoteResponse(1, 4, 2, True, True, 2, 1))
    assert member.raft.role is RaftRole.FOLLOWER
    assert member.state.configuration == configuration(1, 2, 3)
    take_sent(member)
    time_out(member)
    assert [m.to for m in take_sent(member, RequestVote)] == [2, 3]


def test_removed_member_still_votes_after_a_restart():
    # The leader of two removes itself and persists the commit, but loses power before
    # announcing it. The other member still needs its vote.
    network = Network((1, 2))
    leader = network.elect(1)
    network.settle()
    network.lose = lambda m: (
        isinstance(m, AppendEntries | Heartbeat)
        and (m.commit == leader.log.changes[-1])
    )
    assert leader.change(ConfigChangeKind.REMOVE, 1) is None
    network.settle()
    assert leader.disk.hard_state.commit == leader.log.last
    network.restart(1)
    assert not network[1].state.is_voter
    assert network[2].state.configuration == configuration(1, 2)
    network.heal()
    assert network.until_leader().id == 2
    assert network[2].state.configuration == configuration(2)


@pytest.mark.parametrize("size", [2, 3, 4])
def test_cluster_keeps_working_after_its_leader_is_removed(size):
    network = Network(range(1, size + 1))
    leader = network.elect(1)
    network.tick(count=2)
    assert leader.change(ConfigChangeKind.REMOVE, 1) is None
    network.settle()
    network.tick(count=2)
    leader.crash()
    network.until_leader()
    assert network.leader().id != 1
    assert network.leader().propose(b"x")
    network.settle()
    rest = frozenset(range(2, size + 1))
    for member in network:
        assert member.state.configuration.voters == rest
    network.check()


def test_sole_remaining_voter_can_be_elected_with_the_vote_of_the_removed_leader():
    # The removed leader restarts before the other member learns of the commit. It has
    # no entries after its removal, so the other member can still win its vote.
    network = Network([1, 2])
    leader = network.elect(1)
    network.tick(count=2)
    network.lose = lambda m: (
        isinstance(m, Heartbeat) or (isinstance(m, AppendEntries) and not m.entries)
    )
    leader.change(ConfigChangeKind.REMOVE, 1)
    network.settle()
    assert leader.state.configuration == configuration(2)
    assert network[2].state.configuration == configuration(1, 2)
    network.restart(1)
    network.heal()
    network.tick(count=100)
    assert network[2].raft.role is RaftRole.LEADER
    assert network[2].state.configuration == configuration(2)


def test_new_leader_detects_its_own_pending_removal():
    everyone = SnapshotMeta(0, 0, configuration(1, 2, 3))
    pending = change_entry(1, 1, ConfigChangeKind.REMOVE, 1)
    member = Network(disks={1: Disk(HardState(1), everyone, [pending])})[1]
    make_leader(member)
    assert not member.propose(b"x")
    # The state machine rejects the removal, so the leader stays.
    member.apply = lambda entry: (
        entry.kind is EntryKind.CHANGE and (member.raft.skip_config_change())
    )
    ack(member, 2)
    assert member.raft.applied_index == 2
    assert member.propose(b"x")
    assert member.raft.role is RaftRole.LEADER


def test_removed_member_cannot_disrupt_elections_or_rejoin_the_cluster():
    # etcd #1488
    network = Network([1, 2, 3, 4])
    leader = network.elect(1)
    network.tick(count=2)
    network.isolate(4)
    assert leader.change(ConfigChangeKind.REMOVE, 4) is None
    network.settle()
    term = leader.raft.term
    # Member 4 never learned of its removal, and campaigns while partitioned.
    network[4].tick(100)
    network.heal()
    network.inflight.clear()
    network.tick(count=100)
    assert leader.raft.role is RaftRole.LEADER
    assert leader.raft.term == term
    # Unsolicited responses with a higher term do not disrupt the cluster either.
    for member_id in (1, 2):
        member = network[member_id]
        member.step(VoteResponse(member_id, 4, term + 9, False, False))
        member.step(AppendResponse(member_id, 4, term + 9, 0, True, 0, 0))
        member.step(HeartbeatResponse(member_id, 4, term + 9, 1))
        assert member.raft.term == term
    leader.propose(b"x")
    network.settle()
    assert network[4].applied[-1][0] < leader.raft.applied_index
    network.check()


def test_removed_member_learns_of_removal():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.tick(count=2)
    assert leader.change(ConfigChangeKind.REMOVE, 3) is None
    network.settle()
    assert network[3].state.configuration == configuration(1, 2)
    assert 3 not in leader.state.progress
    network[3].tick(100)
    assert network[3].raft.role is RaftRole.FOLLOWER


def test_rejection_of_a_forwarded_config_change_is_sent_to_its_proposer():
    network = Network((1, 2, 3))
    leader = network.elect(1)
    network.tick(count=2)
    change = encode_config_change(ConfigChange(ConfigChangeKind.REMOVE, 1, b"who asks"))
    proposal = ((EntryKind.CHANGE, change),)
    assert leader.change(ConfigChangeKind.UPDATE, 2) is None
    leader.step(Propose(1, 3, 0, proposal))
    rejected = [m for m in network.sent if isinstance(m, ConfigChangeRejected)]
    assert rejected == [
        ConfigChangeRejected(3, 1, 0, ConfigChangeRejection.PENDING, change)
    ]
    # A member that is not the leader rejects the change instead of forwarding it.
    network[2].step(Propose(2, 3, 0, proposal))
    assert network.sent[-1] == ConfigChangeRejected(
        3, 2, 0, ConfigChangeRejection.NO_LEADER, change
    )
    # The proposer's Raft core ignores the rejection, which is meant for the driver.
    network[3].step(rejected[0])
    network.settle()
    assert leader.state.configuration == configuration(1, 2, 3)


# etcd strict-reconfig-check
def test_config_change_is_rejected_if_the_cluster_would_lose_quorum():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network[3].crash()
    network.tick(count=30)
    assert (
        leader.change(ConfigChangeKind.ADD_VOTER, 4) is ConfigChangeRejection.UNHEALTHY
    )
    assert leader.change(ConfigChangeKind.REMOVE, 2) is ConfigChangeRejection.UNHEALTHY
    assert leader.change(ConfigChangeKind.REMOVE, 3) is None
    network.settle()
    assert leader.change(ConfigChangeKind.UPDATE, 2) is None
    network.settle()
    # One of five members is down. Like etcd, kvd then adds no voter.
    network = Network(range(1, 6))
    leader = network.elect(1)
    assert leader.change(ConfigChangeKind.UPDATE, 2) is None
    network[5].crash()
    network.tick(count=30)
    assert (
        leader.change(ConfigChangeKind.ADD_VOTER, 6) is ConfigChangeRejection.UNHEALTHY
    )
    assert leader.change(ConfigChangeKind.ADD_LEARNER, 6) is None, (
        "quorum is unaffected"
    )
    network.settle()
    network.add(6)
    network.tick(count=30)
    assert leader.change(ConfigChangeKind.ADD_VOTER, 6) is None, "it has caught up"
    network.settle()
    assert leader.change(ConfigChangeKind.REMOVE, 4) is None
    loose = start_lone_member(strict_reconfig=False)
    make_leader(loose)
    ack(loose, 2)
    assert loose.change(ConfigChangeKind.ADD_VOTER, 4) is None


def test_single_member_cluster_may_add_a_second_member():
    member = start_lone_member(voters=(1,))
    member.tick()
    assert member.change(ConfigChangeKind.ADD_VOTER, 2) is None
    assert member.state.configuration == configuration(1, 2)


def test_removing_the_last_voter_is_rejected():
    member = start_lone_member(voters=(1,))
    member.tick()
    for kind in (ConfigChangeKind.REMOVE, ConfigChangeKind.ADD_LEARNER):
        assert member.change(kind, 1) is ConfigChangeRejection.LAST_VOTER


def test_snapshot_includes_the_cluster_membership():  # etcd #18055
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.tick(count=2)
    network.isolate(3)
    assert leader.change(ConfigChangeKind.ADD_LEARNER, 4) is None
    network.settle()
    leader.snapshot()
    network.add(4)
    network.heal()
    network.tick(count=6)
    for member_id in (3, 4):
        member = network[member_id]
        assert member.raft.status().configuration == configuration(
            1, 2, 3, learners=[4]
        )
        # The configuration also survives a restart from that snapshot.
        network.restart(member_id)
        assert member.raft.status().configuration == configuration(
            1, 2, 3, learners=[4]
        )
    network.check()


def test_uncommitted_config_change_has_no_effect_after_a_new_leader_overwrites_it():
    member = start_lone_member((1,), commit=1)
    pending = change_entry(2, 1, ConfigChangeKind.REMOVE, 3)
    member.step(AppendEntries(1, 2, 1, 1, 1, (pending,), 1))
    assert member.state.has_unapplied_config_change
    assert member.state.configuration == configuration(1, 2, 3)
    member.step(AppendEntries(1, 3, 2, 1, 1, (normal_entry(2, 2),), 2))
    assert not member.state.has_unapplied_config_change
    assert member.state.configuration == configuration(1, 2, 3)
    assert member.raft.applied_index == 2
    assert member.log.changes == []


def test_config_changes_are_replayed_at_restart():  # PySyncObj #133
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.tick(count=2)
    for kind, who in ((ConfigChangeKind.ADD_LEARNER, 4), (ConfigChangeKind.REMOVE, 3)):
        assert leader.change(kind, who) is None
        network.settle()
    leader.propose(b"x")
    network.settle()
    expected = configuration(1, 2, learners=[4])
    for restarted in (1, 2):
        network.restart(restarted)
    network.until_leader()
    network.tick(count=3)
    for restarted in (1, 2):
        assert network[restarted].state.configuration == expected


def test_later_config_change_in_the_recovered_log_implies_the_previous_is_committed():
    # A torn write keeps an entry and loses the commit index that came with it.
    hard_state, entries = bootstrap([1, 2, 3])
    entries += [
        change_entry(4, 1, ConfigChangeKind.ADD_VOTER, 4),
        normal_entry(5, 1),
        change_entry(6, 1, ConfigChangeKind.ADD_VOTER, 5),
    ]
    member = Network(disks={1: Disk(hard_state, None, entries)})[1]
    assert member.raft.commit == 4
    assert member.state.configuration == configuration(1, 2, 3, 4)


def test_learner_is_excluded_from_quorums_but_grants_votes():
    # etcd/raft testdata: campaign_learner_must_vote.txt
    member = make_ready_leader(voters=(1, 2, 3), learners=(4, 5))
    at = member.raft.commit
    member.propose(b"x")
    ack(member, 4, 5)
    assert member.raft.commit == at, "learners were counted for a commit"
    member.read(7)
    for learner in (4, 5):
        member.step(
            HeartbeatResponse(
                1, learner, member.raft.term, member.state.heartbeat.round
            )
        )
    assert member.reads == {}, "learners were counted for a read"
    member.tick(25)
    for learner in (4, 5):
        member.step(HeartbeatResponse(1, learner, member.raft.term, 9))
    assert member.raft.role is RaftRole.FOLLOWER, (
        "learners were counted for check-quorum"
    )
    member = start_lone_member(voters=(1, 2, 3), learners=(4, 5), pre_vote=False)
    time_out(member)
    for learner in (4, 5):
        member.step(VoteResponse(1, learner, 1, True, False))
    assert member.raft.role is RaftRole.CANDIDATE, "learners were counted for a vote"
    learner = start_lone_member(voters=(2, 3), learners=(1,), term=1)
    learner.step(RequestVote(1, 3, 2, 5, 1, False, False))
    assert [a.granted for a in take_sent(learner, VoteResponse)] == [True]


def test_learner_must_catch_up_before_promotion():
    member = start_lone_member((1,) * 100, commit=100, learners=(4,))
    make_leader(member)
    ack(member, 2, 3)
    assert (
        member.change(ConfigChangeKind.ADD_VOTER, 4)
        is ConfigChangeRejection.NOT_CAUGHT_UP
    )
    ack(member, 4, index=50)
    assert (
        member.change(ConfigChangeKind.ADD_VOTER, 4)
        is ConfigChangeRejection.NOT_CAUGHT_UP
    )
    ack(member, 4, index=95)
    assert member.change(ConfigChangeKind.ADD_VOTER, 4) is None
    ack(member, 2, 3)
    assert member.state.configuration == configuration(1, 2, 3, 4)


def test_learner_is_promotable_once_its_lag_is_small():
    lag = membership.LAG_MAX
    member = make_ready_leader(voters=(1, 2), learners=(3,))
    assert member.raft.promotable_learner({3: 0}) == 0, "it has never responded"
    member.propose(*[b""] * (lag + 5))
    ack(member, 2)
    ack(member, 3, index=4)
    assert member.raft.promotable_learner({3: 0}) == 0, "it lags too far behind"
    ack(member, 3, index=member.raft.commit - lag)
    assert member.raft.promotable_learner({3: 0}) == 3
    assert member.raft.promotable_learner({4: 0}) == 0, "it is not a learner"
    member.raft.report_unreachable(3)
    assert member.raft.promotable_learner({3: 0}) == 0, "it may be down"
    ack(member, 3)
    assert member.raft.promotable_learner({3: 0}) == 3
    assert member.change(ConfigChangeKind.UPDATE, 2) is None
    assert member.raft.promotable_learner({3: 0}) == 0, "another change is pending"
    ack(member, 2, 3)
    assert member.change(ConfigChangeKind.ADD_VOTER, 3) is None
    ack(member, 2, 3)
    assert member.raft.promotable_learner({3: 0}) == 0
    make_follower(member, term=member.raft.term + 1)
    assert member.raft.promotable_learner({3: 0}) == 0


def test_unknown_member_is_accepted_as_leader_only_if_the_local_config_may_be_stale():
    newcomer = Network(disks={1: Disk()})[1]
    assert newcomer.raft.could_be_leader(9)
    make_follower(newcomer, leader=9)
    assert newcomer.raft.could_be_leader(9)
    assert not newcomer.raft.could_be_leader(8), "the leader is already known"
    member = start_lone_member((1, 1), commit=2)
    assert member.raft.could_be_leader(9)
    member.applies_at_once = False
    member.state.commit += 1
    assert not member.raft.could_be_leader(9), "an unapplied entry may change this"
    alone = start_lone_member(voters=(1,))
    assert not alone.raft.could_be_leader(9), "a sole voter has no other leader"


def test_a_leader_that_becomes_a_learner_steps_down():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.tick(count=2)
    assert leader.change(ConfigChangeKind.ADD_LEARNER, 1) is None
    network.settle()
    network.tick(count=1)
    assert leader.raft.role is RaftRole.FOLLOWER
    assert network.leader().id != 1
    network.tick(count=3)
    assert leader.raft.leader == network.leader().id
    assert leader.state.configuration == configuration(2, 3, learners=[1])


def test_new_member_receives_the_whole_log():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.tick(count=1)
    leader.propose(b"x")
    network.settle()
    network.add(4)
    assert leader.change(ConfigChangeKind.ADD_VOTER, 4) is None
    network.tick(count=3)
    assert network[4].applied == leader.applied
    assert network[4].state.configuration == configuration(1, 2, 3, 4)


@pytest.mark.parametrize("compacted", [False, True])
def test_leader_resends_the_log_to_a_learner_that_lost_it(compacted):
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.tick(count=1)
    leader.propose(b"x")
    network.add(4)
    assert leader.change(ConfigChangeKind.ADD_LEARNER, 4) is None
    network.tick(count=3)
    if compacted:
        leader.snapshot()
    network[4].crash()
    network[4].disk = Disk()
    for _ in range(2):  # Once per lost message.
        leader.raft.report_unreachable(4)
    assert leader.raft.promotable_learner({4: 0}) == 0, "its log may be empty"
    network[4].start()
    network.tick(count=5)
    assert network[4].applied == leader.applied
    assert leader.raft.promotable_learner({4: 0}) == 4


@pytest.mark.parametrize("compacted", [False, True])
@pytest.mark.parametrize("is_reported", [False, True])
def test_learner_that_lost_its_disk_catches_up_although_an_old_ack_arrives_late(
    compacted, is_reported
):
    """The learner's last ack arrives after the unreachable report, or without one."""
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.add(4)
    assert leader.change(ConfigChangeKind.ADD_LEARNER, 4) is None
    network.tick(count=3)
    if compacted:
        leader.snapshot()
    network[4].crash()
    network[4].disk = Disk()
    if is_reported:
        leader.raft.report_unreachable(4)
        last = leader.log.last
        leader.raft.step(AppendResponse(1, 4, leader.raft.term, last, False, 0, 0))
    network[4].start()
    network.tick(count=5)
    assert network[4].applied == leader.applied


def test_learner_is_not_promoted_on_acks_from_before_it_lost_its_disk():
    member = make_ready_leader(voters=(1, 2), learners=(3,))
    ack(member, 2, 3)
    member.propose(b"the learner, with an empty disk now, publishes itself")
    ack(member, 2)
    published = {3: member.raft.commit}
    assert member.raft.promotable_learner(published) == 0
    ack(member, 3)
    assert member.raft.promotable_learner(published) == 3


def test_leader_resends_the_commit_index_to_a_learner_that_missed_it():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.add(4)
    assert leader.change(ConfigChangeKind.ADD_LEARNER, 4) is None
    network.tick(count=3)
    send = network.send
    network.send = lambda messages: send(
        [
            message
            for message in messages
            if message.to != 4 or getattr(message, "entries", ())
        ]
    )
    leader.propose(b"x")
    network.settle()
    assert network[4].log.last == leader.log.last
    assert network[4].applied != leader.applied
    network.send = send
    network.tick(count=3)
    assert network[4].applied == leader.applied


def test_demoted_voter_gets_the_commit_index_after_being_unreachable():
    member = make_ready_leader()
    member.change(ConfigChangeKind.ADD_LEARNER, 3)
    member.raft.step(
        AppendResponse(1, 3, member.raft.term, member.log.last, False, 0, 0)
    )
    member.raft.report_unreachable(3)
    ack(member, 2)
    assert member.state.configuration == configuration(1, 2, learners=[3])
    member.tick(count=2)
    take_sent(member)
    member.step(HeartbeatResponse(1, 3, member.raft.term, 0, 1, True))
    (append,) = take_sent(member, AppendEntries)
    assert (append.to, append.commit) == (3, member.log.last)


def test_config_change_is_rejected_when_too_many_entries_are_uncommitted():
    member = make_ready_leader(uncommitted_bytes_max=100)
    member.propose(b"x" * 90)
    assert (
        member.change(ConfigChangeKind.ADD_LEARNER, 4)
        is ConfigChangeRejection.TOO_MUCH_UNCOMMITTED
    )


def test_config_change_rejected_by_the_state_machine_leaves_the_voters_unchanged():
    member = make_ready_leader()
    member.apply = lambda entry: member.raft.skip_config_change()
    member.change(ConfigChangeKind.REMOVE, 3)
    ack(member, 2, 3)
    assert member.state.configuration == configuration(1, 2, 3)
    assert member.change(ConfigChangeKind.REMOVE, 2) is None


def test_committed_config_change_that_is_neither_applied_nor_skipped_is_an_error():
    member = make_ready_leader()
    member.change(ConfigChangeKind.REMOVE, 3)
    member.raft.step(
        AppendResponse(1, 2, member.raft.term, member.log.last, False, 0, 0)
    )
    ready = member.raft.ready()
    # The change is not delivered until its commit is durable.
    assert ready.committed == ()
    member.raft.report_persisted(ready.persist)
    ready = member.raft.ready()
    with pytest.raises(InvariantViolated, match="neither applied nor skipped"):
        member.raft.report_applied(ready.committed[-1].index)


def test_removing_an_unknown_member_changes_nothing():
    member = make_ready_leader()
    assert member.change(ConfigChangeKind.REMOVE, 9) is None
    ack(member, 2, 3)
    assert member.state.configuration == configuration(1, 2, 3)


def test_follower_with_an_empty_log_receives_all_entries_from_the_first_index():
    everyone = SnapshotMeta(0, 0, configuration(1, 2, 3))
    disks = {
        1: Disk(HardState(3), everyone, log_of([1, 2, 3])),
        2: Disk(HardState(0), everyone, []),
        3: Disk(HardState(0), everyone, []),
    }
    network = Network(disks=disks)
    network.elect(1)
    network.tick(count=2)
    for member in network:
        assert member.log.last == 4


def test_learner_can_skip_a_config_change_that_was_rejected_at_apply_time():
    member = start_lone_member(voters=(2, 3), learners=(1,))
    member.apply = lambda entry: member.raft.skip_config_change()
    rejected = change_entry(1, 1, ConfigChangeKind.REMOVE, 3)
    member.step(AppendEntries(1, 2, 1, 0, 0, (rejected,), 1))
    assert member.raft.applied_index == 1
    assert member.state.configuration == configuration(2, 3, learners=[1])


def test_follower_with_a_compacted_log_learns_when_a_quorum_knows_of_a_removal():
    """
    After compaction, the follower waits for an index beyond all compacted entries.
    """
    network = Network((1, 2, 3))
    leader = network.elect(1)
    network.settle()
    network[3].crash()
    assert leader.change(ConfigChangeKind.REMOVE, 3) is None
    network.settle()
    network.tick(1, 2, count=30)
    for _ in range(10):
        leader.propose(b"x")
        network.settle()
    network[2].snapshot()
    network.tick(1, 2, count=30)
    assert network[1].raft.role is RaftRole.LEADER
    assert network[2].raft.is_config_known_to_quorum


@pytest.mark.parametrize(
    "kind", [ConfigChangeKind.REMOVE, ConfigChangeKind.ADD_LEARNER]
)
def test_proposals_are_not_forwarded_to_a_leader_being_removed(kind):
    """That leader would drop them, so the follower keeps them for the next leader."""
    member = start_lone_member((1, 1), commit=2)
    make_follower(member, 2, term=2)
    assert member.raft.propose([b"x"])
    entry = change_entry(3, 2, kind, 2)
    member.step(AppendEntries(1, 2, 2, 2, 1, (entry,), 2))
    assert not member.raft.propose([b"x"])


def test_raft_core_exposes_its_id_configuration_and_leadership_transfer_state():
    member = make_ready_leader()
    core = member.raft
    assert core.member_id == 1
    assert core.configuration == configuration(1, 2, 3)
    assert not core.is_transferring_leadership
    assert member.transfer(2)
    assert core.is_transferring_leadership


def test_size_of_applied_entries_is_consistent_with_the_logs_byte_accounting():
    core = make_ready_leader().raft
    last = core.applied_index
    assert core.applied_bytes_after(last) == 0
    assert core.log.compaction_index_keeping_bytes(last, 0) == last
    assert (
        core.log.compaction_index_keeping_bytes(last, core.applied_bytes_after(0)) == 0
    )
