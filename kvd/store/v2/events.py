"""Events and nodes of a v2 store as clients see them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvd.base.value_class import ValueClass
from kvd.store.v2.text import Value


class NodeView(ValueClass):
    """
    A node at one moment.

    Keys are ``str`` made with ``surrogateescape``, so that bytes which are not UTF-8
    survive; the HTTP API shows each of them as U+FFFD. Values stay the bytes that they are:
    they may be 10 MiB, and to make text of them takes longer than a turn may. A long
    value is not copied: all views share the tree's.

    :ivar key: absolute; empty for the root, whose key is not shown.
    :ivar data: the value; None for directories and for the node of a removal.
    :ivar expiration_ns: ns since the epoch (signed 64-bit, may lie in the past), or
        None for a permanent node.
    :ivar nodes: the children, which can be iterated over once; None where they are not
        shown. A None among them is no child: the caller may let other work have a turn.
    :ivar modified_index: 0 where it is not shown (the root).
    """

    __slots__ = (
        "key",
        "data",
        "dir",
        "expiration_ns",
        "nodes",
        "modified_index",
        "created_index",
    )

    def __init__(
        self,
        key: str,
        data: Value | None,
        dir: bool,
        expiration_ns: int | None,
        nodes: Iterable[NodeView | None] | None,
        modified_index: int,
        created_index: int,
    ) -> None:
        self.key: Final = key
        self.data: Final = data
        self.dir: Final = dir
        self.expiration_ns: Final = expiration_ns
        self.nodes: Final = nodes
        self.modified_index: Final = modified_index
        self.created_index: Final = created_index

    @property
    def value(self) -> str | None:
        """The value as text, like a key."""
        data = self.data
        return None if data is None else str(data, "utf-8", "surrogateescape")


class Event(ValueClass):
    """
    A change, or the answer to a get.

    :ivar action: get, set, create, update, compareAndSwap, delete, compareAndDelete,
        expire.
    :ivar etcd_index: the etcd index after a change, or at the time of a get.
    :ivar refresh: true for a change of the TTL alone, of which watchers are not told.
    :ivar time_ns: time of a change, from which its ``ttl`` is computed even if it is replayed
        much later; 0 for a get, whose ``ttl`` counts from now.
    """

    __slots__ = ("action", "node", "prev", "etcd_index", "refresh", "time_ns")

    def __init__(
        self,
        action: str,
        node: NodeView,
        prev: NodeView | None,
        etcd_index: int,
        refresh: bool,
        time_ns: int = 0,
    ) -> None:
        self.action: Final = action
        self.node: Final = node
        self.prev: Final = prev
        self.etcd_index: Final = etcd_index
        self.refresh: Final = refresh
        self.time_ns: Final = time_ns
