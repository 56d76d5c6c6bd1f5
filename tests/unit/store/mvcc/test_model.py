"""Random v3 histories, compared with a model that copies the state per revision."""

import itertools

import google_crc32c
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.base import sorted_map
from kvd.store.mvcc import (
    change_log,
    machine,
    ranges,
    snapshot,
    transaction,
    watchers,
)
from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.records import is_deletion, key_of, mod_revision_of
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from tests.support.internal_sizes import with_drawn_sizes
from tests.support.native import STEP_SIZES
from tests.support.sizes import random_runs
from tests.support.watch_listener import Listener

from .conftest import Model, Subject, finished

KEYS = [b"a", b"a\0", b"ab", b"b", b"b\xff", b"b\xff\xff", b"c", b"\xff"]
ENDS = [b"", b"\0", b"a", b"b", b"c", b"c\0", b"\xff"]
keys = st.sampled_from(KEYS)
ends = st.sampled_from(ENDS)
values = st.sampled_from([b"", b"1", b"2", b"x" * 200])
puts = st.tuples(st.just("put"), keys, values)
deletions = st.tuples(st.just("delete"), keys, ends)
steps = st.lists(
    st.one_of(
        puts,
        puts,
        deletions,
        st.tuples(st.just("txn"), st.lists(st.tuples(keys, values), max_size=4)),
        st.tuples(st.just("compact"), st.integers(0, 30)),
        st.tuples(st.just("forget"), st.integers(1, 5)),
        st.tuples(st.just("restore")),
        st.tuples(st.just("watch"), keys, ends, st.integers(0, 30)),
        st.tuples(st.just("publish")),
        st.tuples(st.just("late")),
    ),
    max_size=40,
)


@pytest.fixture(autouse=True, scope="module", params=STEP_SIZES)
def _steps(request):
    """Run with the default step sizes, and with tiny ones that force many steps."""
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "small steps":
            patch.setattr(ranges, "STEP_KEYS", 2)
            patch.setattr(transaction, "STEP_KEYS", 2)
            patch.setattr(machine, "STEP_KEYS", 2)
            patch.setattr(machine, "GC_STEP_CHANGES", 1)
            patch.setattr(sorted_map, "_RUN_MAX", 3)
            patch.setattr(Subject, "matches_max", 2)
            patch.setattr(watchers, "CALLBACKS_MAX", 1)
            patch.setattr(snapshot, "_STEP_ITEMS", 2)
            patch.setattr(change_log, "_PART_MAX", 2)
        yield


class CheckedWatcher:
    """A watcher that records its changes and checks them against the model."""

    def __init__(self, subject, key, range_end, position):
        self.key_range = interval(key, range_end)
        self.position = position
        self.changes = []
        self.compacted = False
        self.watcher = subject.v3.watchers.watch(
            self.key_range,
            position=position,
            listener=Listener(self.on_changes, self.on_compacted),
        )

    def on_compacted(self):
        self.compacted = True

    def on_changes(self, changes, revision):
        assert changes
        assert all(mod_revision_of(change) <= revision for change in changes)
        self.changes += changes
        return True

    def check(self, model, *, complete):
        first, end = self.key_range
        expected = [
            (revision, key, state is None)
            for revision in sorted(model.events)
            if revision >= self.position
            for key, state in model.events[revision]
            if first <= key and (end is None or key < end)
        ]
        received = [
            (mod_revision_of(c), key_of(c), is_deletion(c)) for c in self.changes
        ]
        assert received == expected[: len(received)]
        if complete and not self.compacted:
            assert received == expected


def run(subject, model, step, received):
    match step:
        case "put", key, value:
            subject.put(key, value)
            model.change([(key, (value, 0))])
        case "delete", key, range_end:
            subject.delete(key, range_end)
            found = model.select(model.revision, *interval(key, range_end))
            model.change([(item, None) for item in found])
        case "txn", changes:
            changes = dict(changes)
            subject.txn(
                success=[
                    pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))
                    for key, value in changes.items()
                ]
            )
            model.change([(key, (value, 0)) for key, value in changes.items()])
        case "compact", revision:
            if model.compacted < revision <= model.revision:
                subject.compact(revision)
                model.compacted = revision
        case "forget", most:
            subject.v3.collect_garbage(most)
        case "watch", key, range_end, position:
            position = max(position, model.compacted, 2)
            received.append(CheckedWatcher(subject, key, range_end, position))
        case ("publish",):
            subject.v3.publish()
        case ("late",):
            subject.v3.watchers.notify_unsynced()
        case ("restore",):
            section = subject.v3.snapshot()
            chunks = list(section.chunks)
            for _ in range(2):  # Restore twice, into a state machine that has watchers.
                restoring = subject.v3.prepare_restore(version=1, chunks=chunks)
                finished(restoring)()


def check(subject, model):
    assert subject.v3.revision == model.revision
    for revision in range(max(1, model.compacted), model.revision + 1):
        for key, range_end in itertools.product(KEYS[:5], ENDS):
            expected = model.select(revision, *interval(key, range_end))
            found, result = subject.range(key, range_end, revision=revision)
            assert found == [state.message(key) for key, state in expected.items()]
            assert result.count == len(expected)
    found, _ = subject.range(b"\0", b"\0")
    assert found == [
        state.message(key)
        for key, state in sorted(model.states[model.revision].items())
    ]


@settings(max_examples=100, deadline=None)
@given(steps, st.integers(0, 1 << 32))
@pytest.mark.slow
@with_drawn_sizes
def test_reads_at_every_revision_match_the_reference_model(taken, seed):
    subject, model, received = Subject(), Model(), []
    for step in taken:
        run(subject, model, step, received)
        for item in received:
            item.check(model, complete=False)
    check(subject, model)
    while subject.v3.publish() or subject.v3.watchers.notify_unsynced():
        pass
    for item in received:
        item.check(model, complete=True)
    subject.collect_all_garbage()
    check(subject, model)


def etcd_hash(model, revision):
    """Compute HashKV from its definition, using the model's events."""
    crc = google_crc32c.value(b"key")
    states = model.states[revision] or model.states[max(model.compacted, 1)]
    live = {(state.modified, key) for key, state in states.items()}
    for at in range(2, revision + 1):
        for place, (key, state) in enumerate(model.events.get(at, ())):
            if at <= model.compacted and (at, key) not in live:
                continue
            name = at.to_bytes(8, "big") + b"_" + place.to_bytes(8, "big")
            if state is None:
                data = name + b"t" + pb.KeyValue(key=key).SerializeToString()
            else:
                data = name + state.message(key).SerializeToString()
            crc = google_crc32c.extend(crc, data)
    return crc


@settings(max_examples=80, deadline=None)
@given(steps, st.integers(0, 1 << 32))
@pytest.mark.slow
@with_drawn_sizes
def test_kv_hashes_match_a_reference_hash_and_survive_compaction_and_snapshots(
    taken, seed
):
    subject, model = Subject(), Model()
    for step in taken:
        run(subject, model, step, [])
    for revision in range(max(1, model.compacted), model.revision + 1):
        found = finished(subject.v3.reader.hash_kv(revision))
        assert found == (etcd_hash(model, revision), model.compacted)
    other = subject.restored()
    assert finished(other.v3.compute_checksum()) == finished(
        subject.v3.compute_checksum()
    )
    other.collect_all_garbage()
    assert finished(other.v3.compute_checksum()) == finished(
        subject.v3.compute_checksum()
    )
    assert finished(other.v3.reader.hash_kv(0)) == finished(
        subject.v3.reader.hash_kv(0)
    )
    check(other, model)


@settings(max_examples=random_runs(80), deadline=None)
@given(steps, st.integers(0, 1 << 32))
@with_drawn_sizes
def test_store_size_is_the_same_after_a_restore(taken, seed):
    subject, model = Subject(), Model()
    for step in taken:
        run(subject, model, step, [])
    other = subject.restored()
    for item in (subject, other):
        while item.v3.publish() or item.v3.watchers.notify_unsynced():
            pass
        item.collect_all_garbage()
    again = other.v3
    assert (subject.v3.size, subject.v3.live_size) == (again.size, again.live_size)
    assert subject.v3.readable_size == again.readable_size == again.size
    assert subject.v3.encoded_size == again.encoded_size


def test_range_in_progress_is_unaffected_by_a_snapshot_restore():
    subject = Subject()
    for number in range(1100):
        subject.put(b"%d" % number)
    everything = pb.RangeRequest(key=b"\0", range_end=b"\0")
    expected = finished(subject.v3.reader.evaluate_range(everything))
    reading = subject.v3.reader.evaluate_range(everything)
    next(reading)
    run_to_completion(subject.v3.prepare_restore(version=0, chunks=()))()
    for _ in range(1000):
        subject.v3.collect_garbage(100)
    assert finished(reading) == expected
    del reading
    subject.collect_all_garbage()
    assert not subject.v3.has_garbage
