"""Which changes v3 watchers receive, and when."""

import pytest

from kvd.errors import WatchersFailed
from kvd.store.mvcc import watchers
from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.records import mod_revision_of
from kvd.store.mvcc.watchers import prefix_range_end
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from tests.support.watch_listener import Listener

from .conftest import Subject
from .watcher_helpers import RecordingWatcher, deliver_all, put


@pytest.mark.parametrize(
    ("prefix", "end"),
    [(b"a", b"b"), (b"a\xff", b"b"), (b"\xff", None), (b"", None), (b"a\0", b"a\x01")],
)
def test_prefix_range_end_sorts_after_all_keys_with_the_prefix(prefix, end):
    assert prefix_range_end(prefix) == end


def test_key_prefix_and_range_watchers_receive_only_matching_changes(subject):
    recorders = [
        RecordingWatcher(subject, b"ab"),
        RecordingWatcher(subject, b"a", b"b"),
        RecordingWatcher(subject, b"aa", b"ab"),
        RecordingWatcher(subject, b"aa", b"az"),
        RecordingWatcher(subject, b"b", b"\0"),
        RecordingWatcher(subject, b"a", b"b"),
        RecordingWatcher(subject, b"b", b"c"),
    ]
    put(subject, b"a", b"ab", b"aab", b"b")
    deliver_all(subject)
    assert [item.received for item in recorders] == [
        ["+ab2"],
        ["+a2", "+ab2", "+aab2"],
        ["+aab2"],
        ["+ab2", "+aab2"],
        ["+b2"],
        ["+a2", "+ab2", "+aab2"],
        ["+b2"],
    ]
    for item in recorders:
        subject.v3.watchers.cancel(item.watcher)
        subject.v3.watchers.cancel(item.watcher)
        put(subject, b"a", b"ab", b"aab", b"b")
        deliver_all(subject)
    assert [len(item.received) for item in recorders] == [1, 6, 3, 8, 5, 18, 7]


def test_watcher_added_while_a_revision_is_being_delivered_starts_at_the_next_one():
    subject = Subject(matches_max=2)
    first = RecordingWatcher(subject, b"a", b"\0")
    put(subject, b"a", b"b", b"c", b"d", b"e")
    assert subject.v3.publish()
    late = RecordingWatcher(subject, b"a", b"\0")
    old = RecordingWatcher(subject, b"a", b"\0", position=2)
    put(subject, b"a", b"b")
    deliver_all(subject)
    everything = ["+a2", "+b2", "+c2", "+d2", "+e2", "+a3", "+b3"]
    assert first.received == everything
    assert late.received == everything[5:]
    assert old.received == everything


def test_watcher_callback_may_cancel_other_watchers(subject):
    recorders = [RecordingWatcher(subject, b"a") for _ in range(3)]

    def cancel_all():
        for item in recorders:
            subject.v3.watchers.cancel(item.watcher)

    for item in recorders:
        item.then = cancel_all
    put(subject, b"a")
    deliver_all(subject)
    assert sorted(item.received for item in recorders) == [[], [], ["+a2"]]


def test_events_that_a_blocked_watcher_could_not_accept_are_delivered_on_resume(
    subject,
):
    slow, other = (
        RecordingWatcher(subject, b"a", accepts=False),
        RecordingWatcher(subject, b"a"),
    )
    put(subject, b"a")
    put(subject, b"a")
    deliver_all(subject)
    put(subject, b"a")
    deliver_all(subject)
    assert not subject.v3.watchers.is_synced(slow.watcher)
    slow.accepts = True
    subject.v3.watchers.resume(slow.watcher)
    deliver_all(subject)
    assert subject.v3.watchers.is_synced(slow.watcher)
    assert slow.received == other.received == ["+a2", "+a3", "+a4"]


def test_previous_value_of_a_key_is_available_until_its_revision_is_compacted(subject):
    for value in (b"1", b"2", b"3"):
        subject.put(b"a", value)
    changes = [subject.range(b"a", revision=item)[1].records[0] for item in (2, 3, 4)]
    before = [subject.v3.watchers.previous_record(item) for item in changes]
    assert before == [None, *changes[:2]]
    subject.compact(3)
    deliver_all(subject)
    subject.collect_all_garbage()
    before = [subject.v3.watchers.previous_record(item) for item in changes]
    assert before == [None, None, changes[1]], "as in etcd"
    subject.compact(4)
    subject.collect_all_garbage()
    assert subject.v3.watchers.previous_record(changes[1]) is None


def test_snapshot_restore_cancels_watchers_that_missed_compacted_changes(subject):
    """Watchers of future revisions survive, and each watcher is notified only once."""
    behind, future = (
        RecordingWatcher(subject, b"a"),
        RecordingWatcher(subject, b"a", position=9),
    )
    ended = RecordingWatcher(subject, b"a")
    behind.then = lambda: subject.v3.watchers.cancel(ended.watcher)
    other = type(subject)()
    for _ in range(6):
        other.put(b"a")
    other.compact(7)
    deliver_all(other)
    other.collect_all_garbage()
    section = other.v3.snapshot()
    run_to_completion(
        subject.v3.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    put(subject, b"a")
    put(subject, b"a")
    deliver_all(subject)
    assert behind.received == ["compacted"]
    assert future.received == ["+a9"]
    assert ended.received == []


def test_watcher_can_be_canceled_while_catching_up():
    subject = Subject(matches_max=1)
    for _ in range(5):
        subject.put(b"a")
    deliver_all(subject)
    recorders = RecordingWatcher(subject, b"a", position=2)
    while not recorders.received:
        assert subject.v3.watchers.notify_unsynced()
    subject.v3.watchers.cancel(recorders.watcher)
    deliver_all(subject)
    assert recorders.received == ["+a2"]


def test_large_deletion_is_delivered_to_a_thousand_watchers_in_few_batches(subject):
    """Watchers that are added during the delivery receive none of it."""
    keys = 5000
    for number in range(keys):
        subject.put(b"%d" % number)
    deliver_all(subject)
    recorders = []

    def watch():
        subject.v3.watchers.watch(
            (b"0", b"a"),
            position=subject.v3.revision + 1,
            listener=Listener(
                lambda changes, _: recorders.append(len(changes)) or True
            ),
        )

    for _ in range(1000):
        watch()
    subject.put(b"0")
    subject.delete(b"0", b"a")
    steps = 1
    while subject.v3.publish():
        steps += 1
        watch()
    assert steps < 20
    assert recorders == [1] * 1000 + [keys] * 1000


@pytest.mark.source_only("patches compiled code")
def test_many_watchers_are_notified_once_each_over_several_delivery_batches(
    subject, monkeypatch
):
    monkeypatch.setattr(watchers, "CALLBACKS_MAX", 2)
    recorders = [RecordingWatcher(subject, b"a") for _ in range(5)]
    put(subject, b"a")
    put(subject, b"a")
    iterations = 1
    while subject.v3.publish():
        iterations += 1
    assert iterations == 3
    assert [item.received for item in recorders] == [["+a2", "+a3"]] * 5


def record_deliveries(subject, count, *, position=2):
    """Add watchers of one key, and return the list of changes of each delivery."""
    deliveries = []
    for _ in range(count):
        subject.v3.watchers.watch(
            interval(b"a", b""),
            position=position,
            listener=Listener(lambda changes, _: deliveries.append(changes) or True),
        )
    return deliveries


@pytest.mark.parametrize("is_synced", [True, False])
def test_thousands_of_watchers_of_a_key_share_one_list_of_several_revisions(
    subject, is_synced
):
    count = watchers.MATCHES_MAX + 1
    deliveries = record_deliveries(subject, count) if is_synced else None
    for _ in range(10):
        subject.put(b"a")
    if not is_synced:
        deliveries = record_deliveries(subject, count)
    deliver_all(subject)
    assert len(deliveries) == count
    assert all(changes is deliveries[0] for changes in deliveries)
    assert [mod_revision_of(item) for item in deliveries[0]] == list(range(2, 12))


@pytest.mark.parametrize(("size", "expected"), [(0, 64), (1000, 9), (10_000, 1)])
def test_changes_sent_to_thousands_of_watchers_at_once_are_few_and_small(
    subject, size, expected
):
    deliveries = record_deliveries(subject, watchers.MATCHES_MAX)
    for _ in range(80):
        subject.put(b"a", b"x" * size)
    assert subject.v3.publish()
    assert len(deliveries[0]) == expected


def test_few_watchers_of_a_key_receive_hundreds_of_revisions_at_once(subject):
    deliveries = record_deliveries(subject, 2)
    for _ in range(300):
        subject.put(b"a", b"x" * 1000)
    assert not subject.v3.publish()
    assert [len(changes) for changes in deliveries] == [300, 300]


def test_watchers_of_one_key_each_start_at_their_own_revision(subject):
    recorders = [RecordingWatcher(subject, b"a", position=at) for at in range(2, 8)]
    for key in (b"b", b"a", b"b", b"a", b"b"):
        subject.put(key)
    deliver_all(subject)
    expected = [["+a3", "+a5"]] * 2 + [["+a5"]] * 2 + [[]] * 2
    assert [item.received for item in recorders] == expected


def test_changes_are_delivered_even_if_every_step_ends_inside_a_revision():
    subject = Subject(matches_max=7)
    recorder = RecordingWatcher(subject, b"a", b"\0")
    for _ in range(20):
        put(subject, b"a", b"b", b"c", b"d", b"e")
    assert subject.v3.publish()
    assert subject.v3.publish()
    assert recorder.received == ["+a2", "+b2", "+c2", "+d2", "+e2"]


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("ends", ["bbbbb", "bcdef"])
@pytest.mark.parametrize(("count", "size"), [(100, 0), (1, 100_000)])
def test_each_batch_of_watch_deliveries_is_limited_in_changes_and_bytes(
    subject, monkeypatch, count, size, ends
):
    monkeypatch.setattr(watchers, "DELIVERY_BUDGET", 190)
    recorders = [RecordingWatcher(subject, b"a", end.encode()) for end in ends]
    puts = [pb.PutRequest(key=b"a%d" % at, value=b"x" * size) for at in range(count)]
    subject.txn(success=[pb.RequestOp(request_put=put) for put in puts])
    received = []
    while subject.v3.publish():
        received.append(sum(bool(item.received) for item in recorders))
    assert received == [2, 4]
    assert {len(item.received) for item in recorders} == {count}


def test_delivery_does_not_restart_its_scan_of_queued_watchers_for_each_watcher(
    subject,
):
    """Finding a dict's first item is slow after many earlier items were removed."""
    searches = []

    class Gathered(dict):
        def items(self):
            searches.append(len(self))
            return super().items()

    subject.v3.watchers._live._queued = Gathered()
    recorders = [
        RecordingWatcher(subject, b"a", b"b%d" % number)
        for number in range(watchers.CALLBACKS_MAX + 1)
    ]
    put(subject, b"a")
    deliver_all(subject)
    assert [item.received for item in recorders] == [["+a2"]] * len(recorders)
    assert searches == [len(recorders), 1]


@pytest.mark.source_only("patches compiled code")
def test_prefix_watchers_still_match_beyond_the_limit_on_distinct_prefix_lengths(
    subject, monkeypatch
):
    monkeypatch.setattr(watchers, "PREFIX_LENGTHS_MAX", 2)
    recorders = [
        RecordingWatcher(subject, b"a" * item, b"a" * (item - 1) + b"b")
        for item in (1, 2, 3)
    ]
    put(subject, b"aa", b"aaa")
    deliver_all(subject)
    assert [len(item.received) for item in recorders] == [2, 2, 1]
    for item in recorders:
        subject.v3.watchers.cancel(item.watcher)
    put(subject, b"aaa")
    deliver_all(subject)
    assert [len(item.received) for item in recorders] == [2, 2, 1]


@pytest.mark.source_only("patches compiled code")
def test_nearly_synced_watcher_catches_up_before_watchers_that_are_far_behind(
    monkeypatch,
):
    subject = Subject(matches_max=10)
    monkeypatch.setattr("kvd.store.mvcc.watch_hub.NEAR_REVISIONS", 5)
    for _ in range(300):
        subject.put(b"a")
    while subject.v3.publish():
        pass
    far = [RecordingWatcher(subject, b"a", position=2) for _ in range(10)]
    subject.v3.watchers.notify_unsynced()
    near = RecordingWatcher(subject, b"a", position=299)
    for _ in range(4):
        assert subject.v3.watchers.notify_unsynced()
    assert near.received == ["+a299", "+a300", "+a301"]
    assert len(far[0].received) < 30
    subject.v3.watchers.cancel(far.pop().watcher)
    deliver_all(subject)
    assert {len(item.received) for item in far} == {300}
    subject.put(b"a")
    deliver_all(subject)
    assert {item.received[-1] for item in (near, *far)} == {"+a302"}


def test_compaction_does_not_drop_changes_that_are_still_being_delivered(subject):
    """The watchers receive four revisions in the first step, and the rest later."""
    keys = [b"a%02d" % number for number in range(30)]
    recorders = [RecordingWatcher(subject, b"a", b"b") for _ in range(20)]
    due = []
    for _ in range(8):
        put(subject, *keys)
        due += [f"+{key.decode()}{subject.v3.revision}" for key in keys]
    subject.compact(subject.v3.revision)
    deliver_all(subject)
    assert {tuple(item.received) for item in recorders} == {tuple(due)}
    subject.collect_all_garbage()
    assert subject.v3.size == subject.v3.live_size


def test_watcher_gets_previous_key_values_despite_a_compaction(subject):
    """This holds even for the last of many watchers to be notified."""
    before = []

    def on_changes(changes, _revision):
        before.extend(subject.v3.watchers.previous_record(item) for item in changes)
        return True

    def watch():
        subject.v3.watchers.watch(
            (b"a", b"b"), position=4, listener=Listener(on_changes)
        )

    put(subject, b"a")
    put(subject, b"a")
    deliver_all(subject)
    for _ in range(2 * watchers.CALLBACKS_MAX):
        watch()
    put(subject, b"a")
    put(subject, b"a")
    subject.compact(subject.v3.revision)
    deliver_all(subject)
    assert [mod_revision_of(item) for item in before] == [3, 4] * (len(before) // 2)
    assert len(before) == 4 * watchers.CALLBACKS_MAX


@pytest.mark.parametrize("position", [3, 2])
def test_callback_exception_cancels_only_the_watchers_being_notified_with_it(
    subject, position
):
    """The failing watchers are synced at ``position`` 3, and behind at 2."""

    subject.put(b"a")
    deliver_all(subject)
    ended = []

    def on_changes(_changes, _revision):
        raise ZeroDivisionError

    def on_failed():
        ended.append("failed")
        subject.v3.watchers.cancel(others.pop())

    listener = Listener(on_changes, on_failed=on_failed)
    others = [
        subject.v3.watchers.watch((b"a", b"b"), position=position, listener=listener)
        for _ in range(4)
    ]
    unaffected = RecordingWatcher(subject, b"a", position=5 - position)
    subject.put(b"a")
    with pytest.raises(WatchersFailed) as raised:
        deliver_all(subject)
    assert isinstance(raised.value.__context__, ZeroDivisionError)
    assert ended == ["failed"] * 2, "the others were canceled meanwhile"
    deliver_all(subject)
    later = RecordingWatcher(subject, b"a")
    subject.put(b"a")
    subject.compact(4)
    deliver_all(subject)
    subject.collect_all_garbage()
    assert unaffected.received == ["+a2", "+a3", "+a4"][3 - position :]
    assert later.received == ["+a4"]
    assert subject.v3.size == subject.v3.live_size


def test_many_watchers_of_compacted_revisions_are_canceled_in_small_batches(subject):
    count = 2 * watchers.CALLBACKS_MAX
    recorders = [RecordingWatcher(subject, b"a", accepts=False) for _ in range(count)]
    subject.put(b"a")
    subject.put(b"a")
    deliver_all(subject)
    subject.compact(3)
    subject.collect_all_garbage()
    for item in recorders:
        item.accepts = True
        subject.v3.watchers.resume(item.watcher)
    iterations = 0
    while subject.v3.watchers.notify_unsynced():
        iterations += 1
        received = sum(len(item.received) for item in recorders)
        assert received <= iterations * watchers.CALLBACKS_MAX
    assert [item.received for item in recorders] == [["compacted"]] * count


def test_watcher_added_after_a_delivery_failure_is_unaffected(subject):
    listener = Listener(on_failed=lambda: subject.v3.watchers.cancel(first))
    first = subject.v3.watchers.watch((b"a", b"b"), position=2, listener=listener)
    subject.put(b"a")
    changes = {b"a": b""}
    subject.v3.watchers._live._unmatched_changes = iter(
        changes
    )  # This iterator raises on every use.
    changes[b"b"] = b""
    with pytest.raises(WatchersFailed):
        subject.v3.publish()
    later = RecordingWatcher(subject, b"a")
    subject.put(b"a")
    deliver_all(subject)
    assert later.received == ["+a3"]


def test_delivery_callback_runs_once_when_all_watchers_have_their_events(subject):
    count = watchers.CALLBACKS_MAX + 1
    recorders = [RecordingWatcher(subject, b"a") for _ in range(count)]
    served = []

    def count_served():
        served.append(sum(len(recorder.received) for recorder in recorders))

    subject.v3.watchers.call_when_delivered(count_served)
    put(subject, b"a")
    subject.v3.watchers.call_when_delivered(count_served)
    subject.v3.publish(is_paused=True)
    assert served == [0]
    deliver_all(subject)
    deliver_all(subject)
    assert served == [0, count]
