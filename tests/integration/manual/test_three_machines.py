"""
Follows the tutorial for three machines, each of which is a network namespace.

Its client commands run on machine 1, and on a workstation that has an unrelated store.
"""

from __future__ import annotations

import shutil

import pytest

from tests.integration.conftest import require
from tests.support.machines import LOOPBACK, lan_machines
from tests.support.namespaces import namespaces_possible
from tests.support.pages import Line, steps
from tests.support.polling import until

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("curl_installed")]

PAGE = "docs/tutorials/three-machines.rst"


@pytest.fixture
def machines(tmp_path):
    """The three machines of the tutorial, and a workstation."""
    require(namespaces_possible(), "root and network namespaces (iproute2)")
    with lan_machines(tmp_path) as made:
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
    # Until init has reaped the killed member, twistd takes it for a running one.
    second.terminal.type("while kill -0 $(cat twistd.pid); do sleep 0.1; done")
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
