"""Finds and reads Raft entries in the WAL, for followers that are far behind."""

from bisect import bisect_right
from typing import Final

from zlib_ng.zlib_ng import crc32

from kvd.base.disk import ReadableDisk
from kvd.errors import CorruptionError
from kvd.raft.messages import Entry
from kvd.replica.storage.data_dir import storage_error_from
from kvd.replica.storage.records import (
    RECORD_HEADER_BYTES,
    RaftStateRecord,
    decode_record_body,
    decode_record_header,
)

# An extent accepts no further record beyond these limits. A WAL write may have to wait
# while one extent is read.
EXTENT_BYTES: Final = 1 << 20
EXTENT_ENTRIES: Final = 512


class _Extent:
    """
    Adjacent records of one segment that hold consecutive entries.

    :ivar last: the last of those entries that no later record has overwritten.
    :ivar start: the file offset of the first record.
    :ivar end: the file offset after the last record.
    """

    __slots__ = ("end", "first", "last", "path", "salt", "start")

    def __init__(self, path: str, salt: int, start: int, first: int) -> None:
        self.path = path
        self.salt = salt
        self.start = self.end = start
        self.first = first
        self.last = first - 1


def _first_index(extent: _Extent) -> int:
    return extent.first


class WalIndex:
    """
    A sparse, in-memory index of the records replayed or written since startup.

    The WAL also holds entries that a later leader overwrote. The index omits them.
    """

    def __init__(self) -> None:
        # In ascending order of entry indexes, without overlaps.
        self._extents: list[_Extent] = []

    def add(
        self, record: RaftStateRecord, path: str, salt: int, start: int, end: int
    ) -> None:
        """Index the next record, which lies between two offsets of a segment."""
        extents = self._extents
        if record.mark is not None and record.mark.resets:
            extents.clear()
        if not record.entries:
            return
        first = record.entries[0].index
        if not (extents and _accepts(extents[-1], path, start, first)):
            while extents and extents[-1].first >= first:
                extents.pop()
            if extents:
                extents[-1].last = min(extents[-1].last, first - 1)
            extents.append(_Extent(path, salt, start, first))
        extent = extents[-1]
        extent.last = record.entries[-1].index
        extent.end = end

    def remove_segment(self, path: str) -> None:
        """Forget the entries of a deleted segment."""
        self._extents = [extent for extent in self._extents if extent.path != path]

    def size(self, first: int, last: int) -> int:
        """Estimate the bytes that the entries from ``first`` to ``last`` occupy."""
        size = 0
        for extent in self._extents:
            count = max(0, min(last, extent.last) - max(first, extent.first) + 1)
            total = extent.last - extent.first + 1
            size += (extent.end - extent.start) * count // total
        return size

    def read(self, disk: ReadableDisk, first: int, last: int) -> list[Entry]:
        """
        Read the entries from ``first`` to ``last``, or to the end of one extent.

        :returns: no entries if ``first`` is not in the index.
        :raises StorageError: a record is unreadable or corrupt.
        """
        position = bisect_right(self._extents, first, key=_first_index)
        if not position:
            return []
        extent = self._extents[position - 1]
        stop = min(last, extent.last) + 1
        return _read_extent(disk, extent)[first - extent.first : stop - extent.first]


def _accepts(extent: _Extent, path: str, start: int, first: int) -> bool:
    """Return whether a record can be added to an extent."""
    return (
        extent.end == start
        and extent.last + 1 == first
        and extent.path == path
        and start - extent.start < EXTENT_BYTES
        and first - extent.first < EXTENT_ENTRIES
    )


def _read_extent(disk: ReadableDisk, extent: _Extent) -> list[Entry]:
    size = extent.end - extent.start
    try:
        data = disk.read(extent.path, extent.start, size)
    except OSError as error:
        raise storage_error_from(error, extent.path) from error
    entries: list[Entry] = []
    at = 0
    while at < size:
        offset, body_at = extent.start + at, at + RECORD_HEADER_BYTES
        header = decode_record_header(data[at:body_at], extent.salt)
        at = body_at + (0 if header is None else header.length)
        body = data[body_at:at]
        if (
            header is None
            or header.position != offset
            or crc32(body) != header.body_crc
        ):
            raise CorruptionError("corrupt WAL record", path=extent.path, offset=offset)
        entries += decode_record_body(body).entries
    return entries
