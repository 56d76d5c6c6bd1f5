"""An in-process client for this member's own services, used by locks and elections."""

from collections import deque
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.frontend.v3.calls import Caller, Encoded, RequestStream, Rpcs, join_chunks
from kvd.frontend.v3.long_responses import LongResponses
from kvd.net.admission.control import SHED
from kvd.net.admission.scheduler import Scheduler
from kvd.store.mvcc.rpc_errors import (
    REQUEST_TOO_LARGE,
    STOPPED,
    Rejection,
    RequestRejected,
    Status,
)
from kvd.store.protobuf import messages as pb

# The memory of a paused Lock or Election call. Its name and value are copied into the
# keys, comparisons and ranges of the requests that it makes.
_COROUTINE_BYTES: Final = 4 << 10
_REQUEST_COPIES: Final = 5
# Not RESOURCE_EXHAUSTED, because the call may already have written a key.
_SHED: Final = Rejection(Status.UNKNOWN, SHED)


class KeyClaim:
    """
    What this member's concurrent calls with the same name and lease know of their key.

    A client's retry can overtake the cancellation of its first attempt. If that then
    deleted the key, two clients could hold the lock.

    :ivar granted_revision: the key's newest create revision for which a wait succeeded.
    :ivar abandoned_revision: the same for a wait that failed.
    :ivar caller: the credentials with which an abandoned key is deleted.
    """

    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self.calls = 0
        self.granted_revision = 0
        self.abandoned_revision = 0


class ServiceClient:
    """
    Calls this member's services on behalf of the client whose call is being served.

    As in etcd, errors keep their message but get the status UNKNOWN.

    :param rpcs: the RPC table, including KV, Lease and Watch. It may be filled in
        later.
    :param request_bytes_max: the ``max-request-bytes`` option.
    :ivar claims: the queue keys of the Lock and Campaign calls in progress.
    """

    def __init__(
        self,
        rpcs: Rpcs,
        scheduler: Scheduler,
        responses: LongResponses,
        request_bytes_max: int,
    ) -> None:
        self._rpcs: Final = rpcs
        self._scheduler: Final = scheduler
        self._responses: Final = responses
        self._request_bytes_max: Final = request_bytes_max
        self.claims: Final[dict[bytes, KeyClaim]] = {}

    def run[R](self, request: pb.Message, call: Coroutine[Any, Any, R]) -> Deferred[R]:
        """
        Run a coroutine that serves a request, within its client's memory budget.

        :raises RequestRejected: via the Deferred, if it is canceled to free memory.
        """
        size = _COROUTINE_BYTES + _REQUEST_COPIES * request.ByteSize()
        return self._responses.reserve_or_abort(
            size, Deferred.fromCoroutine(call), _SHED
        )

    def check_write_size(self, size: int) -> None:
        """
        Check the size of a write, in bytes, before spending time on building it.

        :raises RequestRejected: the KV service would reject the write as too large.
        """
        if size > self._request_bytes_max:
            raise _with_unknown_status(REQUEST_TOO_LARGE)

    def range(
        self, caller: Caller, request: pb.RangeRequest
    ) -> Deferred[pb.RangeResponse]:
        """Read a range of keys through the KV service."""
        return self._call("KV/Range", caller, request, pb.RangeResponse)

    def delete(
        self, caller: Caller, request: pb.DeleteRangeRequest
    ) -> Deferred[pb.DeleteRangeResponse]:
        """Delete a range of keys through the KV service."""
        return self._call("KV/DeleteRange", caller, request, pb.DeleteRangeResponse)

    def txn(self, caller: Caller, request: pb.TxnRequest) -> Deferred[pb.TxnResponse]:
        """Execute a transaction through the KV service."""
        return self._call("KV/Txn", caller, request, pb.TxnResponse)

    async def grant_lease(self, caller: Caller, ttl: int) -> int:
        """Grant a lease with a TTL in seconds, and return its ID."""
        request = pb.LeaseGrantRequest(TTL=ttl)
        kind = pb.LeaseGrantResponse
        return (await self._call("Lease/LeaseGrant", caller, request, kind)).ID

    def watch(self, caller: Caller, request: pb.WatchCreateRequest) -> WatchEvents:
        """
        Start a watch, and return its events.

        :raises RequestRejected: the watch could not be opened.
        """
        rpc = self._rpcs["/etcdserverpb.Watch/Watch"]
        assert rpc.open is not None  # noqa: S101 -- Watch is a streaming method
        events = WatchEvents(self._scheduler)
        try:
            events.create_watcher(rpc.open(caller, events), request)
        except RequestRejected as rejected:
            raise _with_unknown_status(rejected.rejection) from rejected
        return events

    def _call[T: pb.Message](
        self, method: str, caller: Caller, request: pb.Message, kind: type[T]
    ) -> Deferred[T]:
        # A coroutine would keep the request in memory until the response arrives.
        response = self._rpcs[f"/etcdserverpb.{method}"].invoke(caller, request)
        return response.addCallbacks(
            lambda encoded: kind.FromString(join_chunks(encoded)), _replace_status
        )


class WatchEvents:
    """
    Receives the responses of an in-process watch call, and queues their events.

    A waiting coroutine resumes in a queued task of the client that created the watch,
    because the store may still be notifying other watchers.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler: Final = scheduler
        self._flow: Final = scheduler.current_flow
        self._requests: RequestStream | None = None
        self._events: deque[pb.Event | None] = deque()
        self._rejection: Rejection | None = None
        self._waiting: Deferred[None] | None = None

    def create_watcher(
        self, requests: RequestStream, request: pb.WatchCreateRequest
    ) -> None:
        """Send the request that creates the watcher."""
        self._requests = requests
        requests.on_request(pb.WatchRequest(create_request=request))

    async def next_event(self) -> pb.Event | None:
        """
        Wait for the next event, or return None if the watch's revision was compacted.

        :raises RequestRejected: the watch has ended.
        """
        while not self._events:
            if self._rejection is not None:
                raise _with_unknown_status(self._rejection)
            if self._requests is not None:
                self._requests.resume()
            if not self._events:
                self._waiting = Deferred()
                await self._waiting
        return self._events.popleft()

    def close(self) -> None:
        """End the watch."""
        requests, self._requests = self._requests, None
        if requests is not None:
            requests.stop()

    # -- ResponseOutlet ----------------------------------------------------------------

    @property
    def is_blocked(self) -> bool:
        """Whether received events are still waiting to be consumed."""
        return bool(self._events)

    def send(self, response: Encoded) -> None:
        """Receive a watch response, and queue its events for the consumer."""
        message = pb.WatchResponse.FromString(join_chunks(response))
        self._events += message.events
        if message.compact_revision:
            self._events.append(None)
        elif message.canceled:
            self._rejection = Rejection(Status.UNKNOWN, message.cancel_reason)
        self._wake_consumer()

    def end(self, rejection: Rejection | None = None) -> None:
        """Record why the watch ended, and wake the consumer."""
        self._requests = None
        self._rejection = rejection or STOPPED
        self._wake_consumer()

    def _wake_consumer(self) -> None:
        if self._events or self._rejection is not None:
            waiting, self._waiting = self._waiting, None
            if waiting is not None:
                wake = partial(_fire_unless_canceled, waiting)
                self._scheduler.queue_task(wake, self._flow)


def _fire_unless_canceled(waiting: Deferred[None]) -> None:
    # A Deferred that was canceled has already fired, and must not fire again.
    if not waiting.called:
        waiting.callback(None)


def _replace_status(failure: Failure) -> Failure:
    if isinstance(failure.value, RequestRejected):
        raise _with_unknown_status(failure.value.rejection)
    return failure


def _with_unknown_status(rejection: Rejection) -> RequestRejected:
    return RequestRejected(rejection._replace(status=Status.UNKNOWN))
