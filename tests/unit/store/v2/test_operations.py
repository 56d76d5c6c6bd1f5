"""The operations of the v2 keys API, with one rule per test."""

from operator import attrgetter

import pytest

from kvd.errors import RequestError
from kvd.store.membership.feature_level import V2_DIRECTORY_UPDATES
from kvd.store.state_machine import run_to_completion
from kvd.store.v2.commands import Op
from kvd.store.v2.events import Event, NodeView
from kvd.store.v2.machine import V2
from kvd.store.v2.stats import SHOWN
from kvd.store.v2.store import STEP_NODES
from kvd.store.v2.tree import has_value
from tests.unit.store.v2.conftest import materialize
from tests.unit.store.v2.states import state_of

FAR = 2_000_000_000_000_000_000


def error_fields(value: object) -> tuple[int, str, int]:
    assert isinstance(value, RequestError), value
    return value.code, value.cause, value.index


def node(
    key,
    value,
    modified,
    created,
    *,
    dir=False,
    expiration=None,
    nodes=None,
):
    data = None if value is None else value.encode()
    return NodeView(key, data, dir, expiration, nodes, modified, created)


# -- get --


def test_root_of_a_new_store_is_an_empty_directory_with_zero_indexes(subject):
    event = subject.get("/")
    assert event == Event("get", node("", None, 0, 0, dir=True), None, 0, False)


def test_key_not_found_error_names_the_first_missing_path_segment(subject):
    subject.set("/a/b", "1")
    with pytest.raises(RequestError) as rejection:
        subject.get("/a/no/way/out")
    assert error_fields(rejection.value) == (100, "/a/no", 1)


def test_looking_up_a_node_directly_is_not_counted_as_a_get_in_the_statistics(subject):
    subject.set("/a", "1")
    before = list(subject.v2.stats.values())
    assert has_value(subject.v2.find("/a"), b"1")
    assert list(subject.v2.stats.values()) == before


def test_get_of_a_path_below_a_file_fails_with_not_a_directory(subject):
    subject.set("/a/b", "1")
    with pytest.raises(RequestError) as rejection:
        subject.get("/a/b/c/d")
    assert error_fields(rejection.value) == (104, "/a/b", 1)


def test_directory_listing_omits_grandchildren_unless_it_is_recursive(subject):
    subject.set("/d/sub/x", "1")
    subject.set("/d/a", "2")
    flat = subject.get("/d").node
    assert flat.nodes == (
        node("/d/a", "2", 2, 2),
        node("/d/sub", None, 1, 1, dir=True),
    )
    deep = subject.get("/d", recursive=True).node
    assert deep.nodes[1].nodes == (node("/d/sub/x", "1", 1, 1),)


def test_directory_that_is_empty_or_has_only_hidden_keys_lists_no_children(subject):
    subject.set("/d/_hidden", "1")
    assert subject.get("/d", recursive=True).node.nodes is None
    assert subject.get("/d/_hidden").node.value == "1"


def test_sorted_listing_uses_byte_order_even_for_invalid_utf_8(subject):
    names = ["/\udc80", "/é", "/b", "/a", "/B"]  # 0x80 sorts before 0xc3 0xa9
    for name in names:
        subject.set(name)
    assert [n.key for n in subject.get("/").node.nodes] == [
        "/B",
        "/a",
        "/b",
        "/\udc80",
        "/é",
    ]


def test_unsorted_listing_has_the_same_nodes_as_a_sorted_one(subject):
    for name in "dcba":
        subject.set(f"/x/{name}")
    unsorted = subject.get("/x", ordered=False).node.nodes
    assert sorted(unsorted, key=attrgetter("key")) == list(subject.get("/x").node.nodes)


@pytest.mark.parametrize("ordered", [True, False])
def test_large_directory_is_listed_incrementally(subject, ordered):
    names = [f"{number:04}" for number in range(0, 4 * STEP_NODES, 2)]
    for name in names:
        subject.set(f"/d/{name}")
        subject.set(f"/d/_{name}")
    found = list(subject.v2.get("/d", recursive=False, sorted=ordered).node.nodes)
    shown = [node.key for node in found if node is not None]
    assert (shown if ordered else sorted(shown)) == [f"/d/{name}" for name in names]
    # A None follows each batch of hidden keys, and separates the steps of the sort.
    assert found.count(None) == (2 + 3 if ordered else 2)


def test_directory_listing_in_progress_is_unaffected_by_later_writes(subject):
    for name in "abc":
        subject.set(f"/d/x/{name}", "1")
    before = subject.get("/", recursive=True)
    event = subject.v2.get("/", recursive=True, sorted=True)
    subject.v2.freeze()
    subject.set("/d/x/a", "2")
    subject.set("/d/x/d")
    subject.delete("/d/x/b")
    assert materialize(event.node) == before.node
    subject.delete("/d", recursive=True)
    assert subject.get("/", recursive=True).node.nodes is None


# -- set --


def test_set_creates_missing_parent_directories_at_the_same_index_as_the_key(
    subject,
):
    event = subject.set("/a/b/c", "1")
    assert event.node == node("/a/b/c", "1", 1, 1)
    assert event.prev is None
    assert subject.v2.index == 1
    assert subject.get("/a").node.modified_index == 1
    assert subject.get("/a").node.created_index == 1


def test_set_on_an_existing_key_resets_its_created_index_and_clears_its_ttl(subject):
    subject.set("/k", "1", expiration_ns=FAR)
    event = subject.set("/k", "2")
    assert event.node == node("/k", "2", 2, 2)
    assert event.prev == node("/k", "1", 1, 1, expiration=FAR)
    assert subject.sync(FAR) == ()


def test_set_on_a_directory_is_rejected(subject):
    subject.set("/d", dir=True)
    assert error_fields(subject.set("/d", "1")) == (102, "/d", 1)
    assert error_fields(subject.set("/d", dir=True)) == (102, "/d", 1)


def test_set_with_the_dir_flag_replaces_a_file_with_a_directory(subject):
    subject.set("/k", "1")
    event = subject.set("/k", "ignored", dir=True)
    assert event.node == node("/k", None, 2, 2, dir=True)
    assert event.prev == node("/k", "1", 1, 1)
    assert subject.get("/k").node.dir


def test_set_under_a_file_or_on_the_root_is_rejected(subject):
    subject.set("/f", "1")
    assert error_fields(subject.set("/f/x/y", "1")) == (104, "/f", 1)
    assert error_fields(subject.set("/", "1")) == (107, "/", 1)


# -- create and POST --


def test_create_rejects_any_existing_path(subject):
    subject.create("/d/f", "1")
    assert error_fields(subject.create("/d/f", "2")) == (105, "/d/f", 1)
    assert error_fields(subject.create("/d", "2")) == (105, "/d", 1)
    assert error_fields(subject.create("/d/f/x", "2")) == (104, "/d/f", 1)
    assert error_fields(subject.create("/", "2")) == (107, "/", 1)


def test_create_makes_files_and_directories(subject):
    assert subject.create("/f", "1").node == node("/f", "1", 1, 1)
    assert subject.create("/d", "x", dir=True).node == node("/d", None, 2, 2, dir=True)


def test_in_order_key_is_named_after_the_index_of_its_creation(subject):
    subject.set("/k")
    assert subject.post("/q", "1").node.key == "/q/00000000000000000002"
    assert subject.post("/", "1").node.key == "/00000000000000000003"
    assert subject.post("/q", dir=True).node.dir
    assert error_fields(subject.post("/k", "1")) == (104, "/k", 4)


def test_in_order_key_that_already_exists_is_rejected(subject):
    subject.set("/q/00000000000000000002")
    taken = error_fields(subject.post("/q"))
    assert taken == (105, "/q/00000000000000000002", 1)


# -- update --


def test_update_keeps_the_created_index_and_clears_an_omitted_ttl(subject):
    subject.set("/k", "1", expiration_ns=FAR)
    event = subject.update("/k", "2")
    assert event.node == node("/k", "2", 2, 1)
    assert event.prev == node("/k", "1", 1, 1, expiration=FAR)
    assert subject.sync(FAR) == ()
    assert subject.update("/k", expiration_ns=FAR).node.value == ""
    assert len(subject.sync(FAR)) == 1


def test_update_of_a_directory_changes_only_its_ttl(subject):
    """The response shows a new modified index, but later reads show the old one."""
    subject.set("/d", dir=True)
    assert error_fields(subject.update("/d", "1")) == (102, "/d", 1)
    event = subject.update("/d", expiration_ns=FAR)
    assert event.node == node("/d", None, 2, 1, dir=True, expiration=FAR)
    assert event.prev == node("/d", None, 1, 1, dir=True)
    assert subject.v2.index == 2
    stored = subject.get("/d").node
    assert stored == node("/d", None, 1, 1, dir=True, expiration=FAR)
    assert subject.update("/d").node.expiration_ns is None
    assert subject.get("/d").node.expiration_ns is None
    assert subject.sync(FAR) == ()


def test_updating_a_directory_does_not_change_a_snapshot_in_progress(subject):
    subject.set("/d", dir=True)
    before = state_of(subject.v2)
    section = subject.v2.snapshot()
    subject.update("/d", expiration_ns=FAR)
    other = type(subject.v2)()
    run_to_completion(
        other.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    assert state_of(other) == before


def test_update_rejects_missing_keys_and_the_root(subject):
    assert error_fields(subject.update("/no", "1")) == (100, "/no", 0)
    assert error_fields(subject.update("/", "")) == (107, "/", 0)


# -- compare --


def test_compare_and_swap_keeps_the_created_index_and_replaces_the_ttl(subject):
    subject.set("/k", "1", expiration_ns=FAR)
    event = subject.cas("/k", "2", prev_value="1", prev_index=1)
    assert event.action == "compareAndSwap"
    assert event.node == node("/k", "2", 2, 1)
    assert event.prev == node("/k", "1", 1, 1, expiration=FAR)
    assert subject.sync(FAR) == ()


def test_compare_and_swap_rejects_the_root_missing_keys_and_directories(subject):
    subject.set("/d", dir=True)
    assert error_fields(subject.cas("/", "1", prev_value="x")) == (107, "/", 1)
    assert error_fields(subject.cas("/no", "1", prev_value="x")) == (100, "/no", 1)
    assert error_fields(subject.cas("/d", "1", prev_index=9)) == (102, "/d", 1)


def test_compare_and_delete_of_the_root_returns_error_code_102_without_a_cause(subject):
    assert error_fields(subject.cad("/", prev_value="x")) == (102, "", 0)


def test_compare_and_delete_rejects_directories_and_missing_keys(subject):
    subject.set("/d", dir=True)
    assert error_fields(subject.cad("/d", recursive=True, prev_index=1)) == (
        102,
        "/d",
        1,
    )
    assert error_fields(subject.cad("/no", prev_index=1)) == (100, "/no", 1)


def test_compare_and_delete_removes_a_matching_key(subject):
    subject.set("/k", "1")
    event = subject.cad("/k", prev_value="1")
    assert event.action == "compareAndDelete"
    assert event.node == node("/k", None, 2, 1)
    assert event.prev == node("/k", "1", 1, 1)
    assert subject.keys() == []


# -- delete --


def test_file_can_be_deleted_with_or_without_the_dir_and_recursive_flags(subject):
    for flags in ({}, {"dir": True}, {"recursive": True}):
        subject.set("/k", "1")
        event = subject.delete("/k", **flags)
        assert event.node.value is None
        assert not event.node.dir


def test_deleting_a_directory_needs_the_dir_flag_if_empty_and_recursive_otherwise(
    subject,
):
    subject.set("/d/_hidden/x", "1")
    assert error_fields(subject.delete("/d")) == (102, "/d", 1)
    assert error_fields(subject.delete("/d", dir=True)) == (108, "/d", 1)
    event = subject.delete("/d", recursive=True)
    assert event.node == node("/d", None, 2, 1, dir=True)
    assert event.prev == node("/d", None, 1, 1, dir=True)
    subject.set("/d", dir=True)
    assert subject.delete("/d", dir=True).action == "delete"


def test_delete_rejects_missing_keys_and_the_root(subject):
    assert error_fields(subject.delete("/no", recursive=True)) == (100, "/no", 0)
    assert error_fields(subject.delete("/", recursive=True)) == (107, "/", 0)


def test_keys_deleted_with_their_directory_do_not_expire_later(subject):
    subject.set("/d/x", "1", expiration_ns=FAR)
    subject.set("/d/sub/y", "1", expiration_ns=FAR)
    subject.set("/d/sub/z", "1")
    subject.delete("/d", recursive=True)
    assert subject.sync(FAR) == ()
    assert subject.v2.index == 4


# -- refresh --


def test_ttl_refresh_by_set_keeps_the_value_and_resets_the_created_index(subject):
    subject.set("/k", "1")
    event = subject.set("/k", refresh=True, expiration_ns=FAR)
    assert event.node == node("/k", "1", 2, 2, expiration=FAR)
    assert event.refresh


def test_set_with_refresh_fails_on_a_directory_or_a_missing_key(subject):
    subject.set("/d", dir=True)
    assert error_fields(subject.set("/no", refresh=True)) == (100, "/no", 1)
    assert error_fields(subject.set("/d", refresh=True)) == (102, "/d", 1)


def test_refresh_by_update_or_compare_and_swap_keeps_value_and_created_index(subject):
    subject.set("/k", "1")
    updated = subject.update("/k", refresh=True, expiration_ns=FAR)
    assert updated.node == node("/k", "1", 2, 1, expiration=FAR)
    swapped = subject.cas("/k", refresh=True, prev_index=2, expiration_ns=FAR)
    assert swapped.node == node("/k", "1", 3, 1, expiration=FAR)
    assert swapped.refresh


def test_ttl_of_a_directory_can_be_refreshed_by_an_update(subject):
    subject.set("/d", dir=True)
    event = subject.update("/d", refresh=True, expiration_ns=FAR)
    assert event.refresh
    assert event.node.expiration_ns == FAR


def test_create_and_in_order_create_ignore_the_refresh_flag(subject):
    created = subject.create("/k", refresh=True, expiration_ns=FAR)
    assert not created.refresh
    assert created.node.value == ""
    assert not subject.post("/q", refresh=True, expiration_ns=FAR).refresh


# -- index and statistics --


def test_malformed_command_returns_an_error(subject):
    assert error_fields(subject.apply(b"\xff"))[0] == 300


def test_statistics_count_some_failed_operations_as_successes_like_etcd(subject):
    """As in etcd, some operations that fail late are counted as successes."""
    subject.set("/f", "1")
    subject.set("/d", dir=True)
    stats = subject.v2.stats
    before = dict(zip(SHOWN, stats.values(), strict=True))

    def changed(work) -> dict[str, int]:
        before.update(zip(SHOWN, stats.values(), strict=True))
        work()
        after = dict(zip(SHOWN, stats.values(), strict=True))
        return {
            name: n - before[name] for name, n in after.items() if n != before[name]
        }

    def get_missing_key():
        with pytest.raises(RequestError):
            subject.get("/no")

    for work, expected in [
        (lambda: subject.delete("/"), {"deletes_success": 1}),
        (lambda: subject.update("/"), {"updates_success": 1}),
        (lambda: subject.cas("/", prev_index=1), {"compare_and_swaps_success": 1}),
        (lambda: subject.update("/d", "x"), {"updates_success": 1}),
        (lambda: subject.cad("/d", prev_index=1), {"compare_and_deletes_success": 1}),
        (lambda: subject.cad("/f", prev_index=9), {"compare_and_deletes_success": 1}),
        (lambda: subject.cad("/no", prev_index=9), {"compare_and_deletes_fail": 1}),
        (lambda: subject.create("/f/x"), {"creates_fail": 1, "sets_fail": 1}),
        (lambda: subject.set("/"), {"sets_fail": 1}),
        (lambda: subject.set("/d"), {"sets_fail": 1}),
        (lambda: subject.set("/f/x"), {"sets_fail": 1}),
        (lambda: subject.delete("/d"), {"deletes_fail": 1}),
        (lambda: subject.cas("/d", prev_index=1), {"compare_and_swaps_fail": 1}),
        (lambda: subject.cas("/no", prev_index=1), {"compare_and_swaps_fail": 1}),
        (lambda: subject.cas("/f", prev_index=9), {"compare_and_swaps_fail": 1}),
        (lambda: subject.get("/"), {"gets_success": 1}),
        (get_missing_key, {"gets_fail": 1}),
        (lambda: stats.count_get(ok=True), {"gets_success": 1}),
        (lambda: stats.count_get(ok=False), {"gets_fail": 1}),
        (lambda: subject.watch("/f"), {"watchers": 1}),
        (lambda: subject.watch("/f", since=1), {}),
    ]:
        assert changed(work) == expected
    assert subject.v2.index == 2


def test_recursive_gets_watch_requests_and_creates_under_a_file_are_counted(
    subject,
):
    stats = subject.v2.stats
    subject.set("/f", "1")
    subject.create("/f/x")
    subject.create("/f")
    assert stats.creates_through_file == 1
    for recursive in (False, True):
        subject.get("/f", recursive=recursive)
        with pytest.raises(RequestError):
            subject.get("/no", recursive=recursive)
    assert stats.recursive_gets == 2
    subject.watch("/f")
    subject.watch("/f", since=1)
    with pytest.raises(RequestError):
        subject.watch("/f", since=-1)
    assert stats.watch_requests == 3


def test_per_process_operation_counts_exclude_counts_restored_from_a_snapshot(subject):
    subject.set("/f", "1")
    subject.set("/f", "2")
    other = subject.restarted()
    other.set("/f", "3")
    assert other.v2.stats.sets_success == 3
    assert other.v2.stats.count_since_startup("sets_success") == 1
    assert subject.v2.stats.count_since_startup("sets_success") == 2


def test_oldest_index_in_the_event_history_advances_as_events_are_evicted(make_subject):
    subject = make_subject(lambda: V2(history_max=2))
    assert subject.v2.oldest_watchable_index == 1
    for _ in range(3):
        subject.set("/f")
    assert subject.v2.oldest_watchable_index == 2
    subject.watch("/f", since=2)
    with pytest.raises(RequestError):
        subject.watch("/f", since=1)


def test_emulated_member_and_auth_writes_advance_the_v2_index_but_stay_invisible(
    subject,
):
    from kvd.store.state_machine import EmulatedV2Write

    actions = ("create", "set", "update", "delete")
    subject.v2.emulate_v2_writes(
        [EmulatedV2Write(action, "/0/x", "1") for action in actions]
    )
    assert subject.v2.index == 4
    assert subject.keys() == []
    stats = subject.v2.stats
    assert (stats.creates_success, stats.sets_success) == (1, 1)
    assert (stats.updates_success, stats.deletes_success) == (1, 1)
    assert subject.set("/k").node.modified_index == 5
    assert subject.watch("/", recursive=True, since=1).steps() == [("set", "/k", 5)]


def test_emulated_member_and_auth_reads_are_counted_without_advancing_the_index(
    subject,
):
    from kvd.store.state_machine import EmulatedV2Write

    before = subject.v2.stats.values()[:2]
    subject.v2.emulate_v2_writes(
        [EmulatedV2Write("get", "/0/x", "", ok=found) for found in (True, False, False)]
    )
    assert subject.v2.index == 0
    after = subject.v2.stats.values()[:2]
    assert after == (before[0] + 1, before[1] + 2)


def test_expiry_command_without_a_cutoff_time_expires_nothing(subject):
    subject.set("/k", expiration_ns=FAR)
    assert subject.do(Op.SYNC) == ()


@pytest.mark.parametrize("op", [Op.UPDATE, Op.COMPARE_AND_SWAP])
@pytest.mark.parametrize(("level", "kept"), [(8, ""), (V2_DIRECTORY_UPDATES, "old")])
def test_update_of_a_directory_erases_a_key_only_in_older_logs(
    subject, op, level, kept
):
    subject.v2.set_feature_level(level)
    subject.set("/k", "old")
    result = subject.do(op, "/k", dir=True, prev_value="old")
    assert isinstance(result, RequestError) == bool(kept)
    assert subject.get("/k").node.value == kept


def test_update_of_a_directory_is_rejected_only_if_it_would_erase_a_value(subject):
    subject.v2.set_feature_level(V2_DIRECTORY_UPDATES)
    subject.set("/k", "old")
    subject.set("/d", dir=True)
    assert subject.update("/d", dir=True).action == "update"
    assert subject.update("/k", dir=True, refresh=True).node.value == "old"
    assert subject.update("/k", "new", dir=True).node.value == "new"
    assert subject.update("/none", dir=True).code == 100
