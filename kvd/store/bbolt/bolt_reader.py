"""Reads bbolt databases. See :mod:`kvd.store.bbolt.bolt_format` for the format."""

from collections.abc import Iterator
from mmap import mmap
from typing import Final

from kvd.errors import StorageError
from kvd.store.bbolt import bolt_format as bolt

_CHECKSUM_BYTES: Final = 8
type _Item = tuple[bytes, bytes, bool]
_PAGE_SIZES: Final = tuple(1 << power for power in range(9, 17))


class BoltReader:
    """
    A read-only view of a bbolt database as of its last transaction.

    :param data: the file's contents or a memory map. Trailing bytes are ignored.
    :raises StorageError: if the data is not a valid database. Reading may also raise
        it.
    """

    def __init__(self, data: bytes | mmap) -> None:
        self._data: Final = data
        # The second meta page starts one page into the file. The page size is not known
        # yet, so try every possible size.
        metas = [meta for at in (0, *_PAGE_SIZES) if (meta := self._read_meta_page(at))]
        if not metas:
            raise StorageError("the file is not an etcd database")
        _, self._page_bytes, root = max(metas)
        self._buckets: Final = {
            name: value
            for name, value, is_bucket in self._reject_overlapping_items(
                self._walk_pages(root)
            )
            if is_bucket
        }

    def _read_meta_page(self, at: int) -> tuple[int, int, int] | None:
        """
        Parse a meta page into (transaction ID, page size, root page); None if invalid.
        """
        begin = at + bolt.PAGE_HEADER.size
        end = begin + bolt.META_PAGE.size
        meta, checksum = self._data[begin:end], self._data[end : end + _CHECKSUM_BYTES]
        if not checksum or bolt.meta_page_checksum(meta) != checksum:
            return None
        magic, version, size, _, root, *_, transaction = bolt.META_PAGE.unpack(meta)
        is_valid = (
            magic == bolt.MAGIC and version == bolt.VERSION and size in _PAGE_SIZES
        )
        return (transaction, size, root) if is_valid and at in {0, size} else None

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield a bucket's (key, value) pairs in order. A missing bucket is empty."""
        value = self._buckets.get(bucket)
        if value is None:
            return
        if len(value) < bolt.BUCKET.size:
            raise _corruption_error("a bucket header is truncated")
        page, _ = bolt.BUCKET.unpack_from(value)
        # A small bucket is stored inline: its root page number is 0, and its only page
        # follows the bucket header.
        found = self._walk_pages(page) if page else _leaf_items(value, bolt.BUCKET.size)
        previous_name = b""
        for name, item, is_bucket in self._reject_overlapping_items(found):
            if name < previous_name:
                raise _corruption_error("keys are out of order")
            previous_name = name
            if not is_bucket:
                yield name, item

    def _reject_overlapping_items(self, items: Iterator[_Item]) -> Iterator[_Item]:
        """
        Yield a bucket's items, raising StorageError if they exceed the file's size.

        That can happen only if a corrupt file has overlapping items.
        """
        remaining_bytes = len(self._data)
        for name, value, is_bucket in items:
            remaining_bytes -= len(name) + len(value)
            if remaining_bytes < 0:
                raise _corruption_error("items overlap")
            yield name, value, is_bucket

    def _walk_pages(self, page: int) -> Iterator[_Item]:
        """Yield (key, value, is_bucket) for each item in the tree rooted at a page."""
        data = self._data
        unread = len(data) // self._page_bytes
        # A stack of the IDs of the B+ tree pages that are still to be read.
        pages = [page]
        while pages:
            if len(pages) > unread:
                raise _corruption_error("a page is referenced more than once")
            unread -= 1
            page = pages.pop()
            begin = page * self._page_bytes
            if begin + bolt.PAGE_HEADER.size > len(data):
                raise _corruption_error("the file is truncated")
            number, flags, count, _ = bolt.PAGE_HEADER.unpack_from(data, begin)
            if number != page:
                raise _corruption_error("a page has the wrong page ID")
            if flags != bolt.BRANCH:
                yield from _leaf_items(data, begin)
                continue
            begin += bolt.PAGE_HEADER.size
            end = begin + count * bolt.BRANCH_ELEMENT.size
            if end > len(data):
                raise _corruption_error("a branch page is truncated")
            below = bolt.BRANCH_ELEMENT.iter_unpack(data[begin:end])
            pages += reversed([below_page for *_, below_page in below])


def _leaf_items(data: bytes | mmap, begin: int) -> Iterator[_Item]:
    """Yield (key, value, is_bucket) for each element of a leaf page."""
    end = begin + bolt.PAGE_HEADER.size
    if end > len(data):
        raise _corruption_error("the file is truncated")
    _, flags, count, _ = bolt.PAGE_HEADER.unpack_from(data, begin)
    if flags != bolt.LEAF or end + count * bolt.LEAF_ELEMENT.size > len(data):
        raise _corruption_error("a leaf page is invalid")
    for at in range(end, end + count * bolt.LEAF_ELEMENT.size, bolt.LEAF_ELEMENT.size):
        kind, key_offset, name_bytes, value_bytes = bolt.LEAF_ELEMENT.unpack_from(
            data, at
        )
        name = at + key_offset
        value = name + name_bytes
        value_end = value + value_bytes
        if value_end > len(data):
            raise _corruption_error("the file is truncated")
        yield data[name:value], data[value:value_end], kind == bolt.IS_BUCKET


def _corruption_error(problem: str) -> StorageError:
    return StorageError(f"corrupt etcd database: {problem}")
