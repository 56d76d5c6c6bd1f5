"""gRPC deadlines, which share one timer."""

import tracemalloc
import weakref

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock

from kvd.net.admission.deadlines import EXPIRE_BATCH_MAX, TICK_SECONDS, Deadlines
from tests.support.sizes import random_runs


class Call:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.expired_at: float | None = None

    def on_deadline_exceeded(self) -> None:
        assert self.expired_at is None
        self.expired_at = self._clock.seconds()


def advance_clock(clock: Clock, seconds: float) -> None:
    """Advance the clock, stopping at each timer."""
    end = clock.seconds() + seconds
    while clock.calls and clock.calls[0].getTime() <= end:
        clock.advance(max(clock.calls[0].getTime() - clock.seconds(), 0))
    clock.advance(max(end - clock.seconds(), 0))


@settings(max_examples=random_runs(60), deadline=None)
@given(
    st.lists(st.tuples(st.floats(0, 3), st.floats(0, 9000), st.booleans()), max_size=20)
)
def test_each_call_expires_at_its_deadline_unless_the_deadline_is_removed(calls):
    clock = Clock()
    deadlines = Deadlines(clock)
    made = []
    for pause, seconds, is_removed in calls:
        advance_clock(clock, pause)
        call = Call(clock)
        deadlines.add(call, seconds)
        if is_removed:
            deadlines.remove(call)
        else:
            made.append((call, clock.seconds() + seconds))
        assert len(clock.getDelayedCalls()) <= 1
    advance_clock(clock, 9001)
    assert not clock.calls
    for call, deadline in made:
        assert deadline <= call.expired_at <= deadline + TICK_SECONDS + 0.001


def test_deadlines_of_completed_calls_do_not_keep_waking_the_reactor():
    clock = Clock()
    deadlines = Deadlines(clock)
    for seconds in range(1, 10):
        deadlines.add(responded := Call(clock), seconds)
        deadlines.remove(responded)
    deadlines.add(Call(clock), 20)
    advance_clock(clock, 1.5)
    assert [call.getTime() >= 20 for call in clock.calls] == [True]


def test_many_overdue_calls_expire_in_batches(monkeypatch):
    clock = Clock()
    deadlines = Deadlines(clock)
    calls = [Call(clock) for _ in range(3 * EXPIRE_BATCH_MAX)]
    for call in calls:
        deadlines.add(call, 1.0)
    ended = []
    call_later = clock.callLater

    def count(*arguments):
        ended.append(sum(item.expired_at is not None for item in calls))
        return call_later(*arguments)

    monkeypatch.setattr(clock, "callLater", count)
    clock.advance(2)
    assert ended == [EXPIRE_BATCH_MAX, 2 * EXPIRE_BATCH_MAX]
    assert all(item.expired_at is not None for item in calls)


def test_expiring_call_may_remove_the_deadline_of_another_call():
    clock = Clock()
    deadlines = Deadlines(clock)

    class Killer(Call):
        def on_deadline_exceeded(self) -> None:
            super().on_deadline_exceeded()
            deadlines.remove(victim)

    victim = Call(clock)
    deadlines.add(Killer(clock), 1.0)
    deadlines.add(victim, 1.0)
    clock.advance(2)
    assert victim.expired_at is None


def test_overdue_call_is_freed_as_soon_as_it_ends(monkeypatch):
    clock = Clock()
    deadlines = Deadlines(clock)
    calls = [Call(clock) for _ in range(3 * EXPIRE_BATCH_MAX)]
    for call in calls:
        deadlines.add(call, 1.0)
    monkeypatch.setattr(clock, "callLater", Clock().callLater)  # only one batch runs
    clock.advance(2)
    assert call.expired_at is None
    deadlines.remove(call)
    reference = weakref.ref(call)
    del call, calls
    assert reference() is None


@pytest.mark.slow
def test_distant_deadlines_of_ended_calls_use_no_memory_after_a_minute():
    clock = Clock()
    deadlines = Deadlines(clock)
    calls = [Call(clock) for _ in range(2000)]
    tracemalloc.start()
    try:
        for _ in range(30):
            for call in (*calls, Call(clock)):
                deadlines.add(call, 3000)
            for call in calls:
                deadlines.remove(call)
            advance_clock(clock, 1)
        advance_clock(clock, 61)
        used_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used_bytes < 1 << 20
