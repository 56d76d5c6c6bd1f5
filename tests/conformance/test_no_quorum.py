"""Compares three-member clusters with etcd, including after the loss of quorum."""

import concurrent.futures
import hashlib
import json
import time

import pytest

from tests.conformance.conftest import STEADY, SUBJECT
from tests.conformance.rows import JsonStep, Step
from tests.conformance.side_by_side import ComparedServer
from tests.support.polling import until
from tests.support.servers import ELECTION_MS, STALL_TOLERANT, Implementation, Server

pytestmark = pytest.mark.oracle

TIMEOUT_SECONDS = 5.0 + 2 * ELECTION_MS / 1000
SERVED_WITHOUT_QUORUM = (
    "GET /v2/keys/a?quorum=false",
    "GET /v2/keys/no?quorum=false",
    "HEAD /v2/keys/a?quorum=false",
    "GET /v2/keys?recursive=true&sorted=true&quorum=false",
    "GET /v2/keys/a?wait=true&waitIndex=8",
    "w> GET /v2/keys/a?wait=true",
    "GET /v2/members",
    "GET /v2/members/leader",
    "GET /v2/stats/leader",
    "GET /version",
    "GET /health",
    "PUT /v2/keys/a?ttl=x value=1",
    "OPTIONS /v2/keys/a",
    "GET /nowhere",
)
BLOCKED = (
    "PUT /v2/keys/a value=2",
    "PUT /v2/keys/a?prevValue=1 value=2",
    "POST /v2/keys/q value=2",
    "DELETE /v2/keys/no",
    "GET /v2/keys/a?quorum=true",
    "GET /v2/keys/no?quorum=true",
)

# Without a quorum, a member cannot know whether this ID exists. etcd waits for a
# leader, whereas kvd immediately responds that the request had no effect.
NEW_URL = b'{"peerURLs":["http://127.0.0.1:9"]}'
CHANGES = (
    JsonStep("POST", "/v2/members", NEW_URL),
    JsonStep("PUT", "/v2/members/1", NEW_URL),
    "DELETE /v2/members/1",
)


@pytest.fixture(scope="module")
def clusters(make_clusters) -> list[list[Server]]:
    return make_clusters(**STEADY)


@pytest.fixture(scope="module")
def failing(make_clusters) -> list[list[Server]]:
    """Clusters with a shorter election timeout, for tests that kill members."""
    return make_clusters(**STALL_TOLERANT)


def _names(servers: list[Server]) -> dict[str, str]:
    """Map cluster-specific strings, such as IDs and URLs, to shared placeholders."""
    names = {servers[0].cluster_id(): "<cluster>"}
    for member in json.loads(servers[0].fetch("/v2/members")[2])["members"]:
        names[member["id"]] = f"<id of {member['name']}>"
        for url in member["peerURLs"] + member["clientURLs"]:
            names[url] = f"<a URL of {member['name']}>"
    return names


def test_bootstrapping_three_members_leaves_the_v2_index_at_seven_like_etcd(
    clusters,
) -> None:
    for servers in clusters:
        assert [server.etcd_index() for server in servers] == [7, 7, 7]


def test_member_and_cluster_ids_are_derived_from_peer_urls_and_the_cluster_token(
    clusters,
) -> None:
    for servers in clusters:
        members = json.loads(servers[0].fetch("/v2/members")[2])["members"]
        for member in members:
            digest = hashlib.sha1(f"{member['peerURLs'][0]}etcd-cluster".encode())
            assert member["id"] == f"{int(digest.hexdigest()[:16], 16):x}"
        ids = [int(member["id"], 16) for member in members]
        assert ids == sorted(ids)
        packed = b"".join(item.to_bytes(8, "big") for item in ids)
        expected = hashlib.sha1(packed).hexdigest()[:16]
        assert servers[0].cluster_id() == f"{int(expected, 16):x}"


def test_all_members_return_the_same_member_list_leader_and_client_urls(
    clusters,
) -> None:
    for servers in clusters:
        for path in ("/v2/members", "/v2/members/leader", "/v2/machines"):
            bodies = {server.fetch(path)[2] for server in servers}
            assert len(bodies) == 1
        assert bodies == {", ".join(sorted(item.url for item in servers)).encode()}


def test_only_the_leader_reports_follower_statistics(clusters) -> None:
    shapes = []
    for servers in clusters:
        leader = servers[0].leader_name()
        for server in sorted(servers, key=lambda item: item.name != leader):
            status, _, body = server.fetch("/v2/stats/leader")
            shapes.append((status, _shape(json.loads(body))))
    half = len(shapes) // 2
    assert shapes[:half] == shapes[half:]
    assert shapes[0][0] == 200
    assert shapes[1][0] == 403


# Requests to a follower that increase every store counter, including unusual ones.
AT_A_FOLLOWER = (
    ("PUT", "/v2/keys/s", "value=1"),
    ("PUT", "/v2/keys/s/x", "value=1"),
    ("PUT", "/v2/keys/s/x?prevExist=false", "value=1"),
    ("POST", "/v2/keys/q", "value=1"),
    ("PUT", "/v2/keys/s?prevValue=1", "value=2"),
    ("PUT", "/v2/keys/s?prevValue=1", "value=2"),
    ("PUT", "/v2/keys?prevIndex=1", "value=1"),
    ("PUT", "/v2/keys/q?prevExist=true", "value=1"),
    ("PUT", "/v2/keys/no?prevExist=true", "value=1"),
    ("DELETE", "/v2/keys", None),
    ("DELETE", "/v2/keys/no", None),
    ("DELETE", "/v2/keys/q?prevIndex=1", None),
    ("DELETE", "/v2/keys/no?prevIndex=1", None),
    ("PUT", "/v2/keys/s", "value=1&ttl=1"),
    ("GET", "/v2/keys/q", None),
    ("HEAD", "/v2/keys/no", None),
    ("GET", "/v2/keys/s?wait=true&waitIndex=x", None),
)


def test_statistics_count_writes_on_all_members_and_reads_only_on_the_serving_one(
    clusters,
) -> None:
    rises = []
    for servers in clusters:
        leader = servers[0].leader_name()
        pending, *others = sorted(servers, key=lambda item: item.name == leader)
        members = (pending, *others)
        before = [_store_counters(member) for member in members]
        for method, path, form in AT_A_FOLLOWER:
            assert pending.fetch(path, method, form)[0]
        until(
            lambda: all(
                _store_counters(item)["expireCount"] == was["expireCount"] + 1
                for item, was in zip(members, before, strict=True)
            )
        )
        rises.append(
            [
                {
                    name: value - was[name]
                    for name, value in _store_counters(item).items()
                }
                for item, was in zip(members, before, strict=True)
            ]
        )
    assert rises[0] == rises[1]
    queried_rise, *other_rises = rises[1]
    local = {"getsSuccess": 1, "getsFail": 17}
    assert {name: queried_rise[name] for name in local} == local
    for rise in other_rises:
        assert rise == {**queried_rise, **dict.fromkeys(local, 0)}
    assert all(value for name, value in queried_rise.items() if name != "watchers")


def test_watcher_statistics_count_only_the_watchers_of_the_queried_member(
    clusters,
) -> None:
    for servers in clusters:
        pending, *others = servers
        side = ComparedServer(pending.port)
        before = [_store_counters(server)["watchers"] for server in servers]
        assert "200 OK" in side.step("w> GET /v2/keys/w?wait=true").text
        assert _store_counters(pending)["watchers"] == before[0] + 1
        assert [_store_counters(other)["watchers"] for other in others] == before[1:]
        side.close()
        until(lambda: _store_counters(pending)["watchers"] == before[0])


def test_self_stats_of_leader_and_followers_match_etcd(clusters) -> None:
    reported = []
    for servers in clusters:
        names = _names(servers)
        leader = servers[0].leader_name()
        for _ in range(3):
            servers[0].fetch("/v2/keys/traffic", "PUT", "value=1")
        for server in sorted(servers, key=lambda item: item.name != leader):
            about = json.loads(server.fetch("/v2/stats/self")[2])
            assert list(about["leaderInfo"]) == ["leader", "uptime", "startTime"]
            reported.append(
                (
                    about["state"],
                    names[about["leaderInfo"]["leader"]] == f"<id of {leader}>",
                    about["recvAppendRequestCnt"] > 0,
                    about["sendAppendRequestCnt"] > 0,
                    list(about),
                )
            )
    half = len(reported) // 2
    assert reported[:half] == reported[half:]
    assert [item[0] for item in reported[half:]] == [
        "StateLeader",
        "StateFollower",
        "StateFollower",
    ]


def _store_counters(server: Server) -> dict[str, int]:
    counted: dict[str, int] = json.loads(server.fetch("/v2/stats/store")[2])
    return counted


def _shape(notified: dict) -> object:
    if "followers" not in notified:
        return notified
    return sorted(
        (
            [(name, sorted(value)) for name, value in follower.items()]
            for follower in notified["followers"].values()
        ),
        key=str,
    )


def test_member_without_quorum_responds_like_etcd(failing) -> None:
    last = []
    for servers in failing:
        leader = servers[0].leader_name()
        assert servers[0].fetch("/v2/keys/a", "PUT", "value=1")[0] == 201
        last.append(next(at for at, item in enumerate(servers) if item.name == leader))
    names = [_names(servers) for servers in failing]
    for servers, survivor in zip(failing, last, strict=True):
        for at, server in enumerate(servers):
            if at != survivor:
                server.kill()
    for servers, survivor in zip(failing, last, strict=True):
        servers[survivor].wait_until_leaderless()

    def side(which: int) -> ComparedServer:
        return ComparedServer(failing[which][last[which]].port, names[which])

    # Send the blocking requests concurrently, so that their timeouts overlap.
    with concurrent.futures.ThreadPoolExecutor(20) as pool:
        waiting = [
            [pool.submit(_timed_step, side(which), step) for which in (0, 1)]
            for step in BLOCKED
        ]
        changing = [
            [pool.submit(_timed_step, side(which), step) for which in (0, 1)]
            for step in CHANGES
        ]
        by_default = [
            pool.submit(_timed_step, side(which), "GET /v2/keys/a") for which in (0, 1)
        ]
        for which in (0, 1):
            _check_statistics_without_a_leader(failing[which][last[which]])
        for step in SERVED_WITHOUT_QUORUM:
            oracle, subject = (_timed_step(side(which), step) for which in (0, 1))
            assert _normalize_listing(oracle[0]) == _normalize_listing(subject[0]), step
        for step, (first, second) in zip(BLOCKED, waiting, strict=True):
            oracle, subject = first.result(), second.result()
            assert "500 Internal Server Error" in oracle[0]
            assert oracle[0] == subject[0], step
            assert min(oracle[1], subject[1]) > TIMEOUT_SECONDS - 0.7, step
        for step, (first, second) in zip(CHANGES, changing, strict=True):
            oracle, subject = first.result(), second.result()
            assert "500 Internal Server Error" in oracle[0]
            assert oracle[0] == subject[0], step
            if SUBJECT is Implementation.KVD:
                assert subject[1] < TIMEOUT_SECONDS - 0.7, step
        _check_default_read(*(future.result()[0] for future in by_default))


def _check_default_read(oracle: str, subject: str) -> None:
    """Unlike etcd, kvd serves a read that may be stale only if it says so."""
    assert "200 OK" in oracle
    if SUBJECT is Implementation.KVD:
        assert "500 Internal Server Error" in subject
        assert "quorum=false" in subject


def _check_statistics_without_a_leader(server: Server) -> None:
    """
    Without a quorum, etcd still claims to lead, whereas kvd reports its real state.
    """
    about = json.loads(server.fetch("/v2/stats/self")[2])
    if server.implementation is Implementation.KVD:
        assert about["state"] == "StateFollower"
        assert about["leaderInfo"]["leader"] == ""
        assert about["leaderInfo"]["uptime"] == "0s"
    else:
        assert about["state"] == "StateLeader"
        assert about["leaderInfo"]["leader"] == about["id"]
    status = json.loads(server.fetch("/debug/vars")[2])["raft.status"]
    assert (status["lead"], status["progress"]) == ("0", {})
    assert status["raftState"] != "StateLeader"
    assert server.fetch("/metrics")[2].count(b"\netcd_server_has_leader 0") == 1


def _timed_step(side: ComparedServer, step: Step) -> tuple[str, float]:
    started = time.monotonic()
    text = side.step(step).text
    side.close()
    return text, time.monotonic() - started


def _normalize_listing(text: str) -> str:
    """Sort listed members by name, and drop the health reason, which etcd 3.4 lacks."""
    reason = ',"reason":"RAFT NO LEADER"'
    if reason in text:
        return text.replace(reason, "").replace("Length: 45", "Length: 19")
    if '"members":[' not in text:
        return text
    head, _, body = text.partition('{"members":')
    listed = json.loads('{"members":' + body)
    return head + str(sorted(listed["members"], key=lambda item: item["name"]))


def test_cluster_serves_requests_again_once_a_restarted_member_restores_quorum(
    failing,
) -> None:
    # This depends on the previous test, and restarts one of the two killed members.
    responses = []
    for servers in failing:
        down = next(server for server in servers if not server.running)
        down.start()
        down.wait_ready(index=1)
        responses.append(down.fetch("/v2/keys/back", "PUT", "value=1")[0])
        responses.append(down.fetch("/v2/keys/back?quorum=true")[0])
    assert responses == [201, 200] * 2
