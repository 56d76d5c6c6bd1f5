"""The result types of the v2 client: nodes, events, users and roles."""

from collections.abc import Iterator

import attrs


@attrs.frozen
class Node:
    """
    A v2 key with its value, or a directory with its contents.

    :ivar key: the absolute path. The root is ``/``.
    :ivar value: the value, or None for a directory or a deleted key.
    :ivar ttl: the seconds remaining at the time of the response.
    :ivar expiration: the expiration time in RFC 3339 format.
    :ivar nodes: the directory's children, except hidden ones. Subdirectories include
        their own children only if the request was recursive.
    """

    key: str
    value: str | None = None
    dir: bool = False
    expiration: str | None = None
    ttl: int | None = None
    nodes: tuple[Node, ...] = ()
    modified_index: int = 0
    created_index: int = 0

    @property
    def name(self) -> str:
        """The last component of the key."""
        return self.key.rpartition("/")[2]

    def walk(self) -> Iterator[Node]:
        """Yield all descendants, with each directory before its contents."""
        for node in self.nodes:
            yield node
            yield from node.walk()


@attrs.frozen
class Event:
    """
    A change to a v2 key.

    :ivar action: ``set``, ``create``, ``update``, ``compareAndSwap``, ``delete``,
        ``compareAndDelete`` or ``expire``. In the response to a read, ``get``.
    :ivar node: the node after the change.
    :ivar previous: the node before the change, if it existed.
    """

    action: str
    node: Node
    previous: Node | None = None

    @property
    def index(self) -> int:
        """The etcd index of this event, which no other v2 event shares."""
        return self.node.modified_index

    @property
    def removed(self) -> bool:
        """True if the event removed the key."""
        return self.action in {"delete", "compareAndDelete", "expire"}


@attrs.frozen
class Response:
    """
    The response to a v2 request about keys.

    The properties ``action``, ``node`` and ``previous`` are those of its ``event``.

    :ivar created: True if the request created the key.
    :ivar etcd_index: the index of the write, or the store's current index for a read.
    :ivar raft_index: the Raft index of the member that responded.
    :ivar raft_term: the Raft term of the member that responded.
    :ivar endpoint: the URL of the member that responded.
    """

    event: Event
    created: bool
    etcd_index: int
    raft_index: int
    raft_term: int
    cluster_id: str
    endpoint: str

    @property
    def action(self) -> str:
        return self.event.action

    @property
    def node(self) -> Node:
        return self.event.node

    @property
    def previous(self) -> Node | None:
        return self.event.previous


@attrs.frozen
class User:
    """A v2 user and the names of its roles, which do not have to exist."""

    name: str
    roles: tuple[str, ...] = ()


@attrs.frozen
class Role:
    """A v2 role and the key patterns that it may read and write."""

    name: str
    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()


@attrs.frozen
class Version:
    """The version of one server, and the version agreed on by the cluster."""

    server: str
    cluster: str
