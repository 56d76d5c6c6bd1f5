"""Tests that a paused member drops the writes whose clients have given up meanwhile."""

from __future__ import annotations

import os
import signal
import socket
import struct
import time
from types import SimpleNamespace

from twisted.internet.interfaces import ISystemHandle
from zope.interface import alsoProvides

from kvd.net.abandonment import PROMPT_CLOSE_SECONDS, is_late_close
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST, Implementation, cluster, kill_all, start_all


def send_put(member, key):
    connection = socket.create_connection((HOST, member.port), WAIT_TIMEOUT_SECONDS)
    connection.sendall(b"PUT /v2/keys/%b?value=1 HTTP/1.1\r\nHost: kvd\r\n\r\n" % key)
    return connection


def is_stopped(member):
    with open(f"/proc/{member.pid}/stat") as file:
        return file.read().rpartition(")")[2].split()[0] == "T"


def test_paused_member_serves_only_the_writes_that_were_not_abandoned(tmp_path):
    (member,) = members = cluster(Implementation.KVD, tmp_path, 1)
    try:
        start_all(members)
        os.kill(member.pid, signal.SIGSTOP)
        until(lambda: is_stopped(member))
        with send_put(member, b"reset") as reset:
            linger = struct.pack("ii", 1, 0)
            reset.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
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


def test_prompt_close_is_not_late_because_a_busy_member_notices_it_late():
    with (
        socket.create_server((HOST, 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as accepted,
    ):
        transport = SimpleNamespace(getHandle=lambda: accepted)
        alsoProvides(transport, ISystemHandle)
        client.shutdown(socket.SHUT_WR)
        busy_seconds = 1.5 * PROMPT_CLOSE_SECONDS
        time.sleep(busy_seconds)
        assert not is_late_close(transport, busy_seconds)
        assert is_late_close(transport, busy_seconds + 3600)
