"""Checks each WAL record against Raft's safety invariants."""

from kvd.errors import invariant
from kvd.raft.messages import NO_MEMBER, HardState
from kvd.replica.storage.records import RaftStateRecord, SnapshotReference


class LogState:
    """
    The hard state and last entry of a WAL, for validating records on write and replay.

    :ivar last_index: the index of the last entry, or of a leader's snapshot that
        replaced the log.
    :ivar base_index: the index of the newest snapshot that replaced the log, or 0.
    :ivar mark_index: the index of the newest snapshot that the WAL refers to, or 0.
    """

    def __init__(
        self, hard_state: HardState, *, last_index: int, last_term: int
    ) -> None:
        self.hard_state = hard_state
        self.last_index = last_index
        self.last_term = last_term
        self.base_index = 0
        self.mark_index = 0

    def apply_record(self, save: RaftStateRecord, *, is_complete: bool = True) -> None:
        """
        Check the next WAL record against Raft's invariants, and update this state.

        :param is_complete: false if earlier records were unreadable, so that the hard
            state and the last entry need not agree yet.
        :raises InvariantViolated: the record reverts a term, a vote or a committed
            entry, or leaves a gap in the log.
        """
        if save.mark is not None:
            self._apply_snapshot_reference(save.mark)
        if save.entries:
            self._apply_new_entries(save)
        if save.hard_state is not None:
            self._apply_hard_state(save.hard_state)
        if not is_complete:
            return
        state = self.hard_state
        invariant(
            state.commit <= self.last_index,
            "the commit index is beyond the end of the Raft log",
        )
        invariant(
            self.last_term <= state.term,
            "an entry's term is higher than the current term",
        )

    def advance_commit_index(self, index: int) -> None:
        """
        Advance the commit index to ``index``, the last index of a durable snapshot.
        """
        if index > self.hard_state.commit:
            self.hard_state = self.hard_state._replace(commit=index)

    def _apply_snapshot_reference(self, mark: SnapshotReference) -> None:
        if mark.resets:
            state = self.hard_state
            invariant(
                mark.index > state.commit,
                "a snapshot from the leader must be newer than the commit index",
            )
            self.base_index = mark.index
            self.last_index = mark.index
            self.last_term = mark.term
            # If the snapshot has a newer term, adopt it with no vote. This member
            # cannot have voted in that term, because a vote is persisted before it is
            # sent.
            newer = mark.term > state.term
            self.hard_state = HardState(
                term=mark.term if newer else state.term,
                vote=NO_MEMBER if newer else state.vote,
                commit=mark.index,
            )
        self.mark_index = max(self.mark_index, mark.index)

    def _apply_new_entries(self, save: RaftStateRecord) -> None:
        first, last = save.entries[0], save.entries[-1]
        invariant(
            first.index <= self.last_index + 1,
            "the new entries would leave a gap in the Raft log",
        )
        invariant(
            first.index > self.hard_state.commit,
            "the new entries would overwrite committed entries",
        )
        if first.index == self.last_index + 1:
            invariant(
                first.term >= self.last_term,
                "an entry's term is lower than that of the previous entry",
            )
        self.last_index = last.index
        self.last_term = last.term

    def _apply_hard_state(self, new: HardState) -> None:
        old = self.hard_state
        invariant(new.term >= old.term, "the current term decreased")
        invariant(
            new.term > old.term or old.vote in {NO_MEMBER, new.vote},
            "tried to vote twice in one term",
        )
        invariant(new.commit >= old.commit, "the commit index decreased")
        self.hard_state = new
