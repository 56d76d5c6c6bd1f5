"""
The file format of bbolt (go.etcd.io/bbolt), etcd's storage engine.

Integers are little-endian. A page has 4096 bytes, or a multiple for long values::

    page 0, 1    meta: magic, version, page size, root page, free list, page count
    other pages  for each bucket, its leaf pages and then its branch pages

    page            id:8 flags:2 count:2 overflow:4, elements, keys and values
    leaf element    flags:4 key_offset:4 key_bytes:4 value_bytes:4
    branch element  key_offset:4 key_bytes:4 page:8

The root bucket maps the name of each bucket to its root page.
"""

import struct
from typing import Final

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
BRANCH, LEAF, META, FREE_LIST = 0x01, 0x02, 0x04, 0x10
IS_BUCKET: Final = 1
"""Marks a leaf element whose value is a bucket header."""

PAGE_HEADER: Final = struct.Struct("<QHHI")
META_PAGE: Final = struct.Struct("<IIIIQQQQQ")
LEAF_ELEMENT: Final = struct.Struct("<IIII")
BRANCH_ELEMENT: Final = struct.Struct("<IIQ")
BUCKET: Final = struct.Struct("<QQ")
_FNV_OFFSET, _FNV_PRIME = 0xCBF29CE484222325, 0x100000001B3


def meta_page_checksum(meta: bytes) -> bytes:
    """Compute the FNV-1a checksum of a meta page's fields."""
    checksum = _FNV_OFFSET
    for byte in meta:
        checksum = (checksum ^ byte) * _FNV_PRIME & 0xFFFF_FFFF_FFFF_FFFF
    return checksum.to_bytes(8, "little")
