"""
Runs the Raft Ready loop, which persists, sends and applies in a safe order.

::

    step/tick/propose -> wake -> one iteration:

        outbox -> Raft core   (one batch of proposals)
        reads  -> Raft core   (one ReadIndex round)
        raft.ready():
            messages  -> transport    immediately, without waiting for the disk
            persist   -> WAL          then persist.after_sync -> transport
            restore   -> applier      from the snapshot that just became durable
            committed -> applier      then results -> clients, events -> watchers
            reads     -> clients      once the read index is applied

Committed entries that do not fit in an iteration's time budget are returned again by
the next ``Ready``. See ``docs/design/node.rst``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

import attrs
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from kvd.base.completion import completion_of
from kvd.errors import (
    DataLost,
    EntriesLost,
    KvdError,
    StateDiverged,
    StorageError,
    UpgradeRequired,
    WatchersFailed,
    invariant,
)
from kvd.raft.codec import decode_config_change
from kvd.raft.messages import (
    Entry,
    EntryKind,
    Message,
    PersistRequest,
    RaftEvent,
    Ready,
    SnapshotMeta,
)
from kvd.replica.apply.applier import EntryResult
from kvd.replica.apply.request import RequestId, split_request_id_from_change
from kvd.replica.node.context import NodeContext
from kvd.replica.node.interfaces import AppliedResult
from kvd.replica.node.leader_contact import LeaderContact
from kvd.replica.node.linearizable_reads import LinearizableReads
from kvd.replica.node.proposals import ProposalTracker
from kvd.replica.node.raft_traffic import RaftTraffic
from kvd.replica.node.snapshots import Snapshotter
from kvd.store.membership.feature_level import BOUND_PROPOSALS
from kvd.store.membership.members import MemberRecord
from kvd.store.state_machine import IncrementalApply, RestoreSteps

_log: Final = Logger(__name__)
READY_ROUNDS_MAX: Final = 8
APPLY_SECONDS: Final = 0.01
"""The time budget for applying entries in one reactor iteration."""

WATCHERS_FIRST_SECONDS: Final = 1.0
"""How long the driver may pause applying Raft entries so that watchers can catch up."""

UNPUBLISHED_ENTRIES_MAX: Final = 500
"""
Applying pauses once about this many applied entries have undelivered watch events.
"""

UNPUBLISHED_BYTES_MAX: Final = 8 << 20
"""Applying pauses once the entries with undelivered watch events reach this size."""

FAN_OUT_SECONDS_PER_ENTRY: Final = 0.002
"""
The pause after a delivery to many watchers, for each Raft entry that it covered.

Writes continue meanwhile, so each watcher then gets several events in one response. The
pause keeps growing only if writes arrive faster than one per this interval.
"""

FAN_OUT_SECONDS_MAX: Final = 0.03
"""The longest pause after a delivery to many watchers."""

FAN_OUT_ENTRIES_MAX: Final = 48
"""That pause ends early once this many entries have been applied during it."""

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

# Between snapshots, the archive may lag this many times as far.
_UNARCHIVED_FACTOR: Final = 8

RESTORE_CHUNK_BYTES: Final = 1 << 20

# An entry that takes longer than this to apply is counted in the slow apply metric. The
# value is etcd's default for warning-apply-duration.
_SLOW_APPLY_SECONDS: Final = 0.1


@attrs.frozen
class DriverCallbacks:
    """Callbacks for fatal errors, membership and leader changes, and log compaction."""

    fatal: Callable[[BaseException], None]
    membership_changed: Callable[[], None]
    leader_changed: Callable[[int], None]
    log_compacted: Callable[[], None]


class Driver:
    """
    Runs the Raft core's Ready loop on the reactor and performs its I/O.

    Every call that changes the Raft core goes through :meth:`run_guarded`. An exception
    from the core, a state machine or the disk may leave the state inconsistent, so the
    driver then stops permanently and calls ``callbacks.fatal``.
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        traffic: RaftTraffic,
        proposals: ProposalTracker,
        reads: LinearizableReads,
        snapshots: Snapshotter,
        callbacks: DriverCallbacks,
    ) -> None:
        self.raft: Final = context.raft
        self._applier: Final = context.applier
        self._cluster: Final = context.cluster
        self._persistence: Final = context.persistence
        self._transport: Final = context.transport
        self._clock: Final = context.clock
        self._after_reading: Final = context.after_reading
        self._catchup_entries: Final = context.settings.catchup_entries
        self._catchup_bytes: Final[int] = context.settings.catchup_bytes
        self._memory_log_bytes: Final[int] = context.settings.memory_log_bytes
        self._traffic = traffic
        self._proposals = proposals
        self._reads = reads
        self.leader_contact: Final = LeaderContact(context, reads, self.wake)
        self._snapshots = snapshots
        self._callbacks = callbacks
        # Whether the Ready loop is scheduled to run once pending socket input has been
        # read.
        self._is_woken = False
        # The timer that continues the Ready loop when it ran out of time with work
        # left.
        self._iteration_call: IDelayedCall | None = None
        self._saving: PersistRequest | None = None
        # Fires when the WAL write in flight completes. Set only while stop() waits.
        self._save_finished: Deferred[None] | None = None
        self._saving_since = 0.0
        self._restoring: Deferred[None] | None = None
        # The target index of a Raft log compaction that is being done in batches, or 0.
        self._compact_to = 0
        self._leader = 0
        # The deadline for applying entries in the current run of the Ready loop.
        self._apply_until = 0.0
        # The intermediate result of a long-running Raft entry that is only partly
        # applied. It holds the generator that resumes the work in the next iteration.
        self._unfinished: EntryResult | None = None
        # The time spent so far on a Raft entry that takes several iterations to apply.
        self._unfinished_seconds = 0.0
        # The number of entries that took more than _SLOW_APPLY_SECONDS to apply.
        self.slow_applies = 0
        self._has_pending_events = False
        # The timer that ends the pause after a delivery that took several iterations.
        self._fan_out_pause: IDelayedCall | None = None
        # Watchers have received all events up to this Raft index.
        self._notified_index = 0
        # The most recent time at which the applied index had reached the commit index.
        self._applied_all_at = 0.0
        # The results of applied membership changes that removed a voter. Clients
        # receive them only once the removed member can safely shut down; see
        # acknowledge_member_removals.
        self._withheld_removals: list[tuple[RequestId, AppliedResult]] = []
        self.applied_term = 0
        # The last Raft index that the continuous backup has uploaded, or None if it has
        # no timeline. Later entries are kept in memory for it.
        self.archived_index: int | None = None
        self.stopped = False

    # -- Entry points ------------------------------------------------------------------

    def wake(self) -> None:
        """
        Schedule the Ready loop to run once the pending socket input has been read.
        """
        if not self._is_woken and self._iteration_call is None and not self.stopped:
            self._is_woken = True
            self._after_reading.call(self._on_wake)

    def run_guarded(self, work: Callable[[], None]) -> None:
        """Run a function that uses the Raft core, treating any exception as fatal."""
        if self.stopped:
            return
        try:
            work()
        except Exception as error:  # noqa: BLE001 -- the state may be inconsistent
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Log a fatal error and stop the driver permanently."""
        if not self.stopped:
            self.stopped = True
            if isinstance(
                error,
                StorageError | StateDiverged | DataLost | EntriesLost | UpgradeRequired,
            ):
                # These errors are caused by the disk, the data or the installed
                # version, not by a bug in kvd, so log them without a traceback.
                _log.critical("fatal error: {error}", error=error)
            else:
                _log.failure(
                    "fatal error: {error}",
                    failure=Failure(error),  # type: ignore[no-untyped-call]  # untyped in Twisted
                    error=error,
                )
            self._callbacks.fatal(error)

    def stop(self) -> Deferred[None]:
        """Stop the driver. Fires once no WAL write or snapshot restore is in flight."""
        self.stopped = True
        self._end_fan_out_pause()
        if self._iteration_call is not None:
            self._iteration_call.cancel()
            self._iteration_call = None
        if self._saving is not None and self._save_finished is None:
            self._save_finished = Deferred()
        pending = [d for d in (self._save_finished, self._restoring) if d is not None]
        return completion_of(gatherResults([completion_of(d) for d in pending]))

    @property
    def is_restoring_snapshot(self) -> bool:
        """Whether the state machines are being restored from a leader's snapshot."""
        return self._restoring is not None

    @property
    def is_apply_in_progress(self) -> bool:
        """
        Whether a Raft entry or snapshot has been only partly applied to the store.
        """
        return self._restoring is not None or self._unfinished is not None

    @property
    def wal_write_seconds(self) -> float:
        """The duration so far of the WAL write in flight, or 0 if there is none."""
        if self._saving is None:
            return 0.0
        return self._clock.seconds() - self._saving_since

    # -- The Ready loop ----------------------------------------------------------------

    def _on_wake(self) -> None:
        self._is_woken = False
        self.run_guarded(self._run_iteration)

    def _schedule_iteration(self) -> None:
        """
        Resume the Ready loop in the next reactor iteration, after other work has run.
        """
        if self._iteration_call is None and not self.stopped:
            self._iteration_call = self._clock.callLater(
                0, self._run_scheduled_iteration
            )

    def _run_scheduled_iteration(self) -> None:
        self._iteration_call = None
        self.run_guarded(self._run_iteration)

    def _run_iteration(self) -> None:
        if self._has_pending_events:
            self._notify_watchers()
        now = self._clock.seconds()
        self._apply_until = now + APPLY_SECONDS
        may_propose = self.leader_contact.may_send_proposals(now=now)
        self._run_ready_loop(may_propose)
        if self.raft.leader != self._leader and not self.stopped:
            self._leader = self.raft.leader
            # The leader has changed. Propose the requests that were waiting for a
            # leader first, so that they precede anything the leader change callbacks
            # propose.
            self._run_ready_loop(may_propose)
            self._callbacks.leader_changed(self._leader)
        if self.raft.applied_index == self.raft.commit:
            self._applied_all_at = now
        if not self.stopped:
            if self._reads.has_confirmed_reads:
                self._reads.serve_confirmed_reads(self.raft.applied_index)
            if self._withheld_removals:
                self.acknowledge_member_removals(self.raft.established)
            self._limit_log_in_memory()
            if self._compact_to:
                self._compact_log_batch()
            self._maybe_snapshot()

    def _run_ready_loop(self, may_propose: bool) -> None:
        raft = self.raft
        for _ in range(READY_ROUNDS_MAX):
            # A full send queue would drop the forwarded proposals.
            if (
                may_propose
                and self._proposals.has_queued_proposals
                and not self._transport.is_congested(raft.leader)
            ):
                self._propose_batch()
            if self._reads.has_queued_reads:
                self._reads.start_read_index_round(now=self._clock.seconds())
            if not raft.has_ready():
                break
            ready = raft.ready()
            self._handle_ready(ready)
            if self.stopped:
                return
            if self._has_pending_events:
                break
            may_take_long = ready.committed or self._proposals.has_queued_proposals
            if may_take_long and self._clock.seconds() >= self._apply_until:
                self._schedule_iteration()
                break
        else:
            self._schedule_iteration()

    def _propose_batch(self) -> None:
        proposals, term = self._proposals, self.raft.term
        if proposals.awaits_earlier_term(term):
            return
        batch = proposals.peek_batch()
        bound = self._cluster.feature_level >= BOUND_PROPOSALS
        if self.raft.propose(batch, bound=bound):
            if bound:
                proposals.retain_batch(len(batch), term)
            proposals.dequeue_batch(len(batch))

    def _handle_ready(self, ready: Ready) -> None:
        for notice in ready.notices:
            # Do not log leader changes here, because the node logs them itself.
            if notice.kind != "leader_changed":
                self._log_raft_event(notice)
        if ready.messages:
            self._send_messages(ready.messages)
        if ready.persist is not None:
            if ready.messages:
                # Send entries to the followers before starting the local WAL write,
                # because replication takes longer. Waking the disk thread first would
                # also delay the sends: it would take the GIL at each socket write.
                self._transport.flush()
            self._start_wal_write(ready.persist)
        if ready.restore is not None:
            self._start_snapshot_restore(ready.restore)
        if ready.committed:
            self._apply_committed(ready.committed)
        for context in ready.dropped_reads:
            self._reads.requeue_unconfirmed_reads(context)
        for read in ready.reads:
            self._reads.confirm_read_index(read.context, read.index)

    def _send_messages(self, messages: Sequence[Message]) -> None:
        self._traffic.record_sent(messages, now=self._clock.seconds())
        self._transport.send(messages)

    def _start_wal_write(self, persist: PersistRequest) -> None:
        invariant(
            self._saving is None, "started a WAL write while another was in progress"
        )
        self._saving = persist
        self._saving_since = self._clock.seconds()
        self._persistence.save_with_callback(
            self._on_wal_write_done,
            persist.hard_state,
            persist.entries,
            persist.snapshot,
        )

    def _on_wal_write_done(self, failure: Failure | None) -> None:
        persist, self._saving = self._saving, None
        finished, self._save_finished = self._save_finished, None
        if failure is not None:
            self.on_failure(failure)
        elif persist is not None:
            self.run_guarded(partial(self._continue_after_wal_write, persist))
        if finished is not None:
            finished.callback(None)

    def _continue_after_wal_write(self, persist: PersistRequest) -> None:
        if persist.after_sync:
            self._send_messages(persist.after_sync)
        self.raft.report_persisted(persist)
        self._run_iteration()

    def on_failure(self, failure: Failure) -> None:
        """Log a ``Failure`` as fatal and stop the Raft driver. Usable as an errback."""
        self.fail(failure.value or KvdError("unknown failure"))

    # -- Applying entries --------------------------------------------------------------

    def _apply_committed(self, committed: tuple[Entry, ...]) -> None:
        invariant(
            self._restoring is None,
            "cannot apply entries while a snapshot is being restored",
        )
        if self._has_pending_events and self._must_wait_for_watchers():
            # Apply nothing until watchers catch up. The Raft core returns these entries
            # again in a later Ready.
            self.raft.report_applied(self.raft.applied_index)
            return
        results: list[tuple[RequestId, AppliedResult, float]] = []
        membership_changed = False
        last: Entry | None = None
        now = self._clock.seconds()
        for entry in committed:
            if entry.kind is EntryKind.CHANGE:
                before = self.raft.configuration.voters
                result = self._apply_config_change(entry)
                # Withhold the result of a change that removes a voter. The operator may
                # shut that member down as soon as the change is acknowledged, and its
                # vote may still be needed.
                if before <= self.raft.configuration.voters:
                    results.append((*result, 0.0))
                else:
                    self._withheld_removals.append(result)
                membership_changed = True
            else:
                outcome = self._apply_entry(entry)
                started_at, now = now - self._unfinished_seconds, self._clock.seconds()
                if outcome is None:
                    self._unfinished_seconds = now - started_at
                    self._schedule_iteration()
                    break
                self._unfinished_seconds = 0.0
                if now - started_at > _SLOW_APPLY_SECONDS:
                    self.slow_applies += 1
                if outcome.request is not None:
                    applied = AppliedResult(entry.index, entry.term, outcome.value)
                    results.append((outcome.request, applied, now - started_at))
            last = entry
            if now >= self._apply_until:
                break
        # If the time budget ran out, Raft returns the committed entries that were not
        # applied again in its next Ready.
        if last is None:
            self.raft.report_applied(self.raft.applied_index)
            return
        self.raft.report_applied(last.index)
        self.applied_term = last.term
        if membership_changed:
            self._callbacks.membership_changed()
        resolve = self._proposals.deliver_result
        for request_id, applied, seconds in results:
            resolve(request_id, applied, seconds)
        self._proposals.requeue_lost(applied_term=last.term)
        # Deliver at most one batch of watch events per reactor iteration. If there was
        # a backlog, that batch was already delivered at the start of this iteration.
        if not self._has_pending_events:
            self._notify_watchers(
                self._fan_out_pause is not None
                and last.index - self._notified_index < FAN_OUT_ENTRIES_MAX
            )

    def _apply_entry(self, entry: Entry) -> EntryResult | None:
        """
        Apply an entry, or continue a partly applied one.

        :returns: the result, or None if this iteration's time budget ran out first.
        """
        outcome, self._unfinished = self._unfinished, None
        if outcome is None:
            outcome = self._applier.apply(entry)
        applying = outcome.value
        if type(applying) is not IncrementalApply:
            return outcome
        try:
            while True:
                next(applying.steps)
                if self._clock.seconds() >= self._apply_until:
                    self._unfinished = outcome
                    return None
        except StopIteration as done:
            return EntryResult(outcome.request, done.value)

    def _notify_watchers(self, is_paused: bool = False) -> None:
        """
        Deliver one batch of watch events, and schedule the rest for later.

        :param is_paused: whether to hold back events that can merge with later ones.
        """
        is_continuing = self._has_pending_events
        if self._fan_out_pause is not None and not is_paused:
            self._end_fan_out_pause()
        try:
            self._has_pending_events = self._applier.deliver_watch_events(is_paused)
        except WatchersFailed:
            _log.failure(
                "internal error while sending events to watchers; their watches were "
                "canceled",
                level=LogLevel.error,
            )
            # Run again, since watchers that did not fail may still have pending events.
            self._has_pending_events = True
        if self._has_pending_events:
            self._schedule_iteration()
        elif not is_paused:
            entries = self.raft.applied_index - self._notified_index
            self._notified_index = self.raft.applied_index
            if is_continuing and not self.stopped:
                seconds = min(entries * FAN_OUT_SECONDS_PER_ENTRY, FAN_OUT_SECONDS_MAX)
                self._fan_out_pause = self._clock.callLater(
                    seconds, self.run_guarded, self._notify_watchers
                )

    def _end_fan_out_pause(self) -> None:
        pause, self._fan_out_pause = self._fan_out_pause, None
        if pause is not None and pause.active():
            pause.cancel()

    def _must_wait_for_watchers(self) -> bool:
        """
        Return whether apply must pause until watchers have received their events.

        Pausing ensures that no watcher misses an event after a burst of writes. With
        thousands of watchers on frequently written keys, however, it would stall all
        clients. After ``WATCHERS_FIRST_SECONDS``, apply may therefore run ahead by a
        bounded amount, and the store closes watches that fall too far behind.
        """
        raft, published = self.raft, self._notified_index
        return (
            self._clock.seconds() < self._applied_all_at + WATCHERS_FIRST_SECONDS
            or raft.applied_index - published >= UNPUBLISHED_ENTRIES_MAX
            or raft.applied_bytes_after(published) >= UNPUBLISHED_BYTES_MAX
        )

    def _apply_config_change(self, entry: Entry) -> tuple[RequestId, AppliedResult]:
        tagged = decode_config_change(entry.data)
        request_id, change = split_request_id_from_change(tagged)
        outcome = self._applier.apply_config_change(entry, change)
        if isinstance(outcome.value, MemberRecord):
            self.raft.apply_config_change(change)
        else:
            self.raft.skip_config_change()
        return request_id, AppliedResult(entry.index, entry.term, outcome.value)

    def acknowledge_member_removals(self, established: int) -> None:
        """
        Respond to member removal requests once the removed voter can safely shut down.

        :param established: the Raft index up to which a majority knows that removals
            are committed, and no longer needs the removed members' votes.
        """
        results, self._withheld_removals = self._withheld_removals, []
        for request_id, applied in results:
            if applied.index <= established:
                self._proposals.deliver_result(request_id, applied)
            else:
                self._withheld_removals.append((request_id, applied))

    # -- Snapshots ---------------------------------------------------------------------

    def _maybe_snapshot(self) -> None:
        if not self.is_apply_in_progress and self._snapshots.is_due():
            members = self.raft.status().configuration
            meta = SnapshotMeta(self.raft.applied_index, self.applied_term, members)
            self._snapshots.start_snapshot(meta, self._applier.snapshot())

    def on_snapshot_saved(
        self, meta: SnapshotMeta, before: SnapshotMeta | None
    ) -> None:
        """
        Compact the Raft log and the WAL after a local snapshot has become durable.
        """
        self.run_guarded(partial(self._compact_after_snapshot, meta, before))

    def _compact_after_snapshot(
        self, meta: SnapshotMeta, before: SnapshotMeta | None
    ) -> None:
        self.raft.report_snapshot_saved(meta)
        first = meta.index
        members = self.raft.configuration
        # Keep some entries from before the snapshot, so that a slightly lagging
        # follower can catch up without a snapshot transfer.
        if len(members.voters) + len(members.learners) > 1:
            size_limit_index = self.raft.log.compaction_index_keeping_bytes(
                meta.index, self._catchup_bytes
            )
            first = max(meta.index - self._catchup_entries, size_limit_index)
        first = self._keep_unarchived(first, meta.index, UNARCHIVED_BYTES_MAX)
        self._compact_to = first
        self._compact_log_batch()
        # Keep the WAL back to the previous snapshot, in case the newest one is corrupt.
        if before is not None:
            self._persistence.compact(before.index).addErrback(self.on_failure)

    def _keep_unarchived(self, index: int, last: int, bytes_max: int) -> int:
        """Lower a compaction index for the archive, unless that lags too far."""
        archived = self.archived_index
        oldest = self.raft.log.compaction_index_keeping_bytes(last, bytes_max)
        return index if archived is None or archived < oldest else min(index, archived)

    def _limit_log_in_memory(self) -> None:
        """Compact applied entries beyond ``memory_log_bytes``, without a snapshot."""
        log, limit = self.raft.log, self._memory_log_bytes
        last = min(self.raft.applied_index, log.stable)
        if log.bytes_between(log.offset, last) > limit:
            index = log.compaction_index_keeping_bytes(last, limit - limit // 4)
            self._compact_to = self._keep_unarchived(
                index, last, _UNARCHIVED_FACTOR * UNARCHIVED_BYTES_MAX
            )

    def _compact_log_batch(self) -> None:
        """Free one batch of in-memory log entries. Later iterations free the rest."""
        log, last = self.raft.log, self._compact_to
        if (awaited := self._snapshots.awaited_index) is not None:
            last = min(last, awaited)
        before = log.offset
        if before < last:
            index = log.last_index_within_bytes(before + 1, last, COMPACTED_BYTES_MAX)
            if not self._snapshots.is_needed_for_catchup(index):
                self.raft.compact(index)
        if log.offset >= last:
            self._compact_to = 0
        if log.offset > before:
            self._callbacks.log_compacted()

    def _start_snapshot_restore(self, meta: SnapshotMeta) -> None:
        invariant(
            self._restoring is None,
            "started a snapshot restore while another was in progress",
        )
        self._snapshots.on_leader_snapshot_installed(meta)
        # The snapshot does not show which of this member's requests it includes.
        self._proposals.forget_retained()
        # Discard any partly applied entry, since the snapshot replaces the whole state.
        self._unfinished = None
        self._restoring = Deferred.fromCoroutine(self._restore_snapshot(meta))
        self._restoring.addErrback(self.on_failure)

    async def _restore_snapshot(self, meta: SnapshotMeta) -> None:
        _log.info("restoring state from the snapshot at index {i}", i=meta.index)
        await self.load_snapshot(meta)
        self._restoring = None
        if self.stopped:
            return
        self.raft.report_snapshot_restored(meta)
        self._callbacks.membership_changed()
        self._notify_watchers()
        self._run_iteration()

    async def load_snapshot(self, meta: SnapshotMeta) -> None:
        """
        Load the newest durable snapshot, which must match ``meta``, into the store.
        """
        reader = await self._persistence.open_snapshot()
        try:
            invariant(
                reader.meta.index == meta.index,
                f"the newest snapshot is at index {reader.meta.index}, expected index "
                f"{meta.index}",
            )
            chunks: deque[bytes] = deque()
            while chunk := await reader.read(RESTORE_CHUNK_BYTES):
                chunks.append(chunk)
        finally:
            reader.close()
        if not await self._restore_incrementally(
            self._applier.prepare_restore(_drain_chunks(chunks))
        ):
            return
        self.applied_term = meta.term
        self._snapshots.newest_bytes = reader.size

    async def _restore_incrementally(self, restoring: RestoreSteps) -> bool:
        """
        Restore the state machines from a snapshot, a little in each reactor iteration.

        :returns: False if the driver stopped before the restore was complete.
        """
        while not self.stopped:
            try:
                next(restoring)
            except StopIteration as done:
                done.value()
                return True
            await deferLater(self._clock, 0)
        return False

    def _log_raft_event(self, notice: RaftEvent) -> None:
        _log.info(
            "raft: {notice} {fields}",
            notice=notice.kind.replace("_", " "),
            fields=" ".join(f"{name}={value}" for name, value in notice.fields),
        )


def _drain_chunks(chunks: deque[bytes]) -> Iterator[bytes]:
    """Yield the snapshot chunks, removing each from the deque to free its memory."""
    while chunks:
        yield chunks.popleft()
