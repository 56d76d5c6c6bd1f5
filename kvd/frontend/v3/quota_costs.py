"""Estimates how much of the storage quota a v3 request needs."""

from typing import Final

from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.put_fast_path import FastPathPut
from kvd.store.protobuf.messages import (
    ENTRY_KINDS,
    ENTRY_TRAITS,
    Message,
    PutRequest,
    TxnRequest,
)

_PUT_BYTES: Final = 256


def entry_cost(request: Message) -> int:
    """Estimate a request's quota cost in bytes from its size; 0 if it is exempt."""
    traits = ENTRY_TRAITS[ENTRY_KINDS[type(request)]]
    return _PUT_BYTES + request.ByteSize() if traits.uses_quota else 0


def put_cost(request: PutRequest, store: V3) -> int:
    """
    Return a put's quota cost in bytes. With ``ignore_value``, the old value is stored
    again.
    """
    size = len(request.key) + len(request.value)
    if request.ignore_value:
        _, records = store.reader.scan(interval(request.key, b""), 1)
        size += sum(map(len, records))
    return _PUT_BYTES + size


def put_list_cost(puts: list[FastPathPut]) -> int:
    """Return the quota cost in bytes of a transaction that has only plain puts."""
    return sum([_PUT_BYTES + len(key) + len(value) for key, value, _ in puts])


def txn_cost(request: TxnRequest, store: V3) -> int:
    """
    Return a transaction's quota cost in bytes, which is that of its larger branch.
    """
    costs = []
    for branch in (request.success, request.failure):
        cost = 0
        for operation in branch[:]:
            kind = operation.WhichOneof("request")
            if kind == "request_put":
                cost += put_cost(operation.request_put, store)
            elif kind == "request_txn":
                cost += txn_cost(operation.request_txn, store)
        costs.append(cost)
    return max(costs)
