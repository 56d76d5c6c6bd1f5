"""Tests for ``kvctl cluster-health``."""

import pytest

from kvd.cli.kvctl.commands.cluster_health import (
    check_health,
    health_summary,
    parse_health,
)
from kvd.cli.kvctl.errors import DeadlineExceeded, EndpointFailed, InvalidResponse
from tests.cli.kvctl.fake_transport import make_context, run, run_command

HEALTHY = {"health": "true"}
UNHEALTHY = (503, {"health": "false"})
TWO = {
    "members": [
        {"id": "a", "clientURLs": ["http://a:1", "http://a:2"]},
        {"id": "b", "clientURLs": ["http://b:1"]},
    ]
}
REFUSED = EndpointFailed("http://a:1", "connection refused")


@pytest.mark.parametrize(
    ("healthy", "of", "result"),
    [
        (3, 3, "healthy"),
        (2, 3, "degraded"),
        (1, 3, "degraded"),
        (0, 3, "unavailable"),
        (0, 0, "healthy"),  # matches etcdctl
    ],
)
def test_health_summary_depends_on_healthy_member_count(healthy, of, result):
    assert health_summary(healthy, total=of) == f"cluster is {result}"


@pytest.mark.parametrize(
    ("body", "healthy"),
    [
        (b'{"health":"true"}', True),
        (b'{"health": true}', True),
        (b'{"health":"false"}\n', False),
        (b'{"health":false}', False),
        (b'{"health":"TRUE"}', False),
        (b'{"health":null}', False),
        (b"{}", False),
    ],
)
def test_health_response_body_is_parsed(body, healthy):
    assert parse_health(body) is healthy


@pytest.mark.parametrize("body", [b"", b"yes", b"[]", b'{"health":1}', b"[" * 99_999])
def test_malformed_health_response_is_an_error(body):
    with pytest.raises(InvalidResponse):
        parse_health(body)


def test_cluster_health_exits_zero_if_all_members_are_healthy():
    result = run("cluster-health", TWO, HEALTHY, b"", HEALTHY, REFUSED)
    assert result.status == 0
    assert result.out == (
        "member a is healthy: got healthy result from http://a:1\n"
        "member b is healthy: got healthy result from http://b:1\n"
        "cluster is healthy\n"
    )
    assert [target for _, target, _ in result.sent] == [
        "/v3/cluster/member/list",
        *["/health", "/metrics"] * 2,
    ]


def test_member_health_is_taken_from_its_first_client_url_that_responds():
    context = make_context("cluster-health", TWO, REFUSED, HEALTHY, b"", UNHEALTHY)
    result = run_command(context)
    assert result.status == 5
    assert result.out == (
        "failed to check the health of member a on http://a:1: connection refused\n"
        "member a is healthy: got healthy result from http://a:2\n"
        "member b is unhealthy: got unhealthy result from http://b:1\n"
        "cluster is degraded\n"
    )
    assert context.transport.endpoints[1:] == [
        "http://a:1",
        *["http://a:2"] * 2,
        "http://b:1",
    ]
    assert context.transport.anonymous == [False, True, True, True, True]


def test_unreachable_members_and_members_without_client_urls_are_reported():
    document = {"members": [TWO["members"][0], {"id": "c"}]}
    result = run(
        "cluster-health", document, DeadlineExceeded("http://a:1", "late"), b"?"
    )
    assert result.status == 5
    assert result.out.splitlines() == [
        "failed to check the health of member a on http://a:1: late",
        (
            "failed to check the health of member a on http://a:2: the response is "
            "not valid JSON: b'?'"
        ),
        "member a is unreachable: [http://a:1 http://a:2] are all unreachable",
        "member c is unreachable: no available published client urls",
        "cluster is unavailable",
    ]


def test_invalid_client_url_is_reported_without_a_request():
    result = run("cluster-health", {"members": [{"id": "a", "clientURLs": ["::"]}]})
    assert result.status == 5
    assert (
        "failed to check the health of member a on ::: invalid endpoint" in result.out
    )


def test_health_command_fails_if_the_member_list_is_unavailable():
    result = run("cluster-health", REFUSED)
    assert result.status == 4
    assert result.out == "cluster may be unhealthy: failed to list members\n"
    assert result.err == "http://a:1: connection refused\n"
    result = run("cluster-health", (404, b""), (404, b""))
    assert result.status == 4
    assert result.err == "the endpoint does not serve the v3 API over HTTP\n"


def interrupted_after(rounds, pauses):
    def pause(seconds):
        pauses.append(seconds)
        if len(pauses) == rounds:
            raise KeyboardInterrupt

    return pause


@pytest.mark.parametrize("relisted", [TWO, REFUSED], ids=["listed", "list-fails"])
def test_forever_flag_repeats_the_health_check_until_interrupted(relisted):
    pauses = []
    degraded = [TWO, HEALTHY, b"", UNHEALTHY]
    context = make_context("cluster-health -f", *degraded, relisted, *[UNHEALTHY] * 2)
    result = run_command(context, check_health, pause=interrupted_after(2, pauses))
    assert (result.status, pauses) == (0, [10, 10])
    between = "\nnext check after 10 second...\n\n"
    first, second, rest = result.out.split(between)
    assert first.endswith("cluster is degraded\n")
    assert second.endswith("cluster is unavailable\n")
    assert rest == ""


def test_forever_flag_accepts_a_member_that_was_added_behind_a_balancer():
    def one_round(ids, responder):
        members = [{"id": id_, "clientURLs": ["http://balancer:1"]} for id_ in ids]
        metrics = b'etcd_server_id{server_id="%s"} 1\n' % responder
        return [{"members": members}, *[HEALTHY, metrics] * len(ids)]

    responses = one_round("ab", b"a") + one_round("abc", b"c")
    context = make_context("cluster-health -f", *responses)
    result = run_command(context, check_health, pause=interrupted_after(2, []))
    assert result.out.count("cluster is healthy") == 2
    assert "member c is healthy" in result.out


def test_ctrl_c_exits_with_zero_only_with_the_forever_flag():
    with pytest.raises(KeyboardInterrupt):
        run("cluster-health", KeyboardInterrupt())
    assert run("cluster-health --forever", KeyboardInterrupt()).status == 0


def test_member_whose_disk_does_not_respond_is_unhealthy():
    slow, stuck = b"kvd_save_seconds 2\n", b"kvd_save_seconds 15\n"
    result = run("cluster-health", TWO, HEALTHY, slow, HEALTHY, stuck)
    assert result.status == 5
    assert result.out.splitlines()[1:] == [
        "member b is unhealthy: its disk has not responded for 15 s",
        "cluster is degraded",
    ]


@pytest.mark.parametrize(
    ("ids", "missing", "status", "line"),
    [
        ("abc", "bc", 0, "member c is healthy: got healthy result from http://c:1"),
        ("abc", "bc cb", 5, "problem: b cannot reach c, so the quorum depends on a"),
        ("abcde", "bc cb", 0, "warning: b cannot reach c"),
    ],
)
def test_cut_link_is_a_problem_if_the_quorum_depends_on_one_member(
    ids, missing, status, line
):
    members = [
        {"id": id_, "name": id_, "clientURLs": [f"http://{id_}:1"]} for id_ in ids
    ]
    responses = []
    for local in ids:
        metrics = "".join(
            f'etcd_network_active_peers{{Local="{local}",Remote="{remote}"}} '
            f"{int(local + remote not in missing)}\n"
            for remote in ids.replace(local, "")
        )
        responses += [HEALTHY, metrics.encode()]
    result = run("cluster-health", {"members": members}, *responses)
    assert (result.status, result.out.splitlines()[-2]) == (status, line)


def advertising(**urls):
    return {"members": [{"id": id_, "clientURLs": urls[id_]} for id_ in urls]}


def metrics_of(member_id):
    return f'etcd_server_id{{server_id="{member_id}"}} 1\n'.encode()


@pytest.mark.parametrize(
    ("of_a", "of_b"),
    [
        ("http://lb:80", "http://lb:80"),
        ("http://lb:80", "http://LB./"),
        ("http://127.0.0.1:1", "http://127.0.0.1:2"),
    ],
)
def test_dead_member_is_not_checked_at_a_shared_or_remote_loopback_url(of_a, of_b):
    listed = advertising(a=[of_a, "http://a:1"], b=[of_b, "http://b:1"])
    result = run("cluster-health", listed, HEALTHY, metrics_of("a"), REFUSED)
    assert (result.status, result.err) == (5, "")
    assert "member b is unreachable: [http://b:1] are all unreachable" in result.out


def test_member_is_not_healthy_because_another_responds_at_its_url():
    result = run("cluster-health", TWO, *[HEALTHY, metrics_of("a")] * 2)
    assert result.status == 5
    assert "member b on http://b:1: member a responded instead" in result.out


def test_members_behind_one_balancer_are_healthy_but_unverified():
    listed = advertising(a=["http://lb:1"], b=["http://lb:1"])
    result = run("cluster-health", listed, *[HEALTHY, metrics_of("a")] * 2)
    assert result.status == 0
    assert result.out == (
        "member a is healthy: got healthy result from http://lb:1\n"
        "member b is healthy: got healthy result from http://lb:1\n"
        "cluster is healthy\n"
    )
    assert "member a is unverified" in result.err
    assert "member b is unverified" in result.err


def test_unrelated_store_at_a_shared_url_makes_no_member_healthy():
    listed = advertising(a=["http://lb:1"], b=["http://lb:1"])
    result = run("cluster-health", listed, *[HEALTHY, metrics_of("f")] * 2)
    assert result.out.endswith("cluster is unavailable\n")


@pytest.mark.parametrize("responder", ["a", "b"])
def test_member_found_at_a_given_endpoint_is_unverified_if_another_responds(responder):
    urls = ["http://localhost:1"]
    listed = {"members": [{"id": id_, "name": id_, "clientURLs": urls} for id_ in "ab"]}
    identity = {"raft.status": {"id": "a"}}
    result = run(
        "cluster-health", listed, listed, identity, HEALTHY, metrics_of(responder)
    )
    assert "member a is healthy" in result.out
    assert ("member a is unverified" in result.err) is (responder == "b")
    assert "member b is unreachable" in result.out
    assert "list its address in --endpoints" in result.err
