"""Validates KV requests before they are proposed to Raft."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import zip_longest
from typing import Final

from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.put_fast_path import FastPathPuts
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status
from kvd.store.protobuf import messages as pb

ALL_OPERATIONS_MAX: Final = 4096
"""
Maximum total number of operations in a transaction, including nested ones.
``max-txn-ops`` limits only each list, so a few hundred kilobytes of nested lists could
otherwise keep every member busy for a second.
"""

DEPTH_MAX: Final = 40
"""
Maximum nesting depth of transactions. It ensures that every member can parse the log
entry, since some protobuf releases accept only 100 nested messages.
"""

_SORT_ORDERS: Final = 3
_SORT_TARGETS: Final = 5
_COMPARE_RESULTS: Final = 4
_COMPARE_TARGETS: Final = 5
_UNKNOWN_COMPARE: Final = Rejection(
    Status.INVALID_ARGUMENT, "etcdserver: invalid compare result or target"
)


def check_range(request: pb.RangeRequest) -> None:
    """
    Validate a range request.

    :raises RequestRejected: the range request has an empty key or an invalid sort
        option.
    """
    if not request.key:
        raise RequestRejected(rpc_errors.EMPTY_KEY)
    if not (
        0 <= request.sort_order < _SORT_ORDERS
        and 0 <= request.sort_target < _SORT_TARGETS
    ):
        raise RequestRejected(rpc_errors.INVALID_SORT_OPTION)


def check_put(request: pb.PutRequest) -> None:
    """
    Validate a put request.

    :raises RequestRejected: the key is empty, or a value or lease is given together
        with ``ignore_value`` or ``ignore_lease``.
    """
    if not request.key:
        raise RequestRejected(rpc_errors.EMPTY_KEY)
    if request.ignore_value and request.value:
        raise RequestRejected(rpc_errors.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise RequestRejected(rpc_errors.LEASE_PROVIDED)


def check_delete(request: pb.DeleteRangeRequest) -> None:
    """
    Validate a delete request.

    :raises RequestRejected: the delete request has an empty key.
    """
    if not request.key:
        raise RequestRejected(rpc_errors.EMPTY_KEY)


class TxnSummary:
    """
    What validation found in a transaction, so that later steps need not walk it again.

    It covers both branches and all nested transactions, and holds no part of them.

    :ivar operations: the number of comparisons and operations.
    :ivar copies: the number of puts with ``ignore_value``.
    :ivar writes: whether there is a put or a deletion.
    :ivar is_serializable: whether all ranges are serializable and nothing is nested.
        etcd sends nested transactions through Raft, so they are always linearizable.
    :ivar compares_interval: whether a comparison has a ``range_end``.
    :ivar deletes_interval: whether a deletion has a ``range_end``.
    """

    def __init__(self) -> None:
        self.operations = 0
        self.copies = 0
        self.writes = False
        self.is_serializable = True
        self.compares_interval = False
        self.deletes_interval = False


def check_txn(request: pb.TxnRequest, *, operations_max: int) -> TxnSummary:
    """
    Validate a transaction, including its nested transactions.

    :param operations_max: maximum length of each list. Nested transactions get what
        remains of this limit.
    :raises RequestRejected: the transaction is invalid, or writes a key twice.
    """
    summary = TxnSummary()
    total_max = max(3 * operations_max, ALL_OPERATIONS_MAX)
    _check_txn(request, summary, operations_max, total_max, DEPTH_MAX)
    if not summary.writes:
        return summary
    for branch in (request.success[:], request.failure[:]):
        # Most branches have a single operation, which cannot conflict with itself.
        if len(branch) > 1 or (branch and branch[0].HasField("request_txn")):
            _collect_changed_keys(branch)
    return summary


def is_valid_put_txn(txn: FastPathPuts, operations_max: int) -> bool:
    """
    True if a transaction that the fast path has parsed needs no further validation.

    Its parser leaves only two faults possible: a long list, and a duplicate key. For
    those, :func:`check_txn` raises the error.
    """
    puts = txn.puts
    return (
        len(puts) <= operations_max
        and len(txn.comparisons) <= operations_max
        and len(txn.read_keys) <= operations_max
        and (len(puts) == 1 or len({key for key, _, _ in puts}) == len(puts))
    )


def _check_txn(
    request: pb.TxnRequest,
    summary: TxnSummary,
    operations_max: int,
    total_max: int,
    depth: int,
) -> None:
    """
    Validate a transaction, except for duplicate keys, and add it to ``summary``.

    :param total_max: the limit on all comparisons and operations in the summary.
    :param depth: the remaining nesting depth, including this transaction.
    """
    compares, success, failure = request.compare, request.success, request.failure
    longest = max(len(compares), len(success), len(failure))
    summary.operations += len(compares) + len(success) + len(failure)
    if longest > operations_max or summary.operations > total_max or not depth:
        raise RequestRejected(rpc_errors.TOO_MANY_OPS)
    for compare in compares[:]:
        _check_compare(compare)
        summary.compares_interval |= bool(compare.range_end)
    for operation in success[:] + failure[:]:
        kind = operation.WhichOneof("request")
        if kind == "request_range":
            read = operation.request_range
            check_range(read)
            summary.is_serializable &= read.serializable
        elif kind == "request_put":
            put = operation.request_put
            check_put(put)
            summary.writes = True
            summary.copies += put.ignore_value
        elif kind == "request_delete_range":
            deletion = operation.request_delete_range
            check_delete(deletion)
            summary.writes = True
            summary.deletes_interval |= bool(deletion.range_end)
        elif kind == "request_txn":
            summary.is_serializable = False
            inner = operation.request_txn
            _check_txn(inner, summary, operations_max - longest, total_max, depth - 1)
        else:
            raise RequestRejected(rpc_errors.KEY_NOT_FOUND)


def _check_compare(compare: pb.Compare) -> None:
    if not compare.key:
        raise RequestRejected(rpc_errors.EMPTY_KEY)
    if not (
        0 <= compare.result < _COMPARE_RESULTS
        and 0 <= compare.target < _COMPARE_TARGETS
    ):
        raise RequestRejected(_UNKNOWN_COMPARE)


class _ChangedKeys:
    """
    The keys that a set of operations puts, and the intervals that it deletes.

    :ivar puts: sorted, without duplicates.
    :ivar boundaries: alternating starts and ends of the deleted intervals, sorted. The
        last interval may be unbounded. Intervals neither overlap nor touch.
    """

    def __init__(self, puts: list[bytes]) -> None:
        self.puts: Final = puts
        self.boundaries: Final[list[bytes]] = []

    def size(self) -> int:
        """Return roughly how many put keys and deleted intervals this set holds."""
        return len(self.puts) + len(self.boundaries)

    def add_deleted_range(self, start: bytes, end: bytes | None) -> None:
        """Add a deleted interval, merging it with those that it overlaps."""
        if end is not None and end <= start:
            return
        boundaries = self.boundaries
        first = bisect_left(boundaries, start)
        last = len(boundaries) if end is None else bisect_right(boundaries, end)
        joined = [] if first % 2 else [start]
        if end is not None and not last % 2:
            joined.append(end)
        boundaries[first:last] = joined

    def deleted_ranges(self) -> Iterable[tuple[bytes, bytes | None]]:
        """Return the deleted intervals."""
        return zip_longest(self.boundaries[::2], self.boundaries[1::2])

    def conflicts_with(self, others: _ChangedKeys) -> bool:
        """Return whether either set puts a key that the other puts or deletes."""
        puts, boundaries = self.puts, self.boundaries
        for key in others.puts:
            at = bisect_left(puts, key)
            if (at < len(puts) and puts[at] == key) or bisect_right(
                boundaries, key
            ) % 2:
                return True
        for start, end in others.deleted_ranges():
            at = bisect_left(puts, start)
            if at < len(puts) and (end is None or puts[at] < end):
                return True
        return False

    def merge(self, others: _ChangedKeys) -> None:
        """Merge in another set of changes, in time proportional to its size."""
        puts = self.puts
        for key in others.puts:
            at = bisect_left(puts, key)
            if at == len(puts) or puts[at] != key:
                puts.insert(at, key)
        for start, end in others.deleted_ranges():
            self.add_deleted_range(start, end)


def _collect_changed_keys(operations: Iterable[pb.RequestOp]) -> _ChangedKeys:
    """
    Collect the keys that a list of operations writes, and check for duplicates.

    The smaller set is always merged into the larger one, so each key is visited O(log
    n) times regardless of how deeply its transaction is nested.

    :raises RequestRejected: one operation puts a key that another puts or deletes.
    """
    keys: list[bytes] = []
    deleted = _ChangedKeys([])
    inner: list[_ChangedKeys] = []
    for operation in operations:
        kind = operation.WhichOneof("request")
        if kind == "request_put":
            keys.append(operation.request_put.key)
        elif kind == "request_delete_range":
            deletion = operation.request_delete_range
            deleted.add_deleted_range(*interval(deletion.key, deletion.range_end))
        elif kind == "request_txn":
            txn = operation.request_txn
            changed, others = _larger_set_first(
                _collect_changed_keys(txn.success), _collect_changed_keys(txn.failure)
            )
            # only one branch of a transaction runs, so the two cannot conflict
            changed.merge(others)
            inner.append(changed)
    if len(set(keys)) < len(keys):
        raise RequestRejected(rpc_errors.DUPLICATE_KEY)
    keys.sort()
    changed = _ChangedKeys(keys)
    if deleted.boundaries:
        inner.append(deleted)
    for nested_changes in inner:
        changed, others = _larger_set_first(changed, nested_changes)
        if changed.conflicts_with(others):
            raise RequestRejected(rpc_errors.DUPLICATE_KEY)
        changed.merge(others)
    return changed


def _larger_set_first(
    one: _ChangedKeys, other: _ChangedKeys
) -> tuple[_ChangedKeys, _ChangedKeys]:
    """Return both sets of changed keys, the larger one first."""
    return (other, one) if one.size() < other.size() else (one, other)
