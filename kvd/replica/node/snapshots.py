"""Makes a member's own snapshots, in small slices beside its other work."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.base.completion import completion_of
from kvd.base.histogram import Histogram, exponential_bounds
from kvd.errors import InsufficientDiskSpace
from kvd.raft.messages import SnapshotMeta
from kvd.replica.node.context import NodeContext
from kvd.replica.node.interfaces import SnapshotWriter

_log: Final = Logger(__name__)
SAVE_SECONDS = exponential_bounds(0.001, 14)  # etcd's bounds
NO_SPACE_RETRY_SECONDS = 60.0
BATCH_SECONDS_MAX = 0.01
SHORT_BATCH_SECONDS: Final = 0.001
"""Time after which a piece of a snapshot takes no further chunk, unless the log is ahead of it."""
AMPLIFICATION_MAX: Final = 4
"""Maximum size of a snapshot that ``snapshot_count`` triggers, per byte of log."""
SMALL_SNAPSHOT_BYTES: Final = 256 << 10
"""The part of a snapshot's size that does not count toward ``AMPLIFICATION_MAX``."""
IDLE_SECONDS: Final = 10.0
IDLE_BYTES: Final = 1 << 20
"""Maximum growth of the log in ``IDLE_SECONDS`` at which a member has time for a snapshot."""
# A member that is stopped finishes the snapshot that it is writing: the next start would
# replay all those entries and begin the same snapshot anew. Supervisors kill after ten
# seconds or more.
FINISH_SECONDS = 5.0


class Snapshotter:
    """
    Makes one snapshot at a time: captured in one step, then a piece a turn to the disk.

    The machines promise that a chunk costs about a millisecond and shows the state of
    the moment of capture; the writer fires in a later turn, so that requests are
    served between two pieces.

    A snapshot is due after ``snapshot_count`` entries, or after entries of
    ``snapshot_log_bytes``, or of half a snapshot if that is more; while hardly anything is
    written, after a quarter of that: to read an entry again at a start takes several times as
    long as its keys in a snapshot. The last ``catchup_bytes`` of the entries before it, or an
    eighth of a snapshot if that is more, stay in memory for members that lag.

    Unlike etcd's, a snapshot holds the whole store. ``snapshot_count`` therefore
    triggers one only once the log has a quarter of the previous snapshot's size.

    :param has_space: returns true if so many bytes may be written; without room a snapshot
        waits. One that finds the disk full is given up, and tried again a minute later.
    :param on_saved: called with each durable snapshot, and with the one before it.
    :ivar save_seconds: durations of completed snapshots, from capture to durable.
    :ivar is_out_of_space: true if a snapshot is due for which there is no room on the disk.
    :ivar newest_since: clock time at which the newest came, None if before this start.
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        newest: SnapshotMeta | None,
        has_space: Callable[[int], bool],
        on_saved: Callable[[SnapshotMeta, SnapshotMeta | None], None],
        failed: Callable[[Failure], None],
    ) -> None:
        self._raft = context.raft
        self._settings = context.settings
        # Each turn asks for these, and native code looks up the settings' attributes by name.
        self._entries_max: Final[int] = context.settings.snapshot_count
        self._log_bytes_max: Final[int] = context.settings.snapshot_log_bytes
        self._persistence = context.persistence
        self._clock = context.clock
        self._has_space = has_space
        self._on_saved = on_saved
        self._failed = failed
        self._running: Deferred[None] | None = None
        self._aborted = False
        self._deadline: IDelayedCall | None = None  # once the member stops
        self.is_out_of_space = False
        self._not_before = 0.0
        # Start of the calm period: the newest snapshot's index, the log's size since, the time.
        self._idle_since = 0, 0, 0.0
        self.newest = newest
        self.newest_bytes = 0
        self.newest_since: float | None = None
        self.save_seconds = Histogram(SAVE_SECONDS)

    @property
    def catchup_bytes(self) -> int:
        """Size of the log entries before the newest snapshot that stay in memory."""
        return max(self._settings.catchup_bytes, self.newest_bytes // 8)

    def is_due(self) -> bool:
        """True if enough was applied since the newest snapshot, and none is being written."""
        since = self.newest.index if self.newest is not None else 0
        if self._running is not None:
            return False
        size = self._raft.applied_bytes(since)
        if (
            self._raft.applied_index - since <= self._entries_max
            or self.newest_bytes > SMALL_SNAPSHOT_BYTES + AMPLIFICATION_MAX * size
        ):
            limit = max(self._log_bytes_max, self.newest_bytes // 2)
            if size <= limit // 4 or (size <= limit and not self._is_idle(since, size)):
                return False
        if self._clock.seconds() < self._not_before:
            return False
        if self._has_space(self.newest_bytes):
            return True
        self._postpone()
        return False

    def _is_idle(self, since: int, size: int) -> bool:
        """
        True if hardly anything was written for some seconds.

        :param since: index of the newest snapshot; ``size``: of the entries after it.
        """
        now = self._clock.seconds()
        index, before, at = self._idle_since
        if index != since or size > before + IDLE_BYTES:
            self._idle_since = since, size, now
            return False
        return now - at >= IDLE_SECONDS

    def _postpone(self) -> None:
        if not self.is_out_of_space:
            self.is_out_of_space = True
            _log.warn(
                "postponing a snapshot until there is enough disk space; the previous "
                "one was {size} bytes",
                size=self.newest_bytes,
            )

    def start_snapshot(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> None:
        """Write a captured snapshot; ``chunks`` stays true to the moment of capture."""
        self._aborted = False
        self._running = Deferred.fromCoroutine(self._write(meta, chunks))
        self._running.addErrback(self._failed)

    def installed(self, meta: SnapshotMeta) -> None:
        """
        Note that a leader's snapshot has replaced ours; one being written is stale.
        """
        self._aborted = True
        self.newest = meta
        self.newest_since = self._clock.seconds()

    def is_stale(self) -> bool:
        """True if the snapshot being written is not wanted any more."""
        return self._aborted

    def stop(self, *, finish: bool) -> Deferred[None]:
        """
        Fires when nothing is being written any more.

        :param finish: complete what is being written, within ``FINISH_SECONDS``.
        """
        if self._running is None:
            return succeed(None)
        if finish and not self._aborted:
            _log.info(
                "waiting up to {seconds:g} s for the current snapshot to finish "
                "before stopping",
                seconds=FINISH_SECONDS,
            )
            self._deadline = self._clock.callLater(
                FINISH_SECONDS, self._abandon_snapshot
            )
        else:
            self._aborted = True
        return completion_of(self._running)

    def _abandon_snapshot(self) -> None:
        _log.warn(
            "abandoning the unfinished snapshot after {seconds:g} s; the next start "
            "will replay the WAL instead",
            seconds=FINISH_SECONDS,
        )
        self._aborted = True

    def _next_batch(self, chunks: Iterator[bytes], min_bytes: int) -> bytes:
        """
        Join chunks: one or more, up to ``min_bytes`` bytes if the time of a turn allows it.

        To hand a piece to the worker takes longer than to make a chunk of v3's records, so that
        chunks are also joined up to ``snapshot_write_bytes``, within ``SHORT_BATCH_SECONDS``.
        """
        batch = []
        size = 0
        started_at = self._clock.seconds()
        usual = self._settings.snapshot_write_bytes
        for chunk in chunks:
            batch.append(chunk)
            size += len(chunk)
            seconds = self._clock.seconds() - started_at
            if seconds >= BATCH_SECONDS_MAX:
                break
            is_enough = size >= min_bytes and (
                size >= usual or seconds >= SHORT_BATCH_SECONDS
            )
            if is_enough and self._deadline is None:  # no client waits at the end
                break
        return b"".join(batch)

    async def _write(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> None:
        _log.info("saving a snapshot at index {index}", index=meta.index)
        started_at = self._clock.seconds()
        writer: SnapshotWriter = self._persistence.create_snapshot(meta)
        size, applied_bytes = 0, self._raft.applied_bytes
        try:
            # Entries applied meanwhile stay in memory until the snapshot is done. So it is
            # written as fast as they come: large writes make long turns, and one small
            # chunk in each of them would take too long.
            while batch := self._next_batch(chunks, applied_bytes(meta.index) - size):
                if self.is_stale():
                    await writer.abort()
                    return
                size += len(batch)
                await writer.write(batch)
            if self.is_stale():
                await writer.abort()
                return
            await writer.commit()
        except InsufficientDiskSpace:
            self.newest_bytes = max(self.newest_bytes, size)
            self._not_before = self._clock.seconds() + NO_SPACE_RETRY_SECONDS
            self._postpone()
            return
        finally:
            self._running = None
            if self._deadline is not None and self._deadline.active():
                self._deadline.cancel()
        if self.is_stale():
            return
        self.is_out_of_space = False
        before, self.newest = self.newest, meta
        self.newest_bytes = size
        self.newest_since = now = self._clock.seconds()
        self.save_seconds.observe(now - started_at)
        _log.info(
            "saved the snapshot at index {index} ({size} bytes)",
            index=meta.index,
            size=size,
        )
        self._on_saved(meta, before)
