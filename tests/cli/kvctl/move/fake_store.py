"""A minimal fake of the v2 keys API, for import tests."""

from __future__ import annotations

import json
from threading import Lock
from urllib.parse import unquote_to_bytes

from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.move.records import Record, encode_with_replacement
from kvd.cli.kvctl.transport import EndpointResponse
from kvd.net.client_core import parse_endpoint


def v2_record(key, value=None, **others):
    """Build a v2 record. Without a value, it is a directory."""
    if value is None:
        return Record(f"{key}/".encode(), b"", **others)
    return Record(key.encode(), value, **others)


def make_response(status, body):
    return EndpointResponse("http://m1", status, {"x-etcd-index": "9"}, body)


class FakeStore:
    """An in-memory v2 store that keeps values as bytes, like a real server."""

    def __init__(self):
        self.nodes = {}
        self.sent = []
        self.next = []  # scripted responses, returned before real ones

    def cluster(self):
        """Return a cluster that sends its requests to this store."""
        return Cluster(
            [parse_endpoint("http://m1:2379")],
            FakeStoreTransport(self),
            total_seconds=5.0,
            shuffle=lambda given: given,
        )

    def put(self, key, value=None, *, expires=False):
        self.nodes[key] = (value, expires)

    def send(self, method, target, form):
        self.sent.append((method, target, form))
        if self.next:
            return self.next.pop(0)
        path = target.partition("?")[0].removeprefix("/v2/keys")
        key = unquote_to_bytes(path).decode()
        if any(
            self.nodes.get(above, (None,))[0] is not None for above in _ancestors(key)
        ):
            return error_response(104, "Not a directory")
        if method == "GET":
            return self._get(key)
        pairs = (pair.partition(b"=")[::2] for pair in form.split(b"&"))
        plain = (
            (name.decode(), unquote_to_bytes(value.replace(b"+", b" ")))
            for name, value in pairs
        )
        return self._set(key, dict(plain))

    def _get(self, key):
        if key not in self.nodes:
            return error_response(100, "Key not found")
        value, expires = self.nodes[key]
        node = {"key": key}
        if value is None:
            node["dir"] = True
        else:
            text = value.decode(errors="surrogateescape")
            node["value"] = encode_with_replacement(text).decode()
        if expires:
            node |= {"expiration": "2030", "ttl": 5}
        return make_response(200, json.dumps({"action": "get", "node": node}).encode())

    def _set(self, key, fields):
        existing = self.nodes.get(key)
        if fields.get("prevExist") == b"false" and existing is not None:
            return error_response(105, "Key already exists")
        if fields.get("prevExist") == b"true" and existing is None:
            return error_response(100, "Key not found")
        value = None if "dir" in fields else fields["value"]
        if "prevValue" in fields and existing[0] != fields["prevValue"]:
            return error_response(101, "Compare failed")
        may = fields.get("prevExist") == b"true" and value is None
        if existing is not None and existing[0] is None and not may:
            return error_response(102, "Not a file")
        self.nodes[key] = (value, "ttl" in fields)
        return make_response(
            200, json.dumps({"action": "set", "node": {"key": key}}).encode()
        )


class FakeStoreTransport:
    """A thread-safe fake transport that forwards requests to a fake store."""

    authorization = ""
    responses = sent = ()

    def __init__(self, store):
        self._store = store
        self._guard = Lock()

    def send(self, endpoint, request, deadline):
        with self._guard:
            form = request.body or b""
            response = self._store.send(request.method, request.target, form)
        if isinstance(response, BaseException):
            raise response
        return response


def _ancestors(key):
    parts = key.split("/")[1:-1]
    return ["/" + "/".join(parts[:count]) for count in range(1, len(parts) + 1)]


def error_response(code, message, **more):
    return make_response(
        400,
        json.dumps(
            {"errorCode": code, "message": message, "index": 9, **more}
        ).encode(),
    )
