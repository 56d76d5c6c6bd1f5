"""
The rules for v2 watches. Each check is also shown to catch an injected bug.
"""

import gc
import tracemalloc

import pytest

from kvd.errors import RequestError
from kvd.store.v2 import watchers
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.history import EventHistory
from kvd.store.v2.machine import V2
from kvd.store.v2.watchers import Watcher, WatchResult

from .conftest import NOW, SECOND, restore


def steps(*pairs):
    return [("set", key, index) for key, index in pairs]


# -- No event is lost while a watch starts ---------------------------------------------


def no_event_is_lost(make_subject, make) -> None:
    """Check that a watch from any index gets the first event at or after it."""
    subject = make_subject(make)
    requested = []
    for number in range(20):
        subject.v2.apply(
            index=number,
            time_ns=0,
            body=encode_command(Command(Op.SET, f"/k/{number}")),
        )
        # This includes watches that start between apply and publish.
        for since in range(1, number + 4):
            requested.append((since, subject.watch("/k", recursive=True, since=since)))
        subject.v2.publish()
    subject.set("/k/20")
    subject.set("/k/21")
    subject.set("/k/22")
    for since, seen in requested:
        assert seen.steps() == steps((f"/k/{since - 1}", since)), since


class RegistersWithoutScanning(V2):
    def watch(self, path, *, recursive, stream, since, callback):
        store = self._store
        watcher = Watcher(
            path, recursive=recursive, stream=stream, since=since, callback=callback
        )
        return WatchResult(store.index, None, store.hub.add(watcher))


@pytest.mark.source_only("subclasses a compiled class")
def test_watch_from_any_index_gets_the_first_event_at_or_after_it(make_subject):
    no_event_is_lost(make_subject, V2)
    with pytest.raises(AssertionError):
        no_event_is_lost(make_subject, RegistersWithoutScanning)


# -- A watch from a future index waits -------------------------------------------------


def check_future_index_waits(make_subject, make) -> None:
    subject = make_subject(make)
    subject.set("/k", "1")
    seen = subject.watch("/k", since=4)
    stream = subject.watch("/", recursive=True, stream=True, since=4)
    assert seen.watched.index == 1
    subject.set("/k", "2")
    subject.set("/k", "3")
    assert seen == stream == []
    subject.set("/k", "4")
    subject.set("/k", "5")
    assert seen.steps() == steps(("/k", 4))
    assert stream.steps() == steps(("/k", 4), ("/k", 5))


class ForgetsSince(V2):
    def watch(self, path, *, recursive, stream, since, callback):
        since = 0 if since > self.index else since
        return super().watch(
            path, recursive=recursive, stream=stream, since=since, callback=callback
        )


@pytest.mark.source_only("subclasses a compiled class")
def test_watch_with_a_future_index_waits_on_a_lagging_follower(make_subject):
    check_future_index_waits(make_subject, V2)
    with pytest.raises(AssertionError):
        check_future_index_waits(make_subject, ForgetsSince)


# -- The history keeps 1,000 events ----------------------------------------------------


def check_history_keeps_1000_events(make_subject, make) -> None:
    subject = make_subject(make)
    for number in range(1000):
        subject.set(f"/k/{number % 3}", refresh=number % 3 == 0 and number > 2)
    assert subject.watch("/k", recursive=True, since=1).steps() == steps(("/k/0", 1))
    subject.set("/k/x")
    with pytest.raises(RequestError) as rejection:
        subject.watch("/k", recursive=True, since=1)
    error = rejection.value
    assert (error.code, error.index) == (401, 1001)
    assert error.cause == "the requested history has been cleared [2/1]"
    assert subject.watch("/k", recursive=True, since=2).steps() == steps(("/k/1", 2))
    assert subject.v2.stats.watchers == 0


def test_watch_from_an_index_older_than_1000_events_returns_error_code_401(
    make_subject,
):
    check_history_keeps_1000_events(make_subject, V2)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        check_history_keeps_1000_events(make_subject, lambda: V2(history_max=1001))
    with pytest.raises((AssertionError, RequestError)):
        check_history_keeps_1000_events(make_subject, lambda: V2(history_max=999))


# -- The history survives restarts and snapshots ---------------------------------------


def history_survives(make_subject, make) -> None:
    subject = make_subject(make)
    subject.set("/d/a", "1", expiration_ns=subject.now + 100)
    subject.set("/d/b", "2")
    subject.set("/d/b", "3")
    subject.delete("/d", recursive=True)
    again = subject.restarted()
    for since in range(1, 5):
        for path in ("/d", "/d/b", "/dxyz", "/other"):
            before = subject.watch(path, recursive=True, since=since)
            after = again.watch(path, recursive=True, since=since)
            assert list(before) == list(after)
    assert again.watch("/d/b", since=3)[0].prev.value == "2"
    assert again.watch("/d", recursive=True, since=1)[0].time_ns == subject.now


class ForgetsHistory(V2):
    def _install_snapshot(self, replace_store):
        super()._install_snapshot(replace_store)
        self._store.history = EventHistory(1000)


@pytest.mark.source_only("subclasses a compiled class")
def test_history_survives_restart_and_snapshot_install(make_subject):
    history_survives(make_subject, V2)
    with pytest.raises((AssertionError, RequestError)):
        history_survives(make_subject, ForgetsHistory)


# -- No event is early, and a snapshot skips none --------------------------------------


def check_no_early_or_skipped_events(make_subject, make) -> None:
    leader, follower = make_subject(make), make_subject(make)
    body = encode_command(Command(Op.SET, "/k", "1"))
    leader.apply(body)
    early = follower.watch("/", recursive=True, stream=True)
    follower.v2.apply(index=1, time_ns=0, body=body)
    assert early == []  # applied, but its batch is not complete
    follower.v2.publish()
    assert early.steps() == steps(("/k", 1))
    one = follower.watch("/k")
    below = follower.watch("/d/gone")
    hidden = follower.watch("/d", recursive=True, stream=True)
    future = follower.watch("/k", since=9)
    leader.set("/k", "2")
    leader.set("/other/k", "3")
    leader.set("/d/gone", "4")
    leader.set("/k", refresh=True)
    leader.delete("/d", recursive=True)
    restore(follower.v2, leader.v2)  # The follower lagged and received a snapshot.
    assert one == []
    follower.v2.publish()
    assert one.steps() == steps(("/k", 2))
    assert below.steps() == steps(("/d/gone", 4))
    assert hidden.steps() == [("set", "/d/gone", 4), ("delete", "/d", 6)]
    assert early.steps()[1:] == [
        ("set", "/k", 2),
        ("set", "/other/k", 3),
        ("set", "/d/gone", 4),
        ("delete", "/d", 6),
    ]
    assert future == []
    assert follower.v2.stats.watchers == 3
    # If the history does not cover the gap, the watcher is dropped explicitly.
    for number in range(1001):
        leader.set(f"/z/{number}")
    late = follower.watch("/", recursive=True, since=8)
    restore(follower.v2, leader.v2)
    follower.v2.publish()
    assert early[-1] is None
    assert hidden[-1] is None
    assert late.steps() == steps(("/z/1", 8))
    assert future == []
    assert follower.v2.stats.watchers == 1
    follower.set("/k", "last")
    assert [event.node.value for event in future] == ["last"]
    assert early.count(None) == 1


class CallsBackAtOnce(V2):
    def apply(self, *, index, time_ns, body):
        value = super().apply(index=index, time_ns=time_ns, body=body)
        self.publish()
        return value


class SkipsOnSnapshot(V2):
    def _install_snapshot(self, replace_store):
        watchers_before = self._store.hub
        self._store.hub = watchers.WatcherHub(self._store.stats)
        super()._install_snapshot(replace_store)
        self._store.hub = watchers_before


class SkipsWhatHistoryLacks(V2):
    def _install_snapshot(self, replace_store):
        self._store.hub.drop_watchers_before = lambda index: None
        super()._install_snapshot(replace_store)


@pytest.mark.source_only("subclasses a compiled class")
def test_watcher_gets_only_applied_events_and_skips_none_across_a_snapshot_install(
    make_subject,
):
    check_no_early_or_skipped_events(make_subject, V2)
    for mutant in (CallsBackAtOnce, SkipsOnSnapshot, SkipsWhatHistoryLacks):
        with pytest.raises(AssertionError):
            check_no_early_or_skipped_events(make_subject, mutant)


# -- Streaming watches from a past index -----------------------------------------------


def test_streaming_watch_from_a_past_index_sends_only_one_event(subject):
    """As in etcd, the stream gets one event from the history and nothing more."""
    subject.set("/k", "1")
    subject.set("/k", "2")
    seen = subject.watch("/k", stream=True, since=1)
    subject.set("/k", "3")
    assert seen.steps() == steps(("/k", 1))
    assert subject.v2.stats.watchers == 0
    # With no match in the history it streams as usual.
    normal = subject.watch("/other", stream=True, since=1)
    subject.set("/other", "1")
    subject.set("/other", "2")
    assert len(normal) == 2
    seen.watched.cancel()  # Canceling works even though no watcher was registered.


# -- A slow watcher is dropped ---------------------------------------------------------


def check_slow_watchers_are_dropped(make_subject, make) -> None:
    """Check that a watcher with too many pending events is dropped, and no other."""
    subject = make_subject(make)
    slow = subject.watch("/k", recursive=True, stream=True)
    other = subject.watch("/other", stream=True)
    one = subject.watch("/k", recursive=True)
    body = encode_command(Command(Op.SET, "/k/x"))
    count = watchers.PENDING_MAX + 5
    for number in range(count):
        subject.v2.apply(index=number, time_ns=0, body=body)
    subject.set("/other")
    assert slow.pop() is None
    assert len(slow) == watchers.PENDING_MAX
    assert len(other) == 1
    assert len(one) == 1
    assert subject.v2.stats.watchers == 1
    subject.set("/k/x")
    assert len(slow) == watchers.PENDING_MAX
    slow.watched.cancel()


@pytest.mark.source_only("patches compiled code")
def test_slow_watcher_is_closed_without_blocking_the_store(make_subject, monkeypatch):
    monkeypatch.setattr(watchers, "PENDING_MAX", 50)
    check_slow_watchers_are_dropped(make_subject, V2)
    monkeypatch.setattr(watchers.WatcherHub, "_drop_watcher", lambda hub, watcher: None)
    with pytest.raises(AssertionError):
        check_slow_watchers_are_dropped(make_subject, V2)


def test_mass_expiration_with_many_watchers_queues_a_bounded_number_of_events(subject):
    """The total of queued events is limited, and streams beyond it are dropped."""
    for number in range(500):
        subject.set(f"/d/{number}", expiration_ns=NOW + SECOND)
    many = [subject.watch("/d", recursive=True, stream=True) for _ in range(400)]
    once = subject.watch("/d", recursive=True)
    body = encode_command(Command(Op.SYNC, "", expiration_ns=NOW + SECOND))
    subject.v2.apply(index=1, time_ns=NOW, body=body)
    late = subject.watch("/late", stream=True)
    subject.v2.apply(
        index=1, time_ns=NOW, body=encode_command(Command(Op.SET, "/late"))
    )
    while subject.v2.publish():
        pass
    notified = [len(events) for events in many]
    assert sum(notified) <= watchers.ALL_PENDING_MAX + 2 * len(many)
    assert max(notified) - min(notified) <= 1
    assert all(events[-1] is None for events in many)
    assert len(once) == len(late) == 1
    assert subject.v2.stats.watchers == 1


# -- A recursive watch outlives its directory ------------------------------------------


def test_recursive_watch_survives_recreation_of_its_directory(subject):
    subject.set("/d/x", "1")
    stream = subject.watch("/d", recursive=True, stream=True)
    child = subject.watch("/d/x", stream=True)
    plain = subject.watch("/d", stream=True)
    subject.delete("/d", recursive=True)
    subject.set("/d/x", "2")
    subject.set("/d/y", "3")
    subject.delete("/d", recursive=True)
    gone = ("delete", "/d")
    notified = [(e.action, e.node.key) for e in stream]
    assert notified == [gone, ("set", "/d/x"), ("set", "/d/y"), gone]
    assert [(e.action, e.node.key) for e in child] == [gone, ("set", "/d/x"), gone]
    assert [(e.action, e.node.key) for e in plain] == [gone, gone]


# -- Events stay in order across a failover --------------------------------------------


def check_order_across_failover(make_subject, make) -> None:
    log = []
    for number in range(30):
        log.append(encode_command(Command(Op.SET, f"/k/{number % 4}", str(number))))
        log.append(
            encode_command(Command(Op.SET, f"/k/{number % 5}", "x", prev_index=9))
        )
    for hop in range(1, 60, 7):
        first, second = make_subject(make), make_subject(make)
        seen = first.watch("/k", recursive=True, stream=True)
        for body in log[:hop]:
            first.apply(body)
        # The client fails over to another member, which is lagging.
        values = [event.node.value for event in seen]
        last = seen[-1].node.modified_index
        for body in log[: hop // 2]:
            second.v2.apply(index=1, time_ns=second.now, body=body)
        second.v2.publish()
        rest = second.watch("/k", recursive=True, stream=True, since=last + 1)
        for body in log[hop // 2 :]:
            second.v2.apply(index=1, time_ns=second.now, body=body)
        second.v2.publish()
        values += [event.node.value for event in rest]
        reference = make_subject(make)
        expected = [reference.apply(body).node.value for body in log]
        assert values == expected
        assert [e.etcd_index for e in rest] == list(range(last + 1, len(log) + 1))


class PublishesBackwards(V2):
    def publish(self):
        self._store.hub._deliveries.reverse()
        return super().publish()


@pytest.mark.source_only("subclasses a compiled class")
def test_watch_order_is_preserved_when_a_client_switches_members(make_subject):
    check_order_across_failover(make_subject, V2)
    for mutant in (PublishesBackwards, ForgetsSince):
        with pytest.raises(AssertionError):
            check_order_across_failover(make_subject, mutant)


# -- Memory use ------------------------------------------------------------------------


def test_10k_watchers_use_bounded_memory_and_are_released(subject):
    def nobody(event):
        """Ignore an event. All watchers share this callback."""

    def register(number):
        return subject.v2.watch(
            f"/w/{number}", recursive=False, stream=False, since=0, callback=nobody
        ).cancel

    register(-1)()
    gc.collect()
    tracemalloc.start()
    try:
        before = tracemalloc.get_traced_memory()[0]
        cancels = [register(number) for number in range(10_000)]
        used = tracemalloc.get_traced_memory()[0] - before
        assert subject.v2.stats.watchers == 10_000
        assert used < 10_000 * 1024  # etcd takes 16 to 31 KB each
        for cancel in cancels:
            cancel()
            cancel()
        del cancels, cancel
        gc.collect()
        left = tracemalloc.get_traced_memory()[0] - before
        assert left < 500_000  # Dicts keep their capacity after items are removed.
    finally:
        tracemalloc.stop()
    assert subject.v2.stats.watchers == 0
    hub = subject.v2._store.hub
    assert not hub._by_path
    assert not hub._lengths
    assert len(hub._paths) == 0


@pytest.mark.source_only("patches compiled code")
def test_write_notifies_its_one_watcher_without_visiting_10k_unrelated_ones(
    subject, monkeypatch
):
    for number in range(10_000):
        subject.watch(f"/w/{number}", recursive=True)
    visited = []
    original = watchers.WatcherHub._queue_event
    monkeypatch.setattr(
        watchers.WatcherHub,
        "_queue_event",
        lambda hub, watcher, event: (
            visited.append(watcher),
            original(hub, watcher, event),
        ),
    )
    subject.set("/w/77/x")
    subject.set("/other")
    subject.delete("/w", recursive=True)
    assert [watcher.path for watcher in visited] == ["/w/77"]
