"""Tests that the watchdog terminates hung processes only. Each runs a subprocess."""

import os
import signal
import subprocess
import sys

import pytest
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher

from kvd.base.process.watchdog import Watchdog
from tests.integration.conftest import require

# With glibc 2.41 or later (Debian 13), SIGABRT bypasses the handler that turns it into
# an exit status. The process is aborted instead, or crashes if it is PID 1 in a
# container.
ENDED = {signal.SIGABRT, -signal.SIGABRT, -signal.SIGSEGV}

PROGRAM = """
import atexit, re, time
from twisted.internet import reactor
from kvd.base.process.watchdog import Watchdog

LIMIT = 0.2
at_the_end = []
atexit.register(lambda: [compute(seconds) for seconds in at_the_end])

def compute(seconds):
    began = time.thread_time()
    while time.thread_time() - began < seconds:
        pass

def hang_in_one_call():
    re.match(r"(a|a)*b", "a" * 64)

def hang_in_python():
    while True:
        pass

def wait():
    time.sleep(3 * LIMIT)
    reactor.stop()

def end_slowly():
    at_the_end.append(3 * LIMIT)
    reactor.stop()

def work_in_turns(left=30):
    compute(LIMIT / 10)
    if left:
        reactor.callLater(0, work_in_turns, left - 1)
    else:
        reactor.stop()

reactor.callWhenRunning(Watchdog(reactor, seconds=LIMIT).start)
reactor.callLater(0.01, {does})
reactor.run()
"""


def run(does, *before):
    program = PROGRAM.replace("{does}", does)
    return subprocess.run(
        [*before, sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.slow
@pytest.mark.parametrize("does", ["hang_in_one_call", "hang_in_python"])
def test_hung_process_prints_its_stack_and_exits(does):
    ended = run(does)
    assert ended.returncode in ENDED
    assert "the event loop has been blocked for 0.2 s of CPU time" in ended.stderr
    assert f"in {does}" in ended.stderr


@pytest.mark.netns
def test_hung_process_exits_even_as_pid_1():
    require(os.geteuid() == 0, "root")
    ended = run("hang_in_one_call", "unshare", "--pid", "--kill-child", "--mount-proc")
    assert ended.returncode in ENDED
    assert "in hang_in_one_call" in ended.stderr


@pytest.mark.slow
@pytest.mark.parametrize("does", ["wait", "work_in_turns", "end_slowly"])
def test_watchdog_spares_a_process_that_is_sleeping_or_busy_but_responsive(does):
    ended = run(does)
    assert (ended.returncode, ended.stderr) == (0, "")


def test_unsupported_cpu_timer_logs_a_warning(monkeypatch):
    monkeypatch.setattr("kvd.base.process.watchdog._THREAD_CPU_CLOCK", 1 << 20)
    lines = []
    globalLogPublisher.addObserver(lines.append)
    clock = Clock()
    try:
        Watchdog(clock, seconds=1).start()
    finally:
        globalLogPublisher.removeObserver(lines.append)
    (line,) = lines
    assert "hang-timeout is disabled" in line["log_format"]
    assert clock.getDelayedCalls() == []
