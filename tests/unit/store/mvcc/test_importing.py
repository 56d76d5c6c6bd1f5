"""Importing keys with their revisions into the v3 store."""

from random import Random

import pytest

from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.alarms import CORRUPT, NO_SPACE
from kvd.store.mvcc.importing import (
    BAD_KEY_COUNT,
    BAD_REVISIONS,
    KEYS_MAX,
    REVISION_MAX,
)
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.protobuf import messages as pb
from tests.support.internal_sizes import with_drawn_sizes
from tests.support.sizes import random_runs
from tests.support.watch_listener import Listener
from tests.unit.store.mvcc.conftest import Subject, finished


def kv(key, created=5, modified=7, version=2, **more):
    return pb.KeyValue(
        key=key, create_revision=created, mod_revision=modified, version=version, **more
    )


def import_keys(subject, *kvs):
    return subject.submit(import_keys=pb.ImportKeysRequest(kvs=kvs))


def everything(subject, **more):
    return subject.range(b"\0", b"\0", **more)[0]


def watch(subject, position):
    """Return the list of a watcher's notifications; an empty one means "compacted"."""
    received = []

    def receive(changes, _revision):
        received.append(changes)
        return True

    listener = Listener(receive, on_compacted=lambda: received.append([]))
    subject.v3.watchers.watch(EVERYTHING, position=position, listener=listener)
    return received


def publish(subject):
    while subject.v3.publish() or subject.v3.watchers.notify_unsynced():
        pass


def test_changes_of_a_revision_stay_readable_after_a_later_key_import(
    subject,
):
    first = subject.put(b"a").revision
    imported = import_keys(subject, kv(b"b")).revision
    second = subject.put(b"c").revision
    import_keys(subject, kv(b"d"))
    keys = [
        [key for key, _ in subject.v3.changes_at(revision).items()]
        for revision in (first, imported, second)
    ]
    assert keys == [[b"a"], [], [b"c"]]


def test_imported_keys_keep_their_revisions_and_later_writes_get_higher_ones(subject):
    kvs = [kv(b"a", value=b"1"), kv(b"b", 300, 900, 41)]
    assert import_keys(subject, *kvs).revision == 900
    assert everything(subject) == kvs
    subject.put(b"b", b"2")
    assert everything(subject)[1] == kv(b"b", 300, 901, 42, value=b"2")
    assert everything(subject, revision=900) == kvs


def test_every_key_import_raises_the_store_revision(subject):
    import_keys(subject, kv(b"a", modified=900))
    assert import_keys(subject, kv(b"a")).revision == 901


def test_import_compacts_all_older_revisions(subject):
    subject.put(b"a")
    import_keys(subject, kv(b"b"))
    with pytest.raises(rpc_errors.RequestRejected) as raised:
        everything(subject, revision=6)
    assert raised.value.rejection == rpc_errors.COMPACTED
    assert subject.v3.watchers.oldest_watchable_revision == 8


@pytest.mark.parametrize("position", range(2, 9))
def test_watcher_gets_a_compacted_error_unless_it_starts_after_the_import(
    subject, position
):
    subject.put(b"a")
    received = watch(subject, position)
    import_keys(subject, kv(b"b", modified=7))
    subject.put(b"c")
    publish(subject)
    assert [len(changes) for changes in received] == [1 if position == 8 else 0]


def test_import_can_move_keys_between_leases(subject):
    subject.grant(1)
    subject.grant(2)
    for key in (b"a", b"b", b"c"):
        subject.put(key, lease=1)
    import_keys(subject, kv(b"a", lease=2), kv(b"b"), kv(b"d", lease=1))
    subject.revoke(1)
    assert [found.key for found in everything(subject)] == [b"a", b"b"]
    subject.revoke(2)
    assert [found.key for found in everything(subject)] == [b"b"]


@pytest.mark.parametrize(
    ("kvs", "error"),
    [
        ([], BAD_KEY_COUNT),
        ([kv(b"a")] * (KEYS_MAX + 1), BAD_KEY_COUNT),
        ([kv(b"a"), kv(b"")], rpc_errors.EMPTY_KEY),
        ([kv(b"a"), kv(b"b", lease=9)], rpc_errors.LEASE_NOT_FOUND),
        ([kv(b"a", created=0)], BAD_REVISIONS),
        ([kv(b"a", created=8)], BAD_REVISIONS),
        ([kv(b"a", modified=REVISION_MAX + 1)], BAD_REVISIONS),
        ([kv(b"a", version=0)], BAD_REVISIONS),
        ([kv(b"a", version=REVISION_MAX + 1)], BAD_REVISIONS),
    ],
)
def test_an_invalid_import_changes_nothing(subject, kvs, error):
    assert import_keys(subject, *kvs) == error
    assert (subject.v3.revision, everything(subject)) == (1, [])


@pytest.mark.parametrize(
    ("alarm", "error"), [(NO_SPACE, rpc_errors.NO_SPACE), (CORRUPT, rpc_errors.CORRUPT)]
)
def test_import_is_rejected_while_an_alarm_is_active(subject, alarm, error):
    subject.submit(alarm=pb.AlarmRequest(action=1, memberID=1, alarm=alarm))
    assert import_keys(subject, kv(b"a")) == error


def test_readers_that_started_before_an_import_do_not_see_it(subject):
    for number in range(1500):
        subject.put(b"%04d" % number)
    request = pb.RangeRequest(key=b"\0", range_end=b"\0")
    expected = (
        finished(subject.v3.reader.evaluate_range(request)),
        finished(subject.v3.compute_checksum()),
    )
    readers = subject.v3.reader.evaluate_range(request), subject.v3.compute_checksum()
    chunks, saved = subject.v3.snapshot().chunks, list(subject.v3.snapshot().chunks)
    next(readers[0])
    import_keys(subject, kv(b"1400"), kv(b"new"))
    subject.delete(b"1401")
    publish(subject)
    subject.collect_all_garbage()
    assert tuple(map(finished, readers)) == expected
    assert list(chunks) == saved
    assert len(everything(subject)) == 1500


def test_txn_applied_just_before_an_import_reads_the_state_from_before_it(subject):
    """The ranges of a transaction are evaluated after the whole batch is applied."""
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
    subject.put(b"a", b"0")
    selections = []
    for value in (b"1", b"2"):
        selections += subject.txn(success=[read]).value.results
        import_keys(subject, kv(b"a", 2, 2, value=value))
    found = [
        finished(subject.v3.reader.evaluate_range(s.request, s.view))
        for s in selections
    ]
    values = [pb.KeyValue.FromString(result.records[0]).value for result in found]
    assert values == [b"0", b"1"]


def test_imported_keys_that_share_a_revision_stay_distinct_in_an_etcd_export(subject):
    import_keys(subject, kv(b"a"), kv(b"c"))
    import_keys(subject, kv(b"b"), kv(b"d", modified=8))
    names = [
        name for items in subject.v3.reader.export_key_bucket()() for name, _ in items
    ]
    assert len(names) == 4
    assert names == sorted(set(names))


@pytest.mark.parametrize("seed", range(random_runs(20)))
@with_drawn_sizes
def test_checksum_after_imports_does_not_depend_on_garbage_collection_or_restores(seed):
    random, eager, lazy = Random(seed), Subject(), Subject()
    eager.grant(1)
    for _ in range(40):
        keys = random.sample([b"a", b"b", b"c", b"d", b"e"], 3)
        action = random.randrange(4)
        if action == 0:
            modified, lease = random.randrange(1, 60), random.randrange(2)
            import_keys(eager, *(kv(key, 1, modified, lease=lease) for key in keys))
        elif action == 1:
            eager.delete(keys[0])
        elif action == 2:
            eager.compact(eager.v3.revision)
        else:
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in keys]
            eager.txn(success=puts)
        publish(eager)
        eager.collect_all_garbage()
        for body in eager.bodies[len(lazy.bodies) :]:
            lazy.apply(body)
        states = [
            (
                finished(v3.compute_checksum()),
                finished(v3.reader.hash_kv(0)),
                v3.live_size,
            )
            for v3 in (eager.v3, lazy.v3, eager.restored().v3)
        ]
        assert states[0] == states[1] == states[2]
    import_keys(eager, kv(b"a"))
    assert eager.v3.size == eager.v3.live_size


@pytest.mark.parametrize("position", [2, 3, 22, 899, 900, 901])
def test_revision_bump_keeps_all_keys_and_compacts_all_earlier_revisions(
    subject, position
):
    subject.put(b"a")
    before = everything(subject)
    received = watch(subject, position)
    finished(subject.v3.bump_revision(900))
    assert everything(subject) == before
    subject.put(b"b")
    publish(subject)
    assert [len(changes) for changes in received] == [1 if position >= 900 else 0]


@pytest.mark.parametrize("writes", [0, 1])
@pytest.mark.parametrize("from_snapshot", [False, True])
def test_watch_can_start_at_exactly_the_revision_set_by_a_revision_bump(
    subject, from_snapshot, writes
):
    """Patroni watches from the revision of its listing, not from the next one."""
    subject.put(b"a")
    finished(subject.v3.bump_revision(900))
    for _ in range(writes):
        subject.put(b"a")
    subject.collect_all_garbage()
    original = subject
    if from_snapshot:
        section, subject = original.v3.snapshot(), Subject()
        finished(
            subject.v3.prepare_restore(version=section.version, chunks=section.chunks)
        )()
    assert finished(subject.v3.compute_checksum()) == finished(
        original.v3.compute_checksum()
    )
    assert (
        subject.v3.watchers.oldest_watchable_revision
        == subject.v3.compacted_revision
        == 900
    )
    received = watch(subject, 900)
    subject.put(b"b")
    publish(subject)
    assert [len(changes) for changes in received] == [writes + 1]
    subject.compact(901)
    subject.collect_all_garbage()
    assert everything(subject.restored()) == everything(subject)


def test_revisions_long_after_the_highest_import_are_exact_as_json_numbers():
    revision = REVISION_MAX + 10**15 + 1
    assert int(float(revision)) == revision
