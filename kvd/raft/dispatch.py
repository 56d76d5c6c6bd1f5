"""
Checks the term and sender of each message and passes it to the part that handles it.

The rules about terms are here, in one place (raft paper figure 2, all servers; 6.2 and
9.6 of the thesis): a later term makes a follower of any member, unless it only
announces one (pre-vote) or a live leader protects us from it; a message of an earlier
one is answered, so that its sender learns the present term. A term that no election can
have reached is refused.
"""

from __future__ import annotations

from typing import Final, assert_never

from kvd.raft import (
    election,
    invariants,
    membership,
    reads,
    replication,
    roles,
    snapshots,
    transfer,
)
from kvd.raft.messages import (
    NOBODY,
    AppendEntries,
    AppendResponse,
    ChangeRejected,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    Propose,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    Role,
    TimeoutNow,
    TransferRequest,
    VoteResponse,
)
from kvd.raft.state import State

TERM_STEP_MAX: Final = 1 << 32
"""Largest lead of a message's term over ours: an election a second for over a century."""

TERM_FIRST_MAX: Final = 1 << 62
"""Highest term that a member of term 0 accepts; as many terms are left above it."""


def step(state: State, message: Message) -> None:
    """Handle a message; no content can do harm that Raft excludes."""
    if message.to != state.me or message.sender == state.me:
        state.notice("misaddressed_message", sender=f"{message.sender:x}")
        return
    if message.term - state.term > TERM_STEP_MAX and (
        state.term or message.term > TERM_FIRST_MAX
    ):
        _reject_term(state, message)
        return
    match message:
        case AppendResponse():
            if _is_current_response(state, message):
                replication.handle_append_response(state, message)
        case HeartbeatResponse():
            if _is_current_response(state, message):
                replication.handle_heartbeat_response(state, message)
                reads.record_heartbeat_ack(state, message)
                membership.advance_established(state)
        case AppendEntries():
            if _is_from_leader(state, message):
                replication.handle_append(state, message)
        case Heartbeat():
            if _is_from_leader(state, message):
                replication.handle_heartbeat(state, message)
        case InstallSnapshot():
            if _is_from_leader(state, message):
                snapshots.handle_install(state, message)
        case RequestVote():
            if _accept_election_term(state, message):
                election.handle_request_vote(state, message)
        case VoteResponse():
            if _accept_election_term(state, message):
                election.handle_vote_response(state, message)
        case TimeoutNow():
            if _accept_election_term(state, message):
                election.handle_timeout_now(state, message)
        case Propose():
            _handle_propose(state, message)
        case ReadIndexRequest():
            reads.handle_read_index_request(state, message)
        case ReadIndexResponse():
            reads.handle_read_index_response(state, message)
        case TransferRequest():
            transfer.handle_transfer_request(state, message)
        case ChangeRejected():
            pass  # for the driver, which knows the waiting request
        case _:
            assert_never(message)


def _reject_term(state: State, message: Message) -> None:
    """
    Refuse a term that is too high: terms are kept for ever and only counted up.

    Logged once, not again until another sender is refused.
    """
    if message.sender != state.last_rejected_sender:
        state.last_rejected_sender = message.sender
        state.notice(
            "term_rejected",
            sender=f"{message.sender:x}",
            term=message.term,
            reason="the term is too far ahead to result from elections",
        )


def _is_current_response(
    state: State, message: AppendResponse | HeartbeatResponse
) -> bool:
    """
    True for an answer to what we sent as leader of this term.

    A member that is not in our configuration has nothing to answer, and its term
    must not disturb us.
    """
    if message.term > state.term and state.is_member(message.sender):
        roles.become_follower(state, message.term, NOBODY)
    return message.term == state.term and message.sender in state.progress


def _is_from_leader(
    state: State, message: AppendEntries | Heartbeat | InstallSnapshot
) -> bool:
    """
    True for the leader of this term or a later one, which we follow from now on.

    An old leader is told the term; without that a member that has run ahead of the
    others could never come back among them.
    """
    if message.term < state.term:
        state.after.append(
            AppendResponse(message.sender, state.me, state.term, 0, True, 0, 0)
        )
        return False
    if message.term == state.term:
        invariants.check_single_leader(state, message.sender)
    if state.role is not Role.FOLLOWER or (
        (message.term, message.sender) != (state.term, state.leader)
    ):
        roles.become_follower(state, message.term, message.sender)
    state.election_elapsed = 0
    return True


def _accept_election_term(
    state: State, message: RequestVote | VoteResponse | TimeoutNow
) -> bool:
    """
    True if the message is to be handled. A later term becomes ours, unless a pre-vote only
    announces it.
    """
    if message.term < state.term:
        if isinstance(message, RequestVote):
            state.after.append(
                VoteResponse(message.sender, state.me, state.term, False, message.pre)
            )
        return False
    if message.term > state.term:
        if isinstance(message, RequestVote):
            if election.has_live_leader(state) and not election.is_transfer(
                state, message
            ):
                return False
            real = not message.pre
        elif isinstance(message, VoteResponse):
            if not state.is_member(message.sender):
                return False
            real = not (message.pre and message.granted)
        else:
            roles.become_follower(state, message.term, message.sender)
            return True
        if real:
            roles.become_follower(state, message.term, NOBODY)
    return True


def _handle_propose(state: State, message: Propose) -> None:
    """
    Take a follower's proposals; if they are not taken, their client learns it by
    time-out.
    """
    normal = [data for kind, data in message.proposals if kind is EntryKind.NORMAL]
    if normal and (
        state.role is not Role.LEADER or not replication.propose(state, normal)
    ):
        state.notice("proposals_dropped", sender=f"{message.sender:x}")
    for kind, data in message.proposals:
        if kind is EntryKind.CHANGE:
            membership.handle_forwarded_change(state, message.sender, data)
