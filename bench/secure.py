"""
Loads a cluster that uses mutual TLS on all connections, and role-based access control.

The client is not root, and its certificate identifies it. h2load can neither present a
certificate nor see a gRPC error, so this module has its own minimal gRPC client.
"""

import select
import socket
import ssl
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import cast

from hpack import Decoder, Encoder

from bench import v3_loads
from bench.loads import TIMEOUT_SECONDS
from bench.table import BenchFailed, Measurement
from kvd.frontend.grpc.messages import encode_length_prefix
from kvd.net.http2 import frames
from kvd.net.tls.generate import generate
from kvd.store.protobuf import messages as pb
from tests.support.servers import HOST, Server, free_ports

USER = "bench"
_FRAME_HEADER_BYTES = 9
_CONNECTIONS_MAX = 8


def enable_mutual_tls(members: Sequence[Server], directory: Path) -> None:
    """Configure mutual TLS between the members, and on an additional client port."""
    generate(str(directory), clients=[USER], now=datetime.now(UTC))
    for member, port in zip(members, free_ports(len(members)), strict=True):
        options = member.options
        options["listen-client-urls"] = f"{member.url},https://{HOST}:{port}"
        for name in (
            "listen-peer-urls",
            "initial-advertise-peer-urls",
            "initial-cluster",
        ):
            options[name] = str(options[name]).replace("http:", "https:")
        for side, name in (("client", "server"), ("peer", "peer")):
            options[f"{side}-transport-security"] = {
                "cert-file": str(directory / f"{name}.pem"),
                "key-file": str(directory / f"{name}.key"),
                "trusted-ca-file": str(directory / "ca.pem"),
                "client-cert-auth": True,
            }


def tls_port(member: Server) -> int:
    """Return the client port that ``enable_mutual_tls`` has added."""
    return int(str(member.options["listen-client-urls"]).rpartition(":")[2])


def enable_rbac(server: Server) -> None:
    """Enable authentication, with a user who may access only the benchmark's keys."""
    grant = pb.AuthRoleGrantPermissionRequest(name=USER)
    grant.perm.permType = grant.perm.READWRITE
    grant.perm.key, grant.perm.range_end = v3_loads.PREFIX, v3_loads.PREFIX_END
    with v3_loads.V3Client(server.port) as client:
        for name in ("root", USER):
            client.call("Auth/UserAdd")(pb.AuthUserAddRequest(name=name, password=name))
            client.call("Auth/RoleAdd")(pb.AuthRoleAddRequest(name=name))
            client.call("Auth/UserGrantRole")(
                pb.AuthUserGrantRoleRequest(user=name, role=name)
            )
        client.call("Auth/RoleGrantPermission")(grant)
        client.call("Auth/AuthEnable")(pb.AuthEnableRequest())


def measure(
    server: Server, *, certificates: Path, call: str, streams: int, seconds: float
) -> Measurement:
    """
    Repeat one of ``v3_loads.CALLS`` at the highest rate that the server sustains.

    :param streams: the number of concurrent calls, on up to eight connections.
    :raises BenchFailed: a call failed.
    """
    context = ssl.create_default_context(cafile=certificates / "ca.pem")
    client = certificates / f"client-{USER}"
    context.load_cert_chain(f"{client}.pem", f"{client}.key")
    context.set_alpn_protocols(["h2"])
    port = tls_port(server)
    count = min(streams, _CONNECTIONS_MAX)
    with ExitStack() as stack:
        connections = [
            stack.enter_context(closing(_Connection(context, port, call)))
            for _ in range(count)
        ]
        cpu_before, started = time.process_time(), time.perf_counter()
        ready = connections
        while True:
            is_running = time.perf_counter() < started + seconds
            for connection in ready:
                connection.receive()
                connection.send(streams // count if is_running else 0)
            if not is_running and not any(c.in_flight for c in connections):
                break
            ready = select.select(connections, (), (), TIMEOUT_SECONDS)[0]
            if not ready:
                raise BenchFailed(f"{call}: the server does not respond")
    spent = time.perf_counter() - started
    busy = (time.process_time() - cpu_before) / spent
    times = sorted(latency for c in connections for latency in c.latencies)
    p50, p99 = (times[len(times) * part // 100] * 1e3 for part in (50, 99))
    return Measurement(len(times) / spent, p50, p99, busy)


class _Connection:
    """
    An HTTP/2 connection that repeats one call, and checks the status of each response.

    :ivar in_flight: the start time of each unfinished call, by stream ID.
    :ivar latencies: the duration of each finished call, in seconds.
    """

    def __init__(self, context: ssl.SSLContext, port: int, call: str) -> None:
        plain = socket.create_connection((HOST, port), TIMEOUT_SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = context.wrap_socket(plain, server_hostname=HOST)
        self.fileno, self.close = self._socket.fileno, self._socket.close
        path, request = v3_loads.CALLS[call]
        data = request.SerializeToString()
        self._body = encode_length_prefix(len(data)) + data
        encoder, headers = Encoder(), v3_loads.call_headers(path, "https")
        self._first_headers = encoder.encode(headers)
        self._later_headers = encoder.encode(headers)
        self._decoder = Decoder()
        self._decoded: dict[bytes, Sequence[tuple[str, str]]] = {}
        self._input = bytearray()
        self._output = [v3_loads.CONNECTION_PREFACE]
        self._window = frames.WINDOW_BYTES
        self._stream_id = 1
        self.in_flight: dict[int, float] = {}
        self.latencies: list[float] = []

    def send(self, streams: int) -> None:
        """Start calls until ``streams`` are in flight, if flow control allows."""
        body, output, step = self._body, self._output, frames.FRAME_BYTES_MAX
        while len(self.in_flight) < streams and self._window >= len(body):
            stream = self._stream_id
            self._stream_id += 2
            self._window -= len(body)
            block = self._first_headers if stream == 1 else self._later_headers
            output.append(
                frames.frame(frames.HEADERS, frames.END_HEADERS, stream, block)
            )
            for at in range(0, len(body), step):
                flags = frames.END_STREAM if at + step >= len(body) else 0
                chunk = body[at : at + step]
                output.append(frames.frame(frames.DATA, flags, stream, chunk))
            self.in_flight[stream] = time.perf_counter()
        if output:
            self._socket.settimeout(TIMEOUT_SECONDS)
            self._socket.sendall(b"".join(output))
            output.clear()

    def receive(self) -> None:
        """Handle the frames that have arrived."""
        data = self._input
        self._socket.setblocking(False)
        with suppress(ssl.SSLWantReadError):
            while chunk := self._socket.recv(1 << 16):
                data += chunk
            raise BenchFailed("the server closed the connection")
        while len(data) >= (end := _FRAME_HEADER_BYTES + int.from_bytes(data[:3])):
            if data[3] != frames.DATA:
                payload = bytes(data[_FRAME_HEADER_BYTES:end])
                self._on_frame(data[3], data[4], int.from_bytes(data[5:9]), payload)
            del data[:end]

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == frames.HEADERS:
            headers = self._decode_headers(payload)
            if flags & frames.END_STREAM:
                if ("grpc-status", "0") not in headers:
                    raise BenchFailed(f"a call failed: {headers}")
                self.latencies.append(time.perf_counter() - self.in_flight.pop(stream))
        elif kind == frames.WINDOW_UPDATE and not stream:
            self._window += int.from_bytes(payload)
        elif kind == frames.SETTINGS and not flags:
            self._output.append(frames.SETTINGS_ACK)
        elif kind == frames.PING and not flags:
            self._output.append(frames.frame(frames.PING, frames.ACK, 0, payload))
        elif kind == frames.GOAWAY or (
            kind == frames.RST_STREAM and stream in self.in_flight
        ):
            raise BenchFailed(f"the server aborted a call: {payload!r}")

    def _decode_headers(self, block: bytes) -> Sequence[tuple[str, str]]:
        """Decode a header block. The result is cached until the HPACK table changes."""
        headers = self._decoded.get(block)
        if headers is None:
            table = self._decoder.header_table.dynamic_entries
            before = list(table)
            # hpack's annotations describe only its raw mode, which returns bytes.
            decoded = cast(Sequence[tuple[str, str]], self._decoder.decode(block))
            headers = self._decoded[block] = decoded
            if list(table) != before:
                self._decoded.clear()
        return headers
