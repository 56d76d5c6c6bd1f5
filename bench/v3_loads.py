"""
Load generators for the v3 API: h2load, and gRPC clients for bulk loads and watchers.
"""

import os
import re
import subprocess
import time
from collections import deque
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Self

import grpc
from hpack import Encoder

from bench.loads import TIMEOUT_SECONDS, VALUE, Clients
from bench.table import BenchFailed, Measurement
from kvd.frontend.grpc.messages import encode_length_prefix
from kvd.net.http2 import frames
from kvd.store.protobuf import messages as pb
from tests.support.servers import HOST, Server

KEYS = 10_000
PREFIX, PREFIX_END = b"/bench/", b"/bench0"
LEASE = 77
_CALLS_IN_FLIGHT = 50
_H2LOAD_SECONDS_MAX = 300
PUTS_IN_TXN = 100
_VALUE = VALUE.encode() * 4
CONNECTION_PREFACE = (
    frames.PREFACE
    + frames.settings({frames.INITIAL_WINDOW_SIZE: frames.WINDOW_MAX})
    + frames.window_update(0, frames.WINDOW_MAX - frames.WINDOW_BYTES)
)
_RATE = re.compile(r"finished in [^,]+, ([\d.]+) req/s")
_OF_ALL_WATCHERS = pb.WatchResponse(watch_id=-1).SerializeToString()
_DONE = re.compile(r"requests: .* (\d+) succeeded, (\d+) failed, (\d+) errored")


def key_of(number: int) -> bytes:
    return PREFIX + b"%08d" % number


def new_put(key: bytes, lease: int = 0) -> pb.PutRequest:
    return pb.PutRequest(key=key, value=_VALUE, lease=lease)


def _get(number: int) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key_of(number)))


def _is_older(number: int) -> pb.Compare:
    """Return a comparison of a key's revision that always succeeds."""
    return pb.Compare(
        target=pb.Compare.MOD,
        result=pb.Compare.LESS,
        key=key_of(number),
        mod_revision=1 << 40,
    )


CALLS: dict[str, tuple[str, pb.Message]] = {
    "Put": ("KV/Put", new_put(key_of(7))),
    "Range of one key": ("KV/Range", pb.RangeRequest(key=key_of(7))),
    "Range of 500 keys": (
        "KV/Range",
        pb.RangeRequest(key=PREFIX, range_end=PREFIX_END, limit=500),
    ),
    "Txn": (
        "KV/Txn",
        pb.TxnRequest(
            compare=[
                pb.Compare(
                    target=pb.Compare.VERSION,
                    result=pb.Compare.GREATER,
                    key=key_of(7),
                )
            ],
            success=[pb.RequestOp(request_put=new_put(key_of(7)))],
        ),
    ),
    # The two transactions of etcd's software transactional memory (STM).
    "STM read": ("KV/Txn", pb.TxnRequest(success=[_get(7)])),
    "STM commit": (
        "KV/Txn",
        pb.TxnRequest(
            compare=[_is_older(7), _is_older(8)],
            success=[pb.RequestOp(request_put=new_put(key_of(7)))],
            failure=[_get(7), _get(8)],
        ),
    ),
    "LeaseKeepAlive": ("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=LEASE)),
    "Put of 4 KiB": ("KV/Put", pb.PutRequest(key=key_of(KEYS), value=b"v" * 4096)),
    "Put of 16 KiB": ("KV/Put", pb.PutRequest(key=key_of(KEYS), value=b"v" * 16384)),
}
WRITES = frozenset({"Put", "Txn", "STM commit", "Put of 4 KiB", "Put of 16 KiB"})


def h2load(
    server: Server, directory: Path, call: str, *, streams: int, seconds: int
) -> Measurement:
    """
    Run h2load to repeat one gRPC call at the highest rate that the server sustains.

    :param streams: the number of concurrent streams, on up to eight connections.
    """
    connections = min(streams, 8)
    return run_h2load(
        server, directory, call, connections, streams, f"--duration={seconds}"
    )


def run_h2load(
    server: Server,
    directory: Path,
    call: str,
    connections: int,
    streams: int,
    limit: str,
) -> Measurement:
    """Run h2load until ``limit``, which is its flag for a duration or a count."""
    path, request = CALLS[call]
    data = request.SerializeToString()
    body = directory / f"{call.replace(' ', '-')}.grpc"
    body.write_bytes(b"\0" + len(data).to_bytes(4) + data)
    command = [
        "h2load", "--clients", str(connections),
        "--max-concurrent-streams", str(streams // connections),
        limit, "--data", str(body),
        "--header", "content-type: application/grpc", "--header", "te: trailers",
        f"http://{HOST}:{server.port}/etcdserverpb.{path}",
    ]  # fmt: skip
    before, started = os.times(), time.perf_counter()
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        timeout=_H2LOAD_SECONDS_MAX,
        check=False,
    )
    spent, after = time.perf_counter() - started, os.times()
    rate, outcome = _RATE.search(done.stdout), _DONE.search(done.stdout)
    if rate is None or outcome is None or outcome[2] != "0":
        raise BenchFailed(f"h2load failed:\n{done.stdout}{done.stderr}")
    used = sum(after[2:4]) - sum(before[2:4])
    return Measurement(float(rate[1]), busy=used / spent)


class V3Client:
    """A v3 client with one connection, based on grpcio."""

    def __init__(self, port: int) -> None:
        # Use a private subchannel pool, or grpcio would share connections.
        options = [
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.initial_reconnect_backoff_ms", 100),
            ("grpc.max_reconnect_backoff_ms", 100),
            ("grpc.max_receive_message_length", -1),
        ]
        self._channel = grpc.insecure_channel(f"{HOST}:{port}", options)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._channel.close()

    def call(self, path: str) -> Any:
        method = pb.METHODS[f"/etcdserverpb.{path}"]
        if method.client_streams:
            make = self._channel.stream_stream
        elif method.server_streams:
            make = self._channel.unary_stream
        else:
            make = self._channel.unary_unary
        # Leave responses as bytes, so that decoding them is not measured.
        return make(method.path, request_serializer=_encoded)

    def call_each(self, path: str, requests: Iterable[pb.Message | bytes]) -> None:
        """Call a method once per request with bounded concurrency, and wait for all."""
        call = self.call(path)
        waiting: deque[grpc.Future] = deque()
        for request in requests:
            waiting.append(call.future(request))
            if len(waiting) == _CALLS_IN_FLIGHT:
                waiting.popleft().result(TIMEOUT_SECONDS)
        for future in waiting:
            future.result(TIMEOUT_SECONDS)


def _encoded(request: pb.Message | bytes) -> bytes:
    return request if isinstance(request, bytes) else request.SerializeToString()


def grant_lease(server: Server) -> None:
    """Grant the lease that the keep-alive benchmark renews."""
    with V3Client(server.port) as client:
        client.call("Lease/LeaseGrant")(pb.LeaseGrantRequest(ID=LEASE, TTL=3600))


def load_keys(server: Server, count: int) -> None:
    """Put every key once, a hundred in a transaction."""
    put_keys(server, range(count), _VALUE, PUTS_IN_TXN)


def put_keys(
    server: Server, numbers: Sequence[int], value: bytes, puts_in_txn: int
) -> None:
    """Put the keys with these numbers, in this order."""
    # Concatenating encoded messages is ten times as fast as building a million puts,
    # which keeps the server as the bottleneck.
    put = pb.RequestOp(request_put=pb.PutRequest(key=key_of(0), value=value))
    before, after = pb.TxnRequest(success=[put]).SerializeToString().split(key_of(0))
    txns = (
        b"".join(
            before + key_of(number) + after
            for number in numbers[first : first + puts_in_txn]
        )
        for first in range(0, len(numbers), puts_in_txn)
    )
    with V3Client(server.port) as client:
        client.call_each("KV/Txn", txns)


def fan_out(
    server: Server, watchers: int, puts: int, *, connections: int = 10
) -> Measurement:
    """
    Measure events per second delivered to watchers of one key, on ten connections.

    The client only searches the received bytes for the key, because decoding the
    messages would take longer than the server needs to send them.
    """
    item = watchers // connections
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key_of(0)))
    # The progress response arrives once all earlier watchers have been created.
    progress = pb.WatchRequest(progress_request=pb.WatchProgressRequest())
    begin = _call_preface("Watch/Watch") + b"".join(
        [_data_frame(create)] * item + [_data_frame(progress)]
    )
    clients = Clients(server, connections)
    try:
        for client in clients.sockets:
            client.sendall(begin)
        clients.read_until_all_contain(_OF_ALL_WATCHERS, count=1)
        with V3Client(server.port) as writer:
            put = writer.call("KV/Put")
            before, started = time.process_time(), time.perf_counter()
            for _ in range(puts):
                put(new_put(key_of(0)))
                clients.read_until_all_contain(key_of(0), count=item)
            spent = time.perf_counter() - started
            busy = (time.process_time() - before) / spent
        return Measurement(item * connections * puts / spent, busy=busy)
    finally:
        clients.close()


def call_headers(path: str, scheme: str = "http") -> list[tuple[str, str]]:
    """Return the request headers of a gRPC call."""
    return [
        (":method", "POST"),
        (":scheme", scheme),
        (":path", f"/etcdserverpb.{path}"),
        (":authority", HOST),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ]


def _call_preface(path: str) -> bytes:
    """Return the HTTP/2 preface and headers that start a gRPC call on stream 1."""
    block = Encoder().encode(call_headers(path))
    headers = frames.frame(frames.HEADERS, frames.END_HEADERS, 1, block)
    return CONNECTION_PREFACE + headers


def _data_frame(request: pb.Message) -> bytes:
    """Encode a gRPC message as a DATA frame on stream 1."""
    data = request.SerializeToString()
    return frames.frame(frames.DATA, 0, 1, encode_length_prefix(len(data)) + data)
