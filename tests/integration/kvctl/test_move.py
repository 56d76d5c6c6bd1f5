"""Migrates a live etcd cluster to kvd and back, with writes and member failures."""

import json
import os
import re
import subprocess
import sys
from contextlib import contextmanager
from itertools import pairwise

import pytest

from kvd.cli.kvctl.commands.move.migrator import SMALL_STORE_KEYS
from tests.integration.conftest import run
from tests.support import polling
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    CHEAP_PASSWORDS,
    HOST,
    Implementation,
    call_v3,
    cluster,
    free_ports,
    kill_all,
    start_all,
)
from tests.support.tls_members import CertificateDirectory
from tests.support.writers import Writer, fill, revisions, stored_keys
from tests.unit.cli.kvctl.conftest import run_kvctl

pytestmark = pytest.mark.slow

KVCTL = [sys.executable, "-m", "kvd.cli.kvctl", "--no-sync"]
KEYS = int(os.environ.get("TEST_MOVE_KEYS", "1000"))
GATEWAY = {"enable-grpc-gateway": True}


def urls(servers):
    return ",".join(server.url for server in servers)


def switch(process, log, writer):
    """
    Press Enter, stop the writer when prompted, and wait for the migration to succeed.
    """
    process.stdin.write(b"\n")
    process.stdin.flush()
    until(lambda: "stop all clients" in log() or process.poll() is not None, log)
    writer.stop()
    assert process.wait(WAIT_TIMEOUT_SECONDS) == 0, log()
    assert "the switchover took" in log()


@contextmanager
def moving(directory, source, target, *flags):
    """Run ``kvctl move``, and yield its process and a function that reads its log."""
    log = directory / "log"
    with open(log, "wb") as output:
        process = subprocess.Popen(
            [*KVCTL, "move", "--from", source, "--to", target, *flags],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
        )
    try:
        yield process, log.read_text
    finally:
        process.kill()
        process.communicate()


def etcd_cluster(directory, size, programs):
    """
    Create etcd members that serve both APIs, using etcd 3.4 if ``programs`` is None.
    """
    servers = cluster(Implementation.ETCD, directory, size, **GATEWAY)
    for server in servers:
        server.program = str(programs / "etcd") if programs else "etcd"
    return servers


def kill_and_start_the_leader(servers, writer):
    name = until(servers[0].leader_name, "a leader")
    (leader,) = (server for server in servers if server.name == name)
    leader.kill()
    writer.wait(10)
    leader.start()
    leader.wait_ready()


def check_revisions(source, target):
    """
    Check that kvd keeps the revisions, etcd keeps their order, and both end higher.
    """
    for api in (2, 3):
        (seen, before), (now, after) = revisions(source, api), revisions(target, api)
        assert now > seen
        if target.implementation is Implementation.KVD:
            assert after == before
        for field in (0, 1):
            ordered = sorted((before[key][field], after[key][field]) for key in before)
            assert all(a[0] == b[0] or a[1] < b[1] for a, b in pairwise(ordered))
            assert all(old <= new for old, new in ordered)
        if api == 2:
            body = target.fetch(f"/v2/keys/live?wait=true&waitIndex={seen + 1}")[2]
            assert json.loads(body)["errorCode"] == 401
        else:
            read = json.dumps({"key": "AA==", "revision": seen + 1})
            assert "compacted" in str(target.fetch("/v3/kv/range", "POST", read)[2])


@pytest.mark.exhaustive
@pytest.mark.parametrize("release", ["3.4", "3.5"])
def test_move_between_etcd_and_kvd_works_under_writes_while_leaders_are_killed(
    etcdctl_installed, request, tmp_path, monkeypatch, release
):
    """
    The switchover of a large store must recheck only recently written keys.

    ``pytest -s`` prints its duration, and ``tests/unit/cli/kvctl/commands/move``
    asserts a bound in simulated time. ``make large-move`` runs this test with a large
    store.
    """
    patience_seconds = WAIT_TIMEOUT_SECONDS * max(1, KEYS / 10_000)
    monkeypatch.setattr(polling, "WAIT_TIMEOUT_SECONDS", patience_seconds)
    programs = request.getfixturevalue("newer_etcd") if release == "3.5" else None
    old = etcd_cluster(tmp_path / "old", 3, programs)
    new = cluster(Implementation.KVD, tmp_path / "new", 3)
    try:
        start_all(old)
        start_all(new)
        fill(old[0], KEYS)
        for source, target in ((old, new), (new, old)):
            writer = Writer(source)
            flags = ["--delete-others"] if source is new else ["--no-hidden"]
            with moving(tmp_path, urls(source), urls(target), *flags) as (process, log):
                until(lambda log=log: "press Enter" in log(), log)
                kill_and_start_the_leader(old, writer)
                kill_and_start_the_leader(new, writer)
                switch(process, log, writer)
            again = re.search(r"v3: (\d+) keys changed after that", log())
            assert KEYS < SMALL_STORE_KEYS or (again and int(again[1]) < KEYS // 5), (
                log()
            )
            print(
                release,
                source[0].implementation.value,
                re.search("keys.* match.*", log())[0],
            )
            assert ("and revisions match" in log()) == (target is new), log()
            keys = stored_keys(source[0])
            assert {api for api, _ in keys} == {2, 3}
            assert len(keys) > KEYS
            assert stored_keys(target[0]) == keys
            check_revisions(source[0], target[0])
    finally:
        kill_all([*old, *new])


def etcdctl(server, *words, typed=""):
    command = ["etcdctl", "--endpoints", server.url, *words]
    command += ["--dial-timeout=60s", "--command-timeout=60s"]
    environment = os.environ | {"ETCDCTL_API": "3"}
    subprocess.run(command, input=typed.encode(), env=environment, check=True)


def with_tls(server, directory):
    """Add a TLS client port with its own CA, and return its URL and the CA file."""
    files, url = CertificateDirectory(directory), f"https://{HOST}:{free_ports(1)[0]}"
    server.options |= {
        "auth-token-ttl": 1,
        "bcrypt-cost": 4,
        "listen-client-urls": f"{url},{server.url}",
        "client-transport-security": {
            "cert-file": files.file("server.pem"),
            "key-file": files.file("server.key"),
        },
    }
    return url, files.file("ca.pem")


def test_move_between_tls_clusters_with_auth_keeps_the_passwords_of_restored_users(
    etcdctl_installed, newer_etcd, tmp_path
):
    """
    Each cluster has its own CA and root password, and tokens expire during the move.
    """
    (old,) = etcd_cluster(tmp_path / "old", 1, newer_etcd)
    (new,) = cluster(
        Implementation.KVD, tmp_path / "new", 1, **{"force-new-cluster": True}
    )
    sides = {
        old: (*with_tls(old, tmp_path / "old-tls"), "root:old"),
        new: (*with_tls(new, tmp_path / "new-tls"), "root:new"),
    }
    try:
        start_all([old])
        fill(old, 300)
        old.fetch("/v2/keys/color", "PUT", "value=red")
        etcdctl(old, "user", "add", "eve:hers")
        for words in ("user add root:old", "user add ann:hers", "auth enable"):
            etcdctl(old, *words.split())
        file = str(tmp_path / "old.db")
        etcdctl(old, "--user=root:old", "snapshot", "save", file)
        etcdctl(old, "--user=root:old", "user", "delete", "eve")
        etcdctl(old, "--user=root:old", "user", "add", "bob:his")
        etcdctl(old, "--user=root:old", "put", "/many/late", "1")
        restore = [sys.executable, "-m", "kvd.cli.restore", file]
        assert run(*restore, "--data-dir", new.options["data-dir"]).returncode == 0
        new.start()
        new.wait_ready()
        passwd = ("user", "passwd", "root", "--interactive=false")
        etcdctl(new, "--user=root:old", *passwd, typed="new\n")
        for source, target in ((old, new), (new, old)):
            flags = ["--delete-others", "--when-equal", "--quiet=3s", "--no-hidden"]
            for end, (_, ca, user) in (("from", sides[source]), ("to", sides[target])):
                flags += [f"--{end}-cacert={ca}", f"--{end}-user={user}"]
            # etcd's v2 keys are open, and the restore has raised kvd's revision.
            if target is old:
                flags += ["--allow-open-target", "--allow-lower-revision"]
            else:
                flags += ["--allow-extra-access"]  # The snapshot still has eve.
            ends = sides[source][0], sides[target][0]
            with moving(tmp_path, *ends, *flags) as (process, log):
                assert process.wait(WAIT_TIMEOUT_SECONDS) == 0, log()
            assert "v3 /many/  301 keys" in log()
            assert "v2 (top-level keys)  1 keys" in log()
            added = "bob" if source is old else "eve"
            assert re.findall(r"user (\w+) needs", log()) == [added]
            for part in log().split("stop all clients"):
                extra = re.findall(r"warning: v\d (?:user|role) (\w+)", part)
                assert extra == ["eve"] * (source is old)
            assert "cannot compare" not in log()
        etcdctl(new, "--user=ann:hers", "user", "get", "ann")
    finally:
        kill_all([old, new])


def test_migration_fails_if_url_never_responds():
    url = "http://127.0.0.1:1"
    command = [*KVCTL, "move", "--from", url, "--to", url]
    ended = subprocess.run(
        command,
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_SECONDS,
        check=False,
    )
    assert ended.returncode == 4
    line, hint = ended.stderr.splitlines()
    assert f"move: --from: {url}: " in line
    assert "a member is running" in hint


def test_failed_login_names_the_flag_of_the_cluster_that_rejected_it(make_cluster):
    (closed,), (other,) = make_cluster(1, **CHEAP_PASSWORDS), make_cluster(1)
    call_v3(closed, "auth/user/add", name="root", password="sesame")
    call_v3(closed, "auth/user/grant", user="root", role="root")
    call_v3(closed, "auth/enable")
    for side, other_side in (("from", "to"), ("to", "from")):
        flags = f"--{side}={closed.url}", f"--{other_side}={other.url}"
        done = run(*KVCTL, "move", *flags, f"--{side}-user=root:wrong")
        assert re.findall(r"--[\w-]*user", done.stderr) == [f"--{side}-user"]


@pytest.mark.parametrize("release", ["3.4", "3.5"])
def test_keys_of_a_protected_etcd_do_not_move_to_an_open_cluster(
    etcdctl_installed, newer_etcd, make_cluster, tmp_path, release
):
    (old,) = etcd_cluster(tmp_path / "old", 1, newer_etcd if release == "3.5" else None)
    old.options["bcrypt-cost"] = 4
    (new,) = make_cluster(1)
    try:
        start_all([old])
        for words in ("put secret 1", "user add root:old", "auth enable"):
            etcdctl(old, *words.split())
        move = [*KVCTL, "move", f"--from={old.url}", "--from-user=root:old"]
        move += [f"--to={new.url}", "--when-equal", "--quiet=0s"]
        done = run(*move)
        assert done.returncode == 1 and "--allow-open-target" in done.stderr
        assert "kvs" not in call_v3(new, "kv/range", key="AA==", range_end="AA==")
        assert run(*move, "--allow-open-target").returncode == 0
        assert call_v3(new, "kv/range", key="c2VjcmV0")["count"] == "1"
    finally:
        kill_all([old])


@pytest.mark.parametrize("is_newer", [False, True])
def test_gateway_that_etcd_itself_rejects_gets_a_hint(newer_etcd, tmp_path, is_newer):
    """etcd's gateway presents the server's certificate, which is not trusted here."""
    ours, theirs = (CertificateDirectory(tmp_path / it) for it in ("ours", "theirs"))
    (server,) = etcd_cluster(tmp_path, 1, newer_etcd if is_newer else None)
    url, grpc_url = (f"https://{HOST}:{port}" for port in free_ports(2))
    server.options["listen-client-urls"] = f"{server.url},{url}"
    if is_newer:  # Its gateway connects to any one gRPC listener, even a plain one.
        server.options["listen-client-http-urls"] = f"{server.url},{url}"
        server.options["listen-client-urls"] = grpc_url
    server.options["client-transport-security"] = {
        "cert-file": theirs.file("server.pem"),
        "key-file": theirs.file("server.key"),
        "client-cert-auth": True,
        "trusted-ca-file": ours.file("ca.pem"),
    }
    files = {
        "cacert": theirs.file("ca.pem"),
        "cert": ours.file("client-anna.pem"),
        "key": ours.file("client-anna.key"),
    }
    export = ["export", "-", f"--endpoints={url}", "--total-timeout=1s"]
    export += [f"--{name}={path}" for name, path in files.items()]
    move = ["move", f"--from={url}", f"--to={server.url}"]
    move += [f"--from-{name}={path}" for name, path in files.items()]
    try:
        start_all([server])
        for words in [export, move] if is_newer else [export]:
            result = run_kvctl(*words)
            assert result.status and "clientAuth" in result.err, result.err
    finally:
        kill_all([server])
