"""A background writer and test data for live migration tests."""

import json
import threading
import time
from base64 import b64decode, b64encode
from itertools import count, cycle

from tests.support.polling import WAIT_TIMEOUT_SECONDS, until

ALL = {"key": "AA==", "range_end": "AA=="}
_OPERATIONS_MAX = 128


def text(data):
    """Encode bytes as base64 for a JSON gateway message."""
    return b64encode(data).decode()


class Writer:
    """
    A thread that writes v2 and v3 keys, some with short TTLs, until it is stopped.
    """

    def __init__(self, servers):
        self._servers = servers
        self.done = 0
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def wait(self, more):
        before = self.done
        until(lambda: self.done >= before + more, "the writer goes on")

    def stop(self):
        self._stopping.set()
        self._thread.join(WAIT_TIMEOUT_SECONDS)
        assert not self._thread.is_alive()

    def _run(self):
        for self.done in count():
            if self._stopping.wait(0.05):
                return
            name, value = f"/live/{self.done % 37}", f"{self.done} ä"
            if self.done % 5:
                self._v3(name, value)
                self._v2("PUT", name, f"value={self.done}")
            else:
                self._v3(name, None)
                self._v2("DELETE", name)
                self._v2("PUT", f"/brief/{self.done}", "value=1&ttl=1")
                self._put_short_lived(f"/brief/{self.done}")

    def _send(self, *request):
        """Send an idempotent write, trying each member until one responds."""
        for server in cycle(self._servers):
            status = server.fetch(*request)[0]
            if 0 < status < 500:
                return
            time.sleep(0.05)  # the only member of a cluster may be starting

    def _v2(self, method, name, form=None):
        self._send(f"/v2/keys{name}", method, form)

    def _v3(self, name, value):
        """Put or delete a key and its binary-named twin in one transaction."""
        operations = []
        for key in (name.encode() + b"\xff", name.encode()):
            fields = {"key": text(key)}
            if value is None:
                operations.append({"request_delete_range": fields})
            else:
                operations.append(
                    {"request_put": fields | {"value": text(value.encode())}}
                )
        self._send("/v3/kv/txn", "POST", json.dumps({"success": operations}))

    def _put_short_lived(self, name):
        """Write a key with its own two-second lease."""
        lease = self.done + 1
        self._send("/v3/lease/grant", "POST", json.dumps({"ID": lease, "TTL": 2}))
        put = {"key": text(name.encode()), "lease": lease}
        self._send("/v3/kv/put", "POST", json.dumps(put))


def fill(server, number):
    """Write ``number`` v3 keys with binary names and values, some with leases."""
    for lease in range(10**9, 10**9 + 10):
        grant = json.dumps({"ID": lease, "TTL": 3600})
        assert server.fetch("/v3/lease/grant", "POST", grant)[0] == 200
    for first in range(0, number, _OPERATIONS_MAX):
        operations = [
            {
                "request_put": {
                    "key": text(
                        b"/many/%d/" % (item % 100) + item.to_bytes(3) + b"/ \xc3"
                    ),
                    "value": text(item.to_bytes(4) * (item % 50)),
                    "lease": 10**9 + item % 10 if item % 7 == 0 else 0,
                }
            }
            for item in range(first, min(first + _OPERATIONS_MAX, number))
        ]
        body = json.dumps({"success": operations})
        assert server.fetch("/v3/kv/txn", "POST", body)[0] == 200


def stored_keys(server):
    """Return a cluster's v2 and v3 test keys, except the short-lived ones."""

    def fetch_json(*request):
        return json.loads(until(lambda: server.fetch(*request)[2], "an answer"))

    found = fetch_json("/v3/kv/range", "POST", json.dumps(ALL))
    keys = {
        (3, b64decode(kv["key"])): (b64decode(kv.get("value", "")), kv.get("lease"))
        for kv in found.get("kvs", ())
        if not b64decode(kv["key"]).startswith(b"/brief/")
    }
    tree = fetch_json("/v2/keys/live?recursive=true&quorum=true")
    return keys | {(2, item["key"]): item["value"] for item in tree["node"]["nodes"]}


def revisions(server, api):
    """Return the revision or index of a cluster, and those of its lasting keys."""

    def fetch_json(*request):
        return json.loads(until(lambda: server.fetch(*request)[2], "a response"))

    if api == 2:
        nodes = fetch_json("/v2/keys/live?recursive=true&quorum=true")["node"]["nodes"]
        keys = {n["key"]: (n["createdIndex"], n["modifiedIndex"]) for n in nodes}
        return fetch_json("/v2/keys/absent?quorum=true")["index"], keys
    found = fetch_json("/v3/kv/range", "POST", json.dumps(ALL | {"keys_only": True}))
    fields = "create_revision", "mod_revision", "version"
    return int(found["header"]["revision"]), {
        kv["key"]: tuple(int(kv[field]) for field in fields)
        for kv in found["kvs"]
        if not b64decode(kv["key"]).startswith(b"/brief/")
    }
