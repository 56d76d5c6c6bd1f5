"""Tests for recording and evicting key changes in the web UI's history."""

from __future__ import annotations

from random import Random

import pytest

from kvd.frontend.ui import change_history
from kvd.frontend.ui.change_rates import DIRECTORIES_MAX
from kvd.frontend.ui.changes import LONG_BYTES
from kvd.store.mvcc import messages as pb
from kvd.store.v2.commands import Op
from kvd.store.v2.events import Event
from tests.frontend.ui.history_helpers import NOW_MS, Stores


@pytest.fixture
def stores():
    return Stores()


def recorded_changes(memory, root="v2", **requested):
    """Return the (index, path) of each recorded change, newest first."""
    requested.setdefault("below", "/" if root == "v2" else "")
    return [
        (change[0], change[3])
        for step in memory.iter_newest_first(root, **requested)
        for change in step
    ]


def test_key_history_includes_old_and_new_values(stores):
    stores.set("/config/a", "1", expiration_ns=(NOW_MS + 30_001) * 1_000_000)
    stores.set("/config/b", "x")
    stores.set("/config/a", "2")
    stores.delete("/config/a")
    deleted, changed, created = stores.memory.recent_changes("v2", "/config/a")
    assert created == {
        "index": 1,
        "root": "v2",
        "time": NOW_MS + 1,
        "action": "set",
        "kind": "created",
        "path": "/config/a",
        "dir": False,
        "text": True,
        "new": "1",
        "new_size": 1,
        "ttl": 30,
    }
    assert (changed["kind"], changed["old"], changed["new"]) == ("set", "1", "2")
    assert (deleted["kind"], deleted["old"]) == ("deleted", "2")
    assert "new" not in deleted


def test_key_history_includes_deletion_of_a_parent_directory(stores):
    stores.set("/a/b/c", "1")
    stores.set("/a/b/d", "1")
    stores.delete("/a/b", recursive=True)
    stores.set("/a/b", "now a file")
    removed, created = stores.memory.recent_changes("v2", "/a/b/c")
    assert (removed["path"], removed["dir"], removed["action"]) == (
        "/a/b",
        True,
        "delete",
    )
    assert created["index"] == 1


def test_key_history_is_limited_to_the_newest_changes(stores):
    for value in range(300):
        stores.set("/a/b", str(value))
    changes = stores.memory.recent_changes("v2", "/a/b", limit=3)
    assert [change["new"] for change in changes] == ["299", "298", "297"]


def test_v3_history_is_separate_from_v2_history(stores):
    stores.put(b"a/b", b"1")
    stores.put(b"a/b", b"2")
    stores.apply_v3(delete_range=pb.DeleteRangeRequest(key=b"a/b"))
    received = [
        (change["index"], change["action"], change.get("old"), change.get("new"))
        for change in stores.memory.recent_changes("v3", "a/b")
    ]
    assert received == [
        (4, "delete", "2", None),
        (3, "put", "1", "2"),
        (2, "put", None, "1"),
    ]
    assert stores.memory.recent_changes("v2", "/a/b") == []


def test_binary_and_large_values_are_reported_by_size_only(stores):
    stores.set("/a", b"\xff\xfe")
    stores.set("/a", b"\0")
    stores.set("/a", "x" * LONG_BYTES)
    stores.put(b"a", b"x" * LONG_BYTES)
    long, control, binary = stores.memory.recent_changes("v2", "/a")
    assert (binary["text"], binary["new_size"], "new" in binary) == (False, 2, False)
    assert (control["text"], control["old_size"]) == (False, 2)
    assert (long["new_size"], "new" in long) == (LONG_BYTES, False)
    assert stores.memory.recent_changes("v3", "a")[0]["new_size"] == LONG_BYTES


def test_ttl_refresh_is_not_recorded_as_a_change(stores):
    stores.set("/a", "1")
    stores.apply_v2(Op.UPDATE, "/a", refresh=True)
    assert [
        recent_change["index"]
        for recent_change in stores.memory.recent_changes("v2", "/a")
    ] == [1]
    past = stores.memory.store_history("v2")
    assert past.index == 2
    assert past.rates.changes_by_second(NOW_MS // 1000) == [(NOW_MS // 1000, 1)]
    stores.apply_v2(Op.UPDATE, "/a", refresh=True)
    assert stores.memory.store_history("v2").index == 3


def test_changes_are_counted_per_directory_up_to_two_levels_deep(stores):
    for path in ("/queue/1", "/a/b/c/d", "/a/b/e", "/a/x", "/top", f"/{'x' * 5000}/a"):
        stores.set(path)
    counted = stores.memory.store_history("v2").rates.busiest_directories(
        NOW_MS // 1000
    )
    assert dict(counted) == {"/queue": 1, "/a/b": 2, "/a": 1, "/": 2}


def test_changes_are_counted_for_only_a_limited_number_of_directories(stores):
    for number in range(DIRECTORIES_MAX + 10):
        stores.set(f"/{number}/a")
    rates = stores.memory.store_history("v2").rates
    assert len(rates.busiest_directories(NOW_MS // 1000)) == DIRECTORIES_MAX


def test_changes_below_a_path_are_listed_newest_first(stores):
    for path in ("/a/1", "/b/1", "/top", "/a/b/2", "/ab/3", "/b/1"):
        stores.set(path)
    stores.apply_v2(Op.SET, "/dir", dir=True)
    memory = stores.memory
    assert [index for index, _ in recorded_changes(memory)] == [7, 6, 5, 4, 3, 2, 1]
    assert recorded_changes(memory, below="/a") == [(4, "/a/b/2"), (1, "/a/1")]
    assert recorded_changes(memory, below="/a/b") == [(4, "/a/b/2")]
    assert recorded_changes(memory, below="/top") == [(3, "/top")]
    assert recorded_changes(memory, below="/dir") == [(7, "/dir")]
    assert recorded_changes(memory, below="/none") == []
    assert [index for index, _ in recorded_changes(memory, before=5, after=2)] == [4, 3]


def test_v3_path_filter_matches_as_a_prefix_only_if_it_ends_with_a_slash(stores):
    for key in (b"a", b"a/b", b"a/b/c", b"/r/s", b"\xff/x"):
        stores.put(key)
    memory = stores.memory
    assert len(recorded_changes(memory, "v3")) == 5
    assert recorded_changes(memory, "v3", below="a") == [(2, "a")]
    assert recorded_changes(memory, "v3", below="a/") == [(4, "a/b/c"), (3, "a/b")]
    assert recorded_changes(memory, "v3", below="a/b") == [(3, "a/b")]
    assert recorded_changes(memory, "v3", below="/") == [(5, "/r/s")]
    assert recorded_changes(memory, "v3", below="\udcff/") == [(6, "\udcff/x")]


def test_changes_in_different_directories_are_merged_in_index_order(stores):
    for number in range(1000):
        stores.set(f"/{'abcdefg'[number * number % 7]}/{number}")
    assert [index for index, _ in recorded_changes(stores.memory)] == list(
        range(1000, 0, -1)
    )


def paths_of(random):
    names = ["a", "b", "ab", "\u00e9", "n" * 250]
    return "/".join(random.choices(names, k=random.randint(1, 4)))


def reference_query(changes, root, below, before, after):
    """Run a history query against a plain list, as a reference model."""
    prefix = below if root == "v3" else f"{below.rstrip('/')}/"
    is_key = root == "v3" and below and not below.endswith("/")
    return [
        (index, path)
        for index, path in reversed(changes)
        if after < index < before
        and (path == below or (not is_key and path.startswith(prefix)))
    ]


@pytest.mark.parametrize("seed", range(10))
def test_random_history_queries_match_a_reference_model(seed):
    random = Random(seed)
    stores = Stores()
    v2, v3 = [], []
    for _ in range(random.choice([10, 300, 1000])):
        path = paths_of(random)
        if isinstance(stores.set(f"/{path}"), Event):  # it may be a directory
            v2.append((stores.v2.index, f"/{path}"))
        stores.put(path.encode())
        v3.append((stores.v3.revision, path))
    for _ in range(100):
        below = paths_of(random)
        after, before = sorted(random.choices(range(len(v2) + 9), k=2))
        requested = {"before": before, "after": after}
        for root, changes, path in (
            ("v2", v2, random.choice(["/", f"/{below}"])),
            ("v3", v3, random.choice(["", below, f"{below}/"])),
        ):
            found = recorded_changes(stores.memory, root, below=path, **requested)
            assert found == reference_query(changes, root, path, before, after), path


def test_busy_directory_does_not_evict_the_history_of_quiet_ones():
    stores = Stores(bytes_max=100_000)
    stores.set("/config/a", "1")
    for number in range(5000):
        stores.set(f"/queue/{number}", "x" * 20)
        if not number % 1000:
            stores.set(f"/service/{number}", "x")
    memory = stores.memory
    queue = recorded_changes(memory, below="/queue")
    assert memory.used_bytes <= 100_000
    assert 150 < len(queue) < 300
    assert queue[0][1] == "/queue/4999"
    assert len(recorded_changes(memory, below="/service")) == 5
    assert recorded_changes(memory, below="/config") == [(1, "/config/a")]
    assert memory.complete_since_ms("v2", "/config/a") is None
    assert memory.complete_since_ms("v2", "/queue/1") > NOW_MS + 4500


def test_history_of_many_small_directories_stays_within_the_byte_limit():
    stores = Stores(bytes_max=100_000)
    for number in range(1000):
        stores.set(f"/{number}/a")
    memory = stores.memory
    found = recorded_changes(memory)
    assert 30 < len(found) < 130
    assert found[0][1] == "/999/a"
    assert memory.used_bytes <= 200_000  # the limit can be exceeded briefly
    assert memory.complete_since_ms("v2", "/1/a") is not None


def test_reading_the_change_history_does_not_affect_what_it_records():
    def run(take):
        stores = Stores(bytes_max=50_000)
        for number in range(500):
            stores.set(f"/{'ab'[number % 2]}/{number}", "x" * (number % 90))
            stores.put(b"c/%d" % number)
            if not number % 50:
                everything = pb.DeleteRangeRequest(key=b"c", range_end=b"d")
                stores.apply_v3(delete_range=everything)
            if number % 7 < take:
                stores.memory.store_history("v2")
        return recorded_changes(stores.memory), recorded_changes(stores.memory, "v3")

    assert run(0) == run(5)


def test_change_history_estimates_the_time_of_any_store_index(stores):
    stores.set("/a")
    stores.time_ms += 3_600_000
    stores.set("/a")
    stores.set("/a")
    times = stores.memory.store_history("v2").times
    assert times.time_of_index(0) is None
    assert times.time_of_index(1) == times.oldest_time_ms == NOW_MS + 1
    assert times.time_of_index(3) == NOW_MS + 3_600_002
    assert stores.memory.store_history("v3").times.time_of_index(3) is None


def test_key_history_reports_when_the_key_last_changed(stores):
    for path in ("/a/b", "/a/c"):
        stores.set(path)
    memory = stores.memory
    past = memory.describe_key_history("v2", "/a/b", 1)
    assert past["changed"] == {"time": NOW_MS + 1, "action": "set"}
    assert [change["index"] for change in past["changes"]] == [1]
    assert past["changes_since"] is None
    # After a refresh or an eviction, only the approximate time is known.
    assert memory.describe_key_history("v2", "/a/b", 2)["changed"] == {
        "time": NOW_MS + 1
    }
    assert memory.describe_key_history("v2", "/a", 0)["changed"] == {}
    assert memory.describe_key_history("v3", "a", 7)["changed"] == {"before": None}


def test_changes_skipped_by_restoring_a_snapshot_are_counted_as_missed():
    stores, leader = Stores(), Stores()
    for item in (stores, leader):
        item.set("/a/1")
        item.put(b"a")
    for number in range(1100):
        leader.set(f"/b/{number}")
        leader.put(b"b/%d" % number)
    stores.restore_from(leader)
    memory = stores.memory
    assert memory.store_history("v2").missed == memory.store_history("v3").missed == 100
    assert recorded_changes(memory)[-2:] == [(102, "/b/100"), (1, "/a/1")]
    assert memory.complete_since_ms("v2", "/a/1") == leader.time_ms - 1999
    assert memory.recent_changes("v3", "b/1099")[0]["time"] is None


def test_history_after_a_restore_starts_at_the_snapshots_oldest_v2_event():
    stores, before = Stores(), Stores()
    for number in range(1100):
        before.set(f"/a/{number}")
    stores.restore_from(before)
    assert stores.memory.complete_since_ms("v2", "/b") == before.time_ms - 999


def test_changes_beyond_the_per_revision_limit_are_counted_as_missed(
    stores, monkeypatch
):
    for key in (b"a", b"b", b"c"):
        stores.put(key)
    monkeypatch.setattr("kvd.store.mvcc.transaction.OBSERVED_CHANGES_MAX", 2)
    stores.apply_v3(delete_range=pb.DeleteRangeRequest(key=b"a", range_end=b"z"))
    past = stores.memory.store_history("v3")
    assert (past.index, past.missed) == (5, 1)


def test_large_revisions_are_recorded_over_several_reactor_iterations(stores):
    for directory in b"abcde":
        for number in range(900):
            stores.put(b"%c/%d" % (directory, number))
    memory = stores.memory
    memory.store_history("v3")
    for directory in b"abcde":
        prefix = pb.DeleteRangeRequest(
            key=b"%c" % directory, range_end=b"%c" % (directory + 1)
        )
        stores.apply_v3(delete_range=prefix)
    memory._record_pending_changes()
    assert len(memory.feed) == 2


def test_change_listener_is_notified_in_batches_every_100_ms(stores, monkeypatch):
    received = []
    memory = stores.memory
    memory.start()
    stores.set("/unheard")
    stores.clock.advance(0.1)
    memory.set_listener(lambda root, changes, _: received.append((root, len(changes))))
    stores.clock.advance(0.1)
    assert received == []
    monkeypatch.setattr(change_history, "DRAIN_CHANGES_MAX", 2)
    for _ in range(3):
        stores.set("/a")
    stores.put(b"a")
    stores.clock.advance(0.1)
    assert received == [("v2", 3), ("v3", 1)]
    memory.stop()
    memory.stop()
    assert not stores.clock.getDelayedCalls()


def test_listener_error_is_logged_and_changes_are_still_recorded(
    stores, logged_failures
):
    memory = stores.memory
    memory.start()
    memory.set_listener(lambda *_: 1 / 0)
    for _ in range(2):
        stores.set("/a")
        stores.clock.advance(0.1)
        assert not memory.feed
        assert logged_failures.pop().type is ZeroDivisionError
    memory.stop()
