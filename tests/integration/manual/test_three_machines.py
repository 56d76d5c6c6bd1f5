"""
Follows the tutorial for three machines, each of which is a network namespace.

Its client commands run on machine 1, and on a workstation that has an unrelated store.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from contextlib import ExitStack, suppress

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import require
from tests.support.docs_runner import DocsRunner
from tests.support.lan import HOSTS, Lan, ip
from tests.support.namespaces import namespaces_possible
from tests.support.pages import Line, steps
from tests.support.polling import until

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("curl_installed")]

PAGE = "docs/tutorials/three-machines.rst"
LOOPBACK = "http://127.0.0.1:2379"


class Machine(DocsRunner):
    """A terminal in a network namespace, where the documented ports are free."""

    def __init__(self, directory, namespace):
        self._namespace = namespace
        super().__init__(directory / namespace)
        self.terminal.type("unset ETCDCTL_ENDPOINTS")
        self.terminal.type(
            f'kvctl() {{ command kvctl {" ".join(LONG_TIMEOUTS)} "$@"; }}'
        )

    def shell(self):
        return ["ip", "netns", "exec", self._namespace, "bash"]

    def remap_ports(self, text):
        return text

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
        pids = subprocess.check_output(["ip", "netns", "pids", self._namespace])
        for pid in pids.split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)


@pytest.fixture
def machines(tmp_path):
    """The three machines of the tutorial, and a workstation."""
    require(namespaces_possible(), "root and network namespaces (iproute2)")
    lan, made = Lan(), []
    with ExitStack() as stack:
        stack.callback(lan.down)
        lan.up()
        ip("-n", lan.switch, "link", "set", "lo", "up")
        for namespace in (*map(lan.host, HOSTS), lan.switch):
            made.append(Machine(tmp_path, namespace))
            stack.callback(made[-1].kill)
        yield made


def configuration(text, number, also_advertised):
    """Adapt the file of machine 1 to a machine, as the tutorial describes."""
    own, common = text.split("\n\n")
    advertised = "advertise-client-urls: http://10.10.0.1:2379"
    own = own.replace(advertised, advertised + also_advertised)
    own = own.replace("etcd-1", f"etcd-{number}")
    return own.replace("10.10.0.1", f"10.10.0.{number}") + f"\n{common}"


@pytest.mark.parametrize(
    "also_advertised", ["", f",{LOOPBACK}"], ids=["documented", "advertising-loopback"]
)
def test_three_machines_tutorial_works_from_a_member_and_a_workstation(
    machines, also_advertised
):
    *members, workstation = machines
    first, second, third = members

    def run_on_clients(blocks):
        lines = [
            Line(line.command, line.shown.replace(" isL", f"{also_advertised} isL"))
            for block in blocks
            for line in block.lines
        ]
        first.type(lines)
        workstation.type(lines)

    file, start = steps(PAGE, "Starting the members")
    for number, machine in enumerate(members, 1):
        text = configuration(file.text, number, also_advertised)
        (machine.directory / file.name).write_text(text)
        machine.do(start)
    workstation.type([Line("twistd kvd", "...")])
    # In the second round, each member has applied the client URLs of the others.
    for machine in (*machines, *members):
        machine.wait_until_healthy()
    untouched = workstation.fetch("/v2/stats/store")
    run_on_clients(steps(PAGE, "Checking the cluster"))
    run_on_clients(steps(PAGE, "Working with a key"))

    kill, degraded, write = steps(PAGE, "Losing a machine")
    second.do(kill)
    until(lambda: not second.fetch("/version"))
    first.wait_until_healthy()
    third.wait_until_healthy()
    run_on_clients([degraded, write])
    first.type([Line("unset KVCTL_ENDPOINTS"), *degraded.lines])  # through loopback

    restart, recovered = steps(PAGE, "Bringing the machine back")
    second.do(restart)
    second.wait_until_healthy()
    run_on_clients([recovered])
    assert workstation.fetch("/v2/stats/store") == untouched

    for machine in members:
        machine.follow(steps(PAGE, "Stopping the cluster"))
    pid_files = [machine.directory / "twistd.pid" for machine in members]
    until(lambda: not any(path.exists() for path in pid_files))


def test_three_machines_tutorial_sets_up_client_certificates(machines):
    *members, workstation = machines
    create, file, start, connect = steps(PAGE, "Requiring client certificates")
    copied = ["ca.pem", "crl.pem", "server.pem", "server.key", "peer.pem", "peer.key"]

    workstation.do(create)
    for number, machine in enumerate(members, 1):
        certificates = machine.directory / "certificates"
        certificates.mkdir()
        for name in copied:
            shutil.copy(workstation.directory / "certificates" / name, certificates)
        (machine.directory / file.name).write_text(configuration(file.text, number, ""))
        machine.do(start)
    logs = [machine.directory / "twistd.log" for machine in members]
    until(lambda: all("ready to serve" in log.read_text() for log in logs))

    workstation.do(connect)
