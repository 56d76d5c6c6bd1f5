"""
Log replication (raft paper 5.3, 5.4.2; pipelining: thesis 10.2.1).

Nothing is sent when an entry arrives: :func:`send_all` runs once for each Ready, so
that everything proposed meanwhile goes out in one message to each member.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvd.raft import invariants, transfer
from kvd.raft.log import ENTRY_OVERHEAD_BYTES, make_entries
from kvd.raft.messages import (
    ENTRIES_MAX,
    NOBODY,
    AppendEntries,
    AppendResponse,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
)
from kvd.raft.progress import Progress, ProgressState
from kvd.raft.quorum import quorum_value
from kvd.raft.state import State

# -- leader: its own log ----------------------------------------------------------------


def has_uncommitted_capacity(state: State, size: int) -> bool:
    """
    True if ``size`` more bytes may be uncommitted; any size may where nothing else is.

    A leader that is cut off must not gather proposals without end.
    """
    uncommitted = state.log.bytes_between(state.commit, state.log.last)
    return uncommitted == 0 or uncommitted + size <= state.config.uncommitted_bytes_max


def append_as_leader(state: State, kind: EntryKind, payloads: Sequence[bytes]) -> None:
    """Append new entries of the leader's term; they go out with the next Ready."""
    log = state.log
    log.append(make_entries(log.last + 1, state.term, kind, payloads))
    state.send_wanted = True


def propose(state: State, proposals: Sequence[bytes]) -> bool:
    """Append as many entries as there are proposals, all or none."""
    size = sum(len(data) + ENTRY_OVERHEAD_BYTES for data in proposals)
    if state.transferring_to != NOBODY or state.leaving_at:
        return False
    if not has_uncommitted_capacity(state, size):
        return False
    append_as_leader(state, EntryKind.NORMAL, proposals)
    return True


# -- leader: sending ------------------------------------------------------------------


def send_all(state: State) -> None:
    """Send each member what it lacks, as far as its window allows."""
    state.send_wanted = False
    me = state.me
    for member_id, progress in state.progress.items():
        if member_id != me:
            send(state, progress)


def send(state: State, progress: Progress) -> None:
    """Send a member entries, a probe, a snapshot or a new commit index."""
    last = state.log.last
    if progress.state is ProgressState.REPLICATE:
        while progress.next <= last and not _is_window_full(state, progress):
            if not _send_entries(state, progress):
                return
        if progress.sent_commit < state.settled_commit:
            send_empty(state, progress)
    elif (
        progress.state is ProgressState.PROBE
        and not progress.paused
        and (progress.next <= last or progress.match < last)
    ):
        _send_entries(state, progress)


def _is_window_full(state: State, progress: Progress) -> bool:
    config = state.config
    return (
        len(progress.inflight) >= config.inflight_messages_max
        or progress.inflight_bytes >= config.inflight_bytes_max
    )


def _send_entries(state: State, progress: Progress) -> bool:
    """Send one message from ``next`` on; false if a snapshot is needed first."""
    log = state.log
    first = progress.next
    if first - 1 < log.offset:
        _send_snapshot(state, progress)
        return False
    last = first - 1
    if first <= log.last:
        last = min(log.last, first + ENTRIES_MAX - 1)
        last = log.last_index_within(first, last, state.config.append_bytes_max)
    _append(state, progress, log.slice(first, last) if last >= first else ())
    if progress.state is ProgressState.REPLICATE:
        progress.record_sent(last, log.bytes_between(first - 1, last))
    else:
        progress.paused = True
    return True


def send_empty(state: State, progress: Progress) -> None:
    """
    Send the commit index without entries, to find out whether earlier ones have
    arrived.

    It is refused if anything before it was lost on the way.
    """
    if progress.next - 1 < state.log.offset:
        _send_snapshot(state, progress)
    else:
        _append(state, progress, ())


def _append(state: State, progress: Progress, entries: tuple[Entry, ...]) -> None:
    """Send the entries from ``next`` on, with the commit index."""
    prev, commit = progress.next - 1, state.settled_commit
    to, term = progress.member_id, state.log.term(prev)
    state.messages.append(
        AppendEntries(to, state.me, state.term, prev, term, entries, commit)
    )
    progress.sent_commit = commit


def _send_and_probe(state: State, progress: Progress) -> None:
    """Send entries, and an empty append that is refused if earlier ones were lost."""
    send(state, progress)
    if progress.state is ProgressState.REPLICATE:
        send_empty(state, progress)


def _send_snapshot(state: State, progress: Progress) -> None:
    if not progress.recently_active:
        progress.paused = True  # it does not answer; a heartbeat answer wakes us
        return
    meta = invariants.require_covering_snapshot(state)
    state.messages.append(
        InstallSnapshot(progress.member_id, state.me, state.term, meta)
    )
    progress.become_snapshot(meta.index)
    state.notice("snapshot_sent", to=f"{progress.member_id:x}", index=meta.index)


# -- leader: answers --------------------------------------------------------------------


def handle_append_response(state: State, message: AppendResponse) -> None:
    """Take a follower's answer: it has stored entries, or says where its log ends."""
    progress = state.progress[message.sender]
    progress.active = True
    if message.rejected:
        hint = message.hint_index
        if message.hint_term > 0:
            hint = state.log.last_at_or_before(hint, message.hint_term)
        if progress.record_rejection(message.index, hint):
            state.send_wanted = True
        return
    index = message.index
    last = state.log.last
    if index > last:
        state.notice(
            "invalid_append_response", sender=f"{message.sender:x}", index=index
        )
        return
    probing = progress.state is ProgressState.PROBE
    if progress.record_ack(index, last):
        if probing or (
            progress.state is ProgressState.SNAPSHOT
            and progress.match >= max(state.log.offset, progress.snapshot_index)
        ):
            progress.become_replicate()
        maybe_commit(state)
        transfer.maybe_send_timeout_now(state, progress)
    elif probing and index == progress.match:
        progress.become_replicate()
    state.send_wanted = True


def handle_heartbeat_response(state: State, message: HeartbeatResponse) -> None:
    """
    Handle a heartbeat's answer, and send again what may have been lost on the way.
    """
    progress = state.progress[message.sender]
    progress.active = True
    progress.settled = max(progress.settled, message.settled)
    progress.writable = message.writable
    if message.sender in state.configuration.learners:
        if progress.match and not message.settled:  # it may have an empty disk
            handle_unreachable(state, message.sender)
        elif progress.stalled and message.settled < state.settled_commit:
            progress.sent_commit = 0  # no heartbeat repeats it
            if progress.state is ProgressState.PROBE:
                # Else a former voter that has all entries is sent nothing.
                progress.match = 0
    if not progress.stalled:
        return
    progress.stalled = False
    progress.paused = False
    state.send_wanted = True
    if progress.match < state.log.last:
        if progress.state is ProgressState.REPLICATE:
            _send_and_probe(state, progress)
    else:
        transfer.maybe_send_timeout_now(state, progress)


def maybe_commit(state: State) -> None:
    """
    Commit what a majority has, if it is of our own term (raft paper 5.4.2).

    Older entries become committed with it, never by counting.
    """
    progress = state.progress
    index = quorum_value(
        [progress[voter].match for voter in state.configuration.voters]
    )
    if index > state.commit and may_commit_by_counting(state, index):
        state.commit_to(index)
        state.send_wanted = True


def may_commit_by_counting(state: State, index: int) -> bool:
    """True for entries of the leader's own term only."""
    return state.log.term(index) == state.term


def on_own_entries_durable(state: State) -> None:
    """Count the leader's own copy of the entries that its disk has (thesis 10.2.1)."""
    state.progress[state.me].record_ack(state.log.stable, state.log.last)
    maybe_commit(state)


def handle_unreachable(state: State, member_id: int) -> None:
    """
    Treat what was in flight as lost, and wait until the member is heard from.

    A learner may come back with an empty disk: a new member whose first start failed.
    """
    progress = state.progress.get(member_id)
    if progress is not None:
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe(paused=True)
        if member_id in state.configuration.learners:
            progress.match = 0


# -- follower -----------------------------------------------------------------------------


def handle_append(state: State, message: AppendEntries) -> None:
    """
    Store what follows from an entry that we have, or tell the leader where to look.
    """
    log = state.log
    prev_index = message.prev_index
    if prev_index < state.commit:
        acknowledge_append(state, message.sender, state.commit)
        return
    if log.term(prev_index) != message.prev_term:
        _reject_append(state, message)
        return
    last_new = prev_index
    entries = message.entries
    if entries:
        last_new = prev_index + len(entries)
        if prev_index < log.last:
            entries = _skip_existing_entries(state, message)
        if entries:
            log.append(entries)
    commit = verified_commit_index(message, last_new)
    if commit > state.commit:
        state.commit_to(commit)
        if not message.entries:
            # The leader told a commit index, and asked for nothing. If it lacks an earlier
            # answer, it asks after the next heartbeat, with an index that is known by then.
            return
    acknowledge_append(state, message.sender, last_new)


def verified_commit_index(message: AppendEntries, last_new: int) -> int:
    """
    The commit index, not beyond what this message has verified (raft paper figure 2,
    rule 5).
    """
    return min(message.commit, last_new)


def _skip_existing_entries(state: State, message: AppendEntries) -> tuple[Entry, ...]:
    """
    Drop entries that we have; our log is cut where the first term differs, and only
    there.

    An old message that says less than we know takes nothing away.
    """
    log = state.log
    for position, entry in enumerate(message.entries):
        index = entry[0]
        if log.term(index) != entry[1]:
            if index <= log.last:
                invariants.check_truncation(state, index)
                log.truncate(index)
            return message.entries[position:]
    return ()


def acknowledge_append(state: State, leader: int, index: int) -> None:
    """Report that everything up to ``index`` matches; leaves when it is durable."""
    state.after.append(AppendResponse(leader, state.me, state.term, index, False, 0, 0))


def _reject_append(state: State, message: AppendEntries) -> None:
    """
    Refuse entries with a hint that skips whole terms, in both directions (raft paper
    5.3, end).
    """
    log = state.log
    hint = log.last_at_or_before(min(message.prev_index, log.last), message.prev_term)
    hint_term = max(log.term(hint), 0)
    state.after.append(
        AppendResponse(
            message.sender,
            state.me,
            state.term,
            message.prev_index,
            True,
            hint,
            hint_term,
        )
    )


def handle_heartbeat(state: State, message: Heartbeat) -> None:
    """Follow the living leader, and commit as far as it says."""
    if message.commit > state.commit:
        state.commit_to(message.commit)
    state.established = max(state.established, message.established)
    send_heartbeat_response(state, message.round)


def send_heartbeat_response(state: State, number: int) -> None:
    """
    Tell the leader our settled commit index, in answer to heartbeat round ``number`` or
    unasked (0).

    The answer does not wait for the disk: a slow one shall neither depose the leader nor
    delay reads.
    """
    state.messages.append(
        HeartbeatResponse(
            state.leader,
            state.me,
            state.term,
            number,
            state.settled_commit,
            state.writable,
        )
    )
