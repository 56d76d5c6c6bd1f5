"""
Grows, secures and changes a cluster as the manual says, while an application runs.

Commands and options come from the guides. The test adds what they say in prose,
such as copying a file, and tries every withdrawn credential after each change.
"""

import ctypes
import re
import shutil
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from urllib.parse import urlsplit

import pytest
import yaml

from kvd.client import TLS
from kvd.net.tls.generate import generate
from tests.long.life.application import Application
from tests.support.lan import ip
from tests.support.machines import lan_machines
from tests.support.namespaces import namespaces_possible
from tests.support.pages import named_block
from tests.support.polling import until

pytestmark = pytest.mark.netns

tutorial = partial(named_block, "docs/tutorials/secure-cluster.rst")
securing = partial(named_block, "docs/operations/securing-a-cluster.rst")
changing = partial(named_block, "docs/operations/changing-a-cluster.rst")
renewing = partial(named_block, "docs/operations/renewing-certificates.rst")

TRUST_FILES = ("ca.pem", "crl.pem")
MEMBER_FILES = ("server.pem", "server.key", "peer.pem", "peer.key")
WEB = "certificates/client-web"
# curl's exit statuses for an HTTP error, a TLS alert or a closed connection. A missing
# file, a timeout or a member that is down must not count as a rejection.
CURL_REJECTIONS = {1, 16, 22, 35, 52, 55, 56}
STOP, START = changing("stop"), changing("start")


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
    """The machines of the guides, and what an operator does with them."""

    def __init__(self, machines, application):
        *self.members, self.workstation = machines
        self.application = application
        self._options = {member: {} for member in self.members}
        self._withdrawn = []
        self._tls = None

    @property
    def endpoints(self):
        return run(self.workstation, "echo $KVCTL_ENDPOINTS").strip().split(",")

    def configure(self, text, *members):
        """Set the options of a YAML text on some members, or on all."""
        for member in members or self.members:
            number = self.members.index(member) + 1
            options = self._options[member]
            for name, value in yaml.safe_load(text).items():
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
        for member in self.members:
            log = member.directory / "twistd.log"
            start = len(log.read_text())
            self.copy(directory, names, member)
            run(member, "kill -HUP $(cat twistd.pid)")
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

    def use_endpoints(self, scheme, *hosts):
        """Point the workstation at the members with these last parts of an address."""
        urls = ",".join(f"{scheme}://10.10.0.{host}:2379" for host in hosts)
        run(self.workstation, f"export KVCTL_API=3 KVCTL_ENDPOINTS={urls}")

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


def start_one_member(site):
    site.configure("data-dir: data.kvd")
    for option in ("listen-client-urls", "advertise-client-urls"):
        site.configure(f"{option}: http://10.10.0.1:2379")
    site.configure(changing("metrics-port").text)
    site.members[0].do(START)
    site.use_endpoints("http", 1)
    site.workstation.do(securing("probe"))
    site.workstation.connect_ssh(site.members)
    site.reconnect()


def grow(site):
    for option in ("listen-peer-urls", "initial-advertise-peer-urls"):
        site.configure(f"{option}: http://10.10.0.1:2380")
    run(site.workstation, "kvctl member update etcd-1 http://10.10.0.1:2380")
    first, *others = site.members
    first.follow([STOP, START])
    cluster = "etcd-1=http://10.10.0.1:2380"
    for number, member in enumerate(others, 2):
        name, url = f"etcd-{number}", f"http://10.10.0.{number}:2380"
        run(site.workstation, f"kvctl member add {name} {url}")
        cluster += f",{name}={url}"
        site.configure(f"initial-cluster: {cluster}\ninitial-cluster-state: existing")
        member.do(START)
    site.use_endpoints("http", 1, 2, 3)
    assert "3 of 3 voting members" in run(site.workstation, "kvctl check || true")
    site.reconnect()


def turn_on_tls(site):
    site.expect_withdrawal("http://HOST:2379/version")
    site.expect_withdrawal("http://HOST:2380/version")
    site.workstation.do(tutorial("create-certificates"))
    site.workstation.do(tutorial("copy-certificates"))
    site.configure(securing("both-schemes").text)
    site.restart()
    site.workstation.follow([securing("update-peers"), securing("switch-clients")])
    site.reconnect("certificates/ca.pem")
    site.configure(securing("only-https").text)
    site.restart()
    site.workstation.do(securing("check-tls"))


def require_certificates(site):
    site.expect_withdrawal("https://HOST:2379/version")
    site.workstation.do(securing("use-certificate"))
    site.reconnect("certificates/ca.pem", WEB)
    site.configure(securing("require-certificates").text)
    missed, *others = site.members
    site.restart(*others)
    report = run(site.workstation, "probe 'https://10.10.0.[1-3]:2379/version'")
    assert report.split()[1::2] == ["OPEN", "rejected", "rejected"]
    report = run(site.workstation, "probe --cert missing.pem https://10.10.0.1:2379")
    assert "rejected" not in report
    site.restart(missed)
    site.workstation.do(securing("check-certificates"))


def turn_on_authentication(site):
    for path in ("/backup/snapshot", "/v2/keys/", """/v3/kv/put -d '{"key":"YQ=="}'"""):
        site.expect_withdrawal(f"{certificate(WEB)} https://HOST:2379{path}")
    site.workstation.follow(map(tutorial, ("accounts", "create-users", "check-users")))


def withdraw_access(site):
    run(site.workstation, "kvctl user add anna --no-password")
    run(site.workstation, "kvctl certificates --client anna")
    run(site.workstation, "cp -r certificates first")
    run(site.workstation, "kvctl certificates --renew --client anna")
    run(site.workstation, "cp -r certificates renewed")
    for name in ("first/client-anna", "renewed/client-anna"):
        site.expect_withdrawal(f"{certificate(name)} https://HOST:2379/version")
    site.workstation.do(securing("revoke"))
    site.reload("certificates", ["crl.pem"])
    site.workstation.do(securing("check-revoked"))


def replace_ca(site):
    site.workstation.do(renewing("new-ca"))
    site.reload("both", TRUST_FILES)
    site.reconnect("both/ca.pem", WEB)
    site.check()  # Revocations must hold while both CAs are trusted.
    site.expect_withdrawal(
        f"{certificate('first/client-root')} https://HOST:2379/version"
    )
    site.expect_withdrawal(f"{certificate('first/peer')} https://HOST:2380/version")
    site.reload("new", MEMBER_FILES)
    site.workstation.do(renewing("switch-ca"))
    site.reconnect("certificates/ca.pem", WEB)
    site.reload("certificates", TRUST_FILES)
    site.workstation.do(renewing("check-ca"))


def turn_off_v2(site):
    site.expect_withdrawal(f"{certificate(WEB)} https://HOST:2379/v2/members")
    site.configure("enable-v2: false")
    site.restart()


def change_address(site):
    third = site.members[2]
    site.workstation.do(changing("update-address"))
    site.copy("certificates", TRUST_FILES + MEMBER_FILES, third)
    site.configure(changing("new-address").text, third)
    with site.stopped(third):
        ip("-n", third.namespace, "addr", "del", "10.10.0.3/24", "dev", "eth0")
        ip("-n", third.namespace, "addr", "add", "10.10.0.13/24", "dev", "eth0")
    site.use_endpoints("https", 1, 2, 13)
    run(site.workstation, "kvctl cluster-health")
    site.reconnect("certificates/ca.pem", WEB)


def move_files(site):
    for block, option, path in (
        ("move-data", "data-dir", "large-disk/data.kvd"),
        ("move-wal", "wal-dir", "fast-disk/wal"),
    ):
        for member in site.members:
            run(member, "mkdir -p large-disk fast-disk")
            with site.stopped(member):
                member.do(changing(block))
                site.configure(f"{option}: {path}", member)
            assert path in run(member, "grep 'using data dir' twistd.log | tail -n 1")
        site.check()


def age_certificates(site):
    """Give the members and the application certificates with ten days left."""
    directory = site.workstation.directory / "certificates"
    issued_at = datetime.now(UTC) - timedelta(days=355)
    generate(str(directory), clients=["web"], renew=True, now=issued_at)
    site.copy("certificates", TRUST_FILES + MEMBER_FILES)
    site.reconnect("certificates/ca.pem", WEB)
    site.restart()
    site.check()


def renew_certificates(site):
    age_certificates(site)
    assert "peer-cert-file expires in" in run(site.workstation, "kvctl check || true")
    site.workstation.do(renewing("renew"))
    site.reload("certificates", TRUST_FILES + MEMBER_FILES)
    # The warnings must not clear while the application has its old certificate.
    report = run(site.workstation, "kvctl check || true")
    assert "a client's certificate expires in 10 days" in report
    log = site.members[0].directory / "twistd.log"
    until(lambda: "of client web expires in" in log.read_text(), log.read_text)
    site.reconnect("certificates/ca.pem", WEB)
    site.restart()
    site.check()
    site.workstation.do(renewing("check-renewal"))


CHANGES = (
    start_one_member,
    grow,
    turn_on_tls,
    require_certificates,
    turn_on_authentication,
    withdraw_access,
    replace_ca,
    turn_off_v2,
    change_address,
    move_files,
    renew_certificates,
)


def test_cluster_keeps_its_data_and_withdrawn_access_through_all_changes(tmp_path):
    if not namespaces_possible():
        pytest.skip("needs root and network namespaces (iproute2)")
    with (
        lan_machines(tmp_path) as machines,
        inside(machines[-1].namespace),
        closing(Application()) as application,
    ):
        site = Site(machines, application)
        for change in CHANGES:
            print(change.__name__, flush=True)
            change(site)
            site.check()
        for member in site.members:
            log = (member.directory / "twistd.log").read_text()
            assert "Traceback" not in log
            assert "wrong version number" not in log, "a peer has dialed without TLS"
            _, _, last_run = log.rpartition("using data directory")
            assert "kvctl member update" not in last_run
