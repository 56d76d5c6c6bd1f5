"""
Reads WAL segments record by record, and tells torn writes from corruption.

A record is written only after the previous one was fsynced, so a power failure can
affect only the last record (``docs/design/disk-format.rst``, The tail rule). The last
segment is truncated only if nothing follows the invalid record and it looks torn
(:mod:`kvd.replica.storage.tail`). Anything else is corruption. Zeros up to the end of
the file are preallocated space.
"""

from collections.abc import Iterator, Sequence
from typing import Final

import attrs
from zlib_ng.zlib_ng import crc32

from kvd.base.atomic_file import TEMPORARY
from kvd.base.disk import ReadableDisk, lacks_descriptors
from kvd.errors import CorruptionError, StorageError
from kvd.raft.messages import HardState
from kvd.replica.storage.data_dir import Identity, storage_error_from
from kvd.replica.storage.records import (
    EMPTY_SAVE_BYTES,
    RANDOM_BYTES,
    RECORD_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    CorruptDataError,
    RaftStateRecord,
    RecordHeader,
    RecordType,
    SegmentHeader,
    decode_record_body,
    decode_record_header,
    decode_segment_header,
    encode_segment_salt,
    recover_segment_salt,
    resembles_record_header,
)
from kvd.replica.storage.tail import (
    SECTOR_BYTES,
    is_torn_by_zeroed_sector,
    repair_flipped_bit,
    zeroed_sectors,
)

WAL_SUFFIX = ".wal"
# Names other than segments that are allowed in the WAL directory. They include
# lost+found, because the directory may be the root of a file system.
SET_ASIDE: Final = "set-aside"
IGNORED_NAMES = frozenset({"lock", "lost+found", SET_ASIDE})
_WINDOW_BYTES = 1 << 20
_SALT_SEARCH_BYTES: Final = 16 << 20
# The largest WAL record in which salvage tries to correct a single flipped bit. The
# limit keeps wrong corrections rare: at this size, 1 in 8,192 random corruptions has
# the same CRC error as a single flipped bit.
_REPAIR_BYTES_MAX: Final = 64 << 10
_CORRUPT_TAIL: Final = "the last record is corrupt; this is not a torn write"
# The CRC-32 of any data followed by its own CRC is this constant. An intact WAL record
# header therefore always has this CRC.
_CRC_RESIDUE: Final = 0x2144DF1C


@attrs.define
class Segment:
    """
    One segment file of the WAL.

    :ivar max_index: the highest entry index that was ever written to the segment.
    :ivar size: the size of the file in bytes, once it is sealed in an open WAL.
    """

    sequence: int
    first_index: int
    path: str
    max_index: int = 0
    size: int = 0


def segment_name(sequence: int, first_index: int) -> str:
    return f"{sequence:016x}-{first_index:016x}{WAL_SUFFIX}"


def list_segments(directory: str, names: Sequence[str]) -> list[Segment]:
    """
    List the WAL segments in order, without reading them.

    :param names: the sorted file names in the WAL directory.
    :raises StorageError: a file is unknown.
    """
    segments: list[Segment] = []
    for name in names:
        if name in IGNORED_NAMES or name.endswith(TEMPORARY):
            continue
        path = f"{directory}/{name}"
        try:
            sequence, first_index = int(name[:16], 16), int(name[17:33], 16)
        except ValueError:
            sequence = first_index = -1
        if sequence < 0 or name != segment_name(sequence, first_index):
            raise StorageError(
                "unexpected file in the WAL directory; move it elsewhere", path=path
            )
        segments.append(Segment(sequence, first_index, path))
    return segments


class BufferedFile:
    """
    Reads a file through a 1 MiB buffer. Errors include the path and offset.

    :param may_shrink: a running member may truncate the file, so a short read is not
        corruption.
    """

    def __init__(
        self, disk: ReadableDisk, path: str, *, may_shrink: bool = False
    ) -> None:
        self._disk = disk
        self._may_shrink = may_shrink
        self.path = path
        self._start = 0
        self._data = b""
        try:
            self.size = disk.size(path)
        except OSError as error:
            raise storage_error_from(error, path) from error

    def read_at(self, offset: int, size: int) -> bytes:
        """Read ``size`` bytes at ``offset``, or fewer at the end of the file."""
        at = offset - self._start
        if at >= 0 and at + size <= len(self._data):
            return self._data[at : at + size]
        size = max(0, min(size, self.size - offset))
        if at < 0 or at + size > len(self._data):
            wanted = max(size, min(_WINDOW_BYTES, self.size - offset))
            self._data = self._read(offset, wanted)
            self._start, at = offset, 0
        return self._data[at : at + size]

    def read_buffered(self, offset: int) -> bytes:
        """
        Return file data from ``offset``: the rest of the buffer, or else a new read.

        Unlike :meth:`read_at`, this never reads buffered bytes from the disk again. A
        running member writes into preallocated space, so a second read could return
        different data.
        """
        at = offset - self._start
        if 0 <= at < len(self._data):
            return self._data[at:]
        return self.read_at(offset, _WINDOW_BYTES)

    def _read(self, offset: int, size: int) -> bytes:
        try:
            data = self._disk.read(self.path, offset, size)
        except OSError as error:
            if lacks_descriptors(error):
                raise storage_error_from(error, self.path) from error
            why = error.strerror or str(error)
            raise StorageError(why, path=self.path, offset=offset) from error
        if len(data) != size:
            if not self._may_shrink:
                raise CorruptionError(
                    "the file is truncated", path=self.path, offset=offset
                )
            self.size = offset + len(data)
        return data

    def corruption_error(self, problem: str, offset: int) -> CorruptionError:
        return CorruptionError(problem, path=self.path, offset=offset)


def has_only_zeros_from(window: BufferedFile, offset: int) -> bool:
    """Return whether the file contains only zeros from ``offset`` to its end."""
    while offset < window.size:
        chunk = window.read_buffered(offset)
        if chunk.count(0) != len(chunk):
            return False
        offset += len(chunk)
    return True


def find_record(window: BufferedFile, offset: int, *, salt: int, chain: int) -> int:
    """
    Return the offset of the next valid WAL record header from ``offset`` on, or -1.

    A client's value may contain a copy of a record header. Such a copy is recognized
    and skipped because the position stored in it differs from its actual offset. A
    header that stores the CRC of the last valid record is accepted at any offset, since
    no client could have copied it.

    :param chain: the CRC of the last valid record.
    """
    mark = encode_segment_salt(salt)
    overlap = RECORD_HEADER_BYTES - 1
    while offset < window.size:
        chunk = window.read_at(offset, _WINDOW_BYTES)
        at = chunk.find(mark)
        while at >= 0:
            header_bytes = window.read_at(offset + at, RECORD_HEADER_BYTES)
            header = decode_record_header(header_bytes, salt)
            if header is not None and (
                header.position == offset + at or header.previous == chain
            ):
                return offset + at
            at = chunk.find(mark, at + 1)
        if offset + len(chunk) == window.size:
            break
        offset += len(chunk) - overlap
    return -1


class SegmentReader:
    """
    Reads and validates the records of one WAL segment.

    :ivar end: the offset after the last valid record. Only unused space or a torn
        record can follow.
    :ivar torn: whether a torn record follows the last valid one.
    :ivar chain: the CRC of the last valid record.
    :ivar repaired: the offsets of the records in which a bit was corrected.
    :ivar sealed: whether the segment ends with a seal record, so that another follows.
    """

    def __init__(
        self,
        disk: ReadableDisk,
        segment: Segment,
        identity: Identity,
        *,
        may_shrink: bool = False,
        salvage: bool = False,
    ) -> None:
        """
        Open a WAL segment and validate its header.

        :param may_shrink: see :class:`BufferedFile`.
        :param salvage: read the records even if the segment's header is corrupt, and
            correct single flipped bits in them.
        """
        self.window = BufferedFile(disk, segment.path, may_shrink=may_shrink)
        try:
            start = self.window.read_at(0, SEGMENT_HEADER_BYTES)
            self.header, self.salt = decode_segment_header(start)
        except CorruptDataError as error:
            salt = (
                recover_segment_salt(self.window.read_at(0, _SALT_SEARCH_BYTES))
                if salvage
                else -1
            )
            if salt < 0:
                raise self.window.corruption_error(str(error), 0) from error
            self.header, self.salt = _reconstruct_header(segment, identity), salt
        header = self.header
        owner = header.cluster_id, header.member_id
        if owner != (identity.cluster_id, identity.member_id):
            raise self.window.corruption_error(
                f"this WAL belongs to member {header.member_id:x} of cluster "
                f"{header.cluster_id:x}",
                0,
            )
        position = header.sequence, header.first_index
        if position != (segment.sequence, segment.first_index):
            raise self.window.corruption_error(
                "the WAL segment's header does not match its file name", 0
            )
        self.end = header.size
        self.chain = self.salt
        self.torn = False
        self._salvage = salvage
        self.repaired: list[int] = []
        self.sealed = False

    def read_records(
        self, *, last: bool
    ) -> Iterator[tuple[int, RaftStateRecord | CorruptionError]]:
        """
        Yield each decoded WAL record with its offset, advancing :attr:`end`.

        A corrupt record is yielded as an error, and reading resumes at the next valid
        header. The caller decides whether the skipped data is needed.

        :param last: whether this is the last segment, whose end may be torn.
        """
        while self.end < self.window.size:
            offset = self.end
            header = self._next_header(offset)
            body = None if header is None else self._read_valid_body(offset, header)
            if header is None or body is None:
                corruption = self._corruption_at(offset, header, last=last)
                if corruption is not None:
                    yield offset, corruption
                    if self._skip_corrupt_record(offset, header):
                        continue
                return
            self.end = offset + RECORD_HEADER_BYTES + header.length
            self.chain = header.crc
            if header.type == RecordType.SEAL:
                self.sealed = True
                if self.end != self.window.size:
                    raise self.window.corruption_error(
                        "unexpected data after the end of the WAL segment", self.end
                    )
            elif header.type == RecordType.SAVE:
                try:
                    yield offset, decode_record_body(body)
                except CorruptDataError as error:
                    raise self.window.corruption_error(str(error), offset) from error
            else:
                raise self.window.corruption_error(
                    f"unknown WAL record type {header.type}", offset
                )
        if not last and not self.sealed:
            raise self.window.corruption_error(
                "the WAL segment's end marker is missing", self.end
            )

    def _corruption_at(
        self, offset: int, header: RecordHeader | None, *, last: bool
    ) -> CorruptionError | None:
        """
        Return the error for an invalid WAL record, or None at the log's normal end.

        A torn write or unused preallocated space counts as a normal end.
        """
        try:
            self.torn = self._check_torn_tail(offset, header, last=last)
        except CorruptionError as corruption:
            return corruption
        return None

    def _skip_corrupt_record(self, offset: int, header: RecordHeader | None) -> bool:
        """
        Seek to the next valid WAL record after a corrupt one; return False if none
        exists.
        """
        after = offset + (1 if header is None else RECORD_HEADER_BYTES + header.length)
        found = find_record(self.window, after, salt=self.salt, chain=self.chain)
        if found < 0:
            return False
        header_bytes = self.window.read_at(found, RECORD_HEADER_BYTES)
        next_record = decode_record_header(header_bytes, self.salt)
        if next_record is None or next_record.position != found:
            return False
        self.end, self.chain = found, next_record.previous
        return True

    def _next_header(self, offset: int) -> RecordHeader | None:
        header_bytes = self.window.read_at(offset, RECORD_HEADER_BYTES)
        if self._salvage:
            header_bytes = self._repair_flipped_bit(header_bytes, _CRC_RESIDUE, offset)
        header = decode_record_header(header_bytes, self.salt)
        if header is not None and (
            header.position != offset or header.previous != self.chain
        ):
            raise self.window.corruption_error(
                "this WAL record does not follow the previous one", offset
            )
        return header

    def _read_valid_body(self, offset: int, header: RecordHeader) -> bytes | None:
        body = self.window.read_at(offset + RECORD_HEADER_BYTES, header.length)
        if self._salvage:
            body = self._repair_flipped_bit(body, header.body_crc, offset)
        whole = len(body) == header.length and crc32(body) == header.body_crc
        return body if whole else None

    def _repair_flipped_bit(self, data: bytes, crc: int, offset: int) -> bytes:
        if crc32(data) == crc or len(data) > _REPAIR_BYTES_MAX:
            return data
        repaired = repair_flipped_bit(data, crc)
        if repaired != data:
            self.repaired.append(offset)
        return repaired

    def _check_torn_tail(
        self, offset: int, header: RecordHeader | None, *, last: bool
    ) -> bool:
        """
        Classify an invalid record as a torn write (True) or unused space (False).

        Raises an error if it is neither, which means that the WAL is corrupt.
        """
        corruption_error = self.window.corruption_error
        if not last:
            raise corruption_error("corrupt record before the end of the WAL", offset)
        if header is not None:
            # A torn write can only be the last record, so check that nothing but zeros
            # follows. Start after the record's body, whose length is known from the
            # valid header.
            end = offset + RECORD_HEADER_BYTES + header.length
            if not has_only_zeros_from(self.window, end):
                raise corruption_error(
                    "corrupt WAL record, followed by more data", offset
                )
            if not _is_torn_body(self.window, offset, header):
                raise corruption_error(_CORRUPT_TAIL, offset)
            return True
        if has_only_zeros_from(self.window, offset):
            return False
        next_record = find_record(
            self.window, offset + 1, salt=self.salt, chain=self.chain
        )
        if next_record >= 0:
            raise corruption_error(
                "corrupt WAL record, followed by another record at offset "
                f"{next_record}",
                offset,
            )
        if not _is_torn_header(self.window, offset, salt=self.salt, chain=self.chain):
            raise corruption_error(_CORRUPT_TAIL, offset)
        return True


def _reconstruct_header(segment: Segment, identity: Identity) -> SegmentHeader:
    return SegmentHeader(
        member_id=identity.member_id,
        cluster_id=identity.cluster_id,
        sequence=segment.sequence,
        first_index=segment.first_index,
        last_term=0,
        hard_state=HardState(),
        previous=0,
        random=bytes(RANDOM_BYTES),
    )


def _is_torn_body(window: BufferedFile, offset: int, header: RecordHeader) -> bool:
    """Return whether the last WAL record's invalid body is due to a torn write."""
    start = offset + RECORD_HEADER_BYTES
    body = window.read_at(start, header.length)
    if len(body) < header.length or header.length == EMPTY_SAVE_BYTES:
        return True
    # Look for disk sectors of the record's body that were never written and so read as
    # zeros. Skip the sector that the body shares with the header: the header is valid,
    # so that sector did reach the disk.
    written = -start % SECTOR_BYTES
    zeroed = [part for part in zeroed_sectors(body, start) if part.start >= written]
    return is_torn_by_zeroed_sector(zeroed, body, header.body_crc)


def _is_torn_header(
    window: BufferedFile, offset: int, *, salt: int, chain: int
) -> bool:
    """Return whether the last WAL record's invalid header is due to a torn write."""
    end = offset + RECORD_HEADER_BYTES
    if has_only_zeros_from(window, end):
        # Only zeros follow the invalid WAL record header. Either the body was never
        # written, or the record was empty, so truncating it loses nothing.
        return True
    sectors = window.read_at(offset, RECORD_HEADER_BYTES + -end % SECTOR_BYTES)
    if not resembles_record_header(sectors, salt=salt, previous=chain):
        # The disk sector of the record header was never written, and still holds zeros
        # or stale data. That is a torn write.
        return True
    zeroed = zeroed_sectors(sectors, offset)
    return is_torn_by_zeroed_sector(zeroed, sectors[:RECORD_HEADER_BYTES], _CRC_RESIDUE)
