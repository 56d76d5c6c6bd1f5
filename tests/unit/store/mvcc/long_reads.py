"""
Each kind of read that takes several steps, with the result that a model expects.

A function in ``READS`` takes a :class:`Workload`, and returns the steps of a read that
has not started yet, and the value that they must return.
"""

import random
import struct

from google_crc32c import value as crc32c

from kvd.store.mvcc import ranges
from kvd.store.mvcc.change_log import iter_changes
from kvd.store.protobuf import messages as pb
from tests.unit.store.mvcc.conftest import Model, Subject, finished

KEYS = [b"%05d" % number for number in range(3 * ranges.STEP_KEYS)]
VALUE_BYTES = 3 * ranges.STEP_BYTES // len(KEYS)
ALL_KEYS = {"key": b"\0", "range_end": b"\0"}


class Workload:
    """A store that needs several steps for every read, and a model of it."""

    def __init__(self, seed=0):
        self.random = random.Random(seed)
        self.subject, self.model = Subject(), Model()
        self.v3 = self.subject.v3
        self.write(KEYS)

    def write(self, puts, deletions=()):
        """Change keys in one revision."""
        value = (b"%d" % self.model.revision).ljust(VALUE_BYTES)
        operations = [{"request_put": {"key": key, "value": value}} for key in puts]
        operations += [{"request_delete_range": {"key": key}} for key in deletions]
        self.subject.txn(success=operations)
        self.model.change(
            [(key, (value, 0)) for key in puts] + [(key, None) for key in deletions]
        )
        while self.v3.watchers.notify_synced():
            pass

    def write_randomly(self, count=40):
        keys = self.random.sample(KEYS, count)
        self.write(keys[count // 4 :], keys[: count // 4])

    def compact(self, revision=None):
        self.model.compacted = revision or self.model.revision
        self.subject.compact(self.model.compacted)

    def records_at(self, revision):
        state = self.model.select(revision, b"", None)
        return [it.message(key).SerializeToString() for key, it in state.items()]

    def key_bucket(self, live_at, tombstones_from):
        """Return what etcd has in its ``key`` bucket."""
        model, items = self.model, []
        for revision, events in model.events.items():
            for position, (key, state) in enumerate(events):
                name = struct.pack(">QcQ", revision, b"_", position)
                if state is None:
                    if revision >= tombstones_from:
                        items.append((name + b"t", pb.KeyValue(key=key)))
                elif (
                    revision > model.compacted
                    or model.states[live_at].get(key) == state
                ):
                    items.append((name, state.message(key)))
        return [(name, message.SerializeToString()) for name, message in items]


def _collect(items):
    collected = []
    for item in items:
        collected.append(item)
        yield
    return collected


def _then(steps, convert):
    return convert((yield from steps))


def _range(workload, expected, **options):
    steps = workload.v3.reader.evaluate_range(pb.RangeRequest(**ALL_KEYS, **options))
    return _then(steps, lambda it: (it.count, it.records)), (len(expected), expected)


def current_range(workload):
    return _range(workload, workload.records_at(workload.model.revision))


def oldest_range(workload):
    revision = max(workload.model.compacted, 2)
    return _range(workload, workload.records_at(revision), revision=revision)


def sorted_range(workload):
    expected = workload.records_at(workload.model.revision)[::-1]
    return _range(workload, expected, sort_order="DESCEND")


def read_only_txn(workload):
    reader, model = workload.v3.reader, workload.model
    compares = [pb.Compare(**ALL_KEYS, target="VERSION", result="GREATER")]
    compares += [
        pb.Compare(key=key, target="MOD", mod_revision=state.modified)
        for key, state in model.states[model.revision].items()
    ]
    txn = pb.TxnRequest(compare=compares, success=[{"request_range": ALL_KEYS}])

    def steps():
        result = (yield from reader.evaluate_read_only_txn(txn)).value
        if not result.succeeded:
            return "the wrong branch"
        (pending,) = result.results
        return (yield from reader.evaluate_range(pending.request, pending.view)).records

    return steps(), workload.records_at(model.revision)


def hash_kv(workload):
    model = workload.model
    items = workload.key_bucket(model.revision, model.compacted + 1)
    expected = crc32c(b"key" + b"".join(name + value for name, value in items))
    return workload.v3.reader.hash_kv(0), (expected, model.compacted)


def export(workload):
    compacted = workload.model.compacted
    steps = _then(
        _collect(workload.v3.reader.export_key_bucket()()),
        lambda batches: [item for batch in batches for item in batch],
    )
    return steps, workload.key_bucket(compacted, compacted)


def snapshot(workload):
    model, section = workload.model, workload.v3.snapshot()
    revisions = max(model.compacted, 2), model.revision
    version = section.version

    def restore(chunks):
        copy = Subject()
        finished(copy.v3.prepare_restore(version=version, chunks=chunks))()
        return [copy.range(**ALL_KEYS, revision=it)[1].records for it in revisions]

    expected = [workload.records_at(revision) for revision in revisions]
    return _then(_collect(section.chunks), restore), expected


def checksum(workload):
    """The checksum is kvd's own, so its model is a run that nothing interrupts."""
    expected = finished(workload.v3.compute_checksum())
    return workload.v3.compute_checksum(), expected


def prev_kv(workload):
    """Look up the records that a new revision replaces, as a watcher does."""
    model, hub = workload.model, workload.v3.watchers
    before = model.states[model.revision]
    keys = workload.random.sample(sorted(before), 8)
    workload.write(keys[2:], keys[:2])
    changes = list(iter_changes(workload.v3.reader.store.log.at(model.revision)))
    steps = _collect(map(hub.previous_record, changes))
    expected = [
        before[key].message(key).SerializeToString()
        for key, _ in model.events[model.revision]
    ]
    return hub.pin_prev_kv_records(changes[0]).protect(steps), expected


READS = [
    current_range,
    oldest_range,
    sorted_range,
    read_only_txn,
    hash_kv,
    export,
    snapshot,
    checksum,
    prev_kv,
]
