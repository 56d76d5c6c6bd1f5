"""Continuous backup: the leader uploads base snapshots and committed entries."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final

import attrs
from twisted.internet import defer
from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.base.timers import Timers
from kvd.errors import ArchiveError, KvdError, Unavailable
from kvd.features.backup import timelines
from kvd.features.backup.claims import NO_CLAIM, generation_of
from kvd.features.backup.ownership import (
    NotOwner,
    Tenure,
    check_shared_archive,
    valid_claim,
)
from kvd.features.backup.planner import LATEST, Catalog, find_routes
from kvd.features.backup.replay import proposal_time_ns
from kvd.features.backup.retention import delete_expired
from kvd.features.backup.source import BackupSource
from kvd.features.backup.stores import ArchiveCorrupt, DirectoryStore, ObjectStore
from kvd.features.backup.timelines import (
    CLOCK_TOLERANCE_NS,
    OBJECT_BYTES,
    BackupTimeline,
    BaseSnapshotWriter,
    HashChainLink,
    Position,
    TimelineName,
)
from kvd.replica.spool import Spool
from kvd.replica.storage.worker import Worker
from kvd.store.membership.feature_level import ARCHIVE_CLAIMS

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
CLAIM_SECONDS: Final = 5.0
"""How often the leader checks that its claim on the archive is still valid."""
PRUNE_SECONDS: Final = 60.0
"""
How often the leader deletes expired timelines. It also waits this long after its claim,
so that a clone is disowned before it deletes anything.
"""
# The current timeline is listed after a second for each of its objects, within these
# bounds, so that the traffic does not grow with the timeline.
VERIFY_SECONDS_MIN: Final = 10.0
VERIFY_SECONDS_MAX: Final = 300.0
DOWNLOAD_SECONDS: Final = 86_400.0
"""How often the leader downloads and checks all objects of the current timeline."""
UNREADABLE_CHECKS_MAX: Final = 3
"""After this many checks that can list a timeline but not read it, it is replaced."""
OVERDUE_SECONDS: Final = 10.0
"""An upload that is still in flight after this long is reported as a failure."""
BASE_RETRY_SECONDS_MAX: Final = 3600.0
PART_SECONDS_MAX: Final = 120.0
"""
The timeout for uploading one part of a base snapshot.

A hung upload must be abandoned, because its snapshot takes disk space or memory.
"""
STOP_SECONDS: Final = 5.0
# A new base snapshot is uploaded once the current one is this old, or is followed by
# this many log segments. The limits bound the duration of a restore.
TIMELINE_SECONDS_MAX: Final = 86_400.0
TIMELINE_LINKS_MAX: Final = 10_000
# A new base snapshot is uploaded once the Raft entries archived after the current one
# are larger than that snapshot by this many bytes.
TIMELINE_LOG_BYTES_MAX: Final = 256 << 20

_RECENT_TIMELINES: Final = 2
_STATUS_RPC: Final = "backup-status"
_TAKE_OVER_RPC: Final = "backup-take-over"
_log: Final = Logger()


@attrs.define(eq=False)
class _UploadCursor:
    """
    How far the Raft entries that follow one base snapshot have been uploaded.

    :ivar is_verified: whether every object up to ``tip`` has been read back.
    :ivar unreadable_checks: how many checks in a row have failed to read an object.
    :ivar current_ns: when this leader last saw the state of ``tip``, or 0 if never.
    :ivar bytes_left: how many more bytes of entries may be uploaded before a new base
        snapshot is due.
    """

    timeline: str
    tip: HashChainLink
    is_verified: bool = False
    is_broken: bool = False
    unreadable_checks: int = 0
    current_ns: int = 0
    links: int = 1
    bytes_left: int = TIMELINE_LOG_BYTES_MAX


@attrs.define(eq=False)
class _Task:
    """The state of a recurring task. Only its own success clears its ``error``."""

    due_at: float = 0.0
    error: str = ""


@attrs.define(kw_only=True, eq=False, slots=False)
class Uploader:
    """
    Keeps the continuous backup restorable, without ever delaying a write.

    On the leader, one task claims the archive and uploads the newly applied entries
    every second. Another starts, verifies and deletes timelines. Each has its own
    thread, so a large base snapshot does not delay the entries. On a follower, the
    tasks track the leader's progress and check that the archive is the leader's.

    :param retention_seconds: how long timelines are kept, or 0 to delete nothing.
    :param directory: the store underneath ``store``, if the archive is a directory.
    :ivar failures: the number of failed attempts to access the archive.
    """

    _source: BackupSource
    _store: ObjectStore
    _retention_seconds: float
    _log_worker: Worker
    _base_worker: Worker
    _randbelow: Callable[[int], int]
    _directory: DirectoryStore | None = None

    def __attrs_post_init__(self) -> None:
        self._node, self._clock = self._source.node, self._source.clock
        self._on_bug = partial(_log.failure, "backup has stopped")
        self._timers = Timers(self._clock, self._on_bug)
        self._uploading = DeferredLock()
        self._tenure: Tenure | None = None  # Set while this member is the leader.
        # The newest timeline with a complete base. It outlives a leader change.
        self._current: _UploadCursor | None = None
        # The timeline whose base is being uploaded. Entries go to both meanwhile.
        self._next: _UploadCursor | None = None
        self._abandoned: BaseSnapshotWriter | None = None
        self._spool: Spool | None = None  # of the last base snapshot
        self._syncing, self._managing = _Task(), _Task()
        self._synced_at = self._check_claim_at = self._verify_at = self._prune_at = 0.0
        self._download_at = self._sync_started_at = 0.0
        self._is_outranked = False  # Whether a restore would yield another history.
        self._known_defects: dict[str, str] = {}  # for delete_expired
        self._base_retry_seconds = RETRY_SECONDS
        self.failures = 0

    # -- Lifecycle and status ----------------------------------------------------------

    def start(self) -> None:
        """Start both tasks, and serve the RPCs of the other members."""
        node, self._synced_at = self._node, self._clock.seconds()
        # An idle cluster replaces its timeline once a day, so check it halfway.
        self._download_at = self._synced_at + DOWNLOAD_SECONDS / 2
        node.on_leader_changed(lambda _: self._check_leadership())
        node.register_leader_rpc(_STATUS_RPC, lambda _: succeed(self._encode_status()))
        node.register_leader_rpc(
            _TAKE_OVER_RPC, lambda _: self._uploading.run(self._serve_take_over)
        )
        self._timers.every(UPLOAD_SECONDS, self._run_sync)
        self._timers.every(UPLOAD_SECONDS / 4, self._check_backlog)
        self._timers.every(
            UPLOAD_SECONDS / 4,
            lambda: Deferred.fromCoroutine(self._run(self._managing, self._manage)),
        )

    async def wait_for_timeline(self) -> None:
        """Before a shutdown, give a new leader ``STOP_SECONDS`` to open a timeline."""
        deadline = self._clock.seconds() + STOP_SECONDS
        while self._tenure and not self._current and not self.is_failing:
            if self._clock.seconds() >= deadline:
                return
            await deferLater(self._clock, 0.05)

    async def stop(self, *, is_graceful: bool = True) -> None:
        """
        Upload the last entries, waiting at most ``STOP_SECONDS``, and stop.

        :param is_graceful: False to upload nothing, because the state may be corrupt.
        """
        self._timers.stop()
        if self._spool:
            self._spool.close()
        was_leader = self._tenure is not None
        self._check_leadership()
        try:
            if is_graceful and (self._current or was_leader):
                flushed = Deferred.fromCoroutine(self._upload_last_entries())
                await flushed.addTimeout(STOP_SECONDS, self._clock)
        except (KvdError, defer.TimeoutError) as error:
            reason = error if isinstance(error, KvdError) else "the upload timed out"
            _log.warn("the backup may lack the last writes: {reason}", reason=reason)
        self._log_worker.stop()
        self._base_worker.stop()

    def metrics(self) -> dict[str, float]:
        """Return the current values of the backup's metrics, by name."""
        return {
            "kvd_backup_lag_seconds": self.lag_seconds,
            "kvd_backup_last_success_timestamp_seconds": self.restorable_ns / 1e9,
            "kvd_backup_failing": self.is_failing,
            "kvd_backup_failures_total": self.failures,
        }

    async def take_over(self) -> None:
        """
        Make this cluster the archive's owner, unless it is already. Any member can.

        :raises ArchiveError: the leader cannot use the archive.
        :raises Unavailable: the leader did not respond in time.
        """
        if error := await self._node.call_leader(_TAKE_OVER_RPC, b""):
            raise ArchiveError(error.decode())

    @property
    def lag_seconds(self) -> float:
        """The seconds since the archive was last known to restore the current state."""
        return self._clock.seconds() - self._synced_at

    @property
    def restorable_ns(self) -> int:
        """The time up to which the archive is known to be restorable, or 0."""
        cursor = self._current
        return cursor.tip.position.time_ns if cursor and cursor.is_verified else 0

    @property
    def is_failing(self) -> bool:
        """Whether this member has a problem with the archive, which it has logged."""
        return bool(self._syncing.error or self._managing.error)

    def _check_leadership(self) -> None:
        term = self._node.term if self._node.is_leader and self._timers.running else 0
        if self._tenure and self._tenure.term != term:
            self._tenure.is_over = True
            self._tenure = None
            self._set_cursors(self._current)
        if term and not self._tenure:
            self._tenure = Tenure(
                self._source, self._store, self._log_worker, self._randbelow, term
            )
            self._syncing.due_at = 0.0
            self._run_sync().addErrback(self._on_bug)

    def _set_cursors(
        self, current: _UploadCursor | None, upcoming: _UploadCursor | None = None
    ) -> None:
        self._current, self._next = current, upcoming
        indexes = [it.tip.position.log_index for it in (current, upcoming) if it]
        self._node.compactor.archived_index = min(indexes, default=None)

    async def _run(self, task: _Task, work: Callable[[], Awaitable[bool]]) -> None:
        """Run a task if it is due. ``work`` returns False if it had nothing to do."""
        if self._clock.seconds() < task.due_at:
            return
        try:
            if await work() and task.error:
                task.error = ""
                if not self.is_failing and self._tenure and self.restorable_ns:
                    _log.info("continuous backup has recovered")
        except Unavailable:
            pass  # There is no quorum, or another leader. The node logs that itself.
        except KvdError as error:
            if task.error:
                task.due_at = max(task.due_at, self._clock.seconds() + RETRY_SECONDS)
            self._report(task, error)

    def _report(self, task: _Task, error: KvdError) -> None:
        self.failures += 1
        is_news = isinstance(error, NotOwner) and str(error) != task.error
        if (is_news or not task.error) and self._timers.running:
            _log.error("continuous backup failed: {error}", error=error)
        task.error = str(error)

    # -- Claiming the archive and uploading entries ------------------------------------

    def _run_sync(self) -> Deferred[None]:
        return self._uploading.run(self._run, self._syncing, self._sync)

    async def _sync(self) -> bool:
        tenure, self._sync_started_at = self._tenure, self._clock.seconds()
        if tenure is None:
            await self._follow_leader()
            return True
        if not tenure.claim or self._clock.seconds() >= self._check_claim_at:
            if self._directory and not tenure.claim:
                await tenure.confirm()  # After a restart, the claims may be unapplied.
            own_ids = self._source.cluster.archive_claims
            if own_ids and NO_CLAIM not in own_ids:
                self._expect_archive()
            await self._claim(tenure)
        await self._upload_entries(tenure)
        return True

    def _check_backlog(self) -> None:
        """Report an overdue upload, or start one early if a segment is already full."""
        cursor, log = self._current, self._source.log
        if self._tenure is None or self._syncing.error:
            return
        if self._uploading.locked:
            if self._clock.seconds() > self._sync_started_at + OVERDUE_SECONDS:
                error = ArchiveError("the archive is slow, or does not respond")
                self._report(self._syncing, error)
            return
        last = self._node.applied_index
        index = cursor.tip.position.log_index if cursor else last
        if log.bytes_between(index, last) >= OBJECT_BYTES:
            self._run_sync().addErrback(self._on_bug)

    def _encode_status(self) -> bytes:
        cursor = self._current
        place = cursor and [cursor.timeline, cursor.tip.name, cursor.is_verified]
        return json.dumps({"lag": self.lag_seconds, "cursor": place}).encode()

    async def _follow_leader(self) -> None:
        """Copy the leader's progress, which a failover or a shutdown will need."""
        if self._source.cluster.feature_level < ARCHIVE_CLAIMS:
            return
        status = json.loads(await self._node.call_leader(_STATUS_RPC, b""))
        if self._tenure:
            return
        synced_at, cursor = self._clock.seconds() - status["lag"], None
        if status["cursor"]:
            timeline, tip, is_verified = status["cursor"]
            cursor = _UploadCursor(timeline, HashChainLink.from_name(tip), is_verified)
            known = self._current
            if known and known.tip.position.claim != cursor.tip.position.claim:
                self._managing.due_at = 0.0
        # A leader without a timeline may have just started, and know less.
        self._synced_at = synced_at if cursor else min(synced_at, self._synced_at)
        self._set_cursors(cursor)

    async def _serve_take_over(self) -> bytes:
        tenure = self._tenure
        if tenure is None:
            return b"the leader has changed; try again"
        self._sync_started_at = self._clock.seconds()
        if self._directory:
            self._directory.is_expected, self._check_claim_at = None, 0.0
        try:
            with suppress(NotOwner):
                await self._claim(tenure)
            if not tenure.claim or self._is_outranked:
                await tenure.take_over()
                self._resume(None)
        except ArchiveError as error:
            return str(error).encode()
        self._syncing = _Task()
        return b""

    async def _claim(self, tenure: Tenure) -> None:
        try:
            if tenure.claim:
                await tenure.defend(self._distrust_timeline)
            else:
                self._resume(await tenure.acquire())
        except NotOwner:
            self._expect_archive()
            self._set_cursors(None)
            raise
        self._expect_archive()
        self._check_claim_at = self._clock.seconds() + CLAIM_SECONDS

    def _expect_archive(self) -> None:
        """Take a missing directory for an unmounted share, and never recreate it."""
        if self._directory:
            self._directory.is_expected = timelines.is_archive_directory

    def _distrust_timeline(self) -> None:
        """Check everything again, since more than the claim may have changed."""
        self._managing.due_at = self._verify_at = 0.0
        # Replace the cursors, so that work in flight cannot mark them as verified.
        cursor = self._current
        self._set_cursors(cursor and attrs.evolve(cursor, is_verified=False))

    def _resume(self, timeline: BackupTimeline | None) -> None:
        """Continue a timeline under a new claim, and have it verified."""
        known, cursor = self._current, None
        if timeline:
            _log.info("continuing backup timeline {name}", name=timeline.name)
            chain = timeline.chain
            cursor = _UploadCursor(timeline.name, chain[-1], links=len(chain))
            if known and known.timeline == timeline.name:
                cursor.is_verified = known.is_verified
        self._set_cursors(cursor)
        self._is_outranked = False
        self._managing.due_at = self._verify_at = 0.0
        self._prune_at = self._clock.seconds() + PRUNE_SECONDS

    async def _upload_entries(self, tenure: Tenure) -> None:
        position, log = tenure.position(), self._source.log
        if self._current and not self._next and self._is_idle(self._current, position):
            self._record_progress(self._current, position, self._clock.seconds())
            return
        await tenure.confirm()
        position, now = tenure.position(), self._clock.seconds()
        cursors = [self._current, self._next]
        kept = [
            it if it and it.tip.position.log_index >= log.offset else None
            for it in cursors
        ]
        if kept != cursors:
            _log.warn("the backup fell too far behind; its timeline ends here")
        self._set_cursors(*kept)
        # Copy the Raft entries for every upload before starting the first one, because
        # the Raft log may be compacted while an upload runs.
        uploads = []
        for cursor in filter(None, kept):
            end = position._replace(since_ns=cursor.current_ns)
            size = log.bytes_between(cursor.tip.position.log_index, end.log_index)
            uploads.append((cursor, self._prepare_upload(cursor, end), size))
        for cursor, upload, size in uploads:
            cursor.tip = await tenure.call(upload)
            cursor.links += 1
            cursor.bytes_left -= size
            self._record_progress(cursor, position, now)

    def _prepare_upload(
        self, cursor: _UploadCursor, end: Position
    ) -> Callable[[], HashChainLink]:
        first = cursor.tip.position.log_index + 1
        entries = self._source.log.slice(first, end.log_index)
        upload = timelines.upload_log_entries
        return partial(upload, self._store, cursor.timeline, cursor.tip, entries, end)

    def _is_idle(self, cursor: _UploadCursor, position: Position) -> bool:
        """Return whether there is no entry, heartbeat or clock jump to upload."""
        tip = cursor.tip.position
        return (
            tip.log_index == position.log_index
            and position.elapsed_ms - tip.elapsed_ms < HEARTBEAT_SECONDS * 1000
            and position.has_same_clock(tip)
            and not self._syncing.error
        )

    def _record_progress(
        self, cursor: _UploadCursor, position: Position, at_seconds: float
    ) -> None:
        cursor.current_ns = position.time_ns
        if cursor.is_verified:
            self._synced_at = at_seconds

    async def _upload_last_entries(self) -> None:
        """
        Upload what this member has applied, which includes all that it acknowledged.

        Applied entries are committed, so this needs neither leadership nor a quorum.
        It does need the cluster's claim, which a follower has not been checking.
        """
        source, cursor = self._source, self._current
        if cursor is None:
            raise ArchiveError("there is no timeline to append them to")
        if self._node.applied_index <= cursor.tip.position.log_index:
            return
        claim = await self._log_worker.call(partial(valid_claim, self._store))
        await source.wait_between_entries()
        tip, end = cursor.tip.position, source.position()
        is_same_owner = generation_of(claim) == generation_of(tip.claim)
        if claim not in source.cluster.archive_claims or not is_same_owner:
            raise ArchiveError("this cluster does not hold the archive's claim")
        if tip.log_index < source.log.offset:
            raise ArchiveError("there is no timeline to append them to")
        # The state may be outdated by now, so it gets the time of its last entry.
        entries = reversed(source.log.slice(tip.log_index + 1, end.log_index))
        proposed_ns = next(filter(None, map(proposal_time_ns, entries)), 0)
        if tip.time_ns - CLOCK_TOLERANCE_NS <= proposed_ns <= end.time_ns:
            time_ms = max(proposed_ns, tip.time_ns) // 10**6 + 1
            end = end._replace(time_ns=time_ms * 10**6)
        end = end._replace(elapsed_ms=tip.elapsed_ms, claim=claim)
        await self._log_worker.call(self._prepare_upload(cursor, end))

    # -- Starting, verifying and deleting timelines ------------------------------------

    async def _manage(self) -> bool:
        tenure, cursor, now = self._tenure, self._current, self._clock.seconds()
        if tenure is None and cursor:
            claim_id = cursor.tip.position.claim
            check = partial(check_shared_archive, self._store, claim_id)
            await self._base_worker.call(check)
            if self._tenure is None:
                self._managing.due_at = now + HEARTBEAT_SECONDS
            return True
        if tenure is None or not tenure.claim:
            return False
        if self._abandoned or now >= self._prune_at:
            await self._delete_garbage(tenure)
        if cursor and not cursor.is_broken and now >= self._verify_at:
            is_good = await self._verify(tenure, cursor)
            return is_good and not self._needs_new_base(tenure, cursor)
        if cursor is None or self._needs_new_base(tenure, cursor):
            await self._start_timeline(tenure)
        return False

    def _needs_new_base(self, tenure: Tenure, cursor: _UploadCursor) -> bool:
        age_ms = tenure.elapsed_ms - TimelineName.parse(cursor.timeline).elapsed_ms
        return (
            cursor.is_broken
            or cursor.links >= TIMELINE_LINKS_MAX
            or cursor.bytes_left < 0
            or age_ms / 1000 >= TIMELINE_SECONDS_MAX
            or age_ms / 1000 >= self._retention_seconds / 2 > 0
        )

    async def _verify(self, tenure: Tenure, cursor: _UploadCursor) -> bool:
        """Return True if a restore would work, or False if the claim is in doubt."""
        tip, now = cursor.tip.position, self._clock.seconds()
        is_thorough = not cursor.is_verified or now >= self._download_at
        pause = min(max(cursor.links, VERIFY_SECONDS_MIN), VERIFY_SECONDS_MAX)
        self._verify_at = now + RETRY_SECONDS  # in case this attempt fails
        # If even listing fails, the archive is unreachable, and a new base cannot help.
        is_complete = is_thorough or self.is_failing
        plan = partial(_plan_restore, self._store, cursor.timeline, is_complete)
        claim, timeline, chosen = await tenure.call(plan, self._base_worker)
        if claim != tenure.claim:
            self._distrust_timeline()
            self._check_claim_at, self._verify_at = 0.0, now + UPLOAD_SECONDS
            return False
        is_foreign = self._source.contradicts(chosen.last)
        if not timeline.chain or timeline.chain[-1].position < tip:
            defect = "an object is missing"
        elif is_foreign and chosen is timeline:
            defect = "it has another writer"
        elif is_foreign or chosen.generation != timeline.generation:
            self._is_outranked, cursor.is_verified = True, False
            self._verify_at = now + pause
            raise NotOwner(
                f"a restore would use timeline {chosen.name}, to which another cluster "
                "has written; run kvctl backup take-over"
            )
        else:
            defect = await self._read_back(tenure, cursor, timeline, is_thorough)
        cursor.is_verified, cursor.is_broken = not defect, bool(defect)
        if defect:
            self._managing.error = ""  # Log this, even after another failure.
            raise ArchiveCorrupt(
                f"timeline {cursor.timeline} cannot be restored: {defect}; starting a "
                "new one"
            )
        if cursor is not self._current:
            return False
        self._is_outranked, self._verify_at = False, self._clock.seconds() + pause
        if is_thorough:
            self._download_at = now + DOWNLOAD_SECONDS
            self._known_defects = {}
        return True

    async def _read_back(
        self,
        tenure: Tenure,
        cursor: _UploadCursor,
        timeline: BackupTimeline,
        is_thorough: bool,
    ) -> str:
        """Read all of a timeline's objects or only its manifest; return any defect."""
        check = timelines.verify_objects if is_thorough else timelines.find_base_defect
        try:
            job = partial(check, self._store, timeline)
            defect = await tenure.call(job, self._base_worker)
        except ArchiveError as error:
            cursor.unreadable_checks += 1
            if cursor.unreadable_checks < UNREADABLE_CHECKS_MAX:
                raise
            return str(error)
        cursor.unreadable_checks = 0
        return defect

    async def _start_timeline(self, tenure: Tenure) -> None:
        await tenure.confirm()
        if not tenure.claim:
            return
        position, now = tenure.position(), self._clock.seconds()
        base = BaseSnapshotWriter(
            self._store,
            position,
            cluster_id=self._node.cluster_id,
            nonce=self._randbelow(1 << 32),
        )
        cursor = _UploadCursor(base.timeline, base.link, current_ns=position.time_ns)
        self._set_cursors(self._current, cursor)
        self._abandoned = base
        try:
            await self._upload_base_snapshot(base, cursor)
        except ArchiveError:
            self._set_cursors(self._current)
            self._managing.due_at = self._clock.seconds() + self._base_retry_seconds
            # Back off if the attempt leaves a whole snapshot that cannot be deleted.
            if base.may_be_complete:
                doubled = 2 * self._base_retry_seconds
                self._base_retry_seconds = min(doubled, BASE_RETRY_SECONDS_MAX)
            raise
        # Bring the old timeline up to date before switching to the new one, so that no
        # point in time falls into a gap between the two.
        if self._current and self._next:
            await self._run_sync()
        if cursor is not self._next:
            return
        _log.info("started backup timeline {name}", name=base.timeline)
        cursor.is_verified = True
        cursor.bytes_left += base.size
        self._set_cursors(cursor)
        self._abandoned, self._base_retry_seconds = None, RETRY_SECONDS
        self._synced_at = max(now, self._synced_at)
        self._verify_at = 0.0  # Only a check clears an earlier failure.

    async def _upload_base_snapshot(
        self, base: BaseSnapshotWriter, cursor: _UploadCursor
    ) -> None:
        """
        Encode and upload a base snapshot, one chunk per reactor iteration.

        The upload stops early if it is no longer wanted, for example because this
        member has lost leadership.
        """
        part, size = [], 0
        self._spool = self._source.spooler.open(self._source.applier.snapshot())
        with closing(self._spool) as spool:
            for chunk in spool:
                if isinstance(chunk, Deferred):
                    await chunk
                    continue
                part.append(chunk)
                size += len(chunk)
                if size >= OBJECT_BYTES:
                    await self._upload_snapshot_part(partial(base.write, part))
                    part, size = [], 0
                await deferLater(self._clock, 0)
                if cursor is not self._next:
                    return
        for step in (partial(base.write, part), base.finish):
            if cursor is not self._next:
                return
            await self._upload_snapshot_part(step)

    async def _upload_snapshot_part(self, job: Callable[[], None]) -> None:
        try:
            await self._base_worker.call(job).addTimeout(PART_SECONDS_MAX, self._clock)
        except defer.TimeoutError:
            raise ArchiveError("uploading a base snapshot timed out") from None

    async def _delete_garbage(self, tenure: Tenure) -> None:
        """
        Delete an unfinished base snapshot and expired timelines.

        This runs on the thread that uploads bases. It therefore also waits for a hung
        upload to end, before another snapshot is captured in memory.
        """
        base, self._abandoned = self._abandoned, None
        call, now = self._base_worker.call, self._clock.seconds()
        if base:
            with suppress(ArchiveError):
                await call(base.discard if self._retention_seconds else lambda: None)
        if now < self._prune_at or not self._retention_seconds:
            return
        self._prune_at = now + PRUNE_SECONDS
        cutoff_ms = tenure.elapsed_ms - int(self._retention_seconds * 1000)
        deletions = delete_expired(
            self._store, tenure.claim, cutoff_ms, self._known_defects
        )
        try:
            while name := await call(lambda: next(deletions, "")):
                _log.info("deleted expired backup timeline {name}", name=name)
        # This leaves the archive restorable, and must not prevent the next base.
        except ArchiveError as error:
            self.failures += 1
            _log.warn("cannot delete expired backups: {error}", error=error)
            self._prune_at = now + 10 * PRUNE_SECONDS


def _plan_restore(
    store: ObjectStore, name: str, is_complete: bool
) -> tuple[str, BackupTimeline, BackupTimeline]:
    """
    Return the valid claim, a named timeline, and the one that a restore would choose.

    :param is_complete: False to save requests by ignoring all but recent timelines.
    """
    catalog = Catalog(store)
    if not is_complete:
        earlier = sum(it < name for it in catalog.names)
        del catalog.names[: max(0, earlier - _RECENT_TIMELINES)]
    found, timeline = catalog.near(LATEST), catalog.read(name)
    chosen = find_routes(found, LATEST)[0].timeline if found else timeline
    return catalog.claims[0].id if catalog.claims else "", timeline, chosen
