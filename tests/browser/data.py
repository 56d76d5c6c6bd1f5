"""Helpers that write test data to real members."""

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import quote, urlencode

from kvd.testing.servers import FORM
from tests.support.polling import until
from tests.support.servers import HOST, Server, call_v3
from tests.support.ttls import LONG_TTL

RESPONSE_SECONDS = 30
WRITERS = 50


def write(
    server: Server,
    method: str,
    target: str,
    body: str = "",
    headers: Mapping[str, str] = FORM,
) -> None:
    """Send a write, and wait for its success; the machine may be busy."""
    connection = HTTPConnection(HOST, server.port, timeout=RESPONSE_SECONDS)
    try:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        output = response.read()
        assert response.status in {200, 201}, output
    finally:
        connection.close()


def start_without_health(server: Server) -> None:
    """Start a member that will not become healthy, and wait until it serves the UI."""
    server.start()
    until(lambda: server.fetch("/ui/")[0] == 200, server.log_tail)


def put(server: Server, path: str, value: str, **options: object) -> None:
    """Set a key of v2."""
    form = urlencode({"value": value, **options}, errors="surrogateescape")
    write(server, "PUT", "/v2/keys" + quote(path, errors="surrogateescape"), form)


def put_v3(server: Server, pairs: Mapping[str, str]) -> None:
    """Set v3 keys in one transaction."""
    puts = [
        {"request_put": {"key": encode(key), "value": encode(value)}}
        for key, value in pairs.items()
    ]
    write(server, "POST", "/v3/kv/txn", json.dumps({"success": puts}))


def set_key(server: Server, api: str, path: str, value: str) -> None:
    """Set a key of the API ``v2`` or ``v3``."""
    if api == "v2":
        put(server, path, value)
    else:
        put_v3(server, {path: value})


def read_key(server: Server, api: str, path: str) -> str:
    """Return the value of a key of the API ``v2`` or ``v3``."""
    if api == "v2":
        return json.loads(server.fetch(f"/v2/keys{quote(path)}")[2])["node"]["value"]
    request = json.dumps({"key": encode(path)})
    (pair,) = json.loads(server.fetch("/v3/kv/range", "POST", request)[2])["kvs"]
    return b64decode(pair.get("value", "")).decode(errors="surrogateescape")


def encode(text: str) -> str:
    """Return text in Base64, as the v3 gateway takes it."""
    return b64encode(text.encode(errors="surrogateescape")).decode()


def delete(server: Server, path: str) -> None:
    """Delete a key of v2, or a directory with all that is in it."""
    target = "/v2/keys" + quote(path, errors="surrogateescape")
    write(server, "DELETE", f"{target}?recursive=true")


def delete_key(server: Server, api: str, path: str) -> None:
    """Delete a key of the API ``v2`` or ``v3``."""
    if api == "v2":
        delete(server, path)
    else:
        write(server, "POST", "/v3/kv/deleterange", json.dumps({"key": encode(path)}))


def put_leased(server: Server, path: str, lease: int) -> None:
    """Grant a long lease with this ID, and attach a new v3 key to it."""
    write(server, "POST", "/v3/lease/grant", json.dumps({"ID": lease, "TTL": LONG_TTL}))
    message = {"key": encode(path), "value": encode("leased"), "lease": lease}
    write(server, "POST", "/v3/kv/put", json.dumps(message))


def call(
    server: Server, method: str, message: object, headers: Mapping[str, str] = FORM
) -> None:
    """Call a method of the v3 gateway, and wait for its success."""
    write(server, "POST", f"/v3/{method}", json.dumps(message), headers)


def prefix_range(directory: str) -> dict[str, str]:
    """Return the fields that name the v3 keys in a directory."""
    return {"key": encode(f"{directory}/"), "range_end": encode(f"{directory}0")}


def delete_many(server: Server, directory: str, count: int) -> None:
    """Create v3 keys in a directory, and delete them all in one revision."""
    for first in range(0, count, 125):
        numbers = range(first, min(count, first + 125))
        put_v3(server, {f"{directory}/{number:04}": "old" for number in numbers})
    call(server, "kv/deleterange", prefix_range(directory))


def put_often(
    server: Server, key: str, count: int, headers: Mapping[str, str] = FORM
) -> None:
    """Make this many revisions of a v3 key, with concurrent clients."""
    body = json.dumps({"key": encode(key), "value": encode("often")})

    def put_share(writer: int) -> None:
        connection = HTTPConnection(HOST, server.port, timeout=RESPONSE_SECONDS)
        with closing(connection):
            for _ in range(writer, count, WRITERS):
                connection.request("POST", "/v3/kv/put", body, headers)
                response = connection.getresponse()
                output = response.read()
                assert response.status == 200, output

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(put_share, range(WRITERS)))


def revision_of(server: Server) -> int:
    """Return the current v3 revision."""
    return int(call_v3(server, "kv/range", key="AA==")["header"]["revision"])


def compact(server: Server, revision: int) -> None:
    """Discard the v3 history before a revision."""
    call(server, "kv/compaction", {"revision": revision, "physical": True})
