"""Copies one store's keys to a target, and keeps them in sync until writes stop."""

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final, NamedTuple

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from kvd.base.timers import Timers
from kvd.cli.kvctl.commands.move.backlog import Backlog, BacklogReader, Store
from kvd.cli.kvctl.commands.move.comparison import (
    ComparisonReport,
    ProblemKeys,
    WriteBatch,
    join_by_key,
)
from kvd.cli.kvctl.commands.move.switchover import (
    ATTEMPTS_MAX,
    Phase,
    ReplicationLag,
    Switchover,
    WrittenKeys,
)
from kvd.cli.kvctl.commands.move.write_order import ReplayedWrite, WriteOrder
from kvd.cli.kvctl.errors import SERVER_ERROR, CommandError
from kvd.cli.kvctl.transfer.clients import run_concurrently
from kvd.cli.kvctl.transfer.records import Record
from kvd.cli.kvctl.transfer.v2_store import V2AsV3Store
from kvd.client import ClientError, Closed, KeysError, RequestRejected
from kvd.client.v2 import Unauthorized, Watch
from kvd.client.v3 import AuthenticationFailed, PermissionDenied
from kvd.client.v3 import Watch as V3Watch

POLL_SECONDS: Final = 0.3
"""How often the migration reads the source cluster's current revision."""
SMALL_STORE_KEYS: Final = 10_000
TRACKED_BYTES_MAX: Final = 16 << 20
_EXPIRY_GRACE_SECONDS: Final = 1.0
"""How long to wait for a cluster to delete the keys of a lease that has expired."""
_READ_AHEAD: Final = 100
"""
How many keys to fetch from the source at once while replaying writes on the target.
"""
_RESTORE_JUMP: Final = 10**8
"""
If the source's revision jumps by this much, assume that the source was restored from a
backup.
"""
_OUT_OF_ORDER: Final = "created or modified out of order"
_DENIED: Final = (AuthenticationFailed, PermissionDenied, Unauthorized)
PADDING_MAX: Final = 100_000
"""Maximum number of dummy writes that are used to raise the target's revision."""
LOWER_REVISION_HARM: Final = (
    "fencing tokens will decrease, and resumed watches will miss events"
)
REVISION_MARGIN: Final = 100
"""
How far the target's revision is raised above the source's, as a safety margin.

The source's revision can still advance after the migration, for example because a
member's restart uses a v2 index. The expiry of known leases and TTLs is allowed for
separately.
"""
_PADDING_STEP: Final = 256


class Progress(NamedTuple):
    """The state of the progress bar, with a line that describes the current step."""

    done: int
    total: int
    text: str


@attrs.define(eq=False)
class StoreMigrator:
    """
    Migrates the keys of one store.

    The migrator compares the source with the target, writes the differences, and then
    follows the source's changes with a watch. It compares again if the source has
    discarded history that the watch needs::

              +--------------- history is lost ----------------+
              v                                                |
        compare, and write <-- switching, no writes seen -- follow
              |                                                ^
              +------- something differed, or was written -----+
              |
              +--> stores are equal and writes have stopped: done

    The final comparison reads all keys of a small store. For a large store, it reads
    only the key counts and the keys written since the last full comparison. Writers
    therefore pause for only seconds, whatever the store's size.

    Expirations do not count as writes, because sessions keep expiring long after their
    clients have stopped.

    No state is saved. A restarted migration starts with a full comparison, which reads
    everything but writes little.

    :ivar small_store_keys: number of keys that can be compared in about a second. It
        also limits how many written keys are tracked.
    :ivar tracked_bytes_max: maximum total size of the tracked keys.
    :ivar allows_lower_revision: True to continue if the target's revision cannot be
        raised above the source's.
    :ivar imports: True if the target stores keys with the source's revisions. Otherwise
        they are written in the source's order (``docs/design/import.rst``).
    :ivar is_ahead: False if the target's revision has to stay below the source's.
    :ivar comparison: the current or most recent comparison.
    :ivar full_comparison: the most recent comparison of all keys.
    :ivar compared_seconds: when the source's current revision was first compared.
    """

    source: Store
    target: Store
    _clock: IReactorTime
    small_store_keys: int = SMALL_STORE_KEYS
    tracked_bytes_max: int = TRACKED_BYTES_MAX
    allows_lower_revision: bool = attrs.field(default=False, kw_only=True)
    imports: bool = attrs.field(default=False, init=False)
    is_ahead: bool = attrs.field(default=True, init=False)
    comparison: ComparisonReport = attrs.field(
        factory=lambda: ComparisonReport(0), init=False
    )
    full_comparison: ComparisonReport = attrs.field(
        factory=lambda: ComparisonReport(0), init=False
    )
    compared_seconds: float = attrs.field(default=0.0, init=False)
    lag: ReplicationLag = attrs.field(factory=ReplicationLag, init=False)
    _written: WrittenKeys = attrs.field(factory=WrittenKeys, init=False)
    switchover: Switchover = attrs.field(init=False)
    # The highest revision or index seen on the source so far.
    _newest: int = attrs.field(default=0, init=False)
    # The target's revision after the last full comparison. Keys written to the target
    # up to this revision are in the same order as on the source.
    _ordered_until: int = attrs.field(default=0, init=False)
    # The slow step that the progress bar currently shows, if any.
    _slow_step: Progress | None = attrs.field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        self.switchover = Switchover(self.lag, self._written)

    @property
    def progress(self) -> Progress:
        """The progress of the current step."""
        found, lag, title = self.comparison, self.lag, self.source.display_name
        if self._slow_step is not None:
            return self._slow_step
        if lag.is_following:
            text = f"{title}: {lag.behind} changes behind"
            return Progress(lag.peak - lag.behind, lag.peak, text)
        text = f"{title}: {found.count} keys compared, {found.different.count} differed"
        return Progress(found.count, max(found.count, self.source.size), text)

    @property
    def problem_keys(self) -> tuple[ProblemKeys, ...]:
        """The keys that differ, were rejected, or may have been copied inexactly."""
        latest = self.comparison
        return latest.different, latest.rejected, self.full_comparison.lossy

    @property
    def is_switching(self) -> bool:
        """True once writers have been asked to stop."""
        return self.switchover.phase is Phase.SWITCHING

    @property
    def is_within_one_cluster(self) -> bool:
        """True if keys are migrated from v2 to v3 within one running cluster."""
        return isinstance(self.source, V2AsV3Store)

    async def detect_import_support(self) -> None:
        """
        Detect whether the target can import keys with their original revisions.

        Call this only after the migration's marker key has been written to the target.
        """
        if not self.is_within_one_cluster:
            mark = await self.source.cluster_id()
            position = await self._read_source_revision()
            self.imports = await self.target.import_migration_marker(mark, position + 1)

    async def check_revision_gap(self) -> None:
        """
        Fail before any key is copied if the target's revision will not be raised.

        :raises CommandError: in that case, unless a lower revision is allowed.
        """
        goal = await self._read_source_revision()
        position, _ = await self.target.read_migration_marker()
        if goal + self.target.history_length - position > PADDING_MAX:
            await self._raise_revision(goal)  # This makes no dummy writes.

    async def raise_revision_above_source(self, margin: int) -> None:
        """
        Raise the target's revision above the source's, and discard its history.

        A watcher that resumes from any revision of the source then gets "compacted".

        :param margin: number of revisions that the source may still use up.
        """
        # A client that moves to the target resumes its watch at its last source
        # revision plus 1. Adding 2 ensures that this revision is compacted on the
        # target, so the client gets an error instead of missing events.
        goal = await self._read_source_revision() + margin + 2
        await self._raise_revision(goal)
        if not self.imports and not self.is_within_one_cluster:
            await self.target.compact()

    async def _raise_revision(self, goal: int) -> None:
        """
        Raise the target cluster's revision to at least ``goal``.

        :raises CommandError: if that is impossible, unless a lower revision is allowed.
        """
        self.is_ahead = await self._try_to_raise_revision(goal)
        if not (self.is_ahead or self.allows_lower_revision):
            raise CommandError(
                f"move: the target's revision ({self.target.display_name}) cannot be "
                f"raised to {goal}, because that takes more than {PADDING_MAX} writes. "
                f"With a lower one, {LOWER_REVISION_HARM}",
                hint="for v3 keys, create the target from a snapshot of the source and "
                "pass --delete-others; or accept this with --allow-lower-revision",
            )

    async def _try_to_raise_revision(self, goal: int) -> bool:
        """
        Use kvd's import API if the target has it. Otherwise make dummy writes, enough
        of them to also push older events out of the v2 event history.
        """
        mark = await self.source.cluster_id()
        if self.imports:
            return await self.target.import_migration_marker(mark, goal)
        progress = partial(self._set_progress_step, "raising the revision")
        padded = goal + self.target.history_length
        is_raised = await advance_revision_with_writes(
            self.target, padded, mark, progress
        )
        self._slow_step = None
        if self.is_within_one_cluster and not is_raised:
            # In a v2-to-v3 migration within one cluster, use kvd's import API only if
            # dummy writes would take too long, because an import cancels all of the
            # cluster's watchers.
            return await self.target.import_migration_marker(mark, goal)
        return is_raised

    def _set_progress_step(self, name: str, done: int, total: int) -> None:
        text = f"{self.source.display_name}: {name}, {done} of {total} writes"
        self._slow_step = Progress(done, total, text)

    async def run(self) -> None:
        """
        Migrate until the stores are equal and writes to the source have stopped.

        Also return if some keys still differ after several attempts to write them.

        :raises ClientError: for an error that affects all keys, such as denied
            permission.
        :raises CommandError: if the source has lost writes, or is the target.
        """
        tries = 0
        while True:
            await self._compare()
            if self.is_switching and await self.is_source_unchanged():
                tries += 1
                if not self.comparison.different.count or tries == ATTEMPTS_MAX:
                    return
                await deferLater(self._clock, _EXPIRY_GRACE_SECONDS)
            else:
                tries = 0
                await self._follow_changes()

    async def is_source_unchanged(self) -> bool:
        """
        Return whether the source has had no writes since the last comparison started.

        Keys that have expired on the source since then are deleted from the target.
        """
        position, found = await self._read_source_revision(), self.comparison
        if position > found.position and not found.is_stale:
            await self._apply_expirations(position)
            found.is_stale = position > found.position
        return not found.is_stale

    async def _apply_expirations(self, until: int) -> None:
        """
        Delete from the target the keys that have expired on the source since the last
        comparison.

        Stop at revision ``until``, or at the first change that is not an expiration.
        """
        found, batch = self.comparison, WriteBatch()
        watch = self.source.watch_expiries(found.position)
        with closing(watch), suppress(ClientError):
            while found.position < until:
                try:
                    change: Any = await watch.next().addTimeout(
                        _EXPIRY_GRACE_SECONDS, self._clock
                    )
                except DeferredTimeout:
                    found.position = until if self.source.is_subtree else found.position
                    break
                position, changes = self.source.decode_event(change)
                # Unless only a subtree is watched, event indexes must be consecutive. A
                # gap means that the watch did not report some change, such as a write
                # to a hidden v2 key.
                is_next = self.source.is_subtree or position == found.position + 1
                if not is_next or not await self.source.is_expiry(change):
                    break
                batch.add(changes)
                found.position = self.lag.applied = position
        await self._write(batch)

    async def _read_source_revision(self) -> int:
        """
        Read the source's current revision or index.

        :raises CommandError: if the source was restored or went backward, so the target
            may have the only copy of some writes. Also if the source URLs now reach the
            target, which would always compare equal to itself.
        """
        before = self._newest
        position, mark = await self.source.read_migration_marker()
        if mark:
            raise CommandError(
                "move: the --from URLs now point to the target; they must point to the "
                "source until the move has finished",
                SERVER_ERROR,
            )
        if position < before or 0 < before < position - _RESTORE_JUMP:
            raise CommandError(
                "move: the source was restored or has lost writes: its revision went "
                f"from {before} to {position}. The target may have the only copy of "
                "those writes, and running the command again will overwrite them",
                SERVER_ERROR,
            )
        self._newest = max(self._newest, position)
        return position

    async def _compare(self) -> None:
        """
        Compare the source's keys with the target's, and write the differences to the
        target.

        During the switchover, only recently written keys may be compared.
        """
        position = await self._read_source_revision()
        if position != self.comparison.position:
            self.compared_seconds = self._clock.seconds()
        self.comparison = ComparisonReport(position, exact=self.imports)
        only = await self._keys_to_recheck()
        if only is None:
            self.full_comparison = self.comparison
            self._written.restart(self.small_store_keys, self.tracked_bytes_max)
            self.lag.full_comparison_started(position)
            self.switchover.full_comparison_started()
        order = WriteOrder(
            self.comparison.position, recreates=not self.is_within_one_cluster
        )
        batch = WriteBatch()
        sides = self.source.records(only), self.target.records(only)
        async for source, target in join_by_key(*sides):
            change = self.comparison.add(source, target)
            if self.imports or source is None or self.source.is_directory(source):
                if change is not None:
                    await self._add_to_batch(batch, (change,))
            elif change is not None or target is not None:
                order.add(source, target, is_equal=change is None)
        await self._write(batch)
        if not self.imports:
            await self._restore_revision_order(order)
        self.switchover.comparison_finished()
        if only is None:
            is_few = self.full_comparison.count <= self.small_store_keys
            self.switchover.always_compares_all = (
                is_few or not self.source.supports_partial_reads
            )

    async def _restore_revision_order(self, order: WriteOrder) -> None:
        """
        Rewrite keys that are missing on the target, or whose revisions are in a
        different order than on the source.
        """
        # Raise the target's revision first. Locks use a key's revision as a fencing
        # token, so no key may get a lower revision than on the source.
        await self._raise_revision(self.comparison.position)
        stale, steps = order.plan(is_ahead=self.is_ahead)
        await self._replay_writes(stale, steps)
        if self.comparison is self.full_comparison:
            self._ordered_until, _ = await self.target.read_migration_marker()
            return
        # Only recently written keys were compared. If an older write had to be
        # replayed, it now has a higher revision on the target than keys that followed
        # it on the source. In that case, force a full comparison to restore the order.
        old = self.full_comparison.position
        key = order.find_reordered_key(old, self._ordered_until)
        if key is not None:
            self.comparison.different.add(key, _OUT_OF_ORDER)
        if key is not None or (steps and steps[0].revision <= old):
            self._written.invalidate()

    async def _replay_writes(
        self, stale: Sequence[bytes], steps: Sequence[ReplayedWrite]
    ) -> None:
        """
        Delete the ``stale`` keys from the target, then replay the writes in ``steps``.

        The writes of each source revision are sent separately, which preserves their
        order.
        """
        if (stale or steps) and not self.comparison.different.count:
            key = steps[0].key if steps else stale[0]
            self.comparison.different.add(key, _OUT_OF_ORDER)
        batch, revision = WriteBatch(), 0
        for key in stale:
            await self._add_to_batch(batch, (Record(key, None),))
        for first in range(0, len(steps), _READ_AHEAD):
            self._set_progress_step("writing keys in order", first, len(steps))
            chunk = steps[first : first + _READ_AHEAD]
            found = await self.source.read_keys(sorted({step.key for step in chunk}))
            records = {record.key: record for record in found}
            for step in chunk:
                record = records.get(step.key)
                if record is None or record.revisions.created != step.created:
                    # The key has been deleted on the source since the comparison. The
                    # watch will deliver that deletion.
                    continue
                if step.revision != revision:
                    await self._write(batch)
                    revision = step.revision
                revisions = record.revisions._replace(modified=revision)
                await self._add_to_batch(
                    batch, (attrs.evolve(record, revisions=revisions),)
                )
        await self._write(batch)
        self._slow_step = None

    async def _keys_to_recheck(self) -> Sequence[bytes] | None:
        """Return the keys that the next comparison must read, or None for all keys."""
        if self.switchover.needs_full_comparison:
            return None
        if self.lag.applied < self.comparison.position:
            self.comparison.position = self.lag.applied
            # The source has new writes that have not been copied. Compare nothing this
            # time, so that the migration goes back to copying changes.
            if not await self.is_source_unchanged():
                self.switchover.comparison_postponed()
                return ()
        for _ in range(ATTEMPTS_MAX):
            count = await self.source.count()
            # The key counts of source and target can differ briefly, because a lease
            # expires on one cluster before the other.
            if (
                not await self.is_source_unchanged()
                or count == await self.target.count()
            ):
                return self._written.in_order()
            await deferLater(self._clock, _EXPIRY_GRACE_SECONDS)
        return None

    async def _follow_changes(self) -> None:
        """
        Apply the source's changes since the last comparison to the target.

        Return when the source's history is lost, or when writes have stopped during the
        switchover.
        """
        watch = self.source.watch(self.comparison.position)
        poll_timers = Timers(self._clock, lambda _: watch.close())
        poll_timers.every(
            POLL_SECONDS, lambda: Deferred.fromCoroutine(self._poll_source(watch))
        )
        self.lag.watch_started()
        reader = BacklogReader(self.source, watch)
        reader.start()
        try:
            while True:
                backlog = await reader.next()
                self.lag.backlog_received(
                    backlog.position, backlog.size, has_put=backlog.has_put
                )
                await self._write_backlog(backlog)
                self.lag.backlog_written(backlog.position)
        except _DENIED:
            raise
        except Closed:
            return
        except ClientError:
            self._written.invalidate()
            # The next comparison of source and target will find any changes that the
            # watch missed.
            await deferLater(self._clock, POLL_SECONDS)
        finally:
            self.lag.watch_closed()
            watch.close()
            poll_timers.stop()

    async def _write_backlog(self, backlog: Backlog) -> None:
        """
        Write a batch of changes to the target, preserving their revisions or order.
        """
        if not self.imports and self.is_ahead and backlog.revisions > 1:
            # This batch omits writes that were later overwritten, so the target's
            # revision grows more slowly than the source's. Raise it first, or keys
            # would get lower revisions than on the source.
            await self._raise_revision(backlog.position)
        batch = WriteBatch()
        for group in backlog.ordered_groups():
            for record in group:
                await self._add_to_batch(batch, (record,))
            # Without kvd's import API, write the changes of each source revision in a
            # separate request, so that they keep their order on the target.
            if not self.imports:
                await self._write(batch)
        await self._write(batch)

    async def _poll_source(self, watch: Watch | V3Watch) -> None:
        """
        Read the source's revision, and update how far the target lags behind it.

        Close ``watch`` when it is time to stop following changes and compare keys
        again.
        """
        poll = self.lag.polled(await self._read_source_revision())
        if self.switchover.should_compare(poll):
            watch.close()

    async def _add_to_batch(
        self, batch: WriteBatch, changes: tuple[Record, ...]
    ) -> None:
        """Add changes to a batch, writing the batch first if they do not fit."""
        if not batch.has_capacity(changes):
            await self._write(batch)
        batch.add(changes)
        self._written.add(record.key for record in changes)

    async def _write(self, batch: WriteBatch) -> None:
        for records in batch.drain():
            is_removed = any(record.value is None for record in records)
            if is_removed and not self.lag.is_following:
                # Before deleting keys from the target, check that the source's revision
                # has not gone backward. If it has, the target may have the only copy,
                # and this call raises.
                await self._read_source_revision()
            await self._write_records(records)

    async def _write_records(self, records: tuple[Record, ...]) -> None:
        """
        Write records in one request, or one by one if the target rejects the batch.
        """
        write = self.target.import_records if self.imports else self.target.write
        try:
            await write(records)
        except _DENIED:
            raise
        except (KeysError, RequestRejected) as problem:
            if len(records) == 1:
                self.comparison.rejected.add(records[0].key, str(problem))
                return
            for record in records:
                await self._write_records((record,))


async def advance_revision_with_writes(
    target: Store, goal: int, mark: str, progress: Callable[[int, int], object]
) -> bool:
    """
    Raise the target's revision to ``goal`` by repeatedly overwriting one key.

    That key is the one that marks the target as being migrated to.

    :param mark: the value to write.
    :param progress: called with the number of writes done, and their total.
    :returns: False, without writing, if more than :data:`PADDING_MAX` writes are
        needed.
    """
    position, _ = await target.read_migration_marker()
    total = goal - position
    if total > PADDING_MAX:
        return False
    for done in range(0, total, _PADDING_STEP):
        progress(done, total)
        writes = range(min(_PADDING_STEP, total - done))
        await run_concurrently(writes, lambda _: target.write_migration_marker(mark))
    return True
