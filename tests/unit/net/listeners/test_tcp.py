"""Tests for ``PollSet`` and its TCP transport, using fake sockets."""

from errno import ECONNRESET, EPIPE
from socket import IPPROTO_TCP, TCP_NODELAY

import pytest
from twisted.internet import tcp
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IHalfCloseableProtocol, IPushProducer
from twisted.python.failure import Failure
from zope.interface import implementedBy, implementer

from kvd.net.listeners.poll_set import READ_SECONDS
from kvd.net.listeners.tcp import PolledServer
from tests.unit.net.listeners.tcp_helpers import (
    PollSetHarness,
    Recorder,
)


@pytest.fixture
def harness() -> PollSetHarness:
    return PollSetHarness()


# -- reading ---------------------------------------------------------------------------


def test_custom_server_transport_implements_all_interfaces_of_twisteds_tcp_server():
    assert len(list(implementedBy(PolledServer))) == 1
    for interface in implementedBy(tcp.Server):
        assert interface.implementedBy(PolledServer)


def test_all_connections_share_one_reader_registered_with_the_reactor(harness) -> None:
    others = [harness.accept() for _ in range(3)]
    assert harness.reactor.readers == [harness.poll_set]
    for _, _, connection in [*others, (None, None, harness.connection)]:
        connection.abortConnection()
    harness.finish_iteration()
    assert harness.reactor.readers == []


def test_poller_is_closed_after_the_port_and_its_last_connection(harness) -> None:
    _, _, paused = harness.accept()
    paused.pauseProducing()
    harness.poll_set.release()  # as the port does
    for connection in (harness.connection, paused):
        assert not harness.poller.closed
        connection.abortConnection()
        harness.finish_iteration()
    assert harness.poller.closed


@pytest.mark.parametrize(("kind", "reads"), [("cheap", 4), ("slow", 1), ("paused", 1)])
def test_large_request_is_read_several_times_in_one_iteration(harness, kind, reads):
    class Consumer(Recorder):
        def dataReceived(self, data):
            super().dataReceived(data)
            if kind == "slow":
                harness.reactor.rightNow += 0.002
            elif kind == "paused":
                self.transport.pauseProducing()

    socket, protocol, connection = harness.accept(Consumer())
    socket.unread.append(bytes(1 << 20))
    harness.reactor.readable()
    assert len(protocol.data) == reads * connection.bufferSize


@pytest.mark.parametrize(("size", "is_expected"), [(100, False), (1 << 20, True)])
def test_more_input_is_expected_only_after_a_full_read(harness, size, is_expected):
    harness.socket.unread.append(bytes(size))
    harness.reactor.readable()
    expected_at = harness.poll_set._after_reading.input_expected_at
    assert (expected_at == harness.reactor.seconds()) == is_expected


def test_all_readable_connections_are_read_in_one_iteration(harness) -> None:
    others = [harness.accept() for _ in range(3)]
    for number, (socket, _, _) in enumerate(others):
        socket.unread.append(b"%d" % number)
    harness.reactor.readable()
    assert [protocol.data for _, protocol, _ in others] == [b"0", b"1", b"2"]
    assert harness.protocol.data == b""


def test_reads_per_reactor_iteration_are_limited_and_no_connection_is_starved(
    harness,
) -> None:
    others = [harness.accept() for _ in range(600)]
    for socket, _, _ in others:
        socket.unread += [b"x", b"y"]
    counts = []
    for _ in range(5):
        harness.reactor.readable()
        counts.append(sum(len(protocol.data) for _, protocol, _ in others))
    assert counts == [256, 512, 768, 1024, 1200]


def test_read_time_per_reactor_iteration_is_limited_and_no_connection_is_starved(
    harness,
) -> None:
    """A TLS handshake takes milliseconds, and many clients may connect at once."""

    class Slow(Recorder):
        def dataReceived(self, data: bytes) -> None:
            super().dataReceived(data)
            harness.reactor.rightNow += 0.4 * READ_SECONDS

    others = [harness.accept(Slow()) for _ in range(8)]
    for socket, _, _ in others:
        socket.unread += [b"x"] * 9
    counts = []
    for _ in range(3):
        harness.reactor.readable()
        counts.append([len(protocol.data) for _, protocol, _ in others])
    assert counts == [
        [1, 1, 1, 0, 0, 0, 0, 0],
        [1, 1, 1, 1, 1, 1, 0, 0],
        [1, 1, 1, 1, 1, 1, 1, 1],
    ]
    assert harness.poll_set._after_reading.input_expected_at > 0


def test_a_paused_connection_is_not_read_until_it_is_resumed(harness) -> None:
    harness.socket.unread.append(b"x")
    harness.connection.pauseProducing()
    harness.connection.pauseProducing()
    harness.reactor.readable()
    assert harness.protocol.data == b""
    harness.connection.resumeProducing()
    harness.reactor.readable()
    assert harness.protocol.data == b"x"


def test_eof_closes_the_connection_cleanly(harness) -> None:
    harness.socket.unread.append(b"")
    harness.reactor.readable()
    assert (harness.protocol.reason, harness.socket.closed) == (ConnectionDone, True)
    assert harness.poller.registered == []


def test_connection_reset_is_reported_as_connection_lost(harness) -> None:
    harness.socket.error = ECONNRESET
    harness.reactor.readable()
    assert harness.protocol.reason is ConnectionLost


def test_a_client_that_closed_its_sending_side_can_still_be_written_to(harness) -> None:
    @implementer(IHalfCloseableProtocol)
    class HalfCloseable(Recorder):
        half = False

        def readConnectionLost(self) -> None:
            self.half = True

        def writeConnectionLost(self) -> None: ...

    socket, protocol, connection = harness.accept(HalfCloseable())
    socket.unread.append(b"")
    harness.reactor.readable()
    assert (protocol.half, protocol.lost) == (True, False)
    connection.write(b"answer")
    harness.finish_iteration()
    assert socket.taken == b"answer"


def test_connection_closed_by_another_handler_is_not_read(harness) -> None:
    class Closer(Recorder):
        def dataReceived(self, data: bytes) -> None:
            for item in victims:
                item.abortConnection()

    victims = [harness.connection]
    first, _, _ = harness.accept(Closer())
    last, victim, connection = harness.accept()
    victims.append(connection)
    for socket in (first, last):
        socket.unread.append(b"x")
    harness.reactor.readable()
    assert (victim.data, victim.lost, harness.protocol.lost) == (b"", True, True)


def test_protocol_exception_aborts_only_its_own_connection(
    harness, logged_failures
) -> None:
    class Broken(Recorder):
        def dataReceived(self, data: bytes) -> None:
            raise ZeroDivisionError

    socket, broken, _ = harness.accept(Broken())
    other, fine, _ = harness.accept()
    socket.unread.append(b"x")
    other.unread.append(b"y")
    harness.reactor.readable()
    assert (broken.lost, fine.lost, fine.data) == (True, False, b"y")
    assert [failure.type for failure in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()


def test_epoll_registration_failure_aborts_only_that_connection(
    harness, logged_failures
) -> None:
    def pause_and_resume(transport: object) -> None:
        transport.pauseProducing()
        harness.poller.is_full = True
        transport.resumeProducing()

    socket, broken, _ = harness.accept(Echo(pause_and_resume))
    other, _, _ = harness.accept(Echo())
    for item in (socket, other):
        item.unread.append(b"x")
    harness.reactor.readable()
    assert (broken.lost, harness.protocol.lost, other.taken) == (True, False, b"x")
    assert [failure.type for failure in logged_failures] == [OSError]
    logged_failures.clear()


def test_connections_are_lost_when_the_reactor_stops(harness) -> None:
    _, other, _ = harness.accept()
    harness.poll_set.connectionLost(Failure(ConnectionLost()))
    assert (harness.protocol.lost, other.lost) == (True, True)


def test_error_in_one_connection_lost_handler_does_not_skip_the_others(
    harness, logged_failures
) -> None:
    class Broken(Recorder):
        def connectionLost(self, reason) -> None:
            raise ZeroDivisionError

    harness.accept(Broken())
    _, other, _ = harness.accept()
    harness.poll_set.connectionLost(Failure(ConnectionLost()))
    assert other.lost
    assert [failure.type for failure in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()


# -- writing ---------------------------------------------------------------------------


def test_response_is_written_to_the_socket_without_waiting_for_the_reactor(
    harness,
) -> None:
    harness.connection.write(b"one")
    assert harness.socket.taken == b"one"
    assert harness.reactor.getDelayedCalls() == []
    assert harness.reactor.polled == 0


def test_tcp_nodelay_is_enabled(
    harness,
) -> None:
    assert harness.socket.options == [(IPPROTO_TCP, TCP_NODELAY, True)]


def test_writes_after_the_first_are_coalesced_until_the_reactor_iteration_ends(
    harness,
) -> None:
    for chunk in (b"one ", b"two ", b"three"):
        harness.connection.write(chunk)
    assert harness.socket.taken == b"one "
    harness.finish_iteration()
    assert (harness.socket.taken, harness.socket.calls) == (b"one two three", 2)
    assert harness.reactor.polled == 0


def test_writes_to_several_connections_are_flushed_by_one_delayed_call(
    harness,
) -> None:
    others = [harness.accept() for _ in range(3)]
    for _, _, connection in others:
        connection.write(b"x")
    assert len(harness.reactor.getDelayedCalls()) == 1
    assert [socket.taken for socket, _, _ in others] == [b""] * 3
    harness.finish_iteration()
    assert [socket.taken for socket, _, _ in others] == [b"x"] * 3


class Echo(Recorder):
    """Echoes what it receives, and then runs the ``then`` callback."""

    def __init__(self, then=lambda transport: None) -> None:
        super().__init__()
        self.then = then

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        self.transport.write(data)
        self.then(self.transport)


def test_each_response_is_sent_in_the_same_reactor_iteration_as_its_request(
    harness,
) -> None:
    socket, _, _ = harness.accept(Echo())
    for number, chunk in enumerate((b"a", b"b", b"c")):
        socket.unread.append(chunk)
        for reader in harness.reactor.readers:
            reader.doRead()
        assert (socket.taken[-1:], socket.calls) == (chunk, number + 1)
        assert harness.reactor.getDelayedCalls() == []


def test_small_responses_are_sent_in_batches_of_16(harness) -> None:
    seen = []

    def look(_: object) -> None:
        seen.append(sum(bool(socket.taken) for socket in sockets))

    sockets = [harness.accept(Echo(look))[0] for _ in range(40)]
    for socket in sockets:
        socket.unread.append(b"x")
    harness.reactor.readable()
    assert seen == [0] * 16 + [16] * 16 + [32] * 8
    assert [socket.taken for socket in sockets] == [b"x"] * 40


def test_large_response_is_not_batched(harness) -> None:
    taken = []
    socket, _, _ = harness.accept(Echo(lambda _: taken.append(len(socket.taken))))
    for size in (16_384, 16_385):
        socket.unread.append(bytes(size))
        harness.reactor.readable()
    assert taken == [0, 16_384 + 16_385]


def test_broadcast_to_many_connections_is_flushed_in_batches(harness) -> None:
    others = [harness.accept() for _ in range(40)]

    def broadcast(_: object) -> None:
        for _, _, connection in others:
            connection.write(b"event")
        notified.append(sum(bool(socket.taken) for socket, _, _ in others))

    notified: list[int] = []
    socket, _, _ = harness.accept(Echo(broadcast))
    socket.unread.append(b"x")
    harness.reactor.readable()
    assert notified == [31]  # the first batch was the response and 15 events
    assert [socket.taken for socket, _, _ in others] == [b"event"] * 40


@pytest.mark.parametrize(
    ("then", "taken"),
    [
        (lambda transport: transport.write(b" more"), b"answer more"),
        (lambda transport: transport.writeSequence([b" mo", b"re"]), b"answer more"),
        (lambda transport: transport.loseConnection(), b"answer"),
        (lambda transport: transport.loseWriteConnection(), b"answer"),
        (lambda transport: transport.abortConnection(), b"answer"),
    ],
    ids=["write", "writeSequence", "close", "half-close", "abort"],
)
@pytest.mark.parametrize("capacity", [100, 3], ids=["free", "full"])
def test_batched_response_is_sent_before_any_later_write_or_close_takes_effect(
    harness, then, taken, capacity
) -> None:
    socket, _, connection = harness.accept(Echo(then))
    socket.capacity = capacity
    socket.unread.append(b"answer")
    harness.reactor.readable()
    assert socket.taken == taken[:capacity]
    socket.capacity = 100
    harness.reactor.writable()
    harness.reactor.writable()
    assert socket.taken == (
        taken[:3] if connection._aborting and capacity == 3 else taken
    )


def test_buffered_response_and_a_later_write_are_both_sent_before_closing(
    harness,
) -> None:
    def goodbye(transport) -> None:
        transport.write(b" bye")
        sent.append(socket.calls)
        transport.loseConnection()
        sent.append(socket.taken)

    sent: list[object] = []
    socket, _, _ = harness.accept(Echo(goodbye))
    socket.unread.append(b"answer")
    harness.reactor.readable()
    assert sent == [0, b"answer bye"]


def test_buffered_write_reaches_a_client_that_closes_in_the_same_reactor_iteration(
    harness,
) -> None:
    trigger, _, _ = harness.accept(Echo(lambda _: harness.connection.write(b"event")))
    harness.poller.registered.reverse()
    trigger.unread.append(b"x")
    harness.socket.unread.append(b"")
    harness.reactor.readable()
    assert harness.protocol.lost
    assert harness.socket.taken == b"event"


def test_data_that_does_not_fit_the_socket_buffer_is_sent_later_by_the_reactor(
    harness,
) -> None:
    harness.socket.capacity = 3
    harness.connection.write(b"abcdef")
    harness.finish_iteration()
    assert harness.socket.taken == b"abc"
    assert harness.reactor.writers == [harness.connection]
    harness.connection.write(b"ghi")
    harness.finish_iteration()
    assert harness.socket.taken == b"abc"
    harness.socket.capacity = 100
    harness.reactor.writable()
    harness.reactor.writable()
    assert harness.socket.taken == b"abcdefghi"
    assert harness.reactor.writers == []
    harness.connection.write(b"j")
    harness.finish_iteration()
    assert harness.socket.taken == b"abcdefghij"
    assert harness.reactor.writers == []


def test_send_error_is_left_for_the_reactor_to_detect(harness) -> None:
    harness.socket.error = EPIPE
    harness.connection.write(b"x")
    harness.finish_iteration()
    assert not harness.protocol.lost
    harness.reactor.writable()
    assert harness.protocol.lost
    assert harness.reactor.writers == []


def test_data_written_before_a_close_arrives(harness) -> None:
    harness.connection.write(b"bye")
    harness.connection.loseConnection()
    harness.finish_iteration()
    harness.reactor.writable()
    assert harness.socket.taken == b"bye"
    assert harness.protocol.lost
    assert harness.socket.closed


def test_data_written_before_a_half_close_arrives(harness) -> None:
    harness.connection.write(b"bye")
    harness.connection.loseWriteConnection()
    harness.finish_iteration()
    assert harness.socket.taken == b"bye"
    assert harness.socket.half_closed
    assert not harness.protocol.lost


def test_abort_discards_coalesced_writes(harness) -> None:
    harness.connection.write(b"x")
    harness.connection.write(b"y")
    harness.connection.abortConnection()
    harness.finish_iteration()
    assert harness.socket.taken == b"x"
    assert harness.protocol.lost


def test_producer_is_paused_and_resumed_with_the_write_buffer(
    harness,
) -> None:
    @implementer(IPushProducer)
    class Producer:
        output: list[str] = []

        def pauseProducing(self) -> None:
            self.output.append("pause")

        def resumeProducing(self) -> None:
            self.output.append("resume")

        def stopProducing(self) -> None: ...

    producer = Producer()
    harness.connection.registerProducer(producer, True)
    harness.connection.write(b"x")
    harness.connection.write(b"x" * (1 << 17))
    assert producer.output == ["pause"]
    harness.finish_iteration()
    assert producer.output == ["pause", "resume"]


def test_producer_exception_aborts_only_its_own_connection(
    harness, logged_failures
) -> None:
    @implementer(IPushProducer)
    class Broken:
        def pauseProducing(self) -> None: ...

        def resumeProducing(self) -> None:
            raise ZeroDivisionError

        def stopProducing(self) -> None: ...

    harness.connection.registerProducer(Broken(), True)
    harness.connection.write(b"x")
    harness.connection.write(b"x" * (1 << 17))
    other, _, connection = harness.accept()
    connection.write(b"y")
    harness.finish_iteration()
    harness.finish_iteration()
    assert other.taken == b"y"
    assert harness.protocol.lost
    assert [failure.type for failure in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()


def test_buffered_write_keeps_its_order_with_writes_in_the_next_iteration(
    harness,
) -> None:
    trigger, _, _ = harness.accept(Echo(lambda _: harness.connection.write(b"two ")))
    harness.connection.write(b"one ")  # as if triggered by a peer message
    trigger.unread.append(b"x")
    harness.reactor.readable()
    harness.connection.write(b"three")
    harness.finish_iteration()
    assert harness.socket.taken == b"one two three"


def test_buffered_write_is_sent_before_a_large_write_in_the_next_iteration(
    harness,
) -> None:
    long = b"x" * 20_000
    trigger, _, _ = harness.accept(Echo(lambda _: harness.connection.write(long)))
    harness.connection.write(b"one ")
    trigger.unread.append(b"x")
    harness.reactor.readable()
    harness.finish_iteration()
    assert harness.socket.taken == b"one " + long


def test_no_more_data_is_sent_after_an_abort_discards_buffered_bytes(harness) -> None:
    harness.socket.capacity = 3
    harness.connection.write(b"abcdef")
    harness.finish_iteration()
    harness.reactor.readable()
    harness.connection.abortConnection()
    harness.socket.capacity = 100
    harness.connection.write(b"ghi")
    harness.finish_iteration()
    assert harness.socket.taken == b"abc"
    assert harness.protocol.lost
    assert harness.reactor.writers == []


def test_protocol_raising_base_exception_aborts_only_its_own_connection(
    harness, logged_failures
) -> None:
    class Panic(BaseException):
        """
        Like the panic exception of a Rust extension, this is not an ``Exception``.
        """

    def panic(_: object) -> None:
        raise Panic

    socket, broken, _ = harness.accept(Echo(panic))
    other, fine, _ = harness.accept(Echo())
    socket.unread.append(b"x")
    other.unread.append(b"y")
    harness.reactor.readable()
    assert (broken.lost, fine.lost, other.taken) == (True, False, b"y")
    assert [failure.type for failure in logged_failures] == [Panic]
    logged_failures.clear()


def test_response_is_sent_directly_after_an_acknowledgment_during_the_read(harness):
    harness.protocol.dataReceived = harness.connection.write
    harness.socket.unread.append(b"ping ")
    harness.poll_set.doRead()
    assert harness.socket.taken == b"ping "
    harness.connection.write(b"response")
    assert harness.socket.taken == b"ping response"
