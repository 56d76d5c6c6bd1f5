"""Tests for ``kvctl cluster-health``."""

import pytest

from kvd.cli.kvctl.apis.survey import parse_health
from kvd.cli.kvctl.commands.cluster_health import check_health
from kvd.cli.kvctl.errors import EndpointFailed, InvalidResponse
from tests.unit.cli.kvctl.fake_transport import URL, make_context, run
from tests.unit.cli.kvctl.observations import LookupTransport, json_response

A1, A2, B = "http://a:1", "http://a:2", "http://b:1"
LIST = (URL, "/v3/cluster/member/list")
REFUSED = EndpointFailed(A1, "connection refused")


def advertising(**urls):
    members = [{"id": id_, "name": id_, "clientURLs": urls[id_]} for id_ in urls]
    return {LIST: json_response({"header": {}, "members": members})}


def serving(url, *metrics, healthy=True):
    """Return the responses at a URL that has only /health, and /metrics if given."""
    responses = {(url, "/health"): json_response({"health": healthy})}
    if metrics:
        responses[url, "/metrics"] = json_response("\n".join(metrics).encode())
    return responses


def identity(member_id):
    return f'etcd_server_id{{server_id="{member_id}"}} 1'


def link(local, remote, *, is_up=True):
    return f'etcd_network_active_peers{{Local="{local}",Remote="{remote}"}} {is_up:d}'


def check(responses, flags="", **options):
    """Return the command's exit status and lines."""
    context = make_context(f"cluster-health {flags}")
    context.transport = LookupTransport(responses)
    return check_health(context, **options), context.streams.out.getvalue().splitlines()


TWO = advertising(a=[A1, A2], b=[B])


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


def test_members_at_their_own_urls_need_only_the_list_and_health():
    assert check(TWO | serving(A1) | serving(B)) == (
        0,
        [
            "member a is healthy: got healthy result from http://a:1",
            "member b is healthy: got healthy result from http://b:1",
            "cluster is healthy",
        ],
    )


def test_member_health_is_taken_from_its_first_client_url_that_responds():
    responses = TWO | {(A1, "/health"): REFUSED} | serving(A2)
    assert check(responses | serving(B, healthy=False)) == (
        5,
        [
            "failed to check the health of member a on http://a:1: connection refused",
            "member a is healthy: got healthy result from http://a:2",
            "member b is unhealthy: got unhealthy result from http://b:1",
            "cluster is degraded",
        ],
    )


def test_unreachable_members_and_members_without_client_urls_are_reported():
    members = [{"id": "a", "name": "a", "clientURLs": [A1, "::"]}, {"id": "c"}]
    status, lines = check(
        {
            LIST: json_response({"header": {}, "members": members}),
            (A1, "/health"): json_response(b"?"),
        }
    )
    assert status == 5
    assert f"member a on {A1}: the response is not valid JSON" in lines[0]
    assert "member a on ::: invalid endpoint" in lines[1]
    assert lines[2:] == [
        "member a is unreachable: [http://a:1 ::] are all unreachable",
        "member c is unreachable: no available published client urls",
        "cluster is unavailable",
    ]


def test_health_command_fails_if_the_member_list_is_unavailable():
    result = run("cluster-health", REFUSED)
    assert result.status == 4
    assert result.out == "cluster may be unhealthy: failed to list members\n"
    assert result.err.endswith(f"{URL}: connection refused\n")


@pytest.mark.parametrize(
    ("change", "verdict"),
    [
        ({LIST: REFUSED} | serving(A1, healthy=False), "unavailable"),
        (advertising(a=[A1]), "healthy"),
    ],
)
def test_forever_flag_repeats_the_check_with_the_latest_member_list(change, verdict):
    responses, pauses = TWO | serving(A1), []

    def pause(seconds):
        pauses.append(seconds)
        responses.update(change)
        if len(pauses) == 2:
            raise KeyboardInterrupt

    status, lines = check(responses, "-f", pause=pause)
    assert (status, pauses) == (0, [10, 10])
    assert lines.count("next check after 10 second...") == 2
    verdicts = [line for line in lines if line.startswith("cluster")]
    assert verdicts == ["cluster is degraded", f"cluster is {verdict}"]


def test_ctrl_c_exits_with_zero_only_with_the_forever_flag():
    with pytest.raises(KeyboardInterrupt):
        run("cluster-health", KeyboardInterrupt())
    assert run("cluster-health --forever", KeyboardInterrupt()).status == 0


def test_member_whose_disk_does_not_respond_is_unhealthy():
    slow, stuck = serving(A1, "kvd_save_seconds 2"), serving(B, "kvd_save_seconds 15")
    status, lines = check(TWO | slow | stuck)
    assert status == 5
    assert lines[0].startswith("member a is healthy")
    assert lines[1:] == [
        "member b is unhealthy: its disk has not responded for 15 s",
        "cluster is degraded",
    ]


@pytest.mark.parametrize(
    ("ids", "missing", "status", "line"),
    [
        ("abc", "bc", 0, "warning: b cannot connect to the peer port of c ()"),
        ("abc", "bc cb", 5, "problem: b cannot reach c, so the quorum depends on a"),
        ("abcde", "bc cb", 0, "warning: b cannot reach c"),
    ],
)
def test_cut_link_is_a_problem_if_the_quorum_depends_on_one_member(
    ids, missing, status, line
):
    responses = advertising(**{id_: [f"http://{id_}:1"] for id_ in ids})
    for local in ids:
        links = [
            link(local, remote, is_up=local + remote not in missing)
            for remote in ids.replace(local, "")
        ]
        responses |= serving(f"http://{local}:1", *links)
    actual, lines = check(responses)
    assert (actual, lines[-2]) == (status, line)


@pytest.mark.parametrize(
    ("of_a", "of_b"),
    [
        ("http://lb:80", "http://lb:80"),
        ("http://lb:80", "http://LB./"),
        ("http://127.0.0.1:1", "http://127.0.0.1:2"),
    ],
)
def test_dead_member_is_not_checked_at_a_shared_or_remote_loopback_url(of_a, of_b):
    listed = advertising(a=[of_a, A1], b=[of_b, B])
    status, lines = check(listed | serving(A1) | serving(of_b))
    assert status == 5
    assert "member b is unreachable: [http://b:1] are all unreachable" in lines


def test_member_is_not_healthy_because_another_responds_at_its_url():
    status, lines = check(TWO | serving(A1, identity("a")) | serving(B, identity("a")))
    assert status == 5
    assert lines[1].endswith("member b on http://b:1: member a responded instead")


@pytest.mark.parametrize(
    ("is_up", "status", "state"),
    [
        (True, 0, "healthy: not checked directly, but a is connected to it"),
        (False, 5, "unreachable: a is not connected to it"),
    ],
)
def test_member_behind_a_balancer_is_judged_by_its_peer(is_up, status, state):
    responses = serving(URL, identity("a"), link("a", "b", is_up=is_up))
    actual, lines = check(advertising(a=[URL], b=[URL]) | responses)
    assert (actual, lines[1]) == (status, f"member b is {state}")


def test_balancer_that_exposes_only_health_is_at_worst_degraded():
    assert check(TWO | serving(URL))[1][-1] == "cluster is degraded"


def test_full_store_makes_unaddressable_members_unhealthy_too():
    full = json_response({"health": "false", "reason": "ALARM NOSPACE"}, 503)
    responses = TWO | serving(URL, identity("a"), link("a", "b"))
    responses[URL, "/health?exclude=NOSPACE"] = responses[URL, "/health"]
    _, lines = check(responses | {(URL, "/health"): full})
    assert lines[1].startswith("member b is unhealthy")
    assert lines[2] == "cluster is unavailable"


def test_unrelated_store_at_a_shared_url_makes_no_member_healthy():
    _, lines = check(advertising(a=[B], b=[B]) | serving(B, identity("f")))
    assert lines[-1] == "cluster is unavailable"
