"""Tests for the queue and thread between the server log and a destination."""

import time
from threading import get_ident

from twisted.logger import Logger, formatEvent

from kvd.base.process.log_writer import EVENTS_MAX, LogWriter
from tests.support.polling import WAIT_TIMEOUT_SECONDS


def drain(writer):
    writer.start()
    assert writer.flush(time.monotonic() + WAIT_TIMEOUT_SECONDS)


def test_events_are_written_in_order_by_another_thread():
    written = []
    writer = LogWriter(lambda event: written.append((event["n"], get_ident())))
    for number in range(3):
        Logger(observer=writer).info("{n}", n=number)
    drain(writer)
    assert [number for number, thread in written if thread != get_ident()] == [0, 1, 2]


def test_full_queue_drops_and_counts_lines_but_keeps_the_reason_for_an_exit():
    lines = []
    writer = LogWriter(lambda event: lines.append(formatEvent(event)))
    log = Logger(observer=writer)
    for _ in range(EVENTS_MAX + 3):
        log.info("noise")
    log.critical("fatal error")
    drain(writer)
    assert lines[EVENTS_MAX - 1 :] == [
        "noise",
        "fatal error",
        "dropped 3 log lines, because this output was slow or failed",
    ]


def test_critical_events_are_bounded_too():
    lines = []
    writer = LogWriter(lines.append)
    for _ in range(2 * EVENTS_MAX + 1):
        Logger(observer=writer).critical("bug")
    drain(writer)
    assert lines[-1]["count"] == 1


def test_writer_continues_after_a_failed_write():
    lines = []

    def write(event):
        if event["log_format"] == "first":
            raise OSError("no space")
        lines.append(formatEvent(event))

    writer = LogWriter(write)
    Logger(observer=writer).info("first")
    Logger(observer=writer).info("second")
    drain(writer)
    assert lines[0] == "second"
    assert lines[1].startswith("dropped 1 log lines")


def test_flush_gives_up_at_its_deadline():
    assert not LogWriter(print).flush(time.monotonic())
