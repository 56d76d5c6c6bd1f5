"""How much of the history watchers read when they catch up."""

from collections import Counter

import pytest

from kvd.store.mvcc.history_skipper import LOOKUP_KEYS_LIMIT
from kvd.store.mvcc.store import Store
from kvd.store.mvcc.watchers import WatcherGroup

from .conftest import Subject
from .watcher_helpers import RecordingWatcher, deliver_all, put

pytestmark = pytest.mark.source_only("patches compiled code")


@pytest.fixture
def work(monkeypatch):
    """Counts the changes that are scanned, and the intervals that are looked up."""
    counts = Counter()

    def count(owner, method, name):
        original = getattr(owner, method)

        def counted(*args, **kwargs):
            counts[name] += 1
            return original(*args, **kwargs)

        monkeypatch.setattr(owner, method, counted)

    count(WatcherGroup, "_queue_change", "scanned")
    count(Store, "next_change", "lookups")
    return counts


def put_other_key(subject, count=499):
    for _ in range(count):
        subject.put(b"z")
    subject.v3.publish()


def create_keys(subject, count):
    for number in range(count):
        subject.put(b"a%d" % number)


@pytest.mark.parametrize("end", [b"", b"b", b"m"])
def test_watcher_skips_the_history_before_between_and_after_its_events(
    subject, work, end
):
    for write in (subject.put, subject.delete, subject.put):
        put_other_key(subject)
        write(b"a")
    put_other_key(subject)
    recorder = RecordingWatcher(subject, b"a", end, position=2)
    deliver_all(subject)
    assert recorder.received == ["+a501", "-a1001", "+a1501"]
    assert work.total() < 100


def test_watcher_at_the_compacted_revision_skips_the_history_after_it(subject, work):
    subject.put(b"a")
    subject.delete(b"a")
    subject.compact(3)
    put_other_key(subject)
    subject.collect_all_garbage()
    subject = subject.restored()  # No key history lists the deletion now.
    subject.v3.publish()
    recorder = RecordingWatcher(subject, b"a", position=3)
    deliver_all(subject)
    assert recorder.received == ["-a3"]
    assert work["scanned"] == 1


def test_paused_watcher_of_a_busy_key_does_not_keep_its_group_from_skipping(work):
    subject = Subject(matches_max=10)
    put_other_key(subject)
    quiet = RecordingWatcher(subject, b"a", position=2)
    RecordingWatcher(subject, b"z", position=2, accepts=False)
    deliver_all(subject)
    assert subject.v3.watchers.is_synced(quiet.watcher)
    assert work.total() < 50


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("keys", [LOOKUP_KEYS_LIMIT - 1, LOOKUP_KEYS_LIMIT])
def test_large_interval_is_scanned_after_one_lookup(subject, work, keys, is_deleted):
    create_keys(subject, keys)
    if is_deleted:
        subject.delete(b"a", b"b")
    position = subject.v3.revision + 1
    put_other_key(subject, 50)
    RecordingWatcher(subject, b"a", b"b", position=position)
    deliver_all(subject)
    assert work == Counter(lookups=1, scanned=50 if keys == LOOKUP_KEYS_LIMIT else 0)


def test_interval_that_changes_often_is_rarely_looked_up(subject, work):
    create_keys(subject, 100)
    for _ in range(200):
        subject.put(b"a0")
        put_other_key(subject, 2)
    recorder = RecordingWatcher(subject, b"a", b"b", position=2)
    deliver_all(subject)
    assert len(recorder.received) == 300
    assert work["lookups"] == 2


def test_new_watchers_read_no_history_and_catch_up_in_bounded_batches(work):
    subject = Subject(matches_max=20)
    create_keys(subject, 10)
    put(subject, *[b"z%d" % number for number in range(100)])
    subject.v3.publish()
    for number in range(50):
        RecordingWatcher(subject, b"a", b"b%d" % number, position=12)
    assert not work
    assert subject.v3.watchers.notify_unsynced()
    assert work == {"lookups": 2}


def test_only_the_large_revision_that_changed_a_watched_key_is_scanned(subject, work):
    for key in (b"b", b"a", b"b"):
        put(subject, key, *[b"z%d" % number for number in range(99)])
    subject.v3.publish()
    recorder = RecordingWatcher(subject, b"a", position=2)
    deliver_all(subject)
    assert recorder.received == ["+a3"]
    assert work == {"lookups": 2, "scanned": 100}
