"""Decides when ``kvctl render --watch`` starts a pass, and waits for that time."""

import os
import select
import signal
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from math import inf
from typing import Final

from kvd.cli.kvctl.process_tree import TERMINAL_SIGNALS

INTERVAL_SECONDS_MIN: Final = 1.0
INTERVAL_SECONDS_MAX: Final = 60.0
"""A regular pass repairs an edited output, or a restore that the watches missed."""


class Schedule:
    """The times of the passes, in seconds of the caller's clock."""

    def __init__(self) -> None:
        self._started_at = self._unprompted_at = -inf
        self._retry_seconds = INTERVAL_SECONDS_MIN

    def due_at(self, *, has_changed: bool) -> float:
        """Return when the next pass starts, given whether its input has changed."""
        if has_changed:
            return self._started_at + INTERVAL_SECONDS_MIN
        return self._unprompted_at

    def pass_started(self, now: float) -> None:
        self._started_at = now

    def pass_succeeded(self, now: float) -> None:
        self._unprompted_at = now + INTERVAL_SECONDS_MAX
        self._retry_seconds = INTERVAL_SECONDS_MIN

    def pass_failed(self, now: float) -> None:
        self._unprompted_at = now + self._retry_seconds
        self._retry_seconds = min(2 * self._retry_seconds, INTERVAL_SECONDS_MAX)


class Inbox:
    """
    What signals and the watches have reported. Neither interrupts a pass.

    :ivar has_changed: True if the keys or the template may have changed.
    :ivar should_load_template: True after a SIGHUP.
    :ivar stop_signal: the signal that has requested an exit, or 0.
    """

    def __init__(self, read_end: int, write_end: int) -> None:
        self._read_end, self._write_end = read_end, write_end
        self.has_changed = self.should_load_template = False
        self.stop_signal = 0

    def report_change(self) -> None:
        """End :meth:`wait`. Any thread may call this."""
        self.has_changed = True
        with suppress(BlockingIOError):  # A full pipe ends the wait as well.
            os.write(self._write_end, b"\0")

    def report_signal(self, number: int, _frame: object) -> None:
        if number == signal.SIGHUP:
            self.should_load_template = True
        else:
            self.stop_signal = number

    def wait(self, seconds: float) -> None:
        """Sleep until the next report, or for at most this time."""
        is_readable, _, _ = select.select([self._read_end], [], [], seconds)
        if is_readable:
            os.read(self._read_end, select.PIPE_BUF)


@contextmanager
def open_inbox(signals: Sequence[signal.Signals]) -> Iterator[Inbox]:
    """Handle signals during the block, instead of letting them end the process."""
    with ExitStack() as stack:
        read_end, write_end = os.pipe()
        stack.callback(os.close, read_end)
        stack.callback(os.close, write_end)
        os.set_blocking(write_end, False)
        inbox = Inbox(read_end, write_end)
        # A signal that is delivered to another thread must also end the wait.
        before = signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
        stack.callback(signal.set_wakeup_fd, before)
        for number in signals:
            # A shell ignores these for a background job, so that Ctrl-C spares it.
            is_ignored = signal.getsignal(number) is signal.SIG_IGN
            if not (is_ignored and number in TERMINAL_SIGNALS):
                handler = signal.signal(number, inbox.report_signal)
                stack.callback(signal.signal, number, handler)
        yield inbox
