"""Tests for switching a reactor to a monotonic clock."""

import os
import runpy
import time

import pytest
from twisted.internet.selectreactor import SelectReactor

from kvd.base.process import clock
from kvd.base.process.clock import use_monotonic_clock


class ManualClock:
    """A clock function whose time the test sets."""

    def __init__(self, now):
        self.now = now

    def __call__(self):
        return self.now


@pytest.fixture
def reactor():
    """A real reactor, neither installed nor run."""
    made = SelectReactor()
    yield made
    made.disconnectAll()
    made.removeAll()
    for end in (made.waker.i, made.waker.o):
        os.close(end)


def heartbeats_after_clock_rollback(reactor, *, install):
    wall, monotonic = ManualClock(1_000_000.0), ManualClock(50.0)
    reactor.seconds = wall
    if install:
        use_monotonic_clock(reactor, monotonic)
    beats = []
    reactor.callLater(0.1, beats.append, "beat")
    wall.now -= 120.0
    monotonic.now += 0.1
    reactor.runUntilCurrent()
    return beats


def test_reactor_clock_is_monotonic(reactor):
    beats = heartbeats_after_clock_rollback(reactor, install=True)
    assert beats == ["beat"]


def test_setting_wall_clock_back_stops_timers_on_a_default_reactor(reactor):
    """This control shows that the test above fails without the monotonic clock."""
    assert heartbeats_after_clock_rollback(reactor, install=False) == []


@pytest.mark.parametrize("start", [50.0, 2_000_000.0])
def test_existing_timers_keep_their_delay_after_switching_to_the_monotonic_clock(
    reactor, start
):
    wall, monotonic = ManualClock(1_000_000.0), ManualClock(start)
    reactor.seconds = wall
    fired = []
    for delay in (7, 3, 9, 1, 5, 8, 2):
        reactor.callLater(delay, fired.append, delay)
    reactor.callLater(4, fired.append, "never").cancel()
    reactor.runUntilCurrent()  # moves the new calls into the reactor's heap
    postponed = reactor.callLater(1, fired.append, 6)
    postponed.delay(5)
    use_monotonic_clock(reactor, monotonic)
    use_monotonic_clock(reactor, monotonic)
    for _ in range(10):
        monotonic.now += 1
        reactor.runUntilCurrent()
    assert fired == [1, 2, 3, 5, 6, 7, 8, 9]
    assert postponed.seconds() == reactor.seconds()


def test_reactor_keeps_its_date_but_ignores_later_steps_of_the_wall_clock(reactor):
    wall, monotonic = ManualClock(1_000_000.0), ManualClock(50.0)
    reactor.seconds = wall
    use_monotonic_clock(reactor, monotonic)
    wall.now -= 120.0
    monotonic.now += 1.0
    assert reactor.seconds() == 1_000_001.0


def test_clock_keeps_counting_during_suspend(reactor, monkeypatch):
    """Other members take over during a suspend, so the process must notice it."""
    now = {time.CLOCK_MONOTONIC: 50.0, time.CLOCK_BOOTTIME: 50.0}
    monkeypatch.setattr("time.clock_gettime", now.__getitem__)
    monkeypatch.setattr("time.monotonic", lambda: now[time.CLOCK_MONOTONIC])
    anew = runpy.run_path(clock.__file__)  # the module binds the clock at import time
    anew["use_monotonic_clock"](reactor)
    notified = []
    reactor.callLater(20, notified.append, "lost")
    now[time.CLOCK_BOOTTIME] += 3600
    reactor.runUntilCurrent()
    assert notified == ["lost"]
