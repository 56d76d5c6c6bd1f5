"""A client uses a discovered endpoint only if it still leads to the same cluster."""

import pytest

from kvd.client import NoResponse, OutcomeUnknown
from kvd.frontend.admin.member_context import MemberContext
from kvd.testing import InMemoryCluster


@pytest.fixture
def cluster():
    with InMemoryCluster() as running:
        yield running


def write(client):
    return client.put("/k", "1") if hasattr(client, "put") else client.set("/k", "1")


@pytest.mark.parametrize("create", [InMemoryCluster.client, InMemoryCluster.v3_client])
def test_discovered_endpoint_is_checked_on_each_connection(
    cluster, create, monkeypatch
):
    configured, *others = cluster.members
    client = create(cluster, configured)
    cluster.result_of(client.sync())
    configured.kill()
    cluster.wait_for_leader()
    cluster.result_of(write(client))

    for member in others:
        member.restart()
    for member in others:
        member.wait_until_serving()
    monkeypatch.setattr(MemberContext, "cluster_id_header", b"X-Etcd-Cluster-Id: 1\r\n")
    with pytest.raises(NoResponse, match="another cluster listens"):
        cluster.result_of(write(client))


def test_survey_of_the_endpoints_takes_none_of_a_tests_faults(cluster):
    client = cluster.v3_client()
    cluster.result_of(write(client))
    cluster.lose_next_response()
    cluster.advance(1)
    with pytest.raises(OutcomeUnknown):
        cluster.result_of(write(client))
