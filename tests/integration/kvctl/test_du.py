"""Finds out what fills the store of a real member, or of etcd."""

import json
import tracemalloc
from base64 import b64encode

import pytest

from kvd.cli.kvctl.apis.range_pages import PAGE_BYTES_MAX
from kvd.cli.kvctl.commands.export import v3 as export
from kvd.health.formatting import format_size
from tests.integration.conftest import require
from tests.support.polling import until
from tests.support.servers import (
    Implementation,
    call_v3,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)
from tests.unit.cli.kvctl.conftest import run_kvctl

MIB = 1 << 20


@pytest.fixture
def start(tmp_path):
    servers = []

    def start(implementation=Implementation.KVD, **options):
        servers.append(single_member(implementation, tmp_path, **options))
        start_all(servers)
        return servers[0]

    yield start
    kill_all(servers)


def kvctl(member, *words):
    return run_kvctl("--endpoints", member.url, "--total-timeout=60s", *words)


def du(member, *words):
    result = kvctl(member, "-o", "json", *words)
    assert result.status == 0, result.err
    document = json.loads(result.out)
    return {row["prefix"]: row for row in document["prefixes"]}, document["store"]


def put(member, value, *keys):
    encoded = b64encode(value).decode()
    puts = [{"key": b64encode(key.encode()).decode(), "value": encoded} for key in keys]
    call_v3(member, "kv/txn", success=[{"request_put": it} for it in puts])


def test_full_store_leads_to_its_keys_and_their_writer(start):
    member = start(**{"quota-backend-bytes": 4_000_000})
    for number in range(34):
        put(member, bytes(100_000), f"/reports/{number}")
    assert kvctl(member, "status").status == 5
    assert "kvctl du" in kvctl(member, "check").out
    for number in range(34, 50):
        result = kvctl(member, "put", f"/reports/{number}", "x" * 100_000)
        if result.status:
            break
    assert "kvctl du and kvctl top --sort written" in result.err
    until(lambda: "NOSPACE" in kvctl(member, "alarm", "list").out)
    rows, store = du(member, "du")
    assert rows["/reports/"]["keys"] == number
    assert rows[""]["size_bytes"] == pytest.approx(store["v3_live_bytes"], rel=0.01)
    top = kvctl(member, "top", "--once", "--interval=100ms", "--sort=written").out
    assert f" {format_size(number * 100_256)} " in top.partition("WRITTEN")[2]


def test_history_is_told_from_live_data(start):
    member = start()
    for _ in range(20):
        put(member, bytes(50_000), "/hot")
    rows, store = du(member, "du")
    assert (rows["/hot"]["writes"], rows["/hot"]["size_bytes"] // 1000) == (20, 50)
    assert store["v3_history_bytes"] == pytest.approx(19 * 50_000, rel=0.05)


@pytest.mark.parametrize("implementation", Implementation)
def test_both_apis_are_ranked(start, implementation):
    require(implementation is Implementation.KVD or not missing_tools("etcd"), "etcd")
    member = start(implementation, **{"enable-grpc-gateway": True})
    for api, command in (("2", "set"), ("3", "put")):
        for key, size in {"/a/1": 9000, "/a/2": 9000, "/a-b": 1, "/c/1": 1}.items():
            assert not kvctl(member, "--api", api, command, key, '"' * size).status
        rows, _ = du(member, "--api", api, "du")
        assert rows["/a/"]["size_bytes"] == pytest.approx(18_500, abs=200)
        assert "/c/1" not in du(member, "--api", api, "du", "/a/")[0]
    assert "Key not found" in kvctl(member, "--api", "2", "du", "/missing").err


def test_hints_lead_to_the_other_api_and_to_hidden_keys(start):
    member = start()
    assert not kvctl(member, "du").err
    for number in range(3):
        kvctl(member, "--api", "2", "set", f"/_hidden/{number}", "x" * 500_000)
    assert "kvctl --api 2 du" in kvctl(member, "du").err
    assert "hidden keys" in kvctl(member, "--api", "2", "du").err
    rows, store = du(member, "--api", "2", "du", "/_hidden")
    assert rows[""]["size_bytes"] == pytest.approx(store["v2_bytes"], rel=0.01)


@pytest.mark.parametrize("api", ["2", "3"])
def test_memory_is_bounded_if_large_values_follow_tiny_ones(start, api):
    member = start()
    put(member, b"", *(f"/a/{number}" for number in range(128)))
    command = {"2": "set", "3": "put"}[api]
    for number in range(40):
        kvctl(member, "--api", api, command, f"/b/{number}", "x" * MIB)
    tracemalloc.start()
    try:
        rows, _ = du(member, "--api", api, "du")
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert rows["/b/"]["size_bytes"] // MIB == 40
    assert peak < 3 * PAGE_BYTES_MAX


def test_member_without_a_quorum_is_read_with_a_warning(make_cluster):
    member, other = make_cluster(2)
    put(member, b"v", "/a")
    assert not kvctl(member, "du").err
    other.kill()
    member.wait_until_leaderless()
    result = run_kvctl("--endpoints", member.url, "du")
    assert ("/a" in result.out, "may be stale" in result.err) == (True, True)


def test_user_sees_only_the_prefixes_that_it_may_read(start):
    member = start(**{"bcrypt-cost": 4})
    put(member, b"v", "/own/a", "/other/a")
    for line in (
        "user add root:pw",
        "user grant-role root root",
        "user add ann:pw",
        "role add own",
        "role grant-permission own --prefix read /own/",
        "user grant-role ann own",
        "auth enable",
    ):
        assert not kvctl(member, *line.split()).status, line
    assert "permission denied" in kvctl(member, "--user=ann:pw", "du").err
    assert list(du(member, "--user=ann:pw", "du", "/own/")[0]) == ["", "/own/a"]


def test_export_says_what_to_do_if_its_revision_is_compacted(start, monkeypatch):
    member = start()
    put(member, b"v", "/a")

    def compact(*_):
        put(member, b"w", "/a")
        call_v3(member, "kv/compaction", revision=3)

    # This is the export's only step between choosing its revision and reading it.
    monkeypatch.setattr(export, "warn_about_unexported_keys", compact)
    assert "export smaller parts with --prefix" in kvctl(member, "export", "-").err
