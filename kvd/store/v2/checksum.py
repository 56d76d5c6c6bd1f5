"""The checksum of a store's tree, independent of the order of its nodes in memory."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from zlib import crc32

from kvd.store.state_machine import ChecksumSteps
from kvd.store.v2.tree import Directory, Node, expand_node

# Work of one step, in bytes; each node counts _NODE_BYTES beside its value.
STEP_BYTES = 1 << 20
_NODE_BYTES = 512
_DIRECTORY = struct.Struct(">QQqI")


def compute_checksum(index: int, root: Directory) -> ChecksumSteps:
    """
    Compute the checksum of an etcd index and a tree that does not change any more.

    It is the sum, over all nodes, of the product of two CRCs: of the path and of the node's
    content. A sum does not depend on the order of nodes in memory, which differs between
    members, for example after a snapshot. A product notices when two nodes have each other's
    content.
    """
    total = 0
    budget = STEP_BYTES
    open_ = [(crc32(b"/"), _children(root))]
    while open_:
        path, children = open_.pop()
        for name, node in children:
            path_crc = crc32(name.encode("utf-8", "surrogateescape"), path)
            if isinstance(node, Directory):
                total += (path_crc + 1) * (crc32(_encode_directory(node)) + 1)
                open_.append((crc32(b"/", path_crc), _children(node)))
                budget -= _NODE_BYTES
            else:
                total += (path_crc + 1) * (crc32(node) + 1)
                budget -= _NODE_BYTES + len(node)
            if budget < 0:
                budget = STEP_BYTES
                open_.append((path, children))
                yield
                break
    return b"%x %x %x" % (index, crc32(_encode_directory(root)), total)


def _children(directory: Directory) -> Iterator[tuple[str, Node]]:
    for part in directory.parts():
        for name, kept in part.items():
            yield name, expand_node(kept)


def _encode_directory(directory: Directory) -> bytes:
    """Encode a directory's own fields; a file always has more bytes than that."""
    return _DIRECTORY.pack(
        directory.created,
        directory.modified,
        directory.expiration_ns or 0,
        len(directory),
    )
