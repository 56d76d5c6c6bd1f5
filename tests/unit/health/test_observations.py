"""Tests for building a member observation from kvd's or etcd's responses."""

import pytest

from kvd.cli.kvctl.apis.survey import parse_metrics
from kvd.health.observations import unreachable_observation
from tests.unit.cli.kvctl.observations import json_response, make_member, make_survey

URL = "http://m1"
METRICS = b"""\
# HELP etcd_http_received_total Counter
# TYPE etcd_http_received_total counter
etcd_http_received_total{method="GET"} 5
etcd_http_received_total{method="PUT"} 7
# TYPE kvd_version gauge
kvd_version{version="1.0.0"} 1.0
# TYPE kvd_follower_lag_entries gauge
kvd_follower_lag_entries{To="b"} 4
# TYPE process_resident_memory_bytes gauge
process_resident_memory_bytes 6.9e+07
"""
RESPONSES = {
    (URL, "/health"): json_response({"health": "true"}),
    (URL, "/debug/vars"): json_response(
        {
            "raft.status": {
                "id": "a1",
                "term": 2,
                "lead": "a1",
                "raftState": "StateLeader",
                "commit": 12,
                "applied": 11,
                "progress": {"b": {"match": 10}, "a1": {"match": 12}, "c": 1},
            }
        }
    ),
    (URL, "/metrics"): json_response(METRICS),
    (URL, "/version"): json_response({"etcdserver": "3.4.23", "etcdcluster": "3.4.0"}),
    (URL, "/v2/members"): json_response(
        {"members": []}, **{"x-etcd-cluster-id": "cafe"}
    ),
}


def observed(changes=None, without=()):
    responses = {
        **RESPONSES,
        **{(URL, target): a for target, a in (changes or {}).items()},
    }
    for target in without:
        del responses[URL, target]
    who = make_member("m1", member_id="a1", client_urls=(URL,))
    (seen,) = make_survey(responses, URL).survey({URL: [who]}).observations
    return seen


def test_probing_a_member_collects_all_the_status_that_it_reports():
    seen = observed()
    assert (seen.healthy, seen.state, seen.leader) == (True, "leader", "a1")
    assert (seen.term, seen.commit, seen.applied) == (2, 12, 11)
    assert seen.lags == {"b": 2, "a1": 0}
    assert (seen.version, seen.own_version, seen.cluster_id) == (
        "3.4.23",
        "1.0.0",
        "cafe",
    )
    assert (seen.endpoint, seen.problem, seen.at_seconds) == (URL, "", 7.0)
    assert seen.is_reachable


def test_metrics_are_found_by_name_and_labels():
    seen = observed()
    assert seen.metric("etcd_http_received_total", method="PUT") == 7
    assert (
        seen.sum_metric("etcd_http_received_total", method=("GET", "PUT", "POST")) == 12
    )
    assert seen.sum_metric("etcd_http_received_total", method=("POST",)) == 0
    assert seen.metric_by_label("kvd_follower_lag_entries", "To") == {"b": 4}
    assert seen.int_metric("process_resident_memory_bytes") == 69_000_000
    assert seen.int_metric("kvd_store_index") is None


def test_sum_of_a_metric_is_none_if_the_metrics_endpoint_is_unavailable():
    seen = observed({"/metrics": json_response(b"", 404)})
    assert seen.sum_metric("etcd_http_received_total", method=("GET",)) is None
    assert seen.problem == "http://m1/metrics returned HTTP status 404"
    assert seen.is_reachable
    assert seen.version == "3.4.23"


def test_member_that_refuses_all_connections_is_unreachable():
    seen = observed(without=[target for _, target in RESPONSES])
    assert not seen.is_reachable
    assert seen.problem == "http://m1/health: connection refused"


@pytest.mark.parametrize(
    ("response", "healthy"),
    [
        (json_response({"health": "true"}), True),
        (json_response(b'{"health": "true"}'), True),
        (json_response({"health": True}), True),
        (json_response(b'{"health":"false"}\n', 503), False),
        (json_response(b"", 503), False),
        (json_response([]), False),
        (json_response(b"", 404), None),
    ],
)
def test_health_responses_of_all_etcd_versions_are_understood(response, healthy):
    assert observed({"/health": response}).healthy is healthy


@pytest.mark.parametrize("otherwise", [True, False])
def test_nospace_alarm_is_reported_separately_from_health(otherwise):
    full = {"health": "false", "reason": "ALARM NOSPACE"}
    rest = json_response({"health": str(otherwise).lower()}, 200 if otherwise else 503)
    seen = observed(
        {"/health": json_response(full, 503), "/health?exclude=NOSPACE": rest}
    )
    assert (seen.healthy, seen.store_is_full) == (otherwise, True)
    assert not observed().store_is_full


def test_status_fields_that_a_member_does_not_report_are_none():
    seen = observed({"/debug/vars": json_response({})})
    assert (seen.state, seen.leader, seen.term) == (None,) * 3
    assert seen.lags == {}


def test_member_reporting_leader_id_zero_is_recorded_as_having_no_leader():
    status = {"raft.status": {"lead": "0", "raftState": "StateCandidate", "term": "x"}}
    seen = observed({"/debug/vars": json_response(status)})
    assert (seen.leader, seen.state, seen.term) == ("", "candidate", None)


@pytest.mark.parametrize("body", [b"{", b"[]", b"1"])
def test_non_json_object_response_is_reported_as_an_error(body):
    assert "JSON" in observed({"/version": json_response(body)}).problem


def test_invalid_metrics_text_parses_as_empty():
    assert parse_metrics("<html>{") == {}


@pytest.mark.parametrize(
    ("who", "problem"),
    [
        (make_member("m1"), "refused; timed out"),
        (make_member("", member_id="a"), "the member has not been started yet"),
        (make_member("m1", client_urls=()), "refused; timed out"),
    ],
)
def test_probe_result_for_an_unreachable_member_states_the_reason(who, problem):
    seen = unreachable_observation(who, ["refused", "timed out"], at_seconds=1.0)
    assert (seen.problem, seen.is_reachable) == (problem, False)
    assert (
        unreachable_observation(make_member("m1"), [], at_seconds=0).problem
        == "no response"
    )
