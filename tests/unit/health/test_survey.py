"""The table of cases by which members are judged (``docs/design/health.rst``)."""

import attrs
import pytest

from kvd.health.findings import Level
from kvd.health.health import check_cluster, summarize_health
from kvd.health.member import Member
from kvd.health.observations import Observation
from kvd.health.survey import judge
from tests.unit.cli.kvctl.observations import healthy_observation

A, B, C = (f"http://{name}:2379" for name in "abc")
PORT_1, PORT_2, PORT_3 = (f"http://127.0.0.1:{port}" for port in (1, 2, 3))
MEMBERS = [Member(name, name, (), (f"http://{name}:2379",), False) for name in "abc"]
REFUSED = Observation(member=Member(""), problem="connection refused")


def responder(member_id, connected="abc", **more):
    links = {
        f"etcd_network_active_peers{{Remote={peer}}}": peer in connected
        for peer in "abc"
    }
    return healthy_observation(member=Member(member_id), metrics=links, **more)


def leader(member_id, listed, **more):
    lags = dict.fromkeys(listed, 0)
    return responder(
        member_id, listed, state="leader", leader=member_id, lags=lags, **more
    )


def survey(given, responders, lists=None):
    responses = dict.fromkeys([A, B, C, *given], REFUSED)
    for url, seen in responders.items():
        responses[url] = attrs.evolve(seen, endpoint=url)
    return judge(lists or {given[0]: MEMBERS}, responses, given)


def describe(seen):
    if not seen.is_reachable:
        return "down"
    return "reported" if seen.is_indirect else "direct"


CASES = {
    "own URLs": (
        [A],
        {A: responder("a"), B: responder("b"), C: responder("c")},
        "direct direct direct",
    ),
    "no IDs": ([A], {A: responder(""), B: responder("")}, "direct direct down"),
    "dead client port": (
        [A],
        {A: responder("a"), B: responder("b")},
        "direct direct down",
    ),
    "firewall": ([A], {A: responder("a")}, "direct reported reported"),
    "given URLs fail": ([A, B, C], {A: responder("a")}, "direct down down"),
    "given URL fails, but a tunnel works": (
        [PORT_1, C],
        {A: responder("a"), B: responder("b"), PORT_1: responder("c")},
        "direct direct down",
    ),
    "one spelling works": (
        [A, "https://a:2379"],
        {A: responder("a")},
        "direct reported reported",
    ),
    "other spelling": (
        [A, "http://B:2379"],
        {A: responder("a")},
        "direct down reported",
    ),
    "tunnel": ([PORT_1], {PORT_1: responder("a")}, "direct reported reported"),
    "dead behind a tunnel": (
        [PORT_1],
        {PORT_1: responder("a", "b")},
        "direct reported down",
    ),
    "mapped port fails": (
        [PORT_1, PORT_2, PORT_3],
        {PORT_1: responder("a"), PORT_2: responder("b")},
        "direct direct down",
    ),
    "spare balancer fails": (
        [PORT_1, PORT_2],
        {PORT_1: responder("a")},
        "direct reported reported",
    ),
    "only the minority is connected": (
        [PORT_1, PORT_2],
        {PORT_1: responder("a", "b"), PORT_2: responder("b", healthy=False)},
        "direct direct down",
    ),
    "stranger reports links": (
        [PORT_1],
        {PORT_1: responder("a", "b"), C: responder("f")},
        "direct reported down",
    ),
}


@pytest.mark.parametrize(("given", "responders", "states"), CASES.values(), ids=CASES)
def test_members_are_judged_by_the_table_of_cases(given, responders, states):
    seen = survey(given, responders).observations
    assert " ".join(map(describe, seen)) == states
    # In every case, some member passes /health.
    assert summarize_health(seen).level is not Level.PROBLEM
    assert check_cluster(seen)[0].level is not Level.PROBLEM


def test_peer_without_a_quorum_makes_no_member_healthy():
    found = survey([PORT_1], {PORT_1: responder("a", "b", healthy=False)})
    assert [*map(describe, found.observations)] == ["direct", "reported", "down"]
    assert not any(seen.is_healthy for seen in found.observations)
    assert not found.is_available


def test_stale_member_list_of_an_unhealthy_endpoint_is_ignored():
    responders = {A: responder("a", healthy=False), B: responder("b")}
    found = survey([A, B], responders, {A: MEMBERS, B: MEMBERS[:2]})
    assert len(found.observations) == 2


def test_mapped_port_comes_before_a_local_store_with_the_same_id():
    responders = {PORT_1: responder("a"), PORT_2: responder("a")}
    found = survey([PORT_2], responders, {PORT_2: [Member("a", "a", (), (PORT_1,))]})
    assert found.observations[0].endpoint == PORT_2


@pytest.mark.parametrize("emptied_id", "af")
@pytest.mark.parametrize("given", [[A, B], [B, A], [B]])
def test_two_leaders_of_separate_clusters_are_a_problem(emptied_id, given):
    lists = {A: [MEMBERS[0]._replace(member_id=emptied_id)], B: MEMBERS}
    real = attrs.evolve(leader("b", "abc"), metrics={})
    responders = {A: leader(emptied_id, emptied_id), B: real}
    found = survey(given, responders, {url: lists[url] for url in given})
    assert found.problems[0].message.startswith("split brain")


@pytest.mark.parametrize(
    "deposed", [leader("a", "abc", term=2), leader("a", "ac", healthy=False)]
)
def test_election_is_not_a_split_brain(deposed):
    assert not survey([A, B], {A: deposed, B: leader("b", "abc")}).problems


def test_dead_learner_is_down_rather_than_unchecked():
    members = [MEMBERS[0], MEMBERS[1]._replace(learner=True)]
    found = survey([A], {A: responder("a", connected="")}, {A: members})
    assert [*map(describe, found.observations)] == ["direct", "down"]


def test_member_list_that_marks_learners_is_preferred():
    unmarked = [member._replace(learner=None) for member in MEMBERS]
    responders = {A: responder("a"), B: responder("b")}
    found = survey([A, B], responders, {A: unmarked, B: MEMBERS})
    assert [seen.member for seen in found.observations] == MEMBERS


@pytest.mark.parametrize("is_full", [False, True])
def test_full_store_applies_to_all_members_and_makes_the_cluster_unavailable(is_full):
    found = survey([PORT_1], {PORT_1: responder("a", store_is_full=is_full)})
    assert [seen.store_is_full for seen in found.observations] == [is_full] * 3
    assert found.is_available != is_full


@pytest.mark.parametrize("size", [1, 2])
def test_tunneled_response_without_an_id_is_attributed_only_to_a_sole_member(size):
    found = survey([PORT_1], {PORT_1: responder("")}, {PORT_1: MEMBERS[:size]})
    assert (describe(found.observations[0]) == "direct") == (size == 1)


def test_dead_endpoint_is_a_failure_of_its_member_and_not_another_cluster():
    found = survey([A, C], {A: responder("a"), B: responder("b")})
    assert found.failures == {"a": {}, "b": {}, "c": {C: "connection refused"}}
    assert not found.problems


SA, SB, SC = (url.replace("http", "https") for url in (A, B, C))
BALANCER = "https://balancer:2379"
BAD_TLS = Observation(member=Member(""), problem="bad TLS", has_failed_tls=True)
# The advertised schemes, the endpoints, who responds where, and the URLs that fail TLS.
TLS_CASES = {
    "most fail": ("https", [SA], {SA: "a"}, [SB, SC], "direct down down"),
    "firewall": ("https", [SA], {SA: "a"}, [SB], "direct down reported"),
    "works in a tunnel": (
        "https",
        [BALANCER],
        {BALANCER: "a"},
        [SB],
        "direct down reported",
    ),
    "works only at a balancer": (
        "https",
        [BALANCER],
        {BALANCER: "a"},
        [SA, SB, SC],
        "direct reported reported",
    ),
    "all fail": (
        "https",
        [PORT_1],
        {PORT_1: "a"},
        [SA, SB, SC],
        "direct reported reported",
    ),
    "the local member fails": (
        "https",
        [PORT_1],
        {PORT_1: "a", SB: "b", SC: "c"},
        [SA],
        "down direct direct",
    ),
    "http is advertised": (
        "http",
        [SA, SB],
        {SA: "a", A: "a", B: "b", C: "c"},
        [SB],
        "direct down direct",
    ),
    "both are advertised": (
        "http https",
        [SA],
        {SA: "a", A: "a", B: "b", C: "c"},
        [SB],
        "direct down direct",
    ),
    "both are given": (
        "http",
        [A, SA],
        {A: "a", B: "b", C: "c"},
        [SA],
        "direct direct direct",
    ),
}


@pytest.mark.parametrize("case", TLS_CASES)
def test_tls_errors_are_always_shown_and_count_if_tls_works_elsewhere(case):
    schemes, given, responders, failing, states = TLS_CASES[case]
    members = [
        member._replace(
            client_urls=tuple(f"{it}://{member.name}:2379" for it in schemes.split())
        )
        for member in MEMBERS
    ]
    responses = {url: REFUSED for member in members for url in member.client_urls}
    responses |= dict.fromkeys(failing, BAD_TLS)
    for url, member_id in responders.items():
        responses[url] = attrs.evolve(responder(member_id), endpoint=url)
    found = judge({given[0]: members}, responses, given)
    assert " ".join(map(describe, found.observations)) == states
    texts = [seen.problem for seen in found.observations]
    texts += [warning.message for warning in found.warnings]
    assert "".join(texts).count("bad TLS") == len(failing)


def test_errors_that_change_no_verdict_are_still_shown():
    found = survey([PORT_1, PORT_2], {PORT_1: responder("a")})
    assert found.observations[1].problem.endswith(f"to it; {B}: connection refused")
    assert [warning.message for warning in found.warnings] == [
        f"cannot use {PORT_2}: connection refused"
    ]
