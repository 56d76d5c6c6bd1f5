"""Reads and writes v3 keys and their leases for a migration or an import."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final

import attrs
from twisted.internet.defer import Deferred

from kvd.cli.kvctl.transfer.clients import (
    ClusterClients,
    KeyFilter,
    create_if_absent,
    run_concurrently,
    try_import,
)
from kvd.cli.kvctl.transfer.records import MARKER, Record, Revisions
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
from kvd.net.page_size import PageSize

_KEYS_PER_TXN: Final = 20
"""
How many keys to read in one transaction. It is small, because values can be large.
"""
_FIRST_PAGE_KEYS: Final = 100
_PAGE_KEYS_MAX: Final = 2000
_PAGE_BYTES: Final = 3 << 19
_ATTEMPTS_MAX: Final = 3


class LeaseMirror:
    """
    Mirrors the source's leases on the target, with the same IDs.

    After the switchover, clients can renew their leases on the target. Until then, each
    mirrored lease is renewed for as long as it is alive on the source. Memory use is a
    few bytes per lease, regardless of the number of keys.

    :ivar has_lost: True once a lease that is alive on the source has expired on the
        target, deleting its keys.
    """

    def __init__(self, source: ClusterClients, target: ClusterClients) -> None:
        self._source = source
        self._target = target
        self.has_lost = False
        # The next renewal time of each lease, by ID.
        self._due: dict[int, float] = {}

    @property
    def count(self) -> int:
        """The number of leases that are being kept alive on the target."""
        return len(self._due)

    async def copy_all(self) -> None:
        """
        Grant all of the source's leases on the target, including those without keys.
        """
        found = await self._source.call("lease/leases")
        ids = (int(item["ID"]) for item in found.get("leases", ()))
        await run_concurrently(
            [item for item in ids if not self.is_mirrored(item)], self.grant
        )

    async def grant(self, lease_id: int) -> None:
        """
        Grant a lease on the target, unless it is already mirrored.

        Nothing is granted if the lease has expired on the source.
        """
        if self.is_mirrored(lease_id):
            return
        if not (ttl := await self.source_ttl(lease_id)):
            return
        is_new = await create_if_absent(
            self._target.call("lease/grant", ID=lease_id, TTL=ttl)
        )
        # If the lease already existed on the target, it may be about to expire, so
        # renew it immediately.
        self._schedule_renewal(lease_id, ttl if is_new else 0)

    def is_mirrored(self, lease_id: int) -> bool:
        """
        Return whether a lease has been granted on the target. Always true for ID 0 (no
        lease).
        """
        return not lease_id or lease_id in self._due

    def stop_tracking(self, lease_id: int) -> None:
        """Stop tracking a lease that no longer exists on the target."""
        self._due.pop(lease_id, None)

    async def renew_due_leases(self) -> None:
        """Renew the leases for which a third of the TTL has elapsed."""
        now = self._target.v3.clock.seconds()
        due = [item for item, seconds in self._due.items() if seconds <= now]
        await run_concurrently(due, self._renew)

    async def _renew(self, lease_id: int) -> None:
        ttl = await self.source_ttl(lease_id)
        if ttl and "TTL" in await self._target.call("lease/keepalive", ID=lease_id):
            self._schedule_renewal(lease_id, ttl)
        else:
            self.has_lost |= bool(ttl)
            self.stop_tracking(lease_id)

    async def source_ttl(self, lease_id: int) -> int:
        """Return a lease's granted TTL on the source, or 0 if it has expired."""
        found = await self._source.call("lease/timetolive", ID=lease_id)
        # The remaining TTL is rounded down, so it is 0 in a lease's last second.
        return 0 if int(found.get("TTL", 0)) < 0 else int(found.get("grantedTTL", 0))

    def _schedule_renewal(self, lease_id: int, ttl: int) -> None:
        self._due[lease_id] = self._target.v3.clock.seconds() + ttl / 3


@attrs.define(eq=False)
class V3Store:
    """
    The v3 keys with a given prefix.

    :cvar supports_partial_reads: True because keys can be read individually and
        counted.
    :cvar history_length: number of revisions that :meth:`compact` cannot discard.
    :param leases: mirrors the keys' leases when this store is a target.
    :ivar size: total number of keys in the current scan.
    """

    supports_partial_reads = True
    is_subtree = False
    history_length = 0

    _clients: ClusterClients
    _leases: LeaseMirror
    _first: bytes = b""
    size: int = attrs.field(default=0, init=False)

    @property
    def display_name(self) -> str:
        return f"v3 {self._first.decode(errors='replace')}".strip()

    @property
    def _marker_key(self) -> bytes:
        return MARKER.encode() + self._first

    async def cluster_id(self) -> str:
        found = await self._clients.call("cluster/member/list")
        return f"{int(found['header']['cluster_id']):x}"

    async def read_migration_marker(self) -> tuple[int, str]:
        """
        Return the current revision, and the value of the migration's marker key or "".

        That key marks a cluster as the target of an unfinished migration.
        """
        found = await self._clients.send(self._clients.v3.range, self._marker_key)
        return found.revision, found.kvs[0].text if found.kvs else ""

    async def write_migration_marker(self, cluster_id: str) -> None:
        """
        Mark this cluster as the target of an unfinished migration from ``cluster_id``.

        An empty ``cluster_id`` deletes the marker key.
        """
        key, client = self._marker_key, self._clients.v3
        then = [Put(key, cluster_id) if cluster_id else Delete(key)]
        await self._clients.send(client.txn, then=then, idempotent=True)

    async def import_migration_marker(self, cluster_id: str, revision: int) -> bool:
        """
        Write the key that marks a migration's target, with the given revision.

        This uses kvd's import API. Return False if the cluster does not support it.
        """
        revisions = Revisions(revision, revision, 1)
        marker = Record(self._marker_key, cluster_id.encode(), revisions=revisions)
        return await try_import(self._send_import([marker]))

    async def compact(self) -> None:
        """Compact the history up to the current revision."""
        revision, _ = await self.read_migration_marker()
        with suppress(Compacted):
            await self._clients.send(self._clients.v3.compact, revision)

    def is_directory(self, _: Record) -> bool:
        return False

    async def count(self) -> int:
        _, mark = await self.read_migration_marker()
        keys = prefix(self._first)
        found = await self._clients.send(self._clients.v3.range, keys, limit=1)
        return found.count - (bool(mark) and not self._first)

    async def has_keys(self) -> bool:
        """Return whether any key other than the migration's marker has the prefix."""
        return bool(await self.count())

    async def records(self, only: KeyFilter = None) -> AsyncIterator[Record]:
        """
        Yield all keys under the prefix, page by page, or only the keys in ``only``.

        Pages may be read at different revisions. A caller that needs every change must
        therefore watch from a revision that it read before the first page.
        """
        self.size = len(only or ())
        if only is not None:
            for keys in batched(only, _KEYS_PER_TXN, strict=False):
                reads = [Get(key) for key in keys]
                done = await self._clients.send(self._clients.v3.txn, then=reads)
                for kv in (kv for found in done.results for kv in found.kvs):
                    yield _kv_to_record(kv)
            return
        async for record in self._scan(revision=0):
            yield record

    async def snapshot(self) -> tuple[int, AsyncIterator[Record]]:
        """Return the current revision, and the records at it."""
        found = await self._clients.send(
            self._clients.v3.range, prefix(self._first), limit=1, keys_only=True
        )
        return found.revision, self._scan(found.revision)

    async def _scan(self, revision: int) -> AsyncIterator[Record]:
        keys = prefix(self._first)
        size = PageSize(_FIRST_PAGE_KEYS, _PAGE_KEYS_MAX, _PAGE_BYTES)
        reading = Deferred.fromCoroutine(self._read_page(keys, size, revision))
        while True:
            page = await reading
            self.size = self.size or page.count
            records = [_kv_to_record(kv) for kv in page.kvs]
            if page.more:  # Prefetch the next page of keys while this one is processed.
                keys = Interval(page.kvs[-1].key + b"\0", keys.end)
                size.on_page(
                    len(page.kvs), sum(len(kv.key) + len(kv.value) for kv in page.kvs)
                )
                reading = Deferred.fromCoroutine(self._read_page(keys, size, revision))
            for record in records:
                if record.key != self._marker_key:
                    yield record
            if not page.more:
                return

    async def _read_page(
        self, keys: Interval, size: PageSize, revision: int
    ) -> Listing:
        """Read one page of keys, reducing the limit if the response is too large."""
        while True:
            try:
                return await self._clients.send(
                    self._clients.v3.range, keys, limit=size.keys, revision=revision
                )
            except BadResponse:
                if not size.on_too_large():
                    raise

    async def read_keys(self, keys: Sequence[bytes]) -> list[Record]:
        """Read the given keys, skipping those that do not exist."""
        return [record async for record in self.records(keys)]

    async def find(self, key: bytes) -> Record | None:
        """Read one key, or return None if it does not exist."""
        return next(iter(await self.read_keys([key])), None)

    def watch(self, after: int) -> Watch:
        return self._clients.v3.watch(prefix(self._first), after=after, relist=False)

    def watch_expiries(self, after: int) -> Watch:
        """
        Watch the keys, with previous values included so that lease expiry can be
        recognized.
        """
        keys = prefix(self._first)
        return self._clients.v3.watch(keys, after=after, previous=True, relist=False)

    async def is_expiry(self, change: Changes) -> bool:
        """Return whether a change only deletes the keys of one expired lease."""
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

    async def create(self, record: Record) -> Record | None:
        """Create a key and return None, or return the record that already exists."""
        done = await self._write_with_leases(
            (record,),
            lambda _: self._clients.send(
                self._clients.v3.txn,
                when=[absent(record.key)],
                then=[Put(record.key, record.value or b"", lease=record.lease)],
                otherwise=[Get(record.key)],
                idempotent=True,
            ),
        )
        return None if done.succeeded else _kv_to_record(done.results[0].kvs[0])

    async def create_all(self, records: Sequence[Record]) -> bool:
        """
        Create keys without leases in one transaction, unless any of them exists.

        :return: whether they were created.
        :raises ClientError: after the first failure, without waiting for the cluster.
        """
        done = await self._clients.v3.txn(
            when=[absent(record.key) for record in records],
            then=[Put(record.key, record.value or b"") for record in records],
            idempotent=True,
        )
        return done.succeeded

    async def replace(self, record: Record, _existing: Record) -> None:
        """Overwrite an existing key."""
        put = Put(record.key, record.value or b"", lease=record.lease)
        # A repetition could undo what another client has written in the meantime.
        await self._write_with_leases(
            (record,),
            lambda _: self._clients.send_once(self._clients.v3.txn, then=[put]),
        )

    async def import_records(self, records: tuple[Record, ...]) -> None:
        """
        Write records through kvd's import API, which preserves their source revisions
        and versions.
        """
        deleted = tuple(record for record in records if record.value is None)
        if deleted:
            await self.write(deleted)
        kept = tuple(record for record in records if record.value is not None)
        await self._write_with_leases(kept, self._send_import)

    async def _send_import(self, records: Sequence[Record]) -> None:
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
            await self._clients.call("kvd/import", kvs=kvs)

    async def write(self, records: tuple[Record, ...]) -> TxnResult:
        """Put or delete the records in one transaction."""

        async def send(writable: Sequence[Record]) -> TxnResult:
            operations = [
                Delete(item.key)
                if item.value is None
                else Put(item.key, item.value, lease=item.lease)
                for item in writable
            ]
            return await self._clients.send(
                self._clients.v3.txn, then=operations, idempotent=True
            )

        return await self._write_with_leases(records, send)

    async def _write_with_leases[T](
        self,
        records: tuple[Record, ...],
        send: Callable[[Sequence[Record]], Awaitable[T]],
    ) -> T:
        """
        Grant the records' leases on the target, then write the records with ``send``.

        Records whose lease has expired are left out.
        """
        leased = {item.lease for item in records if item.value is not None}
        tries = 0
        while True:
            await run_concurrently(leased, self._leases.grant)
            writable = [
                item for item in records if self._leases.is_mirrored(item.lease)
            ]
            try:
                return await send(writable)
            # A record's lease expired before the write arrived, so retry without the
            # keys of expired leases.
            except LeaseNotFound:
                tries += 1
                if tries == _ATTEMPTS_MAX:
                    raise
                for item in leased:
                    self._leases.stop_tracking(item)


def _kv_to_record(kv: KeyValue) -> Record:
    revisions = Revisions(kv.create_revision, kv.mod_revision, kv.version)
    return Record(kv.key, kv.value, lease=kv.lease, revisions=revisions)
