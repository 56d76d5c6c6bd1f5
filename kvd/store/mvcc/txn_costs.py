"""Walks a transaction's operations, and computes the work that they take."""

from collections.abc import Iterator
from typing import Final

from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.store import (
    Store,
)
from kvd.store.protobuf.messages import (
    PutRequest,
    RequestOp,
    TxnRequest,
)

# A transaction's compares and deletions may examine at most _TXN_COST_BASE keys, plus
# _TXN_COST_PER_KEY times the number of keys in the store. Without a limit, one
# transaction could block all later Raft entries for a long time. All members must
# reject the same transactions, so changing the limit needs a new feature level.
_TXN_COST_PER_KEY: Final = 8
_TXN_COST_BASE: Final = 100_000


def txn_operations(txn: TxnRequest) -> list[RequestOp]:
    """Return the operations in both branches of a transaction, without recursing."""
    # Slice instead of iterating: iteration over a protobuf list ends by raising
    # IndexError, which is slow.
    return txn.success[:] + txn.failure[:]


def iter_txn_puts(txn: TxnRequest) -> Iterator[PutRequest]:
    """Yield the puts in all branches of a transaction, including nested ones."""
    for operation in txn_operations(txn):
        kind = operation.WhichOneof("request")
        if kind == "request_put":
            yield operation.request_put
        elif kind == "request_txn":
            yield from iter_txn_puts(operation.request_txn)


def txn_cost_limit(store: Store) -> int:
    """Return the limit on a transaction's cost: its operations plus examined keys."""
    return _TXN_COST_BASE + _TXN_COST_PER_KEY * len(store.live)


def txn_cost(store: Store, txn: TxnRequest) -> int:
    """Return a transaction's cost: its operations plus the keys that they examine."""
    cost = 0
    for compare in txn.compare[:]:
        cost += 1
        if compare.range_end:
            cost += count_keys(store, compare.key, compare.range_end)
    for operation in txn_operations(txn):
        cost += 1
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            cost += txn_cost(store, operation.request_txn)
        elif kind == "request_delete_range":
            deletion = operation.request_delete_range
            cost += count_keys(store, deletion.key, deletion.range_end)
    return cost


def count_keys(store: Store, key: bytes, range_end: bytes) -> int:
    """Return the number of keys that a request for this range examines."""
    if not range_end:
        return 1
    start, end = interval(key, range_end)
    return store.live.count(start, end)
