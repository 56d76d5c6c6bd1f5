"""A bbolt database reader that is independent of kvd's writer."""

import struct

PAGE = 4096


def fnv(data: bytes) -> int:
    checksum = 14695981039346656037
    for byte in data:
        checksum = (checksum ^ byte) * 1099511628211 % 2**64
    return checksum


class BoltReader:
    """
    Reads a whole database, and checks it as bbolt does.

    :ivar buckets: the items of each bucket, by bucket name.
    """

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._seen: set[int] = set()
        assert len(data) % PAGE == 0
        metas = [self._meta(number) for number in (0, 1)]
        assert [meta[-1] for meta in metas] == [0, 1], "transactions"
        root, free, pages, _ = metas[1]
        assert pages * PAGE == len(data)
        assert self._page_header(free)[:2] == (0x10, 0)
        self.buckets = {}
        for name, value, flags in self._items(root):
            assert flags == 1
            top, _ = struct.unpack("<QQ", value)
            items = [(key, item) for key, item, flags in self._items(top) if not flags]
            assert items == sorted(items)
            self.buckets[name] = dict(items)
            assert len(self.buckets[name]) == len(items)
        assert list(self.buckets) == sorted(self.buckets)
        assert self._seen == set(range(pages)), "a page is unreachable"

    def _meta(self, number: int) -> tuple[int, ...]:
        assert self._page_header(number)[0] == 4
        meta = self._data[number * PAGE + 16 :][:64]
        magic, version, size, _, root, _, free, pages, transaction, checksum = (
            struct.unpack("<IIIIQQQQQQ", meta)
        )
        assert (magic, version, size) == (0xED0CDAED, 2, PAGE)
        assert checksum == fnv(meta[:56])
        return root, free, pages, transaction

    def _page_header(self, number: int) -> tuple[int, int]:
        own, flags, count, more = struct.unpack_from("<QHHI", self._data, number * PAGE)
        assert own == number
        pages = set(range(number, number + more + 1))
        assert not pages & self._seen, "a page has two parents"
        self._seen |= pages
        return flags, count

    def _items(self, number: int):
        flags, count = self._page_header(number)
        begin = number * PAGE + 16
        if flags == 1:
            for at in range(begin, begin + 16 * count, 16):
                to_name, size, page = struct.unpack_from("<IIQ", self._data, at)
                below = list(self._items(page))
                assert self._data[at + to_name :][:size] == below[0][0]
                yield from below
            return
        assert flags == 2
        for at in range(begin, begin + 16 * count, 16):
            kind, to_name, size, value = struct.unpack_from("<IIII", self._data, at)
            name = at + to_name
            end = name + size
            yield self._data[name:end], self._data[end : end + value], kind
