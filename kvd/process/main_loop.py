"""Shortens the turns of a reactor's main loop, and measures their processor time."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from twisted.internet.epollreactor import EPollReactor
from twisted.logger import Logger

from kvd.histogram import Histogram, doubling
from kvd.reactor import Reactor

_log: Final = Logger(__name__)
_READABLE: Final = 1  # EPOLLIN alone, as nearly all events are
TURN_SECONDS: Final = doubling(0.0015625, 10)  # one of the bounds is 0.1


def dispatch_directly(reactor: Reactor) -> None:
    """
    Hand events to their readers and writers without a logging context for each.

    Only Twisted's old log functions use that context, and a write that is alone would pay for it
    twice. A descriptor that is only readable is read here, and dropped as Twisted would drop it;
    other events go through Twisted's dispatch. An exception from dropping one reaches the main
    loop, which logs it; the events behind it come again with the next poll. Other reactors than
    Twisted's epoll reactor stay as they are, and so does one of a release that has other private
    names.

    .. versionadded:: 1.0
    """
    names = ("_poller", "_selectables", "_doReadOrWrite", "_disconnectSelectable")
    if type(reactor) is not EPollReactor or not all(hasattr(reactor, n) for n in names):
        return
    poller, selectables, handle, disconnect = (getattr(reactor, name) for name in names)

    def poll(seconds: float | None) -> None:
        timeout = -1 if seconds is None else seconds
        for descriptor, event in poller.poll(timeout, len(selectables)):
            selectable = selectables.get(descriptor)
            if selectable is None:
                continue  # an event before this one has removed it
            if event != _READABLE:
                handle(selectable, descriptor, event)
                continue
            try:
                ended, was_read = selectable.doRead(), True
            except BaseException as error:  # noqa: BLE001 -- as Twisted's own dispatch
                _log.failure("internal error while reading from a socket")
                ended, was_read = error, False
            if ended:
                disconnect(selectable, ended, was_read)

    reactor.doIteration = poll  # type: ignore[method-assign]  # it is a hook of the main loop


def measure_turns(
    reactor: Reactor, seconds: Callable[[], float] = time.thread_time
) -> Histogram:
    """
    Measure each turn from the next one on, to the end of the process.

    :param reactor: a reactor of Twisted's own; without ``doIteration`` the histogram stays
        empty.
    :param seconds: the processor time of this thread: waiting does not count, be it for
        clients or for a processor that others use.
    """
    turns = Histogram(TURN_SECONDS)
    poll, ended = reactor.doIteration, 0.0

    def measured(delay: float | None) -> None:
        nonlocal ended
        now = seconds()
        if ended:
            turns.observe(now - ended)
        ended = now
        poll(delay)

    reactor.doIteration = measured
    return turns
