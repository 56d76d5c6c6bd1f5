"""Compares v2 membership changes and their errors with etcd."""

import itertools
import json
import re
import time
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, given, note, settings
from hypothesis import strategies as st

from tests.conformance.conftest import SUBJECT, check
from tests.conformance.member_side import MemberSide
from tests.conformance.random_helpers import EXAMPLES
from tests.conformance.rows import JsonStep, Row, names
from tests.conformance.side_by_side import ServerPair
from tests.support.polling import until
from tests.support.servers import (
    ADVERTISED_PEER_URL,
    STALL_TOLERANT,
    Implementation,
    Server,
    free_ports,
)
from tests.unit.base.gocompat.json_struct_helpers import MISTAKES, TYPES
from tests.unit.base.gocompat.urls_helpers import INVALID_URLS, VALID_URLS
from tests.unit.frontend.v2.members_helpers import IDS

pytestmark = pytest.mark.oracle

OWN_ID = "ddd67b312462fd7b"  # both single members have this ID
OWN = f"/v2/members/{OWN_ID}"
# URLs on which nothing listens.
NOWHERE = [f"http://127.0.0.1:{port}" for port in free_ports(3)]


def post(body: str | bytes, kind: str | None = "application/json") -> JsonStep:
    return _json("POST", "/v2/members", body, kind)


def put(
    body: str | bytes, kind: str | None = "application/json", target: str = OWN
) -> JsonStep:
    return _json("PUT", target, body, kind)


def _json(method: str, target: str, body: str | bytes, kind: str | None) -> JsonStep:
    if isinstance(body, str):
        body = body.encode()
    return JsonStep(method, target, body, kind)


def urls(*item: str) -> str:
    return json.dumps({"peerURLs": item})


def row(name: str, *steps: JsonStep | str) -> Row:
    return Row(name, steps)


KINDS = [
    None,
    "",
    "text/plain",
    "application/json",
    "Application/JSON",
    "Application/JSON; charset=utf-8",
    " application/json ;",
    "application/json;;;",
    "application/jsonx; a",
    ";application/json",
    "application/x-www-form-urlencoded",
]
BODIES = [*MISTAKES, *(body.encode() for body in TYPES)]
LENIENT = [
    b"{}",
    b"null",
    b'{"peerURLs":null}',
    b'{"peerURLs":[]}',
    b'{"peerURLs":[null]}',
    b'{"peerURLs":["x"],"peerURLs":null}',
    b'{"peerURLs":["x","y"],"PeerURLs":["z"]}',
    b'{"peerURLs":["x","y"],"PeerURLs":[null,"q"]}',
    b'{"peerURLs":1,"PeerURLs":true}',
    b'{"peerURLs":["http://a:1",1,true]}',
    '{"peerURL\u017f":[1]}'.encode(),
    b'{"peerURLs":["\\ud800"]}',
    b'{"peerURLs":["\xff\xfe"]}',
    b'{"peerURLs":["\xed\xa0\x80"]}',
    b'{"peerURLs":["\\ud83d\\ude00"]}',
    b'{"a":1.5e99999,"peerURLs":["q"]}',
    b'{"a":[[[[{"b":[]}]]]],"peerURLs":["q"]}',
]
ALONE = [
    row("content type of an add request", *(post("{", kind) for kind in KINDS)),
    row("content type of an update request", *(put("{", kind) for kind in KINDS)),
    row("errors in a new member's JSON", *(post(body) for body in BODIES)),
    row("errors in an update's JSON", *(put(body) for body in BODIES)),
    row("unusual JSON that Go's decoder accepts", *(post(body) for body in LENIENT)),
    row("URLs that are rejected", *(post(urls(url)) for url in INVALID_URLS)),
    row(
        "URLs that are accepted",
        *itertools.chain.from_iterable(
            (put(urls(url)), "GET /v2/members") for url, _ in VALID_URLS
        ),
        put(urls(ADVERTISED_PEER_URL)),
        "GET /v2/keys/",
    ),
    row(
        "URLs are sorted and duplicates are kept",
        put(urls("http://b:1", "http://a:1", "http://b:1", ADVERTISED_PEER_URL)),
        "GET /v2/members",
        post(urls("http://c:1", "http://b:1")),
        put(urls(ADVERTISED_PEER_URL)),
    ),
    row(
        "a URL that is already in use",
        post(urls(ADVERTISED_PEER_URL)),
        post(urls("http://a:1", f" {ADVERTISED_PEER_URL} ")),
        put(urls(ADVERTISED_PEER_URL)),
        "GET /v2/keys/",
    ),
    row(
        "unknown member IDs",
        *itertools.chain.from_iterable(
            (
                put(urls("http://c:1"), target=f"/v2/members/{given}"),
                f"DELETE /v2/members/{given}",
            )
            for given, _ in IDS
            if given != "00"
        ),
    ),
    row(
        "an id may be written in several ways",
        put(urls(ADVERTISED_PEER_URL), target=f"/v2/members/{OWN_ID.upper()}"),
        put(urls(ADVERTISED_PEER_URL), target=f"/v2/members/0000000{OWN_ID}"),
    ),
    row(
        "an update without an id, or with a bad one and a bad body",
        put("{", target="/v2/members"),
        put("{", target="/v2/members/"),
        put("{", "text/plain", target="/v2/members/zz"),
        put("{", "text/plain", target="/v2/members/1"),
        put("{", target="/v2/members/1"),
        "DELETE /v2/members",
        "DELETE /v2/members/",
        "PUT /v2/members/1",
        "PUT /v2/members/1 a=b",
        "POST /v2/members a=b",
        "POST /v2/members",
    ),
    row("the only member cannot be removed", f"DELETE {OWN}", "GET /v2/members"),
    row(
        (
            "a malformed query or path"
        ), "DELETE /v2/members/1?x=%zz", "DELETE /v2/members//1",
    ),
]  # fmt: skip


@pytest.fixture(scope="module")
def lone_pair(lone_servers) -> Iterator[ServerPair]:
    """A private pair of single members, because these tests change their URLs."""
    oracle, subject = (MemberSide(server.port) for server in lone_servers())
    oracle.forgets = True
    shared = ServerPair(oracle, subject)
    yield shared
    shared.close()


@pytest.mark.parametrize("row", ALONE, ids=names(ALONE))
def test_member_api_on_a_single_member_matches_etcd(row, lone_pair) -> None:
    check(lone_pair, row)


def test_request_for_member_id_zero_returns_not_found(lone_pair) -> None:
    # The counters are not compared, because kvd rejects this without a proposal.
    steps = [put(urls("http://c:1"), target="/v2/members/00"), "DELETE /v2/members/0"]
    assert not next(lone_pair.step_differences(steps), "")


json_pieces = st.one_of(
    st.sampled_from(list("{}[],:\"-0x \n\\\x01\u00ff'")),
    st.sampled_from(['"peerURLs"', '["', '"]', "1", ".5", "e+1", "true", "nul"]),
    st.sampled_from(["http://", "a:1", "\\u00", "\\ud800", "null"]),
)
url_pieces = st.one_of(
    st.sampled_from(list("//:[]@a1?#/ ^\u00e9.%-&")),
    st.sampled_from(["%25", "%c3", "%zz", "%41", ":1", "unix", "https", "\u3000"]),
)
bodies = st.one_of(
    st.lists(json_pieces, max_size=15).map("".join),
    st.lists(url_pieces, max_size=10).map(lambda each: urls(f"http://{''.join(each)}")),
    st.lists(url_pieces, max_size=10).map(lambda each: urls("".join(each))),
)


@settings(
    max_examples=4 * EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(body=bodies)
def test_random_request_bodies_for_the_members_api_are_parsed_like_etcd(
    body, lone_pair
) -> None:
    difference = next(lone_pair.step_differences([put(body)]), "")
    assert not difference, difference
    # Whatever was accepted must be listed identically.
    assert not next(lone_pair.step_differences(["GET /v2/members"]), "")


# -- three-member clusters -------------------------------------------------------------


def sides(clusters: list[list[Server]], *, leader: bool) -> tuple[MemberSide, ...]:
    """Return the leader, or a follower, of each cluster."""
    instance = []
    for servers, make in zip(clusters, (Implementation.ETCD, SUBJECT), strict=True):
        leads = servers[0].leader_name()
        server = next(item for item in servers if (item.name == leads) == leader)
        common = {server.cluster_id(): "<cluster>"}
        for member in json.loads(server.fetch("/v2/members")[2])["members"]:
            if not member["name"]:
                continue  # removed, but this server has not applied that yet
            name = "leader" if member["name"] == leads else "follower"
            common[member["id"]] = f"<{name}>"
            common[member["name"]] = f"<{name}>"
            # /v2/machines sorts the URLs, regardless of which member has them.
            common.update(dict.fromkeys(member["peerURLs"], "<peer URL>"))
            common.update(dict.fromkeys(member["clientURLs"], "<client URL>"))
        instance.append(MemberSide(server.port, common))
        instance[-1].forgets = make is Implementation.ETCD
    return tuple(instance)


@pytest.fixture(scope="module")
def open_clusters(make_clusters) -> list[list[Server]]:
    """Clusters with the strict reconfiguration check disabled."""
    return make_clusters(**{"strict-reconfig-check": False, "join-as-voter": True})


@pytest.fixture(scope="module")
def leaders(open_clusters) -> Iterator[ServerPair]:
    yield from _pair(open_clusters, leader=True)


@pytest.fixture(scope="module")
def followers(open_clusters) -> Iterator[ServerPair]:
    yield from _pair(open_clusters, leader=False)


def _pair(clusters: list[list[Server]], *, leader: bool) -> Iterator[ServerPair]:
    shared = ServerPair(*sides(clusters, leader=leader))
    yield shared
    shared.close()


fresh_numbers = itertools.count(1)


def fresh_url() -> str:
    """Return an unused peer URL, which gives a new member a distinct ID."""
    return f"{NOWHERE[0]}?{next(fresh_numbers)}"


def member_lifecycle_steps(first: int) -> list[JsonStep | str]:
    """
    Return steps that add, update and remove a member.

    ``first`` is one more than the number of members added earlier.
    """
    new, other = f"/v2/members/<new-{first}>", f"/v2/members/<new-{first + 1}>"
    url, moved, second = fresh_url(), fresh_url(), fresh_url()
    return [
        "GET /v2/keys/",
        post(urls(url)),
        "GET /v2/keys/",
        "GET /v2/members",
        "GET /v2/members/leader",
        "GET /v2/machines",
        post(urls(url, fresh_url())),
        put(urls(moved), target=new),
        "GET /v2/keys/",
        "GET /v2/members",
        put(urls(moved), target=new),
        # the URL is free again, but alone it would repeat an ID
        post(urls(url, fresh_url())),
        put(urls(moved, fresh_url()), target=other),
        put(urls(second), target=other),
        "GET /v2/members",
        f"DELETE {other}",
        "GET /v2/keys/",
        f"DELETE {other}",
        put(urls(url), target=other),
        f"GET {new}",
        "PUT $/a value=1",
        f"DELETE {new}",
        f"DELETE {new}",
        f"DELETE {other}",
        put(urls(moved), target=new),
        "GET /v2/members",
        "GET /v2/machines",
        "GET /v2/keys/",
    ]


def with_pauses(steps: list[JsonStep | str]) -> list[JsonStep | str]:
    """Add a pause after each change, because etcd drops one that follows too soon."""
    slow: list[JsonStep | str] = []
    for step in steps:
        slow.append(step)
        if isinstance(step, JsonStep) or step.startswith("DELETE"):
            slow.append("pause 0.1")
    return slow


@pytest.mark.parametrize("who", ["leaders", "followers"])
def test_member_add_update_and_remove_match_etcd(who, request) -> None:
    pair = request.getfixturevalue(who)
    first = len(pair.oracle.added) + 1
    steps = member_lifecycle_steps(first)
    check(pair, row("a member is added, updated and removed", *with_pauses(steps)))
    for side in pair.sides:
        assert side.fetch("GET", "/v2/members").body.count(b'"name":""') == 0
    pair.close()


@pytest.mark.parametrize("who", ["leaders", "followers"])
def test_member_ids_are_never_reused(who, request) -> None:
    pair = request.getfixturevalue(who)
    url = fresh_url()
    for side in pair.sides:
        known = len(side.added)
        while True:
            # Run within one second, during which the same URLs give the same ID.
            time.sleep(1.02 - time.time() % 1)
            second = int(time.time())
            added = side.add(url)
            assert "204 No Content" in side.step(f"DELETE /v2/members/{added}").text
            again = side.step(post(urls(url))).text
            if int(time.time()) == second:
                break
            if "201 Created" in again:  # the machine was too slow for that
                side.step(f"DELETE /v2/members/{side.added[-1]}")
            del side.added[known:]
        assert "500 Internal Server Error" in again
        assert '{"message":"Internal Server Error"}' in again
        assert "410 Gone" in side.step(f"DELETE /v2/members/{added}").text
    pair.close()


changes = st.lists(
    st.tuples(
        st.sampled_from(["add", "add", "add taken", "move", "move to taken", "remove"]),
        st.integers(0, 5),
    ),
    min_size=1,
    max_size=12,
)


def steps_of(drawn: list[tuple[str, int]], before: int) -> list[JsonStep | str]:
    """
    Convert generated steps to requests, and remove all added members at the end.

    :param before: the number of members added earlier.
    """
    steps: list[JsonStep | str] = []
    there: dict[int, str] = {}
    added = before
    for what, which in drawn:
        target = f"/v2/members/<new-{before + 1 + which % max(1, added - before)}>"
        taken = [*there.values()][which % len(there)] if there else ""
        # With at most two unstarted members, the three running ones keep a quorum.
        if what == "add" and len(there) < 2:
            added += 1
            there[added] = fresh_url()
            steps.append(post(urls(there[added])))
        elif what == "add taken" and there:
            steps.append(post(urls(fresh_url(), taken)))
        elif added == before:
            continue
        elif what == "move":
            number = before + 1 + which % (added - before)
            url = fresh_url()
            if number in there:
                there[number] = url
            steps.append(put(urls(url), target=target))
        elif what == "move to taken" and there:
            steps.append(put(urls(taken, fresh_url()), target=target))
            number = before + 1 + which % (added - before)
            if there.get(number) == taken:
                there[number] = json.loads(steps[-1].body)["peerURLs"][1]
        elif what == "remove":
            there.pop(before + 1 + which % (added - before), None)
            steps.append(f"DELETE {target}")
        steps += ["GET /v2/members", "GET /v2/keys/"]
    for number in there:
        steps.append(f"DELETE /v2/members/<new-{number}>")
    return [*steps, "GET /v2/members", "GET /v2/keys/"]


@settings(
    max_examples=max(1, EXAMPLES // 4),
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(drawn=changes)
def test_random_membership_changes_match_etcd(drawn, leaders) -> None:
    assert len(leaders.oracle.added) == len(leaders.subject.added)
    steps = steps_of(drawn, len(leaders.oracle.added))
    leaders.align()
    difference = next(leaders.step_differences(steps), "")
    if difference:
        note("\n".join(map(str, steps)))
    assert not difference, difference


# -- changes rejected to protect the quorum --------------------------------------------


def test_membership_change_that_would_lose_the_quorum_is_rejected(
    make_clusters,
) -> None:
    clusters = make_clusters(**{"join-as-voter": True}, **STALL_TOLERANT)
    pair = ServerPair(*sides(clusters, leader=True))
    ids: list[dict[str, str]] = []
    leaders: list[Server] = []
    for servers, side in zip(clusters, pair.sides, strict=True):
        listed = json.loads(servers[0].fetch("/v2/members")[2])["members"]
        others = [item for item in servers if item.port != side.port]
        ids.append({item["name"]: item["id"] for item in listed})
        ids[-1]["dead"], ids[-1]["alive"] = (ids[-1][item.name] for item in others)
        leaders += [item for item in servers if item not in others]
        others[0].kill()
    until(lambda: all(map(_has_noticed_a_failure, leaders)))

    steps: list[tuple[JsonStep | str, int]] = [
        ("GET /v2/keys/", 200),
        (post(urls(fresh_url())), 500),
        ("DELETE /v2/members/{alive}", 500),
        ("GET /v2/keys/", 200),
        ("GET /v2/members", 200),
        ("DELETE /v2/members/{dead}", 204),
        ("GET /v2/keys/", 200),
        ("DELETE /v2/members/{dead}", 410),
        ("GET /v2/members", 200),
    ]
    for step, status in steps:
        seen = [
            side.step(_with_id(step, known)).text
            for side, known in zip(pair.sides, ids, strict=True)
        ]
        assert seen[0] == seen[1], step
        assert seen[1].startswith(f"HTTP/1.1 {status} "), step
    pair.close()


def _has_noticed_a_failure(leader: Server) -> bool:
    metrics = leader.fetch("/metrics")[2].decode()
    if leader.implementation is Implementation.KVD:
        return '\nkvd_unreachable_members{role="voter"} 1' in metrics
    return len(re.findall(r"(?m)^etcd_network_active_peers\S* 1$", metrics)) == 1


def _with_id(step: JsonStep | str, known: dict[str, str]) -> JsonStep | str:
    return step.format(**known) if isinstance(step, str) else step
