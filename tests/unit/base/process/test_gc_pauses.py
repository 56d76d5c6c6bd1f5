"""Tests for measuring and limiting garbage collector pauses."""

import gc

import pytest

from kvd.base.process.gc_pauses import (
    LONG_SECONDS,
    WORK_SECONDS,
    YOUNG_MAX,
    GcPauseMonitor,
)


@pytest.fixture(autouse=True)
def _thresholds():
    """Restore the garbage collector's thresholds, which ``GcPauseMonitor`` changes."""
    before = gc.get_threshold()
    yield
    gc.set_threshold(*before)


def test_each_garbage_collection_pause_is_measured_per_generation():
    now = iter((1.0, 1.25, 2.0, 2.5))
    pauses = GcPauseMonitor(lambda: next(now))
    for generation in (2, 0):
        pauses._on_gc_phase("start", {"generation": generation})
        pauses._on_gc_phase("stop", {"generation": generation})
    assert [second.total for second in pauses.seconds] == [0.5, 0.0, 0.25]


def test_gc_pause_measurement_registers_exactly_one_gc_callback():
    pauses = GcPauseMonitor()
    before = list(gc.callbacks)
    pauses.start()
    try:
        gc.collect(1)
        assert sum(pauses.seconds[1].counts) == 1
    finally:
        gc.callbacks.remove(pauses._on_gc_phase)
    assert gc.callbacks == before
    gc.collect(1)
    assert sum(pauses.seconds[1].counts) == 1


def test_gc_threshold_drops_after_slow_collections_and_recovers():
    now = [0.0]
    pauses = GcPauseMonitor(lambda: now[0])
    young = []
    gc.set_threshold(YOUNG_MAX, 1, 7)
    for seconds in [2 * LONG_SECONDS] * 9 + [LONG_SECONDS / 2] + [0.0] * 9:
        pauses._on_gc_phase("start", {"generation": 0})
        now[0] += seconds
        pauses._on_gc_phase("stop", {"generation": 0})
        assert gc.get_threshold()[1:] == (1, 7)
        young.append(gc.get_threshold()[0])
    assert young[0] == YOUNG_MAX // 2
    assert 0 < young[8] == young[9] < YOUNG_MAX // 10
    assert young[10] == 2 * young[9]
    assert young[-1] == YOUNG_MAX


def test_garbage_collection_is_forced_after_much_cpu_time_without_one(monkeypatch):
    worked, collected, counts = [0.0], [], [0, 0, 7]
    monkeypatch.setattr(gc, "collect", collected.append)
    monkeypatch.setattr(gc, "get_count", lambda: counts)
    gc.set_threshold(YOUNG_MAX, 1, 7)
    pauses = GcPauseMonitor(work_seconds=lambda: worked[0])

    def collected_after(seconds, *, by_itself=None):
        collected.clear()
        if by_itself is not None:
            pauses._on_gc_phase("start", {"generation": by_itself})
            pauses._on_gc_phase("stop", {"generation": by_itself})
        worked[0] += seconds
        pauses.collect_if_overdue()
        return collected

    assert collected_after(0) == []
    assert collected_after(WORK_SECONDS / 2) == []
    assert collected_after(WORK_SECONDS / 2) == [1]
    assert collected_after(WORK_SECONDS / 2) == []
    assert collected_after(WORK_SECONDS, by_itself=1) == []
    assert collected_after(WORK_SECONDS, by_itself=0) == [1]
    counts[2] += 1
    assert collected_after(WORK_SECONDS) == [2], "long-lived cycles need a collection"
