"""Checks that kvd and a real etcd can restore each other's snapshots."""

import os
import re
import subprocess
import sys

import pytest

from tests.conformance.calls import CallSide
from tests.conformance.v3_auth_helpers import HASH
from tests.conformance.v3_leases_helpers import DELETE, GRANT, LEFT, PUT, RANGE
from tests.support.servers import (
    ADVERTISED_PEER_URL,
    Implementation,
    kill_all,
    single_member,
    start_all,
)

pytestmark = pytest.mark.oracle
KV, AUTH = "/etcdserverpb.KV/", "/etcdserverpb.Auth/"
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def etcdctl(server, *arguments):
    environment = {**os.environ, "ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": server.url}
    done = subprocess.run(
        ["etcdctl", *map(str, arguments)],
        check=False,
        env=environment,
        capture_output=True,
        text=True,
        timeout=30,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def fill(side):
    """Write keys with several revisions, and compact part of their history."""
    side.call(GRANT, ID=7, TTL=600)
    for round_ in range(3):
        for number in range(300):
            side.call(PUT, key=b"%03d" % number, value=b"%d" % round_ * number)
        operations = [{"request_put": {"key": key}} for key in (b"z", b"b", b"m")]
        side.call(f"{KV}Txn", success=operations)
        side.call(DELETE, key=b"%03d" % (round_ * 9), range_end=b"1")
    side.call(PUT, key=b"leased", value=b"x" * 100_000, lease=7)
    side.call(f"{KV}Compact", revision=500)
    side.call(f"{AUTH}UserAdd", name="root", password="secret")
    side.call(f"{AUTH}UserGrantRole", user="root", role="root")
    side.call(f"{AUTH}RoleAdd", name="web")
    permission = {"key": b"a", "range_end": b"b", "permType": 2}
    side.call(f"{AUTH}RoleGrantPermission", name="web", perm=permission)


def test_kvd_restores_an_etcd_snapshot(lone_servers, tmp_path):
    oracle, _ = lone_servers()
    restored = single_member(Implementation.KVD, tmp_path)
    before, after = CallSide(oracle.port), CallSide(restored.port)
    fill(before)
    file = tmp_path / "etcd.db"
    etcdctl(oracle, "snapshot", "save", file)
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "kvd.cli.restore",
            "--bump-revision=0",
            file,
            "--data-dir",
            tmp_path / "data",
        ],
        capture_output=True,
        text=True,
        check=True,
    )
    revision = int(re.search(r"revision (\d+),", done.stdout)[1])
    try:
        restored.start()
        restored.wait_ready()
        for at in (0, 499, 500, 501, 700, revision):
            request = {**EVERYTHING, "revision": at}
            assert after.call(RANGE, **request) == before.call(RANGE, **request)
        hashes = [
            re.findall(r"(?m)^(?:hash|compact_revision): \d+", side.call(HASH))
            for side in (before, after)
        ]
        assert hashes[0] == hashes[1]
        assert len(hashes[0]) == 2
        compare_accounts(before, after)
    finally:
        for side in (before, after):
            side.close()
        kill_all([restored])


def compare_accounts(before, after):
    """Assert that the leases, users, roles and password survived the restore."""
    assert "leased" in after.call(LEFT, ID=7, keys=True)
    for method, request in (
        ("UserList", {}),
        ("UserGet", {"name": "root"}),
        ("RoleGet", {"role": "web"}),
        ("AuthEnable", {}),
    ):
        path = f"{AUTH}{method}"
        assert after.call(path, **request) == before.call(path, **request)
    after.sign_in("root", "secret")
    after.become("root")
    assert "revision" in after.call(PUT, key=b"new")


def test_etcd_restores_a_kvd_snapshot(lone_servers, tmp_path):
    _, subject = lone_servers()
    restored = single_member(Implementation.ETCD, tmp_path)
    before, after = CallSide(subject.port), CallSide(restored.port)
    fill(before)
    # etcd must tolerate the bucket in which kvd saves its v2 data.
    assert subject.fetch("/v2/keys/saved", "PUT", "value=too")[0] == 201
    file = tmp_path / "kvd.db"
    etcdctl(subject, "snapshot", "save", file)
    revision = etcdctl(subject, "snapshot", "status", file).split(", ")[1]
    assert f"revision: {revision}" in before.call(RANGE, key=b"a")
    etcdctl(
        subject,
        *("snapshot", "restore", file, "--data-dir", tmp_path / "data"),
        *("--name", "alone", "--initial-cluster", f"alone={ADVERTISED_PEER_URL}"),
        *("--initial-advertise-peer-urls", ADVERTISED_PEER_URL),
    )
    try:
        start_all([restored])
        for at in (0, 500, 501, 700, int(revision)):
            request = {**EVERYTHING, "revision": at}
            assert after.call(RANGE, **request) == before.call(RANGE, **request)
        request = {"key": b"a", "revision": 499}
        assert after.call(RANGE, **request) == before.call(RANGE, **request)
        compare_accounts(before, after)
    finally:
        for side in (before, after):
            side.close()
        kill_all([restored])
