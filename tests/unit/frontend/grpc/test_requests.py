"""Rejection of gRPC requests that would be expensive to parse."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.frontend.grpc.requests import (
    FIELDS_MAX,
    MessageParser,
    build_message_schema,
    exceeds_field_limit,
)
from kvd.store.mvcc.rpc_errors import TOO_MANY_OPS, RequestRejected
from kvd.store.protobuf import messages as pb
from tests.support.sizes import random_runs

TXN = pb.METHODS["/etcdserverpb.KV/Txn"]
RANGE = pb.METHODS["/etcdserverpb.KV/Range"]
WATCH = pb.METHODS["/etcdserverpb.Watch/Watch"]
SIZE = 2 << 20
FILTERS = pb.WatchCreateRequest(filters=[0] * SIZE)


@pytest.mark.parametrize(
    ("method", "body"),
    [
        (TXN, b"\x12\0" * (SIZE // 2)),  # empty operations
        (TXN, b"\x0a\0" * (SIZE // 2)),  # comparisons
        (TXN, b"\x12\4\x22\2\x12\0" * (SIZE // 6)),  # nested transactions
        (RANGE, b"\x0a\0" * (SIZE // 2)),  # the same field repeated
        (RANGE, b"\x18\1" * (SIZE // 2)),
        (RANGE, b"\xf8\1\1" * (SIZE // 3)),  # unknown fields
        (RANGE, b"\xfb\1\xfc\1" * (SIZE // 4)),  # groups
        (WATCH, pb.WatchRequest(create_request=FILTERS).SerializeToString()),
        (RANGE, b"\x18" + b"\x80" * SIZE),
        (RANGE, b"\x80" * SIZE),
    ],
)
def test_request_with_too_many_fields_is_rejected_before_parsing(method, body):
    # Most of these would take 10 to 200 ms to parse.
    with pytest.raises(RequestRejected):
        MessageParser(method).parse(body)


def test_huge_transaction_fails_with_too_many_ops():
    with pytest.raises(RequestRejected) as rejected:
        MessageParser(TXN).parse(b"\x12\0" * (FIELDS_MAX + 1))
    assert rejected.value.rejection is TOO_MANY_OPS


def test_large_requests_are_parsed():
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"x" * 10_000))
    txn = pb.TxnRequest(success=[put] * 128, failure=[put] * 70)
    assert MessageParser(TXN).parse(txn.SerializeToString()) == txn


TREES = st.recursive(
    st.builds(
        lambda key: pb.TxnRequest(compare=[pb.Compare(key=key)]),
        st.binary(max_size=300),
    ),
    lambda inner: st.lists(inner, max_size=4).map(
        lambda txns: pb.TxnRequest(
            success=[pb.RequestOp(request_txn=item) for item in txns]
        )
    ),
    max_leaves=20,
)


def count(message) -> int:
    """Count a message's fields with a slow, obvious algorithm."""
    total = 0
    for field, value in message.ListFields():
        if field.message_type is None:
            total += 1
        else:
            repeated = hasattr(value, "add")
            total += sum(1 + count(item) for item in (value if repeated else [value]))
    return total


@settings(max_examples=random_runs(100), deadline=None)
@given(TREES)
def test_protobuf_fields_are_counted_at_all_nesting_depths(txn):
    shape = build_message_schema(pb.TxnRequest.DESCRIPTOR)
    body, fields = txn.SerializeToString(), count(txn)
    assert not exceeds_field_limit(shape, body, fields)
    assert not fields or exceeds_field_limit(shape, body, fields - 1)


@settings(max_examples=100, deadline=None)
@given(st.binary(max_size=50))
def test_field_counter_tolerates_malformed_input(body):
    exceeds_field_limit(build_message_schema(pb.TxnRequest.DESCRIPTOR), body, 20)
