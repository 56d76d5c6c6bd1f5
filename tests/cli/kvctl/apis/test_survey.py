"""Tests for discovering a cluster's members from any reachable endpoint."""

from __future__ import annotations

import json

import pytest

from kvd.cli.kvctl.apis.survey import MemberListUnavailable
from tests.cli.kvctl.observations import json_response, make_survey

M1, M2, M3, PROXY = (f"http://10.0.0.{number}:2379" for number in (1, 2, 3, 9))
V3_LIST = "/v3/cluster/member/list"
LIST = {
    "members": [
        {"id": "a1", "name": "m1", "peerURLs": ["http://p1"], "clientURLs": [M1]},
        {"id": "a2", "name": "m2", "peerURLs": ["http://p2"], "clientURLs": [M2]},
        {"id": "a3", "name": "", "peerURLs": ["http://p3"], "clientURLs": []},
    ]
}


def member_responses(url, member_id):
    return {
        (url, "/v2/members"): json_response(LIST),
        (url, "/health"): json_response({"health": "true"}),
        (url, "/debug/vars"): json_response({"raft.status": {"id": member_id}}),
        (url, "/metrics"): json_response(b""),
        (url, "/version"): json_response({"etcdserver": "3.4.23"}),
    }


def observe(responses, *given):
    member_survey = make_survey(responses, *given)
    return member_survey.fetch_statuses(member_survey.discover_members())


def test_each_member_is_queried_at_its_own_client_url():
    seen = observe(member_responses(M1, "a1") | member_responses(M2, "a2"), M1)
    assert [(item.member.display_name, item.endpoint) for item in seen] == [
        ("m1", M1),
        ("m2", M2),
        ("a3", ""),
    ]
    assert seen[2].problem == "the member has not been started yet"


def test_querying_all_members_works_without_the_v2_api():
    listed = {"ID": str(0xA1), "name": "m1", "clientURLs": [M1]}
    responses = member_responses(M1, "a1") | {
        (M1, "/v2/members"): json_response(b"404 page not found", 404),
        (M1, "/v3/cluster/member/list"): json_response({"members": [listed]}),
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
    assert seen[0].problem == f"{M1}/debug/vars: connection refused"


def test_member_is_queried_at_the_given_endpoint_if_its_advertised_url_is_down():
    inside = "http://192.168.0.1:2379"
    seen = observe(member_responses(inside, "a1"), inside)
    assert [item.endpoint for item in seen] == [inside, "", ""]


def test_member_is_queried_at_its_advertised_url_rather_than_through_a_proxy():
    found = make_survey(
        member_responses(PROXY, "a1") | member_responses(M1, "a1"), PROXY
    ).discover_members()
    assert found.endpoints == {"a1": M1}


def test_v3_member_list_is_preferred_over_v2_because_it_identifies_learners():
    responses = member_responses(M1, "a1") | member_responses(M2, "a2")
    assert {
        item.learner for item in make_survey(responses, M1).discover_members().members
    } == {None}
    listed = {"members": [{"ID": "161", "isLearner": True}, {"ID": "162"}]}
    rejected = json_response(
        {"error": "etcdserver: rpc not supported for learner"}, 400
    )
    responses |= {(M1, V3_LIST): rejected, (M2, V3_LIST): json_response(listed)}
    members = make_survey(responses, M1, M2).discover_members().members
    assert [item.learner for item in members] == [True, False]


def test_failure_to_query_members_lists_each_endpoints_error():
    with pytest.raises(MemberListUnavailable) as raised:
        make_survey({(M2, "/health"): json_response({})}, M1, M2).discover_members()
    assert raised.value.errors == {
        M1: f"{M1}{V3_LIST}: connection refused",
        M2: "the endpoint does not serve the v3 API over HTTP",
    }


def test_querying_all_members_fails_on_an_invalid_or_empty_member_list():
    for body in (b"<html>", b"{}", json.dumps({"members": []}).encode()):
        with pytest.raises(MemberListUnavailable):
            make_survey(
                {(M1, "/v2/members"): json_response(body)}, M1
            ).discover_members()
