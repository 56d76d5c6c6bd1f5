"""
Well-behaved clients, which must get no error, and whose requests must all complete.

A crowd is a number of connections that do the same thing at the same moment. They obey
flow control and keep reading, apart from ``paused`` watches that share each HTTP/2
connection. They finish with a small call, and over gRPC with a lease renewal.
"""

import json
from base64 import b64encode
from collections.abc import Iterator
from functools import cache
from types import SimpleNamespace

import attrs
import hpack
import httptools
from wsproto import events
from wsproto.connection import CLIENT, Connection

from kvd.net.http2 import frames
from kvd.net.http2.request_bodies import STREAM_WINDOW_BYTES
from kvd.store.protobuf import messages as pb
from tests.fuzzer.cases import request_step
from tests.fuzzer.clients import Http1Client, Http2Client
from tests.fuzzer.member import Member, Socket

_KEY = b"~crowd"
_SLOW_READ_SECONDS = 1.0  # One socket buffer in this time is about 1 Mbit/s.
_STEP = request_step("v3")
_UPGRADE = (
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)


def _encode(api: str, action: str, size: int) -> tuple[str, str, str, bytes]:
    """Return the method, target, content type and body of a request."""
    if api == "v2":
        key = _KEY.decode()
        path = {"list": "b", "watch": f"{key}?wait=true&stream=true", "small": "probe"}
        verb, body = (
            ("PUT", b"value=" + b"v" * size) if action == "put" else ("GET", b"")
        )
        form = "application/x-www-form-urlencoded"
        return verb, f"/v2/keys/{path.get(action, key)}", form, body
    method, path, fields = {
        "get": ("KV/Range", "kv/range", {"key": _KEY}),
        "small": ("KV/Range", "kv/range", {"key": b"~"}),
        "list": ("KV/Range", "kv/range", {"key": b"a", "range_end": b"c"}),
        "put": ("KV/Put", "kv/put", {"key": _KEY, "value": b"v" * size}),
        "watch": ("Watch/Watch", "watch", {"create_request": {"key": _KEY}}),
        "renew": ("Lease/LeaseKeepAlive", "", {"ID": 1}),
    }[action]
    if api == "grpc":
        method = f"/etcdserverpb.{method}"
        body = pb.METHODS[method].request(**fields).SerializeToString()
        return "POST", method, "application/grpc", len(body).to_bytes(5) + body
    text = json.dumps(fields, default=lambda data: b64encode(data).decode())
    body = text.encode()
    if api == "websocket":
        body = Connection(CLIENT).send(events.TextMessage(text))
    return "POST", f"/v3/{path}", "text/json", body


@attrs.define
class _Call:
    """:ivar goal_bytes: for a watch, the amount of data that it is waiting for."""

    goal_bytes: int | None
    is_paused: bool = False
    size: int = 0
    has_started: bool = False
    has_ended: bool = False
    has_failed: bool = False

    def end(self, *, is_ok: bool) -> None:
        if not self.has_ended:
            self.has_ended = True
            self.has_failed |= not is_ok or self.goal_bytes is not None

    @property
    def is_done(self) -> bool:
        is_served = self.goal_bytes is not None and self.size >= self.goal_bytes
        return self.has_ended or (self.has_started and is_served)


def _only(request: tuple) -> SimpleNamespace:
    return SimpleNamespace(get=lambda *_: request)


class _Http1(Http1Client):
    def start(self, call: _Call, request: tuple) -> None:
        self.call, self._parser = call, httptools.HttpResponseParser(self)
        self.take_step(_STEP, _only(request))

    def _received(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def on_headers_complete(self) -> None:
        self.call.has_started = True

    def on_body(self, data: bytes) -> None:
        self.call.size += len(data)

    def on_message_complete(self) -> None:
        self.call.end(is_ok=self._parser.get_status_code() < 300)


class _WebSocket(Http1Client):
    def start(self, call: _Call, request: tuple) -> None:
        self.call, self._protocol = call, None
        _, target, _, self._body = request
        head = f"GET {target} HTTP/1.1\r\nHost: kvd\r\n{_UPGRADE}\r\n"
        self.socket.incoming += head.encode()

    def _received(self, data: bytes) -> None:
        if self._protocol is None:
            self._protocol = Connection(CLIENT)
            self.scripts.append(self._continue(_STEP))
            return
        self._protocol.receive_data(data)
        for event in self._protocol.events():
            if isinstance(event, events.CloseConnection):
                self.call.end(is_ok=event.code == 1000)
            else:
                self.call.has_started = True
                self.call.has_failed |= '"error"' in event.data
                self.call.size += len(event.data)


class _Http2(Http2Client):
    initial_window = STREAM_WINDOW_BYTES

    def __init__(self, socket: Socket) -> None:
        super().__init__(socket)
        self._calls: dict[int, _Call] = {}
        self._decoder = hpack.Decoder()

    def start(self, call: _Call, request: tuple) -> None:
        stream_id = 2 * len(self._calls) + 1
        self._calls[stream_id] = call
        if call.is_paused:
            self.paused.add(stream_id)
        self.take_step(_STEP, _only(request))

    def _on_frame(self, kind: int, flags: int, stream_id: int, content: bytes) -> None:
        call = self._calls.get(stream_id)
        if kind == frames.HEADERS:
            fields = dict(self._decoder.decode(content))
            call.has_started = True
            call.has_failed |= fields.get("grpc-status", "0") != "0"
            call.has_failed |= not fields.get(":status", "2").startswith("2")
        elif kind == frames.DATA:
            call.size += len(content)
        elif kind == frames.SETTINGS:
            settings = dict(frames.SETTING.iter_unpack(content))
            window = settings.get(frames.INITIAL_WINDOW_SIZE, self.initial_window)
            for opened in list(self.streams):
                self._window_opened(opened, window - self.initial_window)
            self.initial_window = window
        if kind == frames.RST_STREAM or (kind <= frames.HEADERS and flags & 1):
            call.end(is_ok=kind != frames.RST_STREAM)


class Crowd:
    """
    Plays the ``crowd`` of a case (see ``cases.generate_crowd``).

    :ivar moved_at: the member's time at which data last moved.
    """

    def __init__(self, member: Member, genes: dict) -> None:
        self._member = member
        self._genes = genes
        self._encode = cache(_encode)  # All connections share a request's memory.
        api = genes["api"]
        self._kind = _Http2 if genes["http2"] or api == "grpc" else _Http1
        if api == "websocket":
            self._kind = _WebSocket
        self._clients: list = []
        self._calls: list[tuple[Socket, _Call]] = []
        self._phases = self._play()
        self._read_at = self.moved_at = member.now
        self.is_done = False

    def _connect(self):
        number = len(self._clients) % self._genes["addresses"]
        socket = Socket(self._member, f"10.2.0.{number}")
        socket.final_output = []
        self._clients.append(self._kind(socket))
        return self._clients[-1]

    def _start(self, client, action: str, *, is_paused: bool = False) -> _Call:
        call = _Call(0 if action == "watch" else None, is_paused)
        self._calls.append((client.socket, call))
        client.start(
            call, self._encode(self._genes["api"], action, self._genes["size"])
        )
        return call

    def _play(self) -> Iterator[bool]:
        """Start calls, and yield to wait until all of them are done."""
        genes = self._genes
        clients = [self._connect() for _ in range(genes["connections"])]
        multiplexed = clients if self._kind is _Http2 else []
        for client in multiplexed * genes["paused"]:
            self._start(client, "watch", is_paused=True)
        callers = multiplexed * genes["streams"] or clients
        is_watch = genes["action"] == "watch"
        watches = [self._start(client, "watch") for client in callers if is_watch]
        yield False
        puts = genes.get("puts", 1)
        for _ in range(puts):
            self._start(self._connect(), "put")
        for watch in watches:
            watch.goal_bytes = watch.size + puts * genes["size"]
        yield False
        for client in () if is_watch else callers:
            self._start(client, genes["action"])
        yield False
        for client in multiplexed:
            self._start(client, "small")
            if genes["api"] == "grpc":
                self._start(client, "renew")
        yield False

    def pump(self) -> bool:
        """Read and write what the sockets allow. Return whether anything moved."""
        now = self._member.now
        may_read = not self._genes["slow"] or now >= self._read_at
        if may_read:
            self._read_at = now + _SLOW_READ_SECONDS
        if has_moved := not (self.is_done or self.unfinished):
            self.is_done = next(self._phases, True)
        for client in self._clients:
            client.reads = may_read
            if client.socket.final_output:
                client._received(client.socket.final_output.pop())
            has_moved |= client.pump()
        for socket, call in self._calls:
            if socket.is_closed:
                call.end(is_ok=False)
        if has_moved:
            self.moved_at = now
        return has_moved

    @property
    def failed(self) -> int:
        """The number of calls that kept reading, but got an error or were cut off."""
        return sum([call.has_failed and not call.is_paused for _, call in self._calls])

    @property
    def unfinished(self) -> int:
        """The number of calls that are still waiting."""
        return sum([not call.is_done for _, call in self._calls])
