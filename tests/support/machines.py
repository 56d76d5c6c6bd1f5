"""Terminals on the machines of a virtual LAN, for following the manual."""

import os
import signal
import subprocess
from contextlib import ExitStack, contextmanager, suppress

from tests.conformance.programs import LONG_TIMEOUTS
from tests.support.docs_runner import DocsRunner
from tests.support.lan import HOSTS, Lan, ip
from tests.support.polling import until

LOOPBACK = "http://127.0.0.1:2379"


class Machine(DocsRunner):
    """A terminal in a network namespace, where the documented ports are free."""

    def __init__(self, directory, namespace):
        self.namespace = namespace
        super().__init__(directory / namespace)
        self.terminal.type("unset ETCDCTL_ENDPOINTS")
        self.terminal.type(
            f'kvctl() {{ command kvctl {" ".join(LONG_TIMEOUTS)} "$@"; }}'
        )

    def shell(self):
        return ["ip", "netns", "exec", self.namespace, "bash"]

    def remap_ports(self, text):
        return text

    def connect_ssh(self, members):
        """Make ``ssh`` and ``scp`` act on the directories of other machines."""
        for number, member in enumerate(members, 1):
            (self.directory / f"10.10.0.{number}").symlink_to(member.directory)
        self.terminal.type('ssh() (cd "$1" && "${@:2}")')
        self.terminal.type('scp() { local to=${!#}; cp "${@:2:$#-2}" "${to/://}"; }')

    def fetch(self, path):
        """Return the response of the store on this machine's loopback address."""
        return self.terminal.type(f"curl -s -m 10 '{LOOPBACK}{path}' || true")

    def wait_until_healthy(self):
        until(
            lambda: '"true"' in self.fetch("/health"),
            (self.directory / "twistd.log").read_text,
        )

    def kill(self):
        super().kill()
        # A daemon has left the shell's process group, but not its namespace.
        pids = subprocess.check_output(["ip", "netns", "pids", self.namespace])
        for pid in pids.split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)


@contextmanager
def lan_machines(directory):
    """Create three machines for members, and a workstation."""
    lan, made = Lan(), []
    with ExitStack() as stack:
        stack.callback(lan.down)
        lan.up()
        ip("-n", lan.switch, "link", "set", "lo", "up")
        for namespace in (*map(lan.host, HOSTS), lan.switch):
            made.append(Machine(directory, namespace))
            stack.callback(made[-1].kill)
        yield made
