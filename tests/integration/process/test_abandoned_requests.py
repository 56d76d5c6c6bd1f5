"""Tests that a member drops the writes whose clients gave up before it read them."""

import ctypes
import os
import select
import signal
import socket
import ssl
import struct
import time
from contextlib import suppress
from types import SimpleNamespace

import grpc
import pytest
from twisted.internet.interfaces import ISystemHandle
from zope.interface import alsoProvides

from kvd.net.abandonment import (
    PROMPT_CLOSE_SECONDS,
    Close,
    is_retransmitting,
    judge_close,
)
from kvd.store.protobuf import messages as pb
from kvd.testing.servers import free_ports
from tests.support.client_port import Port
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    HOST,
    Implementation,
    call_v3,
    cluster,
    kill_all,
    start_all,
)
from tests.unit.embedding.mounted_helpers import MountedMember, _request
from tests.unit.replica.transport.network import TransportCluster

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
SO_ATTACH_FILTER = 26


def connect(port):
    return socket.create_connection((HOST, port), WAIT_TIMEOUT_SECONDS)


def connect_tls(port):
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context.wrap_socket(connect(port))


def connect_unix(path):
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(WAIT_TIMEOUT_SECONDS)
    connection.connect(path)
    return connection


def send_put(connection, key):
    connection.sendall(b"PUT /v2/keys/%b?value=1 HTTP/1.1\r\nHost: kvd\r\n\r\n" % key)
    return connection


def send_close_notify(connection):
    connection.setblocking(False)
    with suppress(ssl.SSLWantReadError):
        connection.unwrap()
    connection.settimeout(WAIT_TIMEOUT_SECONDS)


def read_to_end(connection):
    data = b""
    with connection, suppress(ssl.SSLZeroReturnError):
        while chunk := connection.recv(4096):
            data += chunk
    return data


def reset(connection):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def is_stopped(member):
    with open(f"/proc/{member.pid}/stat") as file:
        return file.read().rpartition(")")[2].split()[0] == "T"


@pytest.mark.parametrize("size", [1, 3])
def test_paused_member_serves_only_the_writes_that_were_not_abandoned(
    tmp_path, monkeypatch, size
):
    members = cluster(Implementation.KVD, tmp_path, size, **{"auto-tls": True})
    tls_ports = {}
    for member, port in zip(members, free_ports(size), strict=True):
        tls_ports[member] = port
        member.options["listen-client-urls"] += f",https://{HOST}:{port},unix://kvd:1"
    try:
        start_all(members)
        member = min(members, key=lambda it: it.options["name"] == it.leader_name())
        monkeypatch.chdir(member.location.directory)  # A socket's path must be short.
        # Exchange a request on each, so that the member has accepted the connections.
        tls = [connect_tls(tls_ports[member]) for _ in range(4)]
        unix = [connect_unix("kvd:1") for _ in range(2)]
        for connection in (*tls, *unix):
            assert send_put(connection, b"first").recv(4096).startswith(b"HTTP/1.1 20")
        os.kill(member.pid, signal.SIGSTOP)
        until(lambda: is_stopped(member))

        plain = send_put(connect(member.port), b"half-closed")
        plain.shutdown(socket.SHUT_WR)
        send_put(unix[0], b"unix-half-closed").shutdown(socket.SHUT_WR)
        send_close_notify(send_put(tls[0], b"close-notify"))
        send_close_notify(send_put(send_put(tls[1], b"pipelined-1"), b"pipelined-2"))
        send_close_notify(send_put(tls[2], b"close-notify-and-fin"))
        socket.socket.shutdown(tls[2], socket.SHUT_WR)  # This keeps the TLS session.

        reset(send_put(connect(member.port), b"reset"))
        with (
            send_put(connect(member.port), b"timed-out"),
            send_put(tls[3], b"tls-timed-out"),
            send_put(unix[1], b"unix-timed-out"),
        ):
            time.sleep(2 * PROMPT_CLOSE_SECONDS)
            send_close_notify(tls[3])
        os.kill(member.pid, signal.SIGCONT)

        for waiting in (plain, unix[0], *tls[:3]):
            before, *responses = read_to_end(waiting).split(b"HTTP/1.1 201 Created\r\n")
            assert (before, len(responses)) == (b"", 2 if waiting is tls[1] else 1)
        assert member.fetch("/v2/keys/later", "PUT", "value=1")[0] == 201
        for key in ("reset", "timed-out", "tls-timed-out", "unix-timed-out"):
            assert member.fetch(f"/v2/keys/{key}")[0] == 404, key
    finally:
        kill_all(members)


def test_paused_member_drops_the_canceled_puts_of_a_busy_grpc_connection(tmp_path):
    (member,) = members = cluster(Implementation.KVD, tmp_path, 1)
    try:
        start_all(members)
        with grpc.insecure_channel(f"{HOST}:{member.port}") as channel:
            put = channel.unary_unary(
                "/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString
            )
            put(pb.PutRequest(key=b"k"))
            os.kill(member.pid, signal.SIGSTOP)
            until(lambda: is_stopped(member))
            abandoned = pb.PutRequest(key=b"k", value=bytes(1000))
            calls = [put.future(abandoned) for _ in range(200)]
            time.sleep(2 * PROMPT_CLOSE_SECONDS)
            for call in calls:
                call.cancel()
            awaited = put.future(pb.PutRequest(key=b"k"))
            time.sleep(PROMPT_CLOSE_SECONDS)  # gRPC's threads send the cancellations.
            os.kill(member.pid, signal.SIGCONT)
            awaited.result(WAIT_TIMEOUT_SECONDS)
        assert call_v3(member, "kv/range", key="aw==")["kvs"][0]["version"] == "2"
    finally:
        kill_all(members)


@pytest.fixture
def sockets():
    """The client's and the server's end of a TCP connection."""
    with (
        socket.create_server((HOST, 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as accepted,
    ):
        yield client, accepted


def with_socket(transport, accepted):
    """Put a real socket below a fake transport."""
    transport.getHandle = lambda: accepted
    alsoProvides(transport, ISystemHandle)
    return transport


def reset_connection(client, accepted):
    reset(client)
    select.select([accepted], [], [], WAIT_TIMEOUT_SECONDS)


def test_prompt_close_is_not_late_because_a_busy_member_notices_it_late(sockets):
    client, accepted = sockets
    transport = with_socket(SimpleNamespace(), accepted)
    client.shutdown(socket.SHUT_WR)
    busy_seconds = 1.5 * PROMPT_CLOSE_SECONDS
    time.sleep(busy_seconds)
    assert judge_close(transport, busy_seconds) is Close.WAITS
    assert judge_close(transport, busy_seconds + 3600) is Close.GAVE_UP


def lose_all_packets(receiver):
    """Give a socket a filter with the single instruction ``return 0``."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
    description = struct.pack("HP", 1, ctypes.addressof(program))
    receiver.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, description)


@pytest.mark.parametrize("is_lost", [False, True])
def test_only_a_peer_connection_that_has_lost_packets_is_reset(sockets, is_lost):
    sender, receiver = sockets
    peers = TransportCluster(3).start()
    transport = peers.members[0].transport
    stream = with_socket(transport._peers[2].connection.transport, sender)
    healthy = transport._peers[3].connection.transport
    if is_lost:
        lose_all_packets(receiver)
    sender.sendall(b"a forwarded write")
    if is_lost:
        until(lambda: is_retransmitting(stream))
    transport.discard_lost_messages()
    assert (stream.disconnecting, healthy.disconnecting) == (is_lost, False)


@pytest.mark.parametrize("is_reset", [False, True])
def test_starting_member_drops_a_large_write_after_a_reset(sockets, is_reset):
    port = Port(is_open=False)
    client = port.connect()
    with_socket(client.wire, sockets[1])
    client.send(_request("", "PUT", "/v2/keys/a", FORM, "value=" + "x" * 20_000))
    if is_reset:
        reset_connection(*sockets)
    port.site.start_serving()
    port.settle()
    assert port.request("GET", "/v2/keys/a").status == (404 if is_reset else 200)


@pytest.mark.parametrize("is_reset", [False, True])
def test_site_drops_a_write_that_it_reads_after_a_reset(sockets, is_reset):
    site = MountedMember()
    channel, transport = site.connect()
    with_socket(transport, sockets[1])
    if is_reset:
        reset_connection(*sockets)
    channel.dataReceived(_request("/kvd", "PUT", "/v2/keys/a?value=1"))
    site.port.settle()
    assert site.port.request("GET", "/v2/keys/a").status == (404 if is_reset else 200)
