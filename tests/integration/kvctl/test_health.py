"""kvctl's health commands against real members, mostly at unadvertised addresses."""

import json
import os
import signal

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.support.polling import until
from tests.support.servers import HOST, Implementation, cluster, kill_all, start_all
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl


def wait_for(text, *words):
    """Repeat a command until it prints a text, and return that result."""
    results = []

    def has_printed():
        results.append(run_kvctl(*words))
        return text in results[-1].out + results[-1].err

    until(has_printed, lambda: results[-1])
    return results[-1]


@pytest.fixture
def members():
    members = []
    yield members
    kill_all(members)


def test_verdicts_through_one_port_with_mutual_tls_and_authentication(
    members, tmp_path
):
    files = CertificateDirectory(tmp_path / "certificates")
    members += tls_cluster(tmp_path, files, 3)
    for port, member in enumerate(members, 1):
        member.options["advertise-client-urls"] = f"https://{HOST}:{port}"
    start_all(members)
    flags = [
        f"--endpoints={HOST}:{secure_port(members[0])}",
        f"--cacert={files.file('ca.pem')}",
        f"--cert={files.file('client-anna.pem')}",
        f"--key={files.file('client-anna.key')}",
    ]
    for line in ("user add root:secret", "user add anna:secret", "auth enable"):
        assert run_kvctl(*flags, *LONG_TIMEOUTS, *line.split()).status == 0

    assert wait_for("cluster is healthy", *flags, "cluster-health").status == 0
    status = wait_for('{"healthy":true', *flags, "-o", "json", "status")
    third = json.loads(status.out)["members"][2]
    assert (third["healthy"], third["endpoint"]) == (None, f"https://{HOST}:3")
    wait_for("is healthy", *flags, "endpoint", "health")

    os.kill(members[2].pid, signal.SIGSTOP)
    assert wait_for("cluster is degraded", *flags, "cluster-health").status == 5
    wait_for("m3 is unreachable.", *flags, "check")

    members[1].kill()
    # The user may not read the key, and that denial must not pass for a quorum.
    assert run_kvctl(*flags, "--total-timeout=1s", "endpoint", "health").status == 1
    assert wait_for("cluster is unavailable", *flags, "cluster-health").status == 5
    assert wait_for("No quorum is reachable", *flags, "check").status == 1


def test_check_fails_if_an_emptied_member_leads_a_second_cluster(members, tmp_path):
    members += cluster(Implementation.KVD, tmp_path, 3)
    start_all(members)
    emptied, other, _ = members
    peer_url = emptied.options["initial-advertise-peer-urls"]
    # The first token results in the old member ID, and the second in a new one.
    for token in ("etcd-cluster", "changed"):
        emptied.kill()
        emptied.options |= {
            "data-dir": str(tmp_path / token),
            "initial-cluster": f"m1={peer_url}",
            "initial-cluster-token": token,
        }
        emptied.start()
        emptied.wait_ready()
        for urls in ([emptied.url, other.url], [other.url]):
            flag = f"--endpoints={','.join(urls)}"
            for command, status in {
                "check": 1,
                "status": 5,
                "cluster-health": 5,
            }.items():
                assert wait_for("split brain", flag, command).status == status
