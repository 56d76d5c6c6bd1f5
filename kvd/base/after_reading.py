"""The order of work within one turn of the reactor: first read, then do."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

_log: Final = Logger(__name__)


class AfterReading:
    """
    Calls functions once one source has been read, a port's connections or the log, in the
    order given.

    So requests that arrived together are handled together: one write to the log, one message
    to each other member. ``callLater(0)`` of a reactor would wait for all sources, but each
    call takes a thirtieth of the instructions of a single write.

    Work that does not fit into one turn goes on with ``callLater``, so that other work has
    its turn.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._waiting: deque[Callable[[], None]] = deque()
        self._is_reading = False
        self._is_scheduled = False

    def call(self, function: Callable[[], None]) -> None:
        """Call a function after the reading, or in the next turn if there is none now."""
        self._waiting.append(function)
        if not (self._is_reading or self._is_scheduled):
            self._is_scheduled = True
            self._clock.callLater(0, self._on_next_iteration)

    def read(self, read: Callable[[], None]) -> None:
        """Call ``read``, and then the functions that it has given to :meth:`call`."""
        self._waiting.appendleft(read)
        self._call_all()

    def _on_next_iteration(self) -> None:
        self._is_scheduled = False
        self._call_all()

    def _call_all(self) -> None:
        # Calls that these calls add run in this same loop, and need no turn of their own.
        self._is_reading = True
        waiting = self._waiting
        try:
            while waiting:
                function = waiting.popleft()
                try:
                    function()
                except Exception:  # noqa: BLE001 -- a bug of ours: others have their turn
                    _log.failure(
                        "internal error in a callback that ran after reading from "
                        "sockets"
                    )
        finally:
            self._is_reading = False
