"""Fair scheduling of large and small responses on one connection."""

import inspect

import pytest

from kvd.frontend.v3.calls import ChunkedMessage
from kvd.net.http2 import frames
from kvd.net.http2.frame_sender import BATCH_BYTES
from kvd.net.http2.frames import END_HEADERS, END_STREAM, frame, settings, window_update
from tests.support.admission import ticking_clock
from tests.unit.frontend.grpc.calls import PUT, RANGE, WATCH, GrpcPort
from tests.unit.net.http2.wire import RawClient, headers

LONG = 100 << 20
FIELDS = [
    (":method", "POST"),
    (":scheme", "http"),
    ("content-type", "application/grpc"),
]


def call(stream_id: int, path: str, *, last: bool = True) -> bytes:
    fields = [*FIELDS[:2], (":path", path), *FIELDS[2:]]
    body = frame(frames.DATA, END_STREAM if last else 0, stream_id, bytes(5))
    return headers(stream_id, fields, flags=END_HEADERS) + body


def client_with_large_windows(port: GrpcPort) -> RawClient:
    """Return a client whose flow-control windows are effectively unlimited."""
    port.cost_seconds = ticking_clock()
    client = RawClient(port)
    client.client.send(settings({frames.INITIAL_WINDOW_SIZE: 1 << 30}))
    client.send(window_update(0, 1 << 30))
    return client


def test_watch_event_does_not_wait_for_a_large_response_on_the_same_connection():
    port = GrpcPort()
    port.range_result = ChunkedMessage(LONG, iter([b"x" * 65_536] * (LONG // 65_536)))
    client = client_with_large_windows(port)
    client.client.send(call(1, WATCH, last=False) + call(3, RANGE))
    (watch,) = port.watches
    total = 0
    for number in range(50):
        event = b"event %d" % number
        watch.outlet.send(event)
        port.run_next_call()
        output = client.output
        total += sum(len(item.content) for item in output)
        before = 0
        for item in output:
            if item.stream_id == 1 and event in item.content:
                break
            before += len(item.content)
        else:
            raise AssertionError("the event did not leave in this turn")
        assert before <= BATCH_BYTES + 1000
    assert total > 1 << 20  # the large response also makes progress


def test_streams_send_frames_round_robin():
    port = GrpcPort()
    port.put_result = b"y" * 200_000
    client = client_with_large_windows(port)
    writes = client.client.wire.writes
    client.client.send(b"".join([call(stream_id, PUT) for stream_id in (1, 3, 5)]))
    assert client.client.wire.writes == writes + 1
    port.settle()
    data = [item for item in client.output if item.kind == frames.DATA]
    assert [item.stream_id for item in data[:9]] == [1, 3, 5] * 3
    assert {len(item.content) for item in data[:9]} == {16_384}


def test_no_more_response_data_is_written_while_the_transport_is_blocked():
    port = GrpcPort()
    port.range_result = ChunkedMessage(LONG, iter([b"x" * 65_536] * (LONG // 65_536)))
    client = client_with_large_windows(port)
    wire = client.client.wire
    wire.capacity = 100_000
    client.client.send(call(1, RANGE))
    port.settle()
    assert len(wire.written) <= 100_000 + BATCH_BYTES + 1000
    wire.written.clear()
    wire.capacity = 100_000
    wire.producer.resumeProducing()
    port.settle()
    assert len(wire.written) > 100_000


def test_error_in_a_chunked_response_resets_its_stream(logged_failures):
    def chunks():
        yield b"x" * 1000
        raise RuntimeError("a bug")

    port = GrpcPort()
    port.range_result = ChunkedMessage(LONG, chunks())
    client = client_with_large_windows(port)
    output = client.send(call(1, RANGE))
    assert output[-1].kind == frames.RST_STREAM
    port.range_result = ChunkedMessage(
        LONG, iter([b"x" * 1000])
    )  # shorter than its declared size
    assert client.send(call(3, RANGE))[-1].kind == frames.RST_STREAM
    assert client.end == "open"
    assert [item.type for item in logged_failures] == [RuntimeError, ValueError]
    logged_failures.clear()


@pytest.mark.slow
def test_repeatedly_pausing_and_resuming_a_streaming_handler_does_not_recurse():
    port = GrpcPort()
    client = client_with_large_windows(port)
    client.client.send(call(1, WATCH, last=False))
    (watch,) = port.watches
    depths = []

    def send_until_blocked():
        depths.append(len(inspect.stack(0)))
        for _ in range(40):
            if watch.outlet.is_blocked:
                break
            watch.outlet.send(b"x" * 10_000)

    watch.resume = send_until_blocked
    client.client.wire.producer.pauseProducing()
    send_until_blocked()
    client.client.wire.producer.resumeProducing()
    for _ in range(50):
        port.run_next_call()
    assert len(depths) > 20
    assert max(depths) < min(depths) + 20
