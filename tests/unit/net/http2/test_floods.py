"""Tests for the limits on HTTP/2 clients that flood the server or do not read."""

import gc

import pytest

from kvd.frontend.v3.calls import ChunkedMessage
from kvd.net.admission.memory_ledger import STALL_SECONDS
from kvd.net.admission.scheduler import QUANTUM_SECONDS
from kvd.net.http2 import frames
from kvd.net.http2.connection import WAITING_FRAMES_MAX
from kvd.net.http2.frame_layer import OVERHEAD_FRAMES_PER_SECOND
from kvd.net.http2.frames import END_HEADERS, SETTING, frame, settings, window_update
from kvd.net.http2.stream import Http2Stream
from tests.support.admission import ticking_clock
from tests.support.sizes import sized
from tests.unit.frontend.grpc.calls import PUT, RANGE, WATCH, GrpcPort
from tests.unit.net.http2.wire import REQUEST, RawClient, block, headers

WAIT = [*REQUEST[:2], (":path", "/v2/keys/a?wait=true"), REQUEST[3]]
CALL = [
    (":method", "POST"),
    *REQUEST[1:2],
    (":path", PUT),
    ("content-type", "application/grpc"),
]
PING = frame(frames.PING, 0, 0, bytes(8))
EMPTY = frame(frames.DATA, 0, 1)
MIB = 1 << 20


def is_enhance_your_calm(output: list) -> bool:
    """Return whether the last frame is a GOAWAY with ENHANCE_YOUR_CALM."""
    last = output[-1]
    return last.kind == frames.GOAWAY and last.content[7] == frames.ENHANCE_YOUR_CALM


def open_and_reset(number: int) -> bytes:
    stream_id = 2 * number + 1
    return headers(stream_id, WAIT) + frames.rst_stream(stream_id, frames.CANCEL)


@pytest.mark.parametrize(
    ("first", "item", "cost"),
    [
        (b"", PING, 1),
        (b"", settings({}), 10),
        (headers(1, flags=END_HEADERS), EMPTY, 1),
        (b"", frame(frames.PRIORITY, 0, 1, bytes(5)), 1),
        (b"", frame(0x20, 0, 0), 1),
    ],
    ids=["PING", "SETTINGS", "empty DATA", "PRIORITY", "unknown"],
)
def test_frame_flood_closes_the_connection(port, first, item, cost):
    client = RawClient(port)
    client.send(first)
    client.send(item * (OVERHEAD_FRAMES_PER_SECOND // cost - 20))
    assert client.end == "open"
    assert is_enhance_your_calm(client.send(item * 50))
    assert not port.site.calls


def test_frames_below_the_rate_limit_are_allowed(port):
    client = RawClient(port)
    for _ in range(sized(5, small=2)):
        client.send(PING * (OVERHEAD_FRAMES_PER_SECOND - 50))
        port.clock.advance(1)
    assert client.end == "open"


@pytest.mark.slow
def test_rapid_stream_resets_are_rate_limited(port):
    client = RawClient(port)
    for start in range(0, OVERHEAD_FRAMES_PER_SECOND, 1000):
        sent = b"".join([open_and_reset(item) for item in range(start, start + 1000)])
        output = client.send(sent)
        assert not port.site.calls  # each request was canceled immediately
        if client.end != "open":
            break
    assert is_enhance_your_calm(output)
    assert start >= OVERHEAD_FRAMES_PER_SECOND // 4


def test_endless_continuation_frames_close_the_connection(port):
    client = RawClient(port)
    client.send(frame(frames.HEADERS, 1, 1, b""))
    for _ in range(2):
        assert client.send(frame(frames.CONTINUATION, 0, 1, bytes(16_000))) == []
    assert is_enhance_your_calm(
        client.send(frame(frames.CONTINUATION, 0, 1, bytes(1000)))
    )


def test_decoded_header_list_size_is_limited(port):
    client = RawClient(port)
    bomb = block(REQUEST) + b"\x40\1a\x7f\xa1\x1e" + b"b" * 4000 + b"\xbe" * 10
    (reset,) = client.send(frame(frames.HEADERS, 5, 1, bomb))
    assert (reset.kind, reset.stream_id) == (frames.RST_STREAM, 1)
    assert client.send(headers(3))[0].kind == frames.HEADERS
    (goodbye,) = client.send(frame(frames.HEADERS, 5, 5, b"\xbe" * 16_000))
    assert goodbye.kind == frames.GOAWAY


def test_concurrent_streams_are_limited(make_port):
    client = RawClient(make_port(max_concurrent_streams=100))
    client.send(b"".join([headers(2 * item + 1, WAIT) for item in range(100)]))
    (rejected,) = client.send(headers(201))
    assert rejected.content[3] == frames.REFUSED_STREAM
    client.send(frames.rst_stream(1, frames.CANCEL))
    assert client.send(headers(203))[0].kind == frames.HEADERS


def test_headers_of_open_streams_count_toward_the_memory_use_of_their_connection(
    make_port,
):
    port = make_port(client_memory_bytes=MIB // 4)
    client, other = RawClient(port, address="a"), RawClient(port, address="b")
    large, flags = block([*WAIT, ("a", "b" * 10_000)]), END_HEADERS | frames.END_STREAM
    requests = [
        frame(frames.HEADERS, flags, 2 * number + 1, large) for number in range(30)
    ]
    other.send(requests[0])
    client.send(*requests[:15])
    assert port.admission.ledger.used_bytes > 100_000
    assert client.end == "open"
    client.send(*requests[15:])
    assert (client.end, other.end) == ("aborted", "open")
    assert port.admission.ledger.used_bytes == 0


def test_header_field_count_is_limited(port):
    client = RawClient(port)
    for stream_id, count, kind in ((1, 100, "HEADERS"), (3, 130, "RST_STREAM")):
        content = block(REQUEST) + b"\x90" * count  # accept-encoding
        (output,) = client.send(frame(frames.HEADERS, 5, stream_id, content))[:1]
        assert output.kind == getattr(frames, kind)


def test_many_small_data_frames_are_processed_over_several_reactor_iterations():
    port = GrpcPort()
    client = RawClient(port)
    watch = [*CALL[:2], (":path", WATCH), CALL[3]]
    client.send(headers(1, watch, flags=END_HEADERS))
    port.cost_seconds = lambda: len(port.watches[0].requests) * QUANTUM_SECONDS / 100
    client.client.send(frame(frames.DATA, 0, 1, bytes(5)) * 1000)
    assert 0 < len(port.watches[0].requests) < 300
    port.settle()
    assert len(port.watches[0].requests) == 1000


def test_data_frames_that_arrive_while_the_server_is_busy_are_all_delivered_later():
    port = GrpcPort()
    client = RawClient(port)
    watch = [*CALL[:2], (":path", WATCH), CALL[3]]
    client.send(headers(1, watch, flags=END_HEADERS))
    port.cost_seconds = lambda: len(port.watches[0].requests) * QUANTUM_SECONDS / 100
    for _ in range(10):  # like TLS, which delivers several records per read
        client.client.send(frame(frames.DATA, 0, 1, bytes(5)) * 300)
    assert 0 < len(port.watches[0].requests) < 300
    port.settle()
    assert len(port.watches[0].requests) == 3000


def test_watch_opened_during_shutdown_does_not_delay_closing_the_connection():
    port = GrpcPort()
    client = RawClient(port)
    client.client.protocol.drain()
    watch = [*CALL[:2], (":path", WATCH), CALL[3]]
    client.send(headers(1, watch, flags=END_HEADERS))
    client.send(frame(frames.PING, frames.ACK, 0, b"kvd ping"))
    assert port.watches[0].notified == ["stop"]
    assert client.end != "open"


@pytest.mark.slow
def test_unread_responses_of_all_clients_share_a_memory_budget():
    port = GrpcPort()
    port.put_result = b"x" * MIB  # shared, so it uses little real memory
    body = [frame(frames.DATA, frames.END_STREAM, item, bytes(5)) for item in range(20)]
    sent = [headers(i, CALL, flags=END_HEADERS) + body[i] for i in range(1, 20, 2)]
    clients = [RawClient(port) for _ in range(100)]
    for client in clients:
        client.send(settings({frames.INITIAL_WINDOW_SIZE: 0}), *sent)
        assert port.admission.ledger.used_bytes <= port.admission.ledger.budget_bytes
    assert port.admission.events["shed"]


def reset_stream_ids(client: RawClient) -> list[int]:
    """Return the streams that the server has reset since the last call."""
    return [item.stream_id for item in client.output if item.kind == frames.RST_STREAM]


def test_unread_response_is_not_reset_early_while_it_fits_in_the_budget():
    port = GrpcPort(client_memory_bytes=16 * MIB)
    port.range_result = ChunkedMessage(1 << 30, iter([b"x" * 9 * MIB]), 9 * MIB)
    client = RawClient(port)
    client.send(settings({frames.INITIAL_WINDOW_SIZE: 1000}))
    call = [*CALL[:2], (":path", RANGE), CALL[3]]
    body = frame(frames.DATA, frames.END_STREAM, 1, bytes(5))
    client.send(headers(1, call, flags=END_HEADERS) + body)
    port.clock.pump([1] * int(STALL_SECONDS + 1))
    assert reset_stream_ids(client) == []
    assert port.admission.ledger.used_bytes == 9 * MIB


def test_large_response_is_reset_if_the_client_reads_it_too_slowly():
    port = GrpcPort(body_timeout=60_000)
    port.put_result = b"x" * (1 << 20)
    client = RawClient(port)
    client.send(settings({frames.INITIAL_WINDOW_SIZE: 0}))
    body = frame(frames.DATA, frames.END_STREAM, 1, bytes(5))
    client.send(headers(1, CALL, flags=END_HEADERS) + body)
    for _ in range(59):
        port.clock.advance(1)
        client.send(window_update(1, 10))
    assert port.admission.ledger.used_bytes
    port.clock.advance(2)
    assert reset_stream_ids(client) == [1]
    assert port.admission.ledger.used_bytes == 0


def test_stream_is_reset_if_the_client_never_opens_its_flow_control_window():
    port = GrpcPort(body_timeout=60_000)
    port.put_result = b"x" * 1000
    client = RawClient(port)
    client.send(settings({frames.INITIAL_WINDOW_SIZE: 0}))
    body = frame(frames.DATA, frames.END_STREAM, 1, bytes(5))
    client.send(headers(1, CALL, flags=END_HEADERS) + body)
    for _ in range(59):
        port.clock.advance(1)
    # Reading part of a small response restarts the timeout.
    client.send(window_update(1, 10))
    for _ in range(59):
        port.clock.advance(1)
    assert port.admission.ledger.used_bytes
    port.clock.advance(2)
    assert reset_stream_ids(client) == [1]
    assert port.admission.ledger.used_bytes == 0


def test_client_that_does_not_read_ping_acks_is_aborted(port):
    client = RawClient(port)
    client.client.wire.producer.pauseProducing()
    client.send(PING * (OVERHEAD_FRAMES_PER_SECOND - 100))
    assert client.end == "open"
    port.clock.advance(1)
    client.send(PING * (WAITING_FRAMES_MAX - OVERHEAD_FRAMES_PER_SECOND + 101))
    assert client.end == "aborted"


def test_tiny_window_updates_do_not_produce_tiny_frames():
    # One-byte DATA frames would allow the "data dribble" attack (CVE-2019-9511).
    port = GrpcPort()
    port.put_result = b"x" * 60_000
    client = RawClient(port)
    client.send(settings({frames.INITIAL_WINDOW_SIZE: 0}))
    body = frame(frames.DATA, frames.END_STREAM, 1, bytes(5))
    client.send(headers(1, CALL, flags=END_HEADERS) + body)
    output = client.send(window_update(1, 1) * 5000)
    assert sum(len(item.content) for item in output) == 5000
    assert len(output) == 1


def test_client_with_many_streams_may_change_its_window_and_cancel_them():
    port = GrpcPort()
    client = RawClient(port)
    watch = [*CALL[:2], (":path", WATCH), CALL[3]]
    head = [headers(2 * item + 1, watch, flags=END_HEADERS) for item in range(4000)]
    client.send(b"".join(head))
    change = [
        frame(frames.SETTINGS, 0, 0, SETTING.pack(frames.INITIAL_WINDOW_SIZE, size))
        for size in (1000, 2000)
    ]
    client.send(b"".join(change) * 10)
    resets = [frames.rst_stream(2 * item + 1, frames.CANCEL) for item in range(4000)]
    client.send(b"".join(resets) * 2)
    assert client.end == "open"
    assert all(item.notified == ["stop"] for item in port.watches)


def streams_in_memory() -> int:
    return sum(isinstance(item, Http2Stream) for item in gc.get_objects())


def test_streams_reset_while_their_response_is_queued_do_not_leak_memory():
    port = GrpcPort()
    client = RawClient(port)
    client.send(settings({frames.INITIAL_WINDOW_SIZE: 1 << 30}))
    body = frame(frames.DATA, frames.END_STREAM, 1, bytes(5))
    port.put_result = b"x" * (65_535 - 5)
    # fills the connection window
    client.send(headers(1, CALL, flags=END_HEADERS) + body)
    port.put_result = b"x" * 10
    before = streams_in_memory()
    for stream_id in range(3, 2003, 2):
        body = frame(frames.DATA, frames.END_STREAM, stream_id, bytes(5))
        reset = frames.rst_stream(stream_id, frames.CANCEL)
        client.send(headers(stream_id, CALL, flags=END_HEADERS) + body + reset)
    assert client.end == "open"
    assert streams_in_memory() - before < 100


@pytest.mark.parametrize("end", ["lost", "drained"])
def test_ending_many_streams_is_spread_over_several_reactor_iterations(end):
    port = GrpcPort()
    client = RawClient(port)
    watch = [*CALL[:2], (":path", WATCH), CALL[3]]
    head = [headers(2 * item + 1, watch, flags=END_HEADERS) for item in range(100)]
    client.send(*head)
    port.cost_seconds = ticking_clock()
    if end == "lost":
        client.client.lose()
    else:
        client.client.protocol.drain()
    assert 0 < sum(item.notified == ["stop"] for item in port.watches) < 20
    port.settle()
    assert all(item.notified == ["stop"] for item in port.watches)


@pytest.mark.slow
def test_unsent_data_blocks_only_its_own_stream_until_the_client_reads():
    port = GrpcPort()
    client = RawClient(port)
    client.send(settings({frames.INITIAL_WINDOW_SIZE: 0}))
    watch = [*CALL[:2], (":path", WATCH), CALL[3]]
    client.send(*[headers(2 * i + 1, watch, flags=END_HEADERS) for i in range(300)])
    event = b"x" * 60_000
    blocked = port.watches[:-1]
    for item in blocked:
        item.outlet.send(event)
    assert [item for item in port.watches if item.outlet.is_blocked] == blocked
    client.send(window_update(0, 1 << 30))
    assert not any(item.notified for item in port.watches)
    client.send(settings({frames.INITIAL_WINDOW_SIZE: 1 << 24}))
    assert [item.notified == ["resume"] for item in port.watches] == [
        item in blocked for item in port.watches
    ]
