"""Periodic work: when it runs, and how it ends."""

from twisted.internet.task import Clock

from kvd.timers import Timers


def test_functions_are_repeated_until_all_are_stopped():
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


def test_a_failure_is_told_and_ends_its_function_alone():
    clock, failures, done = Clock(), [], []
    timers = Timers(clock, failures.append)
    timers.every(1, lambda: 1 / 0)
    timers.every(1, lambda: done.append(1))
    clock.pump([1, 1])
    assert [each.type for each in failures] == [ZeroDivisionError]
    assert done == [1, 1]
    assert timers.running
    timers.stop()


def test_a_function_may_stop_the_timers_at_its_first_call():
    clock = Clock()
    timers = Timers(clock, print)
    timers.every(1, timers.stop, now=True)
    assert not clock.getDelayedCalls()
