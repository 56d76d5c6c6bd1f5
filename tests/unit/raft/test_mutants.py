"""
Mutation tests: bugs from other Raft implementations, and the tests that catch them.

Each row has a rule's name, a function that injects the bug, and the test that must then
fail. Some bugs must also be found by the randomized tests in ``test_random``.
"""

import pytest

from kvd.errors import InvariantViolated
from kvd.raft import (
    dispatch,
    election,
    invariants,
    membership,
    reads,
    ready,
    replication,
    roles,
    snapshots,
    transfer,
)
from kvd.raft.codec import decode_config_change
from kvd.raft.messages import (
    AppendResponse,
    HardState,
    HeartbeatResponse,
    Propose,
    RaftRole,
    ReadIndexRequest,
)
from kvd.raft.progress import Progress
from kvd.raft.quorum import VoteResult, highest_value_on_quorum, majority
from kvd.raft.state import State
from tests.unit.raft.random_helpers import run_random_removals, storm

from . import test_election, test_membership, test_reads, test_replication

CAUGHT = (AssertionError, InvariantViolated, pytest.fail.Exception)


def commit_by_counting_old_terms(patch):
    patch.setattr(
        replication, "may_commit_by_counting_replicas", lambda state, index: True
    )


def vote_leaves_before_it_is_durable(patch):
    original = election.handle_request_vote

    def eager(state, message):
        original(state, message)
        state.output.messages.append(state.output.after_sync.pop())

    patch.setattr(election, "handle_request_vote", eager)


def tamper_with_hard_state(patch, change):
    """Make the core persist a modified hard state without noticing."""
    original = ready._next_disk_write

    def naive(state):
        persist = original(state)
        if persist is not None and persist.hard_state is not None:
            kept = persist.hard_state
            persist = persist._replace(hard_state=change(kept))
            state.disk.in_flight = persist
        return persist

    patch.setattr(ready, "_next_disk_write", naive)
    patch.setattr(election, "is_own_vote_durable", lambda state: True)


def vote_is_not_persisted(patch):
    tamper_with_hard_state(patch, lambda state: state._replace(vote=0))


def term_is_not_persisted(patch):
    tamper_with_hard_state(patch, lambda state: HardState(0, 0, state.commit))


def append_is_acknowledged_before_it_is_durable(patch):
    def eager(state, leader, index):
        state.output.messages.append(
            AppendResponse(leader, state.me, state.term, index, False, 0, 0)
        )

    patch.setattr(replication, "acknowledge_append", eager)


def leader_counts_unpersisted_entries(patch):
    original = replication.append_as_leader

    def eager(state, kind, payloads):
        original(state, kind, payloads)
        state.progress[state.me].match = state.log.last

    patch.setattr(replication, "append_as_leader", eager)


def durable_is_whatever_was_saved_last(patch):
    original = ready.on_persisted

    def naive(state, persist):
        original(state, persist)
        if persist.entries and persist.entries[-1].index >= state.log.last:
            state.log.stable = state.log.submitted = state.log.last

    patch.setattr(ready, "on_persisted", naive)


def follower_takes_over_the_leaders_commit_index(patch):
    def naive(state, message):
        state.commit = message.commit
        state.output.messages.append(
            HeartbeatResponse(message.sender, state.me, state.term, message.round)
        )

    patch.setattr(replication, "handle_heartbeat", naive)


def match_index_follows_every_response(patch):
    def naive(progress, index, last):
        progress.match = index
        progress.next = index + 1
        return True

    patch.setattr(Progress, "record_ack", naive)


def every_append_truncates(patch):
    def naive(state, message):
        state.log.truncate(message.prev_index + 1)
        return message.entries

    patch.setattr(replication, "_skip_existing_entries", naive)


def truncation_is_not_guarded(patch):
    patch.setattr(invariants, "check_truncation", lambda state, index: None)


def commit_is_not_limited(patch):
    patch.setattr(
        replication, "follower_commit_index", lambda message, last_new: message.commit
    )


def non_member_votes_count(patch):
    def naive(votes, voters):
        won = sum(votes.values()) >= majority(len(voters))
        return VoteResult.WON if won else VoteResult.PENDING

    patch.setattr(election, "vote_result", naive)


def votes_are_counted_as_often_as_they_come(patch):
    def naive(state, message):
        if state.role is RaftRole.CANDIDATE and message.granted:
            state.election.votes[len(state.election.votes) + 1] = True
            if sum(state.election.votes.values()) >= majority(
                len(state.configuration.voters)
            ):
                roles.become_leader(state)

    patch.setattr(election, "handle_vote_response", naive)


def votes_of_any_term_count(patch):
    def naive(state, message):
        if state.role is RaftRole.CANDIDATE:
            state.election.votes.setdefault(message.sender, message.granted)
            election._tally_votes(state)

    patch.setattr(election, "handle_vote_response", naive)
    patch.setattr(dispatch, "_check_election_message_term", lambda state, message: True)


def longer_log_wins(patch):
    patch.setattr(
        election,
        "is_log_up_to_date",
        lambda state, message: message.last_index >= state.log.last,
    )


def no_pre_vote(patch):
    patch.setattr(
        election,
        "campaign",
        lambda state, *, transfer=False: election._start_election(
            state, transfer=transfer
        ),
    )


def no_check_quorum(patch):
    patch.setattr(election, "is_quorum_active", lambda state: True)


def no_lease(patch):
    patch.setattr(election, "has_live_leader", lambda state: False)


def every_term_change_resets_the_timer(patch):
    original = roles.become_follower

    def eager(state, term, leader):
        original(state, term, leader)
        state.election.elapsed_ticks = 0

    patch.setattr(roles, "become_follower", eager)


def no_empty_entry_at_the_start_of_a_term(patch):
    original = roles.become_leader

    def lazy(state):
        original(state)
        state.log.truncate(state.log.last)

    patch.setattr(roles, "become_leader", lazy)


def read_index_before_the_first_commit(patch):
    patch.setattr(State, "has_committed_in_term", property(lambda state: True))


def read_joins_the_round_before_it(patch):
    original = reads._enqueue_read

    def eager(state, asker, context):
        if state.heartbeat.round and state.has_committed_in_term:
            state.reads.rounds.append(
                (state.heartbeat.round, state.commit, [(asker, context)])
            )
            reads.confirm_reads(state)
        else:
            original(state, asker, context)

    patch.setattr(reads, "_enqueue_read", eager)


def read_needs_no_round(patch):
    patch.setattr(
        reads,
        "_enqueue_read",
        lambda state, asker, context: reads._deliver_read_index(
            state, asker, context, state.commit
        ),
    )


def read_retries_share_a_number(patch):
    def naive(state, context):
        state.reads.forwarded.append(context)
        state.reads.next_number = 2
        state.output.messages.append(ReadIndexRequest(state.leader, state.me, 0, 1))
        return True

    original = reads.request_read_index
    patch.setattr(
        reads,
        "request_read_index",
        lambda state, context: (original if state.role is RaftRole.LEADER else naive)(
            state, context
        ),
    )


def reads_outlive_the_leader(patch):
    patch.setattr(reads, "drop_pending_reads", lambda state: None)


def read_index_is_what_is_applied_here(patch):
    original = reads.handle_read_index_response

    def naive(state, message):
        original(state, message._replace(index=state.applied_index))

    patch.setattr(reads, "handle_read_index_response", naive)


def proposals_are_passed_on(patch):
    original = dispatch._handle_propose

    def helpful(state, message):
        if state.role is RaftRole.LEADER:
            original(state, message)
        elif state.leader:
            state.output.messages.append(
                Propose(state.leader, state.me, 0, message.proposals)
            )

    patch.setattr(dispatch, "_handle_propose", helpful)


def losing_leadership_says_that_proposals_failed(patch):
    original = roles.become_follower

    def hasty(state, term, leader):
        if state.role is RaftRole.LEADER:
            state.record_event("proposals_refused")
        original(state, term, leader)

    patch.setattr(roles, "become_follower", hasty)


def change_before_a_commit_in_the_term(patch):
    original = membership.validate_change

    def lax(state, change):
        rejection = original(state, change)
        ready = rejection is not membership.ConfigChangeRejection.NOT_READY
        return rejection if ready else None

    patch.setattr(membership, "validate_change", lax)


def changes_overlap(patch):
    patch.setattr(State, "has_unapplied_config_change", property(lambda state: False))


def new_leader_forgets_the_pending_change(patch):
    def own(state):
        changes = state.log.changes
        return (
            bool(changes)
            and changes[-1] > state.applied_index
            and state.log.term(changes[-1]) == state.term
        )

    patch.setattr(State, "has_unapplied_config_change", property(own))


def removed_leader_stays(patch):
    patch.setattr(membership, "_step_down", lambda state: None)


def removed_leader_leaves_without_quorum_ack(patch):
    patch.setattr(membership, "highest_value_on_quorum", max)


def removed_leader_leaves_before_commit_is_durable(patch):
    def eager(state, number):
        state.output.messages.append(
            HeartbeatResponse(state.leader, state.me, state.term, number, state.commit)
        )

    patch.setattr(replication, "send_heartbeat_response", eager)


def removed_leader_hands_over(patch):
    original = transfer.start

    def willing(state, target):
        leaving, state.membership.leaving_index = state.membership.leaving_index, 0
        taken = original(state, target)
        state.membership.leaving_index = leaving
        return taken

    patch.setattr(transfer, "start", willing)


def vote_messages_omit_commit_index(patch):
    patch.setattr(election, "adopt_commit_index", lambda state, message: None)


def removed_leader_counts_itself(patch):
    def naive(state):
        voters = {*state.configuration.voters, state.me}
        index = highest_value_on_quorum([state.progress[v].match for v in voters])
        if index > state.commit and state.log.term(index) == state.term:
            state.commit_to(index)
            state.output.send_wanted = True

    patch.setattr(replication, "maybe_commit", naive)


def removed_leader_goes_at_once(patch):
    original = membership.apply

    def hasty(state, change):
        after = original(state, change)
        if state.role is RaftRole.LEADER and not state.is_voter:
            roles.become_follower(state, state.term, 0)
        return after

    patch.setattr(membership, "apply", hasty)


def removed_leader_keeps_proposing(patch):
    patch.setattr(membership, "_detect_own_removal", lambda state: None)


def non_member_terms_count(patch):
    patch.setattr(State, "is_member", lambda state, member_id: True)


def snapshot_forgets_the_configuration(patch):
    original = snapshots.on_snapshot_restored

    def forgetful(state, meta):
        before = state.configuration
        original(state, meta)
        state.configuration = before

    patch.setattr(snapshots, "on_snapshot_restored", forgetful)


def change_takes_effect_when_appended(patch):
    original = replication.handle_append

    def eager(state, message):
        original(state, message)
        for entry in message.entries:
            if entry.kind == 1:
                state.configuration = membership.configuration_after_change(
                    state.configuration, decode_config_change(entry.data)
                )

    patch.setattr(replication, "handle_append", eager)


def changes_are_not_replayed(patch):
    original = State.__init__

    def forgetful(state, *args, **kwargs):
        original(state, *args, **kwargs)
        state.applied_index = state.delivered_index = min(state.commit, state.log.last)

    patch.setattr(State, "__init__", forgetful)


def own_vote_counts_at_once(patch):
    original = roles.become_candidate

    def eager(state):
        original(state)
        state.election.votes[state.me] = True

    patch.setattr(roles, "become_candidate", eager)


def campaign_with_an_unapplied_change(patch):
    patch.setattr(State, "may_campaign", property(lambda state: state.is_voter))


def changes_are_announced_before_durable(patch):
    patch.setattr(
        State, "announceable_commit_index", property(lambda state: state.commit)
    )


E = test_election
A = test_replication
Q = test_reads
M = test_membership

PLANTED = [
    (
        "commit-current-term-only",
        commit_by_counting_old_terms,
        A.test_old_term_entry_is_not_committed_by_counting_replicas,
    ),
    (
        "durable-vote",
        vote_leaves_before_it_is_durable,
        E.test_term_and_vote_are_fsynced_before_the_vote_response,
    ),
    (
        "durable-vote",
        vote_is_not_persisted,
        E.test_term_and_vote_are_fsynced_before_the_vote_response,
    ),
    (
        "durable-vote",
        own_vote_counts_at_once,
        E.test_candidate_requests_votes_only_after_its_own_vote_is_durable,
    ),
    (
        "durable-term",
        term_is_not_persisted,
        E.test_term_and_vote_survive_a_restart_of_all_members,
    ),
    (
        "durable-append",
        append_is_acknowledged_before_it_is_durable,
        A.test_appended_entries_are_fsynced_before_they_are_acknowledged,
    ),
    (
        "leader-counts-durable-entries",
        leader_counts_unpersisted_entries,
        A.test_leader_counts_itself_toward_commit_only_once_its_entries_are_durable,
    ),
    (
        "leader-counts-durable-entries",
        durable_is_whatever_was_saved_last,
        A.test_entries_overwritten_during_their_disk_write_are_not_counted_as_durable,
    ),
    (
        "monotonic-commit-index",
        follower_takes_over_the_leaders_commit_index,
        A.test_commit_index_never_decreases,
    ),
    (
        "monotonic-match-index",
        match_index_follows_every_response,
        A.test_match_index_never_decreases,
    ),
    (
        "keep-matching-entries",
        every_append_truncates,
        A.test_stale_append_does_not_truncate_matching_log_entries,
    ),
    (
        "keep-committed-entries",
        truncation_is_not_guarded,
        A.test_committed_entries_are_never_truncated,
    ),
    (
        "follower-commit-bound",
        commit_is_not_limited,
        A.test_follower_commits_only_entries_known_to_match_the_leaders_log,
    ),
    (
        "vote-counting",
        non_member_votes_count,
        E.test_votes_are_counted_once_per_voter_and_only_for_the_current_term,
    ),
    (
        "vote-counting",
        votes_are_counted_as_often_as_they_come,
        E.test_votes_are_counted_once_per_voter_and_only_for_the_current_term,
    ),
    (
        "vote-counting",
        votes_of_any_term_count,
        E.test_votes_are_counted_once_per_voter_and_only_for_the_current_term,
    ),
    (
        "election-restriction",
        longer_log_wins,
        E.test_voter_compares_logs_by_last_term_then_last_index,
    ),
    ("pre-vote", no_pre_vote, E.test_isolated_member_keeps_its_term_with_pre_vote),
    (
        "check-quorum",
        no_check_quorum,
        E.test_leader_without_a_quorum_steps_down_with_check_quorum,
    ),
    (
        "leader-stickiness",
        no_lease,
        E.test_follower_with_an_active_leader_ignores_vote_requests,
    ),
    (
        "election-timer-reset",
        every_term_change_resets_the_timer,
        E.test_election_timer_is_reset_only_by_granting_a_vote_or_hearing_from_the_leader,
    ),
    (
        "no-op-entry",
        no_empty_entry_at_the_start_of_a_term,
        E.test_new_leaders_noop_entry_commits_entries_of_previous_terms,
    ),
    (
        "read-after-first-commit",
        read_index_before_the_first_commit,
        Q.test_read_index_waits_for_the_leaders_first_commit_in_its_term,
    ),
    (
        "read-confirmation",
        read_joins_the_round_before_it,
        Q.test_read_is_confirmed_only_by_a_heartbeat_round_started_after_it_arrived,
    ),
    (
        "read-confirmation",
        read_needs_no_round,
        Q.test_read_is_confirmed_only_by_a_heartbeat_round_started_after_it_arrived,
    ),
    (
        "read-retry",
        read_retries_share_a_number,
        Q.test_retried_read_gets_a_new_read_index,
    ),
    (
        "read-leader-change",
        reads_outlive_the_leader,
        Q.test_pending_read_index_requests_are_dropped_on_leader_change,
    ),
    (
        "read-after-apply",
        read_index_is_what_is_applied_here,
        Q.test_linearizable_read_waits_until_its_read_index_is_applied,
    ),
    (
        "forward-at-most-once",
        proposals_are_passed_on,
        A.test_forwarded_write_is_never_proposed_twice,
    ),
    (
        "unknown-outcome",
        losing_leadership_says_that_proposals_failed,
        A.test_accepted_proposal_can_still_commit_after_its_leader_steps_down,
    ),
    (
        "change-after-first-commit",
        change_before_a_commit_in_the_term,
        M.test_config_change_is_rejected_until_the_leader_commits_an_entry_in_its_term,
    ),
    (
        "one-change-at-a-time",
        changes_overlap,
        M.test_only_one_config_change_can_be_in_flight,
    ),
    (
        "inherit-pending-change",
        new_leader_forgets_the_pending_change,
        M.test_new_leader_finds_a_pending_config_change_in_its_log,
    ),
    (
        "no-campaign-before-apply",
        campaign_with_an_unapplied_change,
        E.test_member_does_not_campaign_while_a_config_change_is_unapplied,
    ),
    (
        "leader-removal",
        removed_leader_stays,
        M.test_removed_leader_commits_its_removal_and_then_steps_down,
    ),
    (
        "leader-removal",
        removed_leader_leaves_without_quorum_ack,
        M.test_removed_leader_commits_its_removal_and_then_steps_down,
    ),
    (
        "leader-removal",
        removed_leader_leaves_before_commit_is_durable,
        M.check_heartbeat_response_with_slow_disk,
    ),
    (
        "leader-removal",
        removed_leader_hands_over,
        M.test_leader_being_removed_rejects_leadership_transfers,
    ),
    (
        "leader-removal",
        vote_messages_omit_commit_index,
        M.check_election_when_longest_log_missed_removal,
    ),
    (
        "leader-removal",
        removed_leader_goes_at_once,
        M.test_removed_leader_commits_its_removal_and_then_steps_down,
    ),
    (
        "leader-removal",
        removed_leader_keeps_proposing,
        M.test_removed_leader_commits_its_removal_and_then_steps_down,
    ),
    (
        "leader-removal",
        removed_leader_counts_itself,
        M.test_removed_leader_does_not_count_itself_for_commits,
    ),
    (
        "leader-removal",
        changes_are_announced_before_durable,
        M.check_removal_from_two_member_cluster,
    ),
    (
        "removed-member",
        non_member_terms_count,
        M.test_removed_member_cannot_disrupt_elections_or_rejoin_the_cluster,
    ),
    (
        "snapshot-membership",
        snapshot_forgets_the_configuration,
        M.test_snapshot_includes_the_cluster_membership,
    ),
    (
        "change-on-apply",
        change_takes_effect_when_appended,
        M.test_uncommitted_config_change_has_no_effect_after_a_new_leader_overwrites_it,
    ),
    (
        "replay-changes",
        changes_are_not_replayed,
        M.test_config_changes_are_replayed_at_restart,
    ),
]


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize(
    ("plant", "rule"),
    [
        pytest.param(plant, rule, id=f"{name}-{plant.__name__}")
        for name, plant, rule in PLANTED
    ],
)
def test_each_injected_raft_bug_fails_the_test_of_the_rule_that_it_breaks(
    plant, rule, monkeypatch
):
    plant(monkeypatch)
    with pytest.raises(CAUGHT):
        rule()


REQUIRED_RULES = {
    "commit-current-term-only",
    "durable-vote",
    "durable-term",
    "durable-append",
    "leader-counts-durable-entries",
    "monotonic-commit-index",
    "monotonic-match-index",
    "keep-matching-entries",
    "keep-committed-entries",
    "follower-commit-bound",
    "vote-counting",
    "election-restriction",
    "pre-vote",
    "check-quorum",
    "leader-stickiness",
    "election-timer-reset",
    "no-op-entry",
    "read-after-first-commit",
    "read-confirmation",
    "read-retry",
    "read-leader-change",
    "read-after-apply",
    "forward-at-most-once",
    "unknown-outcome",
    "change-after-first-commit",
    "one-change-at-a-time",
    "inherit-pending-change",
    "leader-removal",
    "removed-member",
    "snapshot-membership",
    "change-on-apply",
    "replay-changes",
}


def test_every_required_raft_safety_rule_has_an_injected_bug_that_breaks_it():
    assert {name for name, _, _ in PLANTED} >= REQUIRED_RULES


STORMY = [
    append_is_acknowledged_before_it_is_durable,
    commit_is_not_limited,
    every_append_truncates,
    match_index_follows_every_response,
    read_needs_no_round,
]


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("plant", STORMY, ids=lambda plant: plant.__name__)
@pytest.mark.slow
def test_randomized_test_finds_an_injected_bug(plant, monkeypatch):
    plant(monkeypatch)
    with pytest.raises(CAUGHT):
        for seed in range(60, 200):  # These seeds expose the rarest bug early.
            storm(seed)


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize(
    "plant",
    [
        removed_leader_leaves_without_quorum_ack,
        removed_leader_leaves_before_commit_is_durable,
    ],
    ids=lambda plant: plant.__name__,
)
@pytest.mark.slow
def test_randomized_test_detects_a_removed_member_that_shuts_down_too_early(
    plant, monkeypatch
):
    plant(monkeypatch)
    with pytest.raises(CAUGHT):
        for seed in range(100, 700):
            run_random_removals(seed)
