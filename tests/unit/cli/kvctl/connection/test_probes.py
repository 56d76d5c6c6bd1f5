"""Tests that kvctl sends its requests only to a member that can serve them."""

from threading import Event

import pytest
from twisted.internet.task import Clock

from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.connection.probes import find_member, reject_mixed_clusters
from kvd.cli.kvctl.connection.transport import ClientRequest, EndpointResponse
from kvd.cli.kvctl.errors import AllEndpointsFailed, ClusterError, TimedOut
from kvd.net.endpoint import parse_endpoint

PUT = ClientRequest("POST", "/v3/kv/put", b"{}")


class Members:
    """A fake transport to members that behave as their host names say."""

    def __init__(self):
        self.clock, self.finished = Clock(), Event()
        self.requests, self.probes = [], []

    def send(self, endpoint, request, _deadline):
        (self.probes if request.is_probe else self.requests).append(endpoint.host)
        if endpoint.host == "silent":
            assert request.is_probe
            self.finished.wait()
            raise TimedOut(endpoint.url, "no response")
        if endpoint.host.startswith("status"):
            return EndpointResponse(endpoint.url, int(endpoint.host[-3:]), {}, b"OK")
        elected_at = {"healthy": 0, "electing": 3, "leaderless": 99}[endpoint.host]
        is_local = not (request.needs_leader or request.target.startswith("/health"))
        if is_local or self.clock.seconds() >= elected_at:
            return EndpointResponse(endpoint.url, 200, {}, b'{"health":"true"}')
        body = b'{"message":"etcdserver: no leader","code":14}'
        return EndpointResponse(endpoint.url, 503, {}, body)

    def cluster(self, *hosts):
        return Cluster(
            [*map(parse_endpoint, hosts)],
            self,
            total_seconds=5,
            shuffle=list,
            find_member=lambda order, _, needs: find_member(self, order, 60, needs),
            clock=self.clock.seconds,
            pause=self.clock.advance,
        )


@pytest.fixture
def members():
    fake = Members()
    yield fake
    fake.finished.set()


@pytest.mark.parametrize("bad", ["silent", "leaderless", "status200", "status404"])
def test_writes_avoid_a_bad_member_after_one_round_of_probes(members, bad):
    cluster = members.cluster(bad, "healthy")
    cluster.send(PUT, once=True)
    cluster.send(PUT, once=True)
    assert (members.requests, len(members.probes)) == (["healthy"] * 2, 2)


def test_denied_probe_is_better_than_none(members):
    endpoints = [*map(parse_endpoint, ["silent", "leaderless", "status401"])]
    assert find_member(members, endpoints, 3600, True).host == "status401"


def test_single_endpoint_is_not_probed(members):
    members.cluster("healthy").send(PUT, once=True)
    assert members.probes == []


def test_member_list_needs_no_leader(members):
    request = PUT._replace(target="/v3/cluster/member/list")
    assert members.cluster("silent", "leaderless").send(request).status == 200


@pytest.mark.parametrize("others", [[], ["leaderless"]])
def test_write_waits_for_an_election(members, others):
    assert members.cluster(*others, "electing").send(PUT, once=True).status == 200


def test_write_that_finds_no_leader_is_known_to_have_failed(members):
    with pytest.raises(AllEndpointsFailed, match=r"2379: no leader$"):
        members.cluster("leaderless").send(PUT, once=True)
    assert len(members.requests) < 25


def compare_clusters(members, monkeypatch, *urls):
    """Compare endpoints whose ports are their cluster IDs."""
    send = members.send

    def send_with_id(endpoint, request, deadline):
        headers = {"x-etcd-cluster-id": str(endpoint.port)}
        return send(endpoint, request, deadline)._replace(headers=headers)

    monkeypatch.setattr(members, "send", send_with_id)
    reject_mixed_clusters(members, [*map(parse_endpoint, urls)], 3600)


def test_endpoints_of_two_working_clusters_are_rejected(members, monkeypatch):
    monkeypatch.setattr("kvd.cli.kvctl.connection.probes._STRAGGLER_SECONDS", 3600)
    with pytest.raises(ClusterError, match="healthy:1 and http://healthy:2 belong to"):
        compare_clusters(members, monkeypatch, "leaderless:3", "healthy:2", "healthy:1")


@pytest.mark.parametrize("other", ["electing:1", "leaderless:2", "silent:2"])
def test_own_member_and_endpoint_that_cannot_serve_are_no_conflict(
    members, monkeypatch, other
):
    compare_clusters(members, monkeypatch, other, "healthy:1")
    assert "healthy" in members.probes
    assert members.requests == []
