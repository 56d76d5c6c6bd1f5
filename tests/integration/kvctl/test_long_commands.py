"""A kvctl command that keeps running imports nothing once it has started."""

import os
import pty
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from kvd.client.sync import Client
from tests.integration.conftest import run
from tests.support.polling import until
from tests.support.servers import HOST, kill_all, start_all
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster

pytestmark = pytest.mark.slow

# The finder also records imports that fail. kvctl has no other way to load code.
PROGRAM = """
import sys
from kvd.cli.kvctl import __main__, preload
load = preload.preload
class Recorder:
    def find_spec(name, *_):
        print(name, file=record)
def load_and_record(*arguments):
    global record
    load(*arguments)
    record = open("imports", "w", buffering=1)
    sys.meta_path.insert(0, Recorder)
preload.preload = load_and_record
__main__.main()
"""
# These children fail unless kvctl has finished loading.
HOOK = "sh -c 'test -e imports && echo child'"
CHILD = "sh -c 'test -e imports && echo child && exec sleep 600'"
# Each command's line, what it prints once it works, and what during an outage.
COMMANDS = {
    "lock": (f"lock --ttl 6 /lock -- {CHILD}", "child", "was lost"),
    "register": (
        f"register /s/web/a 127.0.0.1:1 --ttl 3 --drain 0 --check true -- {CHILD}",
        "registered",
        "lost",
    ),
    "watch": (f"watch /app/a --rev 1 -- {HOOK}", "child", "cannot resume"),
    "keep-alive": ("lease keep-alive 1", "keepalived", "cannot renew"),
    "v2-watch": ("--api 2 watch -f /d/a --after-index 1", "one", "Error"),
    "exec-watch": (
        f"--api 2 exec-watch /d/a --after-index 1 -- {HOOK}",
        "child",
        "Error",
    ),
    "render": (
        f'render template output --prefix /app/ --watch --reload "{HOOK}"',
        "child",
        "",
    ),
    "cluster-health": ("cluster-health --forever", "next check", ""),
    "move": ("move --v2-to-v3 /d", "Enter", ""),
    "top": ("top --interval 100ms", "leader", "could not get"),
}
# The plain ones load less without TLS.
PLAIN = ["keep-alive", "lock", "register", "watch", "v2-watch", "exec-watch"]
SECURE = ["lock", "register", "watch", "render", "cluster-health", "move", "top"]


class Command:
    """A running kvctl on a terminal, which records its late imports."""

    def __init__(self, stack, directory, words):
        directory.mkdir()
        (directory / "template").write_text("{{ value('/app/a') | from_yaml }}")
        self._directory, self._output = directory, b""
        self._terminal, other = pty.openpty()
        stack.callback(os.close, self._terminal)
        os.set_blocking(self._terminal, False)
        self._process = subprocess.Popen(
            [sys.executable, "-c", PROGRAM, *words],
            cwd=directory,
            env=os.environ | {"TERM": "xterm"},
            stdin=other,
            stdout=other,
            stderr=other,
            start_new_session=True,
        )
        stack.callback(os.close, other)
        stack.enter_context(self._process)
        stack.callback(self._process.kill)

    def output(self):
        try:
            while chunk := os.read(self._terminal, 1 << 16):
                self._output += chunk
        except BlockingIOError:
            pass
        return self._output.decode(errors="replace")

    def has_exited(self):
        self.output()  # A full terminal would block the command.
        return self._process.poll() is not None

    def wait_for(self, text):
        until(lambda: self.has_exited() or text in self.output(), text)
        assert text in self.output()

    def stop(self, number):
        """Stop the command if it still runs, and return its late imports."""
        self._process.send_signal(number)
        until(self.has_exited, "the exit")
        assert "Traceback" not in self.output()
        return (self._directory / "imports").read_text().split()


@pytest.mark.exhaustive
@pytest.mark.parametrize("uses_tls", [False, True], ids=["plain", "tls"])
def test_nothing_is_imported_during_work_an_outage_or_a_stop(tmp_path, uses_tls):
    files = CertificateDirectory(tmp_path / "tls")
    (server,) = servers = tls_cluster(tmp_path, files, 1)
    flags = [f"--endpoints={server.url}"]
    if uses_tls:
        flags = [
            f"--endpoints=https://{HOST}:{secure_port(server)}",
            f"--cacert={files.file('ca.pem')}",
            f"--cert={files.file('client-root.pem')}",
            f"--key={files.file('client-root.key')}",
        ]
    else:
        server.options["advertise-client-urls"] = server.url
    with ExitStack() as stack:
        start_all(servers)
        stack.callback(kill_all, servers)
        server.fetch("/v2/keys/d/a", "PUT", "value=one")
        client = stack.enter_context(Client(server.url))
        client.put("/app/a", "1")

        def start_together(names, prefix=""):
            started = {}
            for name in names:
                words = shlex.split(COMMANDS[name][0])
                started[name] = Command(
                    stack, tmp_path / (prefix + name), flags + words
                )
            for name, command in started.items():
                command.wait_for(COMMANDS[name][1])
            return started

        # These two clean up in the cluster, if it is still there when they stop.
        late = {
            f"stopped {name}": command.stop(signal.SIGTERM)
            for name, command in start_together(["lock", "register"], "first-").items()
        }
        client.call("lease/grant", {"ID": 1, "TTL": 15})
        client.close()
        running = start_together(SECURE if uses_tls else PLAIN)
        server.kill()
        for name, command in running.items():
            command.wait_for(COMMANDS[name][2])
        late |= {name: it.stop(signal.SIGINT) for name, it in running.items()}
    assert {name: modules for name, modules in late.items() if modules} == {}


def test_client_library_leaves_the_imports_of_its_program_alone():
    program = "import sys, kvd.client.sync; print(sys.get_lazy_imports())"
    assert run(sys.executable, "-c", program).stdout == "normal\n"
