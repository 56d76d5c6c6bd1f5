"""Tests for a member process's startup, shutdown, restart and startup failures."""

import contextlib
import json
import os
import re
import resource
import signal
import socket
import subprocess
import sys
import threading
import time
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvd import __version__
from kvd.base.process.logs import is_compiled
from tests.integration.conftest import require
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    Implementation,
    Server,
    cluster,
    free_ports,
    kill_all,
    single_member,
    start_all,
)

KVD = [sys.executable, "-c", "from kvd.cli.command import main; main()"]


@pytest.fixture
def started():
    """A list of servers that are killed after the test."""
    made = []
    yield made
    kill_all(made)


def put(server, key, value):
    status, _, body = server.fetch(f"/v2/keys{key}", "PUT", f"value={value}")
    assert status in (200, 201), body
    return json.loads(body)["node"]["modifiedIndex"]


def value_of(server, key):
    status, _, body = server.fetch(f"/v2/keys{key}?quorum=true")
    return json.loads(body)["node"]["value"] if status == 200 else status


def test_startup_logs_the_member_its_urls_and_readiness(started, tmp_path):
    server = single_member(Implementation.KVD, tmp_path, **{"snapshot-cont": 7})
    started.append(server)
    start_all([server])
    server.wait_for_log("ready to serve")
    assert server.fetch("/config/local/log", "PUT", '{"Level":"ERROR"}')[0] == 204
    assert server.stop() == 0
    output = server.log()
    assert "did you mean" in output
    assert "snapshot-count" in output
    for words in (
        f"kvd {__version__}",
        f"configuration from {tmp_path / 'config.json'}",
        f"using data directory {tmp_path / 'data'}",
        f"listening for peers on {server.options['listen-peer-urls']}",
        f"clients on {server.url}",
        "starting member alone (ID ",
        "ready to serve",
    ):
        assert output.count(words) == 1, words
    assert (", compiled;" in output) == is_compiled()
    assert "Traceback" not in output
    assert "stopped" not in output, "the new log level applies"


def test_sigterm_exits_with_status_0_and_a_restart_recovers_the_data(started, tmp_path):
    server = single_member(Implementation.KVD, tmp_path)
    started.append(server)
    start_all([server])
    index = [put(server, f"/kept/{number}", number) for number in range(20)][-1]
    cluster_id = server.cluster_id()
    assert server.stop() == 0
    start_all([server])
    assert server.etcd_index() >= index  # like etcd, it republishes its attributes
    assert value_of(server, "/kept/19") == "19"
    assert server.cluster_id() == cluster_id
    server.kill()
    start_all([server])
    assert value_of(server, "/kept/0") == "0"
    assert put(server, "/more", 1) > index
    assert "Traceback" not in server.final_log()


def test_sigterm_serves_the_requests_that_wait_in_the_tcp_backlog(started, tmp_path):
    server = single_member(Implementation.KVD, tmp_path)
    started.append(server)
    start_all([server])
    connections = [HTTPConnection("127.0.0.1", server.port) for _ in range(300)]
    os.kill(server.pid, signal.SIGSTOP)
    for connection in connections:
        connection.request("POST", "/v3/kv/put", '{"key":"aw=="}')
    os.kill(server.pid, signal.SIGTERM)
    os.kill(server.pid, signal.SIGCONT)
    for connection in connections:
        with contextlib.closing(connection):
            assert connection.getresponse().status == 200


def test_sigterm_during_a_snapshot_lets_the_snapshot_finish_before_exit(
    started, tmp_path
):
    server = single_member(Implementation.KVD, tmp_path, **{"snapshot-count": 300})
    started.append(server)
    start_all([server])
    value = "v" * 100_000
    number = 0
    while "saving a snapshot" not in server.log():
        put(server, f"/large/{number}", value)
        number += 1
    assert server.stop() == 0
    *_, index = re.findall(r"saving a snapshot at index (\d+)", server.log())
    start_all([server])
    server.wait_for_log(f": snapshot at index {index}, ")
    assert value_of(server, f"/large/{number - 1}") == value
    assert "Traceback" not in server.final_log()


def test_sigterm_transfers_leadership_and_completes_in_flight_requests(
    started, tmp_path
):
    # The leader transfers leadership, completes in-flight requests and exits 0.
    # Writes through other members barely pause, whereas an election would take 3 s or
    # more.
    servers = cluster(Implementation.KVD, tmp_path, 3, **{"election-timeout": 3000})
    started.extend(servers)
    start_all(servers)
    leader = next(item for item in servers if item.leader_name() == item.name)
    others = [item for item in servers if item is not leader]
    put(leader, "/before", 1)
    results, over = [], threading.Event()

    def write(server, name):
        serial = 0
        while not over.is_set():
            serial += 1
            key = f"/flow/{name}/{serial}"
            status, _, _ = server.fetch(f"/v2/keys{key}", "PUT", "value=x")
            results.append((name, key, status))
            time.sleep(0.01)
            if status == 0 and server is leader:
                return  # the leader has exited

    threads = [
        threading.Thread(target=write, args=(server, f"{server.name}-{item}"))
        for server in servers
        for item in range(2)
    ]
    for thread in threads:
        thread.start()
    time.sleep(1)
    assert leader.stop() == 0
    successors = [item for item in others if item.leader_name() == item.name]
    assert successors, "leadership was transferred"
    until(
        lambda: {item.leader_name() for item in others} == {successors[0].name},
        "both survivors to name the new leader",
    )

    def are_written_to() -> bool:
        taken = [name for name, _, status in results if status == 201]
        return sum(not name.startswith(leader.name) for name in taken) > 20

    until(are_written_to, "the others go on")
    over.set()
    for thread in threads:
        thread.join(WAIT_TIMEOUT_SECONDS)
    taken = [key for _, key, status in results if status == 201]
    for server in others:
        listed = server.fetch("/v2/keys/flow?recursive=true&quorum=true")[2].decode()
        assert set(taken) <= set(re.findall(r'"key":"([^"]+)","value":"x"', listed))
    # A request that a follower has just forwarded may be lost, and cannot be resent
    # safely. Each writer therefore loses at most one request.
    through_others = [item for item in results if not item[0].startswith(leader.name)]
    lost = [name for name, _, status in through_others if status != 201]
    assert len(lost) == len(set(lost)) <= 4
    # The leader responded to in-flight requests before closing its port.
    at_leader = [status for name, _, status in results if name[:2] == leader.name]
    assert set(at_leader) <= {201, 503, 0}
    assert at_leader.count(0) <= 2
    output = leader.log()
    assert "Traceback" not in output
    start_all([leader])
    assert value_of(leader, taken[-1]) == "x"


def test_second_process_on_same_data_dir_exits_with_error(started, tmp_path):
    # A second process on the same data directory logs the reason and exits 1.
    server = single_member(Implementation.KVD, tmp_path)
    started.append(server)
    start_all([server])
    second = single_member(Implementation.KVD, tmp_path / "second")
    second.options["data-dir"] = server.options["data-dir"]
    started.append(second)
    second.start()
    assert second._process.wait(WAIT_TIMEOUT_SECONDS) == 1
    complaint = [line for line in second.log().splitlines() if "critical" in line]
    assert len(complaint) == 1
    assert str(tmp_path / "data") in complaint[0]
    assert "Traceback" not in second.final_log()
    assert put(server, "/unharmed", 1)


def run_kvd(*arguments, cwd, **environment):
    return subprocess.run(
        [*KVD, *arguments],
        cwd=cwd,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[3]), **environment},
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_SECONDS,
        check=False,
    )


def test_all_configuration_errors_are_reported_together(tmp_path):
    file = tmp_path / "bad.yml"
    file.write_text(
        "name: x\nlisten-client-urls: nonsense\nheartbeat-interval: -5\n"
        "initial-cluster: y=http://127.0.0.1:2380\n"
    )
    done = run_kvd("--config-file", str(file), cwd=tmp_path)
    assert done.returncode != 0
    output = done.stdout + done.stderr
    assert "Traceback" not in output
    for words in (
        "listen-client-urls",
        "nonsense",
        "heartbeat-interval",
        "-5",
        "initial-cluster",
    ):
        assert words in output, words
    assert not list(tmp_path.glob("*.kvd"))


def test_port_in_use_fails_startup_without_traceback(started, tmp_path):
    server = single_member(Implementation.KVD, tmp_path / "first")
    started.append(server)
    start_all([server])
    second = single_member(Implementation.KVD, tmp_path / "second")
    second.options["listen-client-urls"] = server.url
    started.append(second)
    second.start()
    assert second._process.wait(WAIT_TIMEOUT_SECONDS) == 1
    output = second.log()
    assert str(server.port) in output
    assert "Traceback" not in output


def test_flags_override_environment_which_overrides_file(tmp_path):
    client_port, other_port, peer_port = free_ports(3)
    file = tmp_path / "config.yml"
    peer = f"http://127.0.0.1:{peer_port}"
    file.write_text(
        f"name: from-file\ndata-dir: {tmp_path / 'data'}\n"
        f"listen-client-urls: http://127.0.0.1:{other_port}\n"
        f"advertise-client-urls: http://127.0.0.1:{other_port}\n"
        f"listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\n"
        f"initial-cluster: from-flag={peer}\n"
    )
    url = f"http://127.0.0.1:{client_port}"
    log = (tmp_path / "log").open("wb")
    process = subprocess.Popen(
        [*KVD, "--config-file", str(file), "--name", "from-flag"],
        cwd=tmp_path,
        env={
            **os.environ,
            "PYTHONPATH": str(Path(__file__).parents[3]),
            "ETCD_NAME": "from-environment",
            "ETCD_LISTEN_CLIENT_URLS": url,
            "KVD_ADVERTISE_CLIENT_URLS": url,
        },
        stdout=log,
        stderr=log,
    )
    log.close()
    try:
        read = (tmp_path / "log").read_text
        until(lambda: "ready to serve" in read() or process.poll() is not None, read)
        output = read()
        assert "member from-flag" in output
        assert f"clients on {url}" in output
        process.send_signal(signal.SIGINT)
        assert process.wait(WAIT_TIMEOUT_SECONDS) == 0
    finally:
        process.kill()
        process.wait()


def test_garbage_on_peer_port_closes_only_that_connection(started, tmp_path):
    server = single_member(Implementation.KVD, tmp_path)
    started.append(server)
    start_all([server])
    for data in (b"GET / HTTP/1.1\r\n\r\n", b"\0\0", b"\0\x08_command\0\x05Hello\0\0"):
        with socket.create_connection(
            ("127.0.0.1", server.location.peer_port), WAIT_TIMEOUT_SECONDS
        ) as peer:
            peer.sendall(data)
            with contextlib.suppress(ConnectionResetError):
                if data.startswith(b"GET"):
                    with peer.makefile("rb") as response:
                        assert b"listen-client-urls" in response.read()
                assert peer.recv(1000) == b""
    assert put(server, "/fine", 1)
    assert "Traceback" not in server.final_log()


def test_connection_flood_leaves_file_descriptors_for_the_wal(started, tmp_path):
    server = single_member(
        Implementation.KVD, tmp_path, **{"connections-max": 20, "segment-bytes": 65_536}
    )
    started.append(server)
    start_all([server])
    # Allow exactly the number of descriptors that the member requests.
    resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (520, 520))
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    value = "value=" + "x" * 20_000
    with contextlib.ExitStack() as stack:
        writer = HTTPConnection("127.0.0.1", server.port, timeout=WAIT_TIMEOUT_SECONDS)
        stack.callback(writer.close)
        writer.request("GET", "/version")  # connect before the flood
        writer.getresponse().read()
        for number in range(12):
            for _ in range(60):
                one = stack.enter_context(socket.socket())
                one.setblocking(False)
                one.connect_ex(("127.0.0.1", server.port))
            writer.request("PUT", f"/v2/keys/{number}", value, form)
            response = writer.getresponse()
            response.read()
            assert response.status == 201
    assert "EMFILE" not in server.final_log()
    assert "Traceback" not in server.final_log()


def test_member_serves_through_a_shortage_of_file_descriptors(started, tmp_path):
    options = {"segment-bytes": 65_536, "snapshot-count": 10}
    server = single_member(Implementation.KVD, tmp_path, **options)
    started.append(server)
    start_all([server])
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    writer = HTTPConnection("127.0.0.1", server.port, timeout=WAIT_TIMEOUT_SECONDS)
    with contextlib.closing(writer):
        writer.request("GET", "/version")
        writer.getresponse().read()
        soft, hard = resource.prlimit(server.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (0, hard))
        for number in range(20):
            writer.request("PUT", f"/v2/keys/{number}", "value=" + "x" * 20_000, form)
            response = writer.getresponse()
            response.read()
            assert response.status == 201
        server.wait_for_log("ulimit -n")
        resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (soft, hard))
    server.wait_for_log("saved the snapshot")
    assert put(server, "/fine", 1)
    assert "Traceback" not in server.final_log()


class ServerWithFewDescriptors(Server):
    """A member that starts with a limit of 256 file descriptors."""

    def _command(self, file: Path) -> list[str]:
        return ["prlimit", "--nofile=256:256", *super()._command(file)]


def test_low_descriptor_limit_still_allows_128_clients(started, tmp_path):
    # With 256 descriptors, etcd serves 100 clients but not 150.
    usual = single_member(Implementation.KVD, tmp_path, **{"segment-bytes": 65_536})
    server = ServerWithFewDescriptors(Implementation.KVD, usual.location, usual.options)
    started.append(server)
    server.start()
    server.wait_ready()
    server.wait_for_log("which allows 128 clients")
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    with contextlib.ExitStack() as stack:
        clients = []
        for number in range(128):
            client = HTTPConnection(
                "127.0.0.1", server.port, timeout=WAIT_TIMEOUT_SECONDS
            )
            stack.callback(client.close)
            client.request("GET", "/version")
            assert client.getresponse().read(), number
            clients.append(client)
        for _ in range(300):  # these must not use up the WAL's descriptors
            one = stack.enter_context(socket.socket())
            one.setblocking(False)
            one.connect_ex(("127.0.0.1", server.port))
        for client in clients[::10]:
            client.request("PUT", "/v2/keys/a", f"value={'x' * 20_000}", form)
            assert client.getresponse().read()
    assert "Traceback" not in server.final_log()


class BlockedStartup:
    """A starting member that is blocked on reading its configuration from a FIFO."""

    def __init__(self, directory, *before):
        file = directory / "kvd.yml"
        os.mkfifo(file)
        self.process = subprocess.Popen(
            [*before, *KVD, "--config", str(file)],
            cwd=directory,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        self.writing = file.open("wb")  # blocks until the member opens it

    def ended(self):
        """Output and exit status of a process that ended."""
        # A signal that arrives just as the read starts is handled only after it
        # returns.
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(timeout=5)
        self.writing.close()
        try:
            output, _ = self.process.communicate(timeout=WAIT_TIMEOUT_SECONDS)
            return output, self.process.returncode
        finally:
            self.process.kill()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_during_early_startup_exits_silently(tmp_path, number):
    beginning = BlockedStartup(tmp_path)
    for ignored in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        beginning.process.send_signal(ignored)
    beginning.process.send_signal(number)
    assert beginning.ended() == (b"", 0)


@pytest.mark.netns
def test_kvd_running_as_pid_1_handles_signals_during_early_startup(tmp_path):
    # The kernel drops signals that PID 1 does not handle.
    require(os.geteuid() == 0, "root")
    beginning = BlockedStartup(
        tmp_path, "unshare", "--pid", "--kill-child", "--mount-proc"
    )
    unshare = beginning.process.pid
    children = Path(f"/proc/{unshare}/task/{unshare}/children").read_text()
    os.kill(int(children), signal.SIGTERM)
    assert beginning.ended() == (b"", 0)
