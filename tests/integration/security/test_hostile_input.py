"""
Sends hostile input to all ports of a real member while it serves a normal client.

Set ``TEST_FUZZ_SECONDS`` to lengthen a run, and ``TEST_FUZZ_SEED`` to repeat it.
"""

import os
import random
import socket
import time
from collections import Counter
from contextlib import suppress

import pytest

from tests.integration.security.hostile import CLIENT, GET, PEER, SECURE, Attacker
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST, kill_all, start_all
from tests.support.tls_members import (
    CertificateDirectory,
    Client,
    LoadThread,
    secure_port,
    tls_cluster,
)

pytestmark = pytest.mark.slow

SECONDS = float(os.environ.get("TEST_FUZZ_SECONDS", "8"))
SEED = int(os.environ.get("TEST_FUZZ_SEED", random.randrange(1 << 32)))
GROWTH_BYTES_MAX = 200 << 20
WATCHERS = 2000


@pytest.fixture
def member(tmp_path):
    files = CertificateDirectory(tmp_path / "certificates")
    (server,) = tls_cluster(tmp_path, files, 1)
    server.options |= {
        "header-timeout": 1000,
        "body-timeout": 2000,
        "tls-handshake-timeout": 1000,
        "tls-handshakes-max": 50,
        "connections-max": WATCHERS + 200,
    }
    server.files = files
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


def test_hostile_input_harms_no_other_client(member, capsys):
    assert member.fetch("/v2/keys/kept", "PUT", "value=intact")[0] == 201
    port, peer = member.port, member.location.peer_port
    before = member.resident_bytes()
    attackers = [
        Attacker(target, attacks, SEED + number)
        for number, (target, attacks) in enumerate(
            [(port, CLIENT)] * 6
            + [(secure_port(member), SECURE)] * 2
            + [(peer, PEER)] * 2
        )
    ]
    honest = LoadThread(
        Client(member, member.files.context("anna"), keep=True), "honest"
    )
    for item in (*attackers, honest):
        item.start()
    time.sleep(SECONDS)

    def has_seen_enough():
        # Copy the counts, which the attackers are still changing.
        names = {name.partition(":")[0] for it in attackers for name in [*it.counts]}
        tried = all(attack.__name__ in names for attack in (*CLIENT, *SECURE, *PEER))
        has_failed = any(it.errors for it in (*attackers, honest))
        return has_failed or (tried and honest.done > SECONDS)

    try:
        until(has_seen_enough, f"every attack, and honest requests; seed {SEED}")
    finally:
        for item in (*attackers, honest):
            item.end()
    counts = sum((item.counts for item in attackers), Counter())
    with capsys.disabled():
        print(f"\nfuzz, seed {SEED}: {sum(counts.values())} visits")
        for name, count in sorted(counts.items()):
            print(f"  {name}: {count}")
    assert [item.errors for item in attackers] == [[]] * len(attackers), SEED
    assert honest.errors == [], SEED
    assert member.resident_bytes() - before < GROWTH_BYTES_MAX, SEED
    assert b'"value":"intact"' in member.fetch("/v2/keys/kept")[2]
    assert "Traceback" not in member.final_log(), SEED
    member.start()
    member.wait_ready()
    assert b'"value":"intact"' in member.fetch("/v2/keys/kept")[2]


def test_idle_watchers_survive_a_connection_flood(member):
    """
    Connections beyond the limit are rejected, and those within it are still served.
    """
    watchers = [
        socket.create_connection((HOST, member.port), timeout=WAIT_TIMEOUT_SECONDS)
        for _ in range(WATCHERS)
    ]
    try:
        for item in watchers:
            item.sendall(b"GET /v2/keys/w?wait=true HTTP/1.1\r\nHost: h\r\n\r\n")
        for item in watchers:
            assert item.recv(4096).startswith(b"HTTP/1.1 200")
        flood, rejected = [], 0
        for _ in range(400):
            try:
                flood.append(
                    socket.create_connection(
                        (HOST, member.port), timeout=WAIT_TIMEOUT_SECONDS
                    )
                )
            except ConnectionResetError:  # The reset can arrive before connect returns.
                rejected += 1
        # Only a silent flood spares the watches, so the member must accept all of it
        # before the first request, and close it before the next connection.
        for item in reversed(flood):
            with item, item.makefile("rb") as stream:
                try:
                    item.sendall(GET)
                    with suppress(OSError):  # It may have been reset.
                        item.shutdown(socket.SHUT_WR)
                    output = stream.read()  # empty if closed without a 503
                except ConnectionError:
                    output = b""
            rejected += not output or output.startswith(b"HTTP/1.1 503")
        assert rejected >= 200
        assert member.fetch("/v2/keys/w", "PUT", "value=now")[0] == 201
        for item in watchers:
            response = item.recv(4096)
            assert b'"value":"now"' in response
    finally:
        for item in watchers:
            item.close()
    assert "Traceback" not in member.final_log()
