"""Discards Raft entries from memory and from the WAL once nobody needs them."""

from collections.abc import Callable
from typing import Final

from twisted.python.failure import Failure

from kvd.raft.messages import (
    SnapshotMeta,
)
from kvd.replica.node.context import NodeContext

COMPACTED_BYTES_MAX: Final = 16 << 20
"""
The most bytes of compacted Raft entries that are freed in one reactor iteration.

The in-memory log can hold gigabytes, and freeing it at once would block the reactor.
"""

UNARCHIVED_BYTES_MAX: Final = 32 << 20
"""
The most bytes of Raft entries that are kept in memory after a snapshot because the
continuous backup has not uploaded them yet.

If the backup is further behind, the Raft log is compacted regardless.
"""


class LogCompactor:
    """Compacts the Raft log, but keeps what the archive still needs."""

    def __init__(
        self,
        context: NodeContext,
        *,
        before_compaction: Callable[[], None],
        failed: Callable[[Failure], None],
    ) -> None:
        self._raft: Final = context.raft
        self._persistence: Final = context.persistence
        self._catchup_entries: Final = context.settings.catchup_entries
        self._catchup_bytes: Final[int] = context.settings.catchup_bytes
        self._memory_log_bytes: Final[int] = context.settings.memory_log_bytes
        self._unarchived_bytes: Final[int] = context.settings.unarchived_log_bytes
        self._before_compaction: Final = before_compaction
        self._failed: Final = failed
        # The target index of a Raft log compaction that is being done in batches, or 0.
        self._compact_to = 0
        # The last Raft index that the continuous backup has uploaded, or None if it has
        # no timeline. Later entries are kept in memory for it.
        self.archived_index: int | None = None

    def compact_after_snapshot(
        self, meta: SnapshotMeta, before: SnapshotMeta | None
    ) -> None:
        """Compact the Raft log and the WAL once a local snapshot is durable."""
        self._raft.report_snapshot_saved(meta)
        first = meta.index
        members = self._raft.configuration
        # Keep some entries from before the snapshot, so that a slightly lagging
        # follower can catch up from memory.
        if len(members.voters) + len(members.learners) > 1:
            size_limit_index = self._raft.log.compaction_index_keeping_bytes(
                meta.index, self._catchup_bytes
            )
            first = max(meta.index - self._catchup_entries, size_limit_index)
        bytes_max = min(UNARCHIVED_BYTES_MAX, self._unarchived_bytes)
        self._compact_to = self._keep_unarchived(first, meta.index, bytes_max)
        self._compact_log_batch()
        # Keep the WAL back to the previous snapshot, in case the newest one is corrupt.
        if before is not None:
            self._persistence.compact(before.index).addErrback(self._failed)

    def step(self) -> None:
        """Continue a compaction, or start one beyond ``memory_log_bytes``."""
        log, limit = self._raft.log, self._memory_log_bytes
        last = min(self._raft.applied_index, log.stable)
        if log.bytes_between(log.offset, last) > limit:
            index = log.compaction_index_keeping_bytes(last, limit - limit // 4)
            self._compact_to = self._keep_unarchived(
                index, last, self._unarchived_bytes
            )
        if self._compact_to:
            self._compact_log_batch()

    def _keep_unarchived(self, index: int, last: int, bytes_max: int) -> int:
        """Lower a compaction index for the archive, unless that lags too far."""
        archived = self.archived_index
        oldest = self._raft.log.compaction_index_keeping_bytes(last, bytes_max)
        return index if archived is None or archived < oldest else min(index, archived)

    def _compact_log_batch(self) -> None:
        """Free one batch of in-memory log entries. Later iterations free the rest."""
        log = self._raft.log
        last = min(self._compact_to, log.stable)
        if log.offset < last:
            self._before_compaction()
            first = log.offset + 1
            index = log.last_index_within_bytes(first, last, COMPACTED_BYTES_MAX)
            self._raft.compact(index)
        if log.offset >= self._compact_to:
            self._compact_to = 0
