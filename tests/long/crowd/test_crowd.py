"""
Checks that hundreds or thousands of well-behaved clients at once get no errors.

Each workload gets a new cluster with default options. Run it with ``make crowd``.
"""

import asyncio
import resource
from datetime import UTC, datetime

import pytest

from kvd.net.tls.generate import generate
from kvd.testing.servers import free_ports
from tests.long.crowd.workloads import Crowd, workloads
from tests.support.servers import HOST, Implementation, cluster, kill_all, start_all


@pytest.fixture(params=list(workloads()), ids=lambda workload: workload.name)
def crowd(request, tmp_path):
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    size = 1 if request.param.target == "single" else 3
    generate(str(tmp_path / "tls"), now=datetime.now(UTC))
    options = {
        "client-transport-security": {
            "cert-file": str(tmp_path / "tls" / "server.pem"),
            "key-file": str(tmp_path / "tls" / "server.key"),
        },
    }
    members = cluster(Implementation.KVD, tmp_path, size, **options)
    tls_ports = dict(zip(members, free_ports(size), strict=True))
    for member, port in tls_ports.items():
        member.options["listen-client-urls"] += f",https://{HOST}:{port}"
    try:
        start_all(members)
        leader = members[0].leader_name()
        members.sort(key=lambda member: member.name != leader)
        yield Crowd(request.param, members, [tls_ports[member] for member in members])
    finally:
        kill_all(members)


def test_well_behaved_clients_get_no_errors(crowd):
    asyncio.run(crowd.run())
    assert crowd.servers[-1].running, crowd.servers[-1].log_tail()
    assert dict(crowd.errors) == {}
