"""
Long reads beside writes and compactions.

No step size is patched, because that would have no effect on the native build.
"""

from itertools import product

import pytest

from kvd.errors import InvariantViolated
from kvd.store.mvcc.revision_pins import RevisionPins
from kvd.store.protobuf import messages as pb
from tests.support.sizes import sized
from tests.unit.store.mvcc import long_reads
from tests.unit.store.mvcc.conftest import finished
from tests.unit.store.mvcc.long_reads import KEYS, READS, Workload

each_read = pytest.mark.parametrize("read", READS)
FREED = "was freed during a read"


@pytest.fixture
def workload():
    return Workload()


@pytest.fixture
def ignored_pins(monkeypatch):
    """Plant a bug: garbage collection sees no pins. Their module is never compiled."""
    monkeypatch.setattr(RevisionPins, "oldest", lambda _: None)
    monkeypatch.setattr(RevisionPins, "__len__", lambda _: 0)


def disturb(workload):
    """Write, and maybe compact and free a part of the history, or all of it."""
    random, model = workload.random, workload.model
    workload.write_randomly(random.choice([1, 40]))
    if random.random() < 0.5:
        workload.compact(random.choice([model.compacted + 1, model.revision]))
    workload.v3.collect_garbage(random.choice([0, 5, 50, 5000]))


def is_correct_despite_disturbances(workload, read):
    disturb(workload)
    steps, expected = read(workload)
    try:
        while True:
            next(steps)
            disturb(workload)
    except StopIteration as done:
        return done.value == expected


@each_read
def test_long_read_matches_the_model_beside_writes_and_compactions(workload, read):
    for _ in range(sized(4, small=2)):
        assert is_correct_despite_disturbances(workload, read)


@pytest.mark.usefixtures("ignored_pins")
@each_read
def test_without_pins_a_long_read_fails_but_is_never_wrong(workload, read):
    errors = []
    for _ in range(sized(8, small=4)):
        try:
            assert is_correct_despite_disturbances(workload, read)
        except InvariantViolated as error:
            errors.append(str(error))
    assert errors
    assert all(FREED in error for error in errors)


@each_read
def test_abandoned_read_releases_its_pin(workload, read):
    steps, _ = read(workload)
    for _ in range(2):
        next(steps)
        assert workload.v3.reader.store.is_pinned
    del steps
    assert not workload.v3.reader.store.is_pinned


@each_read
def test_completed_read_releases_its_pin(workload, read):
    steps, _ = read(workload)
    finished(steps)
    assert not workload.v3.reader.store.is_pinned


def start_and_compact_just_above_the_pin(workload, read):
    """Such a compaction frees overwritten records, but no change after the pin."""
    pinned = workload.model.revision
    steps, expected = read(workload)
    next(steps)
    workload.write(KEYS[-10:])
    workload.compact(pinned + 1)
    workload.subject.collect_all_garbage()
    return steps, expected


# These pin the revision that they read. The others pin all history.
each_read_of_one_revision = pytest.mark.parametrize(
    "read", [long_reads.current_range, long_reads.read_only_txn, long_reads.prev_kv]
)


@each_read_of_one_revision
def test_compaction_just_above_the_pin_does_not_change_a_read(workload, read):
    steps, expected = start_and_compact_just_above_the_pin(workload, read)
    assert finished(steps) == expected


@pytest.mark.usefixtures("ignored_pins")
@each_read_of_one_revision
def test_without_pins_a_compaction_just_above_the_pin_fails_a_read(workload, read):
    steps, _ = start_and_compact_just_above_the_pin(workload, read)
    with pytest.raises(InvariantViolated, match=FREED):
        next(steps)


@pytest.mark.parametrize(
    ("read", "freed"), [*product(READS, [0, 20, 70, 1000])][:: sized(1, small=3)]
)
def test_read_can_start_at_any_point_of_a_collection(workload, read, freed):
    """The points are before, within a revision, within old records, and after."""
    workload.write_randomly(40)
    workload.compact()
    workload.subject.collect_all_garbage()
    workload.write_randomly(40)
    workload.compact()
    workload.v3.collect_garbage(freed)
    assert workload.v3.has_garbage == (freed < 1000)
    steps, expected = read(workload)
    next(steps)
    workload.subject.collect_all_garbage()
    assert finished(steps) == expected


def test_prev_kv_that_was_compacted_before_the_pin_is_absent_without_an_error(workload):
    workload.write(KEYS[:1])
    change = workload.v3.reader.store.log.at(3)
    workload.compact()
    workload.subject.collect_all_garbage()
    pin = workload.v3.watchers.pin_prev_kv_records(change)
    workload.write(KEYS[:1])
    workload.compact()
    workload.subject.collect_all_garbage()
    pin.check()
    assert workload.v3.watchers.previous_record(change) is None


@pytest.mark.usefixtures("ignored_pins")
def test_without_pins_a_snapshot_fails_instead_of_moving_its_pin(workload):
    chunks = iter(workload.v3.snapshot().chunks)
    for _ in range(5):
        next(chunks)
    workload.write(KEYS[:1])
    workload.compact()
    workload.subject.collect_all_garbage()
    with pytest.raises(InvariantViolated, match=FREED):
        next(chunks)


@pytest.mark.usefixtures("ignored_pins")
@pytest.mark.parametrize(
    "replace_store",
    [
        lambda v3: finished(v3.bump_revision(100)),
        lambda v3: (
            finished(v3.prepare_restore(version=0, chunks=[]))(),
            v3.collect_garbage(1),
        ),
    ],
    ids=["keys-moved", "freed"],
)
def test_without_pins_a_read_of_a_replaced_store_fails(workload, replace_store):
    steps, _ = long_reads.current_range(workload)
    next(steps)
    workload.v3.publish()
    replace_store(workload.v3)
    with pytest.raises(InvariantViolated, match=FREED):
        next(steps)


def test_range_of_a_transaction_fails_if_its_history_was_freed_before_it(workload):
    reader = workload.v3.reader
    txn = pb.TxnRequest(success=[{"request_range": {"key": KEYS[0]}}])
    (pending,) = finished(reader.evaluate_read_only_txn(txn)).value.results
    workload.write(KEYS[:1])
    workload.compact()
    workload.subject.collect_all_garbage()
    with pytest.raises(InvariantViolated, match="freed before its ranges were read"):
        reader.evaluate_range(pending.request, pending.view)
