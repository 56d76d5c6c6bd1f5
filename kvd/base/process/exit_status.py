"""The status with which a failed service ends, and how the process exits with it."""

import atexit
import os
import sys
from contextlib import suppress
from functools import partial

from twisted.internet.error import ReactorNotRunning

from kvd.base.reactor import Reactor
from kvd.base.twisted_compat import run_exit_functions


class ExitStatus(int):
    """
    Why a member or proxy had to stop, as an ``int`` that suits ``sys.exit``.

    The value is 78 if the member must not be restarted, because it was removed or
    would create a second cluster. Otherwise it is 1.

    :ivar reason: the cause, as in the server log.
    """

    reason: str

    def __new__(cls, status: int, reason: str = "") -> ExitStatus:  # noqa: PYI034 -- final
        created = super().__new__(cls, status)
        created.reason = reason
        return created


def stop_reactor(reactor: Reactor) -> None:
    """Stop a running reactor, unless it is already stopping."""
    with suppress(ReactorNotRunning):
        reactor.stop()


def exit_after_shutdown(reactor: Reactor, status: int) -> None:
    """
    Stop the reactor, and then exit with a status, whichever program runs the reactor.

    ``twistd``, ``twist`` and ``task.react`` would exit with 0.
    """
    if status:
        atexit.register(_exit, status)
        # Exit functions that are registered later than _exit would run twice, so get
        # ahead of those that the application registers while it shuts down.
        reactor.addSystemEventTrigger(
            "after", "shutdown", partial(atexit.register, _exit, status)
        )
    reactor.callWhenRunning(lambda: stop_reactor(reactor))


def _exit(status: int) -> None:
    # Only os._exit can change the status this late.
    atexit.unregister(_exit)
    run_exit_functions()
    for stream in (sys.stdout, sys.stderr, sys.__stdout__):
        with suppress(AttributeError, OSError, ValueError):  # It is missing or closed.
            stream.flush()  # type: ignore[union-attr]  # see above
    os._exit(status)
