"""
Every lock that the documentation shows provides mutual exclusion under contention.

``etcdctl lock`` also stands for Go's ``concurrency.Mutex``, which implements it.
"""

import os
import re
import shlex
import signal
import subprocess
import sys

import pytest

from tests.integration.conftest import SUBJECT, run
from tests.support.pages import ROOT
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import cluster, kill_all, start_all

# The first holder stays inside until the test has seen every contender try the lock.
CRITICAL_SECTION = """
echo enter >> journal
until [ -e proceed ]; do sleep 0.05; done
sleep 0.1
echo leave >> journal
"""

RECIPE = """
import subprocess, sys
from twisted.internet.task import react
from twisted.internet.threads import deferToThread
from kvd.client.recipes import Lock
from kvd.client.v3 import Client

async def main(reactor):
    client = Client(reactor, [sys.argv[1]])
    async with Lock(client, sys.argv[2]):
        await deferToThread(subprocess.run, ["sh", "critical.sh"], check=True)
    await client.close()

react(main)
"""

BLOCKING = """
import subprocess, sys
from kvd.client.sync import Client

with Client([sys.argv[1]]) as client, client.lock(sys.argv[2]):
    subprocess.run(["sh", "critical.sh"], check=True)
"""

PYTHON = shlex.quote(sys.executable)
KVCTL = f"{PYTHON} -m kvd.cli.kvctl --api 2 --endpoints $URL"
CONTENDERS = {
    "etcdctl": "ETCDCTL_API=3 etcdctl --endpoints $URL lock $LOCK -- sh critical.sh",
    "v3 recipe": f"{PYTHON} v3.py $URL $LOCK",
    "blocking client": f"{PYTHON} blocking.py $URL $LOCK",
    "kvctl": (
        f"until {KVCTL} mk --ttl 600 $LOCK $$; do touch rejected; sleep 0.2; done; "
        f"sh critical.sh; {KVCTL} rm --with-value $$ $LOCK"
    ),
}


@pytest.fixture
def server(tmp_path):
    options = {"enable-grpc-gateway": True}
    (server,) = cluster(SUBJECT, tmp_path / "cluster", 1, **options)
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


@pytest.mark.slow
@pytest.mark.parametrize(
    "names",
    [
        ("etcdctl", "etcdctl", "v3 recipe", "v3 recipe", "blocking client"),
        ("kvctl",) * 2,
    ],
    ids=["v3", "kvctl"],
)
def test_documented_lock_examples_allow_one_holder_at_a_time(
    etcdctl_installed, server, tmp_path, names
):
    (tmp_path / "critical.sh").write_text(CRITICAL_SECTION)
    (tmp_path / "v3.py").write_text(RECIPE)
    (tmp_path / "blocking.py").write_text(BLOCKING)
    journal = tmp_path / "journal"
    journal.touch()

    def all_have_tried():
        if (tmp_path / "rejected").exists() or len(journal.read_text().split()) > 1:
            return True
        listed = run(
            *("etcdctl", "--endpoints", server.url, "get", "--prefix", "/locks/"),
            ETCDCTL_API="3",
        )
        return listed.stdout.count("/locks/report/") == len(names)

    environment = {**os.environ, "URL": server.url, "LOCK": "/locks/report"}
    contenders = [
        subprocess.Popen(
            ["sh", "-c", CONTENDERS[name]],
            cwd=tmp_path,
            env=environment,
            start_new_session=True,
        )
        for name in names
    ]
    try:
        until(all_have_tried, "not every contender has tried the lock")
        (tmp_path / "proceed").touch()
        for contender in contenders:
            assert contender.wait(WAIT_TIMEOUT_SECONDS) == 0
    finally:
        for contender in contenders:
            if contender.poll() is None:
                os.killpg(contender.pid, signal.SIGKILL)
                contender.wait()
    assert journal.read_text().split() == ["enter", "leave"] * len(names)


def test_docs_do_not_show_the_unsafe_locks_of_third_party_python_clients():
    """The context managers of etcd3gw and aetcd ignore a failed acquisition."""
    pages = [ROOT / "README.rst", *(ROOT / "docs").rglob("*.rst")]
    lock = re.compile(r"\.lock\(")
    third_party = re.compile(r"(import|from) (etcd3|aetcd)")
    with_locks = [page for page in pages if lock.search(page.read_text())]
    assert with_locks
    for page in pages:
        text = page.read_text()
        assert not re.search(r"\b(etcd\w*|aetcd)\.[Ll]ock\(", text), page
        assert not (page in with_locks and third_party.search(text)), page
