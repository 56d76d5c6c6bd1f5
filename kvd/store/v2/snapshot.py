"""
Encodes a v2 store, lazily from an old root, and reads it back.

Numbers are big-endian; text is the bytes it stands for. After the head come the
history's places, then the tree in depth-first order (``docs/design/snapshots.rst``)::

    head      etcd_index:8 counters:8*13 history_places:4
    place     0                                  the cluster's own bookkeeping
              1 action:1 flags:1 time:8 node [prev]
    node      flags:1 name_bytes:4 body_bytes:4 name body
    body      created:8 modified:8 expiration:8, then a file's value (none for the
              node of a removal) or, in the tree, a directory's number of children:4
    tree      the root's node, its children, each directory's followed by its own
    end       255
"""

from __future__ import annotations

import struct
from collections import OrderedDict
from collections.abc import Generator, Iterable, Iterator
from itertools import chain

import attrs

from kvd.errors import StorageError
from kvd.store.state_machine import ChunkReader, RestoreSteps
from kvd.store.v2.expiry import ExpiryIndex
from kvd.store.v2.history import EventHistory, HistoryEvent, event_size
from kvd.store.v2.stats import REPLICATED
from kvd.store.v2.store import Store
from kvd.store.v2.text import text_bytes
from kvd.store.v2.tree import (
    FILE_BYTES_MIN,
    Directory,
    File,
    Node,
    StoredNode,
    expand_node,
    file_expiration,
    file_index,
)

VERSION = 1
_HEADER = struct.Struct(f">{1 + len(REPLICATED)}QI")
_EVENT = struct.Struct(">BBq")
_NODE = struct.Struct(">BII")
_STAMPS = struct.Struct(">QQq")
_DIRECTORY = struct.Struct(">QQqI")
_ACTIONS = (
    "set",
    "create",
    "update",
    "compareAndSwap",
    "delete",
    "compareAndDelete",
    "expire",
)
_REFRESH, _PREV = 1, 2  # flags of a place
_DIR, _EXPIRES, _VALUE = 1, 2, 4  # flags of a node
_END = b"\xff"
# Maximum number of nodes in one step, and of bytes in one that writes. In a step that reads,
# a large node counts as several of _NODE_BYTES.
_NODES_MAX = 256
_NODE_BYTES = 4 << 10
_CHUNK_BYTES = 32 << 10
# A file from this size on is looked for in the history before it is kept twice.
_SHARED_BYTES_MIN = 1 << 10


@attrs.frozen
class StoreSnapshot:
    """The captured state of a store; nothing in it changes any more."""

    index: int
    counters: tuple[int, ...]
    events: tuple[HistoryEvent | None, ...]
    root: Directory


def capture(store: Store) -> StoreSnapshot:
    """Capture the present state, in a time that does not depend on its size."""
    captured = StoreSnapshot(
        store.index, store.stats.replicated(), store.history.all(), store.root
    )
    store.freeze()
    return captured


def encode(captured: StoreSnapshot) -> Iterator[bytes]:
    """Encode a store in chunks of at most 32 KiB, each made in a bounded slice of time."""
    # The generators must not refer to ``captured``: the walk frees the directories that it
    # has passed bit by bit, not all at the end.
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
    """Walks through a tree depth first, freeing each directory once it is passed."""

    def __init__(self, root: Directory) -> None:
        # For each directory on the way down: dicts not yet opened, children not seen.
        self._open: list[
            tuple[list[dict[str, StoredNode]], list[tuple[str, StoredNode]]]
        ] = [(list(root.parts()), [])]

    def encode_next(self, parts: list[bytes]) -> bool:
        """Append a bounded number of nodes; False once there are none left."""
        budget = _NODES_MAX
        free_bytes = _CHUNK_BYTES
        open_ = self._open
        while open_:
            dicts, children = open_[-1]
            while children:
                if budget <= 0 or free_bytes <= 0:
                    return True
                name, kept = children.pop()
                node = expand_node(kept)
                data = _encode_node(name, node)
                parts.append(data)
                budget -= 1
                free_bytes -= len(data)
                if isinstance(node, Directory):
                    open_.append((list(node.parts()), []))
                    break
            else:
                budget -= 1
                if dicts:
                    children.extend(dicts.pop().items())
                else:
                    open_.pop()
        return False


def _encode_node(name: str, node: Node) -> bytes:
    name_bytes = text_bytes(name)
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
    name = text_bytes(event.key)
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
    """Yield the gathered parts in chunks, and clear the list."""
    data = b"".join(parts)
    parts.clear()
    for at in range(0, len(data), _CHUNK_BYTES):
        yield data[at : at + _CHUNK_BYTES]


def decode_snapshot(store: Store, chunks: Iterable[bytes]) -> RestoreSteps:
    """
    Read a snapshot that is to replace a store, all but its watchers and its count of
    gets.

    :raises StorageError: not what :func:`encode` writes.
    """
    source = _NodeReader(chunks)
    history = EventHistory(store.history.events_max)
    shared = _SharedFiles()
    try:
        index, *counters, events = _HEADER.unpack(source.take(_HEADER.size))
        budget = _NODES_MAX
        for at in range(index - events + 1, index + 1):
            event = _read_event(source, shared)
            history.append(event)
            shared.forget_before(at + 1 - len(history))
            budget -= 1 if event is None else _cost(event.weight)
            if budget < 0:
                budget = _NODES_MAX
                yield
        root, expiries = yield from _read_tree(source, shared, store.epoch + 1)
    except struct.error:
        raise StorageError("corrupt v2 snapshot: a node has an invalid size") from None
    if source.take(1) != _END or source.has_remaining():
        raise StorageError(
            "corrupt v2 snapshot: the end marker is missing or misplaced"
        )

    def replace() -> None:
        """Replace the store's content; the old one is freed bit by bit."""
        store.disposal.add(store.root)
        store.disposal.add(store.expiries.drain())
        store.index = index
        store.epoch = max(store.epoch, root.epoch)
        store.root = root
        store.expiries = expiries
        store.stats.replace_replicated(tuple(counters))
        store.history = history

    return replace


def _cost(size: int) -> int:
    """Convert the size of a node to the number of nodes that it counts as in a step."""
    return 1 + size // _NODE_BYTES


class _SharedFiles:
    """
    The large files of the history that is being read, by modified index.

    A snapshot has a value up to three times: in the event that set it, in the one that
    replaced it, and in the tree. In memory all of them are one file.
    """

    def __init__(self) -> None:
        self._known: OrderedDict[int, File] = OrderedDict()

    def add(self, file: File) -> None:
        """Add the file of an event; modified indexes ascend."""
        if len(file) >= _SHARED_BYTES_MIN:
            self._known[file_index(file)] = file

    def deduplicate(self, file: File) -> File:
        """Find an equal file in the history; else return ``file`` itself."""
        if len(file) < _SHARED_BYTES_MIN:
            return file
        known = self._known.get(file_index(file), file)
        return known if known == file else file

    def forget_before(self, index: int) -> None:
        """Forget the files of events before ``index``, which the history has dropped."""
        while self._known and next(iter(self._known)) < index:
            self._known.popitem(last=False)


class _NodeReader(ChunkReader):
    """Reads nodes out of a section."""

    def node(self) -> tuple[int, str, bytes]:
        """Read flags, name and body of the next node."""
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
        name = data[at:body_at].decode("utf-8", "surrogateescape")
        return flags, name, data[body_at:end]

    def file(self) -> tuple[int, str, File]:
        """Read a file of the history, as :meth:`node` does."""
        found = self.node()
        if len(found[2]) < FILE_BYTES_MIN:
            raise StorageError(
                "corrupt v2 snapshot: the event history has an invalid event"
            )
        return found


def _read_tree(
    source: _NodeReader, shared: _SharedFiles, epoch: int
) -> Generator[None, None, tuple[Directory, ExpiryIndex]]:
    expiries = ExpiryIndex()
    budget = _NODES_MAX
    flags, name, body = source.node()
    if name or not flags & _DIR:
        raise StorageError(
            "corrupt v2 snapshot: the first node is not the root directory"
        )
    root = directory = _decode_directory(body, epoch)
    # Directories on the way down: the length of their path, the children left to read,
    # all they have, and how many links of a chain they may be the last of.
    above: list[tuple[Directory, int, int, int, int]] = []
    path = ""
    links = 0
    left = count = _DIRECTORY.unpack(body)[3]
    while True:
        while not left:
            if len(directory) != count:
                raise StorageError(
                    "corrupt v2 snapshot: a directory contains a duplicate key"
                )
            if not above:
                return root, expiries
            complete, chained = directory, links
            directory, length, left, count, links = above.pop()
            if chained:
                directory.fold_into_chain(path[length + 1 :], complete, path, chained)
            path = path[:length]
        left -= 1
        if budget < 0:
            budget = _NODES_MAX
            yield
        flags, name, body = source.node()
        budget -= _cost(len(body))
        if not name or "/" in name or len(body) < FILE_BYTES_MIN:
            raise StorageError(
                "corrupt v2 snapshot: a node has an invalid name or size"
            )
        if flags & _EXPIRES:
            expiries.add(_STAMPS.unpack_from(body)[2], f"{path}/{name}")
        if flags & _DIR:
            below = _decode_directory(body, epoch)
            directory.put(name, below)
            above.append((directory, len(path), left, count, links))
            left = count = _DIRECTORY.unpack(body)[3]
            if count != 1 or below.created != below.modified or flags & _EXPIRES:
                links = 0
            elif links and below.created == directory.created:
                links += 1
            else:
                links = 1
            directory, path = below, f"{path}/{name}"
        else:
            directory.put(name, shared.deduplicate(body))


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


def _read_event(source: _NodeReader, shared: _SharedFiles) -> HistoryEvent | None:
    if source.take(1) == b"\0":
        return None
    action, flags, time_ns = _EVENT.unpack(source.take(_EVENT.size))
    if action >= len(_ACTIONS):
        raise StorageError("corrupt v2 snapshot: an event has an unknown action")
    node_flags, key, node = source.file()
    prev_flags, prev = 0, None
    if flags & _PREV:
        prev_flags, _, prev = source.file()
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
