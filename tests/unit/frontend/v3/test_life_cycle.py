"""Tests that a call starts and ends in the same way over gRPC and the JSON gateway."""

import pytest
from twisted.internet.defer import Deferred

from kvd.store.mvcc.rpc_errors import CANCELED, Status
from tests.unit.frontend.grpc.calls import OBSERVE, PUT, WATCH, GrpcPort
from tests.unit.frontend.v3.gateway.handler_helpers import post

ROUTES = {PUT: "/v3/kv/put", WATCH: "/v3/watch", OBSERVE: "/v3/election/observe"}


@pytest.fixture
def port():
    return GrpcPort()


@pytest.fixture(params=["gRPC", "JSON"])
def start(request, port):
    """Return a function that starts a call with a timeout of one second."""

    def start_call(path, body=""):
        if request.param == "gRPC":
            port.client().call(path, body.encode(), ("grpc-timeout", "1S"))
        else:
            port.fetch(post(ROUTES[path], body, "Grpc-Timeout: 1S\r\n"))
        (counts,) = (it for it in port.site.services.counts if it.method.path == path)
        return counts

    return start_call


@pytest.mark.parametrize("path", ROUTES)
def test_malformed_request_counts_as_one_failed_call(start, path):
    counts = start(path, "~")
    assert (counts.started, counts.succeeded, counts.in_flight) == (1, 0, 0)


def test_response_that_a_canceled_handler_still_returns_is_dropped(port, start):
    port.put_result = Deferred(lambda result: result.callback(b""))
    counts = start(PUT)
    port.clock.advance(2)
    assert port.put_result.called
    assert (counts.sent, counts.failed) == (0, {Status.DEADLINE_EXCEEDED: 1})


def test_stream_handler_cannot_change_the_status_while_it_is_stopped(port, start):
    counts = start(WATCH)
    (watch,) = port.watches
    watch.stop = lambda: watch.outlet.end(CANCELED)
    port.clock.advance(2)
    assert counts.failed == {Status.DEADLINE_EXCEEDED: 1}


def test_handler_of_a_stream_that_ends_while_it_opens_is_stopped(port, start):
    port.opening = lambda outlet: outlet.end()
    counts = start(OBSERVE)
    (watch,) = port.watches
    assert (watch.requests, watch.notified, counts.succeeded) == ([], ["stop"], 1)


@pytest.mark.parametrize("path", [WATCH, OBSERVE])
def test_disconnect_is_noticed_after_a_large_request_had_to_wait(port, path):
    port.put_result = Deferred()
    client = port.connect().send(post(ROUTES[PUT], "{}"))
    client.send(post(ROUTES[path], "{}".ljust(20_000)))
    assert not client.wire.reading
    port.put_result.callback(b"")
    port.clock.advance(1)
    assert len(port.watches) == 1
    # Only a transport that is reading can report a disconnect.
    assert client.wire.reading
