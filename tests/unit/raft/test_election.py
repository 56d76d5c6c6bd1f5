"""Elections: the rules of raft paper 5.2 and 5.4.1, thesis 4.2.3, 6.2 and 9.6."""

import pytest

from kvd.errors import InvariantViolated
from kvd.raft.dispatch import TERM_FIRST_MAX, TERM_STEP_MAX
from kvd.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfigChangeKind,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    RaftRole,
    RequestVote,
    SnapshotMeta,
    TimeoutNow,
    VoteResponse,
)
from tests.support.raft_log import entries_of
from tests.support.sizes import sized

from .network import (
    Disk,
    Network,
    ack,
    change_entry,
    configuration,
    log_of,
    make_follower,
    make_leader,
    start_lone_member,
    take_sent,
    terms_of,
    time_out,
)


def vote_request(term, last=(0, 0), *, sender=2, pre=False, transfer=False):
    """Build a RequestVote for member 1, where ``last`` is (term, index)."""
    return RequestVote(1, sender, term, last[1], last[0], pre, transfer)


def take_vote_response(member):
    (response,) = take_sent(member, VoteResponse)
    return response


# -- votes and the disk ----------------------------------------------------------------


def test_term_and_vote_are_fsynced_before_the_vote_response():
    member = start_lone_member(term=1)
    member.saves_at_once = False
    member.step(vote_request(2))
    assert take_sent(member) == [], "a vote was sent before it was durable"
    assert member.saving.hard_state == HardState(2, 2, 0)
    member.crash()
    member.start()
    # The lost vote was never sent, so the member may still vote once in this term.
    member.saves_at_once = True
    member.step(vote_request(2, sender=3))
    assert take_vote_response(member).granted
    member.crash()
    member.start()
    member.step(vote_request(2, sender=2))
    assert not take_vote_response(member).granted


def test_vote_in_a_term_that_is_already_stored_survives_a_crash():
    member = start_lone_member((1, 1))
    member.step(vote_request(2, last=(1, 1), sender=2))
    assert not take_vote_response(member).granted
    member.step(vote_request(2, last=(1, 2), sender=3))
    assert take_vote_response(member).granted
    member.crash()
    member.start()
    member.step(vote_request(2, last=(1, 2), sender=2))
    assert not take_vote_response(member).granted


def test_term_and_vote_survive_a_restart_of_all_members():
    network = Network([1, 2, 3])
    term = network.until_leader().raft.term
    for member in network:
        member.crash()
    network.inflight.clear()
    for member in network:
        member.start()
    assert all(member.raft.term == term for member in network)
    assert all(member.state.vote != 0 for member in network)
    assert network.until_leader().raft.term > term
    network.check()


def test_candidate_requests_votes_only_after_its_own_vote_is_durable():
    # Raft paper figure 2: persist before responding. kvd also persists before
    # requesting.
    member = start_lone_member(pre_vote=False)
    member.saves_at_once = False
    time_out(member)
    assert take_sent(member) == []
    for other in (2, 3):
        member.step(VoteResponse(1, other, 1, True, False))
    assert member.raft.role is RaftRole.LEADER
    member = start_lone_member(pre_vote=False)
    member.saves_at_once = False
    time_out(member)
    member.step(VoteResponse(1, 2, 1, True, False))
    assert member.raft.role is RaftRole.CANDIDATE, (
        "a vote counted before it was durable"
    )
    member.saved()
    assert member.raft.role is RaftRole.LEADER
    assert {m.to for m in take_sent(member, RequestVote)} == {2, 3}


def test_candidate_does_not_start_a_new_election_while_its_vote_is_being_fsynced():
    member = start_lone_member(pre_vote=False)
    member.saves_at_once = False
    time_out(member)
    member.tick(100)
    assert member.raft.term == 1
    member.saved()
    member.tick(40)
    assert member.raft.term > 1


def test_sole_voter_elects_itself_on_the_first_tick():
    member = start_lone_member(voters=(1,), term=3)
    member.tick()
    assert (member.raft.role, member.raft.term) == (RaftRole.LEADER, 4)
    assert member.raft.commit == 1
    assert take_sent(member) == []


def test_sole_voter_becomes_leader_only_after_its_vote_is_durable():
    member = start_lone_member(voters=(1,))
    member.saves_at_once = False
    member.tick(30)
    assert (member.raft.role, member.raft.term) == (RaftRole.CANDIDATE, 1)
    member.saved()
    assert member.raft.role is RaftRole.LEADER


# -- counting --------------------------------------------------------------------------


def test_votes_are_counted_once_per_voter_and_only_for_the_current_term():
    member = start_lone_member(voters=(1, 2, 3, 4, 5), pre_vote=False)
    time_out(member)
    term = member.raft.term
    for _ in range(3):
        member.step(VoteResponse(1, 2, term, True, False))
    assert member.raft.role is RaftRole.CANDIDATE, "one voter was counted twice"
    for other in (3, 4, 5):
        member.step(VoteResponse(1, other, term - 1, True, False))
    assert member.raft.role is RaftRole.CANDIDATE, (
        "votes of an earlier term were counted"
    )
    for other in (6, 7, 8):
        member.step(VoteResponse(1, other, term, True, False))
    assert member.raft.role is RaftRole.CANDIDATE, "non-members were counted"
    for other in (3, 4):
        member.step(VoteResponse(1, other, term, True, True))
    assert member.raft.role is RaftRole.CANDIDATE, "pre-votes were counted as votes"
    member.step(VoteResponse(1, 2, term, False, False))
    member.step(VoteResponse(1, 3, term, True, False))
    assert member.raft.role is RaftRole.LEADER


def test_candidate_steps_down_when_a_majority_denies_its_vote():
    member = start_lone_member(pre_vote=False)
    time_out(member)
    for other in (2, 3):
        member.step(VoteResponse(1, other, 1, False, False))
    assert member.raft.role is RaftRole.FOLLOWER
    member.step(VoteResponse(1, 2, 1, True, False))
    assert member.raft.role is RaftRole.FOLLOWER


def test_losing_a_pre_vote_round_does_not_change_the_term():
    member = start_lone_member(term=4)
    time_out(member)
    assert member.raft.role is RaftRole.PRE_CANDIDATE
    for other in (2, 3):
        member.step(VoteResponse(1, other, 4, False, True))
    assert (member.raft.role, member.raft.term) == (RaftRole.FOLLOWER, 4)


def test_member_adopts_the_higher_term_of_a_pre_vote_rejection():
    member = start_lone_member(term=4)
    time_out(member)
    member.step(VoteResponse(1, 2, 9, False, True))
    assert (member.raft.role, member.raft.term) == (RaftRole.FOLLOWER, 9)


def test_voter_compares_logs_by_last_term_then_last_index():  # Raft paper 5.4.1
    for last, granted in (
        ((2, 3), True),  # equal
        ((2, 4), True),  # longer
        ((2, 2), False),  # shorter
        ((3, 1), True),  # later term, shorter
        ((1, 9), False),  # earlier term, longer
    ):
        for pre in (False, True):
            member = start_lone_member((1, 1, 2))
            member.step(vote_request(5, last, pre=pre))
            assert take_vote_response(member).granted is granted, (last, pre)


def test_member_votes_for_only_one_candidate_per_term():  # raft paper 5.2
    member = start_lone_member()
    for sender, granted in ((2, True), (3, False), (2, True)):
        member.step(vote_request(1, sender=sender))
        assert take_vote_response(member).granted is granted


def test_member_grants_no_vote_in_a_term_that_already_has_a_leader():
    member = start_lone_member(check_quorum=False)
    make_follower(member, 2, term=1)
    member.step(vote_request(1, (5, 5), sender=3))
    assert not take_vote_response(member).granted


# -- pre-vote and leases ---------------------------------------------------------------


def test_isolated_member_keeps_its_term_with_pre_vote():  # Raft thesis 9.6
    network = Network([1, 2, 3])
    leader = network.elect(1)
    term = leader.raft.term
    network.isolate(3)
    network.tick(count=80)
    assert network[3].raft.term == term
    network.heal()
    network.tick(count=30)
    assert leader.raft.role is RaftRole.LEADER, (
        "the rejoining member deposed the leader"
    )
    assert {member.raft.term for member in network} == {term}
    assert network[3].raft.leader == 1


def test_leader_without_a_quorum_steps_down_with_check_quorum():  # Raft thesis 6.2
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.isolate(1)
    network.tick(1, count=2 * 10)
    assert leader.raft.role is RaftRole.FOLLOWER
    assert leader.raft.leader == 0
    assert leader.has_notice("stepped_down")


def test_leader_in_contact_with_a_quorum_stays_leader():
    network = Network([1, 2, 3])
    leader = network.elect(1)
    network.isolate(3)
    network.tick(count=100)
    assert leader.raft.role is RaftRole.LEADER


def test_isolated_leader_stays_leader_without_check_quorum():
    network = Network([1, 2, 3], check_quorum=False)
    leader = network.elect(1)
    network.isolate(1)
    network.tick(1, count=50)
    assert leader.raft.role is RaftRole.LEADER


def test_follower_with_an_active_leader_ignores_vote_requests():  # Raft thesis 4.2.3
    for pre in (False, True):
        member = start_lone_member(term=1)
        make_follower(member, 2, term=1)
        member.tick(9)
        member.step(vote_request(7, (7, 7), sender=3, pre=pre))
        assert take_sent(member) == []
        assert member.raft.term == 1
        member.step(vote_request(2, (7, 7), sender=3, transfer=True))
        assert take_vote_response(member).granted, "a leadership transfer is allowed"
    member = start_lone_member(term=1)
    make_follower(member, 2, term=1)
    member.tick(10)
    member.step(vote_request(7, (7, 7), sender=3))
    assert take_vote_response(member).granted, "an election timeout without a leader"


def test_leader_with_a_quorum_ignores_vote_requests():
    member = start_lone_member()
    term = make_leader(member)
    member.step(vote_request(term + 5, (9, 9), sender=3))
    assert member.raft.role is RaftRole.LEADER


@pytest.mark.parametrize(
    "cuts",
    [
        [(1, 3), (3, 1)],  # Member 2 reaches both others.
        [(1, 3)],  # A one-way cut.
        [(3, 1)],
        [(1, 2), (1, 3)],  # Member 1 cannot send.
        [(2, 1), (3, 1)],
    ],
)
def test_partially_connected_cluster_elects_and_keeps_a_leader(cuts):
    for first in (1, 2, 3):
        network = Network([1, 2, 3], seed=first)
        network.elect(first)
        network.cut.update(cuts)
        network.tick(count=80)
        leader = network.leader()
        assert leader is not None
        term = leader.raft.term
        assert leader.propose(b"x")
        network.settle()
        assert leader.raft.commit == leader.log.last
        network.tick(count=sized(200, small=60))
        assert network.leader() is leader, "leadership was not kept"
        assert leader.raft.term == term
        network.check()


def test_five_members_connected_in_a_ring_keep_one_leader():  # Cloudflare's 2020 outage
    network = Network([1, 2, 3, 4, 5])
    network.elect(1)
    for one in range(1, 6):
        for other in range(1, 6):
            if (one - other) % 5 in {2, 3}:
                network.cut.add((one, other))
    network.tick(count=100)
    leader = network.leader()
    term = leader.raft.term
    assert leader.propose(b"x")
    network.tick(count=200)
    assert network.leader() is leader
    assert leader.raft.term == term
    assert leader.raft.commit == leader.log.last


def test_election_timer_is_reset_only_by_granting_a_vote_or_hearing_from_the_leader():
    def elapsed_after(message, **how):
        member = start_lone_member((1, 1), term=2, **how)
        member.tick(7)
        member.step(message)
        return member.state.election.elapsed_ticks

    assert elapsed_after(vote_request(3, (1, 2))) == 0, "a granted vote"
    assert elapsed_after(vote_request(3, (1, 1))) == 7, "a denied vote"
    assert elapsed_after(vote_request(3, (1, 2), pre=True)) == 7, "a pre-vote"
    assert elapsed_after(Heartbeat(1, 2, 2, 0, 1)) == 0, "a valid leader"
    assert elapsed_after(Heartbeat(1, 2, 1, 0, 1)) == 7, "a stale leader"
    assert elapsed_after(AppendEntries(1, 2, 2, 9, 2, (), 0)) == 0, "a rejected append"
    assert elapsed_after(AppendResponse(1, 2, 5, 0, True, 0, 0)) == 7, "a later term"
    meta = SnapshotMeta(9, 2, configuration(1, 2, 3))
    assert elapsed_after(InstallSnapshot(1, 2, 2, meta)) == 0


def test_randomized_timeouts_resolve_a_split_vote():  # Raft paper 5.2
    drawn = []
    member = start_lone_member(pre_vote=False)
    for _ in range(60):
        drawn.append(member.state.election.timeout_ticks)
        time_out(member)
    assert set(drawn) == set(range(10, 20)), "timeouts do not cover [n, 2n)"
    # All members time out together. Their next timeouts differ, so one of them wins.
    network = Network([1, 2, 3])
    for member in network:
        member.state.election.timeout_ticks = 10
    network.until_leader(ticks=200)


def test_election_timeout_is_randomized_for_each_campaign():
    draws = iter([1, 3, 5, 7, 2, 4])
    member = start_lone_member(pre_vote=False)
    member.state.randbelow = lambda n: next(draws)
    for drawn in (1, 3, 5):
        time_out(member)
        assert member.state.election.timeout_ticks == 10 + drawn


def test_new_leaders_noop_entry_commits_entries_of_previous_terms():
    # Raft paper 5.4.2 and 8
    member = start_lone_member((1, 1, 2))
    term = make_leader(member)
    assert terms_of(member) == [1, 1, 2, term]
    assert entries_of(member.log)[-1][:3] == (4, term, EntryKind.NOOP)
    assert member.raft.commit == 0
    ack(member, 2)
    assert member.raft.commit == 4


# -- terms -----------------------------------------------------------------------------


def test_message_with_a_stale_term_changes_nothing_and_is_told_the_current_term():
    member = start_lone_member((1, 2), term=5)
    for message in (
        AppendEntries(1, 2, 4, 2, 2, (Entry(3, 4, EntryKind.NORMAL, b""),), 3),
        Heartbeat(1, 2, 4, 2, 1),
        InstallSnapshot(1, 2, 4, SnapshotMeta(9, 4, configuration(1, 2))),
    ):
        member.step(message)
        assert take_sent(member) == [AppendResponse(2, 1, 5, 0, True, 0, 0)]
    member.step(vote_request(4, (9, 9)))
    assert take_sent(member) == [VoteResponse(2, 1, 5, False, False)]
    for message in (
        VoteResponse(1, 2, 4, True, False),
        AppendResponse(1, 2, 4, 2, False, 0, 0),
        HeartbeatResponse(1, 2, 4, 1),
        TimeoutNow(1, 2, 4),
    ):
        member.step(message)
        assert take_sent(member) == []
    assert (member.raft.role, member.raft.term) == (RaftRole.FOLLOWER, 5)
    assert (member.raft.commit, member.log.last) == (0, 2)


def test_isolated_candidate_with_a_higher_term_can_rejoin():
    network = Network([1, 2, 3], pre_vote=False)
    network.elect(1)
    network.isolate(3)
    network.tick(3, count=60)  # Its term keeps increasing.
    ahead = network[3].raft.term
    network.heal()
    network.tick(count=60)
    leader = network.leader()
    assert leader.raft.term >= ahead
    assert network[3].raft.leader == leader.id
    network.check()


def test_leader_steps_down_on_seeing_a_higher_term():  # raft paper 5.1
    member = start_lone_member()
    term = make_leader(member)
    member.step(AppendResponse(1, 2, term + 3, 0, True, 0, 0))
    assert (member.raft.role, member.raft.term) == (RaftRole.FOLLOWER, term + 3)
    assert member.raft.leader == 0


def test_candidate_follows_a_leader_of_the_same_term():  # raft paper 5.2
    member = start_lone_member(pre_vote=False)
    time_out(member)
    member.step(Heartbeat(1, 2, member.raft.term, 0, 1))
    assert (member.raft.role, member.raft.leader) == (RaftRole.FOLLOWER, 2)


def test_member_stops_when_it_sees_two_leaders_in_one_term():
    member = start_lone_member()
    term = make_leader(member)
    with pytest.raises(InvariantViolated, match="two leaders"):
        member.raft.step(Heartbeat(1, 2, term, 0, 1))
    member = start_lone_member()
    make_follower(member, 2, term=3)
    with pytest.raises(InvariantViolated, match="two leaders"):
        member.raft.step(Heartbeat(1, 3, 3, 0, 1))


def test_messages_addressed_to_another_member_are_ignored():
    member = start_lone_member()
    member.step(Heartbeat(2, 3, 7, 0, 1))
    member.step(Heartbeat(1, 1, 7, 0, 1))
    assert member.raft.term == 0
    assert member.has_notice("misaddressed_message")


def test_unsent_responses_are_dropped_when_the_term_changes():
    member = start_lone_member(term=1)
    member.saves_at_once = False
    member.step(vote_request(2, sender=2))
    member.step(vote_request(3, sender=3))
    member.saved()
    member.saved()
    responses = take_sent(member, VoteResponse)
    assert [(a.to, a.term) for a in responses] in ([(3, 3)], [(2, 2), (3, 3)])


# -- who may campaign ------------------------------------------------------------------


def test_non_voter_never_campaigns():
    for how in ({"voters": (2, 3)}, {"voters": (2, 3), "learners": (1,)}):
        member = start_lone_member(**how)
        make_follower(member, 2, term=1)
        member.tick(100)
        assert member.raft.role is RaftRole.FOLLOWER
        assert member.raft.leader == 0, "it still follows a stale leader"
        assert take_sent(member) == []


def test_member_does_not_campaign_while_a_config_change_is_unapplied():
    network = Network([1, 2, 3])
    member = network[1]
    member.step(
        AppendEntries(
            1, 2, 1, 3, 1, (change_entry(4, 1, ConfigChangeKind.ADD_VOTER, 4),), 3
        )
    )
    # It learns that the change is committed but the driver has not applied it yet.
    member.raft.step(Heartbeat(1, 2, 1, 4, 1))
    take_sent(member)
    for _ in range(100):
        member.raft.tick()
    assert member.raft.role is RaftRole.FOLLOWER
    member.raft.step(TimeoutNow(1, 2, 1))
    assert member.raft.role is RaftRole.FOLLOWER
    member.process_ready()
    assert 4 in member.state.configuration.voters
    member.tick()
    assert member.raft.role is RaftRole.PRE_CANDIDATE


def test_starting_from_an_inconsistent_log_or_hard_state_raises_an_error():
    for disk in (
        Disk(HardState(1, 0, 5), None, log_of([1, 1])),  # commit beyond the log
        Disk(HardState(1, 0, 0), None, log_of([1, 2])),  # an entry of a later term
        Disk(HardState(3, 0, 0), None, log_of([1, 2])[1:]),  # a gap
        Disk(HardState(3, 0, 0), None, log_of([2, 1])),  # a decreasing term
    ):
        with pytest.raises(InvariantViolated):
            Network(disks={1: disk})


def test_candidate_wins_only_after_the_disk_write_containing_its_vote_completes():
    member = start_lone_member(pre_vote=False)
    member.saves_at_once = False
    entry = Entry(1, 1, EntryKind.NORMAL, b"")
    member.step(AppendEntries(1, 2, 1, 0, 0, (entry,), 0))
    time_out(member)
    member.step(VoteResponse(1, 3, 2, True, False))
    member.saved()
    assert member.raft.role is RaftRole.CANDIDATE
    member.saved()
    assert member.raft.role is RaftRole.LEADER


# -- Implausibly high terms ------------------------------------------------------------

FAR = 1 + TERM_STEP_MAX + 1


@pytest.mark.parametrize(
    "message",
    [
        vote_request(FAR, (9, 9), transfer=True),
        vote_request(FAR, (9, 9)),
        VoteResponse(1, 2, FAR, False, False),
        TimeoutNow(1, 2, FAR),
        Heartbeat(1, 2, FAR, 0, 1),
        AppendEntries(1, 2, FAR, 0, 0, (), 0),
        InstallSnapshot(1, 2, FAR, SnapshotMeta(9, FAR, configuration(1, 2))),
        AppendResponse(1, 2, FAR, 0, True, 0, 0),
        HeartbeatResponse(1, 2, FAR, 1),
    ],
    ids=lambda message: type(message).__name__,
)
def test_implausibly_high_term_is_not_adopted(message):
    # Terms are persistent and finite, so no election could follow the maximum term.
    member = start_lone_member(term=1)
    for _ in range(3):
        member.step(message)
    assert member.raft.term == 1
    assert take_sent(member) == []
    (notice,) = [item for item in member.notices if item.kind == "term_rejected"]
    assert dict(notice.fields).items() >= {"sender": "2", "term": FAR}.items()
    member.step(message._replace(term=FAR - 1))
    assert member.raft.term in {FAR - 1, FAR}, "the term may rise this far"


def test_member_at_term_zero_adopts_a_peers_term_only_up_to_a_sanity_limit():
    for term, taken in ((TERM_FIRST_MAX, TERM_FIRST_MAX), (TERM_FIRST_MAX + 1, 0)):
        member = start_lone_member()
        member.step(Heartbeat(1, 2, term, 0, 1))
        assert member.raft.term == taken


@pytest.mark.parametrize(
    ("term", "sender", "taken"), [(2, 3, True), (3, 3, False), (2, 9, False)]
)
def test_transfer_vote_request_is_honored_only_from_a_voter_campaigning_in_next_term(
    term, sender, taken
):
    member = start_lone_member(term=1)
    make_follower(member, 2, term=1)
    member.step(vote_request(term, (7, 7), sender=sender, transfer=True))
    assert (member.raft.term == term) is taken
    assert bool(take_sent(member)) is taken
