"""
Permits: shares of something that all clients together have a limited amount of, as
memory for long responses. Who gets none at once waits for one.
"""

from __future__ import annotations

from types import TracebackType
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from kvd.net.http.admission import Admission


class Permits:
    """
    Gives permits to clients, by the rules of :class:`kvd.net.http.admission.Admission`.

    :param size_max: size of all permits together. No permit is larger than a quarter of
        it: what needs more would wait for ever beside others.
    """

    def __init__(self, clock: IReactorTime, size_max: int) -> None:
        self._clock: Final = clock
        self._largest: Final = max(size_max // 4, 1)
        self._admission: Final = Admission[int](
            clock.seconds, self._give_later, size_max
        )
        self._waiting: Final[dict[int, Deferred[Permit]]] = {}
        self._number = 0

    def ask(self, address: str, size: int) -> Deferred[Permit]:
        """
        Ask for a permit; fires when there is one. Cancelling leaves the queue.

        :param address: address of the client.
        """
        self._number += 1
        number = self._number
        given: Deferred[Permit] = Deferred(lambda _: self._leave(number))
        self._waiting[number] = given
        size = min(size, self._largest)
        if self._admission.enter(number, address=address, size=size):
            self._give(number)
        return given

    def _give_later(self, number: int) -> None:
        self._clock.callLater(0, self._give, number)

    def _give(self, number: int) -> None:
        given = self._waiting.pop(number, None)
        if given is not None:  # else it was cancelled in between
            given.callback(Permit(self, number))

    def end(self, number: int) -> None:
        """Take a permit back, in a later turn: maybe Python is amid freeing others."""
        self._clock.callLater(0, self._leave, number)

    def _leave(self, number: int) -> None:
        self._waiting.pop(number, None)
        self._admission.leave(number)


class Permit:
    """
    A permit; ends with :meth:`end`, or when nothing refers to it any more.

    So a response may take it along, and nobody needs to be told that the response was
    given up. What can fail ends it: an exception refers to all that was there.
    """

    __slots__ = ("_number", "_permits")

    def __init__(self, permits: Permits, number: int) -> None:
        self._permits = permits
        self._number = number

    def end(self) -> None:
        """Give it back; nothing happens the second time."""
        number, self._number = self._number, 0
        if number:
            self._permits.end(number)

    def __del__(self) -> None:
        self.end()

    def __enter__(self) -> None: ...

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.end()
