"""Restores, moves and forces members under load, and checks the data."""

import io
import json
import os
import re
import signal
import subprocess
import threading
import time
from http.client import HTTPConnection, HTTPException

import pytest

from kvd.cli import backup
from kvd.cli.kvctl.streams import Streams
from kvd.testing.servers import FORM
from tests.support.docs_runner import DocsRunner, needs_clients
from tests.support.pages import Line
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST

FORCE = "force-new-cluster: "


class Operator(DocsRunner):
    """A documentation runner that can also query the members over HTTP."""

    def fetch(self, port, path, method="GET", form=None):
        connection = HTTPConnection(
            HOST, int(self.ports[port]), timeout=WAIT_TIMEOUT_SECONDS
        )
        try:
            connection.request(method, path, form, FORM if form else {})
            response = connection.getresponse()
            return (
                response.status,
                response.headers,
                json.loads(response.read() or b"null"),
            )
        finally:
            connection.close()


@pytest.fixture
def operator(tmp_path):
    needs_clients()
    made = Operator(tmp_path)
    yield made
    made.kill()


class Writer:
    """A background writer that records its acknowledged values."""

    def __init__(self, operator, port):
        self.operator = operator
        self.port = port
        self.acknowledged = []
        self.stopping = False
        # Use a daemon thread, since a failing test does not stop it.
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        number = 0
        while not self.stopping:
            number += 1
            time.sleep(0.01)
            try:
                status, _, _ = self.operator.fetch(
                    self.port, "/v2/keys/queue", "POST", f"value={number}"
                )
            except OSError, HTTPException:
                continue
            if status == 201:
                self.acknowledged.append(str(number))

    def wait_for(self, writes):
        """Wait until this many more writes have been acknowledged."""
        total = len(self.acknowledged) + writes
        until(lambda: len(self.acknowledged) >= total, "acknowledged writes")

    def stop(self):
        self.stopping = True
        self.thread.join()


def content(operator, port, *, quorum="true"):
    path = f"/v2/keys/?recursive=true&sorted=true&quorum={quorum}"
    status, headers, body = operator.fetch(port, path)
    assert status == 200
    nodes = {}

    def walk(node):
        for child in node.get("nodes", ()):
            nodes[child["key"]] = {
                name: child.get(name)
                for name in ("value", "createdIndex", "modifiedIndex", "expiration")
            }
            walk(child)

    walk(body["node"])
    return int(headers["X-Etcd-Index"]), nodes


def cluster_id(operator, port):
    return operator.fetch(port, "/v2/members")[1]["X-Etcd-Cluster-Id"]


def start_member(operator, number, flags=""):
    running = operator.start(f"kvd --config conf/cluster/etcd-{number}.yml {flags}")
    running.wait_for_output("ready to serve")
    return running


def run(operator, command):
    operator.type([Line(command, "...\n")])


def add_one(operator, first, voters):
    """Add the next member, and wait until it is a voter."""
    peers = [f"etcd-{n}=http://127.0.0.1:{n}2380" for n in range(1, voters + 1)]
    # A restore logs this line too, while it replaces the old members.
    promoted = f"voters={voters} learners=0"
    count = first.output().count(promoted)
    run(operator, f"kvctl member add {peers[-1].replace('=', ' ')}")
    flags = f"--initial-cluster-state existing --initial-cluster {','.join(peers)}"
    added = start_member(operator, voters, flags)
    until(lambda: first.output().count(promoted) > count, first.output)
    return added


def kvd_backup(arguments):
    out = io.StringIO()
    return backup.main(arguments, Streams(io.BytesIO(), out, out)), out.getvalue()


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--help"], ""),
        (["--bogus"], "-bogus"),
        (["--data-dir"], "-data-dir"),
        (["--data-dir", "nowhere", "--backup-dir", "b"], "nowhere"),
        (["-data-dir=nowhere", "-backup-dir=b", "-wal-dir=w", "-with-v3"], "nowhere"),
    ],
)
def test_backup_flags_and_exit_statuses_match_etcdctl(
    tmp_path, monkeypatch, etcdctl_installed, arguments, words
):
    (tmp_path / "theirs").mkdir()
    (tmp_path / "ours").mkdir()
    theirs = subprocess.run(
        ["etcdctl", "backup", *arguments],
        env={**os.environ, "ETCDCTL_API": "2"},
        cwd=tmp_path / "theirs",
        capture_output=True,
        text=True,
        check=False,
    )
    monkeypatch.chdir(tmp_path / "ours")
    status, output = kvd_backup(arguments)
    assert status == theirs.returncode
    assert words in theirs.stdout + theirs.stderr
    assert words in output
    assert list((tmp_path / "ours").iterdir()) == []
    if arguments == ["--help"]:
        flags = re.findall(r"^ +(--[a-z0-9-]+)", theirs.stdout, re.MULTILINE)
        assert len(flags) == 5
        assert [flag for flag in flags if f"  {flag}" not in output] == []


def test_documented_backup_restore_move_and_quorum_recovery_work(operator):
    run(operator, "export KVCTL_ENDPOINTS=http://127.0.0.1:12379")
    operator.three()
    put = operator.fetch
    assert put("12379", "/v2/keys/motto", "PUT", "value=two+of+three")[0] == 201
    assert put("22379", "/v2/keys/soon", "PUT", "value=1&ttl=3600")[0] == 201
    # Back up a running member.
    writer = Writer(operator, "12379")
    writer.wait_for(50)
    before = list(writer.acknowledged)
    run(operator, "kvd backup --data-dir etcd-1.kvd --backup-dir monday")
    writer.stop()
    run(operator, "kvctl backup verify monday")
    index, nodes = content(operator, "12379")
    old_cluster = cluster_id(operator, "12379")
    assert operator.stop() == [0, 0, 0]

    # Restore the whole cluster from the backup.
    run(operator, "mkdir old && mv etcd-?.kvd old")
    run(operator, "kvd restore monday --only-member --data-dir etcd-1.kvd")
    first = start_member(operator, 1)
    new_index, restored = content(operator, "12379")
    assert restored.items() <= nodes.items(), "all indexes are preserved"
    queue = {node["value"] for key, node in restored.items() if "/queue/" in key}
    assert set(before) <= queue
    assert "/soon" in restored
    assert index < new_index < 10**14  # Lua prints numbers with 14 digits.
    assert restored["/motto"]["value"] == "two of three"
    event = operator.fetch(
        "12379", f"/v2/keys/queue?recursive=true&wait=true&waitIndex={index + 1}"
    )
    assert event[2]["errorCode"] == 401
    assert FORCE not in first.output()

    # A member of the old cluster cannot disrupt the new one.
    ghost = operator.start(
        "kvd --config conf/cluster/etcd-2.yml --data-dir old/etcd-2.kvd"
    )
    first.wait_for_output(f"cluster {old_cluster} tried to connect to")
    assert put("12379", "/v2/keys/alone", "PUT", "value=1")[0] == 201
    assert operator.end_one(ghost) == 0

    second = add_one(operator, first, 2)
    third = add_one(operator, first, 3)
    run(operator, "kvctl cluster-health")
    assert content(operator, "32379") == content(operator, "12379")
    new_cluster = cluster_id(operator, "12379")
    assert new_cluster != old_cluster

    # Move a member to another host, simulated by another port.
    assert operator.end_one(third) == 0
    run(operator, "cp -a etcd-3.kvd moved.kvd && rm -r etcd-3.kvd")
    peer_url, client_url = "http://127.0.0.1:42380", "http://127.0.0.1:42379"
    run(operator, f"kvctl member update etcd-3 {peer_url}")
    third = operator.start(
        "kvd --config conf/cluster/etcd-3.yml --data-dir moved.kvd "
        f"--listen-peer-urls {peer_url} --initial-advertise-peer-urls {peer_url} "
        f"--listen-client-urls {client_url} --advertise-client-urls {client_url}"
    )
    operator.wait_ready()
    assert content(operator, "42379") == content(operator, "12379")

    # Lose two of three members. The last acknowledged writes must survive.
    writer = Writer(operator, "12379")
    writer.wait_for(50)
    operator.end_one(second, signal.SIGKILL)
    # The two others could commit writes that the first has not fsynced. From now on,
    # every commit needs the first member's disk.
    writer.wait_for(2)
    for member in (third, first):
        operator.end_one(member, signal.SIGKILL)
    writer.stop()
    (operator.directory / "etcd-2.kvd").rename(operator.directory / "ghost.kvd")
    survivor = start_member(operator, 1, "--force-new-cluster")
    assert survivor.output().count(FORCE) == 3
    _, nodes = content(operator, "12379")
    queue = {node["value"] for key, node in nodes.items() if "/queue/" in key}
    assert set(writer.acknowledged) <= queue
    assert cluster_id(operator, "12379") == new_cluster
    assert operator.end_one(survivor) == 0
    first = start_member(operator, 1)
    # A removed member is notified, but one member's report is not enough to stop it.
    ghost = operator.start("kvd --config conf/cluster/etcd-2.yml --data-dir ghost.kvd")
    ghost.wait_for_output(
        "reports that this member was removed from the cluster; 2 of 3 voting members"
    )
    assert operator.end_one(ghost) == 0
    assert put("12379", "/v2/keys/alone", "PUT", "value=2")[0] == 200
    add_one(operator, first, 2)
    assert content(operator, "22379") == content(operator, "12379")
