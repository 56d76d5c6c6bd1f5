"""gRPC requests that are compressed with gzip."""

import gzip
import random
import tracemalloc
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from kvd.frontend.grpc.messages import MessageReader
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.grpc.calls import PUT, WATCH, framed, grpc_status

GZIP = ("grpc-encoding", "gzip")


def flagged(data):
    return b"\1" + framed(data)[1:]


def compressed(message):
    return flagged(gzip.compress(message.SerializeToString()))


def put(client, data):
    stream_id = client.open(PUT, GZIP)
    client.send(stream_id, data, last=True)
    return client.responses[stream_id]


@pytest.mark.parametrize(
    "value", [b"", b"x" * 100_000, random.Random(1).randbytes(40_000)], ids=len
)
def test_gzip_unary_request_is_decompressed(port, client, value):
    request = pb.PutRequest(key=b"a", value=value)
    assert grpc_status(put(client, compressed(request))) == (0, "")
    assert port.requests == [request]


def test_gzip_stream_may_mix_compressed_and_plain_messages(port, client):
    request = pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=3))
    data = compressed(request) + framed(request.SerializeToString())
    client.send(client.open(WATCH, GZIP), data)
    assert port.watches[0].requests == [request, request]


def test_gzip_bomb_is_rejected_at_the_message_size_limit(port, client):
    status, text = grpc_status(put(client, flagged(gzip.compress(bytes(8 << 20)))))
    assert (status, port.requests) == (8, [])
    assert "after decompression larger than max" in text


@pytest.mark.source_only("fakes a compiled class")
def test_gzip_bomb_is_not_inflated_beyond_the_message_size_limit():
    headers = SimpleNamespace(fields=[(b"grpc-encoding", b"gzip")])
    reader = MessageReader(100_000, headers)
    reader.feed(flagged(gzip.compress(bytes(16 << 20))))
    tracemalloc.start()
    try:
        with pytest.raises(RequestRejected):
            reader.next_message()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 1 << 20


@pytest.mark.parametrize(
    "data", [b"", b"junk", gzip.compress(b"")[:-1], gzip.compress(b"") + b"x"], ids=len
)
def test_corrupt_gzip_message_is_rejected(port, client, data):
    assert grpc_status(put(client, flagged(data)))[0] == 13
    assert not port.requests


def test_gzip_request_counts_against_the_memory_budget_at_its_decompressed_size(
    port, client
):
    port.put_result = Deferred()
    put(client, compressed(pb.PutRequest(key=b"a", value=bytes(1 << 20))))
    assert port.admission.ledger.used_bytes >= 1 << 20
