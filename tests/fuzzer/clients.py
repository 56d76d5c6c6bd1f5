"""HTTP/1 and HTTP/2 clients that carry out the steps of a case on in-memory sockets."""

from collections import deque
from collections.abc import Iterator

import attrs

from kvd.base.untracked import untracked
from kvd.net.http2 import frames
from kvd.store.protobuf.wire import varint
from tests.fuzzer.cases import STAGES, Encoder
from tests.fuzzer.member import Socket

_SEND_BYTES = 32 << 10  # more than the member reads at once
_VARIANT_BYTES_MAX = 4 << 20
_VARIANT_TEXTS_MAX = 10_000


class Requests:
    """
    The requests of one step, which all connections share.

    They differ only in their unique texts, and repeat when more would be too expensive.
    """

    def __init__(self, encoder: Encoder, step: dict) -> None:
        self._encoder = encoder
        self._step = step
        self._variants: dict[tuple[int, int], tuple[str, str, str, bytes]] = {}
        self._period = 1

    def get(self, number: int, chunk: int = 0) -> tuple[str, str, str, bytes]:
        """:param chunk: the size of chunks, if the body needs the chunked encoding."""
        key = number % self._period, chunk
        if key not in self._variants:
            serial = self._encoder.serial
            *head, body = self._encoder.request(self._step)
            if len(self._variants) == 0 and (texts := self._encoder.serial - serial):
                by_size = _VARIANT_BYTES_MAX // (len(body) + 1)
                self._period = max(min(by_size, _VARIANT_TEXTS_MAX // texts), 1)
            self._variants[key] = *head, _chunked(body, chunk) if chunk else body
        return self._variants[key]


class _Client:
    """
    A connection, with scripts that produce its bytes only as the socket takes them.

    A script yields None while flow control blocks it.
    """

    def __init__(self, socket: Socket) -> None:
        self.socket = socket
        self.scripts: deque[Iterator[bytes | None]] = deque()
        self.reads = self.grants = True

    def pump(self) -> bool:
        """Read and write what the socket allows. Return whether anything moved."""
        socket, has_moved = self.socket, False
        if socket.is_closed or socket.is_hung_up:
            return False
        if self.reads and socket.outgoing:
            self._received(socket.take())
            has_moved = True
        while self.scripts and len(socket.incoming) < _SEND_BYTES:
            data = next(self.scripts[0], self)
            if data is None:
                break
            if data is self:
                self.scripts.popleft()
            else:
                socket.incoming += data
                has_moved = True
        return has_moved

    def _received(self, data: bytes) -> None: ...

    def take_step(self, step: dict, requests: Requests) -> None:
        """Queue a step. One that the protocol lacks is ignored."""
        if step["do"] == "read":
            self.reads, self.grants = step["reads"], step["grants"]
        elif step["do"] == "close":
            self.socket.hang_up()
        elif step["do"] in ("v2", "v3"):
            self.scripts.append(self._request(step, requests))
        elif script := getattr(self, f"_{step['do']}", None):
            self.scripts.append(script(step))


def _goal(stage: str, size: int) -> int:
    return {"headers": 0, "part": size // 2}.get(stage, size)


class Http1Client(_Client):
    """Pipelines requests. Only the last one can be left incomplete."""

    _body = b""
    _at = 0

    def _request(self, step: dict, requests: Requests) -> Iterator[bytes]:
        for number in range(step["count"]):
            yield from self._continue({"until": "end"})
            verb, target, content_type, body = requests.get(number, step["chunk"])
            head = f"{verb} {target} HTTP/1.1\r\nHost: kvd\r\n"
            head += f"Content-Type: {content_type}\r\n"
            if step["header"]:
                head += f"X-Filler: {'x' * step['header']}\r\n"
            if step["timeout"]:
                head += f"Grpc-Timeout: {step['timeout']}m\r\n"
            if step["chunk"]:
                head += "Transfer-Encoding: chunked\r\n"
            else:
                head += f"Content-Length: {len(body)}\r\n"
            self._body, self._at = body, 0
            yield f"{head}\r\n".encode()
        yield from self._continue(step)

    def _continue(self, step: dict) -> Iterator[bytes]:
        goal = _goal(step["until"], len(self._body)) - (step["until"] == "body")
        while self._at < goal:
            start, self._at = self._at, min(self._at + _SEND_BYTES, goal)
            yield self._body[start : self._at]


def _chunked(body: bytes, size: int) -> bytes:
    size = max(size, len(body) >> 16)
    chunks = [body[at : at + size] for at in range(0, len(body), size)]
    return b"".join([b"%x\r\n%s\r\n" % (len(item), item) for item in [*chunks, b""]])


@attrs.define(eq=False)
class _Stream:
    id: int
    body: bytes
    step: dict
    until: str = "headers"
    at: int = 0
    window: int = frames.WINDOW_BYTES
    is_parked: bool = False  # it waits for its flow-control window
    has_ended: bool = False


class Http2Client(_Client):
    """
    Obeys flow control, and sends the frames of its streams in any order.

    :ivar streams: the streams whose responses are not complete.
    :ivar metadata: further headers for every request.
    :ivar paused: the streams whose windows are not replenished.
    """

    initial_window = frames.WINDOW_BYTES

    def __init__(self, socket: Socket) -> None:
        super().__init__(socket)
        socket.incoming += frames.PREFACE + frames.settings({})
        self.streams: dict[int, _Stream] = {}
        self._next_id = 1
        self._send_window = frames.WINDOW_BYTES
        self._unread = b""
        self.metadata: dict[str, str] = {}
        self.paused: set[int] = set()

    @property
    def is_sending(self) -> bool:
        """Whether any step is unfinished."""
        streams = self.streams.values()
        return bool(self.scripts) or any(stream.is_parked for stream in streams)

    def _received(self, data: bytes) -> None:
        data, at, used = self._unread + data, 0, {}
        while at + 9 <= len(data):
            size, kind, flags = (
                int.from_bytes(data[at : at + 3]),
                *data[at + 3 : at + 5],
            )
            if at + 9 + size > len(data):
                break
            stream_id = int.from_bytes(data[at + 5 : at + 9])
            at += 9 + size
            self._on_frame(kind, flags, stream_id, data[at - size : at])
            if kind == frames.WINDOW_UPDATE:
                self._window_opened(stream_id, int.from_bytes(data[at - 4 : at]))
            elif kind == frames.RST_STREAM or (kind <= frames.HEADERS and flags & 1):
                self.streams.pop(stream_id, None)
            if kind == frames.DATA and size:
                used[0] = used.get(0, 0) + size
                used[stream_id] = used.get(stream_id, 0) + size
        self._unread = data[at:]
        for stream_id, size in used.items() if self.grants else ():
            is_open = not stream_id or stream_id in self.streams
            if is_open and stream_id not in self.paused:
                self.socket.incoming += frames.window_update(stream_id, size)

    def _on_frame(
        self, kind: int, flags: int, stream_id: int, content: bytes
    ) -> None: ...

    def _window_opened(self, stream_id: int, size: int) -> None:
        if not stream_id:
            self._send_window += size
        elif stream := self.streams.get(stream_id):
            stream.window += size
            if stream.is_parked:
                stream.is_parked = False
                self.scripts.appendleft(self._send(stream))

    def _request(self, step: dict, requests: Requests) -> Iterator[bytes | None]:
        for number in range(step["count"]):
            verb, target, content_type, body = requests.get(number)
            fields = {":method": verb, ":scheme": "http", ":path": target}
            fields |= {":authority": "kvd", "content-type": content_type}
            fields |= self.metadata
            if step.get("gzip"):
                fields["grpc-encoding"] = "gzip"
            if step["header"]:
                fields["x-filler"] = "x" * step["header"]
            if step["timeout"]:
                fields["grpc-timeout"] = f"{step['timeout']}m"
            # The attacker's own objects must not slow the member's collections down.
            stream = untracked(_Stream(self._next_id, body, step, step["until"]))
            stream.window = self.initial_window
            self.streams[stream.id] = stream
            self._next_id += 2
            yield header_frames(stream.id, fields)
            yield from self._send(stream)

    def _send(self, stream: _Stream) -> Iterator[bytes | None]:
        padding, chunk = stream.step["padding"], stream.step["chunk"] or 1 << 14
        while stream.id in self.streams and not stream.has_ended:
            left = _goal(stream.until, len(stream.body)) - stream.at
            if not left and stream.until != "end":
                return
            size = min(left, chunk, min(stream.window, 1 << 14) - padding)
            if size < min(left, 1):
                stream.is_parked = True
                return
            if size + padding > self._send_window:
                yield None
                continue
            content = stream.body[stream.at : stream.at + size]
            stream.at += size
            stream.has_ended = size == left and stream.until == "end"
            flags = frames.END_STREAM if stream.has_ended else 0
            if padding:
                content = bytes((padding - 1,)) + content + bytes(padding - 1)
                flags |= frames.PADDED
            stream.window -= len(content)
            self._send_window -= len(content)
            yield frames.frame(frames.DATA, flags, stream.id, content)

    def _selected(self, step: dict) -> list[_Stream]:
        streams = list(self.streams.values())[:: step["every"]]
        return streams[::-1] if step["reverse"] else streams

    def _continue(self, step: dict) -> Iterator[bytes | None]:
        for stream in self._selected(step):
            stream.until = max(stream.until, step["until"], key=STAGES.index)
            yield from self._send(stream)

    def _reset(self, step: dict) -> Iterator[bytes]:
        for stream in self._selected(step):
            self.streams.pop(stream.id, None)
            yield frames.rst_stream(stream.id, frames.CANCEL)

    def _window(self, step: dict) -> Iterator[bytes]:
        if step["of"] == "settings":
            yield frames.settings({frames.INITIAL_WINDOW_SIZE: step["size"]})
        elif step["of"] == "connection":
            yield frames.window_update(0, step["size"])
        else:
            for stream in self._selected(step):
                yield frames.window_update(stream.id, step["size"])

    def _frames(self, step: dict) -> Iterator[bytes]:
        stream_id = max(self._next_id - 2, 1) if step["on_stream"] else 0
        content = (b"\0\4\0\0\0\1" * 2730)[: step["size"]]  # valid in most frames
        for _ in range(step["count"]):
            yield frames.frame(step["type"], step["flags"], stream_id, content)


def header_frames(stream_id: int, fields: dict[str, str]) -> bytes:
    """Encode HEADERS and CONTINUATION frames, with literal fields (RFC 7541 6.2.2)."""
    block = b"".join(
        [b"\0" + _string(name) + _string(value) for name, value in fields.items()]
    )
    return b"".join(
        frames.frame(
            frames.CONTINUATION if at else frames.HEADERS,
            frames.END_HEADERS if at + frames.FRAME_BYTES_MAX >= len(block) else 0,
            stream_id,
            block[at : at + frames.FRAME_BYTES_MAX],
        )
        for at in range(0, len(block), frames.FRAME_BYTES_MAX)
    )


def _string(text: str) -> bytes:
    data = text.encode()
    if len(data) < 127:
        return bytes((len(data),)) + data
    return b"\x7f" + varint(len(data) - 127) + data
