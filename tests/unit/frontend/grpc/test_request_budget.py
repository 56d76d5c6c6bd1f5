"""
However requests are framed, one reactor iteration handles a bounded number of them.
"""

import pytest

from kvd.net.admission.scheduler import QUANTUM_SECONDS
from kvd.net.http2 import frames
from kvd.net.http2.frames import END_HEADERS, END_STREAM, frame
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.grpc.calls import PUT, WATCH, GrpcPort, framed
from tests.unit.net.http2.wire import RawClient, headers

REQUEST_SECONDS = QUANTUM_SECONDS / 2.5
STREAM_IDS = range(1, 401, 2)
MESSAGE = framed(pb.PutRequest(key=b"a").SerializeToString())

# What is sent in advance, and the frame that completes the request.
COMPLETIONS = {
    "empty data": (MESSAGE, lambda id_: frame(frames.DATA, END_STREAM, id_)),
    "last byte": (
        MESSAGE[:-1],
        lambda id_: frame(frames.DATA, END_STREAM, id_, MESSAGE[-1:]),
    ),
    "whole body": (b"", lambda id_: frame(frames.DATA, END_STREAM, id_, MESSAGE)),
    "trailers": (MESSAGE, lambda id_: headers(id_, [])),
}


class SlowPort(GrpcPort):
    """A port on whose clock every unary request takes over a millisecond."""

    def _respond(self, caller, request, response):
        self.clock.rightNow += REQUEST_SECONDS
        return super()._respond(caller, request, response)


def open_stream_frames(stream_id, path, body):
    fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        ("content-type", "application/grpc"),
    ]
    data = frame(frames.DATA, 0, stream_id, body) if body else b""
    return headers(stream_id, fields, flags=END_HEADERS) + data


def prepare_requests(port, completion, stream_ids=STREAM_IDS):
    """Open streams, and return a function that completes all of them in one write."""
    body, complete = COMPLETIONS[completion]
    client = RawClient(port)
    client.send(*[open_stream_frames(stream_id, PUT, body) for stream_id in stream_ids])
    return lambda: client.client.send(b"".join(map(complete, stream_ids)))


def requests_per_iteration(port):
    """
    Run the reactor until it is idle, and return the request count of each iteration.
    """
    counts = []
    while port.is_due:
        before = len(port.requests)
        port.iterate()
        counts.append(len(port.requests) - before)
    return counts


@pytest.mark.parametrize("completion", COMPLETIONS)
def test_many_requests_completed_at_once_are_spread_over_reactor_iterations(completion):
    port = GrpcPort()
    port.cost_seconds = lambda: len(port.requests) * QUANTUM_SECONDS / 63.5
    prepare_requests(port, completion)()
    counts = [len(port.requests), *requests_per_iteration(port)]
    assert max(counts) == 64
    assert sum(counts) == len(STREAM_IDS)


def test_cheap_requests_that_arrive_together_are_served_immediately():
    port = GrpcPort()
    _, complete = COMPLETIONS["whole body"]
    # Repeated headers are short, because they come from the HPACK table.
    block = b"\x83\x86\xbf\xbe"
    first = b"\x83\x86\x44%c%b\x5f\x10application/grpc" % (len(PUT), PUT.encode())
    calls = [
        frame(frames.HEADERS, END_HEADERS, id_, first if id_ == 1 else block)
        + complete(id_)
        for id_ in STREAM_IDS
    ]
    RawClient(port).client.send(b"".join(calls))
    assert len(port.requests) == len(STREAM_IDS)


@pytest.mark.parametrize("completion", COMPLETIONS)
def test_connection_with_expensive_requests_yields_when_its_time_slice_is_used_up(
    completion,
):
    port = SlowPort()
    prepare_requests(port, completion)()
    counts = [len(port.requests), *requests_per_iteration(port)]
    assert max(counts) == 3
    assert sum(counts) == len(STREAM_IDS)


def test_cpu_limit_per_reactor_iteration_applies_to_all_connections_together():
    port = SlowPort()
    for complete in [
        prepare_requests(port, "empty data", range(1, 21, 2)) for _ in range(20)
    ]:
        complete()
    assert max(requests_per_iteration(port)) <= 3
    assert len(port.requests) == 200


def test_streaming_messages_yield_to_the_reactor_when_the_time_slice_is_used_up():
    port = GrpcPort()
    client = RawClient(port)
    client.send(open_stream_frames(1, WATCH, b""))
    (watch,) = port.watches

    def on_request(request):
        watch.requests.append(request)
        port.clock.rightNow += REQUEST_SECONDS

    watch.on_request = on_request
    client.client.send(frame(frames.DATA, 0, 1, framed(b"")) * 100)
    assert len(watch.requests) == 3
    port.settle()
    assert len(watch.requests) == 100
