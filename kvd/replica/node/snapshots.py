"""Decides when to take a snapshot, and writes it without blocking the reactor."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.base.completion import completion_of
from kvd.base.histogram import Histogram, exponential_bounds
from kvd.errors import InsufficientDiskSpace
from kvd.raft.messages import SnapshotMeta
from kvd.raft.progress import ProgressState
from kvd.raft.quorum import majority
from kvd.replica.node.context import NodeContext
from kvd.replica.node.disk_space import DiskSpaceGuard, RequiredSpace
from kvd.replica.node.interfaces import SnapshotWriter
from kvd.replica.node.settings import NEGLIGIBLE_RESERVE_DIVISOR, required_free_bytes

_log: Final = Logger(__name__)
# Histogram buckets for the duration of a snapshot, the same as etcd's.
SAVE_SECONDS = exponential_bounds(0.001, 14)
NO_SPACE_RETRY_SECONDS_MIN: Final = 1.0
NO_SPACE_RETRY_SECONDS_MAX: Final = 60.0
WAL_POLL_SECONDS: Final = 0.01
BATCH_SECONDS_MAX = 0.01
SHORT_BATCH_SECONDS: Final = 0.001
"""
How long to encode snapshot chunks before writing them to disk as one batch.

Encoding continues for longer if the snapshot must keep pace with a growing Raft log.
"""
AMPLIFICATION_MAX: Final = 4
"""
Limits the write amplification caused by a low ``snapshot_count``.

A snapshot is postponed while it would be more than this many times larger than the Raft
entries written since the previous snapshot.
"""
SMALL_SNAPSHOT_BYTES: Final = 256 << 10
"""
Snapshots up to this size are so cheap that no rule tries to avoid them.

A small store is therefore snapshotted every ``snapshot_count`` entries.
"""
IDLE_SECONDS: Final = 10.0
IDLE_BYTES: Final = 1 << 20
"""A member is idle if its Raft log grows by at most this much in ``IDLE_SECONDS``."""
# How long a stopping member may spend finishing a snapshot. If the snapshot is
# abandoned, the next start must replay the same entries and take it again. Process
# supervisors usually wait at least ten seconds before they kill.
FINISH_SECONDS = 5.0


class Snapshotter:
    """
    Takes snapshots, capturing the state at once and writing it in small batches.

    Encoding a chunk takes about 1 ms, and reflects the state at the time of capture.
    One batch is written per reactor iteration, so requests are served in between.

    A snapshot is due when the entries since the previous one meet any of these
    conditions:

    * Their number exceeds ``snapshot_count``, and their size is about a quarter of the
      previous snapshot's. Unlike in etcd, a snapshot holds the whole store.
    * Their size exceeds both ``snapshot_log_bytes`` and half of the previous snapshot.
    * Their size exceeds a quarter of that limit, and the member is nearly idle. Loading
      a snapshot is several times faster than replaying entries.
    * A follower needs some of them, and they cannot be read from the WAL.

    On a low disk, the first three conditions do not apply. A snapshot is due if it
    frees space, since it would otherwise take the space that deletions need.

    :param disk_space: postpones a snapshot until it fits. If the disk fills up during a
        snapshot, it is retried with exponential backoff.
    :param on_saved: called with each durable snapshot and its predecessor.
    :ivar save_seconds: the durations of snapshots, from capture until durable.
    :ivar is_out_of_space: whether a due snapshot is waiting for disk space.
    :ivar newest_since: the reactor time of the newest snapshot, or None if it predates
        this process.
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        newest: SnapshotMeta | None,
        disk_space: DiskSpaceGuard,
        on_saved: Callable[[SnapshotMeta, SnapshotMeta | None], None],
        failed: Callable[[Failure], None],
    ) -> None:
        self._raft = context.raft
        self._settings = context.settings
        # Cached because every run of the Ready loop reads these two settings, and
        # mypyc-compiled code would have to look them up on the settings object by name.
        self._entries_max: Final[int] = context.settings.snapshot_count
        self._log_bytes_max: Final[int] = context.settings.snapshot_log_bytes
        self._recovered_commit: Final = context.raft.commit
        self._persistence = context.persistence
        self._clock = context.clock
        self._applier = context.applier
        self._disk_space: Final = disk_space
        self._on_saved = on_saved
        self._failed = failed
        self._running: Deferred[None] | None = None
        self._running_index = 0
        self._aborted = False
        # The timer that abandons an unfinished snapshot. Set once the member is
        # stopping.
        self._deadline: IDelayedCall | None = None
        self.is_out_of_space = False
        self._not_before = 0.0
        self._retry_seconds = NO_SPACE_RETRY_SECONDS_MIN
        # The start of the period over which the Raft log's growth is measured to detect
        # an idle member: (newest snapshot index, bytes applied since then, time).
        self._idle_since = 0, 0, 0.0
        self.newest = newest
        # The size of the Raft log up to the newest snapshot's index.
        self._newest_end = self._raft.log.bytes_up_to(newest.index if newest else 0)
        self.newest_bytes = 0
        # The size of the stores that took newest_bytes to encode.
        self._newest_store_bytes = 0
        self.newest_since: float | None = None
        self.save_seconds = Histogram(SAVE_SECONDS)

    @property
    def next_bytes(self) -> int:
        """
        The least size that a new snapshot is expected to have.

        It must not be too high, or a snapshot that fits would be postponed forever.
        """
        deleted = max(0, self._newest_store_bytes - self._applier.store_bytes())
        return max(0, self.newest_bytes - deleted)

    @property
    def is_blocking_follower(self) -> bool:
        """Whether a follower waits for a snapshot that does not fit on this disk."""
        return self.is_out_of_space and self._running is None and self._is_awaited()

    def is_due(self) -> bool:
        """Return whether a new snapshot should be started now."""
        since = self.newest.index if self.newest is not None else 0
        if self._running is not None or self._raft.applied_index <= since:
            return False
        if not self._is_awaited() and not (
            self._would_free_low_disk()
            if self._disk_space.is_low
            else self.is_out_of_space or self._is_log_long(since)
        ):
            return False
        if (
            self._raft.applied_index < self._recovered_commit
            and self.newest_bytes > SMALL_SNAPSHOT_BYTES
        ):
            # A snapshot would slow down the replay of the WAL, and be outdated by it.
            return False
        if self._clock.seconds() < self._not_before:
            return False
        size = max(0, self.next_bytes - self._persistence.surplus_bytes)
        if self._disk_space.has_space_for_snapshot(size, self._is_urgent()):
            return True
        self._postpone_for_disk_space()
        return False

    def _is_awaited(self) -> bool:
        """Return whether a follower needs a newer snapshot than the newest."""
        since = self.newest.index if self.newest is not None else 0
        offset = self._raft.log.wal_offset
        return since < offset and any(
            progress.next <= offset
            and progress.recently_active
            and progress.state is not ProgressState.SNAPSHOT
            for progress in self._raft.progress.values()
        )

    def _is_urgent(self) -> bool:
        return self._is_awaited() and not self._can_commit()

    def _is_log_long(self, since: int) -> bool:
        """Return whether the entries after index ``since`` are worth a snapshot."""
        size = self._raft.log.bytes_up_to(self._raft.applied_index) - self._newest_end
        if (
            self._raft.applied_index - since > self._entries_max
            and self.newest_bytes <= SMALL_SNAPSHOT_BYTES + AMPLIFICATION_MAX * size
        ):
            return True
        limit = max(self._log_bytes_max, self.newest_bytes // 2)
        return size > limit or (size > limit // 4 and self._is_log_idle(since, size))

    def _would_free_low_disk(self) -> bool:
        """Return whether a snapshot would clearly increase the free disk space."""
        files, applier = self._persistence.replaceable, self._applier
        if self._raft.applied_index < files.last_index:
            return False
        if self._disk_space.accepts_only_deletions and applier.has_compacted_history():
            # No further entry may come, and hence no smaller snapshot to replace this.
            return False
        growth = applier.store_bytes() - self._newest_store_bytes
        shrinkage = files.snapshot_bytes - max(0, self.newest_bytes + growth)
        if surplus := self._persistence.surplus_bytes:
            # There are two file systems, and the one that ends up fuller counts.
            freed = min(files.wal_bytes, surplus + shrinkage)
        else:
            freed = files.wal_bytes + shrinkage
        return freed > self._settings.disk_reserve_bytes // NEGLIGIBLE_RESERVE_DIVISOR

    def _spare_bytes(self) -> int:
        """Return the space that the writer must leave, as sizes are only estimates."""
        spare_bytes = self._disk_space.spare_bytes(self._is_urgent())
        if self._is_awaited() or not self._disk_space.accepts_only_deletions:
            return spare_bytes
        # Deletions must be accepted again once the replaced files are gone.
        files = self._persistence.replaceable
        wal_bytes = 0 if self._persistence.surplus_bytes else files.wal_bytes
        reserve_bytes = self._settings.disk_reserve_bytes
        required = required_free_bytes(reserve_bytes, RequiredSpace.HALF.value)
        return max(spare_bytes, required - files.snapshot_bytes - wal_bytes)

    def _can_commit(self) -> bool:
        """Return whether this leader has a quorum of voters that need no snapshot."""
        raft = self._raft
        voters = raft.configuration.voters
        current = {
            member_id
            for member_id, progress in raft.progress.items()
            if progress.recently_active and progress.next > raft.log.wal_offset
        }
        return len(voters & (current | {raft.member_id})) >= majority(len(voters))

    def _is_log_idle(self, since: int, size: int) -> bool:
        """
        Return whether the Raft log has barely grown for ``IDLE_SECONDS``.

        :param since: the index of the newest snapshot.
        :param size: the size of the entries applied after that index.
        """
        now = self._clock.seconds()
        index, before, at = self._idle_since
        if index != since or size > before + IDLE_BYTES:
            self._idle_since = since, size, now
            return False
        return now - at >= IDLE_SECONDS

    def _postpone_for_disk_space(self) -> None:
        if not self.is_out_of_space:
            self.is_out_of_space = True
            _log.warn(
                "postponing a snapshot until there is enough disk space; it needs at "
                "least {size} bytes",
                size=self.next_bytes,
            )

    def start_snapshot(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> None:
        """
        Start writing a snapshot; ``chunks`` lazily encodes the state at ``meta.index``.
        """
        self._aborted = False
        self._running_index = meta.index
        self._running = Deferred.fromCoroutine(self._write_snapshot(meta, chunks))
        self._running.addErrback(self._failed)

    def on_leader_snapshot_installed(self, meta: SnapshotMeta) -> None:
        """Record that a leader's snapshot was installed; abort any local snapshot."""
        self._aborted = True
        self.newest, self._newest_end = meta, 0
        self.newest_since = self._clock.seconds()

    def on_snapshot_loaded(self, size: int) -> None:
        """Record that the stores now hold the newest snapshot, of ``size`` bytes."""
        self.newest_bytes, self._newest_store_bytes = size, self._applier.store_bytes()

    def is_aborted(self) -> bool:
        """Return whether the snapshot that is being written should be discarded."""
        return self._aborted

    def stop(self, *, finish: bool) -> Deferred[None]:
        """
        Stop taking snapshots. Fires once no snapshot is being written.

        :param finish: allow up to ``FINISH_SECONDS`` to complete a snapshot in
            progress.
        """
        if self._running is None:
            return succeed(None)
        # The WAL does not grow after a stop, so it must already cover the snapshot.
        if finish and not self._aborted and self._is_covered_by_wal():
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

    def _is_covered_by_wal(self) -> bool:
        """
        Return whether the entries of the snapshot in progress are in the WAL.

        They may have been applied earlier. Recovery treats a snapshot that is ahead of
        the WAL as corruption.
        """
        return self._running_index <= self._raft.log.stable

    def _abandon_snapshot(self) -> None:
        _log.warn(
            "abandoning the unfinished snapshot after {seconds:g} s; the next start "
            "will replay the WAL instead",
            seconds=FINISH_SECONDS,
        )
        self._aborted = True

    def _encode_next_batch(self, chunks: Iterator[bytes], min_bytes: int) -> bytes:
        """
        Encode snapshot chunks and join them into one disk write.

        The write has at least ``min_bytes``, unless encoding takes too long. Each write
        to the disk thread has a fixed cost, so encoding also continues until there are
        ``snapshot_write_bytes`` or ``SHORT_BATCH_SECONDS`` have passed.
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
            # During shutdown no clients are waiting, so more snapshot chunks can be
            # encoded in each reactor iteration.
            if is_enough and self._deadline is None:
                break
        return b"".join(batch)

    async def _write_snapshot(
        self, meta: SnapshotMeta, chunks: Iterator[bytes]
    ) -> None:
        _log.info("saving a snapshot at index {index}", index=meta.index)
        started_at = self._clock.seconds()
        spare_bytes = self._spare_bytes()
        writer: SnapshotWriter = self._persistence.create_snapshot(meta, spare_bytes)
        raft, size = self._raft, 0
        end = raft.log.bytes_up_to(meta.index)
        store_bytes = self._applier.store_bytes()
        try:
            # A snapshot keeps the history and values that later writes replace, so it
            # must be written at least as fast as the Raft log grows. Each batch is
            # therefore sized to catch up with the bytes applied since it started.
            while batch := self._encode_next_batch(
                chunks, raft.log.bytes_up_to(raft.applied_index) - end - size
            ):
                if self.is_aborted():
                    await writer.abort()
                    return
                size += len(batch)
                await writer.write(batch)
            while not self._is_covered_by_wal() and not self.is_aborted():
                await deferLater(self._clock, WAL_POLL_SECONDS)
            if self.is_aborted():
                await writer.abort()
                return
            await writer.commit()
        except InsufficientDiskSpace:
            if size > self.newest_bytes:
                self.newest_bytes, self._newest_store_bytes = size, store_bytes
            delay = self._retry_seconds
            self._not_before = self._clock.seconds() + delay
            self._retry_seconds = min(2 * delay, NO_SPACE_RETRY_SECONDS_MAX)
            self._postpone_for_disk_space()
            return
        finally:
            # The chunks pin history, and a traceback may keep this frame alive.
            chunks = iter(())
            self._running = None
            if self._deadline is not None and self._deadline.active():
                self._deadline.cancel()
        if self.is_aborted():
            return
        self.is_out_of_space = False
        self._retry_seconds = NO_SPACE_RETRY_SECONDS_MIN
        before, self.newest = self.newest, meta
        self.newest_bytes, self._newest_end = size, end
        self._newest_store_bytes = store_bytes
        self.newest_since = now = self._clock.seconds()
        self.save_seconds.observe(now - started_at)
        _log.info(
            "saved the snapshot at index {index} ({size} bytes)",
            index=meta.index,
            size=size,
        )
        self._on_saved(meta, before)
