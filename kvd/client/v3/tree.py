"""Adapts the v3 client to the v2-style key interface that the recipes use."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from kvd.client.errors import Attempt, CompareFailed, KeysError, NoResponse
from kvd.client.retries import Retries
from kvd.client.timeouts import Timeouts
from kvd.client.v2.errors import KeyExists, KeyNotFound
from kvd.client.v2.values import Event, LastEventOfTransaction, Node, Response
from kvd.client.v2.watch import Change as TreeChange
from kvd.client.v2.watch import Relisted as TreeRelisted
from kvd.client.v3.errors import LeaseNotFound
from kvd.client.v3.gateway import GatewayClient
from kvd.client.v3.lease import grant, keep_alive, new_lease_id, revoke
from kvd.client.v3.messages import (
    Compare,
    Delete,
    Get,
    Keys,
    KeyValue,
    Listing,
    Operation,
    Put,
    TxnResult,
    absent,
    prefix,
)
from kvd.client.v3.watch import Change, Relisted, Watch


class _V3ClientLike(Protocol):
    """
    The v3 client methods that this adapter uses, declared to avoid an import cycle.
    """

    @property
    def clock(self) -> IReactorTime: ...

    @property
    def retries(self) -> Retries: ...

    @property
    def timeouts(self) -> Timeouts: ...

    @property
    def endpoints(self) -> Sequence[str]: ...

    def for_renewal(self, ttl: int, queue: str = ...) -> _V3ClientLike: ...

    def range(self, keys: Keys) -> Deferred[Listing]: ...

    def put(self, key: str, value: str, *, ttl: int | None) -> Deferred[int]: ...

    def delete(self, keys: Keys) -> Deferred[int]: ...

    def watch(self, keys: Keys, *, after: int | None) -> Watch: ...

    def txn(
        self,
        *,
        when: Sequence[Compare],
        then: Sequence[Operation],
        otherwise: Sequence[Operation],
        idempotent: bool,
    ) -> Deferred[TxnResult]: ...


@attrs.define(eq=False, repr=False)
class V2StyleAdapter:
    """
    A v2-style view of v3 keys, with one lease for the keys that have a TTL.

    The methods have the same names, results and errors as those of the v2 client, which
    documents them. A write with a lease is safe to retry, because the key's lease
    identifies the writer.
    """

    _client: _V3ClientLike
    _gateway: GatewayClient
    _lease_id: int = attrs.field(factory=new_lease_id, init=False)
    _has_lease: bool = attrs.field(default=False, init=False)

    @property
    def tree(self) -> V2StyleAdapter:
        """A new v2-style adapter for the same client, with its own lease."""
        return V2StyleAdapter(self._client, self._gateway)

    @property
    def lease_name(self) -> str:
        """
        The ID of this adapter's lease in hexadecimal.

        Locks name their key after it, as etcd's Go client does.
        """
        return f"{self._lease_id:x}"

    @property
    def clock(self) -> IReactorTime:
        return self._client.clock

    @property
    def retries(self) -> Retries:
        return self._client.retries

    @property
    def timeouts(self) -> Timeouts:
        return self._client.timeouts

    def for_renewal(self, ttl: int) -> V2StyleAdapter:  # noqa: ARG002
        """Return this adapter, which already bounds all requests that have a TTL."""
        return self

    async def get(
        self, key: str, *, recursive: bool = False, quorum: bool = False
    ) -> Response:
        # Ignore ``recursive`` and ``quorum``: every read through this adapter is
        # recursive and linearizable.
        del recursive, quorum
        listing = await self._client.range(_key_range(key))
        node = _to_v2_key_or_directory(key, listing.kvs)
        if node is None:
            raise _make_v2_error(KeyNotFound, key, listing.revision)
        return _to_v2_response(node, listing.revision)

    async def create(self, key: str, value: str, *, ttl: int | None = None) -> Response:
        return await self._put_with_optional_lease(
            absent(key), key, value, ttl, KeyExists
        )

    async def create_in_order(
        self, directory: str, value: str, *, ttl: int | None = None
    ) -> Response:
        """
        Emulate a v2 in-order key by creating a key with a unique name in a directory.

        The name is random, so callers must order such keys by their create revision.
        """
        name = self.lease_name if ttl else f"{new_lease_id():x}"
        return await self.create(f"{directory}/{name}", value, ttl=ttl)

    async def append(self, directory: str, value: str, ttl: int | None) -> int:
        """Create a key with a unique name that is not renewed. Return its revision."""
        return await self._client.put(f"{directory}/{new_lease_id():x}", value, ttl=ttl)

    async def compare_and_swap(
        self,
        key: str,
        value: str,
        *,
        prev_value: str | None = None,
        prev_index: int | None = None,
        ttl: int | None = None,
    ) -> Response:
        condition = _condition(key, prev_value, prev_index)
        return await self._put_with_optional_lease(
            condition, key, value, ttl, CompareFailed
        )

    async def refresh(
        self, key: str, ttl: int, *, prev_value: str, prev_index: int
    ) -> Response:
        """
        Emulate a v2 TTL refresh: renew the lease, and check that the key still has it.

        The check is needed because the lease stays alive even if another client deletes
        or overwrites the key.
        """
        # The previous value and index need not be compared, because the key's lease
        # identifies its owner.
        del prev_value, prev_index
        is_alive = await keep_alive(self._gateway, self._lease_id, ttl)
        listing = await self._client.for_renewal(ttl).range(key)
        if not is_alive or [record.lease for record in listing.kvs] != [self._lease_id]:
            raise _make_v2_error(KeyNotFound, key, listing.revision)
        return _to_v2_response(_to_v2_node(listing.kvs[0]), listing.revision)

    async def compare_and_delete(
        self, key: str, *, prev_value: str | None = None, prev_index: int | None = None
    ) -> Response:
        """
        Delete a key if it matches the condition.

        A key with a lease is deleted by revoking the lease, so that a delayed write
        cannot recreate it.
        """
        if self._has_lease:
            await self._revoke_lease()
            return _to_v2_response(Node(key))
        condition = _condition(key, prev_value, prev_index)
        return await self._conditional_write(condition, Delete(key), CompareFailed)

    async def delete(self, key: str) -> Response:
        if not await self._client.delete(key):
            raise _make_v2_error(KeyNotFound, key)
        return _to_v2_response(Node(key))

    def watch(
        self, key: str, *, recursive: bool = False, after_index: int | None = None
    ) -> V2StyleWatch:
        # Ignore ``recursive``, because a v3 prefix watch always includes all
        # descendants.
        del recursive
        return V2StyleWatch(
            self._client.watch(_key_range(key), after=after_index), key, self._gateway
        )

    async def _put_with_optional_lease(
        self,
        condition: Compare,
        key: str,
        value: str,
        ttl: int | None,
        error_class: type[KeysError],
    ) -> Response:
        if not ttl:
            return await self._conditional_write(
                condition, Put(key, value), error_class
            )
        # If an earlier attempt was granted a lease, that lease may be about to expire,
        # so renew it first.
        if not (
            self._has_lease and await keep_alive(self._gateway, self._lease_id, ttl)
        ):
            self._has_lease = True
            await grant(self._gateway, self._lease_id, ttl)
        put = Put(key, value, lease=self._lease_id)
        try:
            return await self._conditional_write(condition, put, error_class, ttl)
        except LeaseNotFound:
            late = Attempt(
                self._client.endpoints[0], "the lease expired before the write arrived"
            )
            raise NoResponse([late]) from None
        except KeysError:
            # The write was rejected, so the lease has no key and is not needed.
            await self._revoke_lease()
            raise

    async def _revoke_lease(self) -> None:
        with suppress(LeaseNotFound):
            await revoke(self._gateway, self._lease_id)
        self._has_lease = False

    async def _conditional_write(
        self,
        condition: Compare,
        operation: Put | Delete,
        error_class: type[KeysError],
        ttl: int = 0,
    ) -> Response:
        """
        Put or delete a key if a condition holds.

        A put with a lease also succeeds if the key already has that lease, which means
        that an earlier attempt was applied.
        """
        key = str(condition.keys)
        lease_id = operation.lease if isinstance(operation, Put) else None
        client = self._client.for_renewal(ttl, queue="lease") if ttl else self._client
        done = await client.txn(
            when=[condition],
            then=[operation, Get(key)],
            otherwise=[Get(key)],
            idempotent=lease_id is not None,
        )
        kvs = done.results[-1].kvs
        if not done.succeeded and (not kvs or kvs[0].lease != lease_id):
            raise _make_v2_error(
                error_class if kvs else KeyNotFound, key, done.revision
            )
        return _to_v2_response(_to_v2_node(kvs[0]) if kvs else Node(key), done.revision)


@attrs.define(eq=False, repr=False)
class V2StyleWatch:
    """Presents a v3 watch as v2 events, with one event for each revision."""

    _watch: Watch
    _key: str
    _gateway: GatewayClient

    @property
    def index(self) -> int | None:
        return self._watch.revision

    @property
    def current_seconds(self) -> float | None:
        return self._watch.current_seconds

    @property
    def is_stale(self) -> bool:
        return self._watch.is_stale

    def assume_start_index_reached(self) -> None:
        self._gateway.record_seen_revision(self.index or 0)

    def next(self) -> Deferred[TreeChange]:
        return self._watch.next().addCallback(self._to_v2_change)

    def close(self) -> None:
        self._watch.close()

    def _to_v2_change(self, change: Change) -> TreeChange:
        if isinstance(change, Relisted):
            node = _to_v2_key_or_directory(self._key, change.kvs)
            return TreeRelisted(node, change.revision, change.unwatched_seconds)
        *earlier, last = (
            Event("delete" if event.removed else "update", _to_v2_node(event.kv))
            for event in change.events
        )
        if not earlier:
            return last
        return LastEventOfTransaction(last.action, last.node, earlier=tuple(earlier))


def _condition(key: str, prev_value: str | None, prev_index: int | None) -> Compare:
    if prev_index is None:
        return Compare(key, "value", "=", prev_value or "")
    return Compare(key, "mod_revision", "=", prev_index)


def _to_v2_node(kv: KeyValue) -> Node:
    return Node(
        # Preserve non-UTF-8 bytes, because a lock may have to watch this exact key.
        kv.key.decode(errors="surrogateescape"),
        kv.text,
        # A lease's remaining time is unknown, so the key may expire at any moment.
        ttl=0 if kv.lease else None,
        modified_index=kv.mod_revision,
        created_index=kv.create_revision,
    )


def _key_range(key: str) -> Keys:
    return prefix(key) if key.endswith("/") else key


def _to_v2_key_or_directory(key: str, kvs: Sequence[KeyValue]) -> Node | None:
    """Convert v3 keys to a v2 key or directory node. Return None if there are none."""
    nodes = tuple(map(_to_v2_node, kvs))
    if nodes and key.endswith("/"):
        return Node(key, dir=True, nodes=nodes)
    return nodes[0] if nodes else None


def _to_v2_response(node: Node, index: int = 0) -> Response:
    return Response(Event("get", node), False, index, 0, 0, "", "")


def _make_v2_error(kind: type[KeysError], key: str, index: int = 0) -> KeysError:
    return kind(kind.CODE, "refused", key, index)
