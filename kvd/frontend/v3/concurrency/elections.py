"""The v3 Election service, which provides leader election for clients."""

from contextlib import closing
from typing import Final

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvd.frontend.v3.calls import (
    Caller,
    Encoded,
    RequestStream,
    ResponseOutlet,
)
from kvd.frontend.v3.concurrency.service_client import ServiceClient
from kvd.frontend.v3.concurrency.wait_queue import (
    WaitQueue,
    compare_create_revision,
    first_key_request,
    leave_request,
    queue_range_end,
)
from kvd.frontend.v3.failures import translate_failure
from kvd.frontend.v3.kv.responses import (
    SHORT_BYTES,
    record_response,
)
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb


class Elections:
    """Implements the v3 Election service."""

    def __init__(self, client: ServiceClient, store: V3) -> None:
        self._store: Final = store
        self._client: Final = client

    def observe(self, caller: Caller, outlet: ResponseOutlet) -> RequestStream:
        return _ObserveStream(self._client, self._store, caller, outlet)

    async def campaign(self, caller: Caller, request: pb.CampaignRequest) -> Encoded:
        """Join an election, and respond once the client has become its leader."""
        return await self._client.run(request, self._campaign(caller, request))

    async def _campaign(self, caller: Caller, request: pb.CampaignRequest) -> Encoded:
        with closing(WaitQueue(self._client, caller, request.name)) as queue:
            entry = await queue.join(lease=request.lease, value=request.value)
            leader = pb.LeaderKey(
                name=request.name, key=entry.key, rev=entry.revision, lease=entry.lease
            )
            if entry.value != request.value:
                await self._put_candidate_value(caller, leader, request.value)
            header = await queue.wait(entry)
        return pb.CampaignResponse(header=header, leader=leader).SerializeToString()

    async def proclaim(self, caller: Caller, request: pb.ProclaimRequest) -> Encoded:
        leader = _require_leader_key(request)
        header = await self._put_candidate_value(caller, leader, request.value)
        return pb.ProclaimResponse(header=header).SerializeToString()

    async def _put_candidate_value(
        self, caller: Caller, leader: pb.LeaderKey, value: bytes
    ) -> pb.ResponseHeader:
        """
        Update a candidate's value.

        :raises RequestRejected: the candidate's key no longer exists.
        """
        self._client.check_write_size(2 * len(leader.key) + len(value))
        put = pb.PutRequest(key=leader.key, value=value, lease=leader.lease)
        is_leader = compare_create_revision(leader.key, leader.rev)
        txn = pb.TxnRequest(
            compare=[is_leader], success=[pb.RequestOp(request_put=put)]
        )
        response = await self._client.txn(caller, txn)
        if not response.succeeded:
            raise RequestRejected(rpc_errors.ELECTION_NOT_LEADER)
        return response.header

    async def leader(self, caller: Caller, request: pb.LeaderRequest) -> Encoded:
        found = await self._client.range(caller, first_key_request(request.name))
        if not found.kvs:
            raise RequestRejected(rpc_errors.ELECTION_NO_LEADER)
        return _leader_response(self._store, found.header, found.kvs[0])

    async def resign(self, caller: Caller, request: pb.ResignRequest) -> Encoded:
        leader = _require_leader_key(request)
        response = await self._client.txn(caller, leave_request(leader.key, leader.rev))
        return pb.ResignResponse(header=response.header).SerializeToString()


def _require_leader_key(request: pb.ProclaimRequest | pb.ResignRequest) -> pb.LeaderKey:
    """
    Return the leader key of an election request.

    :raises RequestRejected: the request has no leader key.
    """
    if not request.HasField("leader"):
        raise RequestRejected(rpc_errors.ELECTION_NO_KEY)
    return request.leader


def _leader_response(
    store: V3, header: pb.ResponseHeader, record: pb.KeyValue
) -> Encoded:
    """Encode a LeaderResponse. A large, current record is shared with the store."""
    if record.ByteSize() > SHORT_BYTES:
        found = store.reader.evaluate_small_range(pb.RangeRequest(key=record.key))
        if found is not None and found.records == [record.SerializeToString()]:
            prefix = pb.LeaderResponse(header=header).SerializeToString()
            return record_response(prefix, found.records[0])
    return pb.LeaderResponse(header=header, kv=record).SerializeToString()


@attrs.define(eq=False, slots=False)
class _ObserveStream:
    """
    Streams an election's current leader, and each change of the leader or its value.
    """

    _client: ServiceClient
    _store: V3
    _caller: Caller
    _outlet: ResponseOutlet

    def __attrs_post_init__(self) -> None:
        self._is_stopped = False
        self._running: Deferred[None] | None = None
        self._unblocked: Deferred[None] | None = None

    # -- RequestStream -----------------------------------------------------------------

    def on_request(self, request: pb.LeaderRequest) -> Deferred[None] | None:
        self._running = self._client.run(request, self._stream_leaders(request.name))
        self._running.addErrback(self._on_failure)
        return None

    def on_half_close(self) -> None: ...

    def resume(self) -> None:
        unblocked, self._unblocked = self._unblocked, None
        if unblocked is not None:
            unblocked.callback(None)

    def stop(self) -> None:
        self._is_stopped = True
        running, self._running = self._running, None
        if running is not None:
            running.cancel()

    # -- Following the leader ----------------------------------------------------------

    async def _stream_leaders(self, name: bytes) -> None:
        while True:
            header, key = await self._send_current_leader(name)
            await self._wait_until_client_reads()
            after = header.revision + 1
            if key:
                await self._send_leader_updates(header, key, after)
            else:
                await self._await_candidate(name, after)

    async def _send_current_leader(
        self, name: bytes
    ) -> tuple[pb.ResponseHeader, bytes]:
        """
        Send the current leader, and return its key, which is empty if there is none.
        """
        found = await self._client.range(self._caller, first_key_request(name))
        header = pb.ResponseHeader()
        # Copy the header, because a reference to it would keep the whole range response
        # in memory.
        header.CopyFrom(found.header)
        if not found.kvs:
            return header, b""
        self._send_leader(header, found.kvs[0])
        return header, found.kvs[0].key

    async def _send_leader_updates(
        self, header: pb.ResponseHeader, key: bytes, after: int
    ) -> None:
        """Send each new value of the leader's key until the key is deleted."""
        watch = pb.WatchCreateRequest(key=key, start_revision=after)
        with closing(self._client.watch(self._caller, watch)) as events:
            while (event := await events.next_event()) is not None:
                if event.type == event.DELETE:
                    return
                header.revision = event.kv.mod_revision
                self._send_leader(header, event.kv)
                del event  # don't retain the event while waiting for a slow client
                await self._wait_until_client_reads()

    async def _await_candidate(self, name: bytes, after: int) -> None:
        watch = pb.WatchCreateRequest(
            key=name + b"/",
            range_end=queue_range_end(name),
            start_revision=after,
            filters=[pb.WatchCreateRequest.NODELETE],
        )
        with closing(self._client.watch(self._caller, watch)) as events:
            await events.next_event()

    def _send_leader(self, header: pb.ResponseHeader, record: pb.KeyValue) -> None:
        self._outlet.send(_leader_response(self._store, header, record))

    async def _wait_until_client_reads(self) -> None:
        """Wait until the client can accept more responses."""
        if self._is_stopped:
            # Sending has ended the call, and a running coroutine cannot be canceled.
            raise CancelledError
        if self._outlet.is_blocked:
            self._unblocked = Deferred()
            await self._unblocked

    def _on_failure(self, failure: Failure) -> None:
        # A canceled read of another service fails with an RPC error.
        is_canceled = isinstance(failure.value, CancelledError | RequestRejected)
        if self._is_stopped and is_canceled:
            return
        self._running = None
        self._outlet.end(translate_failure(failure, "observing an election"))
