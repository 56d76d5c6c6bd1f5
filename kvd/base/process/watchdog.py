"""
A watchdog outside the event loop: ends a process that hangs, so that its supervisor
starts it again.

::

    the loop turns       -- several times within the limit --> the timer begins anew
    one turn never ends  -- the timer runs out --> a line, what each thread does, status 6

While the interpreter is inside one call, such as a search by a regular expression, it runs
no signal handler of Python's and no other thread. So the kernel counts, and what it calls
then is C.

Only time counts in which the event loop's own thread computes. A process that is stopped,
debugged or swapped out, that waits for a disk or a pipe, or whose machine sleeps or is
moved, does not compute: it goes on where it was, and to start it again would mend nothing.
"""

from __future__ import annotations

import atexit
import ctypes
import signal
from functools import partial
from typing import Any, Final

from twisted.logger import Logger

from kvd.base.reactor import Reactor
from kvd.base.timers import Timers

STATUS: Final = int(signal.SIGABRT)
"""Exit status of a process that hung; from glibc 2.41 on this signal kills it instead."""

_RESETS_PER_TIMEOUT: Final = 10  # number of restarts of the timer within its time limit
# The time that the calling thread spends on its own code, as Linux numbers this clock
# (CPUCLOCK_PERTHREAD_MASK and CPUCLOCK_VIRT of thread 0). It is counted in ticks, so that
# no clock that leaps while a machine is moved is taken for work.
_THREAD_CPU_CLOCK: Final = (~0 << 3) | 4 | 1
_SIGEV_THREAD: Final = 2
_SECOND_NS: Final = 1_000_000_000


class _SigEvent(ctypes.Structure):
    """``struct sigevent``: what is called when a timer runs out, and with what."""

    _fields_ = (
        ("argument", ctypes.c_void_p),
        ("signal", ctypes.c_int),
        ("how", ctypes.c_int),
        ("function", ctypes.c_void_p),
        ("attributes", ctypes.c_void_p),
        ("unused", ctypes.c_char * 32),
    )


class _ITimerSpec(ctypes.Structure):
    """``struct itimerspec``: seconds and nanoseconds of the interval and of the delay."""

    _fields_ = tuple(
        (name, ctypes.c_long) for name in ("again", "again_ns", "delay", "delay_ns")
    )


def exit_on_signal(number: int) -> None:
    """
    Let a signal end the process at once, with its number as exit status.

    Most signals do so anyway, but leave a core dump, or do not touch the first process of
    a container.
    """
    libc = ctypes.CDLL(None)
    libc.signal(number, libc._exit)  # noqa: SLF001 -- C's name


class Watchdog:
    """
    Ends the process when one turn of the event loop computes for too long.

    :param clock: the event loop's clock; :meth:`start` must be called in its thread.
    :param seconds: processor time after which a turn counts as hanging.
    """

    _log = Logger()

    def __init__(self, clock: Reactor, *, seconds: float) -> None:
        self._seconds = seconds
        self._timer = ctypes.c_void_p()
        # The kernel may call at any time, so that this text must stay in memory.
        self._message = ctypes.create_string_buffer(
            f"kvd: the event loop has been blocked for {seconds:g} s of CPU time "
            "(hang-timeout); exiting with the following stack trace".encode()
        )
        self._timers = Timers(
            clock,
            partial(
                self._log.failure, "internal error: the hang-timeout watchdog stopped"
            ),
        )

    def start(self) -> None:
        """Watch from now on, to the end of the process."""
        try:
            self._make_timer()
        except (AttributeError, OSError) as error:  # another system than Linux
            self._log.warn(
                "hang-timeout is disabled because its watchdog could not start: {why}",
                why=error,
            )
            return
        exit_on_signal(signal.SIGABRT)  # with which Py_FatalError ends
        # Stop the timer at exit: the interpreter's shutdown is no turn of the event loop, and it
        # frees ``_message``.
        atexit.register(self._set_timer, 0)
        self._timers.every(
            self._seconds / _RESETS_PER_TIMEOUT, self._reset_timer, now=True
        )

    def _make_timer(self) -> None:
        libc = ctypes.CDLL(None, use_errno=True)
        self._set: Any = libc.timer_settime  # any: ctypes has no types for functions
        event = _SigEvent(
            argument=ctypes.addressof(self._message),
            how=_SIGEV_THREAD,
            function=ctypes.cast(ctypes.pythonapi.Py_FatalError, ctypes.c_void_p),
        )
        made = libc.timer_create(
            _THREAD_CPU_CLOCK, ctypes.byref(event), ctypes.byref(self._timer)
        )
        if made != 0:
            raise OSError(ctypes.get_errno(), "cannot create a CPU-time timer")

    def _reset_timer(self) -> None:
        self._set_timer(round(self._seconds * _SECOND_NS))

    def _set_timer(self, delay_ns: int) -> None:
        """Let the timer run out after a delay; with 0 it never does."""
        times = _ITimerSpec(0, 0, *divmod(delay_ns, _SECOND_NS))
        self._set(self._timer, 0, ctypes.byref(times), None)
