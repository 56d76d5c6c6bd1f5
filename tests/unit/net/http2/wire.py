"""Helpers for raw HTTP/2 frames, including ones that no library would send."""

from typing import NamedTuple

from hpack import Encoder

from kvd.net.http2 import frames
from kvd.net.http2.frames import PREFACE, frame
from tests.support.client_port import Client, Port

REQUEST = [
    (":method", "GET"),
    (":scheme", "http"),
    (":path", "/version"),
    (":authority", "kvd"),
]


class Frame(NamedTuple):
    kind: int
    flags: int
    stream_id: int
    content: bytes


def read_frames(data: bytes) -> list[Frame]:
    found = []
    while data:
        size = int.from_bytes(data[:3])
        assert len(data) >= 9 + size
        stream_id = int.from_bytes(data[5:9])
        found.append(Frame(data[3], data[4], stream_id, data[9 : 9 + size]))
        data = data[9 + size :]
    return found


def block(fields: list[tuple[str, str]], *, fills_table: bool = False) -> bytes:
    """Encode a header block, without using the dynamic table unless ``fills_table``."""
    encoder = Encoder()
    if not fills_table:
        fields = [(name, value, True) for name, value in fields]
    return encoder.encode(fields)


def headers(
    stream_id: int,
    fields: list[tuple[str, str]] | None = None,
    *,
    flags: int = frames.END_HEADERS | frames.END_STREAM,
) -> bytes:
    content = block(REQUEST if fields is None else fields)
    return frame(frames.HEADERS, flags, stream_id, content)


class RawClient:
    """An HTTP/2 client that sends handcrafted frames."""

    def __init__(self, port: Port, *, begin: bool = True, address: str = "") -> None:
        self.port = port
        self.client = Client(port, address)
        if begin:
            self.client.send(PREFACE + frames.settings({}))
            kinds = [item.kind for item in self.output]
            assert kinds == [frames.SETTINGS, frames.WINDOW_UPDATE, frames.SETTINGS]

    @property
    def output(self) -> list[Frame]:
        return read_frames(self.client.output)

    @property
    def end(self) -> str:
        return self.client.end

    def send(self, *data: bytes) -> list[Frame]:
        """Send frames, and return the frames that the server sends in response."""
        self.client.send(b"".join(data))
        self.port.settle()
        return self.output
