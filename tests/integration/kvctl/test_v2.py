"""
Compares the kvctl process with etcdctl: signals, pipes, raw bytes and subprocesses.
"""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.conformance.misbehaving import misbehaving_server
from tests.conformance.programs import COMMAND_SECONDS, LONG_TIMEOUTS
from tests.integration.conftest import require, watchers
from tests.support.polling import until
from tests.support.servers import (
    CHEAP_PASSWORDS,
    Implementation,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)
from tests.unit.cli.kvctl.conftest import run_kvctl

PROGRAMS = {
    "etcdctl": ["etcdctl"],
    "kvctl": [str(Path(sys.executable).parent / "kvctl")],
}
SHOW = 'echo "$ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"'


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    made = single_member(
        Implementation.KVD, tmp_path_factory.mktemp("alone"), **CHEAP_PASSWORDS
    )
    made.options["advertise-client-urls"] = made.url
    made.options["listen-client-urls"] += ",unix://localhost:2379"
    try:
        start_all([made])
        yield made
    finally:
        kill_all([made])


@pytest.fixture(params=PROGRAMS)
def program(request):
    """
    The command that starts kvctl or etcdctl. Tests expect the same behavior from both.
    """
    if request.param == "etcdctl":
        require(not missing_tools("etcdctl"), "etcdctl 3.4 (Debian 12: etcd-client)")
    return PROGRAMS[request.param]


@pytest.fixture
def key(request):
    """A key that is unique to the test."""
    return "/" + request.node.name.replace("[", "-").strip("]")


def start_client(program, server, *words, **options):
    return subprocess.Popen(
        [*program, *LONG_TIMEOUTS, "--endpoints", server.url, *words],
        env={**os.environ, "ETCDCTL_API": "2"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        **options,
    )


def run(program, server, *words, stdin=b""):
    return subprocess.run(
        [*program, *LONG_TIMEOUTS, "--endpoints", server.url, *words],
        env={**os.environ, "ETCDCTL_API": "2"},
        input=stdin,
        capture_output=True,
        timeout=COMMAND_SECONDS,
        check=False,
    )


def wait_watchers(server, count):
    until(lambda: watchers(server) == count, f"{count} watchers")


def put(server, key, value):
    assert server.fetch(f"/v2/keys{key}", "PUT", f"value={value}")[0] in {200, 201}


def test_watch_prints_changes_immediately_and_exits_zero_on_ctrl_c(
    program, server, key
):
    with start_client(program, server, "watch", "-f", "-r", key) as watch:
        try:
            wait_watchers(server, 1)
            put(server, f"{key}/a", "1")
            assert watch.stdout.readline() == f"[set] {key}/a\n".encode()
            assert watch.stdout.readline() == b"1\n"
            wait_watchers(server, 1)
            put(server, f"{key}/b", "2")
            assert watch.stdout.readline() == f"[set] {key}/b\n".encode()
            assert watch.stdout.readline() == b"2\n"
            wait_watchers(server, 1)
            watch.send_signal(signal.SIGINT)
            out, err = watch.communicate(timeout=COMMAND_SECONDS)
        finally:
            watch.kill()
    assert (watch.returncode, out, err) == (0, b"", b"")
    wait_watchers(server, 0)


def test_exec_watch_runs_its_command_for_each_change(program, server, key):
    words = ["exec-watch", "-r", key, "--", "sh", "-c", SHOW]
    with start_client(program, server, *words) as watch:
        try:
            wait_watchers(server, 1)
            put(server, f"{key}/a", "1")
            assert watch.stdout.readline() == f"set {key}/a 1\n".encode()
            wait_watchers(server, 1)
            server.fetch(f"/v2/keys{key}/d?dir=true", "PUT", "ttl=")
            assert watch.stderr.readline() == f"Ignored dir {key}/d change\n".encode()
            wait_watchers(server, 1)
            put(server, f"{key}/b", "2")
            assert watch.stdout.readline() == f"set {key}/b 2\n".encode()
            wait_watchers(server, 1)
            watch.send_signal(signal.SIGINT)
            out, err = watch.communicate(timeout=COMMAND_SECONDS)
        finally:
            watch.kill()
    assert (watch.returncode, out, err) == (0, b"", b"")
    wait_watchers(server, 0)


@pytest.mark.parametrize(
    "words",
    ["{key} sh -c", "{key} -- sh -c", "-- {key} sh -c", "--after-index=1 {key} sh -c"],
    ids=["bare", "inner", "before", "flag"],
)
def test_exec_watch_accepts_documented_argument_orders(server, key, words):
    """etcdctl 3.4.23 differs here: it treats the last word as the key."""
    words = [*words.format(key=key).split(), SHOW]
    with start_client(PROGRAMS["kvctl"], server, "exec-watch", *words) as watch:
        try:
            if "--after-index=1" not in words:
                wait_watchers(server, 1)
            put(server, key, "1")
            assert watch.stdout.readline() == f"set {key} 1\n".encode()
        finally:
            watch.kill()
    wait_watchers(server, 0)


def test_exec_watch_fails_if_command_is_not_found(program, server, key):
    put(server, key, "1")
    after = f"--after-index={server.etcd_index() - 1}"
    done = run(program, server, "exec-watch", after, "-r", key, "--", "no-such-program")
    assert done.returncode == 1
    assert b"no-such-program" in done.stderr


def test_ctrl_c_interrupts_a_waiting_command():
    words = ["--timeout", "0", "--total-timeout", "1h", "--no-sync", "get", "/a"]
    with (
        misbehaving_server() as url,
        start_client(PROGRAMS["kvctl"], _UrlOnly(f"{url}/never"), *words) as get,
    ):
        try:
            time.sleep(0.5)  # the process may be at any stage
            while get.poll() is None:
                get.send_signal(signal.SIGINT)
                time.sleep(0.1)
            assert get.returncode in {130, -signal.SIGINT}
        finally:
            get.kill()


class _UrlOnly:
    """A stand-in for a server that has only a URL."""

    def __init__(self, url):
        self.url = url


def test_closed_pipe_exits_silently_with_sigpipe(program, server, key):
    for number in range(50):
        put(server, f"{key}/{number}/{'long' * 50}/{'x' * 200}", "1")
    for words in (["ls", "-r", key], ["-o", "json", "ls", "-r", key]):
        reading, writing = os.pipe()
        os.close(reading)
        with subprocess.Popen(
            [*program, *LONG_TIMEOUTS, "--endpoints", server.url, *words],
            env={**os.environ, "ETCDCTL_API": "2"},
            stdout=writing,
            stderr=subprocess.PIPE,
        ) as listing:
            os.close(writing)
            assert listing.wait(COMMAND_SECONDS) == -signal.SIGPIPE
            assert listing.stderr.read() == b""


def test_bytes_that_are_not_utf8_reach_the_member_and_are_rejected(
    program, server, key
):
    odd = b"\xff\xfe \xc3"
    for stdin, words in ((b"", [key, odd]), (odd, [key]), (b"", [odd, "1"])):
        done = run(program, server, "set", *words, stdin=stdin)
        assert (done.returncode, b"is not UTF-8" in done.stderr) == (4, True)


def test_oversized_response_is_a_clean_error(server, key):
    put(server, key, "x" * 2000)
    done = run(PROGRAMS["kvctl"], server, "--response-bytes-max", "1000", "get", key)
    assert done.returncode == 4
    assert done.stdout == b""
    assert done.stderr.decode() == (
        "Error: the response is larger than 1000 bytes; raise --response-bytes-max\n"
    )


def test_non_positive_response_limit_is_rejected(server):
    for number in ("0", "-5"):
        done = run(PROGRAMS["kvctl"], server, "--response-bytes-max", number, "ls")
        assert done.returncode == 1
        assert b"Invalid value for '--response-bytes-max'" in done.stderr


def test_unix_socket_endpoint_works(program, server, key):
    words = [*LONG_TIMEOUTS, "--no-sync", "--endpoints", "unix://localhost:2379"]
    for more, shown in ((["set", key, "1"], b"1\n"), (["get", key], b"1\n")):
        done = subprocess.run(
            [*program, *words, *more],
            env={**os.environ, "ETCDCTL_API": "2"},
            cwd=server.location.directory,
            capture_output=True,
            timeout=COMMAND_SECONDS,
            check=False,
        )
        assert (done.returncode, done.stdout, done.stderr) == (0, shown, b"")


def shell(server, line):
    """Run a bash command line in which ``kvctl`` targets this server."""
    kvctl = f"{PROGRAMS['kvctl'][0]} {' '.join(LONG_TIMEOUTS)} --endpoints {server.url}"
    return subprocess.run(
        ["bash", "-c", line.replace("kvctl", kvctl)],
        env={**os.environ, "ETCDCTL_API": "2"},
        capture_output=True,
        text=True,
        timeout=COMMAND_SECONDS,
        check=False,
    )


def test_output_write_error_has_no_traceback(server, key):
    put(server, key, "1")
    done = shell(server, f"kvctl get {key} > /dev/full")
    assert (done.returncode, done.stderr) == (
        1,
        "Error: cannot write the output: No space left on device\n",
    )


def test_closed_standard_streams_cause_no_traceback(server, key):
    put(server, key, "1")
    done = shell(server, f"kvctl get {key} <&-")
    assert (done.returncode, done.stdout, done.stderr) == (0, "1\n", "")
    done = shell(server, f"kvctl set {key} <&-")
    assert (done.returncode, "give the value" in done.stderr) == (1, True)
    done = shell(server, f"kvctl get {key} >&-")
    assert (done.returncode, done.stderr) == (0, "")
    done = shell(server, f"kvctl export - --prefix {key} >&-")
    assert (done.returncode, "standard output is closed" in done.stderr) == (1, True)
    done = shell(server, "kvctl get /none 2>&-")
    assert (done.returncode, done.stdout) == (4, "")


def test_ctrl_c_during_startup_never_prints_a_traceback(server, key):
    for delay in range(0, 200, 20):
        with start_client(PROGRAMS["kvctl"], server, "watch", key) as watch:
            time.sleep(delay / 1000)  # interrupt at different stages
            while watch.poll() is None:
                watch.send_signal(signal.SIGINT)
                time.sleep(0.02)
            assert b"kvctl/program.py" not in watch.stderr.read()
            assert watch.returncode in {0, 1, 130, -signal.SIGINT}


def test_kvctl_fails_over_past_dead_members(make_cluster):
    """This applies to both configured and discovered endpoints."""
    require(not missing_tools("etcdctl"), "etcdctl 3.4 (Debian 12: etcd-client)")
    servers = make_cluster(3)
    servers.sort(key=lambda item: item.name == item.leader_name())
    follower, other, leader = servers
    follower.kill()
    for key, program in PROGRAMS.items():
        for url in (leader.url, f"{follower.url},{other.url}"):
            for number in range(3):  # the order is random
                done = run(program, SimpleNamespace(url=url), "set", key, str(number))
                assert (done.returncode, done.stdout) == (0, f"{number}\n".encode())
        assert run(program, other, "get", "--quorum", key).stdout == b"2\n"
    other.kill()
    for key, program in PROGRAMS.items():
        # The last member serves local reads, but not quorum reads.
        local = ["--local"] if key == "kvctl" else []
        assert run(program, leader, "get", *local, key).stdout == b"2\n"
        limits = "--timeout", "2s", "--total-timeout", "12s"
        done = run(program, leader, *limits, "get", "--quorum", key)
        assert (done.returncode, done.stdout) == (4, b"")
        assert leader.url.encode() in done.stderr
        assert b"connection refused" in done.stderr or b"no leader" in done.stderr

    def names_the_cause():
        words = ["--api", "3", "--total-timeout", "1s", "put", "a", "1"]
        done = run(PROGRAMS["kvctl"], leader, *words)
        assert done.returncode == 1
        return b"no leader" in done.stderr and b"may still take" not in done.stderr

    until(names_the_cause)  # The leader takes an election timeout to step down.


@pytest.mark.parametrize("url", ["unix://localhost:2379", "unix://{}/socket"])
def test_commands_on_the_client_library_work_over_a_unix_socket(server, tmp_path, url):
    (tmp_path / "socket").symlink_to(server.location.directory / "localhost:2379")
    kvctl = [*PROGRAMS["kvctl"], *LONG_TIMEOUTS, "--endpoints", url.format(tmp_path)]
    for words in (["export", "-"], ["lock", "/unix", "true"]):
        subprocess.run([*kvctl, *words], cwd=server.location.directory, check=True)


@pytest.mark.parametrize(
    ("scheme", "port", "hint"),
    [("https", "client_port", "use http://"), ("http", "peer_port", "a peer port")],
)
def test_wrong_scheme_or_port_is_explained(server, scheme, port, hint):
    url = f"{scheme}://127.0.0.1:{getattr(server.location, port)}"
    assert hint in run_kvctl(*LONG_TIMEOUTS, "--endpoints", url, "get", "a").err
