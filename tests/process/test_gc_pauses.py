"""The collector's pauses, measured by its own calls."""

import gc

import pytest

from kvd.process.gc_pauses import LONG_SECONDS, WORK_SECONDS, YOUNG_MAX, GcPauses


@pytest.fixture(autouse=True)
def _thresholds():
    """Restore the process's own, which long and short pauses change."""
    before = gc.get_threshold()
    yield
    gc.set_threshold(*before)


def test_each_collection_is_measured_by_generation():
    now = iter((1.0, 1.25, 2.0, 2.5))
    pauses = GcPauses(lambda: next(now))
    for generation in (2, 0):
        pauses._observe("start", {"generation": generation})
        pauses._observe("stop", {"generation": generation})
    assert [each.total for each in pauses.seconds] == [0.5, 0.0, 0.25]


def test_the_collector_is_asked_from_begin_to_end():
    pauses = GcPauses()
    before = list(gc.callbacks)
    pauses.begin()
    try:
        gc.collect(1)
        assert sum(pauses.seconds[1].counts) == 1
    finally:
        pauses.end()
    pauses.end()
    assert gc.callbacks == before
    gc.collect(1)
    assert sum(pauses.seconds[1].counts) == 1


def test_the_collector_comes_sooner_while_it_takes_long():
    now = [0.0]
    pauses = GcPauses(lambda: now[0])
    young = []
    gc.set_threshold(YOUNG_MAX, 1, 7)
    for seconds in [2 * LONG_SECONDS] * 9 + [LONG_SECONDS / 2] + [0.0] * 9:
        pauses._observe("start", {"generation": 0})
        now[0] += seconds
        pauses._observe("stop", {"generation": 0})
        assert gc.get_threshold()[1:] == (1, 7)
        young.append(gc.get_threshold()[0])
    assert young[0] == YOUNG_MAX // 2
    assert 0 < young[8] == young[9] < YOUNG_MAX // 10
    assert young[10] == 2 * young[9]
    assert young[-1] == YOUNG_MAX


def test_few_containers_are_looked_at_after_much_work():
    worked, kept = [0.0], []
    pauses = GcPauses(work_seconds=lambda: worked[0])

    def collections_after(seconds, containers):
        before = sum(pauses.seconds[1].counts)
        kept.extend([n] for n in range(containers))
        worked[0] += seconds
        pauses.catch_up()
        return sum(pauses.seconds[1].counts) - before

    gc.set_threshold(YOUNG_MAX)
    gc.collect(1)
    pauses.begin()
    try:
        assert collections_after(0, 0) == 0
        assert collections_after(WORK_SECONDS / 2, 250) == 0
        assert collections_after(WORK_SECONDS / 2, 0) == 1
        assert collections_after(WORK_SECONDS, 250) == 1
        assert collections_after(10 * WORK_SECONDS, 0) == 0, "there is nothing new"
        gc.collect(1)
        assert collections_after(0, 250) == 0, "the collector came by itself"
    finally:
        pauses.end()
