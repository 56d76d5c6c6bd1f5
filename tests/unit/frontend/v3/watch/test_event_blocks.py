"""Watchers share the encoding of a large revision, within the memory budget."""

import pytest

from kvd.frontend.v3.watch import responses
from tests.unit.frontend.v3.watch.harness import WatchHarness

pytestmark = pytest.mark.source_only("patches compiled code")

KEYS = [b"a%03d" % number for number in range(100)]


def publish(harness, value, value_bytes=300):
    """Write all keys at once, and return the memory that the cache is charged."""
    harness.outlet.responses.clear()
    harness.put(*KEYS, value=value * value_bytes)
    harness.iterate()
    assert len(harness.outlet.responses) == harness.service.watcher_count
    for response in harness.outlet.responses:
        received = [(event.kv.key, event.kv.value) for event in response.events]
        assert received == [(key, value * value_bytes) for key in KEYS]
    return harness.service.scheduler.background.reserved_bytes - watcher_bytes(harness)


def watcher_bytes(harness):
    """The harness has no connection, so its call is also charged to the member."""
    return harness.call._watchers._memory.size


@pytest.fixture
def harness(monkeypatch):
    monkeypatch.setattr(responses, "CACHE_BYTES_MAX", 400_000)
    harness = WatchHarness()
    for number in range(6):
        harness.watch(b"a", b"b", prev_kv=bool(number % 2))
    return harness


# With short values, only the previous ones make the revision large.
@pytest.mark.parametrize("value_bytes", [1, 300])
def test_large_revision_is_encoded_once_with_and_once_without_prev_kv(
    harness, monkeypatch, value_bytes
):
    publish(harness, b"0")
    encoded, encode = [], responses.encode_event
    monkeypatch.setattr(
        responses, "encode_event", lambda *args: encoded.append(args) or encode(*args)
    )
    publish(harness, b"1", value_bytes)
    assert len(encoded) == 2 * len(KEYS)
    for response in harness.outlet.responses:
        before = {event.prev_kv.value for event in response.events}
        assert before == {b"0" * 300 if response.watch_id % 2 else b""}


def test_shared_events_are_charged_bounded_and_soon_freed(harness):
    cached = harness.service.event_blocks._blocks
    for number in range(5):
        charged = publish(harness, b"%d" % number)
        assert 0 < 2 * sum(map(len, cached.values())) < charged <= 400_000
    harness.clock.advance(responses.CACHE_SECONDS)
    assert not cached
    assert harness.service.ledger.used_bytes == watcher_bytes(harness)


def test_shared_events_are_freed_with_the_last_watcher(harness):
    assert publish(harness, b"0")
    harness.call.stop()
    assert harness.service.ledger.used_bytes == 0


def test_events_are_not_cached_while_memory_is_short(harness):
    harness.call._watchers._memory.resize(harness.service.ledger.budget_bytes // 2)
    assert publish(harness, b"0") == 0


def test_stopped_watch_service_leaves_no_cached_events_or_timer(harness):
    publish(harness, b"0")
    harness.service.stop()
    assert publish(harness, b"1") == 0
    assert not harness.clock.getDelayedCalls()
