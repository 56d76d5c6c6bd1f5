"""Validation of KV requests, including duplicate keys checked against a slow model."""

from random import Random

import pytest

from kvd.frontend.v3.kv.validation import (
    ALL_OPERATIONS_MAX,
    check_delete,
    check_put,
    check_range,
    check_txn,
)
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.intervals import contains, interval
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb
from tests.support.reactor_timing import ITERATION_MAX_LINES, count_executed_lines


def validation_error(check, request, **more):
    """Return the error that a validator raises for a request, or None."""
    try:
        check(request, **more)
    except RequestRejected as rejected:
        return rejected.rejection
    return None


def put(key, **more):
    return pb.RequestOp(request_put=pb.PutRequest(key=key, **more))


def delete(key, end=b""):
    deletion = pb.DeleteRangeRequest(key=key, range_end=end)
    return pb.RequestOp(request_delete_range=deletion)


def get(key):
    return pb.RequestOp(request_range=pb.RangeRequest(key=key))


def inner(success=(), failure=(), compare=()):
    txn = pb.TxnRequest(success=success, failure=failure, compare=compare)
    return pb.RequestOp(request_txn=txn)


@pytest.mark.parametrize(
    ("check", "request_", "reason"),
    [
        (check_range, pb.RangeRequest(), rpc_errors.EMPTY_KEY),
        (check_range, pb.RangeRequest(sort_order=9), rpc_errors.EMPTY_KEY),
        (
            check_range,
            pb.RangeRequest(key=b"a", sort_order=3),
            rpc_errors.INVALID_SORT_OPTION,
        ),
        (
            check_range,
            pb.RangeRequest(key=b"a", sort_target=5),
            rpc_errors.INVALID_SORT_OPTION,
        ),
        (
            check_range,
            pb.RangeRequest(key=b"a", sort_target=-1),
            rpc_errors.INVALID_SORT_OPTION,
        ),
        (check_range, pb.RangeRequest(key=b"a", sort_order=2, sort_target=4), None),
        (check_put, pb.PutRequest(value=b"1", ignore_value=True), rpc_errors.EMPTY_KEY),
        (
            check_put,
            pb.PutRequest(
                key=b"a", value=b"1", ignore_value=True, lease=1, ignore_lease=True
            ),
            rpc_errors.VALUE_PROVIDED,
        ),
        (
            check_put,
            pb.PutRequest(key=b"a", lease=1, ignore_lease=True),
            rpc_errors.LEASE_PROVIDED,
        ),
        (check_put, pb.PutRequest(key=b"a", ignore_value=True, lease=1), None),
        (check_delete, pb.DeleteRangeRequest(range_end=b"\0"), rpc_errors.EMPTY_KEY),
        (check_delete, pb.DeleteRangeRequest(key=b"b", range_end=b"a"), None),
    ],
)
def test_range_put_and_delete_requests_are_validated(check, request_, reason):
    assert validation_error(check, request_) is reason


def compare(**more):
    return pb.Compare(**{"key": b"a", **more})


@pytest.mark.parametrize(
    ("lists", "reason"),
    [
        ({"compare": [compare(key=b"")] * 5}, rpc_errors.TOO_MANY_OPS),
        ({"compare": [compare(key=b"")], "success": [get(b"")]}, rpc_errors.EMPTY_KEY),
        ({"success": [put(b"a"), put(b"a"), get(b"")]}, rpc_errors.EMPTY_KEY),
        ({"success": [pb.RequestOp(), get(b"")]}, rpc_errors.KEY_NOT_FOUND),
        ({"failure": [delete(b"")]}, rpc_errors.EMPTY_KEY),
        ({"success": [inner([get(b"a")] * 3)]}, None),
        ({"success": [inner([get(b"a")] * 4)]}, rpc_errors.TOO_MANY_OPS),
        (
            {"success": [inner([inner([inner([inner()])])])]},
            None,
        ),
        (
            {"success": [inner([inner([inner([inner([get(b"a")])])])])]},
            rpc_errors.TOO_MANY_OPS,
        ),
    ],
)
def test_transaction_errors_are_reported_in_etcds_order(lists, reason):
    assert (
        validation_error(check_txn, pb.TxnRequest(**lists), operations_max=4) is reason
    )


@pytest.mark.parametrize("unknown", [{"result": 4}, {"target": 5}, {"target": -1}])
def test_unknown_compare_result_or_target_is_rejected(unknown):
    txn = pb.TxnRequest(compare=[compare(**unknown)])
    found = validation_error(check_txn, txn, operations_max=4)
    assert found.status == rpc_errors.Status.INVALID_ARGUMENT


def test_nested_transactions_share_one_operation_limit():
    txn = pb.TxnRequest(success=[inner([get(b"a")] * 70) for _ in range(58)])
    assert ALL_OPERATIONS_MAX < 70 * 58 + 58
    assert (
        validation_error(check_txn, txn, operations_max=128) is rpc_errors.TOO_MANY_OPS
    )


def nest_in_pairs(operations):
    """Nest operations into a binary tree of transactions."""
    while len(operations) > 2:
        operations = [
            inner(operations[at : at + 1], operations[at + 1 : at + 2])
            if at % 8
            else inner(operations[at : at + 2])
            for at in range(0, len(operations), 2)
        ]
    return operations


def deeply_nested(*branches):
    """Wrap a transaction in 19 others, each of which also has a put."""
    txn = inner(*branches)
    for level in range(19):
        txn = inner([put(b"\x7f%d" % level), txn])
    return [txn]


KEYS = [b"a", b"b", b"b\0", b"c", b"d", b"e"]
MANY = ALL_OPERATIONS_MAX // 2 - 100
PUTS = [put(b"%06d" % (at * 7919 % 99_991)) for at in range(MANY)]
COVERING = [delete(b"\0", b"~%d" % at) for at in range(MANY)]
APART = [delete(b"x%d" % at, b"x%d\0" % at) for at in range(MANY)]


def split_into_transactions(operations):
    """Split operations into nested transactions of the maximum length."""
    return [inner(operations[at : at + 44]) for at in range(0, len(operations), 44)]


@pytest.mark.source_only("counts lines of Python")
@pytest.mark.parametrize(
    "operations",
    [
        deeply_nested(split_into_transactions(PUTS), split_into_transactions(COVERING)),
        deeply_nested(split_into_transactions(PUTS), split_into_transactions(APART)),
        deeply_nested(
            split_into_transactions(PUTS[::2] + APART[::2]),
            split_into_transactions(APART[1::2]),
        ),
        nest_in_pairs(PUTS),
        nest_in_pairs(APART),
        nest_in_pairs(
            [operation for both in zip(PUTS, APART, strict=True) for operation in both][
                :MANY
            ]
        ),
    ],
    ids=["covered", "apart", "mixed", "pairs of puts", "of deletions", "of both"],
)
def test_validation_time_is_bounded_for_any_transaction_structure(operations):
    txn = pb.TxnRequest(success=operations)
    found = []
    lines = count_executed_lines(
        lambda: found.append(validation_error(check_txn, txn, operations_max=128))
    )
    assert found == [None]
    assert lines < ITERATION_MAX_LINES


def random_operation(random, depth=3):
    """Return a random put, delete or nested transaction."""
    key = random.choice(KEYS)
    if depth and random.random() < 0.5:
        branches = [
            [random_operation(random, depth - 1) for _ in range(random.randrange(3))]
            for _ in range(2)
        ]
        return inner(*branches)
    if random.random() < 0.6:
        return put(key)
    return delete(key, random.choice([b"", b"", b"\0", *KEYS]))


def possible_executions(listed):
    """
    Return every sequence of writes that a list can execute, for all branch choices.
    """
    ways = [[]]
    for operation in listed:
        if operation.WhichOneof("request") == "request_txn":
            txn = operation.request_txn
            more = possible_executions(txn.success) + possible_executions(txn.failure)
        else:
            more = [[operation]]
        ways = [way + some for way in ways for some in more]
    return ways


def has_duplicate_key(way):
    puts = [
        operation.request_put.key
        for operation in way
        if operation.HasField("request_put")
    ]
    deletions = [
        interval(
            operation.request_delete_range.key, operation.request_delete_range.range_end
        )
        for operation in way
        if operation.HasField("request_delete_range")
    ]
    return len(set(puts)) < len(puts) or any(
        contains(within, key) for key in puts for within in deletions
    )


def test_duplicate_key_detection_matches_a_naive_reference_implementation():
    found = {}
    for seed in range(1000):
        random = Random(seed)
        listed = [random_operation(random) for _ in range(random.randrange(1, 5))]
        reason = validation_error(
            check_txn, pb.TxnRequest(failure=listed), operations_max=128
        )
        is_changed_twice = any(
            has_duplicate_key(way) for way in possible_executions(listed)
        )
        expected = rpc_errors.DUPLICATE_KEY if is_changed_twice else None
        assert reason is expected, f"seed {seed}"
        found[expected] = found.get(expected, 0) + 1
    assert min(found.values()) > 250
