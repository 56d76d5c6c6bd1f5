"""Tests for measuring garbage collector pauses."""

import gc

from kvd.base.process.gc_pauses import GcPauseMonitor


def test_each_garbage_collection_pause_is_measured_per_generation():
    pauses = GcPauseMonitor()
    for generation, seconds in (2, 0.25), (0, 0.5):
        pauses._on_gc_phase("start", {"generation": generation, "duration": 0.0})
        pauses._on_gc_phase("stop", {"generation": generation, "duration": seconds})
    assert [second.total for second in pauses.seconds] == [0.5, 0.0, 0.25]


def test_gc_pause_measurement_registers_exactly_one_gc_callback():
    pauses = GcPauseMonitor()
    before = list(gc.callbacks)
    pauses.start()
    try:
        gc.collect(1)
        assert sum(pauses.seconds[1].counts) == 1
        assert pauses.seconds[1].total > 0
    finally:
        gc.callbacks.remove(pauses._on_gc_phase)
    assert gc.callbacks == before
    gc.collect(1)
    assert sum(pauses.seconds[1].counts) == 1
