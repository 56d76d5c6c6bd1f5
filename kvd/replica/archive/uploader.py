"""Continuous backup: the leader uploads base snapshots and committed entries."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import pairwise
from typing import Final

import attrs
from twisted.internet import defer
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.base.timers import Timers
from kvd.errors import KvdError, Unavailable
from kvd.raft.log import Log
from kvd.raft.messages import Entry, EntryKind
from kvd.replica.apply.applier import Applier
from kvd.replica.archive import timelines
from kvd.replica.archive.stores import ArchiveError, ObjectStore
from kvd.replica.archive.timelines import (
    OBJECT_BYTES,
    BaseSnapshotWriter,
    HashChainLink,
    RestorePoint,
)
from kvd.replica.node.node import Node
from kvd.replica.storage.worker import Worker
from kvd.store.mvcc.machine import V3

UPLOAD_SECONDS: Final = 1.0
HEARTBEAT_SECONDS: Final = 60.0
"""
How often an idle cluster uploads an empty log segment, to show the backup is current.
"""
RETRY_SECONDS: Final = 5.0
"""
How long to wait after a failed base snapshot upload, or repeated failures to upload
Raft entries, before trying again.
"""
MAINTENANCE_SECONDS: Final = 600.0
PART_SECONDS_MAX: Final = 120.0
"""
The timeout for uploading one part of a base snapshot.

A hung upload must be abandoned, because the captured snapshot prevents compacted MVCC
history from being freed.
"""
STOP_SECONDS: Final = 2.0
# A new base snapshot is uploaded once the current one is this old, or is followed by
# this many log segments. The limits bound the duration of a restore.
TIMELINE_SECONDS_MAX: Final = 86_400.0
TIMELINE_LINKS_MAX: Final = 10_000
# A new base snapshot is uploaded once the Raft entries archived after the current one
# are larger than that snapshot by this many bytes.
TIMELINE_LOG_BYTES_MAX: Final = 256 << 20

_RESUME_TIMELINES_MAX: Final = 3
_log: Final = Logger()


@attrs.frozen(kw_only=True)
class BackupSource:
    """The live state of a member, from which backups are taken."""

    node: Node
    log: Log
    applier: Applier
    v3: V3
    clock: IReactorTime
    wall_time_ns: Callable[[], int]

    async def current_restore_point(self) -> RestorePoint:
        """
        Wait until the state is safe to back up; return its revision, index and time.

        The state then has every acknowledged write and no partly applied entry. The
        caller must capture what it needs before it awaits anything else.

        :raises Unavailable: there is no quorum.
        """
        await self.node.read_index()
        while self.node.driver.is_apply_in_progress:
            await deferLater(self.clock, 0.001)
        # Round down to milliseconds, the precision of printed times, so that an
        # operator can pass a printed time as the restore target.
        time_ns = self.wall_time_ns() // 10**6 * 10**6
        return RestorePoint(self.v3.revision, self.node.applied_index, time_ns)


@attrs.define(eq=False)
class _UploadCursor:
    """
    How far this member has uploaded the Raft entries that follow one base snapshot.

    :ivar bytes_left: how many more bytes of entries may be uploaded before a new base
        snapshot is due.
    """

    timeline: str
    start: RestorePoint
    tip: HashChainLink
    links: int = 1
    bytes_left: int = TIMELINE_LOG_BYTES_MAX
    has_base: bool = False


@attrs.define(kw_only=True, eq=False, slots=False)
class Uploader:
    """
    Keeps the continuous backup up to date, without ever delaying a write.

    One task uploads the newly applied entries every second. Another resumes or starts
    timelines (a base snapshot and the entries after it), and deletes expired ones. Each
    has its own thread, so a large base snapshot does not delay the entries. While a
    base snapshot is being uploaded, entries go to both the old timeline and the new
    one.

    :param is_forced: True after ``force-new-cluster``. The original cluster has the
        same ID and history, and may still be appending to its timeline.
    :ivar failures: the number of failed attempts to update the archive.
    :ivar last_success_ns: the time of the newest state that this member has archived.
    """

    _source: BackupSource
    _store: ObjectStore
    _retention_seconds: float
    _log_worker: Worker
    _base_worker: Worker
    _randbelow: Callable[[int], int]
    _is_forced: bool

    def __attrs_post_init__(self) -> None:
        self._node, self._clock = self._source.node, self._source.clock
        self._timers = Timers(self._clock, partial(_log.failure, "backup has stopped"))
        self._uploading = DeferredLock()
        # The upload position for each base snapshot to which Raft entries are being
        # appended, oldest first. There are two while a new snapshot is uploaded.
        self._cursors: list[_UploadCursor] = []
        self._term = 0  # The Raft term while this member is the leader, otherwise 0.
        self._may_resume = False
        self._abandoned: BaseSnapshotWriter | None = None
        self._synced_at = self._upload_at = self._manage_at = self._maintain_at = 0.0
        self._is_failing = False
        self.failures = self.last_success_ns = 0

    def start(self) -> None:
        """
        Start the timers that upload entries and manage the archive's base snapshots.
        """
        self._node.on_leader_changed(lambda _: self._check_leadership())
        self._timers.every(UPLOAD_SECONDS, self._flush_entries)
        self._timers.every(
            UPLOAD_SECONDS / 4,
            partial(self._run_backup_task, self._manage_backup_timelines),
        )

    async def stop(self) -> None:
        """Upload the last entries, waiting at most ``STOP_SECONDS``, and stop."""
        self._timers.stop()
        if self._term and not self._is_failing:
            flushed: Deferred[None] = Deferred()
            self._flush_entries().chainDeferred(flushed)
            await flushed.addTimeout(STOP_SECONDS, self._clock, lambda *_: None)
        self._term, self._cursors = 0, []
        self._log_worker.stop()
        self._base_worker.stop()

    @property
    def lag_seconds(self) -> float:
        """The seconds since the backup archive was last up to date; 0 on a follower."""
        return self._clock.seconds() - self._synced_at if self._term else 0.0

    def _check_leadership(self) -> None:
        term = self._node.term if self._node.is_leader else 0
        if term != self._term:
            self._term, self._may_resume = term, not self._is_forced
            self._synced_at = self._clock.seconds()
            self._set_upload_cursors([])

    def _set_upload_cursors(self, cursors: list[_UploadCursor]) -> None:
        self._cursors = cursors
        indexes = [cursor.tip.point.log_index for cursor in cursors]
        self._node.driver.archived_index = min(indexes, default=None)

    def _flush_entries(self) -> Deferred[None]:
        return self._uploading.run(self._run_backup_task, self._upload_entries)

    def _run_backup_task(self, task: Callable[[], Awaitable[None]]) -> Deferred[None]:
        async def run() -> None:
            try:
                if self._term:
                    await task()
            except Unavailable:
                # The cluster has no quorum. The node logs that itself, and it is not a
                # backup failure.
                pass
            except KvdError as error:
                self.failures += 1
                if self._term and not self._is_failing:
                    _log.error("continuous backup failed: {error}", error=error)
                self._is_failing = True

        return Deferred.fromCoroutine(run())

    async def _upload_entries(self) -> None:
        if self._is_archive_current():
            self._synced_at = self._clock.seconds()
            return
        if not self._cursors or self._clock.seconds() < self._upload_at:
            return
        point = await self._source.current_restore_point()
        now, log = self._clock.seconds(), self._source.log
        kept = [it for it in self._cursors if it.tip.point.log_index >= log.offset]
        if kept != self._cursors:
            _log.warn("the backup fell too far behind; its timeline ends here")
        self._set_upload_cursors(kept)
        # Copy the Raft entries for every upload before starting the first one, because
        # the Raft log may be compacted while an upload runs.
        batches = []
        for cursor in kept:
            after, last = cursor.tip.point.log_index, point.log_index
            size = log.bytes_between(after, last)
            batches.append((cursor, log.slice(after + 1, last), size))
        if self._is_failing:
            self._upload_at = now + RETRY_SECONDS
        for cursor, entries, size in batches:
            if cursor not in self._cursors:
                continue
            upload = partial(timelines.upload_log_entries, self._store, cursor.timeline)
            cursor.tip = await self._log_worker.call(
                partial(upload, cursor.tip, entries, point)
            )
            cursor.links += 1
            cursor.bytes_left -= size
            if cursor.has_base:
                self._record_upload_success(point, now)

    def _is_archive_current(self) -> bool:
        """
        Return whether the archive has every applied entry and was written to recently.
        """
        if len(self._cursors) != 1 or not self._cursors[0].has_base:
            return False
        tip = self._cursors[0].tip.point
        return (
            tip.log_index == self._node.applied_index
            and self._restore_point_age_seconds(tip) < HEARTBEAT_SECONDS
            and not self._is_failing
        )

    def _restore_point_age_seconds(self, point: RestorePoint) -> float:
        # Use the absolute value, so that a timestamp in the future counts as old. That
        # happens when a clock has been set back.
        return abs(self._source.wall_time_ns() - point.time_ns) / 1e9

    def _record_upload_success(self, point: RestorePoint, at_seconds: float) -> None:
        self._synced_at, self.last_success_ns = at_seconds, point.time_ns
        if self._is_failing:
            self._is_failing, self._upload_at = False, 0.0
            _log.info("continuous backup has recovered")

    async def _manage_backup_timelines(self) -> None:
        if self._clock.seconds() < self._manage_at:
            return
        try:
            if self._may_resume:
                await self._resume_backup_timeline()
            elif self._abandoned is not None:
                await self._delete_abandoned_snapshot(self._abandoned)
            elif not self._cursors or self._needs_new_base_snapshot(self._cursors[0]):
                await self._start_backup_timeline()
            elif self._clock.seconds() >= self._maintain_at:
                await self._verify_and_prune_archive(self._cursors[0])
        except ArchiveError:
            self._manage_at = self._clock.seconds() + RETRY_SECONDS
            raise

    def _needs_new_base_snapshot(self, cursor: _UploadCursor) -> bool:
        seconds_max = min(TIMELINE_SECONDS_MAX, self._retention_seconds / 2)
        return (
            cursor.links >= TIMELINE_LINKS_MAX
            or cursor.bytes_left < 0
            or self._restore_point_age_seconds(cursor.start) >= seconds_max
        )

    async def _resume_backup_timeline(self) -> None:
        """
        As a new leader, continue the previous leader's backup if it matches the Raft
        log.
        """
        term, store, call = self._term, self._store, self._base_worker.call
        await self._source.current_restore_point()
        names = await call(partial(timelines.timeline_names, store))
        own = [name for name in names if f"-{self._node.cluster_id:x}-" in name]
        for name in reversed(own[-_RESUME_TIMELINES_MAX:]):
            timeline = await call(partial(timelines.read_timeline, store, name))
            is_own = timeline.is_intact and await self._timeline_matches_raft_log(
                timeline
            )
            if term != self._term:
                return
            if is_own:
                _log.info("continuing backup timeline {name}", name=name)
                tip, links = timeline.chain[-1], len(timeline.chain)
                cursor = _UploadCursor(
                    name, timeline.start_point, tip, links, has_base=True
                )
                self._set_upload_cursors([cursor])
                # Schedule an immediate check that the base snapshot of the continued
                # backup is still complete.
                self._maintain_at = 0.0
            # Consider only the newest backup that has a base snapshot. If this cluster
            # was created with force-new-cluster, the original cluster may still be
            # appending to an older backup.
            if timeline.chain:
                break
        self._may_resume = term != self._term

    async def _timeline_matches_raft_log(
        self, timeline: timelines.BackupTimeline
    ) -> bool:
        """
        Return whether a backup timeline's last entries are in this member's Raft log.

        Entries are compared from the end, back to the last one that holds a request,
        because a request has a random ID and a timestamp. Equal cluster IDs, indexes
        and terms prove nothing, since a cluster that is bootstrapped again repeats
        them.
        """
        read = partial(timelines.read_log_segment, self._store, timeline.name)
        for parent, link in reversed(list(pairwise(timeline.chain))):
            if parent.point.log_index == link.point.log_index:
                continue
            try:
                entries = await self._base_worker.call(partial(read, link))
            except KvdError:
                return False
            for entry in reversed(entries):
                if not self._has_applied_entry(entry):
                    return False
                if entry.kind is EntryKind.NORMAL:
                    return True
        return False

    def _has_applied_entry(self, entry: Entry) -> bool:
        log, index = self._source.log, entry.index
        is_in_log = log.offset < index <= self._node.applied_index
        return is_in_log and log.slice(index, index) == (entry,)

    async def _start_backup_timeline(self) -> None:
        term, point = self._term, await self._source.current_restore_point()
        if term != self._term:
            return
        now, nonce = self._clock.seconds(), self._randbelow(1 << 32)
        base = BaseSnapshotWriter(
            self._store, point, cluster_id=self._node.cluster_id, nonce=nonce
        )
        cursor = _UploadCursor(base.timeline, point, base.link)
        self._set_upload_cursors([*self._cursors, cursor])
        try:
            await self._upload_base_snapshot(base, cursor)
        finally:
            self._abandoned = None if cursor.has_base else base
            # Bring the old backup up to date before switching to the new base snapshot,
            # so that no point in time falls into a gap between the two.
            if cursor.has_base and len(self._cursors) > 1:
                await self._flush_entries()
            self._set_upload_cursors([it for it in self._cursors if it.has_base][-1:])
        if cursor.has_base:
            self._is_forced = False
            _log.info("started backup timeline {name}", name=base.timeline)
            self._record_upload_success(cursor.tip.point, max(now, self._synced_at))

    async def _upload_base_snapshot(
        self, base: BaseSnapshotWriter, cursor: _UploadCursor
    ) -> None:
        """
        Encode and upload a base snapshot, one chunk per reactor iteration.

        The upload stops early if it is no longer wanted, for example because this
        member has lost leadership.
        """
        part, size = [], 0
        # Do not store the snapshot iterator in a variable, or an exception's traceback
        # would keep the snapshot in memory.
        for chunk in self._source.applier.snapshot():
            part.append(chunk)
            size += len(chunk)
            if size >= OBJECT_BYTES:
                await self._upload_snapshot_part(partial(base.write, part))
                part, size = [], 0
            await deferLater(self._clock, 0)
            if cursor not in self._cursors:
                return
        for step in (partial(base.write, part), base.finish):
            if cursor not in self._cursors:
                return
            await self._upload_snapshot_part(step)
        cursor.has_base = True
        cursor.bytes_left += base.size

    async def _upload_snapshot_part(self, job: Callable[[], None]) -> None:
        try:
            await self._base_worker.call(job).addTimeout(PART_SECONDS_MAX, self._clock)
        except defer.TimeoutError:
            raise ArchiveError("uploading a base snapshot timed out") from None

    async def _delete_abandoned_snapshot(self, base: BaseSnapshotWriter) -> None:
        """
        Delete the parts of an unfinished base snapshot, since the archive may be full.

        The deletion runs on the upload thread. It therefore also waits for a hung
        upload to end, before another snapshot is captured in memory.
        """
        self._abandoned = None
        # Ignore a failure to delete old backup objects, so that it never prevents the
        # next base snapshot.
        with suppress(ArchiveError):
            await self._base_worker.call(base.discard)
            if self._clock.seconds() >= self._maintain_at:
                self._maintain_at = self._clock.seconds() + MAINTENANCE_SECONDS
                await self._delete_expired_backups()

    async def _verify_and_prune_archive(self, cursor: _UploadCursor) -> None:
        """
        Check that no object of the current backup is missing, and delete expired
        backups.
        """
        self._maintain_at = self._clock.seconds() + MAINTENANCE_SECONDS
        store, tip, call = self._store, cursor.tip, self._base_worker.call
        timeline = await call(partial(timelines.read_timeline, store, cursor.timeline))
        has_base = await call(
            partial(timelines.has_all_snapshot_parts, store, timeline)
        )
        if cursor not in self._cursors:
            return
        if not has_base or tip not in timeline.chain:
            _log.error(
                "backup timeline {name} has lost objects, or has another writer",
                name=timeline.name,
            )
            self._set_upload_cursors([])
            return
        await self._delete_expired_backups()

    async def _delete_expired_backups(self) -> None:
        cutoff_ns = self._source.wall_time_ns() - int(self._retention_seconds * 1e9)
        delete = partial(
            timelines.delete_expired_timelines, self._store, self._node.cluster_id
        )
        await self._base_worker.call(partial(delete, cutoff_ns))
