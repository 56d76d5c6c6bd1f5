"""
Tests for the kvctl commands that etcdctl lacks, against kvd, etcd and TLS members.
"""

import json
import os
import pty
import select
import signal
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from unittest.mock import ANY

import pytest

from kvd.base.process.logs import is_compiled
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    HOST,
    Implementation,
    cluster,
    kill_all,
    single_member,
    start_all,
)
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl

KVCTL = [sys.executable, "-m", "kvd.cli.kvctl"]
HEADER = (
    '{"format":"kvd-export","version":1,"prefix":"/","index":1,"consistency":"index"}'
)


@contextmanager
def started(servers):
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    with started(
        cluster(Implementation.KVD, tmp_path_factory.mktemp("three"), 3)
    ) as servers:
        yield servers


@pytest.fixture(scope="module")
def etcd(etcdctl_installed, tmp_path_factory):
    server = single_member(Implementation.ETCD, tmp_path_factory.mktemp("etcd"))
    with started([server]):
        yield [server]


@pytest.fixture(scope="module")
def tls_member(tmp_path_factory):
    """A TLS member and its certificate directory."""
    files = CertificateDirectory(tmp_path_factory.mktemp("files"))
    with started(tls_cluster(tmp_path_factory.mktemp("sealed"), files, 1)) as (server,):
        yield server, files


@pytest.fixture(params=["three", "etcd"])
def servers(request):
    return request.getfixturevalue(request.param)


def endpoint_flags(servers):
    """
    Return flags for v2. A lone member advertises an unreachable URL, so skip sync.
    """
    flags = ["--api", "2", "--endpoints", ",".join(server.url for server in servers)]
    return flags if len(servers) > 1 else [*flags, "--no-sync"]


def run_ok(servers, *words, **more):
    result = run_kvctl(*endpoint_flags(servers), *words, **more)
    assert result.status == 0, result
    return result


def check_findings(servers, *words, flags=()):
    """
    Run ``kvctl check``, and return its findings as (check, level, message) tuples.
    """
    result = run_kvctl(*endpoint_flags(servers), *flags, "-o", "json", "check", *words)
    findings = json.loads(result.out)
    bad = any(item["level"] == "problem" for item in findings)
    assert result.status == int(bad)
    return [(item["check"], item["level"], item["message"]) for item in findings]


def levels(findings, about):
    return {level for what, level, _ in findings if what == about}


def test_status_reports_every_member(servers):
    def query():
        result = run_kvctl(*endpoint_flags(servers), "-o", "json", "status")
        return result.status == 0 and json.loads(result.out)["members"]

    members = until(query, "a healthy cluster")
    assert len(members) == len(servers)
    assert all(None not in member.values() for member in members)


def cells(servers):
    out = run_ok(servers, "top", "--once", "--interval", "100ms").out
    members, _, _clients = out.partition("\n\n")
    heading, *rows = members.splitlines()
    names = heading.split()
    return {row.split()[0]: dict(zip(names, row.split(), strict=False)) for row in rows}


def remove(servers, *keys):
    for key in keys:
        run_ok(servers, "rm", "--recursive", key)


def test_ls_tree_draws_the_key_hierarchy(servers, monkeypatch):
    monkeypatch.setattr("locale.getencoding", lambda: "UTF-8")
    for key in ("/draw/a/b", "/draw/c"):
        run_ok(servers, "set", key, "v")
    run_ok(servers, "mkdir", "/draw/d")
    result = run_ok(servers, "ls", "--tree", "--sort", "-q", "/draw")
    assert result.out == "/draw/\n├── a/\n│   └── b\n├── c\n└── d/\n"
    monkeypatch.setattr("locale.getencoding", lambda: "ascii")
    result = run_ok(servers, "ls", "--values", "--sort", "-q", "/draw")
    assert result.out == "/draw/\n|-- a/\n|   `-- b = v\n|-- c = v\n`-- d/\n"
    remove(servers, "/draw")


def test_top_shows_every_member(three):
    rows = cells(three)
    assert sorted(rows) == ["m1", "m2", "m3"]
    assert sorted(row["STATE"] for row in rows.values()) == [
        "follower",
        "follower",
        "leader",
    ]
    assert len({row["TERM"] for row in rows.values()}) == 1
    for row in rows.values():
        assert "-" not in {row[name] for name in ("APPLIED", "LAG", "READS/S", "INDEX")}


def test_top_lists_kvctl_itself_as_a_client_of_every_member(three):
    out = run_ok(three, "top", "--once", "--interval", "100ms").out
    rows = [line.split() for line in out.splitlines() if line.startswith("address ")]
    assert [row[2] for row in rows] == ["m1,m2,m3"]


def test_top_works_against_etcd_with_the_metrics_that_etcd_provides(etcd):
    row = cells(etcd)["alone"]
    assert (row["STATE"], row["LAG"], row["WATCHES"]) == ("leader", "0", "0")
    assert row["INDEX"] == row["SNAPSHOT"] == "-"


def test_check_passes_on_a_healthy_cluster(three):
    findings = check_findings(three)
    for about in ("quorum", "leader", "version", "clock"):
        assert levels(findings, about) == {"ok"}
    assert levels(findings, "names") == {"ok", "warning"}  # all on loopback
    assert levels(findings, "build") == (set() if is_compiled() else {"ok"})
    assert {about for about, level, _ in findings if level == "problem"} <= {"disk"}


def test_check_works_against_etcd(etcd):
    findings = check_findings(etcd)
    assert levels(findings, "size") == {"warning"}
    assert levels(findings, "build") == set()
    for about in ("quorum", "leader", "version", "clock", "names"):
        assert levels(findings, about) == {"ok"}


def test_top_and_check_work_with_members_down(three):
    away = three[2]
    away.kill()
    try:
        until(lambda: all(it.healthy() for it in three[:2]), "a leader of the rest")
        assert cells(three)["m3"]["STATE"] == "unreachable"
        findings = check_findings(three)
        assert levels(findings, "quorum") == levels(findings, "health") == {"warning"}
        assert any("m3 is unreachable" in seen for _, _, seen in findings)
        three[1].kill()
        until(
            lambda: (
                ("leader", {"problem"})
                == ("leader", levels(check_findings(three), "leader"))
            ),
            "the lack of a majority",
        )
        assert levels(check_findings(three), "quorum") == {"problem"}
        assert cells(three)["m2"]["STATE"] == "unreachable"
    finally:
        for server in three[1:]:
            if not server.running:
                server.start()
        for server in three:
            server.wait_ready()


def test_check_inspects_a_disk_and_a_config_file_without_a_running_cluster(tmp_path):
    nobody = ["--endpoints", "http://127.0.0.1:1", "-o", "json"]
    good = tmp_path / "good.yml"
    good.write_text(f"data-dir: {tmp_path}/data\n")
    result = run_kvctl(
        *nobody, "check", "--data-dir", str(tmp_path), "--config", str(good)
    )
    findings = json.loads(result.out)
    assert result.status == 1
    assert "p99 write and fsync latency is" in result.out
    assert "the configuration is valid" in result.out
    assert [item["check"] for item in findings if "127.0.0.1:1" in item["message"]] == [
        "quorum"
    ]
    assert sorted(os.listdir(tmp_path)) == ["good.yml"]
    bad = tmp_path / "bad.yml"
    bad.write_text("election-timeout: never\n")
    result = run_kvctl(
        *nobody, "check", "--data-dir", str(tmp_path / "none"), "--config", str(bad)
    )
    assert "cannot write to " in result.out
    assert ": No such file or directory" in result.out
    assert "election-timeout" in result.out


def tls_flags(files, client="anna", ca="ca.pem"):
    return [
        "--ca-file",
        files.file(ca),
        "--cert-file",
        files.file(f"client-{client}.pem"),
        "--key-file",
        files.file(f"client-{client}.key"),
    ]


def test_check_verifies_certificates_presented_by_members(tls_member, tmp_path):
    server, files = tls_member
    url = f"https://127.0.0.1:{secure_port(server)}"
    trusted = ["--endpoints", url, *tls_flags(files), "-o", "json", "check"]
    shown = json.loads(run_kvctl(*trusted).out)
    seen = [item for item in shown if item["check"] == "certificates"]
    assert {item["level"] for item in seen} == {"ok"}
    assert any(item["message"].startswith(f"{url}: ") for item in seen)
    other = CertificateDirectory(tmp_path)
    strange = ["--endpoints", url, *tls_flags(other), "-o", "json", "check"]
    result = run_kvctl(*strange)
    assert result.status == 1
    assert (
        "self-signed certificate in certificate chain; the certificate is for"
        in result.out
    )
    crossed = [*tls_flags(files)[:4], "--key-file", files.file("client-bert.key")]
    result = run_kvctl("--endpoints", url, *crossed, "-o", "json", "check")
    assert result.status == 1
    assert "--key-file does not match --cert-file" in result.out


# Export and import


def exported(servers, *words):
    """Export and return the records by key, with volatile fields normalized."""
    lines = run_ok(servers, "export", "-", "--no-hidden", *words).out.splitlines()
    header, *records, end = map(json.loads, lines)
    assert header["format"] == "kvd-export"
    assert end == {"end": len(records)}
    for record in records:
        del record["created"]
        if "ttl" in record:
            assert 0 < record["ttl"] <= 500
            record["ttl"] = "some"
    return {record.pop("key"): record for record in records}


def fill(servers):
    for key, value in (
        ("/tree/a", "1"),
        ("/tree/b/c", ""),
        ("/tree/b/d e", "späť\n<&>"),
        ("/tree/slash?#%41", "x"),
    ):
        run_ok(servers, "set", key, stdin=value.encode()) if value else servers[
            0
        ].fetch(f"/v2/keys{key}", "PUT", "value=")
    run_ok(servers, "mkdir", "/tree/empty")
    run_ok(servers, "mkdir", "--ttl", "500", "/tree/short")
    run_ok(servers, "set", "/tree/short/x", "1")
    run_ok(servers, "set", "--ttl", "500", "/tree/session", "2")
    run_ok(servers, "set", "/tree/_hidden", "3")


TREE = {
    "/a": {"value": "1"},
    "/b/c": {"value": ""},
    "/b/d e": {"value": "späť\n<&>"},
    "/empty": {"dir": True},
    "/session": {"value": "2", "ttl": "some"},
    "/short": {"dir": True, "ttl": "some"},
    "/short/x": {"value": "1"},
    "/slash?#%41": {"value": "x"},
}


def below(prefix):
    return {prefix + key: record for key, record in TREE.items()}


@pytest.mark.parametrize("back", [False, True])
def test_export_and_import_work_between_kvd_and_etcd(three, etcd, tmp_path, back):
    source, target = (etcd, three) if back else (three, etcd)
    fill(source)
    whole = run_kvctl(*endpoint_flags(source), "export", "-", "--prefix", "/tree")
    assert (whole.status, "/tree/_hidden" in whole.out) == (int(back), not back)
    file = str(tmp_path / "tree.jsonl")
    run_ok(source, "export", "--no-hidden", "--prefix", "/tree", file)
    assert (tmp_path / "tree.jsonl").stat().st_mode & 0o777 == 0o600
    assert os.listdir(tmp_path) == ["tree.jsonl"]
    assert exported(source, "--prefix", "/tree") == below("/tree")
    assert list(below("/tree")) == list(exported(source, "--prefix", "/tree"))
    assert exported(source, "--prefix", "tree/", "--piecewise") == below("/tree")

    dry = run_ok(target, "import", file, "--prefix", "/copy", "--dry-run").out
    assert dry == "8 would be created; 8 in the file\n"
    assert run_kvctl(*endpoint_flags(target), "ls", "/copy").status == 4
    done = run_ok(target, "import", file, "--prefix", "/copy").out
    assert done == "8 created; 8 in the file\n"
    assert exported(target, "--prefix", "/copy") == below("/copy")
    again = run_ok(target, "import", file, "--prefix", "/copy").out
    assert again == "8 unchanged; 8 in the file\n"
    remove(source, "/tree")
    remove(target, "/copy")


def test_import_keeps_existing_keys_unless_overwrite_is_given(servers, tmp_path):
    fill(servers)
    file = str(tmp_path / "tree.jsonl")
    run_ok(servers, "export", "--no-hidden", "--prefix", "/tree", file)
    run_ok(servers, "set", "/tree/b/c", "mine")
    result = run_kvctl(*endpoint_flags(servers), "import", file)
    assert result.status == 1
    assert "line 3: /tree/b/c already exists with different content" in result.err
    done = run_ok(servers, "import", "--skip", file).out
    assert done == "7 unchanged, 1 skipped; 8 in the file\n"
    assert run_ok(servers, "get", "-q", "/tree/b/c").out == "mine\n"
    done = run_ok(servers, "import", "--overwrite", file).out
    assert done == "1 replaced, 7 unchanged; 8 in the file\n"
    # The exported directory has a TTL, but the existing one does not.
    remove(servers, "/tree/short")
    run_ok(servers, "mkdir", "/tree/short")
    assert ", 1 skipped; " in run_ok(servers, "import", "--skip", file).out
    assert "1 replaced, " in run_ok(servers, "import", "--overwrite", file).out
    assert exported(servers, "--prefix", "/tree") == below("/tree")
    remove(servers, "/tree")


def test_non_utf8_values_are_marked_on_export_and_not_corrupted_by_an_import(etcd):
    servers = etcd  # kvd rejects such a value.
    assert servers[0].fetch("/v2/keys/raw/bytes", "PUT", "value=%ff%fe")[0] == 201
    words = "export", "-", "--prefix", "/raw", "--no-hidden"
    result = run_kvctl(*endpoint_flags(servers), *words)
    assert result.status == 0
    assert "1 records are marked as lossy" in result.err
    assert json.loads(result.out.splitlines()[1]) == {
        "created": ANY,
        "key": "/raw/bytes",
        "value": "\ufffd\ufffd",
        "lossy": True,
    }
    again = run_kvctl(
        *endpoint_flags(servers),
        "import",
        "-",
        "--overwrite",
        stdin=result.out.encode(),
    )
    assert again.status == 1
    assert again.out == "1 left out; 1 in the file\n"
    remove(servers, "/raw")


def test_invalid_import_file_is_reported_by_line_and_changes_nothing(servers, tmp_path):
    file = tmp_path / "broken.jsonl"
    file.write_text(f'{HEADER}\n{{"key":"/broken/a","value":"1"}}\n{{"key":"/bro')
    result = run_kvctl(*endpoint_flags(servers), "import", str(file))
    assert result.status == 1
    assert result.err == (
        f"Error: nothing was imported, because {file} is invalid\n"
        "line 3: expected one JSON object per line\n"
        "the end marker is missing: the export did not finish, or the file is "
        "truncated\n"
    )
    assert run_kvctl(*endpoint_flags(servers), "get", "/broken/a").status == 4


def test_an_export_that_fails_leaves_no_file(servers, tmp_path):
    file = tmp_path / "none.jsonl"
    result = run_kvctl(
        *endpoint_flags(servers), "export", str(file), "--prefix", "/not/there"
    )
    assert (result.status, result.out) == (4, "")
    assert "Key not found: /not (code 100)" in result.err
    result = run_kvctl(
        *endpoint_flags(servers), "export", "--no-hidden", str(tmp_path / "no" / "x")
    )
    assert result.status == 1
    assert result.err.endswith("no such file or directory\n")
    assert os.listdir(tmp_path) == []


def start_kvctl(servers, *words):
    return subprocess.Popen(
        [*KVCTL, *endpoint_flags(servers), *words],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def stop_with_signal(process, number):
    process.send_signal(number)
    out, err = process.communicate(timeout=WAIT_TIMEOUT_SECONDS)
    return process.returncode, out, err


def test_interrupted_import_can_be_resumed(three, tmp_path):
    count = 20_000
    file = tmp_path / "long.jsonl"
    lines = [HEADER]
    lines += [f'{{"key":"/long/{n}","value":"{n}"}}' for n in range(count)]
    file.write_text("\n".join([*lines, f'{{"end":{count}}}', ""]))
    process = start_kvctl(three, "import", "--jobs", "2", str(file))
    until(lambda: three[0].fetch("/v2/keys/long/40")[0] == 200, "a first key")
    status, out, err = stop_with_signal(process, signal.SIGINT)
    assert status == 130
    assert "Traceback" not in err
    assert "run the command again to resume" in err
    far = int(out.removeprefix("at least ").split()[0])
    assert 2 < far < count
    assert three[0].fetch(f"/v2/keys/long/{far - 2}?quorum=true")[0] == 200
    # Resume with the same file, shortened to 50 records beyond the imported part.
    shorter = lines[: far + 50]
    file.write_text("\n".join([*shorter, f'{{"end":{len(shorter) - 1}}}', ""]))
    again = run_ok(three, "import", str(file)).out
    created, unchanged = (
        int(part.split()[0]) for part in again.partition(";")[0].split(",")
    )
    assert created + unchanged == len(shorter) - 1
    assert unchanged >= far
    remove(three, "/long")


# A terminal, and a shell


@pytest.mark.parametrize("command", ["top", "check"])
def test_ctrl_c_does_not_wait_for_unresponsive_member(command):
    """
    The signal is sent to a worker thread, so it does not interrupt the main thread's
    wait.

    This imitates a signal that arrives just as a wait starts, which a test cannot time.
    """
    with socket.create_server((HOST, 0)) as silent:
        flags = ("--timeout", "5m", "--total-timeout", "5m")
        at_it = f"http://{HOST}:{silent.getsockname()[1]}"
        process = subprocess.Popen(
            [*KVCTL, *flags, "--endpoints", at_it, command],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        silent.settimeout(WAIT_TIMEOUT_SECONDS)
        with silent.accept()[0]:
            threads = {int(item) for item in os.listdir(f"/proc/{process.pid}/task")}
            os.kill(max(threads - {process.pid}), signal.SIGINT)
            _, output = process.communicate(timeout=WAIT_TIMEOUT_SECONDS)
    assert process.returncode == 130
    assert b"Traceback" not in output


def test_second_ctrl_c_skips_the_cleanup():
    program = """
import os, signal
from kvd.cli.kvctl import __main__, program

def run(*_, **__):
    try:
        signal.raise_signal(signal.SIGINT)
    finally:
        os.write(1, b"cleaning up")
        signal.raise_signal(signal.SIGINT)

program.run = run
__main__.main()
"""
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        timeout=WAIT_TIMEOUT_SECONDS,
        check=False,
    )
    assert (done.stdout, done.stderr) == (b"cleaning up", b"")
    assert done.returncode == -signal.SIGINT


def test_top_on_a_terminal_refreshes_until_interrupted(three):
    master, slave = pty.openpty()
    process = subprocess.Popen(
        [*KVCTL, *endpoint_flags(three), "top", "--interval", "100ms"],
        stdin=slave,
        stdout=slave,
        stderr=slave,
        env={**os.environ, "TERM": "xterm"},
        start_new_session=True,
    )
    os.close(slave)
    shown = b""
    deadline = time.monotonic() + WAIT_TIMEOUT_SECONDS
    while shown.count(b"MEMBER") < 3:  # the first table and two refreshes
        assert time.monotonic() < deadline, shown
        if select.select([master], [], [], 0.5)[0]:
            shown += os.read(master, 65536)
    process.send_signal(signal.SIGINT)
    while process.poll() is None:
        assert time.monotonic() < deadline
        if select.select([master], [], [], 0.1)[0]:
            try:
                shown += os.read(master, 65536)
            except OSError:  # the other end is closed
                break
    os.close(master)
    assert process.wait(WAIT_TIMEOUT_SECONDS) == 0
    assert b"Traceback" not in shown
    assert b"leader" in shown


def test_bash_completes_existing_keys(three, tmp_path):
    run_ok(three, "set", "/complete/me/now", "1")
    program = tmp_path / "kvctl"
    program.write_text(f'#!/bin/sh\nexec {" ".join(KVCTL)} "$@"\n')
    program.chmod(0o755)
    script = (
        "source <(kvctl completion bash)\n"
        "compopt() { :; }\n"
        'COMP_LINE="kvctl get /complete/m" COMP_POINT=21\n'
        '_kvctl; printf "%s\\n" "${COMPREPLY[@]}"\n'
    )
    environ = {
        **os.environ,
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "KVCTL_API": "2",
        "KVCTL_ENDPOINTS": ",".join(server.url for server in three),
    }

    def completed():
        done = subprocess.run(
            ["bash", "-c", script],
            env=environ,
            capture_output=True,
            text=True,
            timeout=WAIT_TIMEOUT_SECONDS,
            check=False,
        )
        assert done.stderr == ""
        return done.stdout

    # Completion times out after one second, so retry on a busy machine.
    until(lambda: completed() == "/complete/me/\n", "the key")
    remove(three, "/complete")
