"""
A Twisted client for the v2 API of kvd and etcd.

``TLS``, ``Limits`` and the general errors are in :mod:`kvd.client`. The names exported
here are stable. The submodules may change between releases.

This package may import ``net`` and the layers below it, but no server code.
"""

from kvd.client.v2.client import Client
from kvd.client.v2.errors import (
    DirectoryNotEmpty,
    EventIndexCleared,
    InvalidField,
    InvalidForm,
    KeyExists,
    KeyNotFound,
    NotADirectory,
    NotAFile,
    RootReadOnly,
    TtlRequired,
    Unauthorized,
    WatcherCleared,
)
from kvd.client.v2.values import Event, Node, Response, Role, User, Version
from kvd.client.v2.watch import Change, Relisted, Watch

__all__ = [
    "Client",  # The reference follows this order.
    "Change",
    "DirectoryNotEmpty",
    "Event",
    "EventIndexCleared",
    "InvalidField",
    "InvalidForm",
    "KeyExists",
    "KeyNotFound",
    "Node",
    "NotADirectory",
    "NotAFile",
    "Relisted",
    "Response",
    "Role",
    "RootReadOnly",
    "TtlRequired",
    "Unauthorized",
    "User",
    "Version",
    "Watch",
    "WatcherCleared",
]
