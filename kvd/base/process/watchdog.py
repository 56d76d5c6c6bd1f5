"""
Terminates the process if the reactor hangs, so that its supervisor restarts it.

::

    the reactor runs      --> it resets the timer several times per timeout
    one iteration hangs   --> the timer expires: message, stack traces, exit status 6

While the interpreter is inside a single call, such as a regular expression search, it
runs neither Python signal handlers nor other threads. The watchdog therefore uses a
kernel timer that calls a C function.

The timer counts only the CPU time of the reactor thread. It does not advance while the
process is stopped, debugged, swapped out or waiting for I/O, or while its machine is
suspended or migrated. Such a process resumes by itself, and restarting it would not
help.
"""

import atexit
import ctypes
import signal
from functools import partial
from typing import Any, Final

from kvd.base.class_logger import ClassLogger
from kvd.base.reactor import Reactor
from kvd.base.timers import Timers

_RESETS_PER_TIMEOUT: Final = 10
# Linux's clock ID for the calling thread's user CPU time (CPUCLOCK_PERTHREAD_MASK and
# CPUCLOCK_VIRT for thread 0). It counts scheduler ticks, so a clock jump during a VM
# migration is not mistaken for CPU time.
_THREAD_CPU_CLOCK: Final = (~0 << 3) | 4 | 1
_SIGEV_THREAD: Final = 2
_SECOND_NS: Final = 1_000_000_000


class _SigEvent(ctypes.Structure):
    """C's ``struct sigevent``: the function and argument for an expired timer."""

    _fields_ = (
        ("argument", ctypes.c_void_p),
        ("signal", ctypes.c_int),
        ("how", ctypes.c_int),
        ("function", ctypes.c_void_p),
        ("attributes", ctypes.c_void_p),
        ("unused", ctypes.c_char * 32),
    )


class _ITimerSpec(ctypes.Structure):
    """C's ``struct itimerspec``: a timer's interval and initial delay."""

    _fields_ = tuple(
        (name, ctypes.c_long) for name in ("again", "again_ns", "delay", "delay_ns")
    )


def exit_on_signal(number: int) -> None:
    """
    Make a signal exit the process immediately, with its number as the exit status.

    The default action of most signals would either dump core or be ignored by PID 1 in
    a container.
    """
    libc = ctypes.CDLL(None)
    libc.signal(number, libc._exit)  # noqa: SLF001 -- C's name


class Watchdog:
    """
    Terminates the process if one reactor iteration uses too much CPU time.

    :param clock: the reactor. :meth:`start` must be called on its thread.
    :param seconds: the CPU time after which an iteration is considered hung.
    """

    _log = ClassLogger()

    def __init__(self, clock: Reactor, *, seconds: float) -> None:
        self._seconds = seconds
        self._timer = ctypes.c_void_p()
        # The kernel timer passes this buffer to Py_FatalError when it fires, so keep a
        # reference to it.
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
        """Arm the watchdog for the rest of the process's life."""
        try:
            self._make_timer()
        # The CPU-time timer is available only on Linux.
        except (AttributeError, OSError) as error:
            self._log.warn(
                "hang-timeout is disabled because its watchdog could not start: {why}",
                why=error,
            )
            return
        # The watchdog calls Py_FatalError, which raises SIGABRT. Exit instead of
        # dumping core.
        exit_on_signal(signal.SIGABRT)
        # Disarm the timer at exit, because nothing resets it during interpreter
        # shutdown, which also frees its message buffer.
        atexit.register(self._set_timer, 0)
        self._timers.every(
            self._seconds / _RESETS_PER_TIMEOUT, self._reset_timer, now=True
        )

    def _make_timer(self) -> None:
        libc = ctypes.CDLL(None, use_errno=True)
        # Typed as Any, because ctypes functions have no type annotations.
        self._set: Any = libc.timer_settime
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
        """Set the timer to expire after ``delay_ns``, or disarm it if that is 0."""
        times = _ITimerSpec(0, 0, *divmod(delay_ns, _SECOND_NS))
        self._set(self._timer, 0, ctypes.byref(times), None)
