"""Tests for HTTP/2 on the client port of a member that is still starting."""

import gc

import pytest
from twisted.internet.defer import Deferred

from kvd.frontend.grpc.held_calls import HeldCall
from kvd.net.http2 import frames
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.grpc.calls import (
    PUT,
    RANGE,
    WATCH,
    GrpcPort,
    framed,
    grpc_status,
)
from tests.unit.net.http2.wire import read_frames


@pytest.fixture
def port():
    port = GrpcPort(is_open=False)
    port.site.early = (b"GET /livez",)
    return port


def start_serving(client):
    client.port.site.start_serving()
    client.settle()


def test_starting_member_serves_only_early_routes_over_http2(client):
    held = client.fetch("GET", "/v2/keys/")
    client.call(PUT, pb.PutRequest(key=b"a"))
    assert client.fetch("GET", "/livez").status == 200
    assert not held.header_blocks
    start_serving(client)
    assert held.status == 200


def test_method_cannot_disguise_a_request_as_an_early_one(client):
    assert client.fetch("GET /livez", "/v2/keys/").status == 400


def test_idle_grpc_client_gets_no_settings_until_the_member_serves(client):
    assert not client.client.wire.writes
    start_serving(client)
    assert client.client.wire.writes


def test_serializable_reads_are_held_until_the_member_serves(port, client):
    requests = [pb.RangeRequest(key=b"%d" % key, serializable=True) for key in range(5)]
    responses = [client.call(RANGE, request) for request in requests[:-1]]
    client.settle()
    assert not port.requests
    start_serving(client)
    responses.append(client.call(RANGE, requests[-1]))
    assert port.requests == requests
    assert {grpc_status(response) for response in responses} == {(0, "")}


def test_held_stream_receives_its_messages_once_the_member_serves(port, client):
    client.send(client.open(WATCH), framed(b"") * 2)
    assert not port.watches
    start_serving(client)
    assert len(port.watches[0].requests) == 2


def test_held_upload_stops_at_its_window_and_continues_later(port, client):
    request = pb.PutRequest(key=b"a", value=bytes(200_000))
    data, stream_id = framed(request.SerializeToString()), client.open(PUT)
    client.send(stream_id, data[: frames.WINDOW_BYTES])
    assert not client.h2.local_flow_control_window(stream_id)
    assert client.client.protocol.flow.reserved_bytes >= frames.WINDOW_BYTES
    start_serving(client)
    client.send(stream_id, data[frames.WINDOW_BYTES :], last=True)
    client.settle()
    assert port.requests == [request]


def test_held_write_is_not_executed_after_its_client_cancels(port, client):
    client.call(PUT, pb.PutRequest(key=b"a"))
    client.h2.reset_stream(1)
    client.settle()
    start_serving(client)
    assert not port.requests


def test_held_call_is_rejected_as_unprocessed_at_shutdown(port, client):
    client.call(PUT, pb.PutRequest(key=b"a"))
    port.site.drain(5)
    port.settle()
    refused = (frames.RST_STREAM, frames.REFUSED_STREAM.to_bytes(4))
    assert refused in [
        (frame[0], frame[-1]) for frame in read_frames(client.client.output)
    ]


@pytest.mark.parametrize("path", [PUT, WATCH])
def test_held_call_fails_at_its_deadline(port, client, path):
    response = client.call(path, b"", ("grpc-timeout", "1S"))
    port.clock.advance(1.2)
    client.settle()
    assert grpc_status(response)[0] == 4
    start_serving(client)
    assert not port.callers


def test_held_write_is_not_executed_just_after_its_deadline(port, client):
    response = client.call(PUT, b"", ("grpc-timeout", "10m"))
    port.clock.advance(0.02)
    start_serving(client)
    assert (grpc_status(response)[0], port.requests) == (4, [])


def test_held_call_starts_with_the_rest_of_its_timeout(port, client):
    port.put_result = Deferred()
    response = client.call(PUT, b"", ("grpc-timeout", "3S"))
    port.clock.advance(2)
    start_serving(client)
    port.clock.advance(0.8)
    client.settle()
    assert (len(port.requests), response.header_blocks) == (1, [])
    port.clock.advance(0.4)
    client.settle()
    assert grpc_status(response)[0] == 4


@pytest.mark.parametrize("end", ["reset", "lose", "drain"])
def test_held_call_that_has_ended_keeps_no_deadline(port, client, end):
    client.call(PUT, b"", ("grpc-timeout", "1H"))
    if end == "reset":
        client.h2.reset_stream(1)
        client.settle()
    elif end == "lose":
        client.client.lose()
    else:
        port.site.drain(5)
    port.settle()
    assert not port.site.admission.deadlines._calls


def test_held_call_that_is_reset_is_freed_without_the_garbage_collector(client):
    def count_held_calls():
        return sum(type(it) is HeldCall for it in gc.get_objects())

    gc.collect()
    before = count_held_calls()
    for _ in range(10):
        client.h2.reset_stream(client.open(PUT, ("grpc-timeout", "1H")))
        client.settle()
    assert count_held_calls() == before
