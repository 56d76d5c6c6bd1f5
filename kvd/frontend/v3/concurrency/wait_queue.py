"""
The wait queue behind locks and elections: keys under a prefix, in creation order.

The first key holds the lock or is the leader. Each key is attached to a lease, so it is
deleted when its client disappears. Clients that implement etcd's lock recipe themselves
share the same queue.
"""

from contextlib import closing
from typing import Final, NamedTuple

from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.concurrency.service_client import KeyClaim, ServiceClient
from kvd.store.mvcc.rpc_errors import LOCK_SESSION_EXPIRED, RequestRejected
from kvd.store.protobuf import messages as pb

LEASE_SECONDS: Final = 60
"""TTL of the lease that is granted to a client that supplies none."""

# The number of copies of a queue's name in the transaction that joins the queue.
_NAMES_IN_JOIN: Final = 7

_log: Final = Logger(__name__)


class QueueEntry(NamedTuple):
    """
    A client's entry in a lock or election queue.

    :ivar revision: the revision at which the key was created.
    :ivar header: the header of the response that created or found the key.
    :ivar is_first: whether the entry was at the front of the queue at that time.
    """

    key: bytes
    revision: int
    lease: int
    value: bytes
    header: pb.ResponseHeader
    is_first: bool


class WaitQueue:
    """One call's view of the queue for a named lock or election. It must be closed."""

    def __init__(self, client: ServiceClient, caller: Caller, name: bytes) -> None:
        self._client: Final = client
        self._key = b""
        self._caller: Final = caller
        self._name: Final = name

    async def join(self, *, lease: int, value: bytes) -> QueueEntry:
        """Join the end of the queue, or return the lease's existing entry."""
        self._client.check_write_size(_NAMES_IN_JOIN * len(self._name) + len(value))
        lease = lease or await self._client.grant_lease(self._caller, LEASE_SECONDS)
        self._key = key = b"%b/%x" % (self._name, lease)
        self._client.claims.setdefault(key, KeyClaim(self._caller)).calls += 1
        response = await self._client.txn(
            self._caller, self._join_request(key, lease, value)
        )
        revision = response.header.revision
        if not response.succeeded:
            own = response.responses[0].response_range.kvs[0]
            revision, value = own.create_revision, own.value
        owner = response.responses[1].response_range.kvs[0]
        is_first = owner.create_revision == revision
        # Copy the header, which would otherwise keep the whole response in memory.
        header = pb.ResponseHeader()
        header.CopyFrom(response.header)
        return QueueEntry(key, revision, lease, value, header, is_first)

    def _join_request(self, key: bytes, lease: int, value: bytes) -> pb.TxnRequest:
        """Build the transaction of :meth:`join`, which must not keep its parts."""
        put = pb.PutRequest(key=key, value=value, lease=lease)
        first = pb.RequestOp(request_range=first_key_request(self._name))
        first.request_range.keys_only = True
        return pb.TxnRequest(
            compare=[compare_create_revision(key, 0)],
            success=[pb.RequestOp(request_put=put), first],
            failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key)), first],
        )

    async def wait(self, entry: QueueEntry) -> pb.ResponseHeader:
        """
        Wait until an entry is first in the queue.

        :raises RequestRejected: the entry's key was deleted because its lease ended.
        """
        claim = self._client.claims[entry.key]
        try:
            header = await self._wait_until_first(entry)
        except Exception:
            if entry.revision >= claim.abandoned_revision:
                claim.abandoned_revision, claim.caller = entry.revision, self._caller
            raise
        claim.granted_revision = max(claim.granted_revision, entry.revision)
        return header

    def close(self) -> None:
        """End the call. The last one that shares an abandoned key deletes it."""
        claim = self._client.claims.get(self._key)
        if claim is None:
            return
        claim.calls -= 1
        if claim.calls:
            return
        del self._client.claims[self._key]
        if claim.abandoned_revision > claim.granted_revision:
            request = leave_request(self._key, claim.abandoned_revision)
            self._client.txn(claim.caller, request).addErrback(_on_leave_failed)

    async def _wait_until_first(self, entry: QueueEntry) -> pb.ResponseHeader:
        if entry.is_first:
            return entry.header
        while (before := await self._watch_request_for_predecessor(entry)) is not None:
            with closing(self._client.watch(self._caller, before)) as events:
                await events.next_event()
        found = await self._client.range(self._caller, pb.RangeRequest(key=entry.key))
        if not found.kvs or found.kvs[0].create_revision != entry.revision:
            raise RequestRejected(LOCK_SESSION_EXPIRED)
        return found.header

    async def _watch_request_for_predecessor(
        self, entry: QueueEntry
    ) -> pb.WatchCreateRequest | None:
        """
        Build a watch request for the deletion of the key ahead of this one in the
        queue.

        Return None if no key is ahead of it.
        """
        request = first_key_request(self._name)
        request.sort_order = pb.RangeRequest.DESCEND
        request.max_create_revision = entry.revision - 1
        request.keys_only = True
        found = await self._client.range(self._caller, request)
        if not found.kvs:
            return None
        return pb.WatchCreateRequest(
            key=found.kvs[0].key,
            start_revision=found.header.revision + 1,
            filters=[pb.WatchCreateRequest.NOPUT],
        )


def leave_request(key: bytes, revision: int) -> pb.TxnRequest:
    """Build the transaction that deletes a key if it has the given create revision."""
    return pb.TxnRequest(
        compare=[compare_create_revision(key, revision)],
        success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))],
    )


def compare_create_revision(key: bytes, revision: int) -> pb.Compare:
    """
    Build a comparison of a key's create revision, where 0 means the key does not exist.
    """
    return pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=revision)


def first_key_request(name: bytes) -> pb.RangeRequest:
    """Build the range request for the first key in a queue."""
    return pb.RangeRequest(
        key=name + b"/",
        range_end=queue_range_end(name),
        sort_target=pb.RangeRequest.CREATE,
        sort_order=pb.RangeRequest.ASCEND,
        limit=1,
    )


def queue_range_end(name: bytes) -> bytes:
    """Return the exclusive end of the key range of a queue."""
    return name + b"0"  # ``0`` is the byte that follows ``/``


def _on_leave_failed(failure: Failure) -> None:
    """
    Ignore an RPC error while deleting a queue key, since its lease will remove it.
    """
    if not isinstance(failure.value, RequestRejected):
        _log.failure(
            "internal error while deleting the key of a canceled lock or campaign "
            "request",
            failure,
        )
