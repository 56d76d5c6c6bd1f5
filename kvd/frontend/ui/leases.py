"""
The ``leases`` endpoint, which lists v3 leases and the locks that are built on them.

A lock or election named NAME is a queue of keys ``NAME/LEASE``, each attached to the
lease with that hexadecimal ID. The oldest key holds the lock.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from itertools import islice
from typing import Any, Final, TypeAlias

import attrs
from twisted.internet.defer import Deferred, gatherResults

from kvd.frontend.ui.endpoints import EndpointResult, Query, require_readable_v3_keys
from kvd.frontend.ui.readable_keys import ReadableKeys, prefix_interval
from kvd.frontend.ui.v3_tree import decode_key
from kvd.frontend.ui.values import PREVIEW_CHARACTERS, as_text
from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.memory_ledger import Stage
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.records import (
    create_revision_of,
    lease_of,
    value_memoryview,
)

# A position in a (key, record) pair.
_RECORD: Final = 1

ROWS_MAX: Final = 100
"""Maximum number of leases, and of locks, in a response."""
LEASES_EXAMINED_MAX: Final = 10_000
KEYS_EXAMINED_MAX: Final = 100
"""Maximum number of keys that are examined for each lease."""
QUEUE_MAX: Final = 1_000
"""
The web UI shows who holds a lock only if at most this many keys are queued for it.
"""
LISTING_BYTES: Final = 1 << 20
"""
Approximate peak memory needed to build the largest allowed list of leases and locks.
"""
_KEY_BYTES_MAX: Final = 512  # Leased keys that are longer than this are not shown.
_STEP_LEASES: Final = 8
_KEYS_SHOWN: Final = 3
_WAITERS_SHOWN: Final = 5

Row: TypeAlias = dict[str, Any]  # a JSON object for one table row


@attrs.frozen
class LeasesEndpoint:
    """
    Serves the web UI's Leases screen.

    Viewers other than root see only the leases of keys that they may read, and only the
    locks whose whole queue they may read.

    :param lease_ttl: fetches the JSON fields for a lease's remaining TTL.
    """

    _store: V3
    _admission: AdmissionControl
    _lease_ttl: Callable[[int], Coroutine[Any, Any, Row]]

    async def handle(self, query: Query) -> EndpointResult:
        """List the leases and locks whose ID or key contains the text ``match``."""
        admission = self._admission
        flow = query.request.client.flow or admission.scheduler.current_flow
        memory = admission.ledger.reserve(flow, None, stage=Stage.RESPONSE)
        try:
            await memory.acquire(LISTING_BYTES)
            return await self._list_leases(query)
        finally:
            memory.close()

    async def _list_leases(self, query: Query) -> Row:
        result = await self._admission.scheduler.queue_generator(
            self._collect_lease_rows(query)
        )
        rows = result["leases"]
        requests = [self._lease_ttl(int(row["id"], 16)) for row in rows]
        ttls = await gatherResults(map(Deferred.fromCoroutine, requests))
        for row, ttl in zip(rows, ttls, strict=True):
            row.update(ttl)
        return result

    def _collect_lease_rows(self, query: Query) -> Generator[None, None, Row]:
        keys, is_root = require_readable_v3_keys(query.viewer), query.viewer.is_v3_root
        match = query.string_param("match")
        rows: list[Row] = []
        lock_names: dict[bytes, None] = {}  # a dict used as an ordered set
        count = 0
        examined = list(islice(self._store.leases.items(), LEASES_EXAMINED_MAX))
        more = len(self._store.leases) > len(examined)
        for number, (lease_id, lease) in enumerate(examined, 1):
            attached = islice(lease.keys.iter_from(b""), KEYS_EXAMINED_MAX)
            short = [key for key in attached if len(key) <= _KEY_BYTES_MAX]
            readable = [key for key in short if keys.can_read(decode_key(key))]
            text_id = f"{lease_id:x}"
            found = [
                key for key in readable if match in text_id or match in decode_key(key)
            ]
            for key in found:
                if (name := _lock_name(key, lease_id)) is not None:
                    more |= len(lock_names) >= ROWS_MAX and name not in lock_names
                    if len(lock_names) < ROWS_MAX:
                        lock_names[name] = None
            if found or (is_root and match in text_id):
                count += 1
                row = {
                    "id": text_id,
                    "granted": lease.ttl,
                    "owner": lease.owner.user if lease.owner and is_root else None,
                    "count": len(lease.keys) if is_root else len(readable),
                    "keys": [decode_key(key) for key in found[:_KEYS_SHOWN]],
                }
                if count <= ROWS_MAX:
                    rows.append(row)
            if not number % _STEP_LEASES:
                yield
        locks = []
        for name in sorted(lock_names):
            if lock := _describe_lock(keys, name):
                locks.append(lock)
            yield
        return {"leases": rows, "locks": locks, "count": count, "more": more}


def _lock_name(key: bytes, lease_id: int) -> bytes | None:
    """Return the lock name if a key has the form ``NAME/LEASE_ID``, or else None."""
    name, slash, last = key.rpartition(b"/")
    return name if slash and last == b"%x" % lease_id else None


def _describe_lock(keys: ReadableKeys, name: bytes) -> Row | None:
    """
    Describe a lock's queue, oldest key first, or return None if it cannot be shown.

    As in etcd's lock recipe, every key under the name is part of the queue.
    """
    if not keys.can_read_subtree(decode_key(name + b"/")):
        return None
    within = prefix_interval(name + b"/")
    count = keys.count(within)
    entries = (
        zip(*keys.scan(within, QUEUE_MAX), strict=True) if count <= QUEUE_MAX else ()
    )
    oldest = sorted(entries, key=lambda entry: create_revision_of(entry[_RECORD]))
    queue = [
        {
            "key": decode_key(key[:_KEY_BYTES_MAX]),
            "lease": f"{lease_of(record):x}",
            "revision": create_revision_of(record),
            "value": as_text(
                value_memoryview(record)[:PREVIEW_CHARACTERS], is_cut=True
            ),
        }
        for key, record in oldest[: 1 + _WAITERS_SHOWN]
    ]
    return {"name": decode_key(name), "count": count, "queue": queue} if count else None
