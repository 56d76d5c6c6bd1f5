"""
The attacks of the noisy-neighbor test. Each one has harmed a version of kvd.

An attack is a function that runs until its process is killed. It sends raw HTTP/2
frames through the fuzzer's client, which obeys flow control and nothing else.
"""

import select
import socket
import time
from collections.abc import Callable

import attrs

from bench.v3_loads import PREFIX, PREFIX_END, key_of
from kvd.frontend.grpc.messages import encode_length_prefix
from kvd.store.protobuf import messages as pb
from kvd.store.protobuf.wire import varint
from tests.fuzzer.cases import request_step
from tests.fuzzer.clients import Http2Client
from tests.support.servers import HOST

ADDRESS = "127.0.0.2"  # The ordinary client connects from 127.0.0.1.
KEYS = 20_000
"""The number of keys under ``PREFIX``, which the attacker may read."""

SCRATCH = b"/scratch"
"""The one key that the attacker may write."""

_ALL_KEYS = {"key": PREFIX, "range_end": PREFIX_END}


class _Socket:
    """A TCP connection with the interface of the fuzzer's in-memory socket."""

    is_hung_up = False

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), None, (ADDRESS, 0))
        self.socket.setblocking(False)
        self.incoming = bytearray()  # from the server's point of view
        self.outgoing = b""
        self.is_closed = False

    def take(self) -> bytes:
        data, self.outgoing = self.outgoing, b""
        return data

    def transfer(self) -> None:
        writers = [self.socket] if self.incoming else []
        readable, writable, _ = select.select([self.socket], writers, [], 0.02)
        try:
            if writable:
                del self.incoming[: self.socket.send(self.incoming)]
            if readable:
                self.outgoing += self.socket.recv(1 << 18)
                self.is_closed = not self.outgoing
        except OSError:
            self.is_closed = True


@attrs.frozen
class _SameRequest:
    path: str
    body: bytes

    def get(self, _number: int) -> tuple[str, str, str, bytes]:
        return "POST", f"/etcdserverpb.{self.path}", "application/grpc", self.body


class Attacker:
    """
    One connection of the attacker. Each method returns once its frames are sent.

    :param token: the attacker's authentication token, or "".
    """

    def __init__(self, port: int, token: str) -> None:
        self._port, self._token = port, token
        self._socket = _Socket(port)
        self._client = Http2Client(self._socket)
        self._client.metadata = {"te": "trailers"} | ({"token": token} if token else {})

    def another(self) -> Attacker:
        return Attacker(self._port, self._token)

    def _pump_while(self, condition: Callable[[], object]) -> None:
        while condition() and not self._socket.is_closed:
            self._client.pump()
            self._socket.transfer()

    def _take(self, step: dict, requests: _SameRequest | None = None) -> None:
        self._client.take_step(step, requests)
        self._pump_while(lambda: self._client.is_sending or self._socket.incoming)

    def call(self, path: str, message: bytes, count: int, until: str = "end") -> None:
        """Start calls, and send them up to ``headers``, ``body`` or their ``end``."""
        step = request_step("v3", count=count, until=until)
        self._take(
            step, _SameRequest(path, encode_length_prefix(len(message)) + message)
        )

    def complete_calls(self) -> None:
        self._take({"do": "continue", "every": 1, "reverse": False, "until": "end"})

    def close_windows(self) -> None:
        """Accept headers and control frames from now on, but no response data."""
        self._take({"do": "window", "of": "settings", "size": 0})

    def read_responses(self) -> None:
        self._pump_while(lambda: self._client.streams)

    def wait(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        self._pump_while(lambda: time.monotonic() < until)


def _padded(request: pb.Message, size: int) -> bytes:
    """Encode a request with an unknown field of the given size."""
    return (
        request.SerializeToString() + varint(99 << 3 | 2) + varint(size) + bytes(size)
    )


def _ranges(count: int, **fields: object) -> list[pb.RequestOp]:
    return [pb.RequestOp(request_range=pb.RangeRequest(**fields))] * count


def simultaneous_completion(attacker: Attacker) -> None:
    """Prepare 400 transactions that are slow to validate, and end them in one write."""
    inner = pb.TxnRequest(success=_ranges(60, key=key_of(0)))
    txn = pb.TxnRequest(failure=[pb.RequestOp(request_txn=inner)] * 45)
    while True:
        attacker.call("KV/Txn", txn.SerializeToString(), 400, until="body")
        attacker.wait(0.2)
        attacker.complete_calls()
        attacker.read_responses()
        attacker = attacker.another()


def scanning_transactions(attacker: Attacker) -> None:
    """Send transactions with 3,600 ranges, each of which filters 1,000 keys."""
    scan = _ranges(60, key=key_of(0), range_end=key_of(1000), min_mod_revision=1 << 40)
    inner = pb.RequestOp(request_txn=pb.TxnRequest(success=scan))
    txn = pb.TxnRequest(success=[inner] * 60)
    while True:
        attacker.call("KV/Txn", txn.SerializeToString(), 4)
        attacker.read_responses()
        attacker = attacker.another()


def padded_watchers(attacker: Attacker) -> None:
    """Create 500 idle watchers, each with a request of a mebibyte."""
    create = _padded(pb.WatchCreateRequest(key=key_of(0)), 1 << 20)
    request = b"\x0a" + varint(len(create)) + create
    for _ in range(50):
        attacker.call("Watch/Watch", request, 10, until="body")
    attacker.wait(float("inf"))


def pinned_revision(attacker: Attacker) -> None:
    """Queue transactions behind unread responses, so that compaction frees nothing."""
    attacker.close_windows()
    attacker.call("KV/Range", pb.RangeRequest(**_ALL_KEYS).SerializeToString(), 50)
    inner = pb.RequestOp(request_txn=pb.TxnRequest(success=_ranges(2, **_ALL_KEYS)))
    attacker.call("KV/Txn", pb.TxnRequest(success=[inner]).SerializeToString(), 20)
    attacker.wait(float("inf"))


def unread_small_responses(attacker: Attacker) -> None:
    """Send 500 requests of a mebibyte, and never accept their small responses."""
    attacker.close_windows()
    for _ in range(50):
        attacker.call(
            "Cluster/MemberList", _padded(pb.MemberListRequest(), 1 << 20), 10
        )
    attacker.wait(float("inf"))


def amplified_responses(attacker: Attacker) -> None:
    """Open 4,000 streams, then request 200 KiB on each, and accept none of it."""
    request = pb.RangeRequest(key=key_of(0), range_end=key_of(1000), serializable=True)
    attacker.close_windows()
    attacker.call("KV/Range", request.SerializeToString(), 4000, until="headers")
    attacker.wait(0.2)
    attacker.complete_calls()
    attacker.wait(float("inf"))


def expensive_compares(attacker: Attacker) -> None:
    """Fill the Raft log with writes that first compare 20,000 keys."""
    compare = pb.Compare(result=pb.Compare.GREATER, **_ALL_KEYS)
    put = pb.RequestOp(request_put=pb.PutRequest(key=SCRATCH))
    txn = pb.TxnRequest(compare=[compare], success=[put])
    while True:
        attacker.call("KV/Txn", txn.SerializeToString(), 2000)
        attacker.read_responses()
        attacker = attacker.another()


@attrs.frozen
class Attack:
    """
    :ivar has_account: whether the attacker logs in if authentication is enabled.
    :ivar needs_large_writes: whether it harms only clients that write a lot.
    """

    run: Callable[[Attacker], None]
    has_account: bool = True
    needs_large_writes: bool = False


ATTACKS = {
    "simultaneous completion": Attack(simultaneous_completion, has_account=False),
    "scanning transactions": Attack(scanning_transactions),
    "padded watchers": Attack(padded_watchers),
    "pinned revision": Attack(pinned_revision, needs_large_writes=True),
    "unread small responses": Attack(
        unread_small_responses, has_account=False, needs_large_writes=True
    ),
    "amplified responses": Attack(amplified_responses),
    "expensive compares": Attack(expensive_compares),
}


def run_attack(name: str, port: int, token: str, is_ready, may_start) -> None:
    """Set the event ``is_ready``, wait for ``may_start``, and run an attack."""
    is_ready.set()
    may_start.wait()
    attacker = Attacker(port, token)
    ATTACKS[name].run(attacker)
