"""The keys of the v3 API with their leases, read and written."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar

import attrs
from twisted.internet.defer import Deferred

from kvd.cli.kvctl.transfer.clients import (
    MARKER,
    ClusterClients,
    KeyFilter,
    create_if_absent,
    for_each,
    is_supported,
)
from kvd.cli.kvctl.transfer.records import Record, Revisions
from kvd.client import BadResponse
from kvd.client.v3 import (
    Changes,
    Compacted,
    Delete,
    Get,
    Interval,
    KeyValue,
    LeaseNotFound,
    Listing,
    Put,
    TxnResult,
    Watch,
    absent,
    prefix,
)

T = TypeVar("T")
_PAGE_MAX: Final = 2000
_PAGE_BYTES: Final = 1 << 20
_KEYS_PER_TXN: Final = 20
"""Number of single keys that one request reads; each may have more than a megabyte."""
_ATTEMPTS_MAX: Final = 3


class LeaseMirror:
    """
    The leases of the source, in the target under their own ids.

    A client that renews its lease finds it in the target, too. Until then it is renewed there
    as long as it lives in the source. It has some bytes here for each lease, and none for keys.

    :ivar has_lost: True once a lease that lives in the source has ended in the target, with its keys.
    """

    def __init__(self, source: ClusterClients, target: ClusterClients) -> None:
        self._source = source
        self._target = target
        self.has_lost = False
        # The seconds at which each has to be renewed next.
        self._due: dict[int, float] = {}

    @property
    def count(self) -> int:
        """The number of leases that are being kept alive on the target."""
        return len(self._due)

    async def copy(self) -> None:
        """Grant all leases of the source: also those without keys, or whose keys are copied."""
        found = await self._source.call("lease/leases")
        ids = (int(item["ID"]) for item in found.get("leases", ()))
        await for_each([item for item in ids if not self.has(item)], self.grant)

    async def grant(self, lease_id: int, ttl: int | None = None) -> None:
        """
        Grant a lease in the target, if it is not there yet.

        :param ttl: None: all the time that it has in the source, if it lives there.
        """
        if self.has(lease_id):
            return
        if ttl is None and not (ttl := await self.source_ttl(lease_id)):
            return
        is_new = await create_if_absent(
            self._target.call("lease/grant", ID=lease_id, TTL=ttl)
        )
        # One that was there may have hardly any time left: it is renewed at once.
        self._schedule_renewal(lease_id, ttl if is_new else 0)

    def has(self, lease_id: int) -> bool:
        """True if keys can be written with it, or with none."""
        return not lease_id or lease_id in self._due

    def forget(self, lease_id: int) -> None:
        """Take a lease for one that the target does not have."""
        self._due.pop(lease_id, None)

    async def renew(self) -> None:
        """Renew the leases that are due: those with two thirds of their time left."""
        now = self._target.v3.clock.seconds()
        due = [item for item, seconds in self._due.items() if seconds <= now]
        await for_each(due, self._renew)

    async def _renew(self, lease_id: int) -> None:
        ttl = await self.source_ttl(lease_id)
        if ttl and "TTL" in await self._target.call("lease/keepalive", ID=lease_id):
            self._schedule_renewal(lease_id, ttl)
        else:
            self.has_lost |= bool(ttl)
            self.forget(lease_id)

    async def source_ttl(self, lease_id: int) -> int:
        """The whole time to live of a lease in the source; 0: it has ended."""
        found = await self._source.call("lease/timetolive", ID=lease_id)
        return int(found["grantedTTL"]) if int(found.get("TTL", 0)) > 0 else 0

    def _schedule_renewal(self, lease_id: int, ttl: int) -> None:
        self._due[lease_id] = self._target.v3.clock.seconds() + ttl / 3


@attrs.define(eq=False)
class V3Store:
    """
    The keys of the v3 API that begin with some bytes.

    :cvar supports_partial_reads: True: some keys can be read alone, and all be counted.
    :cvar history_length: number of revisions that :meth:`compact` cannot discard.
    :param leases: the leases of its keys, used when it is a target.
    :param revision: the one at which keys are read; 0: each page as it is then, since a
        compaction would end the reading of an older one.
    :ivar size: number of keys that the present reading has to read.
    """

    supports_partial_reads = True
    is_subtree = False
    history_length = 0

    _side: ClusterClients
    _leases: LeaseMirror
    _first: bytes = b""
    _revision: int = 0
    size: int = attrs.field(default=0, init=False)

    @property
    def title(self) -> str:
        return f"v3 {self._first.decode(errors='replace')}".strip()

    @property
    def _marker(self) -> bytes:
        return MARKER.encode() + self._first

    async def cluster_id(self) -> str:
        found = await self._side.call("cluster/member/list")
        return f"{int(found['header']['cluster_id']):x}"

    async def read_marker(self) -> tuple[int, str]:
        found = await self._side.send(self._side.v3.range, self._marker)
        return found.revision, found.kvs[0].text if found.kvs else ""

    async def write_marker(self, cluster_id: str) -> None:
        key, client = self._marker, self._side.v3
        then = [Put(key, cluster_id) if cluster_id else Delete(key)]
        await self._side.send(client.txn, then=then, idempotent=True)

    async def import_marker(self, cluster_id: str, revision: int) -> bool:
        """Import the marker at a revision; return False if the cluster cannot."""
        revisions = Revisions(revision, revision, 1)
        marker = Record(self._marker, cluster_id.encode(), revisions=revisions)
        return await is_supported(self._import([marker]))

    async def compact(self) -> None:
        """Discard the history."""
        revision, _ = await self.read_marker()
        with suppress(Compacted):
            await self._side.send(self._side.v3.compact, revision)

    def is_directory(self, _: Record) -> bool:
        return False

    async def count(self) -> int:
        _, mark = await self.read_marker()
        keys = prefix(self._first)
        found = await self._side.send(self._side.v3.range, keys, limit=1)
        return found.count - (bool(mark) and not self._first)

    async def records(self, only: KeyFilter = None) -> AsyncIterator[Record]:
        """
        Read the keys in pages. A move's watch begins at the revision before the first one.
        """
        self.size = len(only or ())
        if only is not None:
            for first in range(0, len(only), _KEYS_PER_TXN):
                reads = [Get(key) for key in only[first : first + _KEYS_PER_TXN]]
                done = await self._side.send(self._side.v3.txn, then=reads)
                for kv in (kv for found in done.results for kv in found.kvs):
                    yield _kv_to_record(kv)
            return
        keys, limit = prefix(self._first), 100
        reading = Deferred.fromCoroutine(self._read_page(keys, limit))
        while True:
            page = await reading
            self.size = self.size or page.count
            if page.more:  # both clusters and this process are at work at the same time
                keys = Interval(page.kvs[-1].key + b"\0", keys.end)
                size = sum(len(kv.key) + len(kv.value) for kv in page.kvs)
                limit = max(1, min(_PAGE_MAX, len(page.kvs) * _PAGE_BYTES // size))
                reading = Deferred.fromCoroutine(self._read_page(keys, limit))
            for kv in page.kvs:
                if kv.key != self._marker:
                    yield _kv_to_record(kv)
            if not page.more:
                return

    async def _read_page(self, keys: Interval, limit: int) -> Listing:
        """Read some keys; fewer, if so many are more than the client takes."""
        while True:
            try:
                return await self._side.send(
                    self._side.v3.range, keys, limit=limit, revision=self._revision
                )
            except BadResponse:
                if limit == 1:
                    raise
                limit = max(1, limit // 8)

    async def find(self, key: bytes) -> Record | None:
        """Read one key; None: it does not exist."""
        return await anext(self.records([key]), None)

    async def find_all(self, keys: Sequence[bytes]) -> list[Record]:
        """Read those of some keys that exist."""
        return [record async for record in self.records(keys)]

    def watch(self, after: int) -> Watch:
        return self._side.v3.watch(prefix(self._first), after=after, relist=False)

    def watch_expiries(self, after: int) -> Watch:
        """Watch with the keys before their changes, which :meth:`is_expiry` needs."""
        keys = prefix(self._first)
        return self._side.v3.watch(keys, after=after, previous=True, relist=False)

    async def is_expiry(self, change: Changes) -> bool:
        """True if a change only removes the keys of a lease that has ended."""
        lease, *others = {
            item.previous.lease if item.removed and item.previous else 0
            for item in change.events
        }
        return bool(lease) and not others and not await self._leases.source_ttl(lease)

    def decode_event(self, change: Changes) -> tuple[int, tuple[Record, ...]]:
        return change.revision, tuple(
            Record(item.kv.key, None) if item.removed else _kv_to_record(item.kv)
            for item in change.events
        )

    async def write(self, records: tuple[Record, ...]) -> None:
        """Write keys in one transaction; those of a lease that has ended are gone, too."""
        await self._write(records)

    async def import_all(self, records: tuple[Record, ...]) -> None:
        """Like :meth:`write`, but keep the revisions and versions of the keys."""
        deleted = tuple(record for record in records if record.value is None)
        if deleted:
            await self._write(deleted)
        kept = tuple(record for record in records if record.value is not None)
        await self._with_leases(kept, self._import)

    async def _import(self, records: Sequence[Record]) -> None:
        kvs = [
            {
                "key": record.key,
                "value": record.value,
                "lease": record.lease,
                "create_revision": record.revisions.created,
                "mod_revision": record.revisions.modified,
                "version": record.revisions.version,
            }
            for record in records
        ]
        if kvs:
            await self._side.call("kvd/import", kvs=kvs)

    async def create(self, record: Record) -> Record | None:
        """Write a key that does not exist; return the one that does, None: it is written."""
        when, otherwise = [absent(record.key)], [Get(record.key)]
        done = await self._write((record,), when=when, otherwise=otherwise)
        return None if done.succeeded else _kv_to_record(done.results[0].kvs[0])

    async def replace(self, record: Record, _: Record) -> None:
        """Write a key in place of another one."""
        await self._write((record,))

    async def _write(
        self, records: tuple[Record, ...], **condition: Sequence[Any]
    ) -> TxnResult:
        """:param condition: further arguments of the transaction."""

        async def send(writable: Sequence[Record]) -> TxnResult:
            operations = [
                Delete(item.key)
                if item.value is None
                else Put(item.key, item.value, lease=item.lease)
                for item in writable
            ]
            return await self._side.send(
                self._side.v3.txn, then=operations, idempotent=True, **condition
            )

        return await self._with_leases(records, send)

    async def _with_leases(
        self,
        records: tuple[Record, ...],
        send: Callable[[Sequence[Record]], Awaitable[T]],
    ) -> T:
        """Grant the leases of records, and send those whose lease has not expired."""
        leased = {item.lease: item.ttl for item in records if item.value is not None}
        tries = 0
        while True:
            await for_each(leased.items(), lambda lease: self._leases.grant(*lease))
            writable = [item for item in records if self._leases.has(item.lease)]
            try:
                return await send(writable)
            except LeaseNotFound:  # it was held up for longer than one lasts
                tries += 1
                if tries == _ATTEMPTS_MAX:
                    raise
                for item in leased:
                    self._leases.forget(item)


def _kv_to_record(kv: KeyValue) -> Record:
    revisions = Revisions(kv.create_revision, kv.mod_revision, kv.version)
    return Record(kv.key, kv.value, lease=kv.lease, revisions=revisions)
