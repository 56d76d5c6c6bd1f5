"""Tests the simulated timeline, machine clock and process."""

import pytest
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import LoopingCall
from zope.interface.verify import verifyObject

from kvd.testing.clock import SimulatedCrash, SimulatedProcess, Timeline
from tests.simulator.clocks import DriftingClock


@pytest.fixture
def timeline():
    return Timeline()


def process_on(timeline, rate=1.0, crashed=lambda: None, after_iteration=lambda: None):
    machine = DriftingClock(timeline, epoch_ns=10**18)
    machine.set_rate(rate)
    return SimulatedProcess(
        timeline, machine, crashed=crashed, after_iteration=after_iteration
    )


def test_simultaneous_calls_run_in_scheduling_order(timeline):
    calls = []
    for number in (3, 1, 2):
        timeline.after(1, calls.append, number)
    timeline.after(0.5, calls.append, 0)
    timeline.run(2)
    assert calls == [0, 3, 1, 2]
    assert timeline.now == 2


def test_timer_can_be_canceled_reset_and_delayed(timeline):
    calls = []
    gone = timeline.after(1, calls.append, "gone")
    moved = timeline.after(1, calls.append, "moved")
    delayed = timeline.after(1, calls.append, "delayed")
    gone.cancel()
    moved.reset(3)
    delayed.delay(1)
    assert verifyObject(IDelayedCall, moved)
    assert set(timeline.pending_timers()) == {moved, delayed}
    timeline.run(2)
    assert calls == ["delayed"]
    timeline.run(3)
    assert calls == ["delayed", "moved"]
    with pytest.raises(AlreadyCalled):
        moved.cancel()
    with pytest.raises(AlreadyCancelled):
        gone.reset(1)


def test_looping_call_fires_twice_as_often_on_a_clock_running_at_double_speed(timeline):
    process = process_on(timeline, rate=2.0)
    assert verifyObject(IReactorTime, process)
    calls = []
    loop = LoopingCall(lambda: calls.append(timeline.now))
    loop.clock = process
    loop.start(1, now=False)
    timeline.run(3.2)
    assert calls == pytest.approx([0.5, 1.0, 1.5, 2.0, 2.5, 3.0], abs=1e-5)
    assert len(process.getDelayedCalls()) == 1


def test_changing_the_clock_rate_does_not_make_the_monotonic_time_jump(timeline):
    clock = DriftingClock(timeline, epoch_ns=0)
    timeline.run(10)
    clock.set_rate(0.5)
    assert clock.seconds() == 10
    timeline.run(20)
    assert clock.seconds() == 15


def test_wall_clock_can_jump_without_affecting_the_monotonic_clock(timeline):
    clock = DriftingClock(timeline, epoch_ns=10**18)
    timeline.run(1)
    clock.step_wall(-120)
    assert clock.seconds() == 1
    assert clock.wall_time_ns() == 10**18 - 119 * 10**9


def test_paused_process_runs_its_timers_in_order_on_resume(timeline):
    process = process_on(timeline)
    calls = []
    process.pause()
    process.callLater(2, calls.append, 2)
    process.callLater(1, calls.append, 1)
    timeline.run(5)
    assert calls == []
    process.resume()
    process.resume()
    timeline.run(6)
    assert calls == [1, 2]


def test_a_timer_of_a_paused_process_can_still_be_canceled_or_moved(timeline):
    process = process_on(timeline)
    calls = []
    process.pause()
    gone = process.callLater(1, calls.append, "gone")
    moved = process.callLater(1, calls.append, "moved")
    timeline.run(2)
    assert gone.active()
    gone.cancel()
    moved.reset(5)
    process.run(calls.append, "called")
    process.resume()
    timeline.run(3)
    assert calls == ["called"]
    timeline.run(8)
    assert calls == ["called", "moved"]


def test_exited_process_runs_no_more_calls(timeline):
    process = process_on(timeline)
    calls = []
    process.callLater(1, calls.append, 1)
    process.end()
    timeline.run(5)
    assert calls == []


def test_simulated_process_reports_crashes_and_completed_reactor_iterations(timeline):
    calls = []
    process = process_on(
        timeline,
        crashed=lambda: calls.append("crashed"),
        after_iteration=lambda: calls.append("turned"),
    )

    def crash():
        raise SimulatedCrash

    process.callLater(1, list)
    process.callLater(2, crash)
    timeline.run(5)
    assert calls == ["turned", "crashed"]
