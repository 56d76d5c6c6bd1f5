"""
Follows "Changing a running cluster" from start to finish, while an application runs.

Commands and options come from the guide. The test adds what the guide says in prose,
such as copying a file, and tries every withdrawn credential after each change.
"""

from __future__ import annotations

import ctypes
import re
import shutil
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit

import pytest
import yaml

from kvd.client import TLS
from kvd.net.tls.generate import generate
from tests.long.life.application import Application
from tests.support.lan import ip
from tests.support.machines import lan_machines
from tests.support.namespaces import namespaces_possible
from tests.support.pages import steps
from tests.support.polling import until

pytestmark = pytest.mark.netns

PAGE = "docs/operations/changing-a-cluster.rst"
TRUST_FILES = ("ca.pem", "crl.pem")
MEMBER_FILES = ("server.pem", "server.key", "peer.pem", "peer.key")
WEB = "certificates/client-web"
# curl's exit statuses for an HTTP error, a TLS alert or a closed connection. A missing
# file, a timeout or a member that is down must not count as a rejection.
CURL_REJECTIONS = {1, 16, 22, 35, 52, 55, 56}
STOP, START = steps(PAGE, "Restarting a member")


@contextmanager
def inside(namespace):
    """Run this thread, and the threads that it starts, in a network namespace."""
    setns = ctypes.CDLL(None).setns
    with (
        open("/proc/thread-self/ns/net", "rb") as own,
        open(f"/run/netns/{namespace}", "rb") as other,
    ):
        assert setns(other.fileno(), 0) == 0
        try:
            yield
        finally:
            setns(own.fileno(), 0)


def run(machine, command):
    output = machine.terminal.type(command)
    assert machine.terminal.status == 0, f"$ {command}\n{output}"
    return output


def certificate(name):
    return f"--cert {name}.pem --key {name}.key"


class Site:
    """The machines of the guide, and what an operator does with them."""

    def __init__(self, machines, application):
        *self.members, self.workstation = machines
        self.application = application
        self._options = {member: {} for member in self.members}
        self._withdrawn = []
        self._tls = None

    @property
    def endpoints(self):
        return run(self.workstation, "echo $KVCTL_ENDPOINTS").strip().split(",")

    def configure(self, block, *members):
        """Set the options of a block on some members, or on all."""
        for member in members or self.members:
            number = self.members.index(member) + 1
            options = self._options[member]
            for name, value in yaml.safe_load(block.text).items():
                options[name] = value
                if name.endswith("-urls"):
                    options[name] = value.replace("10.10.0.1:", f"10.10.0.{number}:")
            options["name"] = f"etcd-{number}"
            (member.directory / "kvd.yml").write_text(yaml.safe_dump(options))

    def copy(self, directory, names, *members):
        """Copy files from the workstation to some members, or to all."""
        for member in members or self.members:
            target = member.directory / "certificates"
            target.mkdir(exist_ok=True)
            for name in names:
                shutil.copy(self.workstation.directory / directory / name, target)

    def reload(self, directory, names):
        """Copy TLS files to all members, and wait until they have loaded them."""
        _, hang_up, _ = steps(PAGE, "Withdrawing someone's access")
        for member in self.members:
            log = member.directory / "twistd.log"
            start = len(log.read_text())
            self.copy(directory, names, member)
            member.do(hang_up)
            for line in ("received SIGHUP", "client TLS: reloaded"):
                until(lambda: line in log.read_text()[start:], log.read_text)

    @contextmanager
    def stopped(self, member):
        """Restart a member, and check that the others serve in the meantime."""
        member.do(STOP)
        self.application.wait_for_write()
        yield
        member.do(START)

    def restart(self, *members):
        for member in members or self.members:
            with self.stopped(member):
                pass

    def reconnect(self, ca="", client=""):
        """Give the application the workstation's endpoints, and these TLS files."""
        names = [ca, f"{client}.pem", f"{client}.key"] if client else [ca]
        files = (self.workstation.directory / name for name in names)
        self._tls = TLS(*(file.read_bytes() for file in files)) if ca else None
        self.application.connect(self.endpoints, self._tls)

    def expect_withdrawal(self, request):
        """
        Check that a request works now. After this change, it must never work again.

        :param request: curl's arguments, with ``HOST`` for a member's address.
        """
        assert all(self._try_on_members(request)), request
        self._withdrawn.append(request)

    def _try_on_members(self, request):
        for url in self.endpoints:
            arguments = request.replace("HOST", urlsplit(url).hostname)
            command = f"curl -sfk -m 60 -o /dev/null {arguments}; echo $?"
            status = int(run(self.workstation, command))
            assert status == 0 or status in CURL_REJECTIONS, (command, status)
            yield status == 0

    def check(self):
        """Check the writes, the events, new backups and the withdrawn credentials."""
        revision, key = self.application.wait_for_write()
        for endpoint in self.endpoints:
            self.application.check_history(endpoint, self._tls, revision)
        name = f"backup-{revision}"
        for machine, command in (
            (self.workstation, "kvctl backup save"),
            (self.members[0], "kvd backup --config kvd.yml --backup-dir"),
        ):
            run(machine, f"{command} {name}")
            report = run(machine, f"kvctl backup verify {name}")
            assert int(re.search(r"revision (\d+), ", report)[1]) >= revision
            run(machine, f"grep -rqF {key} {name}")
        for request in self._withdrawn:
            assert not any(self._try_on_members(request)), request


def start_one_member(site, options, backup, define_probe):
    site.configure(options)
    site.members[0].do(START)
    site.workstation.follow([backup, define_probe])
    site.reconnect()


def grow(site, *blocks):
    peer_url, add_second, two_members, add_third, three_members, check = blocks
    first, second, third = site.members
    site.configure(peer_url)
    first.follow([STOP, START])
    site.workstation.do(add_second)
    site.configure(two_members, second)
    second.do(START)
    site.workstation.do(add_third)
    site.configure(three_members)
    third.do(START)
    site.workstation.do(check)
    site.reconnect()


def turn_on_tls(site, *blocks):
    create, both_schemes, update, switch_clients, only_https, check = blocks
    site.expect_withdrawal("http://HOST:2379/version")
    site.expect_withdrawal("http://HOST:2380/version")
    site.workstation.do(create)
    site.copy("certificates", TRUST_FILES + MEMBER_FILES)
    site.configure(both_schemes)
    site.restart()
    site.workstation.follow([update, switch_clients])
    site.reconnect("certificates/ca.pem")
    site.configure(only_https)
    site.restart()
    site.workstation.do(check)


def require_certificates(site, issue, options, check):
    site.expect_withdrawal("https://HOST:2379/version")
    site.workstation.do(issue)
    site.reconnect("certificates/ca.pem", WEB)
    site.configure(options)
    missed, *others = site.members
    site.restart(*others)
    report = run(site.workstation, "probe 'https://10.10.0.[1-3]:2379/version'")
    assert report.split()[1::2] == ["OPEN", "rejected", "rejected"]
    report = run(site.workstation, "probe --cert missing.pem https://10.10.0.1:2379")
    assert "rejected" not in report
    site.restart(missed)
    site.workstation.do(check)


def turn_on_authentication(site, *blocks):
    for path in ("/backup/snapshot", "/v2/keys/", """/v3/kv/put -d '{"key":"YQ=="}'"""):
        site.expect_withdrawal(f"{certificate(WEB)} https://HOST:2379{path}")
    site.workstation.follow(blocks)


def withdraw_access(site, revoke, _hang_up, check):
    run(site.workstation, "cp -r certificates first")
    run(site.workstation, "kvctl certificates --renew --client anna")
    run(site.workstation, "cp -r certificates renewed")
    for name in ("first/client-anna", "renewed/client-anna"):
        site.expect_withdrawal(f"{certificate(name)} https://HOST:2379/version")
    site.workstation.do(revoke)
    site.reload("certificates", ["crl.pem"])
    site.workstation.do(check)  # New connections are rejected without a restart.
    site.restart()
    site.workstation.do(check)


def replace_ca(site, create, switch_clients, check):
    site.workstation.do(create)
    site.reload("both", TRUST_FILES)
    site.reconnect("both/ca.pem", WEB)
    site.check()  # Revocations must hold while both CAs are trusted.
    site.expect_withdrawal(
        f"{certificate('first/client-root')} https://HOST:2379/version"
    )
    site.expect_withdrawal(f"{certificate('first/peer')} https://HOST:2380/version")
    site.reload("new", MEMBER_FILES)
    site.workstation.do(switch_clients)
    site.reconnect("certificates/ca.pem", WEB)
    site.copy("certificates", TRUST_FILES)
    site.restart()
    site.workstation.do(check)


def turn_off_v2(site, options, check):
    site.expect_withdrawal(f"{certificate(WEB)} https://HOST:2379/v2/members")
    site.configure(options)
    site.restart()
    site.workstation.do(check)


def change_address(site, update, options, check):
    third = site.members[2]
    site.workstation.do(update)
    site.copy("certificates", MEMBER_FILES, third)
    site.configure(options, third)
    with site.stopped(third):
        ip("-n", third.namespace, "addr", "del", "10.10.0.3/24", "dev", "eth0")
        ip("-n", third.namespace, "addr", "add", "10.10.0.13/24", "dev", "eth0")
    site.workstation.do(check)
    site.reconnect("certificates/ca.pem", WEB)


def move_files(site, move, options, check):
    for member in site.members:
        run(member, "mkdir -p large-disk fast-disk")
        with site.stopped(member):
            member.do(move)
            site.configure(options, member)
        member.do(check)


def age_certificates(site):
    """Give the members and the application certificates with ten days left."""
    directory = site.workstation.directory / "certificates"
    issued_at = datetime.now(UTC) - timedelta(days=355)
    generate(str(directory), clients=["web"], renew=True, now=issued_at)
    site.copy("certificates", TRUST_FILES + MEMBER_FILES)
    site.reconnect("certificates/ca.pem", WEB)
    site.restart()
    site.check()


def renew_certificates(site, renew, check):
    age_certificates(site)
    assert "peer-cert-file expires in" in run(site.workstation, "kvctl check || true")
    site.workstation.do(renew)
    site.reload("certificates", ["crl.pem", *MEMBER_FILES])
    # The warnings must not clear while the application has its old certificate.
    report = run(site.workstation, "kvctl check || true")
    assert "a client's certificate expires in 10 days" in report
    log = site.members[0].directory / "twistd.log"
    until(lambda: "of client web expires in" in log.read_text(), log.read_text)
    site.reconnect("certificates/ca.pem", WEB)
    site.restart()
    site.check()
    site.workstation.do(check)


CHANGES = {
    "Before you start": start_one_member,
    "Growing from one member to three": grow,
    "Turning on TLS": turn_on_tls,
    "Requiring client certificates": require_certificates,
    "Turning on authentication": turn_on_authentication,
    "Withdrawing someone's access": withdraw_access,
    "Replacing the CA": replace_ca,
    "Turning off the v2 API": turn_off_v2,
    "Changing addresses": change_address,
    "Moving the data directory": move_files,
    "Moving the WAL": move_files,
    "Renewing the certificates every year": renew_certificates,
}


def test_cluster_keeps_its_data_and_withdrawn_access_through_all_changes(tmp_path):
    if not namespaces_possible():
        pytest.skip("needs root and network namespaces (iproute2)")
    assert {step.chapter for step in steps(PAGE)} == {*CHANGES, START.chapter}
    with (
        lan_machines(tmp_path) as machines,
        inside(machines[-1].namespace),
        closing(Application()) as application,
    ):
        site = Site(machines, application)
        for chapter, change in CHANGES.items():
            print(chapter, flush=True)
            change(site, *steps(PAGE, chapter))
            site.check()
        for member in site.members:
            log = (member.directory / "twistd.log").read_text()
            assert "Traceback" not in log
            assert "wrong version number" not in log, "a peer has dialed without TLS"
            _, _, last_run = log.rpartition("using data directory")
            assert "kvctl member update" not in last_run
