"""A checksum of the v2 tree that is independent of the order of nodes in memory."""

import struct
from collections.abc import Iterator
from zlib import crc32

from kvd.base.utf8 import to_bytes
from kvd.store.state_machine import ChecksumSteps
from kvd.store.v2.tree import Directory, Node, expand_directory_chain

# The bytes to checksum before yielding to the reactor. Each key or directory counts as
# _NODE_BYTES plus the size of its value.
STEP_BYTES = 1 << 20
_NODE_BYTES = 512
_DIRECTORY = struct.Struct(">QQqI")


def compute_checksum(index: int, root: Directory) -> ChecksumSteps:
    """
    Compute the checksum of the v2 tree and its etcd index, yielding between batches.

    The tree must not change in the meantime. Each node contributes the product of the
    CRCs of its path and its content. Summing the products makes the result independent
    of the iteration order, which can differ between members. The product detects two
    nodes with swapped contents.
    """
    total = 0
    budget = STEP_BYTES
    stack = [(crc32(b"/"), _iter_children(root))]
    while stack:
        path, children = stack.pop()
        for name, node in children:
            path_crc = crc32(to_bytes(name), path)
            if isinstance(node, Directory):
                total += (path_crc + 1) * (crc32(_encode_directory(node)) + 1)
                stack.append((crc32(b"/", path_crc), _iter_children(node)))
                budget -= _NODE_BYTES
            else:
                total += (path_crc + 1) * (crc32(node) + 1)
                budget -= _NODE_BYTES + len(node)
            if budget < 0:
                budget = STEP_BYTES
                stack.append((path, children))
                yield
                break
    return b"%x %x %x" % (index, crc32(_encode_directory(root)), total)


def _iter_children(directory: Directory) -> Iterator[tuple[str, Node]]:
    for part in directory.child_dicts():
        for name, stored in part.items():
            yield name, expand_directory_chain(stored)


def _encode_directory(directory: Directory) -> bytes:
    """Encode a directory's indexes, expiration and child count for the checksum."""
    return _DIRECTORY.pack(
        directory.created,
        directory.modified,
        directory.expiration_ns or 0,
        len(directory),
    )
