"""
Malicious and broken clients that repeatedly attack a member's ports.

Each attack returns a short outcome for the statistics. The server must respond with an
HTTP status below 500 (or 501, 503, 505), an AMP or TLS rejection, or nothing.
"""

import random
import re
import socket
import struct
import threading
from collections import Counter
from collections.abc import Callable

HOST = "127.0.0.1"
_STATUS = re.compile(rb"HTTP/1\.[01] (\d\d\d)")
_FINE = {*range(100, 500), 501, 503, 505}
LINE = b"PUT /v2/keys/fuzz HTTP/1.1\r\nHost: h\r\n"
FORM = b"Content-Type: application/x-www-form-urlencoded\r\n"
GET = b"GET /v2/keys/ HTTP/1.1\r\nHost: h\r\n\r\n"

Attack = Callable[["AttackConnection"], str]


class AttackConnection:
    """One attacking connection and its random generator."""

    def __init__(self, port: int, rng: random.Random, seconds: float = 3.0) -> None:
        self.random = rng
        self.socket = socket.create_connection((HOST, port), timeout=seconds)

    def say(self, *chunks: bytes) -> None:
        for chunk in chunks:
            self.socket.sendall(chunk)

    def hear(self, size: int = 4096) -> bytes:
        """Receive until the other side closes, has sent enough, or is silent."""
        received = b""
        try:
            while len(received) < size:
                data = self.socket.recv(4096)
                if not data:
                    break
                received += data
        except TimeoutError, ConnectionError:
            pass
        return received

    def read_response(self) -> str:
        """Receive an HTTP response, and check that its status is acceptable."""
        received = self.hear()
        for status in map(int, _STATUS.findall(received)):
            if status not in _FINE:
                raise AssertionError(f"status {status}: {received[:300]!r}")
        found = _STATUS.search(received)
        return found[1].decode() if found else "closed"


# -- Attacks on the client port --------------------------------------------------------


def random_bytes(visit: AttackConnection) -> str:
    visit.say(visit.random.randbytes(visit.random.randrange(1, 5000)))
    visit.socket.shutdown(socket.SHUT_WR)
    return visit.read_response()


def request_smuggling(visit: AttackConnection) -> str:
    head = visit.random.choice(
        [
            b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
            b"Content-Length: 5\r\nContent-Length: 6\r\n",
            b"Content-Length: +5\r\n",
            b"Content-Length: 5, 5\r\n",
            b"Content-Length: -1\r\n",
            b"Content-Length: 18446744073709551616\r\n",
            b"Transfer-Encoding: chunked, identity\r\n",
            b"Transfer-Encoding : chunked\r\n",
            b"Transfer-Encoding:\x0bchunked\r\n",
        ]
    )
    visit.say(
        LINE, FORM, head, b"\r\n", b"0\r\n\r\nDELETE /v2/keys/kept HTTP/1.1\r\n\r\n"
    )
    visit.socket.shutdown(socket.SHUT_WR)
    return visit.read_response()


def malformed_target(visit: AttackConnection) -> str:
    rng = visit.random
    target = rng.choice(
        [
            b"/v2/keys/%zz",
            b"/v2/keys/%00%ff%fe",
            b"/v2/keys/\xff\xfe\x00",
            b"/v2/keys" + b"/d" * rng.randrange(1, 20_000),
            b"/v2/keys/" + b"x" * rng.randrange(1, 60_000),
            b"/v2/keys/..%2f..%2f..%2fetc/passwd",
            b"/v2/keys/a?ttl=" + b"9" * 6000,
            b"/v2/keys/a?prevIndex=1_000&waitIndex=%EF%BC%91",
            b"*",
            b"http://[::1/v2/keys",
        ]
    )
    method = rng.choice([b"GET", b"PUT", b"DELETE", b"POST", b"HEAD", b"BREW"])
    visit.say(
        method, b" ", target, b" HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"
    )
    return visit.read_response()


def endless_headers(visit: AttackConnection) -> str:
    try:
        visit.say(LINE)
        for number in range(40_000):
            visit.say(b"X-%d: %s\r\n" % (number, b"y" * 90))
    except TimeoutError, ConnectionError:
        return "cut"
    return visit.read_response()


def slow_header(visit: AttackConnection) -> str:
    """Send a request one byte at a time, and expect the server's header timeout."""
    try:
        for byte in LINE * 3:
            visit.say(bytes([byte]))
            visit.socket.settimeout(0.2)
            try:
                if not visit.socket.recv(4096):
                    return "closed"
                return "408"
            except TimeoutError:
                continue
    except ConnectionError:
        return "closed"
    raise AssertionError("a slow header was waited for")


def truncated_body(visit: AttackConnection) -> str:
    visit.say(LINE, FORM, b"Content-Length: 1000\r\n\r\nvalue=half")
    return visit.read_response()


def large_body(visit: AttackConnection) -> str:
    try:
        visit.say(LINE, FORM, b"Content-Length: 12000000\r\n\r\n")
        for _ in range(120):
            visit.say(b"v" * 100_000)
    except TimeoutError, ConnectionError:
        pass
    return visit.read_response()


def deep_json(visit: AttackConnection) -> str:
    body = b"[" * 20_000
    visit.say(
        b"POST /v2/members HTTP/1.1\r\nHost: h\r\nContent-Type: application/json\r\n"
        b"Connection: close\r\nContent-Length: %d\r\n\r\n" % len(body),
        body,
    )
    return visit.read_response()


def pipelined(visit: AttackConnection) -> str:
    """Pipeline many requests without reading the responses."""
    try:
        for _ in range(50):
            visit.say(GET * 40)
    except TimeoutError, ConnectionError:
        return "held back"
    return visit.read_response()


def wrong_password(visit: AttackConnection) -> str:
    visit.say(
        b"GET /v2/keys/ HTTP/1.1\r\nHost: h\r\nConnection: close\r\n"
        b"Authorization: Basic %b\r\n\r\n" % visit.random.randbytes(40).hex().encode()
    )
    return visit.read_response()


# -- Attacks on the TLS port -----------------------------------------------------------


def no_handshake(visit: AttackConnection) -> str:
    visit.say(visit.random.randbytes(visit.random.randrange(1, 2000)))
    return "closed" if len(visit.hear()) < 100 else "told"


def truncated_client_hello(visit: AttackConnection) -> str:
    hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + visit.random.randbytes(
        200
    )
    visit.say(hello[: visit.random.randrange(1, len(hello))])
    visit.socket.shutdown(socket.SHUT_WR)
    visit.hear()
    return "closed"


# -- Attacks on the peer port ----------------------------------------------------------


def _box(**values: bytes) -> bytes:
    parts = [
        struct.pack(">H", len(part)) + part
        for name, value in values.items()
        for part in (name.encode(), value)
    ]
    return b"".join(parts) + b"\0\0"


def malformed_amp_box(visit: AttackConnection) -> str:
    rng = visit.random
    number = struct.pack(">Q", rng.randrange(1 << 64))
    box = rng.choice(
        [
            _box(_command=b"Hello", _ask=b"1"),
            _box(_command=b"Hello", _ask=b"1", newest=b"x", oldest=b""),
            _box(
                _command=b"Hello",
                _ask=b"1",
                newest=struct.pack(">Q", 1),
                oldest=struct.pack(">Q", 1),
                cluster=number,
                member=number,
                expected=number,
                purpose=b"messages",
                ping_milliseconds=number,
            ),
            _box(_command=b"Batch", piece=rng.randbytes(100)),
            _box(_command=b"SnapshotStart", _ask=b"2", message=b"", size=number),
            _box(_answer=b"1", _error=b"x"),
            _box(**{f"k{n}": b"v" for n in range(60)}),
            b"\x01\x00" + b"k" * 256,
            b"\xff\xff" * 10,
        ]
    )
    visit.say(box, rng.randbytes(rng.randrange(200)))
    visit.hear()
    return "closed"


CLIENT: tuple[Attack, ...] = (
    random_bytes,
    request_smuggling,
    malformed_target,
    endless_headers,
    slow_header,
    truncated_body,
    large_body,
    deep_json,
    pipelined,
    wrong_password,
)
SECURE: tuple[Attack, ...] = (no_handshake, truncated_client_hello)
PEER: tuple[Attack, ...] = (malformed_amp_box, no_handshake)


class Attacker(threading.Thread):
    """A thread that runs random attacks against a port until it is stopped."""

    def __init__(self, port: int, attacks: tuple[Attack, ...], seed: int) -> None:
        super().__init__()
        self._port = port
        self._attacks = attacks
        self._random = random.Random(seed)
        self._ending = threading.Event()
        self.counts: Counter[str] = Counter()
        self.errors: list[str] = []

    def run(self) -> None:
        while not self._ending.is_set() and not self.errors:
            attack = self._random.choice(self._attacks)
            try:
                visit = AttackConnection(self._port, self._random)
            except OSError:
                self.counts["not let in"] += 1
                continue
            try:
                self.counts[f"{attack.__name__}: {attack(visit)}"] += 1
            except TimeoutError, ConnectionError, BrokenPipeError:
                self.counts[f"{attack.__name__}: cut"] += 1
            except OSError as problem:
                self.counts[f"{attack.__name__}: {problem.strerror}"] += 1
            except AssertionError as problem:
                self.errors.append(f"{attack.__name__}: {problem}")
            finally:
                visit.socket.close()

    def end(self) -> None:
        self._ending.set()
        self.join(60)
