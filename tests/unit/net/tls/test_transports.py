"""Tests for the TLS transport and its fast path, however the input is split."""

import os
import random
import weakref
from itertools import pairwise
from types import SimpleNamespace
from unittest.mock import ANY

import attrs
import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from hypothesis import given
from hypothesis import strategies as st
from OpenSSL import SSL
from twisted.internet.task import Clock

from kvd.net.tls.records import (
    DirectRecordLayer,
    RecordLayer,
    openssl_functions,
    record_layer,
)
from kvd.net.tls.settings import TlsSettings
from kvd.net.tls.transports import RECORDS_MAX, RecordBoundary, write_now
from tests.unit.net.tls.helpers import Certificates, TlsSession

PATCHES = pytest.mark.source_only("patches compiled code")


@pytest.fixture(scope="module")
def certificates():
    return Certificates()


@pytest.fixture(autouse=True)
def _no_system_cas(monkeypatch):
    """No test here needs the system's CAs, which take longer to load than it runs."""
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)


class TlsConversation:
    """An established TLS connection whose bytes the test delivers by hand."""

    def __init__(
        self, certificates, *, version=SSL.TLS1_3_VERSION, functions=openssl_functions
    ):
        self.clock = Clock()
        self.secrets = {}
        dialing = certificates.port(TlsSettings(trusted_ca_file="ca.pem"), self.clock)
        dialing.load()
        context = dialing._current.outbound_context
        context.set_max_proto_version(version)
        context.set_keylog_callback(self._learn)
        accepting = certificates.port(certificates.settings("server"), self.clock)
        self.meeting = TlsSession(accepting, dialing)
        self.received = self.meeting.received
        self.received.clear()
        self.meeting.output.clear()
        (self.server, self.below), (client, _) = self.meeting.wire.ends
        self.client = client.getHandle()
        self.functions = functions(SSL)
        if self.functions is None:
            self.server._path._layer = record_layer(self.server.getHandle(), None)

    def instrument(self):
        """Make the server use ``functions``, and count its OpenSSL ``reads``."""
        self.reads = 0
        handle = self.server.getHandle()
        handle.recv = self._counted(handle.recv)
        if self.functions is not None:
            read = self.functions.read_content
            self.functions.read_content = self._counted(read)
        self.server._path._layer = record_layer(handle, self.functions)

    def _learn(self, _connection, line):
        name, _, secret = line.decode().split()
        self.secrets[name] = bytes.fromhex(secret)

    def _counted(self, read):
        def count(*arguments):
            self.reads += 1
            return read(*arguments)

        return count

    def send_at_most(self, size):
        """Limit the server's record size, as OpenSSL does if the client requests it."""
        handle = self.server.getHandle()
        send = handle.send
        handle.send = lambda data: send(data[:size])
        if self.functions is not None:
            write = self.functions.write_content
            self.functions.write_content = lambda connection, data, length: write(
                connection, data, min(length, size)
            )

    def record(self, content):
        self.client.send(content)
        return self.client.bio_read(1 << 16)

    def read_response(self):
        """Finish the reactor iteration, and decrypt the next record from the server."""
        self.clock.advance(0)
        self.client.bio_write(self.below.value())
        self.below.clear()
        return self.client.recv(1 << 16)


def no_functions(_module):
    """Return None, as for a pyOpenSSL release whose private names have changed."""


@pytest.fixture(
    params=[openssl_functions, pytest.param(no_functions, marks=PATCHES)],
    ids=["direct", "public"],
)
def functions(request):
    return request.param


@pytest.fixture(params=[SSL.TLS1_2_VERSION, SSL.TLS1_3_VERSION], ids=["1.2", "1.3"])
def conversation(request, certificates, functions):
    return TlsConversation(certificates, version=request.param, functions=functions)


@PATCHES
def test_request_in_a_single_tls_record_needs_one_openssl_read(conversation):
    conversation.instrument()
    for number in range(3):
        request = b"GET /%d" % number
        conversation.server.dataReceived(conversation.record(request))
        assert conversation.received.pop() == request
        assert conversation.read_response() == b"echo " + request
        assert conversation.reads == number + 1


@pytest.mark.parametrize("size", [1, 4, 5, 6, 50, 1000])
@PATCHES
def test_decrypted_data_does_not_depend_on_how_the_input_is_split_into_reads(
    conversation, size
):
    conversation.instrument()
    sent = [b"one", b"two" * 20, b"three", b"four"]
    stream = b"".join(map(conversation.record, sent))
    for begin in range(0, len(stream), size):
        conversation.server.dataReceived(stream[begin : begin + size])
    assert conversation.received == sent
    conversation.reads = 0
    conversation.server.dataReceived(conversation.record(b"five"))
    assert conversation.received[-1] == b"five"
    assert conversation.reads == 1


def test_tls_record_split_across_reads_does_not_delay_the_next_record(
    conversation,
):
    first, second = conversation.record(b"first"), conversation.record(b"second")
    conversation.server.dataReceived(first[:9])
    conversation.server.dataReceived(first[9:] + second)
    assert conversation.received == [b"first", b"second"]


@PATCHES
def test_maximum_size_record_is_read_at_once(conversation):
    conversation.instrument()
    content = bytes(1 << 14)
    conversation.server.dataReceived(conversation.record(content))
    assert conversation.received == [content]
    assert conversation.reads == 1


def test_close_notify_is_answered_with_close_notify(conversation):
    conversation.client.shutdown()
    conversation.server.dataReceived(conversation.client.bio_read(1 << 16))
    assert conversation.below.disconnecting
    with pytest.raises(SSL.ZeroReturnError):
        conversation.read_response()
    conversation.meeting.end()
    assert conversation.received == ["gone"]


def test_corrupt_record_closes_the_connection_with_an_alert(conversation):
    record, another = conversation.record(b"GET /1"), conversation.record(b"GET /2")
    conversation.server.dataReceived(record[:-1] + bytes([record[-1] ^ 1]))
    assert conversation.below.disconnecting
    with pytest.raises(SSL.Error, match="bad record mac"):
        conversation.read_response()
    conversation.server.dataReceived(another)
    conversation.meeting.end()
    assert conversation.received == ["gone"]


def test_no_data_is_delivered_after_an_abort(conversation):
    conversation.server.abortConnection()
    conversation.server.dataReceived(conversation.record(b"GET /"))
    assert conversation.received == []


def records(stream):
    """Count the complete TLS records in these bytes."""
    count = 0
    while stream:
        stream = stream[5 + int.from_bytes(stream[3:5]) :]
        count += 1
    return count


def test_first_response_is_sent_at_once_and_later_writes_are_coalesced(conversation):
    conversation.server.dataReceived(conversation.record(b"GET /"))
    assert records(conversation.below.value()) == 1
    for event in (b" one", b" two", b" three"):
        conversation.server.write(event)
    assert records(conversation.below.value()) == 1
    conversation.clock.advance(0)
    assert records(conversation.below.value()) == 2
    assert (
        conversation.read_response() + conversation.client.recv(99)
        == b"echo GET / one two three"
    )


def test_asynchronous_response_is_also_sent_at_once_without_write_coalescing(
    conversation,
):
    conversation.server.wrappedProtocol.dataReceived = conversation.received.append
    for cut in (None, 9):  # the request whole, and split in two
        record = conversation.record(b"PUT /")
        for chunk in (record[:cut], record[cut:] if cut else b""):
            if chunk:
                conversation.server.dataReceived(chunk)
        conversation.clock.advance(1)
        conversation.server.write(b"done")
        assert records(conversation.below.value()) == 1
        assert conversation.read_response() == b"done"


def test_response_does_not_overtake_earlier_writes(conversation):
    conversation.server.write(b"event ")
    conversation.server.dataReceived(conversation.record(b"GET /"))
    assert (
        conversation.read_response() + conversation.client.recv(99)
        == b"event echo GET /"
    )


@pytest.mark.parametrize("size", [0, 1, 16_384, 16_385, 100_000])
def test_response_of_any_size_is_delivered(conversation, size):
    transport = conversation.server
    transport.wrappedProtocol.dataReceived = lambda _: transport.write(bytes(size))
    transport.dataReceived(conversation.record(b"GET /"))
    transport.write(b"end")
    response = conversation.read_response()
    while not response.endswith(b"end"):
        response += conversation.client.recv(1 << 16)
    assert response == bytes(size) + b"end"


@pytest.mark.parametrize("size", [1, 16_384, 16_385, 65_536, 128 << 10, 200_000])
def test_immediate_write_follows_earlier_writes_in_the_same_iteration(
    conversation, size
):
    data = random.Random(size).randbytes(size)
    conversation.server.write(b"earlier ")
    write_now(conversation.server, data)
    conversation.client.bio_write(conversation.below.value())
    count = records(conversation.below.value())
    received = b"".join(conversation.client.recv(1 << 16) for _ in range(count))
    assert received == b"earlier " + data


@PATCHES
def test_response_is_complete_with_a_reduced_record_size(conversation):
    conversation.instrument()
    conversation.send_at_most(512)
    request = b"GET /" + b"x" * 2000
    conversation.server.dataReceived(conversation.record(request))
    response = conversation.read_response()
    while len(response) < len(b"echo " + request):
        response += conversation.client.recv(1 << 16)
    assert response == b"echo " + request


def test_nothing_is_sent_after_close_notify(conversation):
    conversation.server.dataReceived(conversation.record(b"GET /"))
    conversation.read_response()
    conversation.server.loseConnection()
    conversation.server.dataReceived(conversation.record(b"GET /"))
    with pytest.raises(SSL.ZeroReturnError):
        conversation.read_response()


def test_encryption_failure_closes_the_connection(conversation):
    record = conversation.record(b"GET /")
    conversation.server.getHandle().set_shutdown(SSL.SENT_SHUTDOWN)
    conversation.server.dataReceived(record)
    assert conversation.below.disconnecting
    assert conversation.below.value() == b""


@attrs.define
class RecordWriter:
    """Encrypts TLS 1.3 records by hand (RFC 8446 5.2 and 7.1 to 7.3)."""

    secret: bytes
    sequence: int

    def _derive(self, label, size):
        label = b"tls13 " + label
        info = size.to_bytes(2) + bytes([len(label)]) + label + b"\0"
        return HKDFExpand(SHA384(), size, info).derive(self.secret)

    def record(self, content, kind):
        number = int.from_bytes(self._derive(b"iv", 12)) ^ self.sequence
        self.sequence += 1
        header = b"\x17\x03\x03" + (len(content) + 17).to_bytes(2)
        cipher = AESGCM(self._derive(b"key", 32))
        return header + cipher.encrypt(number.to_bytes(12), content + kind, header)

    def renew(self):
        self.secret, self.sequence = self._derive(b"traffic upd", 48), 0


def test_client_key_update_is_supported(certificates, functions):
    conversation = TlsConversation(certificates, functions=functions)
    assert conversation.client.get_cipher_name() == "TLS_AES_256_GCM_SHA384"
    writer = RecordWriter(conversation.secrets["CLIENT_TRAFFIC_SECRET_0"], sequence=1)
    key_update_requested = b"\x18\0\0\1\1"
    conversation.server.dataReceived(writer.record(key_update_requested, b"\x16"))
    assert conversation.received == []
    writer.renew()
    conversation.server.dataReceived(writer.record(b"GET /", b"\x17"))
    assert conversation.received == [b"GET /"]
    assert conversation.read_response() == b"echo GET /"


@pytest.mark.parametrize("requests", [0, 1000])
def test_client_flooding_key_updates_is_aborted(certificates, requests):
    conversation = TlsConversation(certificates)
    writer = RecordWriter(conversation.secrets["CLIENT_TRAFFIC_SECRET_0"], sequence=1)
    stream = b""
    for _ in range(1000):
        for _ in range(requests // 1000):
            stream += writer.record(b"x", b"\x17")
        stream += writer.record(b"\x18\0\0\1\1", b"\x16")
        writer.renew()
    conversation.server.dataReceived(stream)
    assert conversation.below.disconnecting
    assert records(conversation.below.value()) < 50


def test_server_flooding_key_updates_is_aborted(certificates):
    conversation = TlsConversation(certificates)
    dialled, below = conversation.meeting.wire.ends[1]
    below.clear()
    writer = RecordWriter(conversation.secrets["SERVER_TRAFFIC_SECRET_0"], sequence=3)
    stream = writer.record(b"late", b"\x17")
    for _ in range(1000):
        stream += writer.record(b"\x18\0\0\1\1", b"\x16")
        writer.renew()
    dialled.dataReceived(stream)
    assert conversation.meeting.output == [b"late"]
    assert below.disconnecting
    assert records(below.value()) < 50


def test_many_short_data_records_are_all_delivered(conversation):
    sent = [b"%d" % number for number in range(1000)]
    conversation.server.dataReceived(b"".join(map(conversation.record, sent)))
    assert conversation.received == sent


@given(
    lengths=st.lists(st.integers(0, 700), min_size=1, max_size=5),
    cuts=st.sets(st.integers(1, 3600), max_size=12),
)
def test_tls_record_boundaries_are_detected_exactly_at_the_end_of_each_record(
    lengths, cuts
):
    stream, ends = b"", set()
    for length in lengths:
        stream += b"\x17\x03\x03" + length.to_bytes(2) + bytes(length)
        ends.add(len(stream))
    boundary = RecordBoundary()
    places = [0, *sorted(cut for cut in cuts if cut < len(stream)), len(stream)]
    for begin, end in pairwise(places):
        assert boundary.consume_records(stream[begin:end]) == (end - begin, ANY)
        assert boundary.is_at_boundary is (end in ends)


def test_tls_record_boundary_scan_handles_a_limited_number_of_records_per_call():
    record = b"\x17\x03\x03\0\1x"
    boundary = RecordBoundary()
    assert boundary.consume_records(record[:2]) == (2, 0)
    stream = record[2:] + record * RECORDS_MAX
    size = RECORDS_MAX * len(record) - 2
    assert boundary.consume_records(stream) == (size, RECORDS_MAX)
    assert boundary.is_at_boundary
    assert boundary.consume_records(stream[size:]) == (len(record), 1)


def test_record_layer_falls_back_if_pyopenssl_internals_are_unavailable():
    connection = SSL.Connection(SSL.Context(SSL.TLS_METHOD))
    assert type(record_layer(connection)) is DirectRecordLayer
    assert openssl_functions(SimpleNamespace()) is None
    assert type(record_layer(connection, None)) is RecordLayer
    assert type(record_layer(SimpleNamespace())) is RecordLayer


@PATCHES
def test_openssl_buffer_failure_raises_memory_error_and_sends_nothing(certificates):
    conversation = TlsConversation(certificates)
    conversation.instrument()
    conversation.functions.read_output = lambda *_: -1
    with pytest.raises(MemoryError):
        conversation.server.dataReceived(conversation.record(b"GET /"))
    conversation.functions.write_input = lambda *_: -1
    with pytest.raises(MemoryError):
        conversation.server.dataReceived(conversation.record(b"GET /"))
    assert conversation.below.value() == b""


def test_closed_transport_is_freed_without_garbage_collection(conversation):
    conversation.server.dataReceived(conversation.record(b"GET /"))
    transport = weakref.ref(conversation.server)
    conversation.meeting.end()
    conversation.meeting.wire.ends.clear()
    conversation.server = None
    assert transport() is None
