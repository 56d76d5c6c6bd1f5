"""``Question`` RPCs between members: responses, errors and limits."""

import pytest
from twisted.internet.defer import Deferred, fail, succeed

from kvd.errors import PeerError
from kvd.replica.transport.commands import RPC_BYTES_MAX, RPCS_IN_FLIGHT_MAX
from kvd.replica.transport.message_connection import UNREAD_MAX
from tests.unit.replica.transport.garbage_helpers import box
from tests.unit.replica.transport.network import TransportCluster


def connected(count=2):
    cluster = TransportCluster(count).start()
    return cluster, *cluster.members


def outcome(cluster, response, seconds=0.01):
    got = []
    response.addErrback(lambda failure: failure.value).addCallback(got.append)
    cluster.run(seconds)
    return got[0] if got else None


def test_rpcs_work_in_both_directions():
    cluster, one, two = connected()
    two.events.rpc_received = lambda kind, body: succeed(kind + b" " + body)
    one.events.rpc_received = lambda kind, body: succeed(body * 2)
    assert outcome(cluster, one.transport.call_member(2, b"echo", b"x")) == b"echo x"
    assert outcome(cluster, two.transport.call_member(1, b"twice", b"y")) == b"yy"


def test_rpc_response_at_the_size_limit_succeeds_and_a_larger_one_fails():
    cluster, one, two = connected()
    two.events.rpc_received = lambda _, body: succeed(body)
    longest = bytes(RPC_BYTES_MAX)
    assert outcome(cluster, one.transport.call_member(2, b"echo", longest)) == longest
    two.events.rpc_received = lambda _, body: succeed(body + b"!")
    error = outcome(cluster, one.transport.call_member(2, b"echo", longest))
    assert "too large" in str(error)
    assert one.transport.connected_peers() == {2}


def test_declined_rpc_keeps_the_connection_open():
    cluster, one, two = connected()
    two.events.rpc_received = lambda *_: fail(PeerError("this member does not lead"))
    error = outcome(cluster, one.transport.call_member(2, b"lease", b""))
    assert isinstance(error, PeerError)
    assert "does not lead" in str(error)
    assert one.transport.connected_peers() == {2}


def test_rpc_uses_the_inbound_connection_if_there_is_no_outbound_connection():
    cluster = TransportCluster()
    one, two = cluster.members
    cluster.network.unreachable.add(two.url)
    cluster.start()
    two.events.rpc_received = lambda _, body: succeed(body)
    assert one.transport.connected_peers() == frozenset()
    assert outcome(cluster, one.transport.call_member(2, b"echo", b"back")) == b"back"


def test_rpc_without_a_connection_fails_asynchronously():
    cluster, one, _ = connected()
    response = one.transport.call_member(9, b"echo", b"")
    assert not response.called
    assert "no connection" in str(outcome(cluster, response))


def test_lost_connection_fails_its_pending_rpcs():
    cluster, one, two = connected()
    two.events.rpc_received = lambda *_: Deferred()
    response = one.transport.call_member(2, b"echo", b"")
    cluster.streams(one, two)[0][0].protocol.drop("a cut")
    assert isinstance(outcome(cluster, response), PeerError)


def test_malformed_rpc_response_fails_the_rpc_and_the_connection():
    cluster, one, two = connected()
    two.events.rpc_received = lambda *_: succeed(b"")
    server = cluster.streams(one, two)[0][1].protocol
    server.sendBox = lambda sent: server.transport.write(box(_answer=sent[b"_answer"]))
    response = one.transport.call_member(2, b"echo", b"")
    assert "malformed AMP message" in str(outcome(cluster, response))
    assert server.closed


@pytest.mark.parametrize("reason", ["x" * 70_000, "\udcff"])
def test_rpc_error_with_an_overlong_or_unprintable_message_still_reaches_the_caller(
    reason,
):
    cluster, one, two = connected()
    two.events.rpc_received = lambda *_: fail(PeerError(reason))
    error = outcome(cluster, one.transport.call_member(2, b"echo", b""))
    assert str(error)[0] == reason[0].replace("\udcff", "?")
    assert one.transport.connected_peers() == {2}


def test_number_of_rpcs_in_flight_is_limited_by_both_sender_and_receiver():
    cluster, one, two = connected()
    waiting = []

    def later(*_):
        waiting.append(Deferred())
        return waiting[-1]

    two.events.rpc_received = later
    requested = [
        one.transport.call_member(2, b"", b"") for _ in range(RPCS_IN_FLIGHT_MAX)
    ]
    # A canceled RPC still counts toward the limit.
    requested[0].addErrback(lambda _: None).cancel()
    assert "too many" in str(outcome(cluster, one.transport.call_member(2, b"", b"")))
    assert len(waiting) == RPCS_IN_FLIGHT_MAX
    waiting[0].callback(b"")
    cluster.run(0.01)
    last = one.transport.call_member(2, b"", b"")
    cluster.run(0.01)
    assert len(waiting) == RPCS_IN_FLIGHT_MAX + 1
    # Exceeding the limit anyway is a protocol violation.
    connection = cluster.streams(one, two)[0][0].protocol
    connection._outbound_rpcs = 0
    cluster.run(0)
    rejected = one.transport.call_member(2, b"", b"")
    assert "connection" in str(outcome(cluster, rejected))
    for item in (*requested[1:], last):
        item.addErrback(lambda _: None)


def test_peer_that_reads_no_rpc_responses_is_disconnected():
    cluster, one, two = connected()
    two.events.rpc_received = lambda *_: succeed(bytes(RPC_BYTES_MAX))
    (client, server) = cluster.streams(one, two)[0]
    client.reading = False
    for _ in range(UNREAD_MAX + 10):
        client.protocol._outbound_rpcs = 0
        one.transport.call_member(2, b"", b"").addErrback(lambda _: None)
        cluster.run(0)
    cluster.run(0.01)
    assert server.lost
    assert server.buffer_max_seen < (UNREAD_MAX + 5) * 65_536


@pytest.mark.parametrize("purpose", ["snapshot", "founding"])
def test_rpc_on_a_snapshot_or_bootstrap_connection_fails(purpose):
    cluster, one, two = connected()
    server = cluster.streams(one, two)[0][1].protocol
    server.purpose = purpose
    response = one.transport.call_member(2, b"", b"")
    assert isinstance(outcome(cluster, response), PeerError)


def test_rpc_fails_if_the_receiver_is_stopping_or_the_sender_is_unknown():
    cluster, one, two = connected()
    two.events.rpc_received = lambda _, body: succeed(body)
    two.transport._running = False
    assert "stopping" in str(outcome(cluster, one.transport.call_member(2, b"", b"")))
    two.transport._running = True
    two.transport._peers.clear()
    assert "not a known member" in str(
        outcome(cluster, one.transport.call_member(2, b"", b""))
    )
