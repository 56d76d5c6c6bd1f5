"""
Encodes a point-in-time snapshot of the v2 store lazily, and decodes it.

Integers are big-endian, sizes are in bytes, and text is stored as its original bytes.
The header is followed by the event history, and then the tree in depth-first order
(``docs/design/disk-format.rst``)::

    header    etcd_index:8 counters:8*13 event_count:4
    event     0                                       a member or auth change
              1 action:1 flags:1 time:8 node [prev]   a change to a key
    node      flags:1 name_bytes:4 body_bytes:4 name body
    body      created:8 modified:8 expiration:8, then a file's value (none if it was
              deleted) or, in the tree, a directory's child count:4
    tree      the root node; each directory is followed by its children
    end       255
"""

import struct
from collections import OrderedDict
from collections.abc import Generator, Iterable, Iterator
from itertools import chain

import attrs

from kvd.base.utf8 import to_text
from kvd.errors import StorageError
from kvd.store.state_machine import ChunkReader, RestoreSteps
from kvd.store.v2.expiry import ExpiryIndex
from kvd.store.v2.history import EventHistory, HistoryEvent, event_size
from kvd.store.v2.stats import REPLICATED
from kvd.store.v2.store import Store
from kvd.store.v2.text import encode_text
from kvd.store.v2.tree import (
    FILE_BYTES_MIN,
    Directory,
    File,
    Node,
    StoredNode,
    encoded_node_bytes,
    expand_directory_chain,
    file_expiration,
    file_modified_index,
    node_bytes,
)

VERSION = 1
_HEADER = struct.Struct(f">{1 + len(REPLICATED)}QI")
_EVENT = struct.Struct(">BBq")
_NODE = struct.Struct(">BII")
_NODE_METADATA = struct.Struct(">QQq")
_DIRECTORY = struct.Struct(">QQqI")
# Positions in those two layouts, after the created and the modified index.
_EXPIRATION = 2
_CHILD_COUNT = 3
_ACTIONS = (
    "set",
    "create",
    "update",
    "compareAndSwap",
    "delete",
    "compareAndDelete",
    "expire",
)
_REFRESH, _PREV = 1, 2  # Flag bits of an encoded history event.
_DIR, _EXPIRES, _VALUE = 1, 2, 4  # Flag bits of an encoded node.
_END = b"\xff"
# Limits on the work done before yielding to the reactor. Encoding yields after
# _NODES_MAX nodes or _CHUNK_BYTES bytes. Decoding yields after _NODES_MAX nodes, where
# a large node counts once more for every _NODE_BYTES of its size.
_NODES_MAX = 256
_NODE_BYTES = 4 << 10
_CHUNK_BYTES = 32 << 10
# A snapshot can contain the same value in both the key tree and the event history.
# Values of at least this many bytes are deduplicated in memory during decoding.
_SHARED_BYTES_MIN = 1 << 10


@attrs.frozen
class StoreSnapshot:
    """An immutable, point-in-time view of the v2 store."""

    index: int
    counters: tuple[int, ...]
    events: tuple[HistoryEvent | None, ...]
    root: Directory


def capture(store: Store) -> StoreSnapshot:
    """Capture the current state in a time independent of the number of keys."""
    captured = StoreSnapshot(
        store.index, store.stats.replicated_counters(), store.history.all(), store.root
    )
    store.freeze()
    return captured


def encode(captured: StoreSnapshot) -> Iterator[bytes]:
    """Encode a captured store lazily, in chunks of at most 32 KiB."""
    # Pass the generators only the parts of ``captured`` that they need. If they held
    # the whole captured tree, its obsolete directories would all be freed at the end,
    # in one long pause, instead of one by one as they are encoded.
    events, root = captured.events, captured.root
    header = _HEADER.pack(captured.index, *captured.counters, len(events))
    return chain(
        _encode_history(events, [header]),
        _encode_tree(_TreeWalker(root), [_encode_node("", root)]),
    )


def _encode_tree(walk: _TreeWalker, parts: list[bytes]) -> Iterator[bytes]:
    while walk.encode_next(parts):
        yield from _flush_chunks(parts)
    parts.append(_END)
    yield from _flush_chunks(parts)


def _encode_history(
    events: tuple[HistoryEvent | None, ...], parts: list[bytes]
) -> Iterator[bytes]:
    free_bytes = _CHUNK_BYTES
    for at, event in enumerate(events, start=1):
        data = _encode_event(event)
        parts.append(data)
        free_bytes -= len(data)
        if free_bytes <= 0 or not at % (_NODES_MAX // 2):
            yield from _flush_chunks(parts)
            free_bytes = _CHUNK_BYTES
    yield from _flush_chunks(parts)


class _TreeWalker:
    """
    Encodes the v2 tree depth first, dropping its reference to each finished directory.
    """

    def __init__(self, root: Directory) -> None:
        # The traversal stack, with one item per directory from the root to the current
        # one. A directory's children are split across several dicts, so each item holds
        # the dicts not visited yet and the remaining children of the current dict.
        self._stack: list[
            tuple[list[dict[str, StoredNode]], list[tuple[str, StoredNode]]]
        ] = [(list(root.child_dicts()), [])]

    def encode_next(self, parts: list[bytes]) -> bool:
        """
        Append the next batch of encoded nodes to ``parts``; return False when done.
        """
        budget = _NODES_MAX
        free_bytes = _CHUNK_BYTES
        stack = self._stack
        while stack:
            dicts, children = stack[-1]
            while children:
                if budget <= 0 or free_bytes <= 0:
                    return True
                name, stored = children.pop()
                node = expand_directory_chain(stored)
                data = _encode_node(name, node)
                parts.append(data)
                budget -= 1
                free_bytes -= len(data)
                if isinstance(node, Directory):
                    stack.append((list(node.child_dicts()), []))
                    break
            else:
                budget -= 1
                if dicts:
                    children.extend(dicts.pop().items())
                else:
                    stack.pop()
        return False


def _encode_node(name: str, node: Node) -> bytes:
    name_bytes = encode_text(name)
    if isinstance(node, Directory):
        expiration = node.expiration_ns
        flags = _DIR
        body = _DIRECTORY.pack(node.created, node.modified, expiration or 0, len(node))
    else:
        expiration = file_expiration(node)
        flags = _VALUE
        body = node
    if expiration is not None:
        flags |= _EXPIRES
    return b"".join((_NODE.pack(flags, len(name_bytes), len(body)), name_bytes, body))


def _encode_event(event: HistoryEvent | None) -> bytes:
    if event is None:
        return b"\0"
    node, prev = event.node, event.prev
    name = encode_text(event.key)
    flags = (_REFRESH if event.refresh else 0) | (0 if prev is None else _PREV)
    node_flags = (_DIR if event.dir else 0) | (_VALUE if event.has_value else 0)
    parts = [
        b"\1",
        _EVENT.pack(_ACTIONS.index(event.action), flags, event.time_ns),
        _NODE.pack(node_flags, len(name), len(node)),
        name,
        node,
    ]
    if prev is not None:
        prev_flags = _DIR if event.prev_dir else _VALUE
        parts += (_NODE.pack(prev_flags, len(name), len(prev)), name, prev)
    return b"".join(parts)


def _flush_chunks(parts: list[bytes]) -> Iterator[bytes]:
    """Yield the buffered parts as chunks, and clear the buffer."""
    data = b"".join(parts)
    parts.clear()
    for at in range(0, len(data), _CHUNK_BYTES):
        yield data[at : at + _CHUNK_BYTES]


def decode_snapshot(store: Store, chunks: Iterable[bytes]) -> RestoreSteps:
    """
    Decode a v2 snapshot incrementally, and return a function that installs it.

    Installing keeps the store's watchers and its statistics on gets.

    :raises StorageError: if the snapshot is corrupt.
    """
    source = _NodeReader(chunks)
    history = EventHistory(store.history.events_max)
    shared = _ValueDeduplicator()
    try:
        index, *counters, events = _HEADER.unpack(source.take(_HEADER.size))
        budget = _NODES_MAX
        for at in range(index - events + 1, index + 1):
            event = _read_event(source, shared)
            history.append(event)
            shared.forget_events_before(at + 1 - len(history))
            budget -= 1 if event is None else _decoding_cost(event.weight)
            if budget < 0:
                budget = _NODES_MAX
                yield
        tree = yield from _read_tree(source, shared, store.epoch + 1)
        root, expiries, size, encoded_size = tree
    except struct.error:
        raise StorageError("corrupt v2 snapshot: a node has an invalid size") from None
    if source.take(1) != _END or source.has_remaining():
        raise StorageError(
            "corrupt v2 snapshot: the end marker is missing or misplaced"
        )

    def install_state() -> None:
        """
        Install the decoded state, and queue the old tree to be freed incrementally.
        """
        store.disposal.add(store.root)
        store.disposal.add(store.expiries.drain())
        store.index = index
        store.epoch = max(store.epoch, root.epoch)
        store.root = root
        store.size += size
        store.encoded_size += encoded_size
        store.expiries = expiries
        store.stats.restore_replicated_counters(tuple(counters))
        store.history = history

    return install_state


def _decoding_cost(size: int) -> int:
    """
    Return the cost of decoding a node of ``size`` bytes, where a small node costs 1.
    """
    return 1 + size // _NODE_BYTES


class _ValueDeduplicator:
    """
    Deduplicates large values while a snapshot is decoded.

    A snapshot can contain a value three times: in the event that set it, in the event
    that replaced it, and in the tree. In memory, they share one object.
    """

    def __init__(self) -> None:
        self._known: OrderedDict[int, File] = OrderedDict()

    def add(self, file: File) -> None:
        """
        Remember a history event's node, so that equal nodes can share its memory.

        Nodes must be added in order of their modified index.
        """
        if len(file) >= _SHARED_BYTES_MIN:
            self._known[file_modified_index(file)] = file

    def deduplicate(self, file: File) -> File:
        """
        Return an already decoded node that equals ``file``, or else ``file`` itself.
        """
        if len(file) < _SHARED_BYTES_MIN:
            return file
        known = self._known.get(file_modified_index(file), file)
        return known if known == file else file

    def forget_events_before(self, index: int) -> None:
        """
        Forget the values of events before ``index``, which the history has evicted.
        """
        while self._known and next(iter(self._known)) < index:
            self._known.popitem(last=False)


class _NodeReader(ChunkReader):
    """Reads encoded nodes from a v2 snapshot section."""

    def read_node(self) -> tuple[int, str, bytes]:
        """Read the next node, and return its flags, name and body."""
        at = self.at + _NODE.size
        if at > len(self.data):
            self.fill(_NODE.size)
            at = _NODE.size
        flags, name_size, body_size = _NODE.unpack_from(self.data, self.at)
        body_at = at + name_size
        end = body_at + body_size
        if end > len(self.data):
            self.fill(_NODE.size + name_size + body_size)
            at = _NODE.size
            body_at = at + name_size
            end = body_at + body_size
        self.at = end
        data = self.data
        name = to_text(data[at:body_at])
        return flags, name, data[body_at:end]

    def read_event_node(self) -> tuple[int, str, File]:
        """
        Read the key of a history event, and return its flags, name and body.

        :raises StorageError: if the body is too short to contain the key's indexes.
        """
        found = self.read_node()
        _, _, body = found
        if len(body) < FILE_BYTES_MIN:
            raise StorageError(
                "corrupt v2 snapshot: the event history has an invalid event"
            )
        return found


def _read_tree(  # noqa: C901 -- inner loop over every node of a snapshot
    source: _NodeReader, shared: _ValueDeduplicator, epoch: int
) -> Generator[None, None, tuple[Directory, ExpiryIndex, int, int]]:
    expiries = ExpiryIndex()
    budget, size, encoded_size = _NODES_MAX, 0, 0
    flags, name, body = source.read_node()
    if name or not flags & _DIR:
        raise StorageError(
            "corrupt v2 snapshot: the first node is not the root directory"
        )
    root = directory = _decode_directory(body, epoch)
    # The stack of directories above the node that is being read. Each item holds the
    # directory, the length of its path, and its numbers of unread and total children.
    # The last field counts consecutive single-child directories, which can be stored
    # compactly as a DirectoryChain.
    ancestors: list[tuple[Directory, int, int, int, int]] = []
    path = ""
    links = 0
    left = count = _DIRECTORY.unpack(body)[_CHILD_COUNT]
    while True:
        while not left:
            if len(directory) != count:
                raise StorageError(
                    "corrupt v2 snapshot: a directory contains a duplicate key"
                )
            if not ancestors:
                return root, expiries, size, encoded_size
            complete, chained = directory, links
            directory, length, left, count, links = ancestors.pop()
            if chained:
                directory.merge_into_directory_chain(
                    path[length + 1 :], complete, path, chained
                )
            path = path[:length]
        left -= 1
        if budget < 0:
            budget = _NODES_MAX
            yield
        flags, name, body = source.read_node()
        budget -= _decoding_cost(len(body))
        if not name or "/" in name or len(body) < FILE_BYTES_MIN:
            raise StorageError(
                "corrupt v2 snapshot: a node has an invalid name or size"
            )
        if flags & _EXPIRES:
            expiries.add(
                _NODE_METADATA.unpack_from(body)[_EXPIRATION], f"{path}/{name}"
            )
        if flags & _DIR:
            below = _decode_directory(body, epoch)
            directory.put(name, below)
            size += node_bytes(name, below)
            encoded_size += encoded_node_bytes(name, below)
            ancestors.append((directory, len(path), left, count, links))
            left = count = _DIRECTORY.unpack(body)[_CHILD_COUNT]
            if count != 1 or below.created != below.modified or flags & _EXPIRES:
                links = 0
            elif links and below.created == directory.created:
                links += 1
            else:
                links = 1
            directory, path = below, f"{path}/{name}"
        else:
            directory.put(name, shared.deduplicate(body))
            size += node_bytes(name, body)
            encoded_size += encoded_node_bytes(name, body)


def _decode_directory(body: bytes, epoch: int) -> Directory:
    created, modified, expiration, children = _DIRECTORY.unpack(body)
    directory = Directory(
        created=created,
        modified=modified,
        expiration_ns=expiration or None,
        epoch=epoch,
    )
    directory.reserve(children)
    return directory


def _read_event(source: _NodeReader, shared: _ValueDeduplicator) -> HistoryEvent | None:
    if source.take(1) == b"\0":
        return None
    action, flags, time_ns = _EVENT.unpack(source.take(_EVENT.size))
    if action >= len(_ACTIONS):
        raise StorageError("corrupt v2 snapshot: an event has an unknown action")
    node_flags, key, node = source.read_event_node()
    prev_flags, prev = 0, None
    if flags & _PREV:
        prev_flags, _, prev = source.read_event_node()
        prev = shared.deduplicate(prev)
    shared.add(node)
    return HistoryEvent(
        _ACTIONS[action],
        key,
        node,
        prev,
        node_flags & _DIR != 0,
        prev_flags & _DIR != 0,
        flags & _REFRESH != 0,
        time_ns,
        event_size(key, node, prev),
    )
