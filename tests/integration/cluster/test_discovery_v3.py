"""Bootstrapping through a v3 discovery service with mutual TLS and authentication."""

import base64
import json

import pytest

from kvd.testing import ServerFailed
from tests.support.servers import (
    HOST,
    Implementation,
    cluster,
    free_ports,
    kill_all,
    start_all,
)
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster

SIZE_KEY = base64.b64encode(b"/_etcd/registry/t/_config/size").decode()
SETUP = (
    ("kv/put", {"key": SIZE_KEY, "value": base64.b64encode(b"2").decode()}),
    ("auth/user/add", {"name": "root", "password": "p"}),
    ("auth/user/grant", {"user": "root", "role": "root"}),
    ("auth/enable", {}),
)


def test_v3_discovery_bootstraps_the_first_members_and_rejects_a_later_one(tmp_path):
    files = CertificateDirectory(tmp_path / "certificates")
    (service,) = tls_cluster(tmp_path / "service", files, 1)
    service.options["bcrypt-cost"] = 4
    *members, late = cluster(Implementation.KVD, tmp_path, 3)
    for member in (*members, late):
        del member.options["initial-cluster"]
        member.options |= {
            "discovery-endpoints": f"{HOST}:{secure_port(service)}",
            "discovery-token": "t",
            "discovery-cacert": files.file("ca.pem"),
            "discovery-cert": files.file("client-anna.pem"),
            "discovery-key": files.file("client-anna.key"),
            "discovery-user": "root:p",
        }
    start_all([service])
    (unused,) = free_ports(1)
    members[0].options["discovery-endpoints"] = (
        f"{HOST}:{unused},{HOST}:{secure_port(service)}"
    )
    try:
        for path, request in SETUP:
            assert service.fetch(f"/v3/{path}", "POST", json.dumps(request))[0] == 200
        start_all(members)
        assert members[0].cluster_id() == members[1].cluster_id() != ""
        with pytest.raises(ServerFailed, match="cluster is full"):
            start_all([late])
    finally:
        kill_all([service, *members, late])
