"""Tests that a real member's memory use stays proportional to its stored data."""

import contextlib
import socket
import sys
import time
from http.client import HTTPConnection

import pytest

from kvd.testing.servers import FORM
from tests.support.polling import until
from tests.support.servers import HOST, Server, start_all

MIB = 1 << 20
SECONDS = 60
ALLOWED_BYTES = 128 * MIB
"""
Allowed growth, for the Raft log tail, the event history (each has its own byte limit),
and free memory that the C library retains.
"""


@pytest.fixture
def member(make_cluster) -> Server:
    (server,) = make_cluster(1)
    return server


def write(server: Server, key: str, value: bytes, times: int) -> None:
    """Write one key again and again on one connection."""
    connection = HTTPConnection(HOST, server.port, timeout=SECONDS)
    for _ in range(times):
        connection.request("PUT", f"/v2/keys{key}", b"value=" + value, FORM)
        response = connection.getresponse()
        response.read()
        assert response.status in {200, 201}
    connection.close()


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("letters", "mebibytes", "times"),
    [("\N{GRINNING FACE}", 9.9, 6), ("", 1, 150)],
    ids=["some of the largest", "many large ones"],
)
def test_overwriting_a_key_does_not_accumulate_memory(
    member, letters, mebibytes, times
):
    value = letters.encode().ljust(int(mebibytes * MIB), b"a")
    allowed = member.resident_bytes() + ALLOWED_BYTES
    # As a Python str, the value with an emoji takes four bytes per character.
    assert times * sys.getsizeof(value.decode()) > 1.1 * ALLOWED_BYTES
    write(member, "/k", value, times)
    # The last snapshot may still be in progress.
    until(lambda: member.resident_bytes() < allowed, "little memory")
    member.stop()
    start_all([member])
    until(lambda: member.resident_bytes() < allowed, "little memory after a restart")


class StalledClients:
    """Connections that send large or incomplete requests, and never read or close."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._clients: list[tuple[socket.socket, memoryview]] = []

    def connect(self, count: int, data: bytes) -> None:
        """Open ``count`` connections that will each send ``data``."""
        for _ in range(count):
            client = socket.create_connection((HOST, self._port))
            client.setblocking(False)
            self._clients.append((client, memoryview(data)))

    def send_more(self) -> None:
        """Send as much pending data as the sockets accept, without reading."""
        for place, (client, data) in enumerate(self._clients):
            left = data
            with contextlib.suppress(BlockingIOError, ConnectionError):
                while left:
                    left = left[client.send(left) :]
            self._clients[place] = client, left

    def close(self) -> None:
        for client, _ in self._clients:
            client.close()


def test_stalled_clients_use_bounded_memory(member):
    value = b"\x01" * (4 * MIB)  # six times larger when JSON-escaped
    write(member, "/long", value, 1)
    write(member, "/watched", b"1", 1)
    allowed = member.resident_bytes() + ALLOWED_BYTES
    head = b"HTTP/1.1\r\nHost: k\r\n"
    form = b"Content-Type: application/x-www-form-urlencoded\r\n"
    length = b"Content-Length: %d\r\n\r\n" % (10 * MIB)
    keys = b"/v2/keys"
    hostile = StalledClients(member.port)
    try:
        unfinished = b"PUT %b/a %b%b%b" % (keys, head, form, length)
        hostile.connect(40, unfinished + b"a" * (10 * MIB - 1))
        hostile.connect(100, b"GET %b/a %bX: " % (keys, head) + b"y" * (MIB // 2))
        hostile.connect(100, b"GET %b/long %b\r\n" % (keys, head))
        hostile.connect(100, b"DELETE %b/long?prevValue=x %b\r\n" % (keys, head))
        watch = b"wait=true&stream=true"
        hostile.connect(100, b"GET %b/watched?%b %b\r\n" % (keys, watch, head))
        hostile.connect(300, b"")
        for _ in range(25):
            hostile.send_more()
            write(member, "/watched", b"w" * 100_000, 1)
            assert member.resident_bytes() < allowed
            time.sleep(0.3)  # Let grants lapse, which admits further uploads.
    finally:
        hostile.close()
