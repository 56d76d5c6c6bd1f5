"""
Closes what an application leaves, whether it ends a block or only drops an object.

The garbage collector can run in any thread, and between any two statements of the
client. Whatever it closes is therefore closed in a later reactor iteration.
"""

import os
import sys
from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime


class Finalizer:
    """
    Calls a function when the object that has this as an attribute is collected.

    ``weakref.finalize`` keeps its function in a global table. If the function can reach
    the object, even through a traceback, neither is ever freed. This has no such table.
    The function is not called in a forked child, or while the interpreter exits.
    """

    __slots__ = ("_function", "_pid")

    def __init__(self, function: Callable[[], object]) -> None:
        self._function: Callable[[], object] | None = function
        self._pid = os.getpid()

    def detach(self) -> None:
        """Never call the function."""
        self._function = None

    # The default argument outlasts this module's globals at exit.
    def __del__(self, is_exiting: Callable[[], bool] = sys.is_finalizing) -> None:
        if self._function is not None and not is_exiting() and self._pid == os.getpid():
            self._function()


def call_from_finalizer(clock: IReactorTime, function: Callable[[], object]) -> None:
    """Call a function in a later reactor iteration. Any thread may call this."""
    if hasattr(clock, "callFromThread"):
        clock.callFromThread(function)
    else:
        clock.callLater(0, function)


async def close_after_block(
    clock: IReactorTime,
    kind: type[BaseException] | None,
    close: Callable[[], Deferred[None] | None],
) -> None:
    """
    Implement ``__aexit__`` by calling ``close``, and waiting for it if possible.

    :param kind: the type of the exception that ended the block. ``GeneratorExit`` can
        come from the garbage collector, and a discarded coroutine cannot await.
    """
    if kind is GeneratorExit:
        call_from_finalizer(clock, close)
    elif (closing := close()) is not None:
        await closing
