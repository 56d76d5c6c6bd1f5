"""
The format of bbolt, the store of etcd (go.etcd.io/bbolt).

Numbers are little-endian. A page has 4096 bytes, or several times as many with a long value::

    page 0, 1    magic, version, size of pages, page of the names, of the free list, number of pages
    others       of each bucket its leaves, with names and values, then branches above them

    page         id:8 flags:2 count:2 more_pages:4     elements     names and values
    leaf         flags:4 to_name:4 name_bytes:4 value_bytes:4       of an element
    branch       to_name:4 name_bytes:4 page:8

The names of all buckets are in a tree of their own, with the first pages of the buckets.
"""

from __future__ import annotations

import struct
from typing import Final

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
BRANCH, LEAF, META, FREE_LIST = 0x01, 0x02, 0x04, 0x10
IS_BUCKET: Final = 1
"""The flag of an element of a leaf that has a bucket's place for its value."""

PAGE_HEADER: Final = struct.Struct("<QHHI")
META_PAGE: Final = struct.Struct("<IIIIQQQQQ")
LEAF_ELEMENT: Final = struct.Struct("<IIII")
BRANCH_ELEMENT: Final = struct.Struct("<IIQ")
BUCKET: Final = struct.Struct("<QQ")
_FNV_OFFSET, _FNV_PRIME = 0xCBF29CE484222325, 0x100000001B3


def checksum_of(meta: bytes) -> bytes:
    """Compute the checksum of what a first page says: FNV-1a."""
    checksum = _FNV_OFFSET
    for byte in meta:
        checksum = (checksum ^ byte) * _FNV_PRIME & 0xFFFF_FFFF_FFFF_FFFF
    return checksum.to_bytes(8, "little")
