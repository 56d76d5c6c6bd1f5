"""Tests that a member drops the writes whose clients gave up before it read them."""

from __future__ import annotations

import os
import select
import signal
import socket
import struct
import time
from types import SimpleNamespace

import pytest
from twisted.internet.interfaces import ISystemHandle
from zope.interface import alsoProvides

from kvd.net.abandonment import PROMPT_CLOSE_SECONDS, is_late_close
from tests.support.client_port import Port
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST, Implementation, cluster, kill_all, start_all
from tests.unit.embedding.mounted_helpers import MountedMember, _request

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"


def send_put(member, key):
    connection = socket.create_connection((HOST, member.port), WAIT_TIMEOUT_SECONDS)
    connection.sendall(b"PUT /v2/keys/%b?value=1 HTTP/1.1\r\nHost: kvd\r\n\r\n" % key)
    return connection


def reset(connection):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def is_stopped(member):
    with open(f"/proc/{member.pid}/stat") as file:
        return file.read().rpartition(")")[2].split()[0] == "T"


def test_paused_member_serves_only_the_writes_that_were_not_abandoned(tmp_path):
    (member,) = members = cluster(Implementation.KVD, tmp_path, 1)
    try:
        start_all(members)
        os.kill(member.pid, signal.SIGSTOP)
        until(lambda: is_stopped(member))
        reset(send_put(member, b"reset"))
        with send_put(member, b"half-closed") as waiting:
            waiting.shutdown(socket.SHUT_WR)
            with send_put(member, b"timed-out"):
                time.sleep(2 * PROMPT_CLOSE_SECONDS)
            os.kill(member.pid, signal.SIGCONT)
            assert waiting.recv(4096).startswith(b"HTTP/1.1 201 ")
        assert member.fetch("/v2/keys/later", "PUT", "value=1")[0] == 201
        for key in ("reset", "timed-out"):
            assert member.fetch(f"/v2/keys/{key}")[0] == 404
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
    assert not is_late_close(transport, busy_seconds)
    assert is_late_close(transport, busy_seconds + 3600)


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
