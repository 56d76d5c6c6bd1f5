"""The v2 store's state, with path lookup and listing. Writes are in ``mutations``."""

from collections import deque
from collections.abc import Callable, Iterator
from heapq import merge
from itertools import chain, islice
from typing import Final, cast

from kvd.errors import ErrorCode, RequestError
from kvd.store.v2.deferred_disposal import FREED_PER_STEP, DisposalQueue
from kvd.store.v2.events import Event, NodeView
from kvd.store.v2.expiry import ExpiryIndex
from kvd.store.v2.history import EventHistory
from kvd.store.v2.stats import StoreStats
from kvd.store.v2.text import encode_text
from kvd.store.v2.tree import (
    CHAIN_MIN,
    TRANSIENT_EPOCH,
    Directory,
    Node,
    StoredNode,
    decode_file_node,
    directories_bytes,
    encoded_directories_bytes,
    encoded_node_bytes,
    expand_directory_chain,
    file_expiration,
    node_bytes,
)
from kvd.store.v2.watchers import WatcherHub

# A position in a (name, node) pair from ``dict.items``.
_NAME: Final = 0

# A directory listing yields to the reactor after sorting this many children, or after
# skipping this many hidden ones.
STEP_NODES = 512


class Store:
    """
    The state of the v2 state machine.

    :ivar index: the etcd index, which counts both client and emulated writes.
    :ivar epoch: the copy-on-write generation. Nodes of older epochs may be shared with
        a snapshot or reader, and are copied before they are changed.
    :ivar size: what the nodes count against the storage quota, in bytes. That includes
        the contents of removed directories until they are freed.
    :ivar encoded_size: the most that the same nodes take in a snapshot, in bytes.
    :ivar expiries: the index of nodes that have a TTL.
    :ivar disposal: removed directories that have yet to be freed.
    :ivar on_expired: an optional callback for the event of each expired node.
    """

    def __init__(self, history_max: int) -> None:
        self.index = 0
        self.root = Directory(created=0, modified=0, epoch=0)
        self.epoch = 0
        self.size = self.encoded_size = 0
        self.expiries = ExpiryIndex()
        self.disposal = DisposalQueue()
        self.stats = StoreStats()
        self.history = EventHistory(history_max)
        self.hub = WatcherHub(self.stats)
        self.on_expired: Callable[[Event], object] | None = None

    def account(self, name: str, old: Node | None, new: Node | None) -> None:
        """Update the sizes for a node that was added, replaced or removed."""
        self.size += node_bytes(name, new) - node_bytes(name, old)
        self.encoded_size += encoded_node_bytes(name, new)
        self.encoded_size -= encoded_node_bytes(name, old)

    def free_removed_nodes(self, count: int = FREED_PER_STEP) -> None:
        """Free the memory of about ``count`` nodes in removed directories."""
        size, encoded_size = self.disposal.free(count)
        self.size -= size
        self.encoded_size -= encoded_size

    def get(
        self, path: str, *, recursive: bool, ordered: bool, with_hidden: bool = False
    ) -> Event:
        """
        Read a key or directory.

        A directory's children are listed lazily. To iterate over them after later
        writes, call :meth:`freeze` first.

        :param with_hidden: True to also list the names that start with ``_``.
        :raises RequestError: with code 100 (key not found) or 104 (not a directory).
        """
        if recursive:
            self.stats.recursive_gets += 1
        try:
            node = self.find(path)
        except RequestError:
            self.stats.gets_fail += 1
            raise
        self.stats.gets_success += 1
        key = "" if path == "/" else path
        if isinstance(node, Directory):
            nodes = children(
                LinkedPath(None, key),
                node,
                recursive=recursive,
                ordered=ordered,
                with_hidden=with_hidden,
            )
            view = node_view(key, node, nodes)
        else:
            view = key_node_view(key, node)
        return Event("get", view, None, self.index, False)

    def skip_to_index(self, index: int) -> None:
        """
        Jump to a higher etcd index, and clear the event history.

        Watchers that would miss events because of the jump are canceled.
        """
        self.index = index
        self.history = EventHistory(self.history.events_max)
        self.hub.drop_watchers_before(index + 1)

    def freeze(self) -> None:
        """
        Make later writes copy the nodes they change, so readers keep a stable tree.

        This only starts a new copy-on-write epoch (:mod:`kvd.store.v2.tree`), so it
        takes constant time.
        """
        self.epoch += 1

    def find(self, path: str) -> Node:
        """
        Return the node at a path.

        :raises RequestError: with code 100 and the first missing path, or with code 104
            and the path of an ancestor that is a file.
        """
        node: Node = self.root
        if path == "/":
            return node
        names = path.split("/")
        at = 1
        while at < len(names):
            if not isinstance(node, Directory):
                raise RequestError(
                    ErrorCode.NOT_A_DIRECTORY, "/".join(names[:at]), self.index
                )
            child = node.get(names[at])
            if child is None:
                raise RequestError(
                    ErrorCode.KEY_NOT_FOUND, "/".join(names[: at + 1]), self.index
                )
            # The path has reached a DirectoryChain, which stores several nested
            # single-child directories as one object. If the path runs through all of
            # them, jump to the last one instead of visiting each.
            if (
                isinstance(child, Directory)
                and child.epoch == TRANSIENT_EPOCH
                and node.epoch != TRANSIENT_EPOCH
            ):
                behind = node.skip_directory_chain(names[at:])
                if behind is not None:
                    child, passed = behind
                    at += passed - 1
            node = child
            at += 1
        return node

    def get_parent_for_write(self, path: str, index: int = 0) -> tuple[Directory, str]:
        """
        Find the parent directory of a path, and prepare it to be modified.

        Missing ancestors are created, and ancestors that a snapshot shares are copied.

        :param index: the etcd index for the created directories. By default, it is that
            of the next write.
        :returns: the parent directory, and the last segment of the path.
        :raises RequestError: with code 104 if an ancestor is a file. Nothing is created
            then.
        """
        epoch = self.epoch
        directory = self.root
        if directory.epoch != epoch:
            directory = self.root = directory.clone(epoch)
        names = path.split("/")
        last = len(names) - 1
        at = 1
        while at < last:
            name = names[at]
            child = directory.get(name)
            if child is None:
                missing = names[at:last] if last - at >= CHAIN_MIN else [name]
                child = directory.make_directories(missing, index or self.index + 1)
                self.size += directories_bytes(missing)
                self.encoded_size += encoded_directories_bytes(missing)
                at += len(missing) - 1
            elif not isinstance(child, Directory):
                cause = "/".join(names[: at + 1])
                raise RequestError(ErrorCode.NOT_A_DIRECTORY, cause, self.index)
            elif child.epoch == TRANSIENT_EPOCH:
                child, followed = directory.split_directory_chain(names[at:last])
                at += followed - 1
            elif child.epoch != epoch:
                child = child.clone(epoch)
                directory.put(name, child)
            directory = child
            at += 1
        return directory, names[last]

    def dispose_removed_node(self, path: str, node: Node) -> None:
        """Drop the TTLs of a removed subtree, and queue its memory to be freed."""
        expiration = expiration_of(node)
        if expiration is not None:
            self.expiries.discard(expiration, path)
        if isinstance(node, Directory):
            for group in self.expiries.discard_subtree(path):
                self.disposal.add(group)
            self.disposal.add(node)


def expiration_of(node: Node) -> int | None:
    return node.expiration_ns if isinstance(node, Directory) else file_expiration(node)


def key_node_view(key: str, node: bytes) -> NodeView:
    value, created, modified, expiration = decode_file_node(node)
    return NodeView(key, value, False, expiration, None, modified, created)


def node_view(
    key: str, node: Node, nodes: Iterator[NodeView | None] | None = None
) -> NodeView:
    """
    Return the client-facing view of a tree node.

    :param nodes: a directory's children, or None to omit them.
    """
    if isinstance(node, Directory):
        return NodeView(
            key, None, True, node.expiration_ns, nodes, node.modified, node.created
        )
    return key_node_view(key, node)


class LinkedPath:
    """
    A directory's path in a recursive listing, as a name and a link to the parent.

    Storing the full key of every ancestor would take hundreds of megabytes in a deep
    tree.

    :ivar parent: the parent, or None for the requested directory.
    :ivar name: the last path segment, or the full key for the requested directory.
    """

    __slots__ = ("parent", "name")

    def __init__(self, parent: LinkedPath | None, name: str) -> None:
        self.parent: Final = parent
        self.name: Final = name

    def key(self) -> str:
        """Return the directory's full key."""
        names = []
        path: LinkedPath | None = self
        while path is not None:
            names.append(path.name)
            path = path.parent
        names.reverse()
        return "/".join(names)


def children(
    path: LinkedPath,
    directory: Directory,
    *,
    recursive: bool,
    ordered: bool,
    with_hidden: bool,
) -> Iterator[NodeView | None]:
    """
    Iterate over a directory's children as clients see them.

    The iterator drops its reference to each child after yielding it. It may be the last
    user of an old version of the tree, which would be slow to free all at once.
    """
    found = (
        _sorted_children(directory)
        if ordered
        else _unsorted_children(deque(directory.child_dicts()))
    )
    return _visible_children(
        path, found, recursive=recursive, ordered=ordered, with_hidden=with_hidden
    )


def _visible_children(
    path: LinkedPath,
    found: Iterator[tuple[str, StoredNode]],
    *,
    recursive: bool,
    ordered: bool,
    with_hidden: bool,
) -> Iterator[NodeView | None]:
    hidden = 0
    prefix = ""
    for name, stored in found:
        node = expand_directory_chain(stored)
        if name[:1] == "_" and not with_hidden:
            hidden += 1
            if not hidden % STEP_NODES:
                yield None
        elif recursive and isinstance(node, Directory):
            # Drop the cached path prefix. Otherwise every level of a deep recursive
            # listing would keep its full path in memory.
            prefix = ""
            below = LinkedPath(path, name)
            nodes = children(
                below, node, recursive=True, ordered=ordered, with_hidden=with_hidden
            )
            yield node_view(below.key(), node, nodes)
        elif name:
            prefix = prefix or f"{path.key()}/"
            yield node_view(prefix + name, node)
        else:
            yield None


def _unsorted_children(
    parts: deque[dict[str, StoredNode]],
) -> Iterator[tuple[str, StoredNode]]:
    while parts:
        yield from parts.popleft().items()


def _sorted_children(directory: Directory) -> Iterator[tuple[str, StoredNode]]:
    """
    Yield a directory's (name, child) pairs, sorted by the bytes of the name.

    A large directory is sorted in batches. An empty name is yielded between batches, so
    that the caller can yield to the reactor.
    """
    if len(directory) <= STEP_NODES:
        few = [item for part in directory.child_dicts() for item in part.items()]
        few.sort(key=lambda item: encode_text(item[_NAME]))
        yield from few
        return
    names = chain.from_iterable(directory.child_dicts())
    runs: list[list[str]] = []
    while run := sorted(islice(names, STEP_NODES), key=encode_text):
        if runs:
            yield "", b""
        runs.append(run)
    for name in merge(*runs, key=encode_text):
        yield name, cast(Node, directory.get(name))
