"""
ReadIndex: linearizable reads without a log entry (thesis 6.4).

A read index is the commit index when its round starts. The round is a round of
heartbeats, numbered, *started after the read arrived*; when a majority has answered it,
no member can have led a later term before the read arrived, so that everything that was
reported as committed is at or below the read index. Reads that arrive while a round is on
its way share the next one.
"""

from __future__ import annotations

from kvd.raft.messages import (
    NOBODY,
    Heartbeat,
    HeartbeatResponse,
    Read,
    ReadIndexRequest,
    ReadIndexResponse,
    Role,
)
from kvd.raft.quorum import quorum_value
from kvd.raft.state import State


def request_read_index(state: State, context: int) -> bool:
    """
    Request a read index for a read of our own; false if no leader could confirm it now.
    """
    reads = state.reads
    if state.leader == NOBODY or len(reads) >= state.config.reads_pending_max:
        return False
    if state.role is Role.LEADER:
        _enqueue_read(state, state.me, context)
        return True
    number = reads.next_number
    reads.next_number += 1
    reads.forwarded[number] = context
    state.messages.append(ReadIndexRequest(state.leader, state.me, 0, number))
    return True


def handle_read_index_request(state: State, message: ReadIndexRequest) -> None:
    """
    Handle a follower's read; one that cannot be confirmed is left to time out there.
    """
    if state.role is Role.LEADER and len(state.reads) < state.config.reads_pending_max:
        _enqueue_read(state, message.sender, message.context)


def handle_read_index_response(state: State, message: ReadIndexResponse) -> None:
    """Hand out a read that the leader has confirmed, unless it was given up since."""
    reads = state.reads
    context = reads.forwarded.pop(message.context, None)
    if context is None:
        context = reads.older.pop(message.context, None)
    if context is not None:
        state.confirmed.append(Read(context, message.index))


def _enqueue_read(state: State, requester: int, context: int) -> None:
    if state.is_sole_voter and state.has_committed_in_term:
        _deliver_read_index(state, requester, context, state.commit)
    else:
        state.reads.waiting.append((requester, context))


def _deliver_read_index(state: State, requester: int, context: int, index: int) -> None:
    if requester == state.me:
        state.confirmed.append(Read(context, index))
    else:
        state.messages.append(ReadIndexResponse(requester, state.me, 0, index, context))


def may_start_round(state: State) -> bool:
    """
    True if reads wait, a read index may be given, and no round of reads is on its way.
    """
    reads = state.reads
    return bool(reads.waiting) and not reads.rounds and state.has_committed_in_term


def start_round(state: State) -> None:
    """Send heartbeats to all members for the reads that have arrived."""
    state.round += 1
    me, term, commit, number = state.me, state.term, state.commit, state.round
    safe_commit = state.settled_commit
    reads, learners = state.reads, state.configuration.learners
    for member_id, progress in state.progress.items():
        if member_id != me:
            # A learner may have begun anew with an empty disk: only appends, which check its log,
            # tell it what is committed.
            known = 0 if member_id in learners else min(progress.match, safe_commit)
            state.messages.append(
                Heartbeat(member_id, me, term, known, number, state.established)
            )
    if reads.waiting and state.has_committed_in_term:
        reads.rounds.append((number, commit, reads.waiting))
        reads.waiting = []
        confirm_reads(state)


def record_heartbeat_ack(state: State, message: HeartbeatResponse) -> None:
    """
    Note that a member still knew us as leader when it answered this round.

    An answer to a round that has not begun is ignored: it would confirm reads that arrive
    later.
    """
    progress = state.progress[message.sender]
    if progress.round < message.round <= state.round:
        progress.round = message.round
        if state.reads.rounds:
            confirm_reads(state)


def confirm_reads(state: State) -> None:
    """Answer the reads whose round a majority has answered."""
    voters = state.configuration.voters
    rounds = state.reads.rounds
    acknowledged_round = quorum_value(
        [
            state.round if voter == state.me else state.progress[voter].round
            for voter in voters
        ]
    )
    while rounds and rounds[0][0] <= acknowledged_round:
        _, index, requesters = rounds.popleft()
        for requester, context in requesters:
            _deliver_read_index(state, requester, context, index)


def tick(state: State) -> None:
    """Drop forwarded reads that had no answer for one to two election timeouts."""
    reads = state.reads
    reads.ticks += 1
    if reads.ticks >= state.config.election_ticks:
        reads.ticks = 0
        state.dropped.extend(reads.older.values())
        reads.older = reads.forwarded
        reads.forwarded = {}


def drop_all(state: State) -> None:
    """Drop all reads, because the leader or the term has changed."""
    reads = state.reads
    dropped = state.dropped
    dropped.extend(reads.older.values())
    dropped.extend(reads.forwarded.values())
    me = state.me
    for _, _, requesters in reads.rounds:
        dropped.extend(context for requester, context in requesters if requester == me)
    dropped.extend(context for requester, context in reads.waiting if requester == me)
    reads.older = {}
    reads.forwarded = {}
    reads.rounds.clear()
    reads.waiting = []
