"""The encodings of the request envelope and of snapshot frames."""

import struct
from contextlib import suppress
from zlib import crc32

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.errors import InvariantViolated, RequestError, StorageError
from kvd.raft.messages import ConfigChange, ConfigChangeKind, Entry, EntryKind
from kvd.replica.apply.request import (
    NO_REQUEST,
    EntryRequest,
    RequestId,
    add_request_id_to_change,
    decode_request,
    encode_request,
    peek_request_id,
    select_requests,
    split_request_id_from_change,
)
from kvd.replica.apply.sections import DATA_MAX, SectionReader, encode_sections
from kvd.store.state_machine import SnapshotSection

unsigned = st.integers(min_value=0, max_value=2**64 - 1)


@given(
    st.text(st.characters(max_codepoint=127), max_size=255),
    unsigned,
    unsigned,
    st.integers(min_value=-(2**63), max_value=2**63 - 1),
    st.binary(max_size=50),
)
@settings(max_examples=60, deadline=None)
def test_request_envelope_round_trips(name, member, sequence, now, body):
    request = EntryRequest(name, RequestId(member, sequence), now, body)
    data = encode_request(request)
    assert decode_request(data) == request
    assert peek_request_id(data) == request.request_id


@given(st.binary(max_size=60))
@settings(max_examples=100, deadline=None)
def test_decoding_random_bytes_as_a_request_raises_no_unexpected_exception(data):
    for decode in (decode_request, peek_request_id):
        with suppress(RequestError):
            decode(data)


def test_request_envelope_with_a_bad_version_or_state_machine_name_is_rejected():
    good = encode_request(EntryRequest("v2", RequestId(1, 2), 3, b""))
    bad = [b"\x02" + good[1:], good[:-1], good[:10], good[:-1] + b"\xff", b""]
    for data in bad:
        with pytest.raises(RequestError):
            decode_request(data)
    for data in (bad[0], bad[2], b""):
        with pytest.raises(RequestError):
            peek_request_id(data)


def sections(*parts: tuple[str, int, list[bytes]]) -> bytes:
    made = [
        SnapshotSection(name, version, iter(chunks)) for name, version, chunks in parts
    ]
    return b"".join(encode_sections(applied_index=7, sections=made))


def read(chunks: list[bytes]) -> tuple[int, list[tuple[str, int, bytes]]]:
    reader = SectionReader(chunks)
    found = [(s.name, s.version, b"".join(s.chunks)) for s in reader.sections()]
    return reader.applied_index, found


EXAMPLE = sections(("v2", 1, [b"a" * 100, b"b"]), ("cluster", 65_535, []))


@given(st.integers(1, 40))
@settings(max_examples=30, deadline=None)
def test_snapshot_decoding_ignores_chunk_boundaries(size):
    chunks = [EXAMPLE[at : at + size] for at in range(0, len(EXAMPLE), size)]
    found = [("v2", 1, b"a" * 100 + b"b"), ("cluster", 65_535, b"")]
    assert read(chunks) == (7, found)


def test_snapshot_frames_are_at_most_64_kib_and_generated_lazily():
    made = []

    def chunks():
        for n in range(3):
            made.append(n)
            yield bytes(DATA_MAX + 1)

    frames = encode_sections(
        applied_index=0, sections=[SnapshotSection("v2", 1, chunks())]
    )
    assert made == []
    sizes = [len(frame) for frame in frames]
    assert max(sizes) <= 64 << 10
    assert made == [0, 1, 2]


def test_truncated_or_extended_snapshot_is_rejected():
    for size in range(len(EXAMPLE)):
        with pytest.raises(StorageError):
            read([EXAMPLE[:size]])
    with pytest.raises(StorageError, match="unexpected data after"):
        read([EXAMPLE + b"x"])
    with pytest.raises(StorageError, match="unexpected data after"):
        read([EXAMPLE, b"", b"x"])


def test_every_flipped_bit_in_a_snapshot_is_detected():
    for at in range(len(EXAMPLE)):
        for bit in (1, 128):
            bad = bytearray(EXAMPLE)
            bad[at] ^= bit
            with pytest.raises(StorageError):
                read([bytes(bad)])


def frames_of(data: bytes) -> list[bytes]:
    found = []
    while data:
        size = 9 + struct.unpack_from(">BI", data)[1]
        found.append(data[:size])
        data = data[size:]
    return found


def test_swapped_missing_or_repeated_snapshot_frames_are_detected():
    frames = frames_of(EXAMPLE)
    for n in range(len(frames) - 1):
        for bad in (
            frames[:n] + frames[n + 1 :],
            frames[: n + 1] + frames[n:],
            [*frames[:n], frames[n + 1], frames[n], *frames[n + 2 :]],
        ):
            with pytest.raises(StorageError):
                read(bad)


def stream(*frames: tuple[int, bytes]) -> list[bytes]:
    """Encode arbitrary frames with valid CRCs."""
    crc, out = 0, []
    for kind, payload in frames:
        head = struct.pack(">BI", kind, len(payload))
        crc = crc32(payload, crc32(head, crc))
        out.append(head + payload + struct.pack(">I", crc))
    return out


HEAD = (1, b"kvd-snap" + struct.pack(">HQ", 1, 7))
BEGIN = (2, struct.pack(">H", 1) + b"v2")
END = (4, struct.pack(">Q", 0))


@pytest.mark.parametrize(
    "frames",
    [
        [BEGIN],
        [(1, b"short")],
        [(1, b"kvd-snip" + struct.pack(">HQ", 1, 7))],
        [(1, b"kvd-snap" + struct.pack(">HQ", 2, 7))],
        [HEAD, (2, b"\0\1"), END, (5, struct.pack(">I", 1))],
        [HEAD, (2, b"x"), END, (5, struct.pack(">I", 1))],
        [HEAD, (2, b"\0\1\xff"), END, (5, struct.pack(">I", 1))],
        [HEAD, BEGIN, END, (5, struct.pack(">I", 2))],
        [HEAD, BEGIN, (3, b"x"), END, (5, struct.pack(">I", 1))],
        [HEAD, BEGIN, BEGIN, END, (5, struct.pack(">I", 1))],
        [HEAD, END],
        [HEAD, (3, bytes(70_000))],
    ],
)
def test_malformed_snapshot_frames_are_rejected(frames):
    with pytest.raises(StorageError):
        read(stream(*frames))


def test_snapshot_reader_raises_if_a_state_machine_leaves_its_data_partly_unread():
    reader = SectionReader([EXAMPLE])
    with pytest.raises(StorageError, match="unexpected trailing data"):
        list(reader.sections())


def test_membership_change_round_trips_with_its_request_id():
    change = ConfigChange(ConfigChangeKind.REMOVE, 9, b"record")
    request_id = NO_REQUEST._replace(member_id=1, sequence=2)
    assert split_request_id_from_change(
        add_request_id_to_change(change, request_id)
    ) == (request_id, change)
    with pytest.raises(InvariantViolated):
        split_request_id_from_change(change)


def test_raft_entries_can_be_filtered_by_state_machine_and_request_type():
    def entry(index, machine, body, kind=EntryKind.NORMAL):
        data = encode_request(EntryRequest(machine, RequestId(1, index), 0, body))
        return Entry(index, 1, kind, data)

    entries = [
        entry(1, "v3", b"a1"),
        entry(2, "v3", b"c2"),
        entry(3, "v2", b"a3"),
        entry(4, "v3a", b"a4"),
        entry(5, "v3", b"a5", EntryKind.CHANGE),
        Entry(6, 1, EntryKind.NOOP, b""),
        entry(7, "v3", b"b7"),
    ]
    assert select_requests(entries, "v3", b"ab") == [(1, b"a1"), (7, b"b7")]
