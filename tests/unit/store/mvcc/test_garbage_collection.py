"""Compacted history is freed incrementally, and the progress is never observable."""

import itertools
import tracemalloc

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from kvd.store.mvcc import machine, store, transaction
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.records import mod_revision_of
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply
from tests.support.sizes import random_runs
from tests.support.watch_listener import Listener

from .conftest import Model, Subject, finished

pytestmark = pytest.mark.source_only("patches compiled code")

KEYS = [b"a", b"b", b"c", b"d"]
keys = st.sampled_from(KEYS)
histories = st.lists(
    st.one_of(
        st.lists(st.tuples(keys, st.binary(max_size=2)), min_size=1, max_size=4),
        st.tuples(keys, keys),
    ),
    min_size=3,
    max_size=9,
)


@pytest.fixture(autouse=True)
def _disable_automatic_collection(monkeypatch):
    """Disable automatic garbage collection, so that the test controls it."""
    monkeypatch.setattr(machine, "GC_STEP_CHANGES", 0)


@pytest.fixture
def _small_steps(monkeypatch):
    """Make every range deletion take several steps."""
    monkeypatch.setattr(machine, "STEP_KEYS", 0)
    monkeypatch.setattr(transaction, "STEP_KEYS", 1)


def write(subject, model, change):
    """Apply a list as a multi-key put, or a tuple as a range deletion."""
    if isinstance(change, tuple):
        first, last = change
        subject.delete(first, last + b"\0")
        found = model.select(model.revision, first, last + b"\0")
        model.change([(key, None) for key in found])
        return
    puts = dict(change)
    subject.txn(
        success=[
            pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))
            for key, value in puts.items()
        ]
    )
    model.change([(key, (value, 0)) for key, value in puts.items()])


def observable_state(subject):
    """Return everything about a store that clients and peers can observe."""
    v3 = subject.v3
    revisions = range(max(1, v3.compacted_revision), v3.revision + 1)
    reads = [
        subject.range(b"\0", b"\0", revision=revision)[0] for revision in revisions
    ]
    hashes = [finished(v3.reader.hash_kv(revision)) for revision in revisions]
    return v3.revision, reads, hashes, finished(v3.compute_checksum())


def publish(subject):
    while subject.v3.publish():
        pass


@settings(max_examples=60)
@given(histories, histories, st.integers(1, 20))
@pytest.mark.slow
def test_incremental_garbage_collection_is_invisible_to_readers(before, after, point):
    subject, model = Subject(), Model()
    for change in before:
        write(subject, model, change)
    subject.compact(min(point, subject.v3.revision))
    publish(subject)
    later = iter(after)
    for _ in itertools.count():
        expected = observable_state(subject)
        assert observable_state(subject.restored()) == expected
        if not subject.v3.has_garbage:
            break
        subject.v3.collect_garbage(1)
        assert observable_state(subject) == expected
        # Also overwrite keys whose history is partly freed.
        change = next(later, None)
        if change is not None:
            write(subject, model, change)
            publish(subject)
    now = model.states[model.revision]
    found, _ = subject.range(b"\0", b"\0")
    assert found == [now[key].message(key) for key in sorted(now)]


def test_snapshot_taken_midway_through_garbage_collecting_a_deletion_is_restorable(
    subject,
):
    for key in KEYS:
        subject.put(key)
    subject.delete(b"a", b"d")
    subject.put(b"e")
    subject.compact(subject.v3.revision)
    publish(subject)
    subject.v3.collect_garbage(len(KEYS) + 2)  # the first of three deletions
    assert subject.v3.has_garbage
    assert observable_state(subject.restored()) == observable_state(subject)


@pytest.mark.usefixtures("_small_steps")
@settings(
    max_examples=random_runs(60),
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(histories, st.integers(2, 20), st.integers(0, 20))
@example([[(key, b"")] for key in KEYS], 5, 0)
def test_garbage_collection_can_interleave_with_a_multi_step_write(
    before, point, at_first
):
    subject, model = Subject(), Model()
    for change in before:
        write(subject, model, change)
    subject.compact(min(point, subject.v3.revision))
    publish(subject)
    subject.v3.collect_garbage(at_first)
    deletion = pb.DeleteRangeRequest(key=b"a", range_end=b"\0")
    body = pb.Request(delete_range=deletion).SerializeToString()
    applying = subject.v3.apply(index=1, time_ns=0, body=body)
    for _ in applying.steps if isinstance(applying, IncrementalApply) else ():
        subject.v3.collect_garbage(1)
    publish(subject)
    subject.collect_all_garbage()
    for revision in range(subject.v3.compacted_revision, model.revision + 1):
        found, _ = subject.range(b"\0", b"\0", revision=revision)
        state = model.states[revision]
        assert found == [state[key].message(key) for key in sorted(state)]


def test_key_can_be_overwritten_while_its_revision_is_partly_garbage_collected(
    subject,
):
    subject.put(b"a", b"1")
    subject.txn(
        success=[
            pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"2"))
            for key in (b"b", b"a")
        ]
    )
    subject.put(b"c")
    subject.compact(4)
    publish(subject)
    subject.v3.collect_garbage(3)  # revision 2, and a part of revision 3
    subject.put(b"a", b"3")
    subject.put(b"b", b"3")
    publish(subject)
    subject.collect_all_garbage()
    found = subject.range(b"\0", b"\0", revision=4)[0]
    assert [kv.value for kv in found] == [b"2", b"2", b""]
    assert observable_state(subject.restored()) == observable_state(subject)
    subject.delete(b"\0", b"\0")
    subject.put(b"x")
    subject.compact(subject.v3.revision)
    publish(subject)
    subject.collect_all_garbage()
    assert subject.v3.size == subject.v3.live_size, "nothing else is left"


def test_prev_kv_lookup_never_returns_a_wrong_value_during_garbage_collection(
    subject,
):
    """A watcher may receive a revision while that revision is being freed."""
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in KEYS]
    for _ in range(3):
        subject.txn(success=puts)
    received = []
    subject.v3.watchers.watch(
        (b"a", b"b"),
        position=3,
        listener=Listener(lambda *arguments: received.append(arguments) or True),
    )
    while subject.v3.watchers.notify_unsynced():
        pass
    subject.compact(subject.v3.revision)
    publish(subject)
    change = received[0][0][0]
    while subject.v3.has_garbage:
        before = subject.v3.watchers.previous_record(change)
        assert before is None or mod_revision_of(before) == 2
        subject.v3.collect_garbage(1)


def test_garbage_collecting_tombstones_never_lowers_the_store_revision(subject):
    for key in KEYS:
        subject.put(key)
    subject.delete(b"a", b"c")
    subject.delete(b"c", b"\0")
    revision = subject.v3.revision
    subject.compact(revision)
    publish(subject)
    while True:
        assert subject.restored().v3.revision == revision
        if not subject.v3.has_garbage:
            break
        subject.v3.collect_garbage(1)
    assert subject.restored().put(b"a").revision == revision + 1


def test_deleting_all_keys_and_compacting_frees_all_space(subject):
    """This also holds after a restart from a snapshot."""
    for number in range(9):
        subject.put(b"%d" % number, b"v" * 100)
    subject.delete(b"0", b"\0")
    revision = subject.v3.revision
    subject.compact(revision)
    received = []
    subject.v3.watchers.watch(
        (b"", None),
        position=revision,
        listener=Listener(lambda changes, _: received.extend(changes) or True),
    )
    while subject.v3.watchers.notify_unsynced() or subject.v3.publish():
        pass
    assert len(received) == 9, "a watcher can still start at the deletions"
    subject.collect_all_garbage()
    assert subject.v3.size == 0
    again = subject.restored()
    again.v3.publish()
    again.collect_all_garbage()
    assert again.v3.size == 0
    for item in (subject, again):
        item.put(b"a")
        item.compact(revision + 1)
        item.v3.publish()
        item.collect_all_garbage()
        assert item.v3.size == item.v3.live_size > 0


class SlowWatchClient:
    """A slow watch client that accepted revision 2 of 6 before a compaction."""

    def __init__(self, compacted=6, **limits):
        self.subject = Subject()
        self.subject.v3 = self.v3 = V3(**limits)
        self.heard = []
        self.before = []
        self.accepts = True
        self.watcher = self.v3.watchers.watch(
            (b"a", b"b"),
            position=2,
            listener=Listener(self.on_changes, self.on_compacted),
        )
        for _ in range(5):
            self.subject.put(b"a", b"v" * 100)
            publish(self.subject)
            self.accepts = False
        self.subject.compact(compacted)

    def on_changes(self, changes, _revision):
        if self.accepts:
            self.heard += [mod_revision_of(change) for change in changes]
            self.before += map(self.v3.watchers.previous_record, changes)
        return self.accepts

    def on_compacted(self):
        self.heard.append("compacted")

    def take_the_rest(self):
        while self.v3.has_garbage:
            self.v3.collect_garbage(1)
        self.accepts = True
        self.v3.watchers.resume(self.watcher)
        while self.v3.watchers.notify_unsynced():
            pass
        return self.heard


def test_compaction_retains_changes_for_slow_watchers():
    reader = SlowWatchClient()
    reader.v3.watchers.release_stalled_watcher_history()
    assert reader.take_the_rest() == [2, 3, 4, 5, 6]
    reader.subject.collect_all_garbage()
    assert reader.v3.size == reader.v3.live_size


@pytest.mark.parametrize("compacted", [3, 4, 6])
def test_compaction_retains_previous_key_values_for_slow_watchers(compacted):
    """A Kubernetes API server aborts its watch if a deletion has no previous record."""
    reader = SlowWatchClient(compacted)
    assert reader.take_the_rest() == [2, 3, 4, 5, 6]
    first, *others = reader.before
    assert first is None
    assert [mod_revision_of(other) for other in others] == [2, 3, 4, 5]


def test_stalled_watcher_loses_its_compacted_history_after_two_cleanup_intervals():
    reader = SlowWatchClient()
    for _ in range(2):
        reader.v3.watchers.release_stalled_watcher_history()
    assert reader.take_the_rest() == [2, "compacted"]


@pytest.mark.parametrize(
    ("limit", "received"), [(1500, [3, 4, 5, 6]), (1000, ["compacted"])]
)
def test_compacted_history_kept_for_slow_watchers_has_a_byte_limit(limit, received):
    assert SlowWatchClient(undelivered_bytes_max=limit).take_the_rest() == [
        2,
        *received,
    ]


def test_compacted_history_kept_for_slow_watchers_has_a_revision_limit(monkeypatch):
    monkeypatch.setattr(store, "UNDELIVERED_REVISIONS_MAX", 3)
    assert SlowWatchClient().take_the_rest() == [2, "compacted"]


def test_pinned_prev_kv_survives_compaction_until_it_is_unpinned():
    subject = Subject()
    for value in (b"1", b"2", b"3"):
        subject.put(b"a", value)
    change = subject.v3._store.log.at(3)
    hold = subject.v3.watchers.pin_prev_kv_records(change)
    subject.compact(4)
    subject.v3.publish()
    subject.collect_all_garbage()
    assert mod_revision_of(subject.v3.watchers.previous_record(change)) == 2
    del hold
    subject.collect_all_garbage()
    assert subject.v3.watchers.previous_record(change) is None


def test_snapshot_releases_the_history_that_it_has_encoded(subject):
    for _ in range(20):
        subject.put(b"a", bytes(50_000))
    subject.v3.publish()
    chunks = iter(subject.v3.snapshot().chunks)
    subject.compact(subject.v3.revision)
    for _ in range(15):
        next(chunks)
    subject.collect_all_garbage()
    assert 200_000 < subject.v3.size < 500_000


def test_compaction_revision_is_chosen_by_the_size_of_the_history(subject):
    v3 = subject.v3
    assert v3.readable_size == 0
    for _ in range(10):
        subject.put(b"a", bytes(10_000))
    v3.publish()
    revision = v3.oldest_revision_within(35_000)
    assert revision == v3.revision - 3
    subject.compact(revision)
    assert (
        30_000 < v3.readable_size - v3.live_size < 35_000 < v3.size - v3.readable_size
    )
    assert not v3.is_freed_up_to(revision)
    subject.collect_all_garbage()
    assert v3.is_freed_up_to(revision)
    assert v3.size == v3.readable_size


@pytest.mark.parametrize("needs_space", [False, True])
def test_watcher_that_replays_compacted_history_is_canceled_if_writes_need_space(
    subject, needs_space
):
    v3, batches = subject.v3, []
    for _ in range(5):
        subject.put(b"a")
    v3.publish()
    v3.watchers.watch(
        (b"a", b"b"),
        position=2,
        listener=Listener(
            on_changes=lambda changes, _: batches.append(len(changes)) is None,
            on_compacted=lambda: batches.append("compacted"),
        ),
        owner="client",
    )
    subject.compact(v3.revision)
    v3.watchers.needs_space = needs_space
    assert (v3.watchers.is_catching_up("client"), v3.watchers.is_catching_up(None)) == (
        True,
        False,
    )
    while v3.watchers.notify_unsynced("client"):
        pass
    assert batches == ["compacted" if needs_space else 5]


def test_canceled_watcher_leaves_no_backlog(subject):
    v3 = subject.v3
    subject.put(b"a")
    v3.watchers.cancel(v3.watchers.watch((b"a", b"b"), position=2, listener=Listener()))
    assert not v3.watchers.notify_unsynced()
    assert not v3.watchers.is_catching_up(None)


def test_encoded_size_is_a_close_upper_bound_through_deletion_and_compaction(subject):
    def check():
        subject.v3.publish()
        subject.collect_all_garbage()
        size = sum(map(len, subject.v3.snapshot().chunks))
        assert size - 60 <= subject.v3.encoded_size <= 1.5 * size

    for number in range(300):
        subject.put(b"a/key/%03d" % (number % 100), bytes(20))
    check()
    subject.delete(b"a", b"b")
    check()
    for _ in range(2):  # The tombstones of the compacted revision are still encoded.
        subject.compact(subject.v3.revision)
        check()
        subject.put(b"other")


@pytest.mark.slow
def test_store_that_has_shrunk_needs_about_the_memory_of_one_that_never_grew():
    def memory_after_shrinking_from(count):
        tracemalloc.start()
        try:
            subject = Subject()
            for first in [*range(0, count, 100)] * 2:
                names = (b"%05d" % number for number in range(first, first + 100))
                subject.txn(success=[{"request_put": {"key": key}} for key in names])
            subject.delete(b"01000", b"a")
            # The store keeps one emptied dict of the last revision with several keys.
            subject.delete(b"00998", b"a")
            subject.compact(subject.put(b"last").revision)
            subject.v3.publish()
            subject.collect_all_garbage()
            subject.bodies.clear()
            used, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        return used

    assert memory_after_shrinking_from(20_000) < 2 * memory_after_shrinking_from(1000)


def test_key_that_was_deleted_twice_is_listed_after_its_first_tombstone_is_freed():
    subject = Subject()
    subject.put(b"a", b"first")
    subject.delete(b"a")
    revision = subject.put(b"a", b"second").revision
    subject.delete(b"a")
    subject.compact(revision)
    subject.v3.publish()
    subject.collect_all_garbage()
    assert subject.v3.reader.store.log.first == revision
    (found,), _ = subject.range(b"a", b"z", revision=revision)
    assert found.value == b"second"


def test_old_tombstone_can_be_freed_while_its_key_is_being_deleted_again(subject):
    keys = [b"%04d" % number for number in range(1500)]
    subject.put(keys[0])
    subject.delete(keys[0])
    for key in keys:
        subject.put(key)
    before = subject.v3.revision
    subject.compact(before)
    publish(subject)
    deletion = pb.DeleteRangeRequest(key=b"0", range_end=b"\0")
    body = pb.Request(delete_range=deletion).SerializeToString()
    for _ in subject.v3.apply(index=1, time_ns=0, body=body).steps:
        if subject.v3._store.deleted.get(keys[0]) == before + 1:
            subject.collect_all_garbage()
    for _ in range(3000):  # A read of a recent revision would use the change log.
        subject.put(b"other")
    found, _ = subject.range(b"0", b"0002", revision=before)
    assert [kv.key for kv in found] == keys[:2]
