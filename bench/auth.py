"""
Measures the cost of authentication, and the effect of a password-guessing attack.

Run from the root of the project::

    .venv/bin/python bench/auth.py --rounds 9

Each ratio compares two consecutive runs of kvd. The cost of authentication is measured
in requests per second of server CPU time, which other processes affect least. The
attack comes from one address (127.0.0.2) and targets one user.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import signal
import statistics
import sys
import tempfile
import time
from base64 import b64encode
from http.client import HTTPConnection
from pathlib import Path
from typing import Self

from loads import KEYS, Clients, load_keys, wrk

from tests.servers import (
    HOST,
    Implementation,
    Server,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)

CONNECTIONS = 64
GUESSERS = 32
FLOOD_ADDRESS = "127.0.0.2"
SETTLE_SECONDS = 0.3


def basic(user: str, password: str = "pw") -> str:
    return b64encode(f"{user}:{password}".encode()).decode()


def send_request(
    server: Server, method: str, target: str, body: object = None, user: str = ""
) -> int:
    """Send one request and return the response status."""
    connection = HTTPConnection(HOST, server.port, timeout=30)
    headers = {"Authorization": f"Basic {basic(user)}"} if user else {}
    data = None if body is None else json.dumps(body)
    connection.request(method, target, data, headers)
    response = connection.getresponse()
    response.read()
    connection.close()
    return response.status


def enable_authentication(server: Server, users: int) -> None:
    """Create users with a read-only role, and enable authentication."""
    permissions = {"kv": {"read": ["/other/*", "/bench/*"], "write": []}}
    role = {"role": "reader", "permissions": permissions}
    send_request(server, "PUT", "/v2/auth/roles/reader", role)
    for name in ["root", "ann", *(f"u{number}" for number in range(users))]:
        user = {"user": name, "password": "pw", "roles": ["reader"]}
        send_request(server, "PUT", f"/v2/auth/users/{name}", user)
    assert send_request(server, "PUT", "/v2/auth/enable") == 200


def guess_passwords(port: int, stop: object) -> None:
    """Send distinct wrong passwords for one user as fast as the server responds."""

    class Place:
        pass

    place = Place()
    place.port = port
    clients = Clients(place, GUESSERS, source=FLOOD_ADDRESS)
    number = 0

    def next_guess() -> bytes:
        nonlocal number
        number += 1
        field = basic("root", f"wrong{number}")
        return (
            "GET /v2/keys/bench/1/1 HTTP/1.1\r\nHost: bench\r\n"
            f"Authorization: Basic {field}\r\n\r\n"
        ).encode()

    for client in clients.sockets:
        client.sendall(next_guess())
    for client, data in clients.receive_chunks():
        if stop.is_set():
            break
        assert data.startswith((b"HTTP/1.1 401", b"HTTP/1.1 500")), data
        client.sendall(next_guess())
    clients.close()


class PasswordFlood:
    """A context manager for a password-guessing process that can be paused."""

    def __init__(self, server: Server) -> None:
        context = multiprocessing.get_context("spawn")
        self._stop = context.Event()
        self._process = context.Process(
            target=guess_passwords, args=(server.port, self._stop)
        )

    def __enter__(self) -> Self:
        self._process.start()
        time.sleep(2)
        self.pause()
        return self

    def pause(self) -> None:
        os.kill(self._process.pid or 0, signal.SIGSTOP)
        time.sleep(SETTLE_SECONDS)

    def resume(self) -> None:
        os.kill(self._process.pid or 0, signal.SIGCONT)
        time.sleep(SETTLE_SECONDS)

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self.resume()
        self._process.join(30)


def time_first_login(server: Server, user: str) -> float:
    """Return the seconds taken to accept a correct password that is not yet cached."""
    started = time.perf_counter()
    assert send_request(server, "GET", "/v2/keys/bench/1/1", user=user) in {200, 404}
    return time.perf_counter() - started


def row(name: str, ratios: list[float]) -> str:
    spread = f"{min(ratios):.2f} .. {max(ratios):.2f}"
    return f"{name:57}  {statistics.median(ratios):5.2f}  {spread}"


def measure(rounds: int, seconds: int, directory: Path) -> list[str]:
    off, on = (
        single_member(Implementation.KVD, directory / name) for name in ("off", "on")
    )
    try:
        for server in (off, on):
            start_all([server])
            load_keys(server, KEYS)
        enable_authentication(on, 2 * rounds)
        time_first_login(on, "ann")

        def rate(server: Server, user: str = "", *, processor: bool = False) -> float:
            started = server.cpu_seconds()
            load = wrk(
                server,
                directory,
                "GET",
                connections=CONNECTIONS,
                seconds=seconds,
                credentials=basic(user) if user else "",
            )
            if not processor:
                return load.value
            return load.value * seconds / (server.cpu_seconds() - started)

        cost: list[float] = []
        for number in range(rounds):
            one, other = ((on, "ann"), (off, ""))[:: -1 if number % 2 else 1]
            got = {item[0]: rate(*item, processor=True) for item in (one, other)}
            cost.append(got[on] / got[off])
        flooded: list[float] = []
        first: list[float] = []
        with PasswordFlood(on) as flood:
            for number in range(rounds):
                calm, calm_first = (
                    rate(on, "ann"),
                    time_first_login(on, f"u{2 * number}"),
                )
                flood.resume()
                flooded.append(rate(on, "ann") / calm)
                first.append(time_first_login(on, f"u{2 * number + 1}") / calm_first)
                flood.pause()
    finally:
        kill_all([off, on])
    return [
        row("GET throughput, with / without authentication", cost),
        row("Authenticated GET throughput, during / before the attack", flooded),
        row("Time to verify a new password, during / before the attack", first),
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description="measure the cost of authentication")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=int, default=1)
    arguments = parser.parse_args()
    missing = missing_tools("wrk")
    if missing:
        print(f"not installed: {', '.join(missing)}", file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory() as directory:
        rows = measure(arguments.rounds, arguments.seconds, Path(directory))
    print("\n".join(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
