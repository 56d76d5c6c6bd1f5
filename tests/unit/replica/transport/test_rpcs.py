"""Peer RPCs: the bytes that kvd 1.0 expects, and the limits that AMP itself lacks."""

import struct

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.protocols import amp

from kvd.errors import PeerError, RpcDeclined
from kvd.replica.transport.box_connection import BOX_KEYS_MAX, REQUESTS_PER_READ_MAX
from kvd.replica.transport.commands import BytesReceived, GenericRpc, Ping
from tests.unit.replica.transport.garbage_helpers import box
from tests.unit.replica.transport.network import TransportCluster
from tests.unit.replica.transport.raw_peer import RawPeerClient


def connected():
    """Return the cluster, the accepting member, and both ends of its connection."""
    cluster = TransportCluster().start()
    one, two = cluster.members
    return cluster, two, *cluster.streams(one, two)[0]


def test_rpc_requests_responses_and_errors_keep_the_wire_format_of_release_1_0():
    cluster, two, client, server = connected()
    two.events.rpc_received = lambda _, body: (
        succeed(body) if body else fail(PeerError("no"))
    )
    tag = sum(b"_ask" in sent for sent in amp.parseString(bytes(client.written)))
    assert tag < 7
    first, second, third = (b"%x" % (tag + step) for step in (1, 2, 3))
    client.written.clear()
    server.written.clear()
    client.protocol.callRemote(Ping)
    client.protocol.send_one_way(BytesReceived, size=1)  # uses no tag
    client.protocol.callRemote(GenericRpc, kind=b"k", body=b"b")
    client.protocol.callRemote(GenericRpc, kind=b"k", body=b"").addErrback(
        lambda _: None
    )
    cluster.run(0.001)
    assert client.written == (
        box(_ask=first, _command=b"Ping")
        + box(_command=b"Received", size=struct.pack(">Q", 1))
        + box(_ask=second, _command=b"Question", kind=b"k", body=b"b")
        + box(_ask=third, _command=b"Question", kind=b"k", body=b"")
    )
    assert server.written == (
        box(_answer=first)
        + box(_answer=second, body=b"b")
        + box(_error=third, _error_code=b"declined", _error_description=b"no")
    )


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({}, "the peer returned an error without a description"),
        ({"_error_code": b"UNHANDLED", "_error_description": b"a\nb"}, "a?b"),
        ({"_error_description": b"x" * 5000}, "x" * 300),
    ],
)
def test_amp_error_response_is_kept_for_a_caller_that_adds_its_errback_later(
    fields, message
):
    cluster, two, client, server = connected()
    two.events.rpc_received = lambda *_: Deferred()
    client.written.clear()
    response = client.protocol.callRemote(GenericRpc, kind=b"", body=b"")
    (request,) = amp.parseString(bytes(client.written))
    server.write(box(_error=request[b"_ask"], **fields))
    cluster.run(0.001)
    failures = []
    response.addErrback(failures.append)
    assert [(f.type, str(f.value)) for f in failures] == [(RpcDeclined, message)]
    assert not client.lost


def test_a_bug_in_a_responder_is_logged_and_drops_the_connection(logged_failures):
    cluster, _two, client, server = connected()
    server.protocol.rpc_received = lambda *_: 1 / 0
    server.written.clear()
    failures = []
    client.protocol.callRemote(GenericRpc, kind=b"", body=b"").addErrback(
        failures.append
    )
    cluster.run(0.001)
    assert logged_failures.pop().type is ZeroDivisionError
    assert failures[0].type is PeerError
    assert server.lost
    assert not server.written


@pytest.mark.parametrize("excess", [0, 1])
def test_number_of_requests_handled_per_socket_read_is_limited(excess):
    cluster = TransportCluster().start()
    raw = RawPeerClient(cluster, cluster.members[0]).hello()
    for _ in range(2):
        raw.write(box(_command=b"Ping", _ask=b"1") * (REQUESTS_PER_READ_MAX + excess))
    assert raw.closed == bool(excess)


def test_amp_box_that_endlessly_repeats_one_key_is_rejected():
    cluster = TransportCluster().start()
    raw = RawPeerClient(cluster, cluster.members[0]).hello()
    assert not raw.write(b"\0\1a\0\0" * BOX_KEYS_MAX).closed
    assert raw.write(b"\0\1a\0\0").closed


def test_the_starttls_command_of_amp_is_not_served():
    cluster = TransportCluster().start()
    raw = RawPeerClient(cluster, cluster.members[0]).hello()
    raw.received.clear()
    assert raw.write(box(_command=b"StartTLS", _ask=b"2")).closed
    assert not raw.received
