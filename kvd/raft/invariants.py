"""
Runtime checks of Raft's safety properties (Raft paper figure 3).

A failed check stops the member. Each check costs only a comparison or two, because the
error message is formatted only on failure.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvd.errors import EntriesLost, InvariantViolated
from kvd.raft.messages import NOBODY, RaftRole, SnapshotMeta

if TYPE_CHECKING:
    from kvd.raft.log import Log
    from kvd.raft.messages import Entry
    from kvd.raft.progress import Progress
    from kvd.raft.state import State


def check_commit_advance(state: State, index: int) -> None:
    """
    Check that the commit index never decreases and never passes the end of the log.
    """
    if index < state.commit:
        raise InvariantViolated(
            f"the Raft commit index decreased from {state.commit} to {index}"
        )
    if index > state.log.last:
        raise EntriesLost(
            f"index {index} is committed, but the Raft log ends at {state.log.last}: "
            "acknowledged entries have been lost"
        )


def check_truncation(state: State, index: int) -> None:
    """Check that no committed entry is truncated, and that leaders never truncate."""
    if index <= state.commit:
        raise InvariantViolated(
            f"cannot truncate the Raft log at index {index}: entries up to "
            f"{state.commit} are committed"
        )
    if state.role is RaftRole.LEADER:
        raise InvariantViolated(
            "a leader tried to overwrite an entry in its own Raft log"
        )


def check_append_is_contiguous(log: Log, first: Entry) -> None:
    """Check that appended entries leave no gap, and that terms do not decrease."""
    if first[0] != log.last + 1:
        raise InvariantViolated(
            f"Raft entry {first[0]} does not directly follow the last entry, {log.last}"
        )
    if first[1] < log.last_term:
        raise InvariantViolated(
            f"the term decreases from {log.last_term} to {first[1]} at Raft log index "
            f"{first[0]}"
        )


def check_entries_are_consecutive(entry: Entry, after: Entry) -> None:
    """
    Check that two adjacent log entries have consecutive indexes and ordered terms.
    """
    if after[0] != entry[0] + 1 or after[1] < entry[1]:
        raise InvariantViolated(
            f"the Raft log is out of order: entry {after[0]} (term {after[1]}) "
            f"follows entry {entry[0]} (term {entry[1]})"
        )


def check_term_advance(state: State, term: int) -> None:
    """
    Check that the term never decreases, since a member could then vote twice in a term.
    """
    if term < state.term:
        raise InvariantViolated(f"the Raft term decreased from {state.term} to {term}")


def check_single_vote(state: State, candidate: int) -> None:
    """Check that a member votes for only one candidate per term (paper 5.2)."""
    if state.vote not in {NOBODY, candidate}:
        raise InvariantViolated(
            f"tried to vote twice in term {state.term}: for {state.vote:x}, then for "
            f"{candidate:x}"
        )


def check_single_leader(state: State, leader: int) -> None:
    """Check that there is at most one leader in a term (election safety)."""
    if state.role is RaftRole.LEADER or state.leader not in {NOBODY, leader}:
        raise InvariantViolated(
            f"two leaders in Raft term {state.term}: {state.leader:x} and {leader:x}"
        )


def check_match_advance(progress: Progress, index: int, last: int) -> None:
    """Check that a match index never decreases or exceeds the leader's last index."""
    if index < progress.match or index > last:
        raise InvariantViolated(
            f"the match index of follower {progress.member_id:x} cannot move from "
            f"{progress.match} to {index}; the leader's last index is {last}"
        )


def check_index_order(state: State) -> None:
    """Check that the applied, committed, persisted and last indexes are in order."""
    log = state.log
    if not state.applied_index <= state.delivered_index <= state.commit <= log.last:
        raise InvariantViolated(
            f"Raft indexes are out of order: expected applied ({state.applied_index}) "
            f"<= applying ({state.delivered_index}) <= committed ({state.commit}) "
            f"<= last ({log.last})"
        )
    if not log.stable <= log.submitted <= log.last:
        raise InvariantViolated(
            f"Raft indexes are out of order: expected persisted ({log.stable}) <= "
            f"persisting ({log.submitted}) <= last ({log.last})"
        )


def require_covering_snapshot(state: State) -> SnapshotMeta:
    """Return the latest snapshot, checking that it covers all compacted entries."""
    snapshot = state.snapshot
    if snapshot is None or snapshot.index < state.log.offset:
        raise InvariantViolated(
            f"the Raft log is compacted up to index {state.log.offset}, but no "
            "snapshot covers that index"
        )
    return snapshot
