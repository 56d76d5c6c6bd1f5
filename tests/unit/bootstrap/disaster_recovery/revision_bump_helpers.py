"""Gateway requests for the tests of the revision bump."""

import json

from tests.unit.server.harness import PUT


def post(harness, method, **message):
    body = json.dumps(message).encode()
    head = b"POST /v3/%b HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
    return harness.fetch(head % (method, len(body)) + body)


def document(response):
    return json.loads(response.partition(b"\r\n\r\n")[2])


def write(harness):
    """Write through both APIs; return the v2 index and the v3 revision."""
    index = document(harness.fetch(PUT))["node"]["modifiedIndex"]
    header = document(post(harness, b"kv/put", key="YQ=="))["header"]
    return index, int(header["revision"])
