"""The encoding of WAL segment headers and records."""

import struct
from zlib import crc32

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.errors import InvariantViolated
from kvd.raft.messages import Entry, EntryKind, HardState
from kvd.replica.storage import records
from kvd.replica.storage.records import (
    RECORD_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    CorruptDataError,
    RaftStateRecord,
    RecordHeader,
    RecordType,
    SegmentHeader,
    SnapshotReference,
    decode_record_body,
    decode_record_header,
    decode_segment_header,
    encode_record,
    encode_record_body,
    encode_segment_header,
)
from tests.unit.replica.storage.fakes import as_version_1, entries, entry, state

U64 = st.integers(0, 2**64 - 1)
U32 = st.integers(0, 2**32 - 1)
HARD_STATES = st.builds(HardState, term=U64, vote=U64, commit=U64)


@st.composite
def saves(draw):
    first = draw(st.integers(1, 2**62))
    made = tuple(
        Entry(first + offset, draw(U64), draw(st.sampled_from(EntryKind)), data)
        for offset, data in enumerate(
            draw(st.lists(st.binary(max_size=40), max_size=6))
        )
    )
    mark = st.builds(SnapshotReference, U64, U64, st.booleans())
    return RaftStateRecord(draw(st.none() | HARD_STATES), made, draw(st.none() | mark))


@given(save=saves())
def test_wal_record_with_entries_and_hard_state_round_trips(save):
    found = decode_record_body(encode_record_body(save))
    assert found == save
    assert all(type(item.kind) is EntryKind for item in found.entries)


@given(save=saves(), data=st.data())
def test_wal_record_with_missing_or_extra_bytes_is_rejected(save, data):
    body = encode_record_body(save)
    cut = data.draw(st.integers(0, len(body) - 1))
    with pytest.raises(CorruptDataError):
        decode_record_body(body[:cut])
    with pytest.raises(CorruptDataError):
        decode_record_body(body + b"x")


@given(body=st.binary(max_size=120))
def test_random_bytes_decode_to_a_wal_record_or_are_rejected(body):
    try:
        save = decode_record_body(body)
    except CorruptDataError:
        return
    assert decode_record_body(encode_record_body(save)) == save


def test_unknown_entry_kind_is_rejected():
    body = bytearray(encode_record_body(RaftStateRecord(None, (entry(1),), None)))
    body[1 + 12 + 8] = 9
    with pytest.raises(CorruptDataError):
        decode_record_body(bytes(body))


def test_entry_count_beyond_the_record_body_is_rejected():
    with pytest.raises(CorruptDataError):
        decode_record_body(b"\0" + struct.pack("<QI", 1, 2**32 - 1))


def test_entries_with_a_gap_in_their_indexes_are_not_written():
    with pytest.raises(InvariantViolated):
        encode_record_body(RaftStateRecord(None, (entry(1), entry(3)), None))


HEADERS = st.builds(
    SegmentHeader,
    member_id=U64,
    cluster_id=U64,
    sequence=U64,
    first_index=U64,
    last_term=U64,
    hard_state=HARD_STATES,
    previous=U32,
    random=st.binary(min_size=4, max_size=4),
)


@given(header=HEADERS, at=st.integers(0, SEGMENT_HEADER_BYTES - 1))
def test_segment_header_round_trips_and_detects_corruption(header, at):
    data, crc = encode_segment_header(header)
    assert len(data) == SEGMENT_HEADER_BYTES == header.size == 88
    assert decode_segment_header(data) == (header, crc)
    bad = bytearray(data)
    bad[at] ^= 0x40
    with pytest.raises(CorruptDataError):
        decode_segment_header(bytes(bad))
    with pytest.raises(CorruptDataError):
        decode_segment_header(data[:at])


@given(
    salt=U32,
    position=U64,
    previous=U32,
    body=st.binary(max_size=50),
    at=st.integers(0, RECORD_HEADER_BYTES - 1),
    bit=st.integers(0, 7),
)
def test_record_header_round_trips_and_detects_corruption(
    salt, position, previous, body, at, bit
):
    data, crc = encode_record(
        salt=salt,
        position=position,
        type_=RecordType.SAVE,
        previous=previous,
        body=body,
    )
    assert data[RECORD_HEADER_BYTES:] == body
    head = data[:RECORD_HEADER_BYTES]
    assert decode_record_header(head, salt) == RecordHeader(
        position, len(body), RecordType.SAVE, previous, crc32(body), crc
    )
    assert decode_record_header(head, salt ^ 1) is None
    assert decode_record_header(head[:at], salt) is None
    bad = bytearray(head)
    bad[at] ^= 1 << bit
    assert decode_record_header(bytes(bad), salt) is None


def test_reserved_record_header_bytes_must_be_zero():
    head = struct.pack("<IQIB3sII", 5, 0, 0, 1, b"\0\1\0", 0, 0)
    assert decode_record_header(head + struct.pack("<I", crc32(head)), 5) is None


@pytest.mark.source_only("patches compiled code")
def test_oversized_record_body_is_rejected(monkeypatch):
    monkeypatch.setattr(records, "BODY_BYTES_MAX", 10)
    with pytest.raises(InvariantViolated):
        encode_record(
            salt=0, position=0, type_=RecordType.SAVE, previous=0, body=b"x" * 11
        )


@given(header=HEADERS)
def test_version_1_segment_header_without_random_bytes_can_still_be_decoded(header):
    data = as_version_1(encode_segment_header(header)[0])
    assert len(data) == 84
    found, crc = decode_segment_header(data + b"rest")
    assert found == attrs.evolve(header, random=b"")
    assert found.size == 84
    assert crc == crc32(data[:80])
    with pytest.raises(CorruptDataError):
        decode_segment_header(data[:83])


def test_wal_segment_header_cannot_be_encoded_without_its_random_bytes():
    header = SegmentHeader(1, 2, 3, 4, 5, state(), 6, b"")
    with pytest.raises(InvariantViolated):
        encode_segment_header(header)


def test_wal_encoding_has_the_documented_byte_layout():
    """Changing these bytes requires a new format version and a documentation update."""
    header = SegmentHeader(
        member_id=1,
        cluster_id=2,
        sequence=3,
        first_index=4,
        last_term=5,
        hard_state=state(6, 7, 8),
        previous=9,
        random=b"\1\2\3\4",
    )
    data, crc = encode_segment_header(header)
    assert data.hex() == (
        "896b76646c6f670a"  # magic
        "02000000"  # version
        "0100000000000000"
        "0200000000000000"  # member, cluster
        "0300000000000000"
        "0400000000000000"  # sequence, first index
        "0500000000000000"  # last term
        "0600000000000000"
        "0700000000000000"
        "0800000000000000"  # hard state
        "09000000"  # previous
        "01020304" + crc.to_bytes(4, "little").hex()  # random
    )
    body = encode_record_body(
        RaftStateRecord(
            state(1, 2, 3),
            entries(4, 5, term=6)[:1],
            SnapshotReference(7, 8, resets=True),
        )
    )
    assert body.hex() == (
        "07"  # hard state, mark, resets
        "0100000000000000"
        "0200000000000000"
        "0300000000000000"
        "0700000000000000"
        "0800000000000000"  # mark
        "0400000000000000"
        "01000000"  # first index, count
        "0600000000000000"
        "00"
        "11000000" + b"entry 4 of term 6".hex()  # term, kind, length
    )
    record, crc = encode_record(
        salt=1, position=2, type_=RecordType.SEAL, previous=3, body=b"\x01"
    )
    assert record.hex() == (
        "01000000"
        "0200000000000000"
        "01000000"
        "02"
        "000000"
        "03000000"
        "1bdf05a5" + crc.to_bytes(4, "little").hex() + "01"  # CRC-32 of the body
    )
