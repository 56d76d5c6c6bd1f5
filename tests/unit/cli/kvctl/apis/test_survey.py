"""Tests for discovering a cluster's members from any reachable endpoint."""

import json
from itertools import cycle

import pytest

from kvd.cli.kvctl.apis.survey import MemberListUnavailable, MemberStatusCollector
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.errors import DEFAULT_ENDPOINTS, TimedOut
from kvd.health.findings import Level
from kvd.health.health import check_cluster, summarize_health
from kvd.net.endpoint import parse_endpoint
from tests.unit.cli.kvctl.observations import (
    LookupTransport,
    SynchronousJobs,
    json_response,
    make_survey,
)

M1, M2, M3, PROXY = (f"http://10.0.0.{number}:2379" for number in (1, 2, 3, 9))
LOCAL = "http://127.0.0.1:2379"
V3_LIST = "/v3/cluster/member/list"
LIST = {
    "header": {},
    "members": [
        {"id": "a1", "name": "m1", "peerURLs": ["http://p1"], "clientURLs": [M1]},
        {"id": "a2", "name": "m2", "peerURLs": ["http://p2"], "clientURLs": [M2]},
        {"id": "a3", "name": "", "peerURLs": ["http://p3"], "clientURLs": []},
    ],
}


def member_responses(url, member_id):
    return {
        (url, "/v2/members"): json_response(LIST),
        (url, "/health"): json_response({"health": "true"}),
        (url, "/debug/vars"): json_response({"raft.status": {"id": member_id}}),
        (url, "/metrics"): json_response(b""),
        (url, "/version"): json_response({"etcdserver": "3.4.23"}),
    }


def survey(responses, *given):
    collector = make_survey(responses, *given)
    return collector.survey(collector.list_members())


def observe(responses, *given):
    return survey(responses, *given).observations


def test_each_member_is_queried_at_its_own_client_url():
    seen = observe(member_responses(M1, "a1") | member_responses(M2, "a2"), M1)
    assert [(item.member.display_name, item.endpoint) for item in seen] == [
        ("m1", M1),
        ("m2", M2),
        ("p3", ""),
    ]
    assert seen[2].problem == "the member has not been started yet"


def test_querying_all_members_works_without_the_v2_api():
    listed = {"ID": str(0xA1), "name": "m1", "clientURLs": [M1]}
    responses = member_responses(M1, "a1") | {
        (M1, "/v2/members"): json_response(b"404 page not found", 404),
        (M1, "/v3/cluster/member/list"): json_response(
            {"header": {}, "members": [listed]}
        ),
        (M1, "/v3/maintenance/status"): json_response(
            {"header": {"cluster_id": "255"}}
        ),
    }
    (seen,) = observe(responses, M1)
    assert seen.cluster_id == "ff"
    assert (seen.member.member_id, seen.endpoint) == ("a1", M1)


def test_member_list_comes_from_first_responding_endpoint():
    seen = observe(member_responses(M2, "a2"), M1, M2)
    assert [item.is_reachable for item in seen] == [False, True, False]
    assert seen[0].problem == f"{M1}/health: connection refused"


def test_member_is_queried_at_the_given_endpoint_if_its_advertised_url_is_down():
    inside = "http://192.168.0.1:2379"
    seen = observe(member_responses(inside, "a1"), inside)
    assert [item.endpoint for item in seen] == [inside, "", ""]


def test_member_is_queried_at_its_advertised_url_rather_than_through_a_proxy():
    responses = member_responses(PROXY, "a1") | member_responses(M1, "a1")
    assert observe(responses, PROXY)[0].endpoint == M1


def test_v3_member_list_is_preferred_over_v2_because_it_identifies_learners():
    responses = member_responses(M1, "a1") | member_responses(M2, "a2")
    assert {item.member.learner for item in observe(responses, M1)} == {None}
    listed = {
        "header": {},
        "members": [{"ID": "161", "isLearner": True}, {"ID": "162"}, {"ID": "163"}],
    }
    rejected = json_response(
        {"error": "etcdserver: rpc not supported for learner"}, 400
    )
    responses |= {(M1, V3_LIST): rejected, (M2, V3_LIST): json_response(listed)}
    members = observe(responses, M1, M2)
    assert [item.member.learner for item in members] == [True, False, False]


def test_failure_to_query_members_lists_each_endpoints_error():
    with pytest.raises(MemberListUnavailable) as raised:
        make_survey({(M2, "/health"): json_response({})}, M1, M2).list_members()
    assert {url: str(why) for url, why in raised.value.errors.items()} == {
        M1: f"{M1}{V3_LIST}: connection refused",
        M2: "the endpoint does not serve the v3 API over HTTP",
    }


def test_querying_all_members_fails_on_an_invalid_or_empty_member_list():
    for body in (b"<html>", b"{}", json.dumps({"members": []}).encode()):
        with pytest.raises(MemberListUnavailable):
            make_survey({(M1, "/v2/members"): json_response(body)}, M1).list_members()


def serving(url, member_id, advertised, *, has_leader=True, connected=()):
    """Return a member's responses, given the client URLs of a1, a2 and a3."""
    members = [
        {"id": f"a{number}", "name": f"m{number}", "clientURLs": urls}
        for number, urls in enumerate(advertised, 1)
    ]
    status = {"id": member_id, "lead": "a2" if has_leader else "0"}
    metrics = f'etcd_server_id{{server_id="{member_id}"}} 1\n'
    metrics += f"etcd_server_has_leader {int(has_leader)}\n"
    for peer in connected if has_leader else ():
        metrics += f'etcd_network_active_peers{{Remote="{peer}"}} 1\n'
    return member_responses(url, member_id) | {
        (url, "/v2/members"): json_response({"members": members}),
        (url, "/health"): json_response({"health": has_leader}),
        (url, "/debug/vars"): json_response({"raft.status": status}),
        (url, "/metrics"): json_response(metrics.encode()),
    }


class Balancer(LookupTransport):
    """Chooses the next member for each connection, or for each request."""

    def __init__(self, backends, per_request):
        self._backends, self._per_request = cycle(backends), per_request
        super().__init__(next(self._backends))

    def close_idle_connections(self, url):
        self.responses = next(self._backends)

    def send(self, *request):
        if self._per_request:
            self.responses = next(self._backends)
        return super().send(*request)


def observe_through_balancer(*, per_request=False, **has_leader):
    connected = [member_id for member_id in has_leader if has_leader[member_id]]
    backends = [
        serving(
            PROXY,
            member_id,
            [[PROXY]] * 3,
            has_leader=has_leader[member_id],
            connected=connected,
        )
        for member_id in has_leader
    ]
    transport = Balancer(backends, per_request)
    cluster = Cluster([parse_endpoint(PROXY)], transport, total_seconds=5, shuffle=list)
    collector = MemberStatusCollector(cluster, SynchronousJobs())
    return collector.survey(collector.list_members()).observations


def problems(seen):
    return {
        found.about for found in check_cluster(seen) if found.level is Level.PROBLEM
    }


@pytest.mark.parametrize("per_request", [False, True])
def test_healthy_members_behind_one_balancer_have_no_problem(per_request):
    seen = observe_through_balancer(per_request=per_request, a1=True, a2=True, a3=True)
    assert not problems(seen)
    assert summarize_health(seen).title == "All 3 members are healthy."
    (reached,) = (member for member in seen if not member.is_indirect)
    assert reached.metric("etcd_server_id", server_id=reached.member.member_id)


def test_lost_quorum_is_reported_behind_one_balancer():
    seen = observe_through_balancer(a1=False)
    assert "quorum" in problems(seen)
    assert summarize_health(seen).title.startswith("No quorum is reachable")


@pytest.mark.parametrize("per_request", [False, True])
@pytest.mark.parametrize("cut_off", "123")
def test_one_partitioned_member_behind_a_balancer_is_not_a_lost_quorum(
    per_request, cut_off
):
    has_leader = {f"a{number}": number != cut_off for number in "123"}
    seen = observe_through_balancer(per_request=per_request, **has_leader)
    assert not problems(seen)
    assert summarize_health(seen).title == f"m{cut_off} is unreachable."


def test_one_dead_and_one_unaddressable_member_are_not_a_lost_quorum():
    seen = observe(
        serving(PROXY, "a1", [[PROXY], [PROXY], [M3]], connected=["a2"]), PROXY
    )
    assert not problems(seen)
    assert summarize_health(seen).title == "m3 is unreachable."


def test_unrelated_store_does_not_hide_a_lost_quorum():
    tunnel, advertised = "http://127.0.0.1:1", [[LOCAL]] * 3
    responses = serving(tunnel, "a1", advertised, has_leader=False)
    seen = observe(responses | member_responses(LOCAL, "ff"), tunnel)
    assert "quorum" in problems(seen)


@pytest.mark.parametrize("advertised", [[[PROXY, M1], [PROXY, M2]], [[PROXY]] * 2])
def test_member_is_queried_at_a_shared_url_only_as_a_last_resort(advertised):
    responses = serving(PROXY, "a1", advertised) | serving(M1, "a1", advertised)
    assert observe(responses, PROXY, M1)[0].endpoint == M1


def test_remote_member_is_not_confused_with_a_local_store_of_the_same_id():
    responses = serving(M1, "a1", [[LOCAL]]) | serving(LOCAL, "a1", [[LOCAL]])
    assert observe(responses, M1)[0].endpoint == M1


@pytest.mark.parametrize("has_leader", [True, False])
def test_unreachable_majority_is_a_lost_quorum_unless_a_member_is_healthy(has_leader):
    advertised = [[PROXY, url] for url in (M1, M2, M3)]
    seen = observe(serving(PROXY, "a1", advertised, has_leader=has_leader), PROXY)
    assert ("quorum" in problems(seen)) is not has_leader


def test_unused_default_port_is_not_taken_for_a_member():
    responses = serving(LOCAL, "a1", [[M1], [M2]], connected=["a2"])
    assert observe(responses, *DEFAULT_ENDPOINTS)[1].is_indirect


def test_member_whose_health_check_times_out_is_unhealthy():
    responses = serving(M1, "a1", [[M1]]) | {(M1, "/health"): TimedOut(M1, "late")}
    (seen,) = observe(responses, M1)
    assert (seen.endpoint, seen.healthy) == (M1, False)


def test_given_endpoint_of_another_cluster_is_a_problem():
    responses = serving(M1, "a1", [[M1]]) | serving(M2, "ff", [[M2]])
    assert not survey(responses, M1).problems
    (found,) = survey(responses, M1, M2).problems
    assert found.level is Level.PROBLEM
    assert found.message.endswith(f"that of m1 has no member at {M2}")
