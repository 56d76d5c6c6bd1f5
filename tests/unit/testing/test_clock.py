"""Tests virtual time, machine clock and process."""

import weakref

import pytest
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import LoopingCall
from zope.interface.verify import verifyObject

from kvd.testing.clock import SimulatedCrash, SimulatedProcess, VirtualTime
from tests.simulator.clocks import DriftingClock


@pytest.fixture
def virtual_time():
    return VirtualTime()


def process_on(
    virtual_time, rate=1.0, crashed=lambda: None, after_iteration=lambda: None
):
    machine = DriftingClock(virtual_time, epoch_ns=10**18)
    machine.set_rate(rate)
    return SimulatedProcess(
        virtual_time, machine, crashed=crashed, after_iteration=after_iteration
    )


def test_simultaneous_calls_run_in_scheduling_order(virtual_time):
    calls = []
    for number in (3, 1, 2):
        virtual_time.after(1, calls.append, number)
    virtual_time.after(0.5, calls.append, 0)
    virtual_time.run(2)
    assert calls == [0, 3, 1, 2]
    assert virtual_time.now == 2


def test_timer_can_be_canceled_reset_and_delayed(virtual_time):
    calls = []
    gone = virtual_time.after(1, calls.append, "gone")
    moved = virtual_time.after(1, calls.append, "moved")
    delayed = virtual_time.after(1, calls.append, "delayed")
    gone.cancel()
    moved.reset(3)
    delayed.delay(1)
    assert verifyObject(IDelayedCall, moved)
    assert set(virtual_time.pending_timers()) == {moved, delayed}
    virtual_time.run(2)
    assert calls == ["delayed"]
    virtual_time.run(3)
    assert calls == ["delayed", "moved"]
    with pytest.raises(AlreadyCalled):
        moved.cancel()
    with pytest.raises(AlreadyCancelled):
        gone.reset(1)


def test_canceled_timer_releases_its_function_and_arguments_as_in_twisted(virtual_time):
    parts = [lambda: None for _ in range(3)]
    references = [weakref.ref(part) for part in parts]
    timer = process_on(virtual_time).callLater(1, parts[0], parts[1], last=parts[2])
    parts.clear()
    assert all(reference() for reference in references)
    timer.cancel()
    assert not any(reference() for reference in references)


def test_looping_call_fires_twice_as_often_on_a_clock_running_at_double_speed(
    virtual_time,
):
    process = process_on(virtual_time, rate=2.0)
    assert verifyObject(IReactorTime, process)
    calls = []
    loop = LoopingCall(lambda: calls.append(virtual_time.now))
    loop.clock = process
    loop.start(1, now=False)
    virtual_time.run(3.2)
    assert calls == pytest.approx([0.5, 1.0, 1.5, 2.0, 2.5, 3.0], abs=1e-5)
    assert len(process.getDelayedCalls()) == 1


def test_changing_the_clock_rate_does_not_make_the_monotonic_time_jump(virtual_time):
    clock = DriftingClock(virtual_time, epoch_ns=0)
    virtual_time.run(10)
    clock.set_rate(0.5)
    assert clock.seconds() == 10
    virtual_time.run(20)
    assert clock.seconds() == 15


def test_wall_clock_can_jump_without_affecting_the_monotonic_clock(virtual_time):
    clock = DriftingClock(virtual_time, epoch_ns=10**18)
    virtual_time.run(1)
    clock.step_wall(-120)
    assert clock.seconds() == 1
    assert clock.wall_time_ns() == 10**18 - 119 * 10**9


def test_paused_process_runs_its_timers_in_order_on_resume(virtual_time):
    process = process_on(virtual_time)
    calls = []
    process.pause()
    process.callLater(2, calls.append, 2)
    process.callLater(1, calls.append, 1)
    virtual_time.run(5)
    assert calls == []
    process.resume()
    process.resume()
    virtual_time.run(6)
    assert calls == [1, 2]


def test_a_timer_of_a_paused_process_can_still_be_canceled_or_moved(virtual_time):
    process = process_on(virtual_time)
    calls = []
    process.pause()
    gone = process.callLater(1, calls.append, "gone")
    moved = process.callLater(1, calls.append, "moved")
    virtual_time.run(2)
    assert gone.active()
    gone.cancel()
    moved.reset(5)
    process.run(calls.append, "called")
    process.resume()
    virtual_time.run(3)
    assert calls == ["called"]
    virtual_time.run(8)
    assert calls == ["called", "moved"]


def test_exited_process_runs_no_more_calls(virtual_time):
    process = process_on(virtual_time)
    calls = []
    process.callLater(1, calls.append, 1)
    process.end()
    virtual_time.run(5)
    assert calls == []


def test_simulated_process_reports_crashes_and_completed_reactor_iterations(
    virtual_time,
):
    calls = []
    process = process_on(
        virtual_time,
        crashed=lambda: calls.append("crashed"),
        after_iteration=lambda: calls.append("turned"),
    )

    def crash():
        raise SimulatedCrash

    process.callLater(1, list)
    process.callLater(2, crash)
    virtual_time.run(5)
    assert calls == ["turned", "crashed"]
