"""
Encodes and decodes the WAL's segment headers, record headers and record bodies.

All integers are unsigned and little-endian. ``docs/design/disk-format.rst`` specifies
the format.
"""

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct, error
from typing import Final, NamedTuple

import attrs
from zlib_ng.zlib_ng import crc32

from kvd.base.value_class import ValueClass
from kvd.errors import InvariantViolated, KvdError, invariant
from kvd.raft.messages import Entry, EntryKind, HardState, new_entry

FORMAT_VERSION: Final = 1  # The format version of all data files except WAL segments.
SEGMENT_VERSION: Final = 2
SEGMENT_MAGIC: Final = b"\x89kvdlog\n"

# The WAL segment header. Its fields and their sizes in bytes are magic:8 version:4
# member_id:8 cluster_id:8 sequence:8 first_index:8 last_term:8 term:8 vote:8 commit:8
# previous_crc:4. They are followed by 4 random bytes (except in version 1) and the
# header's own 4-byte CRC.
_SEGMENT: Final = Struct("<8sIQQQQQQQQI")
_VERSION: Final = Struct("<8sI")
_CRC: Final = Struct("<I")
RANDOM_BYTES: Final = 4
SEGMENT_HEADER_BYTES: Final = _SEGMENT.size + RANDOM_BYTES + _CRC.size

# The WAL record header. Its fields and their sizes in bytes are salt:4 position:8
# body_length:4 type:1 zeros:3 previous_crc:4 body_crc:4. They are followed by the
# header's own 4-byte CRC, which the next record stores as previous_crc.
_RECORD: Final = Struct("<IQIB3sII")
_ZEROS: Final = bytes(3)
RECORD_HEADER_BYTES: Final = _RECORD.size + _CRC.size
BODY_BYTES_MAX: Final = (1 << 32) - 1

_HARD_STATE: Final = Struct("<QQQ")
_MARK: Final = Struct("<QQ")
# The header of the entry list in a WAL record: the first index and the entry count.
_ENTRIES: Final = Struct("<QI")
# The header of one entry in a WAL record: term, kind and data length.
_ENTRY: Final = Struct("<QBI")

EMPTY_SAVE_BYTES: Final = 1 + _ENTRIES.size

_HAS_HARD_STATE: Final = 1
_HAS_MARK: Final = 2
_RESETS: Final = 4
_FLAGS: Final = _HAS_HARD_STATE | _HAS_MARK | _RESETS
_KINDS: Final = {int(kind): kind for kind in EntryKind}


class CorruptDataError(KvdError):
    """
    Bytes read from a WAL or snapshot file cannot be decoded.

    The caller converts this to an error that names the file and the offset.
    """


class RecordType(IntEnum):
    """The type of a WAL record."""

    SAVE = 1
    # The last record of a WAL segment. It is written only once the next segment exists.
    SEAL = 2


class SnapshotReference(NamedTuple):
    """
    A reference in the WAL to a durable snapshot.

    :ivar resets: whether the snapshot came from the leader, which makes all earlier
        entries obsolete.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, unused
    term: int
    resets: bool


class RaftStateRecord(ValueClass):
    """
    The content of one WAL write: a snapshot reference, entries and hard state.

    They take effect in that order, and each is optional.

    :ivar next_index: in a record without entries, the index after the last entry of the
        Raft log, or 0 if it is not stated.
    """

    __slots__ = ("hard_state", "entries", "mark", "next_index")

    def __init__(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        mark: SnapshotReference | None,
        next_index: int = 0,
    ) -> None:
        self.next_index: Final = next_index
        self.hard_state: Final = hard_state
        self.entries: Final = entries
        self.mark: Final = mark


EMPTY_SAVE: Final = RaftStateRecord(None, (), None)


@attrs.frozen
class SegmentHeader:
    """
    The header of a WAL segment, which makes it readable without earlier segments.

    :ivar first_index: the index of the segment's first entry, unless that entry
        replaces earlier ones.
    :ivar last_term: the term of the entry before ``first_index``.
    :ivar hard_state: the hard state at the start of the segment.
    :ivar previous: the CRC of the previous segment's last record, or 0 in the first.
    :ivar random: random bytes that keep clients from predicting the header's CRC, which
        salts the records. Empty in version 1.
    """

    member_id: int
    cluster_id: int
    sequence: int
    first_index: int
    last_term: int
    hard_state: HardState
    previous: int
    random: bytes

    @property
    def size(self) -> int:
        """
        The segment header's size in bytes, and so the offset of the first WAL record.
        """
        return _SEGMENT.size + len(self.random) + _CRC.size


class RecordHeader(NamedTuple):
    """A WAL record header whose CRC has been verified."""

    position: int
    length: int
    type: int
    previous: int
    body_crc: int
    crc: int


def encode_segment_header(header: SegmentHeader) -> tuple[bytes, int]:
    """
    Encode a WAL segment header, and return it with its CRC.

    Every record in the segment starts with a copy of that CRC, called the *salt*.
    """
    state = header.hard_state
    header_bytes = _SEGMENT.pack(
        SEGMENT_MAGIC,
        SEGMENT_VERSION,
        header.member_id,
        header.cluster_id,
        header.sequence,
        header.first_index,
        header.last_term,
        state.term,
        state.vote,
        state.commit,
        header.previous,
    )
    invariant(
        len(header.random) == RANDOM_BYTES,
        "the WAL segment header has the wrong number of random bytes",
    )
    header_bytes += header.random
    crc = crc32(header_bytes)
    return header_bytes + _CRC.pack(crc), crc


def decode_segment_header(data: bytes) -> tuple[SegmentHeader, int]:
    """
    Decode a WAL segment header, and return it with its CRC.

    :param data: the first :data:`SEGMENT_HEADER_BYTES` of the file, or the whole file.
    :raises CorruptDataError: the header is corrupt, of a newer format, or not a WAL
        header.
    """
    version = check_magic(data, SEGMENT_MAGIC, "a WAL segment", newest=SEGMENT_VERSION)
    crc_at = _SEGMENT.size + (RANDOM_BYTES if version > 1 else 0)
    if len(data) < crc_at + _CRC.size:
        raise CorruptDataError("the WAL segment header is truncated")
    crc = crc32(data[:crc_at])
    if crc != _CRC.unpack_from(data, crc_at)[0]:
        raise CorruptDataError("checksum mismatch in the WAL segment header")
    *identity, term, vote, commit, previous = _SEGMENT.unpack_from(data)[2:]
    hard_state = HardState(term, vote, commit)
    random = data[_SEGMENT.size : crc_at]
    # SegmentHeader declares its fields in the same order as they are stored.
    return SegmentHeader(*(*identity, hard_state, previous, random)), crc


def check_magic(
    data: bytes, magic: bytes, what: str, *, newest: int = FORMAT_VERSION
) -> int:
    """
    Check a file's magic bytes, and return its format version.

    :raises CorruptDataError: the magic is wrong, or the version is above ``newest``.
    """
    if len(data) < _VERSION.size:
        raise CorruptDataError(f"the file is too short to be {what}")
    found, version = _VERSION.unpack_from(data)
    if found != magic:
        raise CorruptDataError(f"the file is not {what} written by kvd")
    if not 0 < version <= newest:
        raise CorruptDataError(
            f"unsupported format version {version}; this kvd reads versions up to "
            f"{newest}"
        )
    return int(version)


def encode_record(
    *, salt: int, position: int, type_: RecordType, previous: int, body: bytes
) -> tuple[bytes, int]:
    """
    Encode a WAL record; return its bytes and its header's CRC.

    The next record stores that CRC, which chains the records together.
    """
    invariant(len(body) <= BODY_BYTES_MAX, "a WAL record must be smaller than 4 GiB")
    header_bytes = _RECORD.pack(
        salt, position, len(body), type_, _ZEROS, previous, crc32(body)
    )
    crc = crc32(header_bytes)
    return b"".join((header_bytes, _CRC.pack(crc), body)), crc


def decode_record_header(data: bytes, salt: int) -> RecordHeader | None:
    """
    Decode a WAL record header, or return None if it is invalid.

    It is invalid if its CRC is wrong, or it does not start with ``salt``, the CRC of
    the segment header.
    """
    if len(data) != RECORD_HEADER_BYTES:
        return None
    crc = crc32(data[: _RECORD.size])
    found, position, length, type_, zeros, previous, body_crc = _RECORD.unpack_from(
        data
    )
    if (
        crc != _CRC.unpack_from(data, _RECORD.size)[0]
        or found != salt
        or zeros != _ZEROS
    ):
        return None
    return RecordHeader(position, length, type_, previous, body_crc, crc)


def resembles_record_header(data: bytes, *, salt: int, previous: int) -> bool:
    """
    Return whether a corrupt WAL record header was at least partly written.

    That is the case if either of two fields has its expected value: the segment
    header's CRC (``salt``), or the previous record's CRC (``previous``).
    """
    found_salt, _, _, _, _, found_previous, _ = _RECORD.unpack_from(data)
    return bool(found_salt == salt or found_previous == previous)


def recover_segment_salt(data: bytes) -> int:
    """
    Recover the CRC of a corrupt WAL segment header, or return -1.

    Every record starts with a copy of that CRC (the salt), so this searches ``data``
    for a valid record.
    """
    for offset in range(len(data) - RECORD_HEADER_BYTES + 1):
        salt, position = _RECORD.unpack_from(data, offset)[:2]
        header_bytes = data[offset : offset + RECORD_HEADER_BYTES]
        if position == offset and decode_record_header(header_bytes, salt) is not None:
            return int(salt)
    return -1


def encode_segment_salt(salt: int) -> bytes:
    """Encode the segment header's CRC (the salt), with which each WAL record starts."""
    return _CRC.pack(salt)


def encode_record_body(save: RaftStateRecord) -> bytes:
    """Encode hard state, entries and any snapshot reference as a WAL record's body."""
    hard_state, entries, mark = save.hard_state, save.entries, save.mark
    flags = 0
    parts = [b""]
    if hard_state is not None:
        flags |= _HAS_HARD_STATE
        parts.append(
            _HARD_STATE.pack(hard_state.term, hard_state.vote, hard_state.commit)
        )
    if mark is not None:
        flags |= _HAS_MARK | (_RESETS if mark.resets else 0)
        parts.append(_MARK.pack(mark.index, mark.term))
    parts[0] = flags.to_bytes(1, "big")
    expected = entries[0].index if entries else save.next_index
    parts.append(_ENTRIES.pack(expected, len(entries)))
    pack, payloads = _ENTRY.pack, []
    for index, term, kind, data in entries:
        # This check does not use invariant(), whose call is too slow for a per-entry
        # loop.
        if index != expected:
            raise InvariantViolated(
                "the Raft entries to save do not have consecutive indexes"
            )
        expected += 1
        parts.append(pack(term, kind, len(data)))
        payloads.append(data)
    return b"".join(parts + payloads)


def decode_record_body(body: bytes) -> RaftStateRecord:
    """
    Decode a WAL record's body into hard state, entries and any snapshot reference.

    :raises CorruptDataError: the body is malformed.
    """
    try:
        return _decode_record_body(body)
    except (error, IndexError, KeyError) as reason:
        raise CorruptDataError("cannot decode the body of a WAL record") from reason


def _decode_record_body(body: bytes) -> RaftStateRecord:
    flags = body[0]
    at = 1
    hard_state = mark = None
    if flags & ~_FLAGS:
        raise CorruptDataError(f"a WAL record has unknown flags {flags:#x}")
    if flags & _HAS_HARD_STATE:
        term, vote, commit = _HARD_STATE.unpack_from(body, at)
        hard_state = HardState(term=term, vote=vote, commit=commit)
        at += _HARD_STATE.size
    if flags & _HAS_MARK:
        index, term = _MARK.unpack_from(body, at)
        mark = SnapshotReference(index, term, bool(flags & _RESETS))
        at += _MARK.size
    first, count = _ENTRIES.unpack_from(body, at)
    at += _ENTRIES.size
    data_at = at + count * _ENTRY.size
    if data_at > len(body):
        raise CorruptDataError(
            "a WAL record is too short for the number of entries it declares"
        )
    entries = []
    for offset, (term, kind, length) in enumerate(
        _ENTRY.iter_unpack(memoryview(body)[at:data_at])
    ):
        end = data_at + length
        entries.append(
            new_entry((first + offset, term, _KINDS[kind], body[data_at:end]))
        )
        data_at = end
    if data_at != len(body):
        raise CorruptDataError(
            "the length of a WAL record does not match the entries it contains"
        )
    return RaftStateRecord(hard_state, tuple(entries), mark, 0 if entries else first)
