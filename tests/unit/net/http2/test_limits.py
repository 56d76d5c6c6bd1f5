"""Tests for the port's limits and timeouts on HTTP/2 connections."""

import tracemalloc

import pytest
from h2.connection import H2Connection

from kvd.net.admission.memory_ledger import STALL_SECONDS
from kvd.net.admission.scheduler import QUANTUM_SECONDS
from kvd.net.http2 import frames
from kvd.net.http2.frames import END_HEADERS, PREFACE, frame, settings
from kvd.net.http2.request_bodies import STREAM_WINDOW_BYTES as WINDOW
from kvd.net.http2.request_headers import parse_request_headers
from kvd.net.http2.stream import STREAM_BYTES, Http2Stream, StreamReceiver
from tests.support.client_port import Client
from tests.unit.frontend.grpc.calls import PUT, WATCH, GrpcPort
from tests.unit.net.http2.wire import REQUEST, RawClient, headers

CALL = [
    (":method", "POST"),
    *REQUEST[1:2],
    (":path", PUT),
    ("content-type", "application/grpc"),
]
MIB = 1 << 20
POOL_MIB = 24


def start_rpc(client: RawClient, stream_id: int, size: int, sent: int) -> list:
    """Start an RPC with a message of ``size`` bytes, and send only ``sent`` of them."""
    data = b"\0" + size.to_bytes(4) + bytes(max(sent - 5, 0))
    parts = [data[at : at + 16_384] for at in range(0, len(data), 16_384)]
    return client.send(
        headers(stream_id, CALL, flags=END_HEADERS),
        *[frame(frames.DATA, 0, stream_id, part) for part in parts],
    )


def window_growth(output: list, stream_id: int) -> int:
    """Return the total of the WINDOW_UPDATE increments for one stream."""
    return sum(
        int.from_bytes(item.content)
        for item in output
        if item.kind == frames.WINDOW_UPDATE and item.stream_id == stream_id
    )


def test_receive_window_grows_at_once_to_fit_a_large_grpc_message():
    client = RawClient(GrpcPort())
    assert (
        window_growth(start_rpc(client, 1, 2 * MIB, WINDOW), 1) == 2 * MIB - WINDOW + 6
    )
    assert window_growth(start_rpc(client, 3, 60_000, 5), 3) == 0


@pytest.mark.parametrize("is_grpc", [True, False])
@pytest.mark.parametrize("size", [WINDOW, 30_000, 200_000])
def test_window_stays_open_for_an_empty_frame_that_ends_the_request(
    make_port, is_grpc, size
):
    put = [(":method", "PUT"), REQUEST[1], (":path", "/v2/keys/a"), REQUEST[3]]
    put.append(("content-type", "application/x-www-form-urlencoded"))
    fields = CALL if is_grpc else [*put, ("content-length", str(size))]
    client = RawClient(GrpcPort() if is_grpc else make_port())
    output = client.send(headers(1, fields, flags=END_HEADERS))
    body, sent = b"\0" + (size - 5).to_bytes(4) + bytes(size - 5), 0
    while sent < size:
        allowed = WINDOW + window_growth(output, 1)
        part = body[sent : min(allowed, sent + frames.FRAME_BYTES_MAX)]
        assert part
        output += client.send(frame(frames.DATA, 0, 1, part))
        sent += len(part)
    assert WINDOW + window_growth(output, 1) > size


def test_settings_do_not_make_the_window_of_a_first_request_negative():
    """httpx fills the default window before it reads, and fails on a negative one."""
    http = H2Connection()
    http.initiate_connection()
    port = GrpcPort()
    client = Client(port).send(http.data_to_send())
    port.clock.advance(0)
    http.send_headers(1, [REQUEST[3], *CALL])
    while window := http.local_flow_control_window(1):
        http.send_data(1, bytes(min(window, frames.FRAME_BYTES_MAX)))
    assert http.receive_data(client.output)
    assert http.local_flow_control_window(1) >= 0


def test_large_messages_of_all_clients_share_a_memory_budget():
    port = GrpcPort()
    clients = [RawClient(port) for _ in range(POOL_MIB)]
    granted = [
        window_growth(start_rpc(item, 1, MIB, WINDOW), 1) > 0 for item in clients
    ]
    assert POOL_MIB // 4 < sum(granted) <= POOL_MIB // 2
    # The other requests wait, and continue when memory is released.
    waiting = clients[granted.index(False)]
    assert window_growth(start_rpc(waiting, 3, MIB, WINDOW), 3) == 0
    for client, was_granted in zip(clients, granted, strict=True):
        if was_granted:
            client.send(frames.rst_stream(1, frames.CANCEL))
    assert window_growth(waiting.output, 1) > 0


def test_large_budget_does_not_admit_more_writes_than_a_slow_cluster_can_commit():
    port = GrpcPort(client_memory_bytes=1024 * MIB)
    clients = [RawClient(port) for _ in range(POOL_MIB)]
    growth = [window_growth(start_rpc(item, 1, MIB, WINDOW), 1) for item in clients]
    assert 0 < sum(growth) <= POOL_MIB // 2 * MIB


def test_many_partial_messages_count_against_the_memory_budget():
    port = GrpcPort(client_memory_bytes=4 * MIB)
    client = RawClient(port)
    shed = 0
    for number in range(150):
        output = start_rpc(client, 2 * number + 1, 60_000, 59_000)
        shed += sum(b"client-memory-bytes" in item.content for item in output)
        assert port.admission.ledger.used_bytes <= 4 * MIB
    assert 150 - 4 * MIB // 59_000 <= shed < 150 - 2 * MIB // 59_000


def test_stalled_large_requests_delay_the_next_ones_only_briefly():
    port = GrpcPort()
    clients = [RawClient(port) for _ in range(POOL_MIB - 4)]
    for client in clients:
        start_rpc(client, 1, MIB, WINDOW)
    port.clock.pump([1] * int(STALL_SECONDS))
    assert b"grpc-status" not in clients[0].client.output
    assert window_growth(clients[-1].output, 1) > 0


def test_body_timeout_ends_only_the_overdue_rpc():
    port = GrpcPort(body_timeout=60_000)
    client = RawClient(port)
    start_rpc(client, 1, 100, 10)
    for _ in range(50):
        port.clock.advance(1)
    start_rpc(client, 3, 100, 10)
    for _ in range(30):
        port.clock.advance(1)
    output = client.output
    assert {item.stream_id for item in output} == {1}
    assert client.end == "open"
    output = client.send(frame(frames.DATA, frames.END_STREAM, 3, bytes(95)))
    assert {item.stream_id for item in output} == {3}


def test_header_timeout_closes_the_connection(make_port):
    port = make_port(header_timeout=5000)
    silent = RawClient(port, begin=False)
    silent.send(PREFACE)
    slow = RawClient(port)
    slow.send(headers(1)[:-1])
    busy = RawClient(port)
    busy.send(headers(1))
    for _ in range(6):
        port.clock.advance(1)
    assert slow.end == "half"
    assert busy.end == "open"


def test_continuously_sending_client_does_not_hit_header_timeout():
    """Every read ends with part of the next frame, so a frame is always incomplete."""
    port = GrpcPort(header_timeout=5000, body_timeout=20_000)
    client = RawClient(port)
    start_rpc(client, 1, 100, 10)
    ping = frame(frames.PING, frames.ACK, 0, b"kvd ping")
    client.send(ping[:4])
    output = []
    for _ in range(45):
        output += client.send(ping[4:] + ping[:4])
        port.clock.advance(1)
    assert client.end == "open"
    assert {item.stream_id for item in output} == {1}, "a body that takes too long"
    for _ in range(40):
        port.clock.advance(1)
    assert client.end != "open", "a frame that takes too long"


def test_idle_connection_is_closed_with_goaway(make_port):
    port = make_port(idle_timeout=5000)
    client = RawClient(port)
    client.send(headers(1))
    for _ in range(6):
        port.clock.advance(1)
    assert [item.kind for item in client.output] == [frames.GOAWAY, frames.PING]
    client.send(frame(frames.PING, frames.ACK, 0, b"kvd ping"))
    assert client.end == "closed"


def test_idle_timeout_does_not_apply_to_a_watch(make_port):
    port = make_port(idle_timeout=5000)
    client = RawClient(port)
    client.send(
        headers(1, [*REQUEST[:2], (":path", "/v2/keys/a?wait=true"), REQUEST[3]])
    )
    for _ in range(20):
        port.clock.advance(1)
    assert client.end == "open"


def test_connection_limit_counts_both_http1_and_http2(make_port):
    port = make_port(connections_max=2)
    first = RawClient(port)
    Client(port)
    full = Client(port).send(PREFACE + settings({}))
    assert full.output.startswith(b"HTTP/1.1 503")
    first.client.lose()
    assert len(port.site.connections) == 1
    assert RawClient(port).send(headers(1))


def test_idle_connection_is_closed_to_make_room_for_a_client_at_another_address():
    port = GrpcPort(connections_max=3)
    watching, calling, idle = (RawClient(port) for _ in range(3))
    watching.send(headers(1, [*CALL[:2], (":path", WATCH), CALL[3]], flags=END_HEADERS))
    start_rpc(calling, 1, 100, 10)
    other = Client(port, "other")
    assert not other.output
    ended = [item for item in (watching, calling, idle) if item.output]
    assert len(ended) == 1
    assert ended != [calling]


def test_graceful_shutdown_closes_a_connection_after_a_ping_round_trip(make_port):
    port = make_port()
    client = RawClient(port)
    done = port.site.drain(5)
    client.send(frame(frames.PING, frames.ACK, 0, b"kvd ping"))
    assert client.end == "closed"
    client.client.lose()
    assert done.called


def test_client_that_ignores_goaway_is_aborted(make_port):
    port = make_port()
    client = RawClient(port)
    port.site.drain(5)
    port.clock.advance(5)
    assert client.end == "aborted"


def test_silent_client_gets_a_keepalive_ping():
    port = GrpcPort(grpc_keepalive_interval=60_000, grpc_keepalive_timeout=5000)
    client, other = RawClient(port), RawClient(port)
    port.clock.advance(60)
    (ping,) = client.output
    assert (ping.kind, ping.flags) == (frames.PING, 0)
    client.send(frame(frames.PING, frames.ACK, 0, ping.content))
    port.clock.advance(5)
    assert (client.end, other.end) == ("open", "aborted")
    port.clock.advance(50)
    client.send(headers(1))
    port.clock.advance(59)
    assert client.output == []
    port.clock.advance(1)
    assert len(client.output) == 1
    client.client.lose()
    assert not port.clock.getDelayedCalls()


def test_keepalive_interval_is_at_least_one_second():
    port = GrpcPort(grpc_keepalive_interval=1, grpc_keepalive_timeout=5000)
    client = RawClient(port)
    port.clock.advance(0.9)
    assert client.output == []
    port.clock.advance(0.1)
    assert [item.kind for item in client.output] == [frames.PING]


def test_http_requests_on_one_connection_yield_when_the_time_slice_is_used_up(port):
    client = RawClient(port)
    (principal,) = port.admission.principals
    port.cost_seconds = lambda: principal.requests * QUANTUM_SECONDS / 3.5
    client.client.send(b"".join([headers(2 * item + 1) for item in range(10)]))
    counts = [principal.requests]
    while port.is_due:
        port.iterate()
        counts.append(principal.requests)
    assert counts[:3] == [4, 8, 10]
    assert len({item.stream_id for item in client.output}) == 10
    assert client.send(headers(99))[0].kind == frames.HEADERS


def test_messages_in_one_frame_yield_when_the_time_slice_is_used_up():
    port = GrpcPort()
    client = RawClient(port)
    watch = [*CALL[:2], (":path", WATCH), CALL[3]]
    client.client.send(headers(1, watch, flags=END_HEADERS))
    (called,) = port.watches
    port.cost_seconds = lambda: len(called.requests) * QUANTUM_SECONDS / 63.5
    client.client.send(frame(frames.DATA, frames.END_STREAM, 1, bytes(5 * 200)))
    assert len(called.requests) == 64
    port.settle()
    assert len(called.requests) == 200
    assert called.notified == ["half closed"]


@pytest.mark.parametrize(
    "unread",
    [
        frame(frames.DATA, 0, 1, bytes(16_000))[:-1],
        frame(frames.HEADERS, 0, 1, bytes(16_000)),
    ],
    ids=["partial frame", "partial header block"],
)
def test_lost_connection_frees_its_input_while_it_is_still_referenced(unread):
    """Queued tasks can refer to it after ``connections-max`` has stopped counting."""
    client = RawClient(GrpcPort())
    tracemalloc.start()
    try:
        client.send(unread[:9], unread[9:])
        connected, _ = tracemalloc.get_traced_memory()
        client.client.lose()
        lost, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert connected - lost > 12_000


def test_stream_that_responds_on_a_lost_connection_is_not_queued():
    """The queue would keep it in a reference cycle with the frame layer."""
    port = GrpcPort()
    client = RawClient(port)
    watch = [*CALL[:2], (":path", WATCH), CALL[3]]
    client.send(*[headers(item, watch, flags=END_HEADERS) for item in (1, 3)])
    (connection,) = port.site.connections
    dropped_first, dropped_last = port.watches
    dropped_first.stop = lambda: dropped_last.outlet.send(bytes(100_000))
    client.client.lose()
    port.settle()
    assert dropped_last.notified == ["stop"]
    assert not connection._layer._scheduled


def test_open_streams_of_one_address_cannot_exceed_the_memory_budget():
    port = GrpcPort(client_memory_bytes=MIB)
    watch = [*CALL[:2], (":path", WATCH), CALL[3]]
    opened = [headers(2 * item + 1, watch, flags=END_HEADERS) for item in range(100)]
    modest = RawClient(port, address="modest")
    modest.send(*opened)
    greedy = [RawClient(port, address="greedy") for _ in range(10)]
    for client in greedy:
        client.send(*opened)
    assert modest.end == "open"
    still_open = [watch for watch in port.watches if not watch.notified]
    assert 200 <= len(still_open) <= MIB // STREAM_BYTES


def test_draining_connections_close_even_without_a_ping_ack(make_port):
    # Otherwise they would occupy the slots for connections being rejected with 503.
    port = make_port(connections_max=5)
    watch = [*REQUEST[:2], (":path", "/v2/keys/a?wait=true"), REQUEST[3]]
    put = [(":method", "PUT"), REQUEST[1], (":path", "/v2/keys/a"), REQUEST[3]]
    deaf = [RawClient(port) for _ in range(5)]
    deaf[1].send(headers(1, watch))
    deaf[2].send(headers(1, put, flags=END_HEADERS))
    for number in range(2):
        Client(port, f"other {number}")
    for item in deaf:
        item.client.protocol.drain()
        item.client.send(frame(frames.PING, 0, 0, bytes(8)))
    for _ in range(4):
        port.clock.advance(1)
    assert {item.end for item in deaf} == {"closed"}
    for item in deaf:
        item.client.lose()
    assert not (port.site._rejected or port.site.calls)


def test_shutdown_resets_incomplete_requests_with_the_refused_stream_error_code(
    make_port,
):
    port = make_port()
    client = RawClient(port)
    put = [(":method", "PUT"), REQUEST[1], (":path", "/v2/keys/a"), REQUEST[3]]
    client.send(headers(1, put, flags=END_HEADERS), headers(3, put, flags=END_HEADERS))
    port.site.drain(5)
    output = client.output + client.send(frame(frames.PING, frames.ACK, 0, b"kvd ping"))
    rejected = [item for item in output if item.kind == frames.RST_STREAM]
    assert [item.content[3] for item in rejected] == [frames.REFUSED_STREAM] * 2
    assert client.end == "closed"


@pytest.mark.source_only("passes a value of the wrong type")
def test_lazy_response_counts_only_its_own_memory_until_fully_sent():
    head = parse_request_headers(
        [(b":method", b"GET"), (b":scheme", b"http"), (b":path", b"/")]
    )
    head.receiver = StreamReceiver()
    stream = Http2Stream(None, 1, head, 0, 0)
    stream.enqueue_data(iter([bytes(MIB), b"x"]), MIB + 1, 1000)
    stream.dequeue_data(1)
    assert stream.buffered_bytes == 1000
    stream.dequeue_data(MIB - 1)
    stream.dequeue_data(1)
    assert stream.buffered_bytes == 0
