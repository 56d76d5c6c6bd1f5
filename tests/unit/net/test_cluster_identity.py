"""Tests for the verdict on whether an endpoint leads to a client's own cluster."""

from types import SimpleNamespace

import pytest

from kvd.net.cluster_identity import (
    ClusterIdentity,
    UnconfirmedEndpointError,
    confirms_cluster,
)

OWN = ClusterIdentity(0xA, "4:00ff")


def response(status=200, cluster_id="", mark="", body=b"{}"):
    headers = {"x-etcd-cluster-id": cluster_id, "kvd-first-mark": mark}
    headers = {name: value for name, value in headers.items() if value}
    return SimpleNamespace(status=status, headers=headers, body=body)


@pytest.mark.parametrize(
    "found",
    [
        pytest.param(response(cluster_id="a", mark="4:00ff"), id="same mark"),
        pytest.param(response(cluster_id="a", mark="41:1234"), id="shorter memory"),
        pytest.param(response(cluster_id="a"), id="older member"),
        pytest.param(response(401, "a"), id="etcd's v2 API"),
        pytest.param(response(body=b'{"header":{"cluster_id":"10"}}'), id="v3 API"),
    ],
)
def test_member_of_the_own_cluster_is_confirmed(found):
    assert confirms_cluster(OWN, found)


def test_any_mark_passes_if_the_configured_member_has_sent_none():
    assert confirms_cluster(ClusterIdentity(0xA), response(cluster_id="a", mark="4:12"))


@pytest.mark.parametrize(
    "found",
    [
        pytest.param(response(cluster_id="a", mark="4:1234"), id="twin"),
        pytest.param(response(cluster_id="b", mark="4:00ff"), id="restored copy"),
        pytest.param(response(body=b'{"header":{"cluster_id":"11"}}'), id="etcd"),
    ],
)
def test_member_of_another_cluster_is_rejected(found):
    with pytest.raises(UnconfirmedEndpointError, match="another cluster listens"):
        confirms_cluster(OWN, found)


@pytest.mark.parametrize("status", [200, 401, 404])
def test_response_that_names_no_cluster_decides_nothing(status):
    assert not confirms_cluster(OWN, response(status))


def test_endpoint_that_cannot_respond_now_is_rejected():
    with pytest.raises(UnconfirmedEndpointError, match="status 503"):
        confirms_cluster(OWN, response(503))
