"""Malformed input on the peer port closes only the connection that sent it."""

import ast
import pathlib
import pickle
import random
import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.protocols import amp

import kvd
from kvd.errors import PeerError
from kvd.raft.codec import decode_message, encode_message
from kvd.raft.messages import AppendEntries, Heartbeat
from kvd.replica.history import HistoryCheck
from kvd.replica.transport.box_connection import AmpPeerConnection
from kvd.replica.transport.commands import Hello, UInt64
from kvd.replica.transport.inbound_connection import InboundConnection
from kvd.replica.transport.message_stream import (
    MessageReassembler,
    encode_batch_box,
    frame_message,
)
from kvd.replica.transport.settings import PeerSettings
from tests.support.sizes import random_runs
from tests.support.sources import source_nodes
from tests.unit.replica.transport.garbage_helpers import box
from tests.unit.replica.transport.network import TransportCluster
from tests.unit.replica.transport.raw_peer import RawPeerClient


def garbage_boxes():
    """Yield AMP boxes and bytes that are invalid both before and after a Hello."""
    number = struct.pack(">Q", 1)
    hello = {
        "_command": b"Hello",
        "_ask": b"1",
        "newest": number,
        "oldest": number,
        "cluster": number,
        "member": number,
        "expected": number,
        "purpose": b"messages",
        "ping_milliseconds": number,
    }
    yield b"\0\0"  # the empty box
    yield b"\x01\x00"  # a key of 256 bytes
    yield b"\xff\xff"
    yield b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
    yield b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"  # a TLS client
    yield b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    yield b"SSH-2.0-x\r\n"
    for missing in ("newest", "oldest", "_ask", "_command"):
        yield box(**{key: value for key, value in hello.items() if key != missing})
    for key in ("newest", "oldest", "cluster", "member", "expected"):
        for value in (b"", b"1", b"1_0", b"x" * 7, b"x" * 9, b"9" * 6000):
            yield box(**(hello | {key: value}))
    yield box(**(hello | {"purpose": b"\xff"}))
    yield box(_answer=b"1")
    yield box(_answer=b"")
    yield box(_error=b"1", _error_code=b"X", _error_description=b"y")
    yield box(_error=b"\xff")
    yield box(_command=b"")
    for name in (b"nothing", b"\xff\xfe", b"SnapshotStart", b"SnapshotChunk"):
        yield box(_command=name)
        yield box(_command=name, _ask=b"1")
    yield box(_command=b"Ping")
    yield box(_command=b"Hello", _ask=b"1")
    yield box(_command=b"hello", _ask=b"1", newest=number)
    yield box(_command=b"_Batch", _ask=b"1", piece=b"")
    yield box(_command=b"SnapshotEnd", _ask=b"1", checksum=b"")
    yield box(_command=b"Received", size=number)
    yield box(_command=b"Urgent")
    yield box(_command=b"Urgent", message=b"\xff")
    append = AppendEntries(1, 2, 9, 0, 0, (), 0)
    yield box(_command=b"Urgent", message=encode_message(append))
    yield box(**{f"key{item}": b"" for item in range(65)})
    yield box(one=bytes(60_000), other=bytes(60_000), third=b"")
    yield box(_command=b"Batch", piece=b"\0\0\0\0")  # an empty message
    yield box(_command=b"Batch", piece=b"\xff\xff\xff\xff")  # a 4 GiB message
    yield encode_batch_box(frame_message(b"\0"))
    yield encode_batch_box(frame_message(b"\xff" * 100))
    yield encode_batch_box(frame_message(pickle.dumps({"a": 1})))


@pytest.mark.slow
def test_malformed_amp_input_closes_the_connection_without_an_error_log(
    log_lines, logged_failures
):
    # No traceback is logged, and other connections are unaffected.
    boxes = list(garbage_boxes())
    boxes.append(bytes(range(256)) * 300)
    boxes.append(b"\xff" * 70_000)
    assert len(boxes) >= 69
    cluster = TransportCluster().start()
    one, two = cluster.members
    for item in boxes:
        strange = RawPeerClient(cluster, one).write(item)
        cluster.run(6)
        assert strange.closed, item[:80]
        # Repeat after an accepted Hello, which replaces member 2's connection.
        welcome = RawPeerClient(cluster, one).hello()
        assert not welcome.closed
        welcome.write(item)
        cluster.run(6)
        assert welcome.closed, item[:80]
    assert one.messages == []
    assert logged_failures == []
    assert not [line for line in log_lines if line.startswith(("error", "critical"))]
    cluster.run(5)
    assert one.transport.connected_peers() == {2}
    two.transport.send([Heartbeat(1, 2, 1, 0, 3)])
    cluster.run(1)
    assert one.messages == [Heartbeat(1, 2, 1, 0, 3)]


@pytest.mark.parametrize(
    ("sent", "why"),
    [
        (
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            "clients must connect to listen-client-urls",
        ),
        (
            b"GET /v2/keys HTTP/1.1\r\n\r\n",
            "clients must connect to listen-client-urls",
        ),
        (
            b"\x16\x03\x01\x02\x00\x01",
            "received a TLS handshake, but this URL in listen-peer-urls uses http",
        ),
        (b"\xff\xff", "an AMP key from the peer is too long: 65535 bytes"),
        (box(**{f"key{item}": b"" for item in range(65)}), "too many keys"),
        (box(a=bytes(60_000), b=bytes(60_000), c=b""), "is too large"),
    ],
)
def test_http_tls_or_oversized_input_on_the_peer_port_is_logged_with_an_explanation(
    log_lines, sent, why
):
    cluster = TransportCluster().start()
    assert RawPeerClient(cluster, cluster.members[0]).write(sent).closed
    assert [
        line
        for line in log_lines
        if "rejected a peer connection" in line and why in line
    ]


def test_connecting_member_survives_a_malformed_handshake_response(logged_failures):
    for item in garbage_boxes():
        cluster = TransportCluster()
        one, two = cluster.members

        class Babbler:
            transport = None

            def __init__(self, data):
                self.data = data

            def buildProtocol(self, addr):
                return self

            def makeConnection(self, transport):
                self.transport = transport

            def dataReceived(self, data):
                self.transport.write(self.data)

            def connectionLost(self, reason):
                pass

        cluster.network.listening[two.url] = Babbler(item)
        one.set_known_peers(two).transport.start()
        cluster.run(4)
        assert one.transport.connected_peers() == frozenset()
        one.transport.stop()
        cluster.run(4)
        assert cluster.clock.getDelayedCalls() == []
    assert logged_failures == []


def test_source_code_never_uses_pickle_or_eval_on_network_or_disk_data():
    # Nothing in the package can turn bytes into code or arbitrary objects.
    forbidden_modules = {
        "pickle",
        "marshal",
        "shelve",
        "dill",
        "cloudpickle",
        "jsonpickle",
    }
    forbidden_calls = {"eval", "exec", "compile", "__import__"}
    seen = 0
    for path in pathlib.Path(kvd.__file__).parent.rglob("*.py"):
        seen += 1
        for node in source_nodes(path):
            names = []
            if isinstance(node, ast.Import):
                names = [item.name.split(".")[0] for item in node.names]
            elif isinstance(node, ast.ImportFrom):
                names = [(node.module or "").split(".")[0]]
            assert not forbidden_modules.intersection(names), path
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                assert node.func.id not in forbidden_calls, path
            if isinstance(node, ast.Attribute):
                assert node.attr not in {"unsafe_load", "full_load"}, path
    assert seen > 20


def test_a_pickle_on_the_wire_is_never_loaded():
    class Bomb:
        def __reduce__(self):
            return (pytest.fail, ("a pickle was loaded",))

    with pytest.raises(PeerError):
        decode_message(pickle.dumps(Bomb()))
    cluster = TransportCluster().start()
    one = cluster.members[0]
    assert (
        RawPeerClient(cluster, one)
        .hello()
        .write(encode_batch_box(frame_message(pickle.dumps(Bomb()))))
        .closed
    )


def test_exception_in_the_node_is_not_swallowed_as_a_protocol_error():
    # The node handles such errors. The transport only has to propagate them.
    cluster = TransportCluster().start()
    one = cluster.members[0]

    def received(message):
        raise ZeroDivisionError

    one.events.message_received = received
    raw = RawPeerClient(cluster, one).hello()
    server = raw.stream.other
    with pytest.raises(ZeroDivisionError):
        server.protocol.dataReceived(
            encode_batch_box(frame_message(encode_message(Heartbeat(1, 2, 1, 0, 3))))
        )


def test_peer_that_does_not_read_its_responses_is_dropped():
    cluster = TransportCluster().start()
    one = cluster.members[0]
    raw = RawPeerClient(cluster, one).hello()
    raw.stream.reading = False
    ping = box(_command=b"Ping", _ask=b"1")
    for _ in range(100):
        raw.stream.write(ping * 200)
        cluster.run(0.001)
        assert len(raw.stream.other.buffer) < 100_000
    assert raw.stream.other.lost


@settings(max_examples=random_runs(60), deadline=None)
@given(st.lists(st.binary(max_size=200), max_size=20))
def test_random_bytes_on_an_inbound_peer_connection_never_raise(pieces):
    cluster = TransportCluster().start()
    raw = RawPeerClient(cluster, cluster.members[0])
    for chunk in pieces:
        raw.write(chunk)
    welcome = RawPeerClient(cluster, cluster.members[0]).hello()
    for chunk in pieces:
        welcome.write(chunk)
    cluster.run(1)
    assert cluster.members[0].messages == []


KEYS = st.sampled_from(
    [
        b"_command",
        b"_ask",
        b"_answer",
        b"_error",
        b"piece",
        b"newest",
        b"message",
        b"size",
        b"content",
        b"checksum",
        b"purpose",
        b"reason",
        b"refusal",
        b"version",
    ]
)
VALUES = st.one_of(
    st.binary(max_size=20),
    st.sampled_from(
        [
            b"Hello",
            b"Batch",
            b"Ping",
            b"SnapshotStart",
            b"SnapshotChunk",
            b"SnapshotEnd",
            b"Received",
            b"1",
            b"2",
            bytes(8),
        ]
    ),
)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    st.lists(st.dictionaries(KEYS, VALUES, max_size=5), max_size=6),
    st.sampled_from([None, b"messages", b"snapshot"]),
    st.booleans(),
)
def test_random_amp_boxes_on_inbound_and_outbound_connections_never_raise(
    boxes, purpose, to_dialler
):
    cluster = TransportCluster().start()
    one, two = cluster.members
    if to_dialler:
        server = cluster.streams(one, two)[0][1]
        for item in boxes:
            server.write(amp.AmpBox(item).serialize())
            cluster.run(0.01)
    else:
        raw = RawPeerClient(cluster, one)
        if purpose is not None:
            raw.hello(purpose=purpose)
        for item in boxes:
            raw.write(amp.AmpBox(item).serialize())
    cluster.run(1)
    assert one.messages == []


@given(st.lists(st.binary(min_size=1, max_size=300), max_size=20), st.randoms())
@settings(max_examples=random_runs(100), deadline=None)
def test_messages_are_reassembled_from_arbitrarily_split_chunks(messages, chance):
    stream = b"".join(map(frame_message, messages))
    reassembly = MessageReassembler(1000)
    got = []
    while stream:
        size = chance.randint(1, len(stream))
        got += reassembly.add(stream[:size])
        stream = stream[size:]
    assert got == messages
    assert not reassembly._buffer


@given(
    st.lists(
        st.one_of(
            st.binary(max_size=300).map(encode_batch_box),
            st.sampled_from(
                [
                    box(_command=b"Ping", _ask=b"1"),
                    box(_command=b"Batch", piece=b"x", more=b"y"),
                    b"\0\x08_command\0\x05Batch\0\x05piece",
                    b"\0",
                ]
            ),
        ),
        max_size=12,
    ),
    st.randoms(),
)
@settings(max_examples=random_runs(100), deadline=None)
def test_fast_parser_for_message_batches_matches_twisteds_amp_parser(boxes, chance):
    stream = b"".join(boxes)
    cuts = sorted(chance.randint(0, len(stream)) for _ in range(chance.randint(0, 6)))
    chunks = [
        stream[start:end]
        for start, end in zip([0, *cuts], [*cuts, len(stream)], strict=True)
    ]
    found = []
    for short in (True, False):

        class Connection(InboundConnection):
            def batch_received(self, part):
                seen.append(part)

            if not short:
                receive_boxes = AmpPeerConnection.receive_boxes

        connection = Connection(
            clock=Clock(),
            settings=PeerSettings(),
            identity=None,
            histories=HistoryCheck(clock=Clock(), member_id=1),
            listener=None,
        )
        seen = []
        connection.transport = StringTransport()
        connection.transport.registerProducer(connection, True)
        connection.startReceivingBoxes(connection)
        connection.member_id = 2
        for chunk in chunks:
            connection.dataReceived(chunk)
        found.append((seen, connection.close_reason, connection.transport.value()))
    assert found[0] == found[1]


def test_message_reassembly_rejects_an_invalid_length_immediately():
    reassembly = MessageReassembler(1000)
    assert reassembly.add(struct.pack(">I", 1000)) == []
    with pytest.raises(PeerError):
        MessageReassembler(1000).add(struct.pack(">I", 1001))
    with pytest.raises(PeerError):
        MessageReassembler(1000).add(struct.pack(">I", 0))


def test_message_reassembly_buffer_stays_bounded_on_random_input():
    rng = random.Random(5)
    for _ in range(200):
        reassembly = MessageReassembler(500)
        try:
            for _ in range(50):
                reassembly.add(rng.randbytes(rng.randint(0, 40)))
                assert len(reassembly._buffer) <= 504
        except PeerError:
            pass


def test_amp_box_that_never_ends_closes_the_connection():
    cluster = TransportCluster().start()
    raw = RawPeerClient(cluster, cluster.members[0])
    for item in range(100):
        raw.write(struct.pack(">H", 3) + b"%03d" % item + b"\xff\xff" + bytes(65535))
    assert raw.closed


def test_amp_uint64_argument_is_rejected_unless_it_has_eight_bytes():
    assert UInt64().fromString(UInt64().toString(2**64 - 1)) == 2**64 - 1
    with pytest.raises(PeerError):
        UInt64().fromString(b"12")


def test_amp_connection_base_class_leaves_its_hook_methods_abstract():
    class Bare(AmpPeerConnection):
        pass

    bare = Bare(clock=None, settings=None)
    with pytest.raises(NotImplementedError):
        bare.command_received(b"", None)
    with pytest.raises(NotImplementedError):
        bare.connection_closed("")
    assert Hello.commandName == b"Hello"
