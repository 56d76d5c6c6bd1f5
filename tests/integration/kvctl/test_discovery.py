"""Tests for kvctl's SRV discovery, in a network namespace with DNS on port 53."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.conformance.programs import (
    COMMAND_SECONDS,
    LONG_TIMEOUTS,
    CommandResult,
    shared_part,
)
from tests.integration.conftest import require
from tests.support import nameserver
from tests.support.lan import ip
from tests.support.namespaces import namespaces_possible
from tests.support.polling import until
from tests.support.servers import (
    Implementation,
    Server,
    kill_all,
    missing_tools,
    single_member,
)

pytestmark = pytest.mark.netns

DOMAIN = "cluster.example"
SERVICES = [
    "_etcd-client._tcp.plain=m1.cluster.example:2379",
    "_etcd-client._tcp.both=m1.cluster.example:2379",
    "_etcd-client-ssl._tcp.both=m1.cluster.example:1",
    "_etcd-client-ssl._tcp.sealed=m1.cluster.example:1",
    "_etcd-client-blue._tcp.named=m1.cluster.example:2379",
    "m1=127.0.0.1",
    *(
        f"_etcd-client._tcp.many=m1.cluster.example:{port}"
        for port in range(2379, 2379 + 50)
    ),
]
PROGRAMS = {"etcdctl": ["etcdctl"], "kvctl": [sys.executable, "-m", "kvd.cli.kvctl"]}


class NamespacedServer(Server):
    """A member in a namespace."""

    namespace = ""

    def _command(self, file):
        return ["ip", "netns", "exec", self.namespace, *super()._command(file)]


@pytest.fixture(scope="module")
def namespace(tmp_path_factory):
    """A network namespace with a DNS server and a member on the default port."""
    require(namespaces_possible(), "root, iproute2 and network namespaces")
    require(not missing_tools("etcdctl"), "etcdctl 3.4 (Debian 12: etcd-client)")
    name = f"kvdt-dns-{os.getpid()}"
    resolving = Path("/etc/netns") / name / "resolv.conf"
    alone = single_member(Implementation.KVD, tmp_path_factory.mktemp("alone"))
    options = alone.options | {
        "listen-client-urls": "http://127.0.0.1:2379",
        # Unlike etcdctl, kvctl would ignore a loopback URL of a host from DNS.
        "advertise-client-urls": f"http://m1.{DOMAIN}:2379",
    }
    member = NamespacedServer(Implementation.KVD, alone.location, options)
    member.namespace = name
    dns = None
    try:
        resolving.parent.mkdir(parents=True)
        resolving.write_text("nameserver 127.0.0.1\n")
        ip("netns", "add", name)
        ip("-n", name, "link", "set", "lo", "up")
        member.start()
        dns = subprocess.Popen(
            [
                *("ip", "netns", "exec", name, sys.executable, nameserver.__file__),
                *("53", DOMAIN, *SERVICES),
            ],
            stdout=subprocess.PIPE,
        )
        assert dns.stdout.readline() == b"53\n"
        until(
            lambda: run_client(name, "kvctl", "set /a found")[0] == 0, member.log_tail
        )
        yield name
    finally:
        kill_all([member])
        if dns is not None:
            dns.kill()
            dns.wait()
            dns.stdout.close()
        subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True)
        resolving.unlink(missing_ok=True)
        with suppress(OSError):  # other namespaces may use /etc/netns
            resolving.parent.rmdir()
            resolving.parent.parent.rmdir()


def run_client(namespace, program, line, **environ):
    done = subprocess.run(
        [
            "ip",
            "netns",
            "exec",
            namespace,
            *PROGRAMS[program],
            *LONG_TIMEOUTS,
            *line.split(),
        ],
        env={**os.environ, "ETCDCTL_API": "2"}
        | {f"ETCDCTL_{name}": text for name, text in environ.items()},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=COMMAND_SECONDS,
        check=False,
    )
    return shared_part(CommandResult(done.returncode, done.stdout, done.stderr))


@pytest.mark.parametrize(
    ("status", "line", "environ"),
    [
        (0, "--insecure-discovery --discovery-srv plain.{domain} get /a", {}),
        (0, "--insecure-discovery --no-sync -D plain.{domain} get /a", {}),
        (0, "--no-sync --insecure-discovery -D both.{domain} get /a", {}),
        (2, "-D both.{domain} get /a", {}),
        (4, "--no-sync --insecure-discovery -D sealed.{domain} get /a", {}),
        (1, "-D none.{domain} get /a", {}),
        (1, "-D named.{domain} get /a", {}),
        (0, "get /a", {"DISCOVERY_SRV": "plain.{domain}", "INSECURE_DISCOVERY": "1"}),
        (1, "-D none.{domain} get /a", {"DISCOVERY_SRV": "plain.{domain}"}),
        (
            0,
            "--insecure-discovery -D named.{domain} get /a",
            {"DISCOVERY_SRV_NAME": "blue"},
        ),
    ],
)
def test_srv_discovery_matches_etcdctl(namespace, status, line, environ):
    line = line.format(domain=DOMAIN)
    environ = {name: text.format(domain=DOMAIN) for name, text in environ.items()}
    notified = run_client(namespace, "etcdctl", line, **environ)
    assert run_client(namespace, "kvctl", line, **environ) == notified
    assert notified[0] == status


def test_flag_alone_chooses_the_cluster_beside_a_variable(namespace):
    """etcdctl combines the two, and can fall back to the variable's cluster."""
    url, domain = "http://127.0.0.1:2379", f"plain.{DOMAIN}"
    assert run_client(namespace, "kvctl", f"-D {domain} get /a", ENDPOINTS=url)[0] == 1
    done = run_client(namespace, "kvctl", f"-C {url} get /a", DISCOVERY_SRV=domain)
    assert done == (0, "found\n", "")


def test_debug_output_lists_the_discovered_endpoints(namespace):
    line = f"--debug --no-sync --insecure-discovery -D plain.{DOMAIN} get /a"
    theirs, ours = (run_client(namespace, it, line) for it in ("etcdctl", "kvctl"))
    assert ours.err.startswith("Cluster-Endpoints: http://m1.")
    assert ours.err.splitlines()[0] == theirs.err.splitlines()[0]


def test_srv_discovery_finds_more_records_than_fit_in_a_udp_datagram(namespace):
    """The server truncates this response in a way that Go's resolver cannot parse."""
    line = f"--debug --no-sync --insecure-discovery -D many.{DOMAIN} get /a"
    status, out, err = run_client(namespace, "kvctl", line)
    assert (status, out) == (0, "found\n")
    assert err.partition("\n")[0].count("http://m1.cluster.example.:") == 50
