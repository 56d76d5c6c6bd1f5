"""Unary gRPC calls: messages, errors, deadlines and cancellation."""

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.base.pending import Pending
from kvd.frontend.v3.calls import ChunkedMessage, Rpc
from kvd.net.http2.frame_sender import FrameSender
from kvd.net.http2.header_decoder import HeaderDecoder
from kvd.store.mvcc.rpc_errors import COMPACTED, Rejection, RequestRejected
from kvd.store.protobuf import messages as pb
from tests.support.client_port import Port
from tests.unit.frontend.grpc.calls import (
    PUT,
    RANGE,
    GrpcClient,
    framed,
    grpc_status,
    messages,
)
from tests.unit.net.http2.wire import read_frames


def test_unary_response_has_headers_message_and_trailers(client, port):
    response = client.call(PUT, pb.PutRequest(key=b"a", value=b"1"))
    assert response.head == {":status": "200", "content-type": "application/grpc"}
    assert messages(response) == [b""]
    assert response.trailers == {"grpc-status": "0"}
    assert response.ended
    assert port.requests == [pb.PutRequest(key=b"a", value=b"1")]


def test_small_response_is_sent_in_one_write(client):
    client.call(PUT, pb.PutRequest(key=b"a"))
    writes = client.client.wire.writes
    client.call(PUT, pb.PutRequest(key=b"a"))
    assert client.client.wire.writes == writes + 1


@pytest.mark.parametrize("size", [1, 3, 5, 6])
def test_request_message_may_span_several_http2_frames(client, port, size):
    body = framed(pb.PutRequest(key=b"abc").SerializeToString())
    stream = client.open(PUT)
    for at in range(0, len(body), size):
        client.send(stream, body[at : at + size])
    client.send(stream, b"", last=True)
    assert grpc_status(client.responses[stream]) == (0, "")
    assert port.requests == [pb.PutRequest(key=b"abc")]


def test_large_request_and_response_respect_flow_control(client, port):
    port.put_result = b"x" * 1_000_000
    response = client.call(PUT, pb.PutRequest(key=b"a", value=b"y" * 1_500_000))
    client.settle()
    assert messages(response) == [port.put_result]
    assert len(port.requests[0].value) == 1_500_000
    assert max(size for _, size in client.frames) <= 16384


def test_oversized_message_is_rejected_by_its_length_prefix(client):
    stream = client.open(PUT)
    client.send(stream, b"\0" + (3 << 20).to_bytes(4) + b"x")
    assert grpc_status(client.responses[stream]) == (
        8,
        "grpc: received message larger than max (3145728 vs. 2097152)",
    )


def test_malformed_protobuf_is_rejected(client):
    status, text = grpc_status(client.call(PUT, b"\xff\xff"))
    assert status == 13
    assert text.startswith("grpc: error unmarshalling request: ")


@pytest.mark.parametrize(
    ("path", "text"),
    [
        (
            "/etcdserverpb.KV/Compact",
            "unknown method Compact for service etcdserverpb.KV",
        ),
        ("/a.B/C", "unknown service a.B"),
        ("/a", 'malformed method name: "/a"'),
    ],
)
def test_unknown_method_is_unimplemented(client, path, text):
    assert grpc_status(client.call(path, b"")) == (12, text)


def test_unknown_compression_is_unimplemented(client):
    assert grpc_status(client.call(PUT, b"", ("grpc-encoding", "snappy"))) == (
        12,
        'grpc: Decompressor is not installed for grpc-encoding "snappy"',
    )
    assert grpc_status(client.call(PUT, b"", ("grpc-encoding", "identity"))) == (0, "")
    stream = client.open(PUT)
    client.send(stream, b"\1\0\0\0\0", last=True)
    assert grpc_status(client.responses[stream])[0] == 13


def test_call_without_exactly_one_complete_request_is_rejected(client):
    for body in (b"", b"\0\0", framed(b"") + b"\0"):
        stream = client.open(PUT)
        client.send(stream, body, last=True)
        assert grpc_status(client.responses[stream])[0] == 13


def test_error_message_is_percent_encoded(client, port):
    port.put_result = RequestRejected(Rejection(2, "100 % \n ü"))
    response = client.call(PUT, pb.PutRequest())
    assert grpc_status(response) == (2, "100 %25 %0A %C3%BC")
    assert not response.trailers  # a Trailers-Only response


def test_asynchronous_error_is_sent_as_grpc_status(client, port):
    port.put_result = Deferred()
    response = client.call(PUT, pb.PutRequest())
    assert not response.header_blocks
    port.put_result.errback(RequestRejected(COMPACTED))
    client.iterate()
    assert grpc_status(response) == (COMPACTED.status, COMPACTED.text)


@pytest.mark.parametrize("end", ["response", "error", "reset", "deadline"])
def test_pending_response_ends_on_result_error_stream_reset_or_deadline(
    client, port, end
):
    pending = port.put_result = Pending()
    response = client.call(PUT, pb.PutRequest(), ("grpc-timeout", "1S"))
    responded, failed = pending.listener
    if end == "response":
        responded(b"")
    elif end == "error":
        failed(Failure(RequestRejected(COMPACTED)))
    elif end == "reset":
        client.h2.reset_stream(1, 8)
        client.iterate()
    port.clock.advance(1.2)
    client.iterate()
    assert (pending.listener is None) == (end in {"reset", "deadline"})
    if end == "response":
        assert response.trailers
    elif end != "reset":
        assert grpc_status(response)[0] == (
            4 if end == "deadline" else COMPACTED.status
        )


def test_stream_reset_cancels_the_pending_response(client, port):
    canceled = []
    port.put_result = Deferred(canceled.append)
    client.call(PUT, pb.PutRequest())
    client.h2.reset_stream(1, 8)
    client.iterate()
    assert len(canceled) == 1


def test_lost_connection_cancels_the_pending_response(client, port):
    canceled = []
    port.put_result = Deferred(canceled.append)
    client.call(PUT, pb.PutRequest())
    client.client.lose()
    assert len(canceled) == 1
    assert not port.site.connections


def test_unary_call_fails_when_its_deadline_expires(client, port):
    canceled = []
    port.put_result = Deferred(canceled.append)
    response = client.call(PUT, pb.PutRequest(), ("grpc-timeout", "500m"))
    port.clock.advance(0.4)
    client.iterate()
    assert not response.header_blocks
    port.clock.advance(0.2)
    client.iterate()
    assert grpc_status(response)[0] == 4
    assert len(canceled) == 1


def test_calls_that_differ_only_in_grpc_timeout_each_get_their_own_deadline(
    client, port
):
    canceled = []
    port.put_result = Deferred(canceled.append)
    port.range_result = Deferred(canceled.append)
    long_deadline = client.call(
        PUT, pb.PutRequest(), ("a", "b"), ("grpc-timeout", "9S")
    )
    port.put_result = Deferred(canceled.append)
    hasty = client.call(PUT, pb.PutRequest(), ("a", "b"), ("grpc-timeout", "1S"))
    wrong = client.call(PUT, pb.PutRequest(), ("a", "b"), ("grpc-timeout", "1x"))
    assert grpc_status(wrong) == (13, "malformed grpc-timeout")
    port.clock.advance(1.2)
    client.iterate()
    assert grpc_status(hasty)[0] == 4
    assert not long_deadline.header_blocks
    assert [caller.metadata for caller in port.callers] == [{"a": b"b"}] * 2
    client.client.lose()


def test_grpc_timeout_still_applies_when_the_header_block_comes_from_the_cache(
    client, port, monkeypatch
):
    """
    Once all fields are in the HPACK table, a repeated header block is not decoded
    again.
    """
    responses = {"1S": [], "9S": [], None: []}
    for number, timeout in enumerate(list(responses) * 4):
        if number == 2 * len(responses):
            monkeypatch.delattr(HeaderDecoder, "decode")
        port.put_result = Deferred()
        fields = [("grpc-timeout", timeout)] if timeout else []
        responses[timeout].append(client.call(PUT, pb.PutRequest(), *fields))
    port.clock.advance(1.2)
    client.iterate()
    assert [grpc_status(item)[0] for item in responses["1S"]] == [4] * 4
    assert not any(item.header_blocks for item in responses["9S"] + responses[None])
    client.client.lose()


def test_waiting_lock_call_does_not_delay_shutdown():
    canceled = []
    path = "/v3lockpb.Lock/Lock"
    rpcs = {path: Rpc(path, unary=lambda *_: Deferred(canceled.append))}
    port = Port(rpcs=rpcs)
    client = GrpcClient(port)
    stream = client.open(path)
    client.send(stream, bytes(5), last=True)
    port.site.drain(5)
    output = read_frames(client.client.output)
    assert any(b"etcdserver: server stopped" in item.content for item in output)
    assert len(canceled) == 1


def test_chunked_response_is_generated_as_the_client_reads(port):
    made = []

    def chunks():
        for number in range(100):
            made.append(number)
            yield b"x" * 10_000

    port.range_result = ChunkedMessage(1_000_000, chunks())
    client = port.client(consumes=False)
    response = client.call(RANGE, pb.RangeRequest())
    client.settle()
    assert len(response.body) == 65535
    assert len(made) <= 8
    client.consumes = True
    client.h2.increment_flow_control_window(1 << 24)
    client.h2.increment_flow_control_window(1 << 24, 1)
    client.settle()
    assert [len(item) for item in messages(response)] == [1_000_000]
    assert grpc_status(response) == (0, "")


def test_metadata_is_passed_to_the_handler(client, port):
    client.call(
        PUT,
        pb.PutRequest(),
        ("token", "abc.1"),
        ("token", "second"),
        ("a-bin", "AAE"),
        ("grpc-accept-encoding", "gzip"),
    )
    assert port.callers[0].metadata == {"token": b"abc.1", "a-bin": b"\0\1"}
    assert grpc_status(client.call(PUT, b"", ("a-bin", "?")))[0] == 13


def test_server_without_registered_grpc_services_rejects_all_calls():
    client = GrpcClient(Port())
    assert grpc_status(client.call(PUT, b"")) == (12, "unknown service etcdserverpb.KV")


def test_service_exception_returns_status_internal(client, port, logged_failures):
    port.put_result = RuntimeError("a bug")
    assert grpc_status(client.call(PUT, b""))[0] == 13
    port.put_result = Deferred()
    response = client.call(PUT, b"")
    port.put_result.errback(RuntimeError("another"))
    client.iterate()
    assert grpc_status(response)[0] == 13
    port.put_result = Deferred(lambda waiting: waiting.errback(RuntimeError("third")))
    client.call(PUT, b"")
    client.client.lose()
    assert len(logged_failures) == 3
    logged_failures.clear()


@pytest.mark.source_only("patches compiled code")
def test_error_while_sending_a_response_is_logged_instead_of_propagated(
    client, port, logged_failures, monkeypatch
):
    pending = port.put_result = Pending()
    client.call(PUT, b"")
    for name in ("send_response", "reset"):
        monkeypatch.setattr(FrameSender, name, lambda *_: 1 / 0)
    pending.listener[0](b"")
    assert len(logged_failures) == 2
    logged_failures.clear()


@pytest.mark.source_only("passes a value of the wrong type")
def test_handler_that_returns_an_invalid_response_resets_the_stream(
    client, port, logged_failures
):
    port.put_result = Deferred()
    response = client.call(PUT, b"")
    port.put_result.callback("no bytes")
    client.iterate()
    assert response.reset is not None
    assert logged_failures
    logged_failures.clear()


def test_latency_of_a_successful_unary_call_is_recorded(client, port):
    port.put_result = Deferred()
    client.call(PUT, pb.PutRequest())
    port.clock.advance(0.25)
    port.put_result.callback(b"")
    latencies = port.site.request_latencies()
    assert sum(histogram.total for histogram in latencies) == pytest.approx(0.25)
