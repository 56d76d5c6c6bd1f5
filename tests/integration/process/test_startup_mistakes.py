"""
Tests that common startup mistakes print one line with the option and the fix.

All cases run concurrently as real processes. Where etcd also fails, kvd must exit with
the same status.
"""

import socket
import subprocess
import sys

import attrs
import pytest

from tests.support.servers import free_ports, missing_tools

KVD = (sys.executable, "-c", "from kvd.cli.command import main; main()")
SECONDS = 120


@attrs.frozen
class StartupMistake:
    """
    One startup mistake and its expected error message.

    :ivar flags: the command line. ``{dir}``, ``{taken}`` (a port in use) and
        ``{free}`` are substituted.
    :ivar line: the start of the error message.
    :ivar fix: the part of the message that gives the fix or the expected value.
    :ivar etcd: True if etcd 3.4 also exits with an error.
    """

    name: str
    flags: str
    line: str
    fix: str
    status: int = 1
    etcd: bool = True


ROWS = (
    StartupMistake(
        "no such file",
        "--config-file {dir}/none.yml",
        "config-file: {dir}/none.yml:",
        "No such file or directory",
    ),
    StartupMistake(
        "a file that cannot be read",
        "--config-file {dir}",
        "config-file: {dir}:",
        "Is a directory",
    ),
    StartupMistake(
        "a file that is something else",
        "--config-file {dir}/binary",
        "{dir}/binary:1:7:",
        "found byte 0xff; save the file as UTF-8",
    ),
    StartupMistake(
        "an option of the file is wrong",
        "--config-file {dir}/wrong.yml",
        "snapshot-count:",
        'expected a whole number from 0 to 1000000000 (got "many", {dir}/wrong.yml:2)',
    ),
    StartupMistake(
        "a flag that does not exist",
        "--listen-client-url http://127.0.0.1:1",
        "flag provided but not defined: -listen-client-url",
        "did you mean --listen-client-urls?",
        status=2,
    ),
    StartupMistake(
        "the client port is in use",
        "--listen-client-urls http://127.0.0.1:{taken} "
        "--advertise-client-urls http://127.0.0.1:{taken} "
        "--listen-peer-urls http://127.0.0.1:{free} --data-dir {data}/a",
        "cannot start: listen-client-urls: cannot listen on http://127.0.0.1:{taken}:",
        "Address already in use; use an address of this machine and a free port",
    ),
    StartupMistake(
        "the peer port is in use",
        "--listen-peer-urls http://127.0.0.1:{taken} --data-dir {data}/b "
        "--listen-client-urls http://127.0.0.1:{free} "
        "--advertise-client-urls http://127.0.0.1:{free}",
        "cannot start: listen-peer-urls: cannot listen on http://127.0.0.1:{taken}:",
        "Address already in use; use an address of this machine and a free port",
    ),
    StartupMistake(
        "the address is another machine's",
        "--listen-peer-urls http://192.0.2.77:{free} --data-dir {data}/c "
        "--listen-client-urls http://127.0.0.1:{free} "
        "--advertise-client-urls http://127.0.0.1:{free}",
        "cannot start: listen-peer-urls: cannot listen on http://192.0.2.77:",
        "Cannot assign requested address; use an address of this machine and a free "
        "port",
    ),
    StartupMistake(
        "the data directory cannot be made",
        "--data-dir /proc/kvd/data {ports}",
        "cannot start: data-dir",
        "/proc/kvd",
    ),
    StartupMistake(
        "there is a file in the way of the data directory",
        "--data-dir {dir}/binary {ports}",
        "cannot start: data-dir",
        "{dir}/binary",
    ),
    StartupMistake(
        "the log's directory cannot be made",
        "--wal-dir /proc/kvd/wal --data-dir {data}/d {ports}",
        "cannot start: wal-dir",
        "/proc/kvd",
        etcd=False,  # it panics
    ),
    StartupMistake(
        "the name is none of the founders",
        "--name m9 --initial-cluster m1=http://127.0.0.1:1 --data-dir {data}/e {ports}",
        'initial-cluster: couldn\'t find local name "m9" in the initial cluster',
        '(got "m1=http://127.0.0.1:1", flag --initial-cluster)',
    ),
    StartupMistake(
        "the own URL is another one than the founders know",
        "--name m1 --initial-cluster m1=http://127.0.0.1:1,m1=http://127.0.0.1:2 "
        "--initial-advertise-peer-urls http://127.0.0.1:2 --data-dir {data}/f {ports}",
        "initial-advertise-peer-urls: --initial-cluster has m1=http://127.0.0.1:1 but "
        "missing from --initial-advertise-peer-urls=http://127.0.0.1:2",
        "flag --initial-advertise-peer-urls)",
    ),
    StartupMistake(
        "the log cannot be written",
        "--log-outputs {dir}/none/log --logger zap --data-dir {data}/g {ports}",
        "cannot start: log-outputs: cannot write to {dir}/none/log:",
        "No such file or directory; expected default, stdout, stderr or a file",
    ),
    StartupMistake(
        "https without a certificate",
        "--listen-peer-urls https://127.0.0.1:{free} --data-dir {data}/h",
        "peer-cert-file: TLS key/cert (--peer-cert-file, --peer-key-file) must be "
        "provided for peer url https://127.0.0.1:{free} with HTTPS scheme",
        "flag --listen-peer-urls)",
    ),
)


@pytest.fixture(scope="module")
def startup_results(tmp_path_factory):
    """Run kvd and etcd for every case, and return their exit statuses and output."""
    directory = tmp_path_factory.mktemp("first")
    (directory / "binary").write_bytes(b"name: \xff")
    (directory / "wrong.yml").write_text("name: m1\nsnapshot-count: many\n")
    with socket.socket() as listening:
        listening.bind(("127.0.0.1", 0))
        listening.listen()
        taken = listening.getsockname()[1]
        running = {}
        etcd = [] if missing_tools("etcd") else ["etcd"]
        places = {}
        for row in ROWS:
            for command in (KVD, *((name,) for name in etcd if row.etcd)):
                is_etcd = command[0] == "etcd"
                # kvd and etcd run at once, so they share no port or data directory.
                free, other = free_ports(2)
                data = directory / ("etcd" if is_etcd else "kvd")
                places[row.name, is_etcd] = place = {
                    "dir": directory,
                    "taken": taken,
                    "free": free,
                    "ports": f"--listen-peer-urls http://127.0.0.1:{free} "
                    f"--listen-client-urls http://127.0.0.1:{other} "
                    f"--advertise-client-urls http://127.0.0.1:{other}",
                }
                arguments = row.flags.format(**place, data=data).split()
                running[row.name, is_etcd] = subprocess.Popen(
                    [*command, *arguments],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    text=True,
                    cwd=directory,
                )
        results = {}
        for key, process in running.items():
            try:
                text, _ = process.communicate(timeout=SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                text, _ = process.communicate()
                text += "\n(killed: it did not end)"
            results[key] = (process.returncode, text)
    return places, results


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_common_startup_mistake_prints_one_line_that_says_how_to_fix_it(
    startup_results, row
):
    places, results = startup_results
    status, text = results[row.name, False]
    assert status == row.status, text
    assert "Traceback" not in text
    marks = ("kvd: ", " critical ")
    lines = [line for line in text.splitlines() if any(mark in line for mark in marks)]
    assert len(lines) == 1, text
    for words in (row.line, row.fix):
        assert words.format(**places[row.name, False]) in lines[0]
    if (row.name, True) in results:
        status, text = results[row.name, True]
        assert status == row.status, text
