"""Tests accepted, refused, waiting and partitioned simulated peer connections."""

from random import Random

import pytest
from twisted.internet import error
from twisted.internet.protocol import Factory, Protocol

from kvd.testing.clock import MachineClock, SimulatedProcess, Timeline
from tests.simulator.network import Network
from tests.simulator.peerport import PeerPort


class Echo(Protocol):
    def dataReceived(self, data):
        self.transport.write(data.upper())


class HelloClient(Protocol):
    def __init__(self):
        self.received = b""
        self.lost = False

    def connectionMade(self):
        self.transport.write(b"hello")

    def dataReceived(self, data):
        self.received += data

    def connectionLost(self, reason):
        self.lost = True


class World:
    """Two members, of which member 1 connects to member 2."""

    def __init__(self):
        self.timeline = Timeline()
        self.network = Network(self.timeline, Random(1))
        self.ports = {}
        self.client_port, self.server_port = self.port(1), self.port(2)

    def port(self, member_id):
        clock = MachineClock(self.timeline, epoch_ns=0)
        process = SimulatedProcess(self.timeline, clock, crashed=lambda: None)
        return PeerPort(
            self.network,
            process,
            ports=self.ports,
            member_id=member_id,
            addresses=lambda: {member_id},
        )

    def dial(self, url=2):
        """Connect, and return the Deferred and a list that collects its outcome."""
        attempt = self.client_port.connect(url).connect(
            Factory.forProtocol(HelloClient)
        )
        outcomes = []
        attempt.addBoth(outcomes.append)
        return attempt, outcomes

    def run(self, seconds):
        self.timeline.run(self.timeline.now + seconds)


@pytest.fixture
def world():
    return World()


def test_connection_to_a_simulated_peer_port_waits_until_the_member_accepts_it(world):
    _, outcomes = world.dial()
    world.run(1)
    assert outcomes == []
    world.server_port.accept(Factory.forProtocol(Echo))
    world.run(1)
    assert outcomes[0].received == b"HELLO"


def test_peer_port_set_to_reject_closes_inbound_connections(world):
    world.server_port.reject()
    _, outcomes = world.dial()
    world.run(1)
    assert outcomes[0].lost


def test_stopped_process_refuses_connections(world):
    world.server_port.accept(Factory.forProtocol(Echo))
    _, before = world.dial()
    world.run(1)
    world.server_port.process.end()
    world.server_port.close()
    _, outcomes = world.dial()
    world.run(1)
    assert before[0].lost
    assert outcomes[0].type is error.ConnectionRefusedError


def test_address_without_a_listener_refuses_connections(world):
    _, outcomes = world.dial(url=3)
    world.run(1)
    assert outcomes[0].type is error.ConnectionRefusedError


def test_data_sent_during_a_network_partition_is_delivered_after_it_heals(world):
    world.server_port.accept(Factory.forProtocol(Echo))
    _, outcomes = world.dial()
    world.run(0.0025)  # connected, with the request in flight
    world.network.cut(2, 1)
    world.run(9)
    assert not outcomes or outcomes[0].received == b""
    world.network.heal()
    world.run(1)
    assert outcomes[0].received == b"HELLO"


def test_canceled_attempt_leaves_no_connection_open(world):
    attempt, outcomes = world.dial()
    attempt.cancel()
    world.server_port.accept(Factory.forProtocol(Echo))
    world.run(1)
    assert len(outcomes) == 1
    assert world.server_port.connections == world.client_port.connections == 0
