"""Events and nodes of a v2 store as clients see them."""

from collections.abc import Iterable
from typing import Final

from kvd.base.value_class import ValueClass
from kvd.store.v2.text import Value


class NodeView(ValueClass):
    """
    An immutable view of a v2 node.

    Keys are decoded with ``surrogateescape`` to preserve invalid UTF-8, which the HTTP
    API shows as U+FFFD. Values stay bytes, because decoding up to 10 MiB would block
    the reactor. Long values are shared with the tree, not copied.

    :ivar key: the absolute path. It is empty for the root, whose key is not shown.
    :ivar data: the value, or None for a directory or a deleted node.
    :ivar expiration_ns: signed 64-bit nanoseconds since the epoch, possibly in the
        past. It is None for a permanent node.
    :ivar nodes: a single-use iterable of the children, or None if they are not shown. A
        None item marks a point at which the caller may yield to the reactor.
    :ivar modified_index: 0 for the root, whose index is not shown.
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
        """The value, decoded as UTF-8 with ``surrogateescape``."""
        data = self.data
        return None if data is None else str(data, "utf-8", "surrogateescape")


class Event(ValueClass):
    """
    A change to the v2 store, or the result of a get.

    :ivar action: get, set, create, update, compareAndSwap, delete, compareAndDelete or
        expire.
    :ivar etcd_index: the etcd index after the change, or at the time of the get.
    :ivar refresh: True if only the TTL changed, in which case watchers are not
        notified.
    :ivar time_ns: the time of the change, from which ``ttl`` is computed even on a
        later replay. It is 0 for a get, whose ``ttl`` counts from the current time.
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
