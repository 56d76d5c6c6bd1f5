"""No input on the peer port can block the reactor for long."""

import struct

import pytest
from twisted.protocols import amp

from kvd.raft.codec import encode_message
from kvd.raft.messages import (
    ENTRIES_MAX,
    AppendEntries,
    Entry,
    EntryKind,
    Heartbeat,
    RequestVote,
    TimeoutNow,
)
from kvd.replica.apply.request import EntryRequest, RequestId, encode_request
from kvd.replica.node.requests.proposals import BATCH_BYTES_MAX
from kvd.replica.transport.commands import PAYLOAD_BYTES_MAX
from kvd.replica.transport.message_stream import encode_batch_box, frame_message
from kvd.replica.transport.settings import PROTOCOL_VERSION
from tests.support.garbage import classes_in_cycles
from tests.support.reactor_timing import (
    ITERATION_MAX_MS,
    IterationRunner,
    longest_iteration_ms,
)
from tests.unit.replica.transport.network import Stream, TransportCluster
from tests.unit.replica.transport.raw_peer import RawPeerClient

READ = 64 << 10  # The size of one read from a TCP transport.
ONE = struct.pack(">Q", 1)
VERSION = struct.pack(">Q", PROTOCOL_VERSION)


def longest(data: bytes, *, hello: bool = True, purpose: bytes = b"messages") -> float:
    """Send data to a peer port, and return the longest reactor iteration in ms."""

    def run(iteration: IterationRunner) -> None:
        cluster = TransportCluster().start()
        raw = RawPeerClient(cluster, cluster.members[0])
        if hello:
            raw.hello(purpose=purpose)
            assert not raw.closed
        stream: Stream = raw.stream.other
        for at in range(0, len(data), READ):
            if not stream.lost:
                iteration(lambda: stream.protocol.dataReceived(data[at : at + READ]))
                iteration(lambda: cluster.clock.advance(0))

    return longest_iteration_ms(run)


def box(**values: bytes) -> bytes:
    return amp.AmpBox(
        {key.encode(): value for key, value in values.items()}
    ).serialize()


def as_batch_boxes(message: bytes) -> bytes:
    """Encode a Raft message as the ``Batch`` boxes that carry it."""
    framed = frame_message(message)
    return b"".join(
        encode_batch_box(framed[at : at + PAYLOAD_BYTES_MAX])
        for at in range(0, len(framed), PAYLOAD_BYTES_MAX)
    )


def repeated(unit: bytes, size: int = READ) -> bytes:
    return unit * (size // len(unit))


STRANGERS = {
    "questions": box(
        _command=b"Members", _ask=b"1", newest=VERSION, oldest=VERSION, start=ONE
    ),
    "Hellos": box(_command=b"Hello", _ask=b"1", newest=VERSION, oldest=VERSION),
    "empty boxes": b"\0\0",
    "keys": b"\0\1a\0\0",
}


@pytest.mark.parametrize("unit", STRANGERS.values(), ids=STRANGERS)
def test_flood_before_the_handshake_does_not_block_the_reactor(unit):
    assert longest(repeated(unit), hello=False) < ITERATION_MAX_MS


MEMBERS = {
    "pings": repeated(box(_command=b"Ping", _ask=b"1")),
    "signs of life": repeated(box(_command=b"Received", size=ONE)),
    "urgent": repeated(
        box(_command=b"Urgent", message=encode_message(Heartbeat(1, 2, 1, 0, 3)))
    ),
    "empty pieces": repeated(encode_batch_box(b"")),
    "small messages": encode_batch_box(
        repeated(frame_message(encode_message(TimeoutNow(1, 2, 1))), PAYLOAD_BYTES_MAX)
    ),
    "votes": encode_batch_box(
        repeated(
            frame_message(encode_message(RequestVote(1, 2, 1, 5, 5, False, True))),
            PAYLOAD_BYTES_MAX,
        )
    ),
    "a long entry": as_batch_boxes(
        encode_message(
            AppendEntries(
                1, 2, 9, 0, 0, (Entry(1, 1, EntryKind.NORMAL, bytes(12 << 20)),), 0
            )
        )
    ),
}


@pytest.mark.parametrize("data", MEMBERS.values(), ids=MEMBERS)
def test_flood_from_a_member_does_not_block_the_reactor(data):
    assert longest(data) < ITERATION_MAX_MS


def empty_entries(count: int) -> bytes:
    head = struct.pack(">BBQQQ", 1, 3, 1, 2, 9) + struct.pack(">QQQI", 0, 0, 0, count)
    return head + ONE * count + bytes(5 * count)


def empty_proposals(count: int) -> bytes:
    head = struct.pack(">BBQQQ", 1, 9, 1, 2, 0) + struct.pack(">I", count)
    return head + bytes(5 * count)


@pytest.mark.parametrize("make", [empty_entries, empty_proposals])
@pytest.mark.parametrize("count", [ENTRIES_MAX, ENTRIES_MAX + 1, 2_000_000])
def test_number_of_entries_in_one_raft_message_is_limited(make, count):
    data = as_batch_boxes(make(count))
    assert longest(data) < ITERATION_MAX_MS
    cluster = TransportCluster().start()
    raw = RawPeerClient(cluster, cluster.members[0]).hello()
    raw.write(data)
    assert raw.closed == (count > ENTRIES_MAX)
    assert len(cluster.members[0].messages) == (count <= ENTRIES_MAX)


def test_largest_proposal_batch_stays_within_the_entry_limit_of_a_raft_message():
    shortest = encode_request(EntryRequest("v2", RequestId(1, 1), 0, bytes(29)))
    assert BATCH_BYTES_MAX // len(shortest) < ENTRIES_MAX


@pytest.mark.parametrize("hello", [False, True])
def test_closed_connection_leaves_no_reference_cycle(hello):
    """Anyone who reaches the peer port could otherwise fill the member's memory."""
    cluster = TransportCluster().start()

    def connect_and_fail() -> RawPeerClient:
        raw = RawPeerClient(cluster, cluster.members[0])
        if hello:
            raw.hello()
        assert raw.write(b"junk").closed
        raw.stream.other.protocol = None
        return raw

    assert classes_in_cycles(connect_and_fail) == set()
