"""
The errors, settings and types that all clients share.

The Twisted clients are in :mod:`kvd.client.v2` and :mod:`kvd.client.v3`. The names
exported here are stable. Other names may change between releases.

This package may import ``net`` and the layers below it, but no server code.
"""

from kvd.base.process.clock import use_monotonic_clock
from kvd.client.errors import (
    Attempt,
    BadResponse,
    ClientError,
    Closed,
    CompareFailed,
    KeysError,
    LimitExceeded,
    LockLost,
    NoResponse,
    OutcomeUnknown,
    Overloaded,
    RequestRejected,
    Unacknowledged,
)
from kvd.client.limits import Limits
from kvd.client.tls import TLS
from kvd.client.transport.http_transport import ClientRequest
from kvd.client.values import Member

__all__ = [
    "TLS",
    "Attempt",
    "BadResponse",
    "ClientError",
    "Closed",
    "CompareFailed",
    "KeysError",
    "Limits",
    "LockLost",
    "Member",
    "NoResponse",
    "RequestRejected",
    "ClientRequest",
    "LimitExceeded",
    "Unacknowledged",
    "OutcomeUnknown",
    "Overloaded",
    "use_monotonic_clock",
]
