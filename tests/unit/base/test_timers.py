"""Tests for scheduling and stopping periodic tasks."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvd.base.timers import OneShotTimer, Timers, align_timers


def test_tasks_repeat_until_timers_are_stopped():
    clock, done = Clock(), []
    timers = Timers(clock, done.append)
    timers.every(2, lambda: done.append("slow"))
    timers.every(1.5, lambda: done.append("fast"), now=True)
    clock.pump([1.5, 0.5])
    assert done == ["fast", "fast", "slow"]
    for _ in range(2):
        timers.stop()
    assert not timers.running
    assert not clock.getDelayedCalls()


def test_failing_task_is_reported_and_only_that_task_stops():
    clock, failures, done = Clock(), [], []
    timers = Timers(clock, failures.append)
    timers.every(1, lambda: 1 / 0)
    timers.every(1, lambda: done.append(1))
    clock.pump([1, 1])
    assert [failure.type for failure in failures] == [ZeroDivisionError]
    assert done == [1, 1]
    assert timers.running
    timers.stop()


def test_periodic_task_can_stop_all_timers_during_its_first_call():
    clock = Clock()
    timers = Timers(clock, print)
    timers.every(1, timers.stop, now=True)
    assert not clock.getDelayedCalls()


@pytest.mark.parametrize("seconds", [0, -1])
def test_non_positive_interval_is_rejected(seconds):
    with pytest.raises(ValueError, match="interval"):
        Timers(Clock(), print).every(seconds, print)


def test_periodic_task_does_not_make_up_for_missed_intervals():
    clock, times = Clock(), []
    timers = Timers(clock, times.append)
    timers.every(2, lambda: times.append(clock.seconds()))
    clock.pump([7, 0.5, 0.5, 2])
    assert times == [7, 8, 10]
    timers.stop()


def test_float_rounding_never_makes_a_periodic_task_run_twice_at_the_same_instant():
    clock, times = Clock(), []
    clock.advance(1e6 + 0.3)
    timers = Timers(clock, times.append)
    timers.every(0.1, lambda: times.append(clock.seconds()) or 1 / (len(times) < 200))
    for _ in range(100):
        clock.advance(clock.calls[0].getTime() - clock.seconds())
    assert len(times) == len(set(times)) == 100
    timers.stop()


@pytest.mark.parametrize("end", ["result", "failure", "stop"])
def test_task_is_not_repeated_until_its_deferred_fires(end):
    clock, failures, results = Clock(), [], []
    timers = Timers(clock, failures.append)
    timers.every(1, lambda: results.append(Deferred()) or results[-1])
    clock.pump([1, 1, 1])
    (result,) = results
    if end == "stop":
        timers.stop()
    if end == "failure":
        result.errback(KeyError())
    else:
        result.callback(None)
    clock.advance(1)
    assert timers.running == (end == "result")
    assert len(results) == 1 + timers.running
    assert [failure.type for failure in failures] == [KeyError] * (end == "failure")


@pytest.mark.parametrize(("is_aligned", "iterations"), [(False, 3), (True, 1)])
def test_aligned_periodic_tasks_fire_together_even_if_started_at_different_times(
    is_aligned, iterations
):
    clock, times = Clock(), []
    clock.advance(7.013)
    if is_aligned:
        align_timers(clock)
    timers = Timers(clock, times.append)
    for seconds in (0.1, 0.2, 1.0):
        clock.advance(0.13)
        timers.every(seconds, lambda: times.append(round(clock.seconds() * 1000)))
    while clock.seconds() < 12:
        due = clock.getDelayedCalls()[0].getTime()
        # slightly late, like a real reactor
        clock.advance(due - clock.seconds() + 1e-6)
    late = [item for item in times if 10_000 <= item < 11_000]
    assert len(late) == 10 + 5 + 1
    assert len({item % 100 for item in late}) == iterations
    assert not is_aligned or late[0] == 10_013
    timers.stop()


def test_one_shot_timer_is_pending_at_most_once():
    clock, done, timer = Clock(), [], OneShotTimer()
    timer.start(clock, 1, lambda: done.append("replaced"))
    timer.restart(clock, 2, lambda: done.append(timer.is_pending))
    timer.start(clock, 1, lambda: done.append("ignored"))
    clock.pump([1, 1])
    assert done == [False]
    timer.start(clock, 1, lambda: done.append("canceled"))
    for _ in range(2):
        timer.cancel()
    assert not clock.getDelayedCalls()
