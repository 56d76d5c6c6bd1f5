"""Tests accepted, refused, waiting and partitioned simulated peer connections."""

import pytest
from twisted.internet import error
from twisted.internet.protocol import Factory, Protocol

from tests.simulator.two_members import (
    World,
)


class Echo(Protocol):
    def dataReceived(self, data):
        self.transport.write(data.upper())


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
