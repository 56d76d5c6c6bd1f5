"""Follows etcd's procedure of restoring one snapshot on every member."""

import json
import os
import shutil

import pytest

from kvd.errors import ConfigError
from kvd.server.options.load import load
from kvd.server.options.machine import Machine
from tests.integration.conftest import run
from tests.support.restores import ETCDCTL, KVD, restore, write_snapshot
from tests.support.servers import (
    CHEAP_PASSWORDS,
    Implementation,
    call_v3,
    cluster,
    kill_all,
    start_all,
)
from tests.support.tls_members import CertificateDirectory, tls_cluster

pytestmark = pytest.mark.usefixtures("etcdctl_installed")
ROOT_USER = "--user=root:sesame"


def etcdctl(server, *words, fails=False):
    timeouts = "--dial-timeout=60s", "--command-timeout=60s"
    done = run(
        "etcdctl", f"--endpoints={server.url}", *timeouts, *words, ETCDCTL_API="3"
    )
    assert bool(done.returncode) == fails, done.stderr
    return done.stderr if fails else done.stdout


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory):
    """A snapshot from etcd, with a leased key and a password."""
    directory = tmp_path_factory.mktemp("source")
    (etcd,) = cluster(Implementation.ETCD, directory, 1, **CHEAP_PASSWORDS)
    start_all([etcd])
    try:
        lease = etcdctl(etcd, "lease", "grant", "3600").split()[1]
        etcdctl(etcd, "put", "key", "saved", f"--lease={lease}")
        for words in (
            "user add root:sesame",
            "user grant-role root root",
            "auth enable",
        ):
            etcdctl(etcd, *words.split())
        etcdctl(etcd, ROOT_USER, "snapshot", "save", str(directory / "etcd.db"))
    finally:
        etcd.kill()
    return directory / "etcd.db"


@pytest.fixture
def tools(newer_etcd):
    """The restore commands. ``TEST_ETCDUTL`` selects another release of etcdutl."""
    etcdutl = os.environ.get("TEST_ETCDUTL", newer_etcd / "etcdutl")
    return {"etcdctl": ETCDCTL, "etcdutl": (etcdutl, "snapshot", "restore"), "kvd": KVD}


@pytest.mark.parametrize(
    "names",
    ["etcdutl", "etcdctl etcdctl etcdctl", "etcdutl kvd etcdctl kvd etcdutl"],
)
def test_restored_members_form_one_cluster_with_tls_passwords_and_leases(
    tmp_path, snapshot, tools, names
):
    files = CertificateDirectory(tmp_path / "certificates")
    servers = tls_cluster(tmp_path, files, len(names.split()))
    for server in servers[:2]:
        server.options["wal-dir"] = str(server.location.directory / "wal")
    for name, server in zip(names.split(), servers, strict=True):
        restore(tools[name], snapshot, server)
    start_all(servers)
    try:
        first, last = servers[0], servers[-1]
        assert "user name is empty" in etcdctl(first, "get", "key", fails=True)
        found = json.loads(etcdctl(first, ROOT_USER, "get", "key", "-w=json"))
        (key,) = found["kvs"]
        assert found["header"]["revision"] > key["mod_revision"] + 10**9
        watch = "watch", "key", f"--rev={key['mod_revision'] + 1}"
        assert "compacted" in etcdctl(last, ROOT_USER, *watch, fails=True)
        last.kill()
        start_all([last])
        assert etcdctl(last, ROOT_USER, "get", "key") == "key\nsaved\n"
        etcdctl(last, ROOT_USER, "lease", "revoke", f"{key['lease']:x}")
        assert not any(etcdctl(server, ROOT_USER, "get", "key") for server in servers)
    finally:
        kill_all(servers)


def test_second_restore_into_etcds_default_directory_ends_above_the_first(tmp_path):
    (server,) = cluster(Implementation.KVD, tmp_path, 1)
    del server.options["data-dir"]
    revisions = []
    for _ in range(2):
        restore(ETCDCTL, write_snapshot(tmp_path), server)
        for _ in ("first start", "restart"):
            start_all([server])
            try:
                header = call_v3(server, "kv/put", key="aw==")["header"]
            finally:
                server.kill()
            revisions.append(int(header["revision"]))
        shutil.rmtree(server.location.directory / "m1.etcd")
    assert revisions == sorted(set(revisions))


def test_restore_is_ignored_after_a_drill_but_not_after_a_recovery_script(tmp_path):
    (server,) = cluster(Implementation.KVD, tmp_path, 1)
    del server.options["data-dir"]
    directory = server.location.directory

    def load_options():
        machine = Machine(run_dir=str(directory))
        return load(flags=[("name", "m1")], environ={}, machine=machine)

    start_all([server])
    try:
        restore(ETCDCTL, write_snapshot(tmp_path), server)
        call_v3(server, "kv/put", key="aw==")
    finally:
        server.kill()
    assert load_options().config.data_dir == "m1.kvd"
    shutil.rmtree(directory / "m1.etcd")
    restore(ETCDCTL, write_snapshot(tmp_path), server)
    with pytest.raises(ConfigError, match=r"m1\.etcd was restored after the last use"):
        load_options()
