"""
Well-behaved asyncio clients for the crowd test, one for each protocol.

Each has one connection, with one request at a time. They are built on sans-IO
libraries, because grpcio can neither choose its source address nor read slowly.
"""

import asyncio
import json
import ssl
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import AsyncIterator
from typing import Self

import h2.connection
import h2.events
import h11
import wsproto
import wsproto.events
from h2.settings import SettingCodes

from kvd.frontend.grpc.messages import encode_length_prefix
from kvd.store.protobuf import messages as pb
from tests.support.servers import HOST

_WINDOW_BYTES = 4 << 20  # what grpcio grants
_SLOW_READ_BYTES = 16 << 10


class RequestFailed(Exception):
    """The server returned an error or a wrong result, or closed the connection."""


class Client:
    """
    One connection. Subclasses add the operations that their protocol has.

    ``get`` returns the values in a directory (a key prefix in v3). ``watch`` yields an
    empty list once the watch exists, and then the values of each response.

    :ivar bytes_per_second: how fast the client reads and sends; 0 for no limit.
    """

    bytes_per_second = 0

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._reader, self._writer = reader, writer
        self._unsent = bytearray()
        self._start()

    @classmethod
    async def connect(
        cls, port: int, source: str, tls: ssl.SSLContext | None = None
    ) -> Self:
        opening = asyncio.open_connection(HOST, port, local_addr=(source, 0), ssl=tls)
        return cls(*await opening)

    def close(self) -> None:
        self._writer.transport.abort()

    def _start(self) -> None:
        raise NotImplementedError

    def _write(self, data: bytes) -> None:
        if self.bytes_per_second or self._unsent:
            self._unsent += data
        else:
            self._writer.write(data)

    async def _read(self) -> bytes:
        while self._unsent:
            size = self.bytes_per_second // 4 or len(self._unsent)
            self._writer.write(self._unsent[:size])
            del self._unsent[:size]
            if self._unsent:
                await asyncio.sleep(0.25)
        rate = self.bytes_per_second
        data = await self._reader.read(_SLOW_READ_BYTES if rate else _WINDOW_BYTES)
        if not data:
            raise RequestFailed("connection closed")
        if rate:
            await asyncio.sleep(len(data) / rate)
        return data


class GrpcClient(Client):
    """:ivar token: the authentication token to send with each call."""

    token = ""

    def _start(self) -> None:
        self._events: deque[h2.events.Event] = deque()
        self._http = h2.connection.H2Connection()
        self._http.initiate_connection()
        self._http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        self._http.increment_flow_control_window(_WINDOW_BYTES)
        self._write(self._http.data_to_send())

    def _send_body(self, stream: int, body: memoryview, *, end: bool) -> memoryview:
        """Send as much as flow control allows, and return the rest."""
        http = self._http
        while body and (window := http.local_flow_control_window(stream)) > 0:
            size = min(window, http.max_outbound_frame_size)
            http.send_data(stream, bytes(body[:size]), end and size >= len(body))
            body = body[size:]
        return body

    async def _responses(self, path: str, **fields: object) -> AsyncIterator:
        http, method = self._http, pb.METHODS[f"/etcdserverpb.{path}"]
        stream = http.get_next_available_stream_id()
        headers = {
            ":method": "POST",
            ":scheme": "http",
            ":path": method.path,
            ":authority": HOST,
            "content-type": "application/grpc",
            "te": "trailers",
        } | ({"token": self.token} if self.token else {})
        http.send_headers(stream, list(headers.items()))
        unsent, received = _grpc_body(method.request(**fields)), bytearray()
        while True:
            while not self._events:
                unsent = self._send_body(stream, unsent, end=path != "Watch/Watch")
                self._write(http.data_to_send())
                self._events += http.receive_data(await self._read())
            event = self._events.popleft()
            if getattr(event, "stream_id", stream) != stream:
                continue
            _check_http2_event(event)
            if isinstance(event, h2.events.StreamEnded):
                return
            if isinstance(event, h2.events.DataReceived):
                http.acknowledge_received_data(event.flow_controlled_length, stream)
                received += event.data
            while len(received) >= (end := 5 + int.from_bytes(received[1:5])):
                yield method.response.FromString(bytes(received[5:end]))
                del received[:end]

    async def call(self, path: str, **fields: object) -> pb.Message:
        """Make a call with one request and one response, such as ``KV/Put``."""
        (response,) = [message async for message in self._responses(path, **fields)]
        return response

    async def log_in(self, user: str) -> None:
        self.token = ""
        response = await self.call("Auth/Authenticate", name=user, password=user)
        self.token = response.token

    async def put(self, key: bytes, value: bytes) -> None:
        await self.call("KV/Put", key=key, value=value)

    async def get(self, directory: bytes) -> list[bytes]:
        response = await self.call("KV/Range", **_prefix_range(directory))
        return [record.value for record in response.kvs]

    async def watch(self, directory: bytes) -> AsyncIterator[list[bytes]]:
        create = _prefix_range(directory)
        async for response in self._responses("Watch/Watch", create_request=create):
            if response.canceled:
                raise RequestFailed(f"watch canceled: {response.cancel_reason}")
            yield [event.kv.value for event in response.events]


def _grpc_body(message: pb.Message) -> memoryview:
    data = message.SerializeToString()
    return memoryview(encode_length_prefix(len(data)) + data)


def _check_http2_event(event: h2.events.Event) -> None:
    if isinstance(event, h2.events.StreamReset | h2.events.ConnectionTerminated):
        raise RequestFailed(f"{type(event).__name__} with code {event.error_code}")
    headers = dict(getattr(event, "headers", ()))
    if headers.get(b"grpc-status", b"0") != b"0":
        raise RequestFailed(headers.get(b"grpc-message", b"gRPC error").decode())


def _prefix_range(directory: bytes) -> dict[str, bytes]:
    return {"key": directory + b"/", "range_end": directory + b"0"}


class _Http1Client(Client):
    _content_type: str

    def _start(self) -> None:
        self._http = h11.Connection(h11.CLIENT)

    async def _next_event(self) -> h11.Event:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(await self._read())
        return event

    async def _send(self, method: str, target: bytes, body: bytes = b"") -> None:
        """Send a request, and wait for the headers of a successful response."""
        self._start()
        headers = [
            ("Host", HOST),
            ("Content-Type", self._content_type),
            ("Content-Length", str(len(body))),
        ]
        request = h11.Request(method=method, target=target, headers=headers)
        self._write(self._http.send(request))
        self._write(body)
        status = (await self._next_event()).status_code
        if status >= 300:
            text = getattr(await self._next_event(), "data", b"")[:70]
            raise RequestFailed(f"HTTP {status}: {text.decode().strip()}")

    async def _documents(self) -> AsyncIterator[dict]:
        """Yield each line of the response body, parsed as JSON."""
        line = bytearray()
        while isinstance(event := await self._next_event(), h11.Data):
            *ends, rest = event.data.split(b"\n")
            for end in ends:
                yield json.loads(line + end)
                line.clear()
            line += rest
        if line:
            yield json.loads(line)

    async def _request(self, method: str, target: bytes, body: bytes = b"") -> dict:
        await self._send(method, target, body)
        (document,) = [document async for document in self._documents()]
        return document


class GatewayClient(_Http1Client):
    _content_type = "application/json"

    async def put(self, key: bytes, value: bytes) -> None:
        await self._request("POST", b"/v3/kv/put", _to_json(key=key, value=value))

    async def get(self, directory: bytes) -> list[bytes]:
        body = _to_json(**_prefix_range(directory))
        response = await self._request("POST", b"/v3/kv/range", body)
        return [b64decode(record["value"]) for record in response.get("kvs", ())]

    async def watch(self, directory: bytes) -> AsyncIterator[list[bytes]]:
        body = _to_json(create_request=_prefix_range(directory))
        await self._send("POST", b"/v3/watch", body)
        async for document in self._documents():
            yield _event_values(document)


def _to_json(**fields: object) -> bytes:
    return json.dumps(fields, default=lambda data: b64encode(data).decode()).encode()


def _event_values(document: dict) -> list[bytes]:
    result = document.get("result")
    if result is None or result.get("canceled"):
        raise RequestFailed(str(document.get("error", "watch canceled")))
    return [b64decode(event["kv"]["value"]) for event in result.get("events", ())]


class WebSocketClient(Client):
    """Only watches, which is what the gateway's WebSockets are used for."""

    def _start(self) -> None:
        self._socket = wsproto.WSConnection(wsproto.ConnectionType.CLIENT)

    def _send(self, event: wsproto.events.Event) -> None:
        self._write(self._socket.send(event))

    async def watch(self, directory: bytes) -> AsyncIterator[list[bytes]]:
        self._send(wsproto.events.Request(HOST, "/v3/watch"))
        parts = []
        while True:
            self._socket.receive_data(await self._read())
            for event in self._socket.events():
                if isinstance(event, wsproto.events.AcceptConnection):
                    body = _to_json(create_request=_prefix_range(directory))
                    self._send(wsproto.events.TextMessage(body.decode()))
                    continue
                if not isinstance(event, wsproto.events.TextMessage):
                    raise RequestFailed(type(event).__name__)
                parts.append(event.data)
                if event.message_finished:
                    yield _event_values(json.loads("".join(parts)))
                    parts.clear()


class V2Client(_Http1Client):
    """Values must consist of characters that need no URL encoding."""

    _content_type = "application/x-www-form-urlencoded"

    async def put(self, key: bytes, value: bytes) -> None:
        await self._request("PUT", b"/v2/keys" + key, b"value=" + value)

    async def get(self, directory: bytes) -> list[bytes]:
        response = await self._request("GET", b"/v2/keys%b?quorum=true" % directory)
        return [node["value"].encode() for node in response["node"]["nodes"]]

    async def watch(self, directory: bytes) -> AsyncIterator[list[bytes]]:
        query = b"?wait=true&stream=true&recursive=true"
        await self._send("GET", b"/v2/keys" + directory + query)
        yield []
        async for document in self._documents():
            yield [document["node"]["value"].encode()]


PROTOCOLS = {
    "grpc": GrpcClient,
    "gateway": GatewayClient,
    "websocket": WebSocketClient,
    "v2": V2Client,
}
