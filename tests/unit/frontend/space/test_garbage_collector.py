"""Freeing compacted history while there are no writes."""

import pytest

from kvd.frontend.space.garbage_collector import POLL_SECONDS, STALLED_WATCHER_POLLS
from kvd.store.protobuf import messages as pb
from tests.support.watch_listener import Listener
from tests.unit.frontend.v3.harness import ServiceHarness


@pytest.fixture
def harness():
    return ServiceHarness()


def apply(harness, **request):
    body = pb.Request(**request).SerializeToString()
    harness.v3.apply(index=1, time_ns=0, body=body)


def test_compacted_history_is_freed_without_any_writes(harness):
    collection = harness.context.quota.collector
    collection.start()
    for _ in range(2000):
        apply(harness, put=pb.PutRequest(key=b"a", value=b"x" * 100))
    while harness.v3.publish():
        pass
    size = harness.v3.size
    apply(harness, compaction=pb.CompactionRequest(revision=harness.v3.revision))
    assert not harness.v3.publish()
    harness.clock.advance(POLL_SECONDS)
    assert not harness.v3.has_garbage
    assert harness.v3.size < size / 500
    collection.stop()
    collection.stop()
    assert not harness.clock.getDelayedCalls()


def test_stalled_watcher_delays_freeing_compacted_history_only_briefly(harness):
    collection = harness.context.quota.collector
    collection.start()
    harness.v3.watchers.watch(
        (b"a", b"b"), position=2, listener=Listener(lambda *_: False)
    )
    for _ in range(3):
        apply(harness, put=pb.PutRequest(key=b"a", value=b"x" * 100))
    while harness.v3.publish():
        pass
    apply(harness, compaction=pb.CompactionRequest(revision=harness.v3.revision))
    seconds = 0
    while harness.v3.size > harness.v3.live_size:
        harness.clock.advance(POLL_SECONDS)
        seconds += POLL_SECONDS
    assert STALLED_WATCHER_POLLS < seconds / POLL_SECONDS <= 2 * STALLED_WATCHER_POLLS
    collection.stop()


@pytest.mark.parametrize("holder", ["snapshot", "stalled watcher", "new events"])
def test_physical_compaction_waits_until_the_history_is_freed(harness, holder):
    collector, v3 = harness.context.quota.collector, harness.v3
    collector.start()
    snapshot = v3.snapshot() if holder == "snapshot" else None
    v3.watchers.watch(
        (b"a", b"b"),
        position=2,
        listener=Listener(lambda *_: holder != "stalled watcher"),
    )
    for _ in range(3):
        apply(harness, put=pb.PutRequest(key=b"a", value=b"x" * 100))
    v3.publish(is_paused=holder == "new events")
    apply(harness, compaction=pb.CompactionRequest(revision=v3.revision))
    freed = collector.when_freed(v3.revision)
    harness.clock.advance(0)
    assert not freed.called
    del snapshot
    v3.publish()
    harness.clock.pump([POLL_SECONDS] * 2)
    assert freed.called
    assert v3.size == v3.live_size


def test_memory_is_returned_once_after_the_store_has_shrunk(harness):
    collector, calls = harness.context.quota.collector, []
    collector.on_shrunk = lambda: calls.append(harness.v3.size)
    collector.start()
    for _ in range(20):
        apply(harness, put=pb.PutRequest(key=b"a", value=bytes(1 << 20)))
    harness.v3.publish()
    harness.clock.advance(POLL_SECONDS)
    apply(harness, compaction=pb.CompactionRequest(revision=harness.v3.revision))
    harness.clock.pump([POLL_SECONDS] * 3)
    assert calls == [harness.v3.live_size]
