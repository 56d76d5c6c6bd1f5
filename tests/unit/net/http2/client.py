"""An HTTP/2 test client based on the h2 library, connected to an in-memory port."""

from collections.abc import Iterable

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from tests.support.client_port import Client, Port

Fields = list[tuple[str, str]]


class StreamResponse:
    """Everything that the client has received on one stream."""

    def __init__(self) -> None:
        self.header_blocks: list[dict[str, str]] = []
        self.body = b""
        self.trailers: dict[str, str] = {}
        self.ended = False
        self.reset: int | None = None

    @property
    def head(self) -> dict[str, str]:
        assert len(self.header_blocks) == 1, self.header_blocks
        return self.header_blocks[0]

    @property
    def status(self) -> int:
        return int(self.head[":status"])


class Http2Client:
    """
    An HTTP/2 client connection that processes the server's output after each step.

    :ivar goaways: the error code and last stream ID of each GOAWAY received.
    """

    def __init__(self, port: Port, address: str = "", *, consumes: bool = True) -> None:
        self.port = port
        self.client = Client(port, address)
        self.h2 = H2Connection(H2Configuration(header_encoding="utf-8"))
        self.responses: dict[int, StreamResponse] = {}
        self.goaways: list[tuple[int, int]] = []
        self.pongs: list[bytes] = []
        self.consumes = consumes  # whether to replenish flow-control windows
        self.frames: list[tuple[int, int]] = []  # (stream ID, size) of DATA frames
        self.h2.initiate_connection()
        self.iterate()

    def iterate(self) -> None:
        """Exchange data with the server until neither side has more to send."""
        while True:
            data = self.h2.data_to_send()
            if data and self.client.end == "open":
                self.client.send(data)
            self.port.clock.advance(0)
            output = self.client.output
            if not (data or output):
                return
            for event in self.h2.receive_data(output):
                self._handle_event(event)

    def settle(self) -> None:
        """Exchange data, and run the node and threads, until all are idle."""
        self.iterate()
        while True:
            self.port.settle()
            before = len(self.client.wire.written)
            self.iterate()
            if not before:
                return

    def _handle_event(self, event: events.Event) -> None:
        match event:
            case events.ConnectionTerminated():
                self.goaways.append((event.error_code, event.last_stream_id))
            case events.PingAckReceived():
                self.pongs.append(event.ping_data)
            case events.ResponseReceived() | events.InformationalResponseReceived():
                self._response_for(event).header_blocks.append(dict(event.headers))
            case events.TrailersReceived():
                self._response_for(event).trailers = dict(event.headers)
            case events.DataReceived():
                self._response_for(event).body += event.data
                self.frames.append((event.stream_id, len(event.data)))
                if self.consumes and event.flow_controlled_length:
                    self.h2.acknowledge_received_data(
                        event.flow_controlled_length, event.stream_id
                    )
            case events.StreamEnded():
                self._response_for(event).ended = True
            case events.StreamReset():
                self._response_for(event).reset = event.error_code

    def _response_for(self, event: events.Event) -> StreamResponse:
        return self.responses.setdefault(event.stream_id, StreamResponse())

    def begin(self, fields: Fields, *, last: bool = False) -> int:
        """Send request headers on a new stream, and return its ID."""
        stream_id = self.h2.get_next_available_stream_id()
        self.responses[stream_id] = StreamResponse()
        self.h2.send_headers(stream_id, fields, end_stream=last)
        self.iterate()
        return stream_id

    def send(self, stream_id: int, data: bytes, *, last: bool = False) -> None:
        """Send a body within the flow-control windows, stopping if the stream ends."""
        while not self.responses[stream_id].ended:
            size = min(
                self.h2.local_flow_control_window(stream_id),
                self.h2.max_outbound_frame_size,
                len(data),
            )
            chunk, data = data[:size], data[size:]
            self.h2.send_data(stream_id, chunk, end_stream=last and not data)
            self.iterate()
            if not data:
                return
            if not self.h2.local_flow_control_window(stream_id):
                self.settle()

    def fetch(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        fields: Iterable[tuple[str, str]] = (),
    ) -> StreamResponse:
        """Send a request to an HTTP route, and return its response."""
        head = [
            (":method", method),
            (":scheme", "http"),
            (":path", path),
            (":authority", "kvd"),
            *fields,
        ]
        stream_id = self.begin(head, last=not body)
        if body:
            self.send(stream_id, body, last=True)
        self.settle()
        return self.responses[stream_id]
