"""Anonymous clients hammer real members with ``root-password-file`` as they start."""

import json
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import grpc
import pytest

from kvd.store.protobuf.messages import PutRequest
from tests.support.polling import until
from tests.support.servers import (
    CHEAP_PASSWORDS,
    Implementation,
    call_v3,
    cluster,
    kill_all,
    start_all,
)
from tests.unit.cli.kvctl.conftest import run_kvctl

LEARNER = {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True}
HTTP_WRITES = (
    ("/v2/keys/a", "PUT", "value=a"),
    ("/v2/members/1", "DELETE", None),
    ("/v2/auth/users/root", "PUT", '{"user": "root", "password": "mine"}'),
    ("/new", "PUT", None),
    ("/v3/kv/put", "POST", '{"key": "YQ=="}'),
    ("/v3/lease/grant", "POST", '{"TTL": 600}'),
    ("/v3/auth/user/add", "POST", '{"name": "intruder", "password": "mine"}'),
    ("/v3/cluster/member/add", "POST", json.dumps(LEARNER)),
)


def is_http_write_denied(member, write):
    status, _, body = member.fetch(*write)
    assert not 200 <= status < 300, write
    return status == 401 or b"user name is empty" in body


def is_grpc_write_denied(member):
    with grpc.insecure_channel(f"127.0.0.1:{member.port}") as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        with pytest.raises(grpc.RpcError) as caught:
            put(PutRequest(key=b"a").SerializeToString(), timeout=30)
    return "user name is empty" in caught.value.details()


@contextmanager
def anonymous_writers(members):
    """Repeat each write until it is denied, and fail if one succeeds."""
    writers = [partial(is_grpc_write_denied, member) for member in members] + [
        partial(is_http_write_denied, member, write)
        for member in members
        for write in HTTP_WRITES
    ]
    failed = threading.Event()

    def repeat(is_denied):
        until(lambda: failed.is_set() or is_denied(), str(is_denied))

    with ThreadPoolExecutor(len(writers)) as pool:
        results = pool.map(repeat, writers)
        try:
            yield
            list(results)
        finally:
            failed.set()


@pytest.fixture
def protected(tmp_path):
    (tmp_path / "password").write_text("secret\n")
    return {"root-password-file": f"{tmp_path}/password", **CHEAP_PASSWORDS}


@pytest.fixture
def configure(tmp_path):
    servers = []

    def configure(size, **options):
        directory = tmp_path / str(len(servers))
        servers.extend(cluster(Implementation.KVD, directory, size, **options))
        return servers[-size:]

    yield configure
    kill_all(servers)


def as_root(member, *command):
    timeouts = ("--timeout", "60s", "--total-timeout", "60s")
    return run_kvctl("-C", member.url, "-u", "root:secret", *timeouts, *command)


def start_under_attack(members):
    with anonymous_writers(members):
        for member in members:
            member.start()
    for member in members:
        until(lambda member=member: member.fetch("/readyz")[0] == 200)
        assert as_root(member, "--api", "3", "user", "list").out == "root\n"


@pytest.mark.parametrize("way", ["single", "static", "discovery", "autopilot"])
def test_new_cluster_accepts_no_anonymous_write(configure, protected, tmp_path, way):
    members = configure(1 if way == "single" else 3, **protected)
    if way == "discovery":
        start_all(service := configure(1))
        token = service[0].fetch("/new?size=3", "PUT")[2].decode()
        for member in members:
            del member.options["initial-cluster"]
            member.options["discovery"] = token
    elif way == "autopilot":
        (secret := tmp_path / "secret").write_text("0123456789abcdef")
        for member in members:
            member.options |= {"autopilot": True, "autopilot-secret-file": str(secret)}
    start_under_attack(members)
    assert members[0].stop() == 0
    assert "Traceback" not in members[0].log_tail()


def test_member_that_joins_later_accepts_no_anonymous_write(configure, protected):
    first, late = configure(2, **protected)
    first.options["initial-cluster"] = first.options["initial-cluster"].split(",")[0]
    start_under_attack([first])
    as_root(first, "member", "add", "m2", late.options["initial-advertise-peer-urls"])
    late.options["initial-cluster-state"] = "existing"
    start_under_attack([late])


def test_restored_backup_of_an_open_cluster_is_protected(
    configure, protected, tmp_path
):
    (member,) = configure(1)
    start_all([member])
    call_v3(member, "kv/put", key="YQ==", value="Yg==")
    member.stop()
    kvd, data = Path(sys.executable).with_name("kvd"), member.options["data-dir"]
    backup, run = tmp_path / "backup", partial(subprocess.run, check=True)
    run([kvd, "backup", "--data-dir", data, "--backup-dir", backup])
    shutil.rmtree(data)
    run([kvd, "restore", backup, "--data-dir", data])
    member.options |= protected
    start_under_attack([member])
    assert as_root(member, "--api", "3", "get", "a").out == "a\nb\n"


def test_root_cannot_open_the_cluster_through_either_api(configure, protected):
    (member,) = configure(1, **protected)
    start_all([member])
    assert "root-password-file" in as_root(member, "--api", "3", "auth", "disable").err
    as_root(member, "--api", "2", "user", "add", "root:secret")
    assert "Enabled" in as_root(member, "--api", "2", "auth", "enable").out
    assert as_root(member, "--api", "2", "set", "/a", "b").out == "b\n"
    assert all(is_http_write_denied(member, write) for write in HTTP_WRITES)
