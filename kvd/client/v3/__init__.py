"""
A Twisted client for the v3 API of kvd and etcd.

``TLS``, ``Limits`` and the general errors are in :mod:`kvd.client`. The names exported
here are stable. The submodules may change between releases.

This package may import ``net`` and the layers below it, but no server code.
"""

from kvd.client.v3.client import Client
from kvd.client.v3.errors import (
    AuthenticationFailed,
    Compacted,
    LeaseNotFound,
    NoSpace,
    PermissionDenied,
)
from kvd.client.v3.history import History, PastChange
from kvd.client.v3.lease import Lease
from kvd.client.v3.messages import (
    Compare,
    Delete,
    Get,
    Interval,
    KeyValue,
    Listing,
    Put,
    Txn,
    TxnResult,
    absent,
    owned,
    prefix,
    unchanged,
)
from kvd.client.v3.watch import Change, Changes, Event, Relisted, Watch

__all__ = [
    "Client",  # The reference follows this order.
    "AuthenticationFailed",
    "Change",
    "Changes",
    "Compacted",
    "Compare",
    "Delete",
    "TxnResult",
    "Event",
    "Get",
    "History",
    "Interval",
    "KeyValue",
    "Lease",
    "LeaseNotFound",
    "Listing",
    "NoSpace",
    "PastChange",
    "PermissionDenied",
    "Put",
    "Relisted",
    "Txn",
    "Watch",
    "absent",
    "owned",
    "prefix",
    "unchanged",
]
