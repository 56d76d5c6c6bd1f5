"""The detection of a blocked reactor."""

import pytest
from twisted.internet.task import Clock
from twisted.logger import (
    globalLogPublisher,
)

from kvd.base.process.stalls import StallWatchdog


def test_watchdog_measures_reactor_stalls():
    clock = Clock()
    watchdog = StallWatchdog(clock=clock, interval_seconds=0.1, limit_seconds=0.25)
    lines = []
    globalLogPublisher.addObserver(lines.append)
    try:
        watchdog.start()
        for step in (0.1, 0.1, 0.3, 0.1, 1.1, 0.1):
            clock.advance(step)
    finally:
        globalLogPublisher.removeObserver(lines.append)
    watchdog.stop()
    watchdog.stop()
    assert watchdog.stalls == 1
    assert watchdog.longest_seconds == pytest.approx(1.0)
    assert sum(watchdog.lag_seconds.counts) == 6  # the 1.1 s stall is a single sample
    assert watchdog.lag_seconds.total == pytest.approx(1.2)
    (line,) = lines
    assert line["log_level"].name == "warn"
    assert line["milliseconds"] == 1000
    assert clock.getDelayedCalls() == []


@pytest.mark.parametrize(("waited", "blames_cpu"), [(0.9, True), (0.1, False)])
def test_watchdog_blames_the_cpu_only_if_the_thread_waited_for_it(
    log_lines, waited, blames_cpu
):
    clock = Clock()
    watchdog = StallWatchdog(
        clock=clock,
        interval_seconds=0.1,
        limit_seconds=0.25,
        cpu_wait_seconds=iter([50, 50 + waited]).__next__,
    )
    watchdog.start()
    clock.advance(1.1)
    watchdog.stop()
    (line,) = log_lines
    assert ("check the CPU limit" in line) == blames_cpu
