"""
Load generators for the v2 API: wrk, and small clients for bulk loads and watchers.
"""

import os
import selectors
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from bench.table import BenchFailed, Measurement, read_wrk
from tests.support.servers import HOST, Server

KEYS = 10_000
VALUE = "v" * 64
TIMEOUT_SECONDS = 60.0
# Without a parameter, kvd's read is linearizable and etcd's is local.
LOCAL_READ = "?quorum=false"
# The wrk script builds all requests up front, so that this is not measured.
SCRIPT = """
local method, keys, value, query = "{method}", {keys}, "{value}", "{query}"
local requests, headers, body = {{}}, {{}}, nil
function init(args)
  if "{credentials}" ~= "" then
    headers["Authorization"] = "Basic {credentials}"
  end
  if "{connection}" ~= "" then
    headers["Connection"] = "{connection}"
  end
  if method == "PUT" then
    headers["Content-Type"] = "application/x-www-form-urlencoded"
    body = "value=" .. value
  end
  for key = 0, keys - 1 do
    local path = "/v2/keys/bench/" .. (key % 100) .. "/" .. key .. query
    requests[key] = wrk.format(method, path, headers, body)
  end
  math.randomseed(os.time() + tonumber(tostring({{}}):sub(8), 16) % 65536)
end
function request()
  return requests[math.random(0, keys - 1)]
end
"""


def path_of(key: int) -> str:
    """Return a key's URL path, spread over 100 directories as in the wrk script."""
    return f"/v2/keys/bench/{key % 100}/{key}"


def wrk(
    server: Server,
    directory: Path,
    method: str,
    *,
    connections: int,
    seconds: int,
    query: str = "",
    credentials: str = "",
    url: str = "",
    reconnect: bool = False,
) -> Measurement:
    """
    Run wrk against random keys at the highest rate that the server sustains.

    :param credentials: base64-encoded user name and password.
    :param url: overrides the server's default URL.
    :param reconnect: open a new connection for each request.
    """
    script = (
        directory / f"{method.lower()}{len(query)}{len(credentials)}{reconnect}.lua"
    )
    script.write_text(
        SCRIPT.format(
            method=method,
            keys=KEYS,
            value=VALUE,
            query=query,
            credentials=credentials,
            connection="close" if reconnect else "",
        ),
        encoding="ascii",
    )
    command = [
        "wrk", "--latency", "--threads", "1", "--connections", str(connections),
        "--duration", f"{seconds}s", "--timeout", "10s", "--script", str(script),
        url or server.url,
    ]  # fmt: skip
    before, started = os.times(), time.perf_counter()
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=seconds + 60, check=False
    )
    spent, after = time.perf_counter() - started, os.times()
    used = sum(after[2:4]) - sum(before[2:4])  # CPU time of finished children
    if done.returncode:
        raise BenchFailed(f"wrk failed:\n{done.stdout}{done.stderr}")
    return read_wrk(done.stdout, used / spent)


def load_keys(server: Server, count: int, connections: int = 64) -> None:
    """Set every key once."""
    requests = iter(
        (
            f"PUT {path_of(key)} HTTP/1.1\r\nHost: bench\r\n"
            "Content-Type: application/x-www-form-urlencoded\r\n"
            f"Content-Length: {len(VALUE) + 6}\r\n\r\nvalue={VALUE}"
        ).encode()
        for key in range(count)
    )
    clients = Clients(server, min(connections, count))
    try:
        for client in clients.sockets:
            client.sendall(next(requests))
        left = count
        for client, data in clients.receive_chunks():
            if not data.startswith((b"HTTP/1.1 201", b"HTTP/1.1 200")):
                raise BenchFailed(f"a key was refused: {data!r}")
            left -= 1
            if not left:
                break
            request = next(requests, None)
            if request is not None:
                client.sendall(request)
    finally:
        clients.close()


def fan_out(server: Server, watchers: int, sets: int) -> Measurement:
    """
    Measure events per second delivered to long-polls that all watch one key.

    The time runs from each write until the last watcher has its event. Re-establishing
    the watches between writes is not measured.
    """
    poll = b"GET /v2/keys/fan?wait=true HTTP/1.1\r\nHost: bench\r\n\r\n"
    change = (
        b"PUT /v2/keys/fan HTTP/1.1\r\nHost: bench\r\n"
        b"Content-Type: application/x-www-form-urlencoded\r\n"
        b"Content-Length: 7\r\n\r\nvalue=1"
    )
    clients = Clients(server, watchers)
    writer = socket.create_connection((HOST, server.port), TIMEOUT_SECONDS)
    spent = used = 0.0
    try:
        for _ in range(sets):
            for client in clients.sockets:
                client.sendall(poll)
            clients.read_until_all_contain(b"\r\n\r\n", count=1)
            begin, busy_before = time.perf_counter(), time.process_time()
            writer.sendall(change)
            clients.read_until_all_contain(b"0\r\n\r\n", count=1)
            spent += time.perf_counter() - begin
            used += time.process_time() - busy_before
            writer.recv(65536)
    finally:
        clients.close()
        writer.close()
    return Measurement(watchers * sets / spent, busy=used / spent)


class Clients:
    """Many client connections, multiplexed in one thread."""

    def __init__(self, server: Server, count: int, source: str = HOST) -> None:
        self._selector = selectors.DefaultSelector()
        self.sockets: list[socket.socket] = []
        for _ in range(count):
            client = socket.create_connection(
                (HOST, server.port), TIMEOUT_SECONDS, (source, 0)
            )
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._selector.register(client, selectors.EVENT_READ, client)
            self.sockets.append(client)

    def close(self) -> None:
        self._selector.close()
        for client in self.sockets:
            client.close()

    def receive_chunks(self) -> Iterator[tuple[socket.socket, bytes]]:
        """Yield (socket, data) for each chunk received, indefinitely."""
        while True:
            ready = self._selector.select(TIMEOUT_SECONDS)
            if not ready:
                raise BenchFailed("no response was received")
            for key, _ in ready:
                data = key.data.recv(65536)
                if not data:
                    raise BenchFailed("a connection was closed")
                yield key.data, data

    def read_until_all_contain(self, end: bytes, count: int) -> None:
        """Read until every connection has received ``end`` at least ``count`` times."""
        seen = dict.fromkeys(self.sockets, b"")
        left = len(seen)
        for client, data in self.receive_chunks():
            before = seen[client].count(end) >= count
            seen[client] += data
            if not before and seen[client].count(end) >= count:
                left -= 1
                if not left:
                    return
