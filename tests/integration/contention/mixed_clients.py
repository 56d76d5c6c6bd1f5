"""
The blocking, asyncio and Twisted clients, ``kvctl lock`` and ``etcdctl lock`` contend
for one lock, while leaders are killed.

``make lock-contention`` runs this against kvd and etcd. Set
``TEST_CONTENTION_OLD_PYTHON`` to add the clients of an earlier release.
"""

import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.integration.conftest import require
from tests.integration.contention.worker import OLD_PYTHON
from tests.support.polling import until
from tests.support.servers import (
    Implementation,
    cluster,
    kill_all,
    missing_tools,
    start_all,
)

KILLS = 3
HOLDS_MIN = 5  # that each contender must complete after each kill

PREAMBLE = """
import sys, time

def critical_section(name, token):
    with open("journal", "a", buffering=1) as journal:
        print("enter", name, token, file=journal)
        time.sleep(0.03)
        print("leave", name, token, file=journal)
"""
PROGRAMS = {
    "sync": """
from kvd.client.sync import Client

with Client(sys.argv[1:]) as client:
    while True:
        with client.lock("lock") as held:
            critical_section("sync", held.token)
""",
    "aio": """
import asyncio
from kvd.client.aio import Client

async def main():
    async with Client(sys.argv[1:]) as client:
        while True:
            async with client.lock("lock") as held:
                await asyncio.to_thread(critical_section, "aio", held.token)

asyncio.run(main())
""",
    "twisted": """
from twisted.internet.task import react
from kvd.client.recipes import Lock
from kvd.client.v3 import Client

async def main(reactor):
    client = Client(reactor, sys.argv[1:])
    while True:
        async with Lock(client, "lock") as held:
            critical_section("twisted", held.token)

react(main)
""",
}
# etcdctl exits when a request fails. It has no token, so it writes "-".
ETCDCTL = """
while true; do
    ETCDCTL_API=3 etcdctl --endpoints "$0" lock --ttl 10 lock -- sh -c '
        echo enter etcdctl - >> journal; sleep 0.03; echo leave etcdctl - >> journal'
done
"""
KVCTL = """
while true; do
    "$1" -m kvd.cli.kvctl --endpoints "$0" lock --ttl 10 lock sh -c '
        echo enter kvctl $ETCD_LOCK_REV >> journal; sleep 0.03
        echo leave kvctl $ETCD_LOCK_REV >> journal'
done
"""


@pytest.fixture(params=Implementation, ids=lambda make: make.value)
def members(request, tmp_path):
    require(not missing_tools("etcd", "etcdctl"), "etcd and etcdctl 3.4")
    servers = cluster(request.param, tmp_path, 3, **{"enable-grpc-gateway": True})
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


@pytest.fixture
def contenders(members, tmp_path):
    urls = [member.url for member in members]
    commands = {
        name: [sys.executable, "-c", PREAMBLE + program, *urls]
        for name, program in PROGRAMS.items()
    }
    commands["etcdctl"] = ["sh", "-c", ETCDCTL, ",".join(urls)]
    commands["kvctl"] = ["sh", "-c", KVCTL, ",".join(urls), sys.executable]
    if OLD_PYTHON:
        program = PREAMBLE + PROGRAMS["sync"].replace('"sync"', '"old"')
        commands["old"] = [OLD_PYTHON, "-c", program, *urls]
    (tmp_path / "journal").touch()
    processes = {
        name: subprocess.Popen(command, cwd=tmp_path, start_new_session=True)
        for name, command in commands.items()
    }
    yield processes
    for process in processes.values():
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def test_lock_is_mutually_exclusive_across_all_clients_while_leaders_are_killed(
    members, contenders, tmp_path
):
    def journal():
        lines = (tmp_path / "journal").read_text().split("\n")[:-1]
        return [tuple(line.split()) for line in lines]

    def wait_for_holds():
        start = len(journal())

        def has_progressed():
            assert [
                name for name, it in contenders.items() if it.poll() is not None
            ] == []
            names = [name for verb, name, _ in journal()[start:] if verb == "leave"]
            return all(names.count(name) >= HOLDS_MIN for name in contenders)

        until(has_progressed, lambda: journal()[-20:])

    wait_for_holds()
    by_name = {member.name: member for member in members}
    for _ in range(KILLS):
        leader = by_name[until(members[0].leader_name)]
        leader.kill()
        wait_for_holds()
        leader.start()
        leader.wait_ready()
    lines = journal()
    for entered, left in zip(lines[::2], lines[1::2], strict=False):
        assert (entered[0], left) == ("enter", ("leave", *entered[1:]))
    tokens = [int(token) for _, _, token in lines[::2] if token != "-"]
    assert tokens == sorted(set(tokens))
    print(f"{len(lines) // 2} acquisitions without overlap")
