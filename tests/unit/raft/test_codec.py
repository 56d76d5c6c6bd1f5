"""Raft message encoding: round trips, and rejection of malformed input."""

import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.errors import PeerError
from kvd.raft import codec
from kvd.raft.messages import (
    AppendEntries,
    AppendReceipt,
    AppendResponse,
    ConfigChange,
    ConfigChangeKind,
    Configuration,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    LeadershipTransferRequest,
    Propose,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    SnapshotMeta,
    TimeoutNow,
    VoteResponse,
)
from tests.support.sizes import random_runs

modest = settings(max_examples=60, deadline=None)

ids = st.integers(1, (1 << 64) - 1)
numbers = st.integers(0, (1 << 63) - 1)
flags = st.booleans()
payloads = st.binary(max_size=40)
changes = st.builds(ConfigChange, st.sampled_from(ConfigChangeKind), ids, payloads)


@st.composite
def configurations(draw):
    members = draw(st.lists(ids, unique=True, max_size=6))
    voters = draw(st.integers(0, len(members)))
    return Configuration(frozenset(members[:voters]), frozenset(members[voters:]))


metas = st.builds(SnapshotMeta, numbers, numbers, configurations())


@st.composite
def installs(draw):
    meta = draw(metas)
    term = draw(st.integers(meta.term, (1 << 63) - 1))
    return InstallSnapshot(draw(ids), draw(ids), term, meta)


@st.composite
def appends(draw):
    prev_index = draw(st.integers(0, 1 << 62))
    terms = sorted(draw(st.lists(numbers, min_size=2, max_size=12)))
    entries = tuple(
        Entry(index, term, draw(st.sampled_from(EntryKind)), draw(payloads))
        for index, term in enumerate(terms[1:-1], prev_index + 1)
    )
    return AppendEntries(
        draw(ids), draw(ids), terms[-1], prev_index, terms[0], entries, draw(numbers)
    )


proposals = st.lists(
    st.tuples(st.just(EntryKind.NORMAL), payloads)
    | st.tuples(st.just(EntryKind.CHANGE), changes.map(codec.encode_config_change)),
    min_size=1,
    max_size=5,
).map(tuple)

messages = st.one_of(
    st.builds(
        RequestVote,
        *(ids, ids, numbers, numbers, numbers, flags, flags),
        commit=numbers,
        commit_term=numbers,
    ),
    st.builds(
        VoteResponse,
        *(ids, ids, numbers, flags, flags),
        commit=numbers,
        commit_term=numbers,
    ),
    appends(),
    st.builds(AppendResponse, ids, ids, numbers, numbers, flags, numbers, numbers),
    st.builds(Heartbeat, ids, ids, numbers, numbers, numbers, established=numbers),
    st.builds(
        HeartbeatResponse,
        *(ids, ids, numbers, numbers),
        settled=numbers,
        writable=flags,
    ),
    installs(),
    st.builds(TimeoutNow, ids, ids, numbers),
    st.builds(Propose, ids, ids, numbers, proposals, st.just(False)),
    st.builds(Propose, ids, ids, numbers.filter(bool), proposals, st.just(True)),
    st.builds(AppendReceipt, ids, ids, numbers, numbers),
    st.builds(ReadIndexRequest, ids, ids, numbers, numbers),
    st.builds(ReadIndexResponse, ids, ids, numbers, numbers, numbers),
    st.builds(LeadershipTransferRequest, ids, ids, numbers, ids),
)


@modest
@given(messages)
def test_every_message_round_trips(message):
    encoded = codec.encode_message(message)
    decoded = codec.decode_message(encoded)
    assert decoded == message
    assert type(decoded) is type(message)
    # Decoding a memoryview yields plain bytes, with no references to the buffer.
    viewed = codec.decode_message(memoryview(bytearray(encoded)))
    assert repr(viewed) == repr(decoded)


def test_out_of_range_term_or_index_is_rejected():
    for wrong in (Heartbeat(1, 2, 1 << 63, 0, 0), Heartbeat(1, 2, 3, 1 << 63, 0)):
        with pytest.raises(PeerError, match="out of range"):
            codec.decode_message(codec.encode_message(wrong))


def test_snapshot_with_a_higher_term_than_the_leader_is_rejected():
    # Persisting such a snapshot would prevent the member from restarting.
    meta = SnapshotMeta(9, 8, Configuration(frozenset((1, 2))))
    check_round_trip_or_peer_error(codec.encode_message(InstallSnapshot(1, 2, 8, meta)))
    with pytest.raises(PeerError, match="higher than the leader's term"):
        codec.decode_message(codec.encode_message(InstallSnapshot(1, 2, 7, meta)))


@modest
@given(messages, st.data())
def test_truncated_or_padded_message_is_rejected(message, data):
    encoded = codec.encode_message(message)
    cut = data.draw(st.integers(0, len(encoded) - 1))
    for wrong in (encoded[:cut], encoded + b"\0"):
        with pytest.raises(PeerError):
            codec.decode_message(wrong)


@settings(max_examples=random_runs(150), deadline=None)
@given(messages, st.data())
def test_message_with_a_corrupt_byte_decodes_or_raises_peer_error(message, data):
    encoded = bytearray(codec.encode_message(message))
    at = data.draw(st.integers(0, len(encoded) - 1))
    encoded[at] = data.draw(st.integers(0, 255))
    check_round_trip_or_peer_error(bytes(encoded))


@settings(max_examples=150, deadline=None)
@given(st.binary(max_size=80), st.integers(0, 14))
def test_random_bytes_decode_or_raise_peer_error(noise, number):
    check_round_trip_or_peer_error(noise)
    check_round_trip_or_peer_error(struct.pack(">BBQQQ", 1, number, 1, 2, 3) + noise)


def check_round_trip_or_peer_error(data):
    try:
        message = codec.decode_message(data)
    except PeerError:
        return
    assert codec.encode_message(message) == data


@modest
@given(st.binary(max_size=60))
def test_config_and_snapshot_metadata_decoders_raise_only_peer_error_on_random_bytes(
    noise,
):
    for decode, encode in (
        (codec.decode_config_change, codec.encode_config_change),
        (codec.decode_snapshot_meta, codec.encode_snapshot_meta),
        (codec.decode_configuration, codec.encode_configuration),
    ):
        for data in (noise, b"\1" + noise, b"\1\0\1\0\1" + noise):
            try:
                value = decode(data)
            except PeerError:
                continue
            assert decode(encode(value)) == value


@modest
@given(changes, configurations(), metas)
def test_config_changes_configurations_and_snapshot_metadata_survive_encoding(
    change, configuration, meta
):
    assert codec.decode_config_change(codec.encode_config_change(change)) == change
    encoded = codec.encode_configuration(configuration)
    assert codec.decode_configuration(encoded) == configuration
    assert codec.decode_snapshot_meta(codec.encode_snapshot_meta(meta)) == meta


def test_decoded_entry_kinds_are_enum_members_and_not_plain_integers():
    # The log compares entry kinds by identity.
    for kind in EntryKind:
        entry = Entry(1, 1, kind, b"")
        message = AppendEntries(1, 2, 3, 0, 0, (entry,), 0)
        decoded = codec.decode_message(codec.encode_message(message))
        assert decoded.entries[0].kind is entry.kind


def encoded_append(entries, *, prev_term=1, term=3):
    return codec.encode_message(AppendEntries(1, 2, term, 0, prev_term, entries, 0))


def test_append_with_out_of_order_terms_is_rejected():
    normal = EntryKind.NORMAL
    for wrong in (
        encoded_append((Entry(1, 3, normal, b""), Entry(2, 2, normal, b""))),
        encoded_append((Entry(1, 0, normal, b""),)),
        encoded_append((Entry(1, 4, normal, b""),)),
        encoded_append((Entry(1, 0, normal, b""), Entry(2, 1, normal, b""))),
        encoded_append((Entry(1, 3, normal, b""), Entry(2, 4, normal, b""))),
        encoded_append((), prev_term=4),
    ):
        with pytest.raises(PeerError):
            codec.decode_message(wrong)


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("view", [bytes, memoryview])
def test_fast_codec_for_single_entry_appends_matches_the_general_codec(count, view):
    entries = tuple(Entry(1 + n, 2, EntryKind.CHANGE, b"abc") for n in range(count))
    header = struct.pack(">BBQQQQQQI", 1, 3, 1, 2, 3, 0, 1, 0, count)
    header += struct.pack(">Q", 2) * count + struct.pack(">I", 3) * count
    whole = header + b"\1" * count + b"abc" * count
    assert encoded_append(entries) == whole
    decoded = codec.decode_message(view(whole)).entries
    assert decoded == entries
    assert type(decoded[0].data) is bytes
    with pytest.raises(PeerError, match="unknown Raft entry type"):
        codec.decode_message(view(header + b"\3" * count + b"abc" * count))
    with pytest.raises(PeerError, match="entry data is incomplete"):
        codec.decode_message(view(whole[:-1]))


def test_entry_count_larger_than_the_message_is_rejected():
    header = struct.pack(">BBQQQ", 1, 3, 1, 2, 3) + struct.pack(
        ">QQQI", 0, 0, 0, 0xFFFFFFFF
    )
    with pytest.raises(
        PeerError, match="the entry count exceeds the size of the message"
    ):
        codec.decode_message(header + b"\0" * 100)
    header = struct.pack(">BBQQQI", 1, 9, 1, 2, 3, 0xFFFFFFFF)
    with pytest.raises(PeerError):
        codec.decode_message(header + b"\0" * 100)


def test_forwarded_noop_entry_or_malformed_config_change_is_rejected():
    for proposal in ((EntryKind.NOOP, b""), (EntryKind.CHANGE, b"garbage")):
        message = Propose(1, 2, 0, (proposal,))
        with pytest.raises(PeerError):
            codec.decode_message(codec.encode_message(message))


def test_unknown_message_version_is_rejected():
    encoded = bytearray(codec.encode_message(TimeoutNow(1, 2, 3)))
    encoded[0] = 2
    with pytest.raises(PeerError, match="version"):
        codec.decode_message(bytes(encoded))


def test_configuration_with_duplicate_zero_or_unsorted_ids_is_rejected():
    twice = struct.pack(">BHH2Q", 1, 1, 1, 7, 7)
    nobody = struct.pack(">BHH1Q", 1, 1, 0, 0)
    disorder = struct.pack(">BHH2Q", 1, 2, 0, 8, 7)
    for wrong in (twice, nobody, disorder):
        with pytest.raises(PeerError):
            codec.decode_configuration(wrong)
