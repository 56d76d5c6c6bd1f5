"""
Binary encoding of Raft messages, and of the Raft values that are stored on disk.

Integers are big-endian, and ``name:n`` is a field of n bytes. Values::

    ConfigChange   version:1 kind:1 member:8 context
    Configuration  version:1 voters:2 learners:2, then the IDs, 8 bytes each
    SnapshotMeta   version:1 index:8 term:8 configuration

A message is a header and a body (``docs/design/peer-protocol.rst``)::

    version:1 type:1 to:8 sender:8 term:8

    RequestVote        last_index:8 last_term:8 commit:8 commit_term:8
                       flags:1 (1 pre, 2 transfer)
    VoteResponse       commit:8 commit_term:8 flags:1 (1 granted, 2 pre)
    AppendEntries      prev_index:8 prev_term:8 commit:8 count:4
                       count x term:8, count x length:4, count x kind:1, all data
    AppendResponse     index:8 hint_index:8 hint_term:8 flags:1 (1 rejected)
    Heartbeat          commit:8 round:8 established:8
    HeartbeatResponse  round:8 settled:8 flags:1 (1 writable)
    InstallSnapshot    snapshot meta
    TimeoutNow
    Propose            count:4, count x length:4, count x kind:1, all data,
                       and unless the term is 0, marker:1 (1 first sent, 2 resent)
    ReadIndexRequest   context:8
    ReadIndexResponse  index:8 context:8
    LeadershipTransferRequest
                       target:8
    ConfigChangeRejected
                       reason:1 (zero-based in ConfigChangeRejection), the change
    AppendReceipt      index:8

The decoders raise :class:`PeerError`, and no other exception, for malformed input.
"""

import struct
from collections.abc import Callable
from functools import partial
from itertools import accumulate, pairwise
from typing import Final, cast

from kvd.errors import PeerError
from kvd.raft import messages as m
from kvd.raft.messages import (
    ENTRIES_MAX,
    NO_MEMBER,
    ConfigChange,
    ConfigChangeKind,
    Configuration,
    Entry,
    EntryKind,
    Message,
    SnapshotMeta,
    new_entry,
)

# Positions in every Raft message. Native code indexes a union of named tuples directly,
# but would look up their fields by name.
_TO: Final = 0
_SENDER: Final = 1
_TERM: Final = 2

type Data = bytes | memoryview

_VERSION: Final = 1

_CHANGE: Final = struct.Struct(">BBQ")
_META: Final = struct.Struct(">BQQ")
_CONFIGURATION: Final = struct.Struct(">BHH")

_HEADER: Final = struct.Struct(">BBQQQ")
_REJECTION: Final = struct.Struct(">B")
_APPEND: Final = struct.Struct(">QQQI")
_SINGLE_ENTRY_HEADER: Final = struct.Struct(">QIB")
_COUNT: Final = struct.Struct(">I")

# Ends a Propose that is bound to a term.
_BOUND_MARKER: Final = b"\x01"
# Takes its place in a resent Propose, which the leader must not append twice.
_RESENT_MARKER: Final = b"\x02"

_KINDS: Final = tuple(EntryKind)
_CHANGES: Final = tuple(ConfigChangeKind)
_REJECTIONS: Final = tuple(m.ConfigChangeRejection)
_append: Final = cast("partial[Message]", partial(tuple.__new__, m.AppendEntries))
_kind: Final = _KINDS.__getitem__


# -- Configurations and snapshot metadata ----------------------------------------------


def _unpack(layout: struct.Struct, data: Data, offset: int) -> tuple[int, ...]:
    """Unpack a struct at ``offset``, raising PeerError if the data is truncated."""
    try:
        found: tuple[int, ...] = layout.unpack_from(data, offset)
    except struct.error as error:
        raise PeerError(f"truncated Raft message: only {len(data)} bytes") from error
    return found


def _require_valid(condition: object, problem: str) -> None:
    """Raise PeerError with the message ``problem`` unless ``condition`` is true."""
    if not condition:
        raise PeerError(problem)


def _check_int63(value: int) -> int:
    """
    Return ``value``, a Raft index or term, or raise PeerError if it exceeds 2^63-1.
    """
    if value >> 63:
        raise PeerError(f"Raft index or term is out of range: {value}")
    return value


def encode_config_change(change: ConfigChange) -> bytes:
    """Encode a membership change as the payload of a CHANGE log entry."""
    return _CHANGE.pack(_VERSION, change.kind, change.member_id) + change.context


def decode_config_change(data: bytes) -> ConfigChange:
    """
    Decode a membership change.

    :raises PeerError: if the data is malformed.
    """
    version, kind, member_id = _unpack(_CHANGE, data, 0)
    _require_valid(
        version == _VERSION and kind < len(_CHANGES),
        "unknown version or type of membership change",
    )
    _require_valid(member_id != NO_MEMBER, "membership change has member ID 0")
    return ConfigChange(_CHANGES[kind], member_id, data[_CHANGE.size :])


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode the voter IDs and then the learner IDs, each in ascending order."""
    voters = sorted(configuration.voters)
    learners = sorted(configuration.learners)
    return _CONFIGURATION.pack(_VERSION, len(voters), len(learners)) + struct.pack(
        f">{len(voters) + len(learners)}Q", *voters, *learners
    )


def decode_configuration(data: Data) -> Configuration:
    """
    Decode a Raft configuration (the voter and learner IDs).

    :raises PeerError: if the data is malformed.
    """
    version, voters, learners = _unpack(_CONFIGURATION, data, 0)
    _require_valid(
        version == _VERSION, "unknown version of the Raft configuration format"
    )
    count = voters + learners
    _require_valid(
        len(data) == _CONFIGURATION.size + 8 * count,
        "Raft configuration has the wrong length",
    )
    ids = struct.unpack_from(f">{count}Q", data, _CONFIGURATION.size)
    _require_valid(
        len(set(ids)) == count and NO_MEMBER not in ids,
        "Raft configuration contains a duplicate or zero member ID",
    )
    for group in (ids[:voters], ids[voters:]):
        _require_valid(
            list(group) == sorted(group),
            "member IDs in the Raft configuration are not sorted",
        )
    return Configuration(frozenset(ids[:voters]), frozenset(ids[voters:]))


def encode_snapshot_meta(meta: SnapshotMeta) -> bytes:
    """Encode a snapshot's last index, last term and configuration."""
    return _META.pack(_VERSION, meta.index, meta.term) + encode_configuration(
        meta.configuration
    )


def decode_snapshot_meta(data: Data) -> SnapshotMeta:
    """
    Decode snapshot metadata.

    :raises PeerError: if the data is malformed.
    """
    version, index, term = _unpack(_META, data, 0)
    _require_valid(
        version == _VERSION, "unknown version of the snapshot metadata format"
    )
    configuration = decode_configuration(data[_META.size :])
    return SnapshotMeta(_check_int63(index), _check_int63(term), configuration)


# -- Messages --------------------------------------------------------------------------


def encode_message(message: Message) -> bytes:
    """Encode a Raft message. Entry payloads are copied unchanged."""
    number, body = _ENCODERS[type(message)]
    header = _HEADER.pack(
        _VERSION, number, message[_TO], message[_SENDER], message[_TERM]
    )
    return header + body(message)


def decode_message(data: Data) -> Message:
    """
    Decode a Raft message.

    :param data: may be a memoryview, in which case only entry payloads are copied.
    :raises PeerError: if the data is malformed.
    """
    version, number, to, sender, term = _unpack(_HEADER, data, 0)
    if version != _VERSION:
        raise PeerError(f"unknown Raft message version {version}")
    if not 0 < number <= len(_DECODERS):
        raise PeerError(f"unknown Raft message type {number}")
    message, end = _DECODERS[number - 1](
        to, sender, _check_int63(term), data, _HEADER.size
    )
    if end != len(data):
        raise PeerError(
            f"{len(data) - end} unexpected bytes after the end of a Raft message"
        )
    return message


def _encode_append(message: m.AppendEntries) -> bytes:
    _, _, _, prev_index, prev_term, entries, commit = message
    count = len(entries)
    header = _APPEND.pack(prev_index, prev_term, commit, count)
    if not count:
        return header
    # Fast path for a single entry. The general encoder below, which writes all terms,
    # then all lengths and then all kinds, is several times slower.
    if count == 1:
        _, term, kind, body = entries[0]
        return b"".join(
            (header, _SINGLE_ENTRY_HEADER.pack(term, len(body), kind), body)
        )
    _, terms, kinds, payloads = zip(*entries, strict=True)
    columns = struct.pack(f">{count}Q{count}I", *terms, *map(len, payloads))
    return b"".join((header, columns, bytes(kinds), *payloads))


def _decode_append(
    to: int, sender: int, term: int, data: Data, offset: int
) -> tuple[Message, int]:
    prev_index, prev_term, commit, count = _unpack(_APPEND, data, offset)
    offset += _APPEND.size
    _check_int63(prev_index + count)
    _check_int63(commit)
    _require_valid(
        prev_term <= term, "the previous entry's term is higher than the leader's term"
    )
    entries: tuple[Entry, ...] = ()
    # Fast path for the common AppendEntries message with a single entry.
    if count == 1:
        entry_term, length, kind = _unpack(_SINGLE_ENTRY_HEADER, data, offset)
        _require_valid(
            prev_term <= entry_term <= term, "the term of the entry is out of order"
        )
        _require_valid(kind < len(_KINDS), "unknown Raft entry type")
        start = offset + _SINGLE_ENTRY_HEADER.size
        offset = start + length
        _require_valid(
            offset <= len(data), "truncated Raft message: entry data is incomplete"
        )
        body = bytes(data[start:offset])
        entries = (new_entry((prev_index + 1, entry_term, _KINDS[kind], body)),)
    elif count:
        _require_valid(
            count * 13 <= len(data) - offset,
            "the entry count exceeds the size of the message",
        )
        _require_valid(
            count <= ENTRIES_MAX, f"too many entries in one message: {count}"
        )
        columns = struct.unpack_from(f">{count}Q{count}I", data, offset)
        terms = columns[:count]
        _require_valid(
            prev_term <= terms[0]
            and terms[-1] <= term
            and (terms[0] == terms[-1] or list(terms) == sorted(terms)),
            "the terms of the entries are out of order",
        )
        kinds, payloads, offset = _decode_payloads(
            data, offset + 12 * count, columns[count:]
        )
        indexes = range(prev_index + 1, prev_index + count + 1)
        entries = tuple(
            map(new_entry, zip(indexes, terms, kinds, payloads, strict=True))
        )
    return _append((to, sender, term, prev_index, prev_term, entries, commit)), offset


def _decode_payloads(
    data: Data, offset: int, lengths: tuple[int, ...]
) -> tuple[list[EntryKind], list[bytes], int]:
    """
    Decode the kinds and payloads of Raft entries; also return the offset after them.
    """
    numbers = data[offset : offset + len(lengths)]
    _require_valid(max(numbers) < len(_KINDS), "unknown Raft entry type")
    ends = list(accumulate(lengths, initial=offset + len(lengths)))
    _require_valid(
        ends[-1] <= len(data), "truncated Raft message: entry data is incomplete"
    )
    if isinstance(data, bytes):
        payloads = [data[start:end] for start, end in pairwise(ends)]
    else:
        payloads = [bytes(data[start:end]) for start, end in pairwise(ends)]
    return list(map(_kind, numbers)), payloads, ends[-1]


def _encode_install_snapshot(message: m.InstallSnapshot) -> bytes:
    return encode_snapshot_meta(message.meta)


def _decode_install_snapshot(
    to: int, sender: int, term: int, data: Data, offset: int
) -> tuple[Message, int]:
    meta = decode_snapshot_meta(data[offset:])
    _require_valid(
        meta.term <= term, "the snapshot's term is higher than the leader's term"
    )
    return m.InstallSnapshot(to, sender, term, meta), len(data)


def _encode_propose(message: m.Propose) -> bytes:
    proposals = message.proposals
    count = len(proposals)
    lengths = struct.pack(f">I{count}I", count, *(len(data) for _, data in proposals))
    kinds = bytes([kind for kind, _ in proposals])
    marker = b""
    if message.term:
        marker = _RESENT_MARKER if message.is_resent else _BOUND_MARKER
    return b"".join((lengths, kinds, *(data for _, data in proposals), marker))


def _decode_propose(
    to: int, sender: int, term: int, data: Data, offset: int
) -> tuple[Message, int]:
    (count,) = _unpack(_COUNT, data, offset)
    offset += _COUNT.size
    _require_valid(
        0 < count * 5 <= len(data) - offset,
        "the proposal count is zero or exceeds the size of the message",
    )
    _require_valid(count <= ENTRIES_MAX, f"too many proposals in one message: {count}")
    lengths = struct.unpack_from(f">{count}I", data, offset)
    kinds, payloads, offset = _decode_payloads(data, offset + 4 * count, lengths)
    for kind, body in zip(kinds, payloads, strict=True):
        _require_valid(
            kind is not EntryKind.NOOP,
            "a forwarded proposal is a no-op entry, which only a leader creates",
        )
        if kind is EntryKind.CHANGE:
            decode_config_change(body)
    marker = b""
    if term:
        marker = bytes(data[offset : offset + 1])
        _require_valid(
            marker in (_BOUND_MARKER, _RESENT_MARKER),
            "a forwarded proposal has a term, but is not marked as bound to it",
        )
        offset += 1
    proposals = tuple(zip(kinds, payloads, strict=True))
    return m.Propose(to, sender, term, proposals, marker == _RESENT_MARKER), offset


def _encode_change_rejected(message: m.ConfigChangeRejected) -> bytes:
    return _REJECTION.pack(_REJECTIONS.index(message.reason)) + message.change


def _decode_change_rejected(
    to: int, sender: int, term: int, data: Data, offset: int
) -> tuple[Message, int]:
    (number,) = _unpack(_REJECTION, data, offset)
    _require_valid(
        number < len(_REJECTIONS), "unknown reason for rejecting a membership change"
    )
    change = bytes(data[offset + _REJECTION.size :])
    decode_config_change(change)
    return m.ConfigChangeRejected(to, sender, term, _REJECTIONS[number], change), len(
        data
    )


def _make_fixed_size_codec(
    kind: type[Message], *flags: str, limited: bool = True
) -> tuple[type[Message], Callable[..., bytes], Callable[..., tuple[Message, int]]]:
    """
    Build the encoder and decoder for a message type with only int and bool fields.

    :param flags: names of the boolean fields. They are packed into the last byte,
        starting at the lowest bit.
    :param limited: whether to reject integers above 2^63-1.
    """
    make = cast("Callable[[list[object]], Message]", partial(tuple.__new__, kind))
    fields = kind._fields
    count = len(fields) - 3 - len(flags)
    layout = struct.Struct(f">{count}Q{'B' * bool(flags)}")
    flag_positions = [fields.index(flag) for flag in flags]
    order = [
        offset for offset in range(3, len(fields)) if offset not in flag_positions
    ] + flag_positions

    def encode(message: tuple[int, ...]) -> bytes:
        numbers = [message[offset] for offset in order]
        while len(numbers) > count + 1:
            later = numbers.pop()
            numbers[-1] |= later << 1
        return layout.pack(*numbers)

    def decode(
        to: int, sender: int, term: int, data: Data, offset: int
    ) -> tuple[Message, int]:
        numbers = _unpack(layout, data, offset)
        if limited:
            for number in numbers:
                _check_int63(number)
        values: list[object] = [to, sender, term, *numbers[:count]]
        if flag_positions:
            bits = numbers[count]
            _require_valid(
                not bits >> len(flag_positions), "unknown flags in a Raft message"
            )
            for position in flag_positions:
                values.insert(position, bits & 1 == 1)
                bits >>= 1
        return make(values), offset + layout.size

    return kind, encode, decode


_CODECS: Final[
    tuple[
        tuple[type[Message], Callable[..., bytes], Callable[..., tuple[Message, int]]],
        ...,
    ]
] = (
    _make_fixed_size_codec(m.RequestVote, "pre", "transfer"),
    _make_fixed_size_codec(m.VoteResponse, "granted", "pre"),
    (m.AppendEntries, _encode_append, _decode_append),
    _make_fixed_size_codec(m.AppendResponse, "rejected"),
    _make_fixed_size_codec(m.Heartbeat),
    _make_fixed_size_codec(m.HeartbeatResponse, "writable"),
    (m.InstallSnapshot, _encode_install_snapshot, _decode_install_snapshot),
    _make_fixed_size_codec(m.TimeoutNow),
    (m.Propose, _encode_propose, _decode_propose),
    _make_fixed_size_codec(m.ReadIndexRequest),
    _make_fixed_size_codec(m.ReadIndexResponse),
    _make_fixed_size_codec(m.LeadershipTransferRequest, limited=False),
    (m.ConfigChangeRejected, _encode_change_rejected, _decode_change_rejected),
    _make_fixed_size_codec(m.AppendReceipt),
)
_ENCODERS: Final = {
    kind: (number, encode) for number, (kind, encode, _) in enumerate(_CODECS, 1)
}
_DECODERS: Final = tuple(decode for _, _, decode in _CODECS)
