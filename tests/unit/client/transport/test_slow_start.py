"""Tests that abandoned TLS handshakes do not keep a client from ever connecting."""

import json

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectError
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure

from kvd.client import Closed, Limits, OutcomeUnknown, v3
from kvd.client.transport import connections
from kvd.client.transport.slow_start import SlowStart
from kvd.net.http_client import RequestNotSentError
from tests.unit.client.cluster import is_pending, result
from tests.unit.client.recipes.wire import cancel

BODY = json.dumps({"header": {"revision": "1"}}).encode()
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(BODY), BODY)


class Socket(StringTransport):
    """A connection whose handshake lasts until the test responds to its request."""

    def __init__(self, factory):
        super().__init__()
        self.transport = self  # where the TLS layer would have its own transport
        self.protocol = factory.buildProtocol(None)
        self.protocol.makeConnection(self)

    def respond(self):
        """Respond to the pending request, and return its target."""
        target = self.value().split()[1].decode()
        self.clear()
        self.protocol.dataReceived(RESPONSE)
        return target


class Network:
    """A client of one endpoint, and the connections that it has tried to open."""

    def __init__(self, scheme="https", **options):
        self.reactor = MemoryReactorClock()
        self.reactor.nameResolver = self
        self.client = v3.Client(self.reactor, f"{scheme}://kvd.example:2379", **options)

    def resolveHostName(self, receiver, _host):
        receiver.addressResolved(IPv4Address("TCP", "127.0.0.1", 0))
        receiver.resolutionComplete()

    @property
    def opened(self):
        return len(self.reactor.tcpClients)

    def abandon_handshake(self, seconds):
        reading = self.client.get("k")
        self.accept_last()
        self.reactor.advance(seconds)
        cancel(reading)

    def accept_last(self):
        return Socket(self.reactor.tcpClients[-1][2])

    def refuse_last(self):
        factory = self.reactor.tcpClients[-1][2]
        factory.clientConnectionFailed(None, Failure(ConnectError()))


@pytest.fixture(autouse=True)
def _without_encryption(monkeypatch):
    monkeypatch.setattr(
        connections,
        "connect_with_tls",
        lambda endpoint, _creator, factory, _clock: endpoint.connect(factory),
    )


@pytest.fixture
def network():
    """A client that has just abandoned a handshake after 9 s, and opens a spare."""
    network = Network()
    network.abandon_handshake(9)
    assert network.opened == 2
    return network


def test_calls_that_give_up_open_no_more_connections_and_the_next_is_served(network):
    spare = network.accept_last()
    for _ in range(10):
        cancel(network.client.put("k", "v"))
    assert (spare.respond(), spare.value()) == ("/version", b"")
    reading = network.client.get("k")
    assert spare.respond() == "/v3/kv/range"
    assert (result(reading), network.opened) == (None, 2)


def test_newest_call_is_served_first_and_the_pool_grows_for_the_others(network):
    first = network.accept_last()
    older, newer = network.client.get("k"), network.client.get("k")
    first.respond()
    second = network.accept_last()
    second.respond()
    second.respond()
    assert (result(older), is_pending(newer), network.opened) == (None, True, 3)


@pytest.mark.parametrize(
    ("seconds", "counts"),
    [
        ([3, 3, 3, 3], [1, 2, 4, 8]),
        ([3, 3, 4, 4], [1, 2, 1, 1]),
        ([6, 4, 3], [1, 1, 1]),
        ([0.2, 2, 0.5], [2, 4, 8]),
    ],
    ids=["distant member", "busy member", "recovering member", "jitter"],
)
def test_spares_double_unless_that_makes_them_slower(seconds, counts):
    clock, spares, seen = Clock(), [], []

    async def open_spare():
        spares.append(spare := Deferred())
        return await spare

    slow_start = SlowStart(clock, 2, open_spare)
    slow_start.record_abandoned_handshake(12)
    for _ in range(20):
        slow_start.wait()
    for duration in seconds:
        clock.advance(duration)
        for _ in range(len(spares)):
            spares.pop(0).callback(True)
        seen.append(len(spares))
    assert seen == counts


def test_wait_for_a_connection_counts_toward_the_timeout_of_an_attempt(network):
    spare = network.accept_last()
    writing = network.client.put("k", "v")
    network.reactor.advance(6)
    spare.respond()
    network.reactor.advance(4)
    with pytest.raises(OutcomeUnknown, match="no response within 10 s"):
        result(writing)


def test_call_that_newer_ones_keep_overtaking_times_out_and_is_tried_again():
    attempts = []
    network = Network(observe=lambda _, request: attempts.append(request.target))
    network.abandon_handshake(9)
    network.client.put("k", "v")
    for _ in range(10):
        spare = network.accept_last()
        network.reactor.advance(1)
        network.client.get("k")
        spare.respond()
    assert attempts.count("/v3/kv/txn") == 2


def test_calls_open_their_own_connections_again_once_nobody_waits(network):
    network.accept_last().respond()
    for _ in range(5):
        network.client.get("k")
    assert network.opened == 2 + 4


def test_client_that_keeps_no_idle_connections_gets_past_the_spare():
    network = Network(limits=Limits(idle_max=0))
    network.abandon_handshake(9)
    spare, reading = network.accept_last(), network.client.get("k")
    spare.respond()
    assert (network.accept_last().respond(), result(reading)) == ("/v3/kv/range", None)


def test_failed_spare_lets_the_waiting_calls_connect(network):
    for _ in range(3):
        network.client.get("k")
    network.refuse_last()
    assert network.opened == 2 + 3


def test_hanging_spare_is_joined_by_another_that_may_reach_another_member(network):
    network.accept_last()
    network.reactor.advance(Limits().connect_seconds)
    reading = network.client.get("k")
    other = network.accept_last()
    assert [other.respond(), other.respond()] == ["/version", "/v3/kv/range"]
    assert result(reading) is None


def test_call_that_stops_waiting_for_a_connection_counts_as_not_sent():
    """The failure detector and the timeout cancel the wait, and may resend a write."""
    slow_start = SlowStart(Clock(), 2, wait_forever)
    slow_start.record_abandoned_handshake(1)
    waiting = slow_start.wait()
    waiting.cancel()
    with pytest.raises(RequestNotSentError):
        result(waiting)


async def wait_forever():
    await Deferred()


def test_renewal_and_watch_do_not_wait_for_a_spare(network):
    network.client.for_renewal(30).get("k")
    network.client.watch("k", after=1).next().addErrback(lambda it: it.trap(Closed))
    assert network.opened == 2 + 2


def test_closing_the_client_aborts_the_spare_and_opens_no_other():
    network = Network()
    in_flight = network.client.get("k")
    cancel(network.client.get("k"))
    spare = network.accept_last()
    network.client.close()
    cancel(in_flight)
    assert (spare.disconnecting, network.opened) == (True, 3)


def test_call_that_outlives_the_canceled_one_opens_its_own_connection():
    network = Network()
    network.abandon_handshake(0.1)
    network.client.get("k")
    network.reactor.advance(0.12)
    assert network.opened == 2
    network.reactor.advance(0.01)
    assert network.opened == 3


def test_wait_is_extended_if_a_more_patient_call_is_canceled_meanwhile():
    clock = Clock()
    slow_start = SlowStart(clock, 2, wait_forever)
    slow_start.record_abandoned_handshake(0.1)
    waiting = slow_start.wait()
    for seconds in 1, 0.1:
        slow_start.record_abandoned_handshake(seconds)
    clock.pump([0.125, 1])
    assert is_pending(waiting)
    clock.advance(0.125)
    assert result(waiting) is None


def test_patience_of_an_earlier_slow_start_is_forgotten(network):
    spare = network.accept_last()
    spare.respond()
    network.client.get("k")
    network.abandon_handshake(0.1)
    network.client.get("k")
    network.reactor.advance(0.2)
    assert network.opened == 2 + 3


def test_cancellation_on_an_established_connection_opens_no_spare():
    network = Network()
    network.client.get("k")
    network.accept_last().respond()
    cancel(network.client.get("k"))
    assert network.opened == 1


def test_cancellation_without_tls_opens_no_spare():
    network = Network("http")
    network.abandon_handshake(1)
    assert network.opened == 1
