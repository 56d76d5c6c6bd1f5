"""
Drives the Raft core: saves, sends and applies what it asks for, in the right order.

::

    step/tick/propose -> wake -> turn:
        outbox -> core        (one batch)
        reads  -> core        (one round)
        core.ready():
            messages  -> transport          at once, whatever the disk does
            persist   -> transport.flush, persistence.save_for;
                         then: persist.after -> transport, persisted
            restore   -> machines           from the snapshot that was just made durable
            committed -> applier            then: applied -> answers -> watchers;
                                            the core hands out again what takes too long
            reads     -> released when applied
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
from kvd.raft.codec import decode_change
from kvd.raft.messages import (
    Entry,
    EntryKind,
    Message,
    Notice,
    Persist,
    Ready,
    SnapshotMeta,
)
from kvd.replica.apply.applier import ApplyResult
from kvd.replica.apply.request import RequestId, untag_change
from kvd.replica.node.context import NodeContext
from kvd.replica.node.interfaces import AppliedResult
from kvd.replica.node.leader_contact import LeaderContact
from kvd.replica.node.linearizable_reads import LinearizableReads
from kvd.replica.node.proposals import ProposalTracker
from kvd.replica.node.raft_traffic import RaftTraffic
from kvd.replica.node.snapshots import Snapshotter
from kvd.store.membership.members import MemberRecord
from kvd.store.state_machine import IncrementalApply, RestoreSteps

_log: Final = Logger(__name__)
READY_ROUNDS_MAX: Final = 8
APPLY_SECONDS: Final = 0.01
"""Maximum time for applying entries in one turn; the next one goes on with them."""

READS_SECONDS: Final = 0.005
"""Maximum time for answering linearizable reads in one turn; the next one goes on with them."""

WATCHERS_FIRST_SECONDS: Final = 1.0
"""Longest time for which committed entries wait until all watchers have their events."""

UNPUBLISHED_ENTRIES_MAX: Final = 500
"""Maximum number of applied entries, about, whose events some watchers still lack."""

UNPUBLISHED_BYTES_MAX: Final = 8 << 20
"""Maximum size of the applied entries whose events some watchers still lack."""

COMPACTED_BYTES_MAX: Final = 16 << 20
"""Maximum size of the entries that are freed in one turn; a large store's log has gigabytes."""

RESTORE_CHUNK_BYTES: Final = 1 << 20


@attrs.frozen
class DriverCallbacks:
    """Callbacks of the driver: a fatal error, a new configuration, a new leader, a shorter log."""

    fatal: Callable[[BaseException], None]
    membership_changed: Callable[[], None]
    leader_changed: Callable[[int], None]
    log_compacted: Callable[[], None]


class Driver:
    """
    Runs the core in turns of the event loop; everything that touches it goes through
    :meth:`run_guarded`.

    An exception out of the core, a machine or the disk may have left state half
    changed: the driver stops for good and calls ``callbacks.fatal``.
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
        self._persistence: Final = context.persistence
        self._transport: Final = context.transport
        self._clock: Final = context.clock
        self._after_reading: Final = context.after_reading
        self._catchup_entries: Final = context.settings.catchup_entries
        self._traffic = traffic
        self._proposals = proposals
        self._reads = reads
        self.leader_contact: Final = LeaderContact(context, reads, self.wake)
        self._snapshots = snapshots
        self._callbacks = callbacks
        self._is_woken = False  # a turn follows when the present source has been read
        self._iteration_call: IDelayedCall | None = None  # a turn for work that is left
        self._saving: Persist | None = None
        self._save_finished: Deferred[None] | None = (
            None  # when :meth:`stop` waits for it
        )
        self._saving_since = 0.0
        self._restoring: Deferred[None] | None = None
        self._compact_to = 0  # log index up to which entries are yet to be freed
        self._leader = 0
        self._apply_until = 0.0  # when this turn stops applying entries
        # The entry that is being applied, when it takes several turns.
        self._unfinished: ApplyResult | None = None
        self._is_publishing = False
        self._published_index = 0  # watchers have all events up to this log index
        self._applied_all_at = 0.0  # when all committed entries were applied last
        # Answers to changes that took a vote away; see acknowledge_removals.
        self._unestablished: list[tuple[RequestId, AppliedResult]] = []
        self.saves = 0  # number of completed saves
        self.last_save_seconds = 0.0
        self.applied_term = 0
        self.stopped = False

    # -- entry points ---------------------------------------------------------------

    def wake(self) -> None:
        """Schedule a turn after the present reading; several calls cause one turn."""
        if not self._is_woken and self._iteration_call is None and not self.stopped:
            self._is_woken = True
            self._after_reading.call(self._on_wake)

    def run_guarded(self, work: Callable[[], None]) -> None:
        """Run a function that touches the core; an exception is fatal."""
        if self.stopped:
            return
        try:
            work()
        except Exception as error:  # noqa: BLE001 -- whatever it is, state is in doubt
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Stop for good, because a promise can no longer be kept."""
        if not self.stopped:
            self.stopped = True
            if isinstance(
                error,
                StorageError | StateDiverged | DataLost | EntriesLost | UpgradeRequired,
            ):
                # The program is not at fault, so that a traceback would not help.
                _log.critical("fatal error: {error}", error=error)
            else:
                _log.failure(
                    "fatal error: {error}",
                    failure=Failure(error),  # type: ignore[no-untyped-call]  # Twisted's
                    error=error,
                )
            self._callbacks.fatal(error)

    def stop(self) -> Deferred[None]:
        """Begin nothing new; fires when no save or restore is under way."""
        self.stopped = True
        if self._iteration_call is not None:
            self._iteration_call.cancel()
            self._iteration_call = None
        if self._saving is not None and self._save_finished is None:
            self._save_finished = Deferred()
        pending = [d for d in (self._save_finished, self._restoring) if d is not None]
        return completion_of(gatherResults([completion_of(d) for d in pending]))

    @property
    def is_restoring(self) -> bool:
        """True while a leader's snapshot replaces the state."""
        return self._restoring is not None

    @property
    def saving_seconds(self) -> float:
        """Seconds that the present save has taken so far; 0 if there is none."""
        if self._saving is None:
            return 0.0
        return self._clock.seconds() - self._saving_since

    # -- a turn ---------------------------------------------------------------------

    def _on_wake(self) -> None:
        self._is_woken = False
        self.run_guarded(self._run_iteration)

    def _schedule_iteration(self) -> None:
        """Schedule a turn for the reactor's next iteration, so that other work comes first."""
        if self._iteration_call is None and not self.stopped:
            self._iteration_call = self._clock.callLater(
                0, self._run_scheduled_iteration
            )

    def _run_scheduled_iteration(self) -> None:
        self._iteration_call = None
        self.run_guarded(self._run_iteration)

    def _run_iteration(self) -> None:
        if self._is_publishing:
            self._notify_watchers()
        now = self._clock.seconds()
        self._apply_until = now + APPLY_SECONDS
        may_propose = self.leader_contact.check(now=now)
        self._run_ready_loop(may_propose)
        if self.raft.leader != self._leader and not self.stopped:
            self._leader = self.raft.leader
            # Requests that waited for a leader go before the callback.
            self._run_ready_loop(may_propose)
            self._callbacks.leader_changed(self._leader)
        if self.raft.applied_index == self.raft.commit:
            self._applied_all_at = now
        if not self.stopped:
            if self._reads.has_confirmed:
                self._release_reads()
            if self._unestablished:
                self.acknowledge_removals(self.raft.established)
            if self._compact_to:
                self._compact_batch()
            self._maybe_snapshot()

    def _release_reads(self) -> None:
        seconds = self._clock.seconds
        until = seconds() + READS_SECONDS
        applied = self.raft.applied_index
        if self._reads.release(applied, has_time=lambda: seconds() < until):
            self._schedule_iteration()

    def _run_ready_loop(self, may_propose: bool) -> None:
        raft = self.raft
        for _ in range(READY_ROUNDS_MAX):
            if may_propose and self._proposals.has_outgoing:
                batch = self._proposals.peek_batch()
                if raft.propose(batch):
                    self._proposals.drop_batch(len(batch))
            if self._reads.has_queued:
                self._reads.start_round(now=self._clock.seconds())
            if not raft.has_ready():
                break
            ready = raft.ready()
            self._handle_ready(ready)
            if self.stopped:
                return
            if self._is_publishing:
                break
            may_take_long = ready.committed or self._proposals.has_outgoing
            if may_take_long and self._clock.seconds() >= self._apply_until:
                self._schedule_iteration()
                break
        else:
            self._schedule_iteration()

    def _handle_ready(self, ready: Ready) -> None:
        for notice in ready.notices:
            if notice.kind != "leader_changed":  # the node says it, once a turn
                self._log_notice(notice)
        if ready.messages:
            self._send(ready.messages)
        if ready.persist is not None:
            if ready.messages:
                # Followers have the longer way to their disks. And each write to a socket releases
                # the interpreter's lock, which a worker that was woken before would take.
                self._transport.flush()
            self._save(ready.persist)
        if ready.restore is not None:
            self._start_restore(ready.restore)
        if ready.committed:
            self._apply(ready.committed)
        for context in ready.dropped_reads:
            self._reads.drop(context)
        for read in ready.reads:
            self._reads.confirm(read.context, read.index)

    def _send(self, messages: Sequence[Message]) -> None:
        self._traffic.sent(messages, now=self._clock.seconds())
        self._transport.send(messages)

    def _save(self, persist: Persist) -> None:
        invariant(
            self._saving is None, "started a WAL write while another was in progress"
        )
        self._saving = persist
        self._saving_since = self._clock.seconds()
        self._persistence.save_with_callback(
            self._on_saved, persist.hard_state, persist.entries, persist.snapshot
        )

    def _on_saved(self, failure: Failure | None) -> None:
        self.saves += 1
        self.last_save_seconds = self.saving_seconds
        persist, self._saving = self._saving, None
        finished, self._save_finished = self._save_finished, None
        if failure is not None:
            self.on_failure(failure)
        elif persist is not None:
            self.run_guarded(partial(self._after_save, persist))
        if finished is not None:
            finished.callback(None)

    def _after_save(self, persist: Persist) -> None:
        if persist.after:
            self._send(persist.after)
        self.raft.persisted(persist)
        self._run_iteration()

    def on_failure(self, failure: Failure) -> None:
        """The errback form of :meth:`fail`."""
        self.fail(failure.value or KvdError("unknown failure"))

    # -- applying -------------------------------------------------------------------

    def _apply(self, committed: tuple[Entry, ...]) -> None:
        invariant(
            self._restoring is None,
            "cannot apply entries while a snapshot is being restored",
        )
        if self._is_publishing and self._is_ahead_of_watchers():
            self.raft.applied(self.raft.applied_index)  # the core keeps the entries
            return
        results: list[tuple[RequestId, AppliedResult]] = []
        membership_changed = False
        last: Entry | None = None
        for entry in committed:
            if entry.kind is EntryKind.CHANGE:
                before = self.raft.configuration.voters
                result = self._apply_change(entry)
                # A member that lost its vote may be switched off as soon as this is
                # answered.
                waits = not before <= self.raft.configuration.voters
                (self._unestablished if waits else results).append(result)
                membership_changed = True
            else:
                outcome = self._apply_entry(entry)
                if outcome is None:
                    self._schedule_iteration()
                    break
                if outcome.request is not None:
                    results.append(
                        (
                            outcome.request,
                            AppliedResult(entry.index, entry.term, outcome.value),
                        )
                    )
            last = entry
            if self._clock.seconds() >= self._apply_until:
                break
        # The core hands out again what is left.
        if last is None:
            self.raft.applied(self.raft.applied_index)
            return
        self.raft.applied(last.index)
        self.applied_term = last.term
        if membership_changed:
            self._callbacks.membership_changed()
        resolve = self._proposals.resolve
        for request_id, applied in results:
            resolve(request_id, applied)
        if not self._is_publishing:  # else this turn has given watchers their time
            self._notify_watchers()

    def _apply_entry(self, entry: Entry) -> ApplyResult | None:
        """Apply an entry, or go on with it; None: it takes longer than this turn."""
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
            return ApplyResult(outcome.request, done.value)

    def _notify_watchers(self) -> None:
        """Send watchers their events; those for whom time is short get them next turn."""
        try:
            self._is_publishing = self._applier.publish()
        except WatchersFailed:
            _log.failure(
                "internal error while sending events to watchers; their watches were "
                "canceled",
                level=LogLevel.error,
            )
            self._is_publishing = True  # other watchers still wait
        if self._is_publishing:
            self._schedule_iteration()
        else:
            self._published_index = self.raft.applied_index

    def _is_ahead_of_watchers(self) -> bool:
        """
        True if watchers must get their events before more entries are applied.

        So none of them misses an event after a burst of writes. But where thousands watch
        keys that are written all the time, all clients would wait for them. After a while
        writes therefore go on, and watchers that fall too far behind lose events
        (``ALL_PENDING_MAX`` of the store).
        """
        raft, published = self.raft, self._published_index
        return (
            self._clock.seconds() < self._applied_all_at + WATCHERS_FIRST_SECONDS
            or raft.applied_index - published >= UNPUBLISHED_ENTRIES_MAX
            or raft.applied_bytes(published) >= UNPUBLISHED_BYTES_MAX
        )

    def _apply_change(self, entry: Entry) -> tuple[RequestId, AppliedResult]:
        tagged = decode_change(entry.data)
        request_id, change = untag_change(tagged)
        outcome = self._applier.apply_change(entry, change)
        if isinstance(outcome.value, MemberRecord):
            self.raft.apply_change(change)
        else:
            self.raft.skip_change()
        return request_id, AppliedResult(entry.index, entry.term, outcome.value)

    def acknowledge_removals(self, established: int) -> None:
        """
        Answer the requests that removed a voter, once that member may be switched off.

        :param established: log index up to which a majority knows that removals are
            committed, and can do without the votes of the removed.
        """
        results, self._unestablished = self._unestablished, []
        for request_id, applied in results:
            if applied.index <= established:
                self._proposals.resolve(request_id, applied)
            else:
                self._unestablished.append((request_id, applied))

    # -- snapshots ------------------------------------------------------------------

    def _maybe_snapshot(self) -> None:
        if (
            self._restoring is None
            and self._unfinished is None
            and self._snapshots.due()
        ):
            members = self.raft.status().configuration
            meta = SnapshotMeta(self.raft.applied_index, self.applied_term, members)
            self._snapshots.start_snapshot(meta, self._applier.snapshot())

    def snapshot_made(self, meta: SnapshotMeta, before: SnapshotMeta | None) -> None:
        """
        Let the core and the log forget entries that our own snapshot, now durable,
        covers.
        """
        self.run_guarded(partial(self._compact_after_snapshot, meta, before))

    def _compact_after_snapshot(
        self, meta: SnapshotMeta, before: SnapshotMeta | None
    ) -> None:
        self.raft.snapshot_made(meta)
        first = meta.index
        members = self.raft.configuration
        if len(members.voters) + len(members.learners) > 1:  # some may be slow
            size_limit_index = self.raft.log.tail(
                meta.index, self._snapshots.catchup_bytes
            )
            first = max(meta.index - self._catchup_entries, size_limit_index)
        self._compact_to = first
        self._compact_batch()
        # The log on disk reaches back to the snapshot before, in case the newest is damaged.
        if before is not None:
            self._persistence.compact(before.index).addErrback(self.on_failure)

    def _compact_batch(self) -> None:
        """Free some entries in memory; the next turns, a tick apart at most, free the others."""
        log, last = self.raft.log, self._compact_to
        before = log.offset
        if before < last:
            self.raft.compact(
                log.last_index_within(before + 1, last, COMPACTED_BYTES_MAX)
            )
        if log.offset >= last:
            self._compact_to = 0
        if log.offset > before:
            self._callbacks.log_compacted()

    def _start_restore(self, meta: SnapshotMeta) -> None:
        invariant(
            self._restoring is None,
            "started a snapshot restore while another was in progress",
        )
        self._snapshots.installed(meta)
        self._unfinished = None  # the snapshot replaces what the entry has changed
        self._restoring = Deferred.fromCoroutine(self._restore(meta))
        self._restoring.addErrback(self.on_failure)

    async def _restore(self, meta: SnapshotMeta) -> None:
        _log.info("restoring state from the snapshot at index {i}", i=meta.index)
        await self.load(meta)
        self._restoring = None
        if self.stopped:
            return
        self.raft.restored(meta)
        self._callbacks.membership_changed()
        self._notify_watchers()
        self._run_iteration()

    async def load(self, meta: SnapshotMeta) -> None:
        """Fill the machines from the newest durable snapshot, which must be ``meta``."""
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
            self._applier.restoring(_drain_chunks(chunks))
        ):
            return
        self.applied_term = meta.term
        self._snapshots.newest_bytes = reader.size

    async def _restore_incrementally(self, restoring: RestoreSteps) -> bool:
        """
        Restore the machines, one step in a turn of the reactor, so that other work goes on;
        false if the driver stops before the end.
        """
        while not self.stopped:
            try:
                next(restoring)
            except StopIteration as done:
                done.value()
                return True
            await deferLater(self._clock, 0)
        return False

    def _log_notice(self, notice: Notice) -> None:
        _log.info(
            "raft: {notice} {fields}",
            notice=notice.kind.replace("_", " "),
            fields=" ".join(f"{name}={value}" for name, value in notice.fields),
        )


def _drain_chunks(chunks: deque[bytes]) -> Iterator[bytes]:
    """
    Yield each chunk and free it once it is read: the machines have its content by then.
    """
    while chunks:
        yield chunks.popleft()
