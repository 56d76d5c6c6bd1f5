"""
Follows the tutorials for three machines, each of which is a network namespace.

The first one's client commands run on machine 1, and on a workstation that has an
unrelated store.
"""

from functools import partial

import pytest

from tests.integration.conftest import require
from tests.support.machines import LOOPBACK, lan_machines
from tests.support.namespaces import namespaces_possible
from tests.support.pages import Line, named_block, steps
from tests.support.polling import until

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("curl_installed")]

PAGE = "docs/tutorials/three-machines.rst"
SECURE_PAGE = "docs/tutorials/secure-cluster.rst"
SERVICES = ("web", "billing", "mail")


@pytest.fixture
def machines(tmp_path):
    """The three machines of the tutorial, and a workstation."""
    require(namespaces_possible(), "root and network namespaces (iproute2)")
    with lan_machines(tmp_path) as made:
        yield made


def start_members(page, members, also_advertised=""):
    """Adapt the file of machine 1 to each machine, as the tutorials describe."""
    file = named_block(page, "configuration")
    first_half, common = file.text.split("\n\n")
    advertised = "advertise-client-urls: http://10.10.0.1:2379"
    first_half = first_half.replace(advertised, advertised + also_advertised)
    paths = [machine.directory / file.name for machine in members]
    for number, (machine, path) in enumerate(zip(members, paths, strict=True), 1):
        own = first_half.replace("etcd-1", f"etcd-{number}")
        path.write_text(own.replace("10.10.0.1", f"10.10.0.{number}") + f"\n{common}")
        machine.do(named_block(page, "start"))
    logs = [machine.directory / "twistd.log" for machine in members]
    until(lambda: all("ready to serve" in log.read_text() for log in logs))
    for path in paths:
        path.write_text(path.read_text().replace("state: new", "state: existing"))


@pytest.mark.parametrize(
    "also_advertised", ["", f",{LOOPBACK}"], ids=["documented", "advertising-loopback"]
)
def test_three_machines_tutorial_works_from_a_member_and_a_workstation(
    machines, also_advertised
):
    *members, workstation = machines
    first, second, third = members
    block = partial(named_block, PAGE)

    def run_on_clients(blocks):
        lines = [
            Line(line.command, line.shown.replace(" isL", f"{also_advertised} isL"))
            for block in blocks
            for line in block.lines
        ]
        first.type(lines)
        workstation.type(lines)

    start_members(PAGE, members, also_advertised)
    workstation.type([Line("twistd kvd", "...")])
    # In the second round, each member has applied the client URLs of the others.
    for machine in (*machines, *members):
        machine.wait_until_healthy()
    untouched = workstation.fetch("/v2/stats/store")
    run_on_clients(steps(PAGE, "Checking the cluster"))
    run_on_clients(steps(PAGE, "Working with a key"))
    for machine in (first, workstation):  # v2 commands follow the advertised URLs.
        machine.type([Line("kvctl --api 2 set /message Hello", "Hello\n")])

    second.do(block("kill"))
    until(lambda: not second.fetch("/version"))
    first.wait_until_healthy()
    third.wait_until_healthy()
    degraded = block("degraded")
    run_on_clients([degraded])
    first.type([Line("unset KVCTL_ENDPOINTS"), *degraded.lines])  # through loopback

    # Until init has reaped the killed member, twistd takes it for a running one.
    second.terminal.type("while kill -0 $(cat twistd.pid); do sleep 0.1; done")
    second.do(block("restart"))
    second.wait_until_healthy()
    run_on_clients([block("recovered")])
    assert workstation.fetch("/v2/stats/store") == untouched
    workstation.type([Line(f"kvctl --endpoints {LOOPBACK} get /message")])

    for machine in members:
        machine.follow(steps(PAGE, "Stopping the cluster"))
    pid_files = [machine.directory / "twistd.pid" for machine in members]
    until(lambda: not any(path.exists() for path in pid_files))


def test_secure_cluster_tutorial_confines_each_service_to_its_keys(machines):
    *members, workstation = machines
    block = partial(named_block, SECURE_PAGE)

    workstation.do(block("create-certificates"))
    workstation.connect_ssh(members)
    workstation.do(block("copy-certificates"))
    start_members(SECURE_PAGE, members)
    workstation.follow(
        map(block, ("connect", "accounts", "create-users", "check-users"))
    )

    for member in members:
        keys = {path.name for path in member.directory.glob("certificates/*.key")}
        assert keys == {"server.key", "peer.key"}
    for user in SERVICES:
        files = f"certificates/client-{user}"
        login = f"--cert {files}.pem --key {files}.key"
        for owner in SERVICES:
            result = "OK\n" if user == owner else "Error: ...permission denied...\n"
            put = f"kvctl {login} put /{owner}/key 1 2>&1 | grep -E '^(OK|Error)'"
            workstation.type([Line(put, result)])
