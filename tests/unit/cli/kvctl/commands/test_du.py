"""Compares the prefixes that ``kvctl du`` reports with a plain count."""

import json
import random
import tracemalloc
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvd.cli.kvctl.commands.du.prefixes import SHARE_MIN, Usage, rank_prefixes
from kvd.cli.kvctl.commands.du.scans import scan_v3, split_v2_nodes
from kvd.cli.kvctl.errors import CommandError, InvalidResponse
from kvd.net.client_protocol import ErrorKind


@pytest.mark.parametrize("seed", range(100))
def test_each_row_counts_exactly_the_keys_of_its_prefix(seed):
    choose = random.Random(seed)
    parts = [b"/", b":", b"a", b"b", b"word", b"\xff", b"\0"]
    names = {
        b"".join(choose.choices(parts, k=choose.randint(1, 6)))
        for _ in range(choose.randint(1, 200))
    }
    keys = [Usage(name, choose.choice([1, 1, 1, 500])) for name in sorted(names)]

    def usage_of(prefix):
        sizes = [key.size_bytes for key in keys if key.prefix.startswith(prefix)]
        return Usage(prefix, sum(sizes), len(sizes))

    total, *rows = (row.usage for row in rank_prefixes(keys))
    assert total == usage_of(b"")
    assert len(set(rows)) == len(rows)
    assert all(row in keys or row == usage_of(row.prefix) for row in rows)
    assert {key for key in keys if key.is_heavy(total)} <= set(rows)
    for name in names:
        size = usage_of(name[: name.rfind(b"/") + 1]).size_bytes
        is_shown = size in {row.size_bytes for row in (total, *rows)}
        assert is_shown or size <= SHARE_MIN * total.size_bytes


def outline(*groups):
    """Rank 1,000 numbered keys for each pair of a prefix and a size."""
    keys = [
        Usage(b"%b%03d" % (it, n), size) for it, size in groups for n in range(1000)
    ]
    return [(row.depth, row.usage.prefix) for row in rank_prefixes(sorted(keys))]


def test_prefixes_are_nested_and_the_largest_comes_first_without_their_counters():
    assert outline((b"/app/a:", 1), (b"/app/b:", 9), (b"/z/", 20)) == [
        (0, b""),
        (1, b"/"),
        (2, b"/z/"),
        (2, b"/app/"),
        (3, b"/app/b:"),
        (3, b"/app/a:"),
    ]


def test_heavy_prefix_is_found_without_any_separator():
    assert outline((b"a", 1), (b"b", 99)) == [(0, b""), (1, b"b")]


def test_small_key_that_is_written_often_is_shown():
    keys = [Usage(b"k%03d" % n, 100, 1, 1) for n in range(500)]
    hot = Usage(b"status", 1, 1, 9000)
    assert hot in [row.usage for row in rank_prefixes([*keys, hot])]


def test_empty_store_has_only_a_total():
    assert rank_prefixes([]) == [(0, Usage(b"", 0, 0))]


def test_memory_is_bounded_although_every_key_is_long_and_heavy_when_it_is_read():
    keys = (Usage(b"%04d" % n + bytes(20_000), int(1.1**n)) for n in range(5000))
    tracemalloc.start()
    try:
        rank_prefixes(keys)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2 << 20


@pytest.mark.parametrize("chunk_bytes", [1, 7, 1000])
def test_v2_nodes_are_split_wherever_chunks_end_and_whatever_values_contain(
    chunk_bytes,
):
    nodes = [{"key": "/a", "value": '{"key":"/fake"}{'}, {"key": "/b", "value": "\\"}]
    document = {"action": "get", "node": {"dir": True, "nodes": nodes}}
    text = json.dumps(document, separators=(",", ":")).encode()
    chunks = (text[at : at + chunk_bytes] for at in range(0, len(text), chunk_bytes))
    assert [node[:4] for node in split_v2_nodes(chunks)] == [b'"/a"', b'"/b"']


def test_page_of_another_server_is_not_taken_for_an_empty_v2_store():
    with pytest.raises(InvalidResponse):
        list(split_v2_nodes([b"<html>"]))


@pytest.mark.parametrize(("is_kvd", "keys_max"), [(True, 5000), (False, 64)])
def test_pages_stay_small_unless_the_server_bounds_its_own_memory(is_kvd, keys_max):
    limits = []

    def call(_method, request, **_options):
        limits.append(request["limit"])
        return {"kvs": [{"key": "YQ=="}] * limits[-1], "more": len(limits) < 9}

    gateway = SimpleNamespace(call=call)
    list(scan_v3(gateway, b"", lambda *_: None, pytest.fail, is_kvd=is_kvd))
    assert max(limits) == keys_max


def test_keys_that_differ_only_after_the_cut_share_one_marked_row():
    long = b"/" + b"x" * 300
    _, *rows = rank_prefixes([Usage(long + b"1", 5), Usage(long + b"2", 5)])
    assert [row.usage for row in rows] == [Usage(long[:256] + b"...", 10, 2)]


def test_login_without_a_quorum_names_the_way_around_it():
    failure = CommandError("no leader", causes=[ErrorKind.NO_LEADER])
    gateway = SimpleNamespace(auth=("ann", "pw"), call=Mock(side_effect=failure))
    with pytest.raises(CommandError):
        list(scan_v3(gateway, b"", print, print, is_kvd=True))
    assert "client certificate" in failure.hint
