"""
Writes databases of bbolt (:mod:`kvd.store.bbolt.bolt_format`) from the first page to the last.

Behind the two first pages come the free list, which is empty, and a leaf with the names of all
buckets; then bucket after bucket.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Mapping
from typing import Final, TypeAlias

from kvd.store.bbolt import bolt_format as bolt

PAGE_BYTES: Final = 4096
_FREE_LIST_PAGE, _ROOT_BUCKET_PAGE, _FIRST_PAGE = 2, 3, 4
_STEP_ITEMS: Final = 256  # written in about 1 ms

ItemBatches: TypeAlias = Callable[[], Iterator[list[tuple[bytes, bytes]]]]
"""
Begins to go through the items of a bucket: names and values, in the order of the names, as
many as one step has time for. Each time they are the same.
"""


class BoltFile:
    """
    A database with some buckets.

    Its first pages say where later ones are. So everything is gone through twice, and first
    for the numbers of pages alone.

    :ivar size: bytes, once it was measured.
    """

    def __init__(self, buckets: Mapping[bytes, ItemBatches]) -> None:
        self._buckets: Final = sorted(buckets.items())
        self._root_pages: dict[bytes, int] = {}
        self.size = 0

    def measure(self) -> Generator[None, None, None]:
        """Find out where all pages will be, in steps."""
        end = _FIRST_PAGE
        for name, items in self._buckets:
            bucket = _Bucket(end)
            for _ in bucket.pages(items):
                yield
            self._root_pages[name] = bucket.top
            end = bucket.end
        self.size = end * PAGE_BYTES

    def pages(self) -> Iterator[bytes]:
        """Yield the file in pieces of some pages; one may have none."""
        names = [
            (name, bolt.BUCKET.pack(self._root_pages[name], 0), bolt.IS_BUCKET)
            for name, _ in self._buckets
        ]
        yield b"".join(
            (
                *(
                    _encode_meta_page(number, self.size // PAGE_BYTES)
                    for number in (0, 1)
                ),
                _encode_page(_FREE_LIST_PAGE, bolt.FREE_LIST, 0, b""),
                _encode_leaf(_ROOT_BUCKET_PAGE, names),
            )
        )
        end = _FIRST_PAGE
        for _, items in self._buckets:
            bucket = _Bucket(end)
            yield from bucket.pages(items)
            end = bucket.end


class _Bucket:
    """
    The pages of one bucket.

    :ivar end: the page behind its last one.
    :ivar top: the page from which all others are found.
    """

    def __init__(self, first: int) -> None:
        self.end = first
        self.top = first
        self._child_pages: list[tuple[bytes, int]] = []  # pages with their first names

    def pages(self, items: ItemBatches) -> Iterator[bytes]:
        elements: list[tuple[bytes, bytes, int]] = []
        free_bytes = PAGE_BYTES - bolt.PAGE_HEADER.size
        for batch in items():
            done: list[bytes] = []
            for at, (name, value) in enumerate(batch, 1):
                size = bolt.LEAF_ELEMENT.size + len(name) + len(value)
                if elements and size > free_bytes:
                    done.append(
                        self._add_page(elements[0][0], _encode_leaf(self.end, elements))
                    )
                    elements = []
                    free_bytes = PAGE_BYTES - bolt.PAGE_HEADER.size
                elements.append((name, value, 0))
                free_bytes -= size
                if not at % _STEP_ITEMS:
                    yield b"".join(done)
                    done = []
            yield b"".join(done)
        first = elements[0][0] if elements else b""
        yield self._add_page(first, _encode_leaf(self.end, elements))
        while len(self._child_pages) > 1:
            below, self._child_pages = self._child_pages, []
            yield from self._branch_pages(below)

    def _branch_pages(self, below: list[tuple[bytes, int]]) -> Iterator[bytes]:
        """Make the pages from which those of a level are found."""
        elements: list[tuple[bytes, int]] = []
        free_bytes = PAGE_BYTES - bolt.PAGE_HEADER.size
        for name, page in below:
            size = bolt.BRANCH_ELEMENT.size + len(name)
            if len(elements) > 1 and size > free_bytes:
                yield self._add_page(elements[0][0], _encode_branch(self.end, elements))
                elements = []
                free_bytes = PAGE_BYTES - bolt.PAGE_HEADER.size
            elements.append((name, page))
            free_bytes -= size
        yield self._add_page(elements[0][0], _encode_branch(self.end, elements))

    def _add_page(self, first_name: bytes, page: bytes) -> bytes:
        self.top = self.end
        self._child_pages.append((first_name, self.end))
        self.end += len(page) // PAGE_BYTES
        return page


def _encode_page(number: int, flags: int, count: int, content: bytes) -> bytes:
    pages = -(-(bolt.PAGE_HEADER.size + len(content)) // PAGE_BYTES)
    header = bolt.PAGE_HEADER.pack(number, flags, count, pages - 1)
    return (header + content).ljust(pages * PAGE_BYTES, b"\0")


def _encode_leaf(number: int, elements: list[tuple[bytes, bytes, int]]) -> bytes:
    headers: list[bytes] = []
    data: list[bytes] = []
    to_name = len(elements) * bolt.LEAF_ELEMENT.size
    for name, value, flags in elements:
        headers.append(bolt.LEAF_ELEMENT.pack(flags, to_name, len(name), len(value)))
        data += (name, value)
        to_name += len(name) + len(value) - bolt.LEAF_ELEMENT.size
    return _encode_page(number, bolt.LEAF, len(elements), b"".join(headers + data))


def _encode_branch(number: int, elements: list[tuple[bytes, int]]) -> bytes:
    headers, names = [], []
    to_name = len(elements) * bolt.BRANCH_ELEMENT.size
    for name, page in elements:
        headers.append(bolt.BRANCH_ELEMENT.pack(to_name, len(name), page))
        names.append(name)
        to_name += len(name) - bolt.BRANCH_ELEMENT.size
    return _encode_page(number, bolt.BRANCH, len(elements), b"".join(headers + names))


def _encode_meta_page(number: int, pages: int) -> bytes:
    """Make one of the two pages that a database begins with; the higher number counts."""
    meta = bolt.META_PAGE.pack(
        bolt.MAGIC,
        bolt.VERSION,
        PAGE_BYTES,
        0,
        _ROOT_BUCKET_PAGE,
        0,  # the unused sequence number of the bucket with the names
        _FREE_LIST_PAGE,
        pages,
        number,  # of the last transaction
    )
    return _encode_page(number, bolt.META, 0, meta + bolt.checksum_of(meta))
