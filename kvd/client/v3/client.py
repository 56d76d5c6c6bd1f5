"""The client of a cluster's v3 API."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any, TypeVar

import attrs
from twisted.internet.defer import Deferred

from kvd.client.cluster_client import ClusterClient
from kvd.client.errors import CompareFailed
from kvd.client.keys import Text
from kvd.client.retries import Backoff
from kvd.client.v3.gateway import Gateway, Message
from kvd.client.v3.lease import Lease, grant_lease
from kvd.client.v3.messages import (
    Compare,
    Delete,
    Get,
    Interval,
    Keys,
    Keyspace,
    KeyValue,
    Listing,
    Operation,
    Put,
    Txn,
    TxnResult,
    first_of,
    only_key,
)
from kvd.client.v3.streams import Streams
from kvd.client.v3.tree import Tree
from kvd.client.v3.watch import Watch
from kvd.client.values import Member

T = TypeVar("T")


@attrs.define(eq=False, repr=False, slots=False)
class Client(ClusterClient):
    """
    A client of the v3 API, of kvd or of etcd from 3.4 on.

    Every method that sends a request returns a Deferred, which can be awaited.
    Cancelling it only stops the waiting: a write may be carried out all the same. Each
    raises :class:`~kvd.client.ClientError`, of which :class:`~kvd.client.RequestRejected` is the
    server's own refusal, :class:`~kvd.client.NoResponse` means that nothing was changed,
    and :class:`~kvd.client.OutcomeUnknown` that a write may or may not have been carried out.

    Keys and values are text, which is UTF-8 there, or bytes; they come back as bytes.

    :param reactor: connections and time; not imported, so any one will do.
    :param endpoints: URLs of client ports; the last that answered is asked first.
    :param tls: certificates for https; None: those that the system trusts.
    :param auth: a user's name and password.
    :param sync_seconds: ask for the cluster's members before a request if it was not
        done for so long; None: only when :meth:`sync` is called.
    :param http: something like ``treq.client.HTTPClient`` instead of its own one.
    :param observe: called with an endpoint and a request before each is sent.
    :param namespace: put before every key, and taken off again: of others the client
        knows nothing.
    :raises ValueError: an endpoint, or a certificate, that cannot be used.

    .. versionadded:: 1.0
    """

    _sends_password = False  # requests carry a token instead

    _namespace: Text = attrs.field(default="", kw_only=True)

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        streams = Streams(self._failover, self.clock, self._limits)
        self._gateway = Gateway(self._failover, streams, self._auth)
        self._keyspace = Keyspace(self._namespace)

    @property
    def tree(self) -> Tree:
        """The keys as :mod:`kvd.client.recipes` need them."""
        return Tree(self, self._gateway)

    # -- keys -----------------------------------------------------------------------------

    def get(
        self, key: Text, *, revision: int = 0, serializable: bool = False
    ) -> Deferred[KeyValue | None]:
        """Read a key, as :meth:`range` does; None: it does not exist."""
        asked = self.range(only_key(key), revision=revision, serializable=serializable)
        return asked.addCallback(lambda found: found.kvs[0] if found.kvs else None)

    def range(
        self,
        keys: Keys,
        *,
        limit: int = 0,
        revision: int = 0,
        keys_only: bool = False,
        serializable: bool = False,
    ) -> Deferred[Listing]:
        """
        Read keys, in the order of their bytes.

        :param limit: at most so many; 0: all.
        :param revision: time at which they are read; 0: now.
        :param keys_only: True: the values are left out.
        :param serializable: True: the member that is asked tells what it knows; it may lag
            behind, but needs no quorum.
        :raises Compacted: the revision is no longer kept.
        """
        get = Get(
            keys,
            limit=limit,
            revision=revision,
            keys_only=keys_only,
            serializable=serializable,
        )
        message = self._keyspace.read(get)
        return self._ask(
            "kv/range",
            message,
            lambda found: self._keyspace.listing(found, revision),
            idempotent=True,
        )

    async def scan(self, keys: Keys, *, page: int = 1000) -> AsyncIterator[KeyValue]:
        """
        Read any number of keys, some at a time and all as they were at one revision.

        :param page: number of keys that one request reads.
        :raises Compacted: while they were read, that revision was given up.
        """
        async for listing in self._pages(keys, page):
            for kv in listing.kvs:
                yield kv

    def put(
        self,
        key: Text,
        value: Text,
        *,
        lease: Lease | None = None,
        when: Sequence[Compare] = (),
    ) -> Deferred[int]:
        """
        Write a key; fires with the revision.

        :param lease: the key goes when the lease ends; None: it stays.
        :param when: conditions that have to hold.
        :raises CompareFailed: one does not; nothing was changed.
        :raises LeaseNotFound: the lease has ended.
        """
        return self._write(Put(key, value, lease=lease), key, when)

    def delete(self, keys: Keys, *, when: Sequence[Compare] = ()) -> Deferred[int]:
        """
        Remove keys; fires with their number.

        :param when: conditions that have to hold.
        :raises CompareFailed: one does not; nothing was changed.
        """
        return self._write(Delete(keys), keys, when)

    def txn(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
        idempotent: bool = False,
    ) -> Deferred[TxnResult]:
        """
        Carry out some operations if all conditions hold, else others, at one revision.

        :param idempotent: a second time would change nothing more, so that the request goes
            on to the next endpoint when its answer is lost.
        """
        txn = Txn(when=when, then=then, otherwise=otherwise)
        reads = all(isinstance(each, Get) for each in (*then, *otherwise))
        return self._ask(
            "kv/txn",
            self._keyspace.transaction(txn),
            lambda found: self._keyspace.done(txn, found),
            idempotent=idempotent or reads,
            changes=not reads,
        )

    def lease(self, ttl: int) -> Deferred[Lease]:
        """
        Get a lease, which keeps itself alive from then on.

        If the Deferred is cancelled the lease is given up, or runs out.

        :param ttl: seconds that it lasts without the client; short ones are raised, by
            default to 2.
        """
        return Deferred.fromCoroutine(grant_lease(self._gateway, self.retries, ttl))

    def compact(self, revision: int) -> Deferred[None]:
        """
        Give up the history before a revision, for all clients.

        :raises Compacted: that was done already.
        """
        return self._ask("kv/compaction", {"revision": revision}, lambda _: None)

    def watch(
        self,
        keys: Keys,
        *,
        after: int | None = None,
        previous: bool = False,
        puts: bool = True,
        deletes: bool = True,
        relist: bool = True,
    ) -> Watch:
        """
        Watch a key, or all in an interval: each revision that changes them once, whole and
        in order.

        :param after: only changes after this revision, such as that of a :class:`Listing`;
            None: those after the watch has started.
        :param previous: tell also what was there before each change.
        :param puts: tell of keys that are written.
        :param deletes: tell of keys that are removed.
        :param relist: False: when history was lost the watch fails with :class:`Compacted`
            instead of reading all keys into one :class:`Relisted`.
        """
        filters = {"NOPUT": puts, "NODELETE": deletes}
        left_out = [name for name, is_wanted in filters.items() if not is_wanted]
        return Watch(
            gateway=self._gateway,
            clock=self.clock,
            backoff=Backoff(self.retries),
            keyspace=self._keyspace,
            pages=self._pages,
            keys=keys,
            received=after,
            options={"prev_kv": previous, "filters": left_out},
            changes_max=self._limits.changes_max,
            relists=relist,
        )

    # -- the cluster ----------------------------------------------------------------------

    def members(self) -> Deferred[tuple[Member, ...]]:
        """List the cluster's members."""
        return self._ask("cluster/member/list", {}, _members, idempotent=True)

    def call(
        self, method: str, message: Mapping[str, Any], *, reads: bool = False
    ) -> Deferred[dict[str, Any]]:  # of any method
        """
        Call any other method of the v3 API, such as ``maintenance/status``.

        :param method: its path in the JSON gateway, below ``/v3/``.
        :param message: the request, by the names of etcd's ``rpc.proto``; bytes are sent as
            bytes. The client's namespace is not put before keys in it.
        :param reads: True if the method changes nothing, so that the request goes on to the
            next endpoint when its answer is lost.
        :return: the response as JSON has it: numbers of 64 bits are text, bytes are base64,
            and what is zero, false or empty is left out.
        """
        return self._ask(method, message, dict, idempotent=reads)

    # -- inside ---------------------------------------------------------------------------

    def _ask(
        self,
        method: str,
        message: Message,
        read: Callable[[Message], T],
        **options: bool,
    ) -> Deferred[T]:
        """:param options: switches of :meth:`Gateway.call`."""

        async def ask() -> T:
            await self._sync_if_due()
            return await self._gateway.call(method, message, read, **options)

        return Deferred.fromCoroutine(ask())

    def _write(
        self, operation: Put | Delete, keys: Keys, when: Sequence[Compare]
    ) -> Deferred[int]:
        def result(done: TxnResult) -> int:
            if not done.succeeded:
                code, message = CompareFailed.CODE, "Compare failed"
                name = first_of(keys).decode(errors="replace")
                raise CompareFailed(code, message, name, done.revision)
            (number,) = done.results
            return int(number)

        return self.txn(when=when, then=[operation]).addCallback(result)

    async def _pages(self, keys: Keys, page: int) -> AsyncIterator[Listing]:
        revision = 0
        while True:
            listing = await self.range(keys, limit=page, revision=revision)
            yield listing
            if not listing.more or not isinstance(keys, Interval):
                return
            revision = revision or listing.revision
            keys = Interval(listing.kvs[-1].key + b"\0", keys.end)

    async def _list_members(self) -> Sequence[Member]:
        return await self._gateway.call(
            "cluster/member/list", {}, _members, idempotent=True
        )


def _members(found: Message) -> tuple[Member, ...]:
    """Parse the list of members; their ids are those of the v2 API, in hexadecimal."""
    return tuple(
        Member(
            f"{int(each['ID']):x}",
            each.get("name", ""),
            tuple(each.get("peerURLs", ())),
            tuple(each.get("clientURLs", ())),
            is_learner=bool(each.get("isLearner")),
        )
        for each in found["members"]
    )
