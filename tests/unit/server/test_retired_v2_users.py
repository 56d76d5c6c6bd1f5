"""Tests who is root before and after the v2 API is turned off."""

import pytest

from kvd.client.v3 import PermissionDenied
from tests.unit.server.cluster_helpers import Cluster

ROOT_ROUTES = (
    ("GET", "/backup/snapshot"),
    ("GET", "/backup/checksum"),
    ("POST", "/backup/take-over"),
    ("GET", "/debug/clients"),
    ("PUT", "/config/local/log"),
    ("GET", "/ui/api/clients"),
)
V2_ROOT, V3_ROOT = ("root", "v2"), ("root", "v3")


class EmptyCluster(Cluster):
    """A cluster without the initial keys, which take half of each test's time."""

    def write(self, _count):
        self.wait_for_leader()
        self.settle()


@pytest.fixture
def cluster():
    with EmptyCluster() as started:
        yield started


def enable_v2_auth(cluster):
    auth = cluster.client().auth
    cluster.result_of(auth.create_user(*V2_ROOT))
    cluster.result_of(auth.enable())
    cluster.settle()


def enable_v3_auth(cluster, member):
    call = cluster.v3_client(member, auth=V2_ROOT).call
    cluster.result_of(call("auth/user/add", {"name": "root", "password": "v3"}))
    cluster.result_of(call("auth/user/grant", {"user": "root", "role": "root"}))
    cluster.result_of(call("auth/enable", {}))


def request(cluster, member, method, path, auth=None):
    sent = cluster.http.request(method, member.url + path, auth=auth)
    response = cluster.result_of(sent)
    return response.code, cluster.result_of(response.text())


@pytest.mark.parametrize(
    ("enable_v2", "has_v3_auth", "roots"),
    [
        (True, False, [V2_ROOT]),
        (True, True, [V2_ROOT, V3_ROOT]),
        (False, False, [V2_ROOT]),
        (False, True, [V3_ROOT]),
    ],
)
def test_all_administrative_routes_accept_the_same_roots(
    cluster, enable_v2, has_v3_auth, roots
):
    member = cluster.follower()
    enable_v2_auth(cluster)
    cluster.reconfigure(member, enable_v2=enable_v2, ui="edit")
    if has_v3_auth:
        enable_v3_auth(cluster, member)
    for route in ROOT_ROUTES:
        for auth in (None, V2_ROOT, V3_ROOT):
            status, _ = request(cluster, member, *route, auth)
            assert (status in {401, 403}) == (auth not in roots), (route, auth, status)


def test_retired_v2_root_has_no_effect_on_the_ui_the_membership_or_metrics(cluster):
    member = cluster.follower()
    enable_v2_auth(cluster)
    enable_v3_auth(cluster, member)
    cluster.reconfigure(member, enable_v2=False, ui="edit")
    assert request(cluster, member, "GET", "/ui/api/me", V2_ROOT)[0] == 401
    cluster.update_peer_url(member, cluster.hosts[member].peer_url, V3_ROOT)
    _, metrics = request(cluster, member, "GET", "/metrics")
    assert 'kvd_authentication{api="v2"}' not in metrics


def test_turning_off_v2_keeps_administration_behind_v2_authentication(cluster):
    member = cluster.follower()
    enable_v2_auth(cluster)
    cluster.reconfigure(member, enable_v2=False)
    for method, message in {
        "cluster/member/add": {"peerURLs": ["http://10.9.9.9:2380"]},
        "auth/user/add": {"name": "root", "password": "mine"},
        "maintenance/alarm": {"action": "ACTIVATE", "alarm": "NOSPACE"},
    }.items():
        with pytest.raises(PermissionDenied):
            cluster.result_of(cluster.v3_client(member).call(method, message))
    cluster.update_peer_url(member, cluster.hosts[member].peer_url, V2_ROOT)
    _, metrics = request(cluster, member, "GET", "/metrics")
    assert 'kvd_authentication{api="v2"} 1' in metrics


def test_turning_off_v2_keeps_the_v3_keys_behind_v2_authentication(cluster):
    member = cluster.follower()
    enable_v2_auth(cluster)
    cluster.reconfigure(member, enable_v2=False)
    for method, message in {
        "kv/put": {"key": b"a"},
        "lease/grant": {"ID": 7, "TTL": 60},
        "lock/lock": {"name": b"lock", "lease": 7},
        "election/campaign": {"name": b"election", "lease": 7},
    }.items():
        with pytest.raises(PermissionDenied):
            cluster.result_of(cluster.v3_client(member).call(method, message))
        cluster.result_of(cluster.v3_client(member, auth=V2_ROOT).call(method, message))


@pytest.mark.parametrize("enable_v2", [False, True])
def test_snapshot_needs_the_v2_root_while_only_v2_has_authentication(
    cluster, enable_v2
):
    """A snapshot has the password hashes of v3 users, even if they are not in use."""
    member, path = cluster.follower(), "/v3/maintenance/snapshot"
    assert '"blob"' in request(cluster, member, "POST", path)[1]
    enable_v2_auth(cluster)
    cluster.reconfigure(member, enable_v2=enable_v2)
    for auth in (None, V3_ROOT):
        _, body = request(cluster, member, "POST", path, auth)
        assert "only a v2 root" in body
        assert '"blob"' not in body
    assert '"blob"' in request(cluster, member, "POST", path, V2_ROOT)[1]
