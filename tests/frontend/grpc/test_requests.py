"""Requests that would take long to parse."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.frontend.grpc.requests import (
    FIELDS_MAX,
    RequestParser,
    exceeds_field_limit,
    shape_of,
)
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc.rpc_errors import TOO_MANY_OPS, RequestRejected

TXN = pb.METHODS["/etcdserverpb.KV/Txn"]
RANGE = pb.METHODS["/etcdserverpb.KV/Range"]
WATCH = pb.METHODS["/etcdserverpb.Watch/Watch"]
SIZE = 2 << 20
FILTERS = pb.WatchCreateRequest(filters=[0] * SIZE)


@pytest.mark.parametrize(
    ("method", "body"),
    [
        (TXN, b"\x12\0" * (SIZE // 2)),  # operations without anything
        (TXN, b"\x0a\0" * (SIZE // 2)),  # comparisons
        (TXN, b"\x12\4\x22\2\x12\0" * (SIZE // 6)),  # transactions in transactions
        (RANGE, b"\x0a\0" * (SIZE // 2)),  # the same key again and again
        (RANGE, b"\x18\1" * (SIZE // 2)),
        (RANGE, b"\xf8\1\1" * (SIZE // 3)),  # fields that nobody knows
        (RANGE, b"\xfb\1\xfc\1" * (SIZE // 4)),  # groups
        (WATCH, pb.WatchRequest(create_request=FILTERS).SerializeToString()),
        (RANGE, b"\x18" + b"\x80" * SIZE),
        (RANGE, b"\x80" * SIZE),
    ],
)
def test_what_would_take_long_is_not_parsed(method, body):
    # Most of these take 10 to 200 ms.
    with pytest.raises(RequestRejected):
        RequestParser(method).parse(body)


def test_a_transaction_with_too_many_operations_is_told_so():
    with pytest.raises(RequestRejected) as refused:
        RequestParser(TXN).parse(b"\x12\0" * (FIELDS_MAX + 1))
    assert refused.value.refusal is TOO_MANY_OPS


def test_large_requests_are_parsed():
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"x" * 10_000))
    txn = pb.TxnRequest(success=[put] * 128, failure=[put] * 70)
    assert RequestParser(TXN).parse(txn.SerializeToString()) == txn


TREES = st.recursive(
    st.builds(
        lambda key: pb.TxnRequest(compare=[pb.Compare(key=key)]),
        st.binary(max_size=300),
    ),
    lambda inner: st.lists(inner, max_size=4).map(
        lambda txns: pb.TxnRequest(
            success=[pb.RequestOp(request_txn=each) for each in txns]
        )
    ),
    max_leaves=20,
)


def count(message) -> int:
    """Count the fields slowly."""
    total = 0
    for field, value in message.ListFields():
        if field.message_type is None:
            total += 1
        else:
            repeated = hasattr(value, "add")
            total += sum(1 + count(each) for each in (value if repeated else [value]))
    return total


@settings(max_examples=100, deadline=None)
@given(TREES)
def test_fields_are_counted_at_all_depths(txn):
    shape = shape_of(pb.TxnRequest.DESCRIPTOR)
    body, fields = txn.SerializeToString(), count(txn)
    assert not exceeds_field_limit(shape, body, fields)
    assert not fields or exceeds_field_limit(shape, body, fields - 1)


@settings(max_examples=100, deadline=None)
@given(st.binary(max_size=50))
def test_bytes_that_are_no_message_are_left_to_the_parser(body):
    exceeds_field_limit(shape_of(pb.TxnRequest.DESCRIPTOR), body, 20)
