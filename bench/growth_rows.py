"""
The rows of the growth benchmark, as one scenario on a store of N keys.

Every operation checks its responses, so that a row cannot measure an error.

* Keys have 256-byte values. They are written in random order, 100 to a transaction.
* Watchers that resume or replay start N updates behind. The 340 watchers connect to the
  JSON gateway from 20 addresses, and each receives one event.
* The lock uses the requests of etcd's ``concurrency.Mutex`` without a lease. Its prefix
  has N deleted keys that are not compacted yet.
* The queue is the recipe of kvd's Python client, on both servers. Its items are small,
  and are created in order.
"""

import hashlib
import json
from base64 import b64encode
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from itertools import count
from queue import SimpleQueue
from random import Random
from typing import Any

import attrs

from bench.table import BenchFailed
from bench.v3_loads import (
    PREFIX,
    PREFIX_END,
    PUTS_IN_TXN,
    V3Client,
    key_of,
    put_keys,
)
from kvd.client.sync import Client
from kvd.replica.node.loop.snapshots import IDLE_SECONDS
from kvd.store.protobuf import messages as pb
from tests.support.servers import HOST, Server

PAGE_KEYS = 500
_TIMEOUT_SECONDS = 300
# kvd may save a snapshot once its store has shrunk, or once it is idle after a load.
_SHRUNK_SECONDS = 2
_GROWN_SECONDS = IDLE_SECONDS + 3
_OLD_VALUE, _NEW_VALUE = b"o" * 256, b"n" * 256
_ALL: dict[str, Any] = {"key": PREFIX, "range_end": PREFIX_END}
_OLDEST: dict[str, Any] = {"limit": 1, "sort_target": "CREATE", "sort_order": "ASCEND"}
_QUIET_KEY = b"/quiet"
# With more than 16 watchers, a client of kvd no longer catches up together with others.
_HOSTS, _WATCHERS_PER_HOST = 20, 17
# kvd encodes a revision of more than 16 KiB incrementally.
_FAN_OUT_WATCHERS, _FAN_OUT_PUTS = 100, 70


@attrs.frozen
class Row:
    """
    One operation to measure.

    :ivar deferred_seconds: for a write that changes the whole store, how much later a
        server may start work that it causes. Otherwise 0.
    """

    name: str
    operation: Callable[[], object]
    deferred_seconds: float = 0

    @property
    def is_bulk_write(self) -> bool:
        """Whether the operation can run only once."""
        return self.deferred_seconds > 0


class Scenario:
    """Produces the rows for one empty server. They must run in order."""

    def __init__(self, server: Server, client: V3Client, keys: int) -> None:
        self._server = server
        self._client = client
        self._keys = keys
        self._order = Random(1).sample(range(keys), keys)

    def rows(self) -> Generator[Row]:
        """Yield each row once the server is prepared for it."""
        write = partial(put_keys, self._server, self._order, puts_in_txn=PUTS_IN_TXN)
        yield Row("Create N keys", partial(write, _OLD_VALUE), _GROWN_SECONDS)
        yield from self._reads()
        revision = self._put_quiet_key()
        yield Row("Update N keys", partial(write, _NEW_VALUE), _GROWN_SECONDS)
        yield from self._history(revision)
        yield Row("HashKV", self._hash)
        yield Row("Snapshot export", partial(self._export, versions=2))
        yield Row("Compact 2N changes", self._compact, _SHRUNK_SECONDS)
        yield Row("HashKV, compacted", self._hash)
        yield Row("Snapshot export, compacted", partial(self._export, versions=1))
        yield Row("Delete N keys by prefix", self._delete_all, _SHRUNK_SECONDS)
        yield Row("Lock and unlock, N tombstones", partial(self._lock, count()))
        yield Row("Compact N tombstones", self._compact, _SHRUNK_SECONDS)
        yield from self._queue()
        yield from self._fan_out()

    def _call(self, path: str, **fields: object) -> Any:
        method = pb.METHODS[f"/etcdserverpb.{path}"]
        response = self._client.call(path)(method.request(**fields), _TIMEOUT_SECONDS)
        decode = method.response.FromString
        return map(decode, response) if method.server_streams else decode(response)

    def _put_quiet_key(self) -> int:
        response: pb.PutResponse = self._call("KV/Put", key=_QUIET_KEY)
        return response.header.revision

    def _connect(self, source: str = HOST) -> closing[HTTPConnection]:
        port = self._server.port
        return closing(HTTPConnection(HOST, port, _TIMEOUT_SECONDS, (source, 0)))

    # -- Reads -------------------------------------------------------------------------

    def _reads(self) -> Iterator[Row]:
        everything = range(self._keys)
        yield Row("Get one key", self._get_one)
        yield Row("Count N keys", partial(self._list, range(0), count_only=True))
        page = partial(self._list, range(PAGE_KEYS), limit=PAGE_KEYS)
        yield Row(f"List the first {PAGE_KEYS} of N", page)
        yield Row("List N", partial(self._list, everything))
        yield Row("List N, keys only", partial(self._list, everything, keys_only=True))
        yield Row("Find the oldest of N", self._find_oldest)
        with self._connect() as connection:
            yield Row(f"Get {PAGE_KEYS} keys as JSON", partial(_get_json, connection))

    def _get_one(self) -> None:
        records = self._call("KV/Range", key=key_of(7)).kvs
        _expect("values", [record.value for record in records], [_OLD_VALUE])

    def _list(self, numbers: range, **fields: object) -> None:
        response = self._call("KV/Range", **_ALL, **fields)
        _expect("count", response.count, self._keys)
        _expect("keys", len(response.kvs), len(numbers))
        if numbers:
            value = b"" if fields.get("keys_only") else _OLD_VALUE
            last = response.kvs[-1]
            _expect("last key", (last.key, last.value), (key_of(numbers[-1]), value))

    def _find_oldest(self) -> None:
        records = self._call("KV/Range", **_ALL, **_OLDEST).kvs
        _expect("revisions", [record.create_revision for record in records], [2])

    # -- History and watches -----------------------------------------------------------

    def _history(self, revision: int) -> Iterator[Row]:
        """Yield the rows that start at a revision after which every key was updated."""
        self._put_quiet_key()
        past = partial(self._list, revision=revision)
        page = partial(past, range(PAGE_KEYS), limit=PAGE_KEYS)
        yield Row(f"List the first {PAGE_KEYS}, N updates ago", page)
        yield Row("List N, N updates ago", partial(past, range(self._keys)))
        yield Row(
            f"Resume {_HOSTS * _WATCHERS_PER_HOST} watchers of a quiet key",
            partial(self._resume, revision + 1),
        )
        replay = partial(self._replay, revision + 1)
        yield Row("Replay N events", partial(replay, prev_kv=False))
        yield Row("Replay N events with prev_kv", partial(replay, prev_kv=True))

    @contextmanager
    def _watch(self, **fields: Any) -> Iterator[Iterator[pb.WatchResponse]]:
        requests: SimpleQueue[pb.WatchRequest | None] = SimpleQueue()
        requests.put(pb.WatchRequest(create_request=pb.WatchCreateRequest(**fields)))
        watch = self._client.call("Watch/Watch")
        call = watch(iter(requests.get, None), _TIMEOUT_SECONDS)
        try:
            responses = map(pb.WatchResponse.FromString, call)
            first = next(responses)
            _expect("watcher created", first.created and not first.canceled, True)
            yield responses
        finally:
            call.cancel()
            requests.put(None)

    def _replay(self, revision: int, *, prev_kv: bool) -> None:
        with self._watch(**_ALL, start_revision=revision, prev_kv=prev_kv) as responses:
            last = _receive_events(responses, self._keys)
        _expect("prev_kv", last.prev_kv.value, _OLD_VALUE if prev_kv else b"")

    def _resume(self, revision: int) -> None:
        """Use the JSON gateway, because grpcio cannot choose its source address."""
        request = {"create_request": {"key": _QUIET_KEY, "start_revision": revision}}
        body = f"{_to_json(request)}\n" * _WATCHERS_PER_HOST
        with ExitStack() as stack:
            connections = [
                stack.enter_context(self._connect(f"127.0.1.{host + 1}"))
                for host in range(_HOSTS)
            ]
            for connection in connections:
                connection.request("POST", "/v3/watch", body)
            for connection in connections:
                stream = stack.enter_context(connection.getresponse())
                # Each watcher gets a "created" response and one event.
                lines = [stream.readline() for _ in range(2 * _WATCHERS_PER_HOST)]
                events = sum(line.count(b'"kv"') for line in lines)
                _expect("events", events, _WATCHERS_PER_HOST)

    def _fan_out(self) -> Iterator[Row]:
        puts = [_put(b"/fan/%d" % number) for number in range(_FAN_OUT_PUTS)]
        with ExitStack() as stack:
            streams = [
                stack.enter_context(self._watch(key=b"/fan/", range_end=b"/fan0"))
                for _ in range(_FAN_OUT_WATCHERS)
            ]

            def publish() -> None:
                self._call("KV/Txn", success=puts)
                for responses in streams:
                    _receive_events(responses, len(puts))

            yield Row(f"Txn of {len(puts)} puts to {len(streams)} watchers", publish)

    # -- Maintenance -------------------------------------------------------------------

    def _hash(self) -> None:
        _expect("has a hash", bool(self._call("Maintenance/HashKV").hash), True)

    def _export(self, versions: int) -> None:
        *blobs, checksum = (part.blob for part in self._call("Maintenance/Snapshot"))
        data = b"".join(blobs)
        _expect("checksum", hashlib.sha256(data).digest(), checksum)
        _expect("has all keys", data.count(PREFIX) >= versions * self._keys, True)

    def _compact(self) -> None:
        self._call("KV/Compact", revision=self._put_quiet_key(), physical=True)
        # Some releases of etcd cannot hash the compacted revision itself.
        self._put_quiet_key()

    def _delete_all(self) -> None:
        _expect("deleted", self._call("KV/DeleteRange", **_ALL).deleted, self._keys)

    # -- Recipes -----------------------------------------------------------------------

    def _lock(self, sessions: Iterator[int]) -> None:
        """Send the requests of etcd's ``concurrency.Mutex``, without the lease."""
        key = key_of(self._keys + next(sessions))
        get_owner = pb.RequestOp(request_range=pb.RangeRequest(**_ALL, **_OLDEST))
        response = self._call(
            "KV/Txn",
            compare=[pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=0)],
            success=[_put(key, b""), get_owner],
        )
        _expect("succeeded", response.succeeded, True)
        owners = response.responses[-1].response_range.kvs
        _expect("owner", [owner.key for owner in owners], [key])
        _expect("deleted", self._call("KV/DeleteRange", key=key).deleted, 1)

    def _queue(self) -> Iterator[Row]:
        with Client([self._server.url]) as client:
            jobs = client.queue("/jobs", size_max=2 * self._keys)
            # Putting the items one by one would take minutes.
            items = [
                _put(b"/jobs/items/%020d-%016d" % (1, number), b"0 0 - job")
                for number in range(self._keys)
            ]
            txns = (
                pb.TxnRequest(success=items[first : first + PUTS_IN_TXN])
                for first in range(0, self._keys, PUTS_IN_TXN)
            )
            fill = partial(self._client.call_each, "KV/Txn", txns)
            yield Row("Create N queue items", fill, _GROWN_SECONDS)
            _expect("queue size", jobs.size(), self._keys)

            def put_and_take() -> None:
                jobs.put("job")
                jobs.take(timeout=_TIMEOUT_SECONDS).done()

            yield Row("Queue of N: put, take and finish", put_and_take)
            _expect("queue size", jobs.size(), self._keys)


def _get_json(connection: HTTPConnection) -> None:
    request = {"key": key_of(0), "range_end": key_of(PAGE_KEYS)}
    connection.request("POST", "/v3/kv/range", _to_json(request))
    _expect("keys", len(json.load(connection.getresponse()).get("kvs", ())), PAGE_KEYS)


def _receive_events(responses: Iterator[pb.WatchResponse], expected: int) -> pb.Event:
    """Wait for a number of events, and return the last one."""
    received = 0
    for response in responses:
        received += len(response.events)
        if response.canceled or received >= expected:
            break
    _expect("events", received, expected)
    _expect("value", response.events[-1].kv.value, _NEW_VALUE)
    return response.events[-1]


def _put(key: bytes, value: bytes = _NEW_VALUE) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))


def _to_json(request: object) -> str:
    return json.dumps(request, default=lambda data: b64encode(data).decode())


def _expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise BenchFailed(f"{what}: expected {expected!r}, but got {found!r}")
