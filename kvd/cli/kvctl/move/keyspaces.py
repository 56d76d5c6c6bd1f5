"""
Reads and writes the keys of an export, with kvctl's blocking requests.

All requests are safe to repeat. If a repeated create finds its own key, the import
counts that key as unchanged. The methods raise :class:`KeysApiError` or
:class:`ErrorResponse` for a rejection, and another :class:`ClusterError` if there is no
valid response.
"""

from __future__ import annotations

import time
from base64 import b64decode
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

import attrs

from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.errors import ErrorResponse, InvalidResponse, KeysApiError
from kvd.cli.kvctl.gateway import (
    BlockingGatewayClient,
    Message,
    as_bytes,
    prefix_range_end,
)
from kvd.cli.kvctl.move.records import (
    MARKER,
    REPLACEMENT,
    Header,
    Record,
    Revisions,
    next_page_limit,
    record_of_v2_node,
)
from kvd.cli.kvctl.node import (
    KeysResponse,
    V2Node,
    encode_form,
    key_request_path,
    parse_response,
)
from kvd.cli.kvctl.transport import FORM, ClientRequest
from kvd.errors import ErrorCode
from kvd.net.client_core import ErrorKind, parse_error

# A position in a (node, record) pair.
_RECORD: Final = 1

LEASES_MAX: Final = 100_000
"""Maximum number of lease TTLs that an export caches to avoid repeated queries."""
_ATTEMPTS_MAX: Final = 3


@attrs.frozen
class V2Keyspace:
    """
    The v2 keys of a cluster.

    :param seconds: the timeout per request, or 0 to use the command's timeouts.
    """

    _cluster: Cluster
    _seconds: float = 0.0

    def export(
        self, prefix: str, *, piecewise: bool
    ) -> tuple[Header, Iterator[Record]]:
        """Start to read a tree, in one request or with one per directory."""
        found = self._send(
            "GET", prefix, quorum="true", recursive=str(not piecewise).lower()
        )
        header = Header(prefix=prefix, index=found.etcd_index, piecewise=piecewise)
        return header, self.walk(found.node, piecewise=piecewise)

    def walk(self, top: V2Node, *, piecewise: bool) -> Iterator[Record]:
        """Yield a tree in key order, without expired nodes and implied directories."""
        stack = [(top, _node_to_record(top))]
        while stack:
            node, record = stack.pop()
            if piecewise and node.is_dir and node is not top:
                if found := self._read(node.key):
                    node, record = found, _node_to_record(found)
                # The server alters a name that is not valid UTF-8, so that it cannot be
                # looked up. Keep such a directory, since it may still exist.
                elif REPLACEMENT not in node.key:
                    continue
            if node.expiration and node.ttl <= 0:
                continue
            if node.key and (node.expiration or not node.nodes):
                yield record
            children = ((child, _node_to_record(child)) for child in node.nodes or ())
            stack += sorted(children, key=lambda pair: pair[_RECORD].key, reverse=True)

    def find(self, key: bytes) -> Record | None:
        """Read a key, or a directory without its contents. Return None if missing."""
        node = self._read(key.decode(errors="surrogateescape"))
        return None if node is None else _node_to_record(node)

    def create(self, record: Record) -> Record | None:
        """Create a key and return None, or return the record that already exists."""
        try:
            self._write(record, prevExist="false")
        except KeysApiError as error:
            if error.code != ErrorCode.KEY_EXISTS:
                raise
            # Try again if the existing key has been deleted in the meantime.
            return self.find(record.key) or self.create(record)
        return None

    def replace(self, record: Record, existing: Record) -> None:
        """Overwrite an existing key. An existing directory keeps its contents."""
        if existing.key.endswith(b"/"):
            self._write(record, prevExist="true")
        else:
            self._write(record)

    def has_value(self, record: Record) -> bool:
        """
        Return whether a key has exactly this value, by swapping it for the same value.

        Unlike a read, this works for values that are not valid UTF-8.
        """
        value = (record.value or b"").decode(errors="surrogateescape")
        try:
            self._write(record, prevValue=value)
        except KeysApiError as error:
            if error.code != ErrorCode.COMPARE_FAILED:
                raise
            return False
        return True

    def _read(self, key: str) -> V2Node | None:
        try:
            return self._send("GET", key, quorum="true").node
        except KeysApiError as error:
            if error.code != ErrorCode.KEY_NOT_FOUND:
                raise
            return None

    def _write(self, record: Record, **fields: str) -> None:
        if record.key.endswith(b"/"):
            fields["dir"] = "true"
        else:
            fields["value"] = (record.value or b"").decode(errors="surrogateescape")
        if record.ttl is not None:
            fields["ttl"] = str(max(1, record.ttl))
        self._send("PUT", record.key.decode(errors="surrogateescape"), **fields)

    def _send(self, method: str, key: str, **fields: str) -> KeysResponse:
        target, form = key_request_path(key.rstrip("/") or "/"), encode_form(fields)
        if method == "GET":
            request = ClientRequest(
                method, f"{target}?{form}", long_poll=self._seconds > 0
            )
        else:
            request = ClientRequest(method, target, form.encode(), FORM)
        deadline = time.monotonic() + self._seconds if self._seconds else None
        response = self._cluster.send(request, deadline=deadline)
        if response.status >= 400 and b'"errorCode"' not in response.body:
            message, _ = parse_error(response.body)
            raise ErrorResponse(f"{response.status}: {message}", response.status)
        return parse_response(response)


def _node_to_record(node: V2Node) -> Record:
    ttl = node.ttl if node.expiration else None
    revisions = Revisions(node.created_index, node.modified_index)
    return record_of_v2_node(node.key, node.value, node.is_dir, ttl, revisions)


@attrs.frozen
class V3Keyspace:
    """The v3 keys of a cluster, and their leases."""

    _gateway: BlockingGatewayClient
    _granted_leases: set[int] = attrs.field(factory=set, init=False)

    def export(self, prefix: str) -> tuple[Header, Iterator[Record]]:
        """Start to read the keys with a prefix, in pages at the current revision."""
        first = as_bytes(prefix)
        end = prefix_range_end(first)
        page = self._call("kv/range", key=first or b"\0", range_end=end, limit=100)
        revision = page["header"]["revision"]
        records = self._add_ttls(self._scan(page, end, revision))
        return Header(prefix=prefix, index=revision, api="3"), records

    def _scan(self, page: Message, end: bytes, revision: int) -> Iterator[Record]:
        while True:
            records = [_kv_to_record(kv) for kv in page.get("kvs", ())]
            yield from (record for record in records if record.key != MARKER.encode())
            if not page.get("more"):
                return
            key, limit = records[-1].key + b"\0", next_page_limit(records)
            page = self._call(
                "kv/range", key=key, range_end=end, limit=limit, revision=revision
            )

    def _add_ttls(self, records: Iterator[Record]) -> Iterator[Record]:
        """Add the remaining TTL to each key with a lease, and skip expired keys."""

        @lru_cache(LEASES_MAX)
        def remaining_ttl(lease: int) -> int:
            return int(self._call("lease/timetolive", ID=lease).get("TTL", 0))

        for record in records:
            if not record.lease:
                yield record
            elif (ttl := remaining_ttl(record.lease)) > 0:
                yield attrs.evolve(record, ttl=ttl)

    def find(self, key: bytes) -> Record | None:
        """Read one key, or return None if it does not exist."""
        kvs = self._call("kv/range", key=key).get("kvs")
        return _kv_to_record(kvs[0]) if kvs else None

    def create(self, record: Record) -> Record | None:
        """Create a key and return None, or return the record that already exists."""
        is_absent = {"key": record.key, "target": "CREATE", "create_revision": 0}
        read = {"request_range": {"key": record.key}}
        result = self._write(record, compare=[is_absent], failure=[read])
        if result.get("succeeded"):
            return None
        return _kv_to_record(result["responses"][0]["response_range"]["kvs"][0])

    def replace(self, record: Record, _existing: Record) -> None:
        """Overwrite an existing key."""
        self._write(record)

    def _write(self, record: Record, **condition: object) -> Message:
        """Put a key in a transaction, and grant its lease again if that has expired."""
        put = {"key": record.key, "value": record.value, "lease": record.lease}
        attempts = 0
        while True:
            self._grant_lease(record)
            try:
                return self._call("kv/txn", success=[{"request_put": put}], **condition)
            except ErrorResponse as error:
                attempts += 1
                if (
                    error.kind is not ErrorKind.LEASE_NOT_FOUND
                    or attempts == _ATTEMPTS_MAX
                ):
                    raise
                self._granted_leases.discard(record.lease)

    def _grant_lease(self, record: Record) -> None:
        if not record.lease or record.lease in self._granted_leases:
            return
        try:
            self._call("lease/grant", ID=record.lease, TTL=record.ttl)
        except ErrorResponse as error:
            if error.kind is not ErrorKind.LEASE_EXISTS:
                raise
        self._granted_leases.add(record.lease)

    def _call(self, method: str, **message: object) -> Message:
        response = self._gateway.request(method, message, reads=True)
        if method.startswith("kv/") and "header" not in response:
            raise InvalidResponse("the response is not from the v3 API")
        return response


def _kv_to_record(kv: Message) -> Record:
    key, value = b64decode(kv["key"]), b64decode(kv.get("value", ""))
    revisions = Revisions(kv.get("create_revision", 0))
    return Record(key, value, lease=kv.get("lease", 0), revisions=revisions)
