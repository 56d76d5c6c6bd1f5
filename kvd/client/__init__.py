"""
A Twisted client for the v2 API of kvd and etcd.

This package also exports the errors and settings that the v3 client shares. The names
exported here are stable. Other names may change between releases.

This package may import ``net`` and the layers below it, but no server code.

.. versionadded:: 1.0
"""

from kvd.base.process.clock import use_monotonic_clock
from kvd.client.client import Client
from kvd.client.errors import (
    Attempt,
    BadResponse,
    ClientError,
    Closed,
    CompareFailed,
    DirectoryNotEmpty,
    EventIndexCleared,
    InvalidField,
    InvalidForm,
    KeyExists,
    KeyNotFound,
    KeysError,
    LimitExceeded,
    LockLost,
    NoResponse,
    NotADirectory,
    NotAFile,
    OutcomeUnknown,
    Overloaded,
    RequestRejected,
    RootReadOnly,
    TtlRequired,
    Unacknowledged,
    Unauthorized,
    WatcherCleared,
)
from kvd.client.http_transport import Request
from kvd.client.limits import Limits
from kvd.client.tls import TLS
from kvd.client.values import Event, Member, Node, Response, Role, User, Version
from kvd.client.watch import Change, Relisted, Watch

__all__ = [
    "TLS",
    "Attempt",
    "BadResponse",
    "Change",
    "Client",
    "ClientError",
    "Closed",
    "CompareFailed",
    "DirectoryNotEmpty",
    "Event",
    "EventIndexCleared",
    "InvalidField",
    "InvalidForm",
    "KeyExists",
    "KeyNotFound",
    "KeysError",
    "Limits",
    "LockLost",
    "Member",
    "NoResponse",
    "Node",
    "NotADirectory",
    "NotAFile",
    "RequestRejected",
    "Relisted",
    "Request",
    "Response",
    "Role",
    "RootReadOnly",
    "LimitExceeded",
    "TtlRequired",
    "Unacknowledged",
    "Unauthorized",
    "OutcomeUnknown",
    "Overloaded",
    "User",
    "Version",
    "Watch",
    "WatcherCleared",
    "use_monotonic_clock",
]
