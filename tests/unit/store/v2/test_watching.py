"""How v2 watches match live events and history events."""

import pytest

from kvd.store.state_machine import run_to_completion
from kvd.store.v2.machine import V2
from tests.support.reactor_timing import count_executed_lines

NOW = 1_700_000_000_000_000_000


def actions_and_keys(seen):
    return [(event.action, event.node.key) for event in seen]


def test_watch_path_is_matched_by_whole_path_components(subject):
    seen = subject.watch("/pre", recursive=True, stream=True)
    subject.set("/prefix", "1")
    subject.set("/prefix/x", "1")
    subject.set("/pre/x", "1")
    assert actions_and_keys(seen) == [("set", "/pre/x")]


def test_non_recursive_watcher_sees_only_its_own_path(subject):
    seen = subject.watch("/d", stream=True)
    subject.set("/d/x", "1")
    assert seen == []
    subject.update("/d")
    assert actions_and_keys(seen) == [("update", "/d")]


def test_one_shot_watcher_fires_once_and_is_unregistered(subject):
    seen = subject.watch("/k")
    assert subject.v2.stats.watchers == 1
    subject.set("/k", "1")
    subject.set("/k", "2")
    assert actions_and_keys(seen) == [("set", "/k")]
    assert subject.v2.stats.watchers == 0


def test_failed_writes_and_auto_created_parent_directories_notify_no_watcher(subject):
    seen = subject.watch("/a", recursive=False, stream=True)
    subject.create("/a/b/c", "1")
    subject.create("/a/b/c", "1")
    assert seen == []


def test_watchers_of_existing_descendants_see_a_directory_removal(subject):
    subject.set("/d/sub/x", "1")
    subject.set("/d/_hidden/y", "1")
    existing = [
        subject.watch(path, stream=True)
        for path in ("/d/sub", "/d/sub/x", "/d/_hidden/y")
    ]
    missing = [
        subject.watch(path, stream=True, recursive=True)
        for path in ("/d/no", "/d/sub/x/below/a/file", "/dd", "/d.", "/d0")
    ]
    subject.delete("/d", recursive=True)
    assert [actions_and_keys(seen) for seen in existing] == [[("delete", "/d")]] * 3
    assert missing == [[]] * 5


@pytest.mark.source_only("counts lines of Python")
@pytest.mark.parametrize("shared", [True, False])
def test_directory_removal_is_cheap_with_many_deep_watchers(subject, shared):
    """
    The watched paths either share their ancestors or are separate directory chains.
    """
    seen = []
    for depth in range(100, 200):
        above = "/d" if shared else f"/d/{depth}"
        subject.set(f"{above}{'/a' * depth}/x", "1")
        seen.append(subject.watch(above + "/a" * (depth - 1)))
    assert count_executed_lines(lambda: subject.delete("/d", recursive=True)) < 20_000
    assert all(actions_and_keys(item) == [("delete", "/d")] for item in seen)


def test_streaming_watcher_gets_the_deletion_of_its_own_key_once(subject):
    for remove in (
        lambda: subject.delete("/k"),
        lambda: subject.cad("/k", prev_value="1"),
        lambda: subject.sync(NOW + 1),
    ):
        subject.set("/k", "1", expiration_ns=NOW + 1)
        stream = subject.watch("/k", stream=True)
        above = subject.watch("/", recursive=True, stream=True)
        one = subject.watch("/k")
        remove()
        assert (len(stream), len(above), len(one)) == (1, 1, 1)
        stream.watched.cancel()
        above.watched.cancel()


def test_deletion_in_a_hidden_directory_is_not_sent_to_watchers_of_its_parent(subject):
    subject.set("/_h/d/x", "1")
    above = subject.watch("/", recursive=True)
    beside = subject.watch("/_h", recursive=True)
    subject.delete("/_h/d", recursive=True)
    assert above == []
    assert actions_and_keys(beside) == [("delete", "/_h/d")]


def test_watch_from_a_past_index_skips_hidden_keys_and_other_directories(subject):
    subject.set("/d/_h", "1")
    subject.set("/d/k", "2")
    subject.delete("/d", recursive=True)
    replay = subject.watch
    assert actions_and_keys(replay("/d", recursive=True, since=1)) == [("set", "/d/k")]
    assert actions_and_keys(replay("/d/_h", since=1)) == [("set", "/d/_h")]
    assert actions_and_keys(replay("/", recursive=True, since=2)) == [("set", "/d/k")]
    assert actions_and_keys(replay("/d", since=1)) == [("delete", "/d")]
    assert actions_and_keys(replay("/dxyz", since=1)) == []
    assert actions_and_keys(replay("/d/never/was", since=1)) == [("delete", "/d")]
    assert actions_and_keys(replay("/other", since=1)) == []
    assert actions_and_keys(replay("/", since=1)) == []


def test_snapshot_delivers_neither_hidden_keys_nor_other_directories(
    subject, make_subject
):
    subject.set("/d/_h", "1")
    subject.delete("/d", recursive=True)
    lagging = make_subject(V2)
    paths = ("/", "/d", "/d/_h", "/dxyz")
    seen = [lagging.watch(path, recursive=True, stream=True) for path in paths]
    section = subject.v2.snapshot()
    run_to_completion(
        lagging.v2.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    lagging.v2.publish()
    deleted = ("delete", "/d")
    assert list(map(actions_and_keys, seen)) == [
        [deleted],
        [deleted],
        [("set", "/d/_h"), deleted],
        [],
    ]


def test_replayed_file_deletion_is_not_sent_to_watchers_of_a_longer_path(subject):
    subject.set("/d", "1")
    subject.delete("/d")
    assert actions_and_keys(subject.watch("/dxyz", since=1)) == []


def test_watcher_canceled_between_apply_and_publish_gets_no_event(subject):
    seen = subject.watch("/k", stream=True)
    one = subject.watch("/k")
    from kvd.store.v2.commands import Command, Op, encode_command

    body = encode_command(Command(Op.SET, "/k"))
    subject.v2.apply(index=1, time_ns=0, body=body)
    seen.watched.cancel()
    one.watched.cancel()
    subject.v2.publish()
    assert seen == one == []
    assert subject.v2.stats.watchers == 0


def test_watcher_callback_may_add_and_cancel_watchers(subject):
    later = []

    def again(event):
        watched = subject.v2.watch(
            "/k", recursive=False, stream=False, since=0, callback=later.append
        )
        assert watched.index == event.etcd_index
        other.watched.cancel()

    subject.v2.watch("/k", recursive=False, stream=False, since=0, callback=again)
    other = subject.watch("/k", stream=True)
    subject.set("/k", "1")
    assert later == other == []
    subject.set("/k", "2")
    assert actions_and_keys(later) == [("set", "/k")]


def test_canceling_one_of_two_watchers_of_a_path_leaves_the_other_active(subject):
    first, second = subject.watch("/k"), subject.watch("/k")
    beside = subject.watch("/j")  # a path of the same length
    first.watched.cancel()
    subject.set("/k/x")
    subject.delete("/k", recursive=True)
    assert first == []
    assert actions_and_keys(second) == [("delete", "/k")]
    assert subject.v2.stats.watchers == 1
    beside.watched.cancel()
    assert subject.v2.stats.watchers == 0


def test_watch_at_a_future_index_of_an_empty_store_waits(subject):
    seen = subject.watch("/k", since=1)
    assert seen.watched.index == 0
    subject.set("/k", "1")
    assert actions_and_keys(seen) == [("set", "/k")]


def test_watch_from_a_past_index_fails_if_event_history_is_disabled(make_subject):
    from kvd.errors import RequestError
    from kvd.store.v2.machine import V2

    subject = make_subject(lambda: V2(history_max=0))
    subject.set("/k")
    with pytest.raises(RequestError):
        subject.watch("/k", since=1)
