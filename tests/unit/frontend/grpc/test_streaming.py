"""Streaming gRPC calls."""

from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs

from kvd.frontend.grpc.messages import MISSING_REQUEST, MULTIPLE_REQUESTS
from kvd.frontend.v3.calls import ChunkedMessage
from kvd.net.http2 import frames
from kvd.store.mvcc.rpc_errors import NO_LEADER, RequestRejected
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.grpc.calls import (
    OBSERVE,
    PUT,
    WATCH,
    GrpcPort,
    framed,
    grpc_status,
    messages,
)
from tests.unit.net.http2.wire import headers, read_frames

CREATE = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
REQUEST = framed(CREATE.SerializeToString())


def test_bidirectional_stream_receives_requests_and_sends_responses_independently(
    client, port
):
    stream = client.open(WATCH)
    (watch,) = port.watches
    client.send(stream, REQUEST + REQUEST + REQUEST[:3])
    assert watch.requests == [CREATE, CREATE]
    client.send(stream, REQUEST[3:])
    assert len(watch.requests) == 3
    watch.outlet.send(b"one")
    watch.outlet.send(b"two")
    client.iterate()
    assert messages(client.responses[stream]) == [b"one", b"two"]
    client.send(stream, b"", last=True)
    assert watch.notified == ["half closed"]
    watch.outlet.send(b"three")
    watch.outlet.end()
    client.iterate()
    assert messages(client.responses[stream]) == [b"one", b"two", b"three"]
    assert grpc_status(client.responses[stream]) == (0, "")


def test_responses_from_one_reactor_iteration_are_sent_in_one_socket_write(
    client, port, monkeypatch
):
    """One call may have thousands of watchers that receive the same event."""
    stream = client.open(WATCH)
    (watch,) = port.watches
    wire, written = client.client.wire, []
    write = wire.write
    monkeypatch.setattr(wire, "write", lambda data: written.append(write(data)))
    for _ in range(100):
        watch.outlet.send(b"event")
    client.iterate()
    assert messages(client.responses[stream]) == [b"event"] * 100
    assert len(written) == 1


def test_messages_from_one_reactor_iteration_share_http2_data_frames(client, port):
    """
    Frames respect the client's size limit, and messages of two calls stay in order.
    """
    streams = [client.open(WATCH), client.open(WATCH)]
    one, other = [watch.outlet for watch in port.watches]
    other.send(b"")
    for outlet, size in (one, 9000), (one, 7000), (one, 7000), (other, 1), (one, 1):
        outlet.send(bytes(size))
    port.clock.advance(0)
    output = read_frames(client.client.output)
    data = [(item.stream_id, len(item.content)) for item in output if not item.kind]
    assert data == [
        (streams[1], 5),
        (streams[0], 16_010),
        (streams[0], 7005),
        (streams[1], 6),
        (streams[0], 6),
    ]


def test_next_streamed_request_is_delivered_only_when_the_handler_is_ready(
    client, port
):
    stream = client.open(WATCH)
    (watch,) = port.watches
    watch.busy = first = Deferred()
    client.send(stream, REQUEST * 3, last=True)
    assert len(watch.requests) == 1
    watch.busy = None
    first.callback(None)
    port.settle()
    assert len(watch.requests) == 3
    assert watch.notified == ["half closed"]


def test_server_streaming_call_rejects_a_second_request(client, port):
    """
    Each Observe request would start another observer, and only the last would be
    stopped.
    """
    stream = client.open(OBSERVE)
    client.send(stream, framed(b""))
    (observation,) = port.watches
    assert not client.responses[stream].ended
    client.send(stream, framed(b""))
    assert len(observation.requests) == 1
    assert observation.notified == ["stop"]
    assert grpc_status(client.responses[stream]) == (13, MULTIPLE_REQUESTS.text)


def test_server_streaming_call_without_a_request_is_rejected(client, port):
    stream = client.open(OBSERVE)
    client.send(stream, b"", last=True)
    assert port.watches[0].notified == ["stop"]
    assert grpc_status(client.responses[stream]) == (13, MISSING_REQUEST.text)


def test_canceling_a_streaming_call_stops_its_handler(client, port):
    stream = client.open(WATCH)
    client.h2.reset_stream(stream, 8)
    client.iterate()
    (watch,) = port.watches
    assert watch.notified == ["stop"]
    watch.outlet.send(b"unheard")
    watch.outlet.end()


def test_streaming_call_reports_an_error_raised_at_its_start_or_after_a_response(
    client, port
):
    def reject(_outlet):
        raise RequestRejected(NO_LEADER)

    port.opening = reject
    assert grpc_status(client.responses[client.open(WATCH)]) == (14, NO_LEADER.text)
    port.opening = None
    stream = client.open(WATCH)
    port.watches[0].outlet.send(b"one")
    port.watches[0].outlet.end(NO_LEADER)
    client.iterate()
    assert grpc_status(client.responses[stream]) == (14, NO_LEADER.text)


def test_slow_reading_client_applies_backpressure_to_the_streaming_service(port):
    client = port.client(consumes=False)
    stream = client.open(WATCH)
    (watch,) = port.watches
    sent = 0
    while not watch.outlet.is_blocked:
        watch.outlet.send(b"x" * 10_000)
        sent += 1
        client.iterate()
    assert 6 < sent < 10
    assert watch.notified == []
    client.consumes = True
    client.h2.increment_flow_control_window(1 << 24)
    client.h2.increment_flow_control_window(1 << 24, stream)
    client.settle()
    assert watch.notified == ["resume"]
    assert len(messages(client.responses[stream])) == sent


def test_graceful_shutdown_ends_streams_and_sends_goaway(client, port):
    stream = client.open(WATCH)
    client.open(PUT)  # its request has not arrived yet
    port.site.drain(5)
    ended, _, ping, goodbye = sorted(read_frames(client.client.output))
    assert (ended.kind, ended.stream_id) == (frames.HEADERS, stream)
    assert b"etcdserver: server stopped" in ended.content
    assert goodbye.content == (2**31 - 1).to_bytes(4) + bytes(4)
    client.client.send(frames.frame(frames.PING, frames.ACK, 0, ping.content))
    (last,) = read_frames(client.client.output)
    assert last.content == (3).to_bytes(4) + bytes(4)
    assert client.client.end == "open"
    body = frames.frame(frames.DATA, frames.END_STREAM, 3, bytes(5))
    client.client.send(headers(5) + body)
    rejected, *response = read_frames(client.client.output)
    assert rejected.stream_id == 5
    assert int.from_bytes(rejected.content) == frames.REFUSED_STREAM
    assert {item.stream_id for item in response} == {3}
    assert client.client.end == "closed"


def test_service_exception_ends_only_its_own_call(client, port, logged_failures):
    def fail(*_):
        raise RuntimeError("a bug")

    port.opening = fail
    assert grpc_status(client.responses[client.open(WATCH)])[0] == 13
    port.opening = None
    stream = client.open(WATCH)
    port.watches[-1].on_request = fail
    client.send(stream, REQUEST)
    assert grpc_status(client.responses[stream])[0] == 13
    assert port.watches[-1].notified == ["stop"]
    stream = client.open(WATCH)
    port.watches[-1].busy = busy = Deferred()
    client.send(stream, REQUEST)
    busy.errback(RuntimeError("another"))
    client.iterate()
    assert grpc_status(client.responses[stream])[0] == 13
    assert len(logged_failures) == 3
    logged_failures.clear()
    assert grpc_status(client.call(PUT, b"")) == (0, "")


def test_asynchronous_failure_of_a_streaming_handler_ends_the_call(client, port):
    stream = client.open(WATCH)
    port.watches[0].busy = busy = Deferred()
    client.send(stream, REQUEST)
    busy.errback(RequestRejected(NO_LEADER))
    client.iterate()
    assert grpc_status(client.responses[stream]) == (14, NO_LEADER.text)
    late = client.open(WATCH)
    port.watches[1].busy = busy = Deferred()
    client.send(late, REQUEST)
    client.h2.reset_stream(late)
    client.iterate()
    busy.errback(RequestRejected(NO_LEADER))  # the call is already canceled
    assert port.watches[1].notified == ["stop"]


def test_malformed_messages_end_the_call(client, port):
    for data in (b"\1\0\0\0\0", b"\0\xff\0\0\0", framed(b"\xff")):
        stream = client.open(WATCH)
        client.send(stream, data)
        assert grpc_status(client.responses[stream])[0] in {8, 13}
        assert port.watches[-1].notified == ["stop"]
    stream = client.open(WATCH)
    client.send(stream, REQUEST[:7], last=True)
    assert grpc_status(client.responses[stream])[0] == 13


def test_chunked_response_keeps_its_order_among_other_responses(client, port):
    stream = client.open(WATCH)
    outlet = port.watches[0].outlet
    outlet.send(b"first")
    outlet.send(ChunkedMessage(90_000, iter([b"x" * 30_000] * 3)))
    outlet.send(b"last")
    outlet.end()
    client.settle()
    response = client.responses[stream]
    assert [len(item) for item in messages(response)] == [5, 90_000, 4]
    assert grpc_status(response) == (0, "")


def test_streaming_call_fails_when_its_deadline_expires(client, port):
    stream = client.open(WATCH, ("grpc-timeout", "1S"))
    port.clock.advance(1.2)
    client.iterate()
    assert grpc_status(client.responses[stream])[0] == 4
    assert port.watches[0].notified == ["stop"]


def test_incomplete_message_times_out():
    port = GrpcPort(body_timeout=10_000)
    client = port.client()
    whole, half = client.open(WATCH), client.open(WATCH)
    client.send(whole, REQUEST)
    client.send(half, REQUEST[:7])
    for _ in range(25):
        port.clock.advance(1)
    client.iterate()
    assert grpc_status(client.responses[half])[0] == 4
    assert not client.responses[whole].ended


def test_reaching_the_concurrent_stream_limit_is_counted_and_logged_once():
    port = GrpcPort(max_concurrent_streams=2)
    with capturedLogs() as events:
        for count in (0, 1):
            client = port.client()
            client.open(WATCH)
            assert port.admission.events["stream-limited"] == count
            client.open(WATCH)
            port.clock.advance(2)
    assert port.admission.events["stream-limited"] == 2
    (event,) = events
    assert "has reached max-concurrent-streams" in event["log_format"]
