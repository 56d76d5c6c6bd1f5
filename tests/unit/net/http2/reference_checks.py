"""Adapters that feed the same bytes to kvd's frame layer and to the h2 library."""

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from twisted.internet.task import Clock

from kvd.net.http2 import frames
from kvd.net.http2.frame_layer import FrameLayer
from kvd.net.http2.frames import HeaderFrame
from kvd.net.http2.header_encoder import encode_header_block
from kvd.net.http2.stream import Http2Stream, RequestHeaders, StreamReceiver
from tests.support.admission import admission_control
from tests.unit.net.http2.wire import read_frames

EMPTY = HeaderFrame(encode_header_block(200, []), ends_stream=True)


class RecordingReceiver(StreamReceiver):
    """A stream receiver that records the requests it receives."""

    def __init__(self) -> None:
        self.header_blocks: list[RequestHeaders] = []
        self.bodies: dict[int, bytes] = {}
        self.ended: list[int] = []
        self.lost: list[int] = []

    def route(self, headers: RequestHeaders) -> None:
        headers.receiver = self

    def on_open(self, stream: Http2Stream) -> None:
        self.header_blocks.append(stream.headers)
        self.bodies[stream.id] = b""

    def on_data(self, stream: Http2Stream, data: bytes, ended: bool) -> None:
        self.bodies[stream.id] += data
        if ended:
            self.ended.append(stream.id)
        elif data:
            stream.layer.grow_receive_window(stream, len(data), now=True)

    def on_close(self, stream: Http2Stream) -> None:
        self.lost.append(stream.id)


def make_layer(listener: RecordingReceiver) -> FrameLayer:
    """Create a frame layer without a connection."""
    clock = Clock()
    admission = admission_control(clock)
    return FrameLayer(
        listener.route,
        admission,
        admission.track_connection("1"),
        streams_max=100,
        flush=lambda: None,
        seconds=clock.seconds,
    )


class FrameLayerChecker:
    """Reports whether kvd's frame layer accepts the frames that it is given."""

    def __init__(self) -> None:
        self.listener = RecordingReceiver()
        self.layer = make_layer(self.listener)
        self.layer.take_output()

    def check(self, data: bytes) -> str:
        self.layer.receive(data)
        return _verdict(self.layer.take_output())

    def send_response(self, stream_id: int) -> None:
        self.layer.send_headers(self.layer.streams[stream_id], EMPTY)
        self.layer.take_output()


class H2Checker:
    """Reports whether the h2 library accepts the frames that it is given."""

    def __init__(self) -> None:
        self.h2 = H2Connection(H2Configuration(client_side=False, header_encoding=None))
        self.h2.initiate_connection()
        self.h2.data_to_send()

    def check(self, data: bytes) -> str:
        try:
            events = self.h2.receive_data(data)
        except ProtocolError:
            return "fault"
        for event in events:
            size = getattr(event, "flow_controlled_length", 0)
            if size:
                self.h2.increment_flow_control_window(size)
        return _verdict(self.h2.data_to_send())

    def send_response(self, stream_id: int) -> None:
        self.h2.send_headers(stream_id, [(":status", "200")], end_stream=True)
        self.h2.data_to_send()


def _verdict(output: bytes) -> str:
    """Classify output as ``fault`` (GOAWAY), ``reset`` (RST_STREAM) or ``fine``."""
    kinds = {read_frame.kind for read_frame in read_frames(output)}
    if frames.GOAWAY in kinds:
        return "fault"
    return "reset" if frames.RST_STREAM in kinds else "fine"
