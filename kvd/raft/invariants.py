"""
Runtime checks of Raft's safety properties (Raft paper figure 3).

A failed check stops the member. Each check costs only a comparison or two, because the
error message is formatted only on failure. ``log``, ``progress`` and ``state`` have the
checks of their own updates.
"""

from collections.abc import Sequence

from kvd.errors import InvariantViolated
from kvd.raft.messages import NO_MEMBER, Entry, RaftRole
from kvd.raft.state import State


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


def check_term_advance(state: State, term: int) -> None:
    """
    Check that the term never decreases, since a member could then vote twice in a term.
    """
    if term < state.term:
        raise InvariantViolated(f"the Raft term decreased from {state.term} to {term}")


def check_single_vote(state: State, candidate: int) -> None:
    """Check that a member votes for only one candidate per term (paper 5.2)."""
    if state.vote not in {NO_MEMBER, candidate}:
        raise InvariantViolated(
            f"tried to vote twice in term {state.term}: for {state.vote:x}, then for "
            f"{candidate:x}"
        )


def check_single_leader(state: State, leader: int) -> None:
    """Check that there is at most one leader in a term (election safety)."""
    if state.role is RaftRole.LEADER or state.leader not in {NO_MEMBER, leader}:
        raise InvariantViolated(
            f"two leaders in Raft term {state.term}: {state.leader:x} and {leader:x}"
        )


def check_compacted_entries(state: State, entries: Sequence[Entry]) -> None:
    """Check that entries from the WAL are the committed ones, not overwritten ones."""
    for entry in entries:
        term = state.log.remembered_term(entry.index)
        if entry.term != term:
            raise InvariantViolated(
                f"entry {entry.index} has term {entry.term} in the WAL, but term "
                f"{term} in the Raft log"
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
