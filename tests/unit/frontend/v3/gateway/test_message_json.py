"""Responses as JSON."""

import json
from random import Random

import pytest
from google.protobuf.json_format import Parse
from hypothesis import given
from hypothesis import strategies as st

from kvd.frontend.v3.calls import ChunkedMessage
from kvd.frontend.v3.gateway.message_json import (
    message_json,
    response_json,
    response_json_chunks,
)
from kvd.store.protobuf import messages as pb
from tests.support.sizes import random_runs

HEADER = pb.ResponseHeader(cluster_id=2**64 - 1, revision=5)


def kv(key, value):
    return pb.KeyValue(
        key=key, value=value, create_revision=2, mod_revision=3, version=1
    )


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (pb.RangeResponse(), "{}"),
        (
            pb.RangeResponse(header=HEADER, kvs=[kv(b"a", b"\xff\xef")], count=1),
            (
                '{"header":{"cluster_id":"18446744073709551615","revision":"5"},'
                '"kvs":[{"key":"YQ==","create_revision":"2","mod_revision":"3",'
                '"version":"1","value":"/+8="}],"count":"1"}'
            ),
        ),
        (pb.HashKVResponse(hash=7), '{"hash":7}'),
        (
            pb.AlarmResponse(alarms=[pb.AlarmMember(memberID=5, alarm=1)]),
            '{"alarms":[{"memberID":"5","alarm":"NOSPACE"}]}',
        ),
        (pb.AlarmMember(alarm=7), '{"alarm":7}'),
        (
            pb.TxnResponse(
                succeeded=True,
                responses=[pb.ResponseOp(response_put=pb.PutResponse())],
            ),
            '{"succeeded":true,"responses":[{"response_put":{}}]}',
        ),
        (
            pb.Member(name='<"\u2028', peerURLs=["a", "b"]),
            '{"name":"\\u003c\\"\\u2028","peerURLs":["a","b"]}',
        ),
    ],
)
def test_message_json_matches_etcd(message, text):
    assert message_json(message) == text
    encoded = message.SerializeToString()
    assert response_json(type(message), encoded) == text.encode()
    assert b"".join(response_json_chunks(type(message), encoded)) == text.encode()


@given(
    sizes=st.lists(
        st.sampled_from([0, 5, 24_575, 24_576, 24_577, 100_000]), max_size=5
    ),
    cuts=st.lists(st.booleans(), min_size=7, max_size=7),
    count=st.integers(0, 3),
)
def test_json_rendered_in_chunks_equals_json_rendered_at_once(sizes, cuts, count):
    records = [kv(b"%d" % at, b"x" * size) for at, size in enumerate(sizes)]
    fields = [
        pb.RangeResponse(header=HEADER),
        *(pb.RangeResponse(kvs=[item]) for item in records),
        pb.RangeResponse(count=count),
    ]
    parts = [b""]
    for field, cut in zip(fields, cuts, strict=False):
        parts[-1] += field.SerializeToString()
        if cut:
            parts.append(b"")
    whole = b"".join(parts)
    written = b"".join(
        response_json_chunks(pb.RangeResponse, ChunkedMessage(len(whole), iter(parts)))
    )
    assert written == response_json(pb.RangeResponse, whole)
    message = Parse(written, pb.RangeResponse())
    assert message == pb.RangeResponse.FromString(whole)


def test_json_chunks_are_bounded_in_size():
    inner = pb.RangeResponse(kvs=[kv(b"a", b"x" * 200_000), kv(b"b", b"")])
    response = pb.TxnResponse(responses=[pb.ResponseOp(response_range=inner)] * 2)
    chunks = list(response_json_chunks(pb.TxnResponse, response.SerializeToString()))
    assert max(map(len, chunks)) < 70_000
    assert json.loads(b"".join(chunks))["responses"][1]["response_range"]["kvs"][1] == {
        "key": "Yg==",
        "create_revision": "2",
        "mod_revision": "3",
        "version": "1",
    }
    text = pb.AuthenticateResponse(token="\x00" * 100_000)
    chunks = list(
        response_json_chunks(pb.AuthenticateResponse, text.SerializeToString())
    )
    assert max(map(len, chunks)) < 70_000
    assert json.loads(b"".join(chunks))["token"] == "\x00" * 100_000


@pytest.mark.parametrize("seed", range(random_runs(30)))
def test_nested_response_renders_the_same_however_it_is_split_into_chunks(seed):
    random = Random(seed)

    def data():
        sizes = (0, 3, 100, random.randrange(4070, 4100), random.randrange(60_000))
        return random.randbytes(random.choice(sizes))

    def txn(depth):
        kvs = [{"key": data(), "value": data(), "lease": -1} for _ in range(depth * 3)]
        inner = [{"response_txn": txn(depth - 1)}] if depth else []
        ranges = [{"response_range": {"kvs": kvs, "count": len(kvs)}}]
        return {"succeeded": True, "responses": ranges + inner + ranges}

    message = pb.TxnResponse(**txn(2))
    whole, step = message.SerializeToString(), random.choice((7, 4096, 50_000))
    parts = [whole[at : at + step] for at in range(0, len(whole), step)]
    response = ChunkedMessage(len(whole), parts)
    text = b"".join(response_json_chunks(pb.TxnResponse, response))
    assert text.decode() == message_json(message)
    dry_run = response_json_chunks(pb.TxnResponse, response, is_dry_run=True)
    assert sum(map(len, dry_run)) == len(text)
