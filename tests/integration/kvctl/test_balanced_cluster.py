"""kvctl's health checks for members that all advertise only one balancer's URL."""

import subprocess

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import require
from tests.support.polling import until
from tests.support.servers import (
    HOST,
    Implementation,
    cluster,
    free_ports,
    kill_all,
    missing_tools,
    start_all,
)
from tests.unit.cli.kvctl.conftest import run_kvctl

HAPROXY = """\
listen members
    mode http
    balance roundrobin
    option redispatch 1
    timeout connect 1m
    timeout client 1m
    timeout server 1m
"""


@pytest.fixture(params=[Implementation.KVD, Implementation.ETCD], ids=["kvd", "etcd"])
def balanced(request, tmp_path):
    """The URL of a balancer, and its three members."""
    require(not missing_tools("haproxy", "etcd"), "haproxy and etcd")
    address = f"{HOST}:{free_ports(1)[0]}"
    url = f"http://{address}"
    members = cluster(request.param, tmp_path, 3, **{"advertise-client-urls": url})
    lines = [f"server s{member.port} {HOST}:{member.port} check" for member in members]
    file = tmp_path / "haproxy.cfg"
    file.write_text("\n".join([HAPROXY, f"bind {address}", *lines, ""]))
    try:
        start_all(members)
        with subprocess.Popen(["haproxy", "-q", "-f", file]) as haproxy:
            yield url, members
            haproxy.kill()
    finally:
        kill_all(members)


def test_each_failure_changes_the_verdict_behind_one_balancer(balanced):
    url, members = balanced

    def kvctl(*words):
        return run_kvctl("--endpoints", url, *LONG_TIMEOUTS, *words)

    def wait_for_output(command, text):
        until(lambda: text in kvctl(command).out, lambda: kvctl(command))

    wait_for_output("cluster-health", "cluster is healthy")
    assert kvctl("cluster-health").out.count("not checked directly") == 2
    assert kvctl("--api", "2", "set", "/a", "1").status == 0
    report = kvctl("check").out
    assert "All 3 members are healthy" in report
    assert "No quorum is reachable" not in report
    assert "force-new-cluster" not in report

    members[2].kill()
    wait_for_output("cluster-health", "cluster is degraded")
    wait_for_output("check", "m3 is unreachable.")

    members[1].kill()
    wait_for_output("cluster-health", "cluster is unavailable")
    wait_for_output("check", "No quorum is reachable")
