"""
The watchers of a watch call.

A watcher has no event queue, only a position in the store's history. While its client
keeps up, it receives changes as they are applied. Otherwise it falls behind, and later
catches up by reading the history from its position.

A call's watchers share one stream and one token, so each can affect all the others: one
that lags delays the response to a progress request, and an internal error ends the
call. :class:`OpenWatcher` and :class:`WatcherSet` therefore know each other.
"""

from collections.abc import Generator
from functools import partial
from itertools import islice
from math import inf
from typing import Final, cast

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.frontend.v3.calls import (
    Caller,
    Encoded,
    ResponseOutlet,
)
from kvd.frontend.v3.long_responses import SHED_STREAM_ERROR
from kvd.frontend.v3.watch.event_cache import SHORT_CHANGES
from kvd.frontend.v3.watch.limits import WATCHER_BATCH_MAX
from kvd.frontend.v3.watch.progress import PROGRESS_SECONDS, Notify
from kvd.frontend.v3.watch.responses import (
    split_into_responses,
)
from kvd.frontend.v3.watch.shared import SharedState
from kvd.net.admission.scheduler import STEP_BYTES
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.intervals import FROM_KEY, Interval
from kvd.store.mvcc.records import is_deletion
from kvd.store.mvcc.rpc_errors import Rejection, Status
from kvd.store.mvcc.watch_hub import Resumption
from kvd.store.mvcc.watchers import Watcher
from kvd.store.protobuf.messages import (
    WatchCreateRequest,
    WatchResponse,
    field_tag,
)
from kvd.store.protobuf.wire import varint

NO_WATCHER: Final = -1
"""The ``watch_id`` of a response that belongs to no watcher."""

WATCHER_BYTES: Final = 1 << 10
"""Approximate memory of a watcher, without the keys of its interval."""

_WATCH_ID: Final = field_tag(WatchResponse, "watch_id")

_log: Final = Logger(__name__)


class OpenWatcher:
    """
    One watcher of a call, from its ``created`` response to its ``canceled`` response.

    ::

        streaming --> encoding a large revision in scheduler steps --> streaming
           |  ^                  |
           v  |                  v
          paused until the client reads; then it catches up from the history

    A watcher whose position is compacted is also paused, while scheduler steps try to
    prove that it has lost no event. It then catches up, or is canceled.
    """

    def __init__(
        self,
        call: WatcherSet,
        watch_id: int,
        request: WatchCreateRequest,
        key_range: Interval,
    ) -> None:
        self.principal: Final = call.flow.principal
        self.watch_id: Final = watch_id
        self._id_field = _WATCH_ID + varint(watch_id) if watch_id else b""
        self.key_range: Final = key_range
        self._call = call
        self._service = call.service
        self._previous = request.prev_kv
        self._bytes_max = call.service.response_bytes_max if request.fragment else inf
        # The event types that the client has filtered out: False for puts, True for
        # deletions.
        self._unwanted = frozenset([bool(change) for change in request.filters])
        # This is the watcher's key in ProgressNotifications. Binding the method once
        # saves an allocation for each event.
        self._notify: Notify | None = (
            self._send_progress if request.progress_notify else None
        )
        self._permissions_stamp = call.service.store.accounts.stamp
        self._watcher: Watcher | None = None
        self._encoding: Deferred[list[Encoded]] | None = None
        self._proof: Deferred[Resumption | None] | None = None

    def start(self, position: int) -> None:
        """Start receiving changes from the revision ``position``."""
        service, hub = self._service, self._service.store.watchers
        owner = service.catch_up.owner_for(self.principal)
        if self._notify is not None:
            service.progress_notifications.add(self._notify, position)
        if position < hub.oldest_watchable_revision:
            self._watcher = Watcher(
                self.key_range, position=position, listener=self, owner=owner
            )
            self._skip_compacted_history()
        else:
            self._watcher = hub.watch(
                self.key_range, position=position, listener=self, owner=owner
            )
            service.catch_up.schedule(owner, self._call.flow)

    def resume(self) -> None:
        """Resume receiving changes, now that the client is reading responses again."""
        if self._watcher is None:
            return
        if self._encoding is not None:
            self._call.waiting[self] = None
            return
        self._watcher.owner = owner = self._service.catch_up.owner_for(self.principal)
        self._service.store.watchers.resume(self._watcher)
        self._service.catch_up.schedule(owner, self._call.flow)

    def end(self) -> None:
        """Cancel the watcher and release its resources."""
        if self._watcher is not None:
            self._service.store.watchers.cancel(self._watcher)
            self._watcher = None
        self._service.backpressure.cancel(self._call.flow, self.resume)
        encoding, self._encoding = self._encoding, None
        if encoding is not None:
            encoding.cancel()
        proof, self._proof = self._proof, None
        if proof is not None:
            proof.cancel()
        self._service.proofs.discard(self._call.flow, self)
        notify, self._notify = self._notify, None
        if notify is not None:
            self._service.progress_notifications.discard(notify)
        self._call.remove(self)

    def _cancel_as_compacted(self) -> None:
        """
        Cancel the watcher, and notify the client that its next revision was compacted.
        """
        self.end()
        # Report the compact revision, from which the client can restart its watch.
        first = self._service.store.watchers.oldest_watchable_revision
        response = WatchResponse(
            watch_id=self.watch_id, canceled=True, compact_revision=first
        )
        self._call.send(response, revision=0)

    def _skip_compacted_history(self) -> None:
        """Continue after the compacted revision if that loses no event, or cancel."""
        service, position = self._service, cast(Watcher, self._watcher).position
        if not service.store.watchers.is_auto_compacted(position):
            self._cancel_as_compacted()
            return
        self._call.on_watcher_fell_behind()
        service.proofs.add(self._call.flow, self, self._start_proof)

    def _start_proof(self) -> None:
        """Prove that no event was lost, in the connection's share of the CPU time."""
        service, position = self._service, cast(Watcher, self._watcher).position
        steps = service.store.watchers.prove_idle(self.key_range, position)
        self._proof = service.scheduler.queue_generator(steps, self._call.flow)
        self._proof.addCallback(self._on_proof_done).addErrback(self._on_proof_failed)

    def _on_proof_done(self, resumption: Resumption | None) -> None:
        self._proof = None
        self._service.proofs.discard(self._call.flow, self)
        if resumption is None:
            self._cancel_as_compacted()
            return
        watcher, changes = cast(Watcher, self._watcher), resumption.changes
        # A watcher that cannot send the changes is paused, and later repeats the proof.
        if not changes or self.on_changes(changes, watcher.position):
            watcher.position = resumption.position
            self.resume()

    def _on_proof_failed(self, failure: Failure) -> None:
        if self._watcher is not None:
            _log.failure("internal error while resuming a watcher", failure)
            self._call.fail()

    def _cancel_if_denied(self) -> bool:
        """
        Cancel the watcher if its user has lost read permission, and return whether it
        did.
        """
        service, call = self._service, self._call
        self._permissions_stamp = service.store.accounts.stamp
        # Rebuild the create request for the permission check. A watcher keeps only its
        # key range, because the rest of the request is not counted against the client's
        # memory budget.
        key, end = self.key_range
        request = WatchCreateRequest(key=key, range_end=end or FROM_KEY)
        rejection = service.authorization.recheck_permission(call.caller, request)
        if rejection is None:
            return False
        if rejection is rpc_errors.LOG_IN_AGAIN:
            # A token belongs to the stream, so the client needs a new stream.
            call.stop()
            call.outlet.end(rejection)
            return True
        self.end()
        call.send(
            WatchResponse(
                watch_id=self.watch_id,
                canceled=True,
                cancel_reason=format_like_grpc_go(call.caller.explain(rejection)),
            )
        )
        return True

    @property
    def has_ended(self) -> bool:
        """True if the watcher is no longer registered with the store."""
        return self._watcher is None

    @property
    def is_up_to_date(self) -> bool:
        """True if the client was sent everything up to the store's revision."""
        watcher, store = self._watcher, self._service.store
        return (
            watcher is not None
            and self._encoding is None
            and self not in self._call.waiting
            and watcher.position <= store.revision + 1
            and store.watchers.is_synced(watcher)
        )

    def _send_progress(self) -> None:
        """
        Send a progress notification if the watcher is synced and the client is reading.
        """
        if self.is_up_to_date and not self._call.outlet.is_blocked:
            self._call.send(WatchResponse(watch_id=self.watch_id))

    # The store calls the next three methods. They never raise, so that an internal
    # error ends this client's call instead of stopping the member.

    def on_changes(self, changes: list[bytes], revision: int) -> bool:
        """Send changes to the client, or return False to be paused."""
        outlet = self._call.outlet
        try:
            if (
                self._permissions_stamp is not self._service.store.accounts.stamp
                and self._cancel_if_denied()
            ):
                return True
            if outlet.is_blocked or self._encoding is not None:
                self._call.waiting[self] = None
                self._call.on_watcher_fell_behind()
                return False
            backpressure = self._service.backpressure
            if backpressure.applies_to(self._call.flow):
                backpressure.wait(self._call.flow, self.resume)
                self._call.on_watcher_fell_behind()
                return False
            self._send(changes, revision)
        except Exception:  # noqa: BLE001 -- a bug must not stop the member
            _log.failure("internal error while sending events to a watcher")
            self._call.fail()
        return True

    def on_compacted(self) -> None:
        """Skip the compacted history if that loses no event, or cancel the watcher."""
        try:
            self._skip_compacted_history()
        except Exception:  # noqa: BLE001 -- a bug must not stop the member
            _log.failure("internal error while sending events to a watcher")
            self._call.fail()

    def on_failed(self) -> None:
        """End the call, because the store could not deliver its changes."""
        self._call.fail()

    def _send(self, changes: list[bytes], revision: int) -> None:
        service = self._service
        if self._unwanted and len(changes) <= SHORT_CHANGES:
            changes = [
                change
                for change in changes
                if is_deletion(change) not in self._unwanted
            ]
            if not changes:
                return
        if self._notify is not None:
            service.progress_notifications.reset_idle_time(self._notify)
        events = service.event_cache.encode(changes, previous=self._previous)
        if events is not None:
            service.events_sent += len(changes)
            self._call.outlet.send(self._response_prefix(revision) + events)
            return
        self._call.on_watcher_fell_behind()
        encoding = self._encode_large_changes(changes, revision)
        # Protect the previous values (prev_kv) from compaction now, because a
        # compaction may run before the first encoding step.
        if self._previous:
            pin = service.store.watchers.pin_prev_kv_records(changes[0])
            encoding = pin.protect(encoding)
        service.backpressure.expected_bytes += STEP_BYTES
        self._encoding = service.scheduler.queue_generator(encoding, self._call.flow)
        self._encoding.addCallbacks(self._on_encoded, self._on_encode_failed)

    def _encode_large_changes(
        self, changes: list[bytes], revision: int
    ) -> Generator[None, None, list[Encoded]]:
        """Encode changes that are too large for one reactor iteration, in steps."""
        if self._unwanted:
            changes = yield from _filter_changes(self._unwanted, changes)
            if not changes:
                return []
        self._service.events_sent += len(changes)
        return (
            yield from split_into_responses(
                self._service.event_blocks,
                self._response_prefix,
                revision,
                changes,
                self._service.store.watchers.previous_record
                if self._previous
                else None,
                self._bytes_max,
            )
        )

    def _response_prefix(self, revision: int) -> bytes:
        """Encode the header and watch ID, which precede the events in a response."""
        return self._service.headers.encode_header_field(revision) + self._id_field

    def _on_encoded(self, responses: list[Encoded]) -> None:
        self._service.backpressure.expected_bytes -= STEP_BYTES
        self._encoding = None
        for response in responses:
            self._call.outlet.send(response)
        if self in self._call.waiting and not self._call.outlet.is_blocked:
            del self._call.waiting[self]
            self.resume()

    def _on_encode_failed(self, failure: Failure) -> None:
        self._service.backpressure.expected_bytes -= STEP_BYTES
        if self._watcher is not None:
            _log.failure("internal error while encoding watch events", failure)
            self._call.fail()


class WatcherSet:
    """
    The watchers of one call, and the stream of responses that they share.

    :ivar by_id: the watchers that have not ended.
    :ivar waiting: the watchers that are paused because the client is not reading.
    """

    def __init__(
        self, service: SharedState, outlet: ResponseOutlet, caller: Caller
    ) -> None:
        self.service: Final = service
        self.outlet: Final = outlet
        self.caller: Final = caller
        self.flow: Final = service.scheduler.current_flow
        self.by_id: Final[dict[int, OpenWatcher]] = {}
        self.waiting: dict[OpenWatcher, None] = {}
        self._address = caller.client.address
        self._memory = service.ledger.reserve(self.flow, self._end_call_to_free_memory)
        self._cancelled_at = float("-inf")
        self._owes_progress = False
        # A progress request is answered only once every watcher is up to date. These
        # are the watchers left to check; if the list is empty, the check starts over.
        self._unconfirmed: list[OpenWatcher] = []

    def reserve(self) -> bool:
        """Count the next watcher against ``watchers-max``, or return False if full."""
        return self.service.limit.acquire(self._address, self.flow.principal)

    def add(
        self, watch_id: int, request: WatchCreateRequest, key_range: Interval
    ) -> None:
        """Announce and start the watcher that :meth:`reserve` has counted."""
        watcher = OpenWatcher(self, watch_id, request, key_range)
        self.send(WatchResponse(watch_id=watch_id, created=True))
        position = request.start_revision or self.service.store.revision + 1
        self.by_id[watch_id] = watcher
        self.flow.watchers += 1
        self._memory.resize(self._memory.size + _estimate_watcher_bytes(key_range))
        if self._unconfirmed:
            self._unconfirmed.append(watcher)
        watcher.start(position)

    def remove(self, watcher: OpenWatcher) -> None:
        """Remove a watcher that has ended from this call."""
        del self.by_id[watcher.watch_id]
        self.waiting.pop(watcher, None)
        self._cancelled_at = self.service.clock.seconds()
        self.service.limit.release(self._address, watcher.principal)
        if not self.service.limit.count:
            self.service.event_blocks.clear()
        self.flow.watchers -= 1
        # The call's reserved memory is already 0 if it was canceled to free memory, so
        # do not let the amount go negative.
        self._memory.resize(
            max(self._memory.size - _estimate_watcher_bytes(watcher.key_range), 0)
        )

    def resume(self) -> None:
        """Resume the paused watchers, now that the client is reading again."""
        waiting, self.waiting = list(self.waiting), {}
        self._resume_watcher_batch(waiting)
        if self._owes_progress:
            self._owes_progress = False
            self.service.progress_requests.add(self.send_progress)

    def _resume_watcher_batch(self, waiting: list[OpenWatcher]) -> None:
        """Resume one batch of watchers, and schedule the rest for later."""
        batch = waiting[-WATCHER_BATCH_MAX:]
        del waiting[-WATCHER_BATCH_MAX:]
        for watcher in batch:
            watcher.resume()
        if waiting:
            self.service.scheduler.queue_task(
                partial(self._resume_watcher_batch, waiting), self.flow
            )

    def stop(self) -> None:
        """Cancel all of the call's watchers, in batches."""
        self.service.progress_requests.discard(self.send_progress)
        for watcher in list(islice(self.by_id.values(), WATCHER_BATCH_MAX)):
            watcher.end()
        if self.by_id:
            self.service.scheduler.queue_task(self.stop, self.flow)
        else:
            self._memory.close()

    def _end_call_to_free_memory(self, _is_shed: bool) -> None:
        self.stop()
        self.outlet.end(SHED_STREAM_ERROR)

    def send_progress(self, checks_max: int) -> int:
        """
        Respond to a progress request once all of this call's watchers are synced.

        The response promises the client that it has received every event up to the
        revision in the header.

        :returns: the work done, as a number of watchers checked.
        """
        service = self.service
        if self.outlet.is_blocked:  # the client is not reading, so respond later
            self._owes_progress = True
            return 1
        if service.clock.seconds() - self._cancelled_at < PROGRESS_SECONDS:
            service.progress_requests.add(self.send_progress)
            return 1
        unconfirmed = self._unconfirmed = self._unconfirmed or list(self.by_id.values())
        checks = 1
        while unconfirmed and checks <= checks_max:
            checks += 1
            if not (unconfirmed[-1].has_ended or unconfirmed[-1].is_up_to_date):
                break
            unconfirmed.pop()
        if not unconfirmed and self.by_id:
            any_one = next(iter(self.by_id.values()))
            if not any_one.is_up_to_date:
                unconfirmed.append(any_one)
        if unconfirmed:
            service.progress_requests.add(self.send_progress)
        else:
            self.send(WatchResponse(watch_id=NO_WATCHER))
        return checks

    def on_watcher_fell_behind(self) -> None:
        """
        Recheck all watchers for the pending progress request, since one may now lag.
        """
        self._unconfirmed = []

    def fail(self) -> None:
        """
        End the call after an internal error. Never raises, even if the error recurs.
        """
        try:
            self.stop()
            self.outlet.end(rpc_errors.INTERNAL_ERROR)
        except Exception:  # noqa: BLE001 -- a bug must not stop the member
            _log.failure("internal error while closing a watch")

    def send(self, response: WatchResponse, revision: int = -1) -> None:
        """
        Send a response without events.

        :param revision: the revision for the header, or -1 for the store's current
            revision.
        """
        service = self.service
        revision = service.store.revision if revision < 0 else revision
        self.outlet.send(service.headers.encode(revision, response))


def _estimate_watcher_bytes(key_range: Interval) -> int:
    start, end = key_range
    return WATCHER_BYTES + len(start) + len(end or b"")


def _filter_changes(
    unwanted: frozenset[bool], changes: list[bytes]
) -> Generator[None, None, list[bytes]]:
    """Apply a watcher's filters. If nothing is removed, return the same shared list."""
    wanted: list[bytes] = []
    for at in range(0, len(changes), SHORT_CHANGES):
        batch = changes[at : at + SHORT_CHANGES]
        wanted += [change for change in batch if is_deletion(change) not in unwanted]
        yield
    return wanted if len(wanted) < len(changes) else changes


def format_like_grpc_go(rejection: Rejection) -> str:
    """Format an error as Go's gRPC library does, because clients match on that text."""
    words = Status(rejection.status).name.split("_")
    code = "".join([word.capitalize() for word in words])
    return f"rpc error: code = {code} desc = {rejection.text}"
