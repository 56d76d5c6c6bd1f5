"""Tests accepted, refused, waiting and partitioned simulated peer connections."""

import pytest
from twisted.internet import error
from twisted.internet.protocol import Factory, Protocol

from tests.simulator.two_members import (
    MemberPair,
)


class Echo(Protocol):
    def dataReceived(self, data):
        self.transport.write(data.upper())


@pytest.fixture
def pair():
    return MemberPair()


def test_connection_to_a_simulated_peer_port_waits_until_the_member_accepts_it(pair):
    _, outcomes = pair.dial()
    pair.run(1)
    assert outcomes == []
    pair.server_port.accept(Factory.forProtocol(Echo))
    pair.run(1)
    assert outcomes[0].received == b"HELLO"


def test_peer_port_set_to_reject_closes_inbound_connections(pair):
    pair.server_port.reject()
    _, outcomes = pair.dial()
    pair.run(1)
    assert outcomes[0].lost


def test_stopped_process_refuses_connections(pair):
    pair.server_port.accept(Factory.forProtocol(Echo))
    _, before = pair.dial()
    pair.run(1)
    pair.server_port.process.end()
    pair.server_port.close()
    _, outcomes = pair.dial()
    pair.run(1)
    assert before[0].lost
    assert outcomes[0].type is error.ConnectionRefusedError


def test_address_without_a_listener_refuses_connections(pair):
    _, outcomes = pair.dial(url=3)
    pair.run(1)
    assert outcomes[0].type is error.ConnectionRefusedError


def test_data_sent_during_a_network_partition_is_delivered_after_it_heals(pair):
    pair.server_port.accept(Factory.forProtocol(Echo))
    _, outcomes = pair.dial()
    pair.run(0.0025)  # connected, with the request in flight
    pair.network.cut(2, 1)
    pair.run(9)
    assert not outcomes or outcomes[0].received == b""
    pair.network.heal()
    pair.run(1)
    assert outcomes[0].received == b"HELLO"


def test_canceled_attempt_leaves_no_connection_open(pair):
    attempt, outcomes = pair.dial()
    attempt.cancel()
    pair.server_port.accept(Factory.forProtocol(Echo))
    pair.run(1)
    assert len(outcomes) == 1
    assert pair.server_port.connections == pair.client_port.connections == 0
