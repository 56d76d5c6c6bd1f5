"""Tests for HTTP/2 on the client port of a member that is still starting."""

from __future__ import annotations

import pytest

from kvd.net.http2 import frames
from kvd.store.protobuf import messages as pb
from tests.frontend.grpc.calls import PUT, RANGE, WATCH, GrpcPort, framed, grpc_status
from tests.net.http2.wire import read_frames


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
