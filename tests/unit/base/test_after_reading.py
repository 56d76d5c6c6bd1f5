"""Tests for deferring callbacks until a batch of reads is complete."""

from functools import partial

from twisted.internet.task import Clock

from kvd.base.after_reading import AfterReading


def test_queued_callbacks_run_after_all_socket_reads_of_a_reactor_iteration():
    clock = Clock()
    after, seen = AfterReading(clock), []

    def read():
        for name in ("a", "b"):
            seen.append(f"read {name}")
            after.call(partial(seen.append, f"do {name}"))

    after.read(read)
    assert seen == ["read a", "read b", "do a", "do b"]
    assert not clock.getDelayedCalls()


def test_callback_queued_by_another_callback_runs_in_the_same_reactor_iteration():
    after, seen = AfterReading(Clock()), []

    def save():
        seen.append("save")
        after.call(partial(seen.append, "send"))

    after.read(lambda: after.call(save))
    assert seen == ["save", "send"]


def test_callback_queued_outside_a_socket_read_runs_in_the_next_reactor_iteration():
    clock = Clock()
    after, seen = AfterReading(clock), []
    after.call(partial(seen.append, 1))
    after.call(partial(seen.append, 2))
    assert seen == []
    assert len(clock.getDelayedCalls()) == 1
    clock.advance(0)
    assert seen == [1, 2]
    after.call(partial(seen.append, 3))
    clock.advance(0)
    assert seen == [1, 2, 3]


def test_callback_queued_earlier_runs_right_after_the_next_socket_read():
    clock = Clock()
    after, seen = AfterReading(clock), []
    after.call(partial(seen.append, 1))
    after.read(partial(seen.append, "read"))
    assert seen == ["read", 1]
    clock.advance(0)
    assert seen == ["read", 1]


def test_failing_callback_does_not_prevent_the_others(logged_failures):
    after, seen = AfterReading(Clock()), []

    def fail():
        raise ZeroDivisionError

    def read():
        after.call(fail)
        after.call(partial(seen.append, 1))

    after.read(read)
    after.read(lambda: after.call(partial(seen.append, 2)))
    assert seen == [1, 2]
    (failure,) = logged_failures
    assert failure.check(ZeroDivisionError)
    logged_failures.clear()


def test_queued_callbacks_all_run_in_order_when_read_calls_are_nested():
    after, seen = AfterReading(Clock()), []

    def read():
        after.call(partial(seen.append, "outer"))
        after.read(lambda: after.call(partial(seen.append, "inner")))
        after.call(partial(seen.append, "last"))

    after.read(read)
    after.read(lambda: None)
    assert seen == ["outer", "inner", "last"]
