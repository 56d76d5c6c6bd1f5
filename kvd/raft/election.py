"""
Elections (raft paper 5.2, 5.4.1; pre-vote: thesis 9.6; check-quorum: thesis 6.2).

Requests for a real vote leave only when our new term and our own vote are durable, and
only then does our own vote count: a candidate that forgot its vote in a crash would
give it to another one.
"""

from __future__ import annotations

from kvd.raft import membership, reads, roles, snapshots, transfer
from kvd.raft.messages import (
    NOBODY,
    RequestVote,
    Role,
    TimeoutNow,
    VoteResponse,
)
from kvd.raft.quorum import VoteResult, majority, vote_result
from kvd.raft.state import State

# -- time -------------------------------------------------------------------------------


def tick(state: State) -> None:
    """Count one tick of the driver's clock."""
    state.election_elapsed += 1
    reads.tick(state)
    if state.role is Role.LEADER:
        _tick_leader(state)
    else:
        _tick_non_leader(state)


def _tick_non_leader(state: State) -> None:
    if state.role is Role.FOLLOWER and state.is_sole_voter and state.may_campaign:
        campaign(state)  # no other voter to wait for
    elif state.election_elapsed >= state.election_timeout:
        if not state.may_campaign:
            if state.leader != NOBODY:
                roles.become_follower(state, state.term, NOBODY)
        elif state.role is not Role.CANDIDATE or is_own_vote_durable(state):
            campaign(state)


def _tick_leader(state: State) -> None:
    config = state.config
    transfer.tick(state)
    snapshots.tick(state)
    if state.election_elapsed >= config.election_ticks:
        state.election_elapsed = 0
        if config.check_quorum and not is_quorum_active(state):
            state.notice("stepped_down", reason="lost contact with a quorum")
            roles.become_follower(state, state.term, NOBODY)
            return
        for progress in state.progress.values():
            progress.was_active = progress.active
            progress.active = False
    state.heartbeat_elapsed += 1
    if state.heartbeat_elapsed >= config.heartbeat_ticks:
        state.heartbeat_elapsed = 0
        for progress in state.progress.values():
            progress.on_heartbeat_tick()
        reads.start_round(state)
        membership.advance_established(state)


def is_quorum_active(state: State) -> bool:
    """True if a majority, ourselves included, was heard from since the last check."""
    voters = state.configuration.voters
    active = sum(
        1 for voter in voters if voter == state.me or state.progress[voter].active
    )
    return active >= majority(len(voters))


# -- standing for election ----------------------------------------------------------------


def campaign(state: State, *, transfer: bool = False) -> None:
    """
    Ask for votes.

    :param transfer: the leader told us to campaign: there is no pre-vote, and voters do
        not refuse because they have heard from the leader.
    """
    if state.config.pre_vote and not transfer:
        roles.become_pre_candidate(state)
        _request_votes(state, state.term + 1, pre=True, transfer=False)
        _tally_votes(state)
    else:
        _start_election(state, transfer=transfer)


def _start_election(state: State, *, transfer: bool) -> None:
    roles.become_candidate(state)
    state.notice("campaigning", term=state.term)
    _request_votes(state, state.term, pre=False, transfer=transfer)


def _request_votes(state: State, term: int, *, pre: bool, transfer: bool) -> None:
    log = state.log
    outbox = state.messages if pre else state.after
    known = _commit_index_and_term(state)
    for voter in sorted(state.configuration.voters):
        if voter != state.me:
            outbox.append(
                RequestVote(
                    voter,
                    state.me,
                    term,
                    log.last,
                    log.last_term,
                    pre,
                    transfer,
                    *known,
                )
            )


def is_own_vote_durable(state: State) -> bool:
    """True if our term and our vote for ourselves are on the disk."""
    durable = state.durable_state
    return durable.term == state.term and durable.vote == state.me


def on_own_vote_durable(state: State) -> None:
    """Count our own vote, if it is what has become durable."""
    if is_own_vote_durable(state):
        state.votes[state.me] = True
        _tally_votes(state)


def handle_vote_response(state: State, message: VoteResponse) -> None:
    """
    Count a vote, or a refusal, in the present election; the first one of a member
    counts.
    """
    adopt_commit_index(state, message)
    if message.pre:
        expected = state.term + 1 if message.granted else state.term
        counts = state.role is Role.PRE_CANDIDATE and message.term == expected
    else:
        counts = state.role is Role.CANDIDATE and message.term == state.term
    if counts:
        state.votes.setdefault(message.sender, message.granted)
        _tally_votes(state)


def _tally_votes(state: State) -> None:
    result = vote_result(state.votes, state.configuration.voters)
    if result is VoteResult.LOST:
        roles.become_follower(state, state.term, NOBODY)
    elif result is VoteResult.WON:
        if state.role is Role.PRE_CANDIDATE:
            _start_election(state, transfer=False)
        else:
            roles.become_leader(state)
            membership.on_elected(state)


def handle_timeout_now(state: State, message: TimeoutNow) -> None:
    """Campaign at once, because the leader hands over to us (thesis 3.10)."""
    if message.sender == state.leader and state.may_campaign:
        campaign(state, transfer=True)


# -- voting -----------------------------------------------------------------------------


def handle_request_vote(state: State, message: RequestVote) -> None:
    """Grant at most one real vote in a term, to a log that is up to date."""
    adopt_commit_index(state, message)
    granted = may_vote_for(state, message) and is_up_to_date(state, message)
    if granted and not message.pre:
        roles.cast_vote(state, message.sender)
    term = message.term if granted else state.term
    state.after.append(
        VoteResponse(
            message.sender,
            state.me,
            term,
            granted,
            message.pre,
            *_commit_index_and_term(state),
        )
    )


def may_vote_for(state: State, message: RequestVote) -> bool:
    """True if our vote is free, or already this candidate's, or nothing is promised."""
    return (
        state.vote == message.sender
        or (state.vote == NOBODY and state.leader == NOBODY)
        or (message.pre and message.term > state.term)
    )


def is_up_to_date(state: State, message: RequestVote) -> bool:
    """
    True for a log with a later last term, or the same and at least as long (raft paper
    5.4.1).
    """
    log = state.log
    return (message.last_term, message.last_index) >= (log.last_term, log.last)


def _commit_index_and_term(state: State) -> tuple[int, int]:
    """Our commit index and its entry's term, sent with each RequestVote and answer."""
    commit = state.settled_commit
    return commit, max(state.log.term(commit), 0)


def adopt_commit_index(state: State, message: RequestVote | VoteResponse) -> None:
    """
    Take over the other side's commit index, if we have the same entry.

    A member that has not heard that a membership change is committed counts votes by the
    old configuration. It may need the vote of a removed member, and refuses its own to
    members that know of the commit but have a shorter log. A candidate by the old
    configuration stands again by the new one.
    """
    commit = message.commit
    if (
        state.role is Role.LEADER
        or commit <= state.commit
        or state.log.term(commit) != message.commit_term
    ):
        return
    outdated = state.log.has_change_between(state.commit, commit)
    state.commit_to(commit)
    if outdated and state.role is not Role.FOLLOWER:
        roles.become_follower(state, state.term, NOBODY)


def is_transfer(state: State, message: RequestVote) -> bool:
    """
    True if our leader may have told this voter to campaign, which it does in the next
    term.
    """
    return (
        message.transfer
        and message.term == state.term + 1
        and message.sender in state.configuration.voters
    )


def has_live_leader(state: State) -> bool:
    """
    True if a leader was heard from within the least election timeout (thesis 4.2.3).
    """
    return (
        state.config.check_quorum
        and state.leader != NOBODY
        and state.election_elapsed < state.config.election_ticks
    )
