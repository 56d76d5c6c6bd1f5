"""Freeing compacted history while there are no writes."""

import pytest

from kvd.frontend.v3.garbage_collector import (
    POLL_SECONDS,
    STALLED_WATCHER_POLLS,
    GarbageCollector,
)
from kvd.store.mvcc import messages as pb
from tests.frontend.v3.asked import Asked


@pytest.fixture
def asked():
    return Asked()


def apply(asked, **request):
    body = pb.Request(**request).SerializeToString()
    asked.v3.apply(index=1, time_ns=0, body=body)


def test_compacted_history_is_freed_without_any_writes(asked):
    collection = GarbageCollector(asked.context)
    collection.start()
    for _ in range(2000):
        apply(asked, put=pb.PutRequest(key=b"a", value=b"x" * 100))
    while asked.v3.publish():
        pass
    size = asked.v3.size
    apply(asked, compaction=pb.CompactionRequest(revision=asked.v3.revision))
    assert not asked.v3.publish()
    asked.clock.advance(POLL_SECONDS)
    assert not asked.v3.has_garbage
    assert asked.v3.size < size / 500
    collection.stop()
    collection.stop()
    assert not asked.clock.getDelayedCalls()


def test_stalled_watcher_delays_freeing_compacted_history_only_briefly(asked):
    collection = GarbageCollector(asked.context)
    collection.start()
    asked.v3.watch((b"a", b"b"), position=2, callback=lambda *_: False)
    for _ in range(3):
        apply(asked, put=pb.PutRequest(key=b"a", value=b"x" * 100))
    while asked.v3.publish():
        pass
    apply(asked, compaction=pb.CompactionRequest(revision=asked.v3.revision))
    seconds = 0
    while asked.v3.size > asked.v3.live_size:
        asked.clock.advance(POLL_SECONDS)
        seconds += POLL_SECONDS
    assert STALLED_WATCHER_POLLS < seconds / POLL_SECONDS <= 2 * STALLED_WATCHER_POLLS
    collection.stop()
