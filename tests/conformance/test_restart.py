"""Compares a member's initial index, restarts and exact statistics with etcd."""

import json
import time

import pytest

from tests.conformance.side_by_side import ComparedServer, ServerPair
from tests.support.servers import Server

pytestmark = [pytest.mark.oracle, pytest.mark.slow]

# Startup polls for the first index, so gets are counted only from here on.
COUNTED = (
    ("GET /v2/keys",),
    ("PUT /v2/keys/a value=1", "POST /v2/keys/q value=1"),
    ("GET /v2/keys?recursive=true&sorted=true", "GET /v2/keys/_etcd"),
    ("GET /v2/keys/a?wait=true&waitIndex=4",),
    ("PUT /v2/keys/a?prevValue=x value=2",),
    ("w> GET /v2/keys/a?wait=true",),
    ("v> GET /v2/keys?wait=true&recursive=true&stream=true",),
    ("PUT /v2/keys/a value=2", "w<", "w< end", "v<"),
    ("DELETE /v2/keys/a", "v<"),
)
# Quorum reads are omitted. In etcd they go through the Raft log and are counted again
# on replay, but in kvd they do not.
BEFORE = (
    "PUT /v2/keys/a value=1",
    "PUT /v2/keys/a value=2",
    "PUT /v2/keys/a?prevValue=x value=2",
    "PUT /v2/keys/d/e?prevExist=false value=1",
    "PUT /v2/keys/d/_h value=1",
    "POST /v2/keys/q value=1",
    "PUT /v2/keys/a/b value=1",
    "PUT /v2/keys/long value=%3C%26%3E&ttl=1000",
    "PUT /v2/keys/dir dir=true&ttl=1000",
    "PUT /v2/keys/dir/f value=1",
    "PUT /v2/keys/a refresh=true&ttl=500",
    "PUT /v2/keys/gone value=1",
    "DELETE /v2/keys/gone",
    "DELETE /v2/keys/gone",
    "PUT /v2/keys/short value=1&ttl=1",
)
AFTER = (
    "GET /v2/keys?recursive=true&sorted=true",
    "GET /v2/keys/d?recursive=true&sorted=true",
    "GET /v2/keys/a?wait=true&waitIndex=1",
    "GET /v2/keys/a?wait=true&waitIndex=5",
    "GET /v2/keys?wait=true&recursive=true&waitIndex=6",
    "GET /v2/keys/gone?wait=true&waitIndex=14",
    "POST /v2/keys/q value=2",
    "PUT /v2/keys/b value=1",
    "GET /v2/members",
    "GET /version",
)


def pair_of(servers: list[Server]) -> ServerPair:
    return ServerPair(*(ComparedServer(server.port) for server in servers))


def assert_same(pair: ServerPair, *steps: str) -> None:
    try:
        difference = next(pair.step_differences(steps), "")
    finally:
        pair.close()
    assert not difference, difference


def restart(servers: list[Server], *, index: int, kill: bool = False) -> None:
    for server in servers:
        if kill:
            server.kill()
        else:
            server.stop()
    time.sleep(0.3)
    for server in servers:
        server.start()
    for server in servers:
        server.wait_ready(index)


def test_fresh_member_starts_at_v2_index_three_with_the_same_statistics_as_etcd(
    fresh_servers,
) -> None:
    servers = fresh_servers()
    assert [server.etcd_index() for server in servers] == [3, 3]
    pair = pair_of(servers)
    before = [_statistics(side) for side in pair.sides]
    assert _without_gets(before[0]) == _without_gets(before[1])
    try:
        for steps in COUNTED:
            assert next(pair.step_differences(steps), "") == ""
            rises = [
                {name: value - was[name] for name, value in _statistics(side).items()}
                for side, was in zip(pair.sides, before, strict=True)
            ]
            assert rises[0] == rises[1], steps
    finally:
        pair.close()


@pytest.mark.parametrize("kill", [False, True], ids=["stopped", "killed"])
def test_restart_keeps_all_data_and_advances_the_v2_index_by_one(
    fresh_servers, kill
) -> None:
    servers = fresh_servers()
    pair = pair_of(servers)
    assert_same(pair, *BEFORE, "until gone /v2/keys/short")
    before = [side.etcd_index() for side in pair.sides]
    assert before[0] == before[1]
    pair.close()
    for number in (1, 2):
        restart(servers, index=before[0] + number, kill=kill)
        assert [server.etcd_index() for server in servers] == [before[0] + number] * 2
    counters = [_without_gets(_statistics(side)) for side in pair.sides]
    assert counters[0] == counters[1]
    assert_same(pair, *AFTER)


def test_restart_from_a_snapshot_keeps_all_data(fresh_servers) -> None:
    servers = fresh_servers(**{"snapshot-count": 20})
    pair = pair_of(servers)
    many = (f"PUT /v2/keys/many/{number % 7} value={number}" for number in range(60))
    # The last step sets a TTL, which must not expire while the other steps run.
    assert_same(pair, *BEFORE[:-1], *many, BEFORE[-1], "until gone /v2/keys/short")
    before = pair.oracle.etcd_index()
    pair.close()
    time.sleep(0.5)  # the snapshot is written in the background
    restart(servers, index=before + 1)
    counters = [_without_gets(_statistics(side)) for side in pair.sides]
    assert counters[0] == counters[1]
    assert_same(pair, *AFTER)


def test_key_whose_ttl_elapsed_during_downtime_expires_after_restart(
    fresh_servers,
) -> None:
    servers = fresh_servers()
    pair = pair_of(servers)
    assert_same(pair, "PUT /v2/keys/b value=1&ttl=100", "PUT /v2/keys/a value=1&ttl=3")
    for server in servers:
        server.kill()
    time.sleep(4)
    restart(servers, index=6)
    assert_same(pair, "until gone /v2/keys/a", "GET /v2/keys/b")
    event = [side.step("GET /v2/keys/a?wait=true&waitIndex=6") for side in pair.sides]
    pair.close()
    assert event[0].text == event[1].text
    for seen in event:
        # The servers start at different speeds, but the key is overdue on both.
        assert seen.numbers[1] <= -1.0


def _statistics(side: ComparedServer) -> dict[str, int]:
    """Return the store's statistics in etcd's order, including the watchers."""
    return json.loads(side.fetch("GET", "/v2/stats/store").body)


def _without_gets(counters: dict[str, int]) -> list[tuple[str, int]]:
    """Return the counters that a restart restores by replaying the Raft log."""
    return [item for item in counters.items() if not item[0].startswith("gets")]
