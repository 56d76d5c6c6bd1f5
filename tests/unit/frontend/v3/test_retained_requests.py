"""A call that stays open does not retain the padding of its request."""

import gc
import json
import os
import tracemalloc
from pathlib import Path

import pytest

import kvd
from kvd.frontend.grpc.requests import MessageParser
from kvd.frontend.v3.calls import Caller
from kvd.store.protobuf import messages as pb
from kvd.store.protobuf.wire import varint
from tests.unit.features.audit.v3_helpers import AuditedPort
from tests.unit.frontend.grpc.calls import OBSERVE, WATCH, GrpcClient, framed

PADDING_BYTES = 100_000
LOCK = "/v3lockpb.Lock/Lock"
CAMPAIGN = "/v3electionpb.Election/Campaign"
RANGE, RANGE_STREAM, PUT, DELETE, TXN = (
    f"/etcdserverpb.KV/{name}"
    for name in ("Range", "RangeStream", "Put", "DeleteRange", "Txn")
)


def field(number, content):
    return varint(number << 3 | 2) + varint(len(content)) + content


@pytest.fixture
def member(tmp_path):
    return AuditedPort(tmp_path)


def retained_bytes(action):
    """Return the Python memory that kvd allocated during an action and still holds."""
    tracemalloc.start()
    try:
        kept = action()
        gc.collect()
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()
    del kept
    # This file allocates the input that a socket read would.
    sources = (f"{kvd.__path__[0]}/*", __file__)
    filters = [tracemalloc.Filter(True, source) for source in sources]
    traces = snapshot.filter_traces(filters).traces
    return sum(trace.size for trace in traces)


@pytest.mark.source_only("inspects a compiled object")
def test_watcher_keeps_no_reference_to_its_request(member):
    class Outlet:
        is_blocked = False

        def send(self, response): ...

    stream = member.api.watches.watch(Caller(), Outlet())
    stream.on_request(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")))
    (watcher,) = stream._watchers.by_id.values()
    assert not any(isinstance(value, pb.Message) for value in vars(watcher).values())


@pytest.mark.parametrize(
    "path", [WATCH, OBSERVE, LOCK, CAMPAIGN, RANGE, RANGE_STREAM, PUT, DELETE, TXN]
)
def test_unknown_protobuf_fields_are_dropped_from_requests(path):
    method = pb.METHODS[path]
    known = field(1, field(3 if path == TXN else 1, b"key"))
    request = MessageParser(method).parse(known + field(100, bytes(PADDING_BYTES)))
    assert request.SerializeToString() == known


OVERWRITTEN = field(1, b"x" * (1 << 20)) + field(1, b"name")
# Negative enums double in size when they are encoded again, which offsets the padding.
NEGATIVE_FILTERS = field(1, field(5, b"\xff\xff\xff\xff\x0f" * 1000))


@pytest.mark.parametrize(
    ("path", "body"),
    [
        *((path, OVERWRITTEN) for path in (LOCK, RANGE, PUT)),
        (WATCH, (field(1, b"") + field(2, b"")) * 1200 + NEGATIVE_FILTERS),
    ],
    ids=["lock", "range", "put", "watch"],
)
@pytest.mark.system
def test_duplicate_protobuf_fields_in_a_request_do_not_retain_memory(path, body):
    """Protobuf's memory is invisible to tracemalloc, so this reads the process size."""

    def resident_bytes():
        pages = int(Path("/proc/self/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    parser = MessageParser(pb.METHODS[path])
    before = resident_bytes()
    requests = [parser.parse(body) for _ in range(500)]
    assert requests[-1] == pb.METHODS[path].request.FromString(body)
    assert resident_bytes() - before < 20 << 20


@pytest.mark.slow
@pytest.mark.parametrize("path", [WATCH, OBSERVE])
def test_idle_grpc_stream_keeps_no_request_buffer_in_memory(member, path):
    client = GrpcClient(member.port)
    body = field(1, field(1, b"key")) + field(100, bytes(PADDING_BYTES))

    def open_stream():
        stream_id = client.open(path)
        client.send(stream_id, framed(body))
        client.settle()
        assert not client.responses[stream_id].ended

    open_stream()
    assert retained_bytes(open_stream) < PADDING_BYTES / 3


@pytest.mark.slow
@pytest.mark.parametrize("http2", [False, True])
@pytest.mark.parametrize(
    ("path", "request_"),
    [
        ("/v3/watch", {"create_request": {"key": "YQ=="}}),
        ("/v3/election/observe", {"name": "YQ=="}),
        ("/v3/lock/lock", {"name": "YQ=="}),
    ],
)
def test_idle_gateway_call_keeps_no_request_body_in_memory(
    member, path, request_, http2
):
    body = json.dumps(request_ | {"padding": "x" * PADDING_BYTES}).encode()

    def call():
        if http2:
            client = GrpcClient(member.port)
            head = [(":method", "POST"), (":scheme", "http"), (":authority", "kvd")]
            client.send(client.begin([*head, (":path", path)]), body, last=True)
        else:
            head = f"POST {path} HTTP/1.1\r\nHost: k\r\nContent-Length: {len(body)}\r\n"
            client = member.port.connect().send(head.encode() + b"\r\n" + body)
        member.port.settle()
        return client

    call()  # takes the lock, so that the next call waits
    assert retained_bytes(call) < PADDING_BYTES / 2
