"""Shortens the turns of a reactor's main loop, and measures their processor time."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from twisted.internet.epollreactor import EPollReactor

from kvd.histogram import Histogram, doubling
from kvd.reactor import Reactor

TURN_SECONDS: Final = doubling(0.0015625, 10)  # one of the bounds is 0.1


def dispatch_directly(reactor: Reactor) -> None:
    """
    Hand events to their readers and writers without a logging context for each.

    Only Twisted's old log functions use that context, and a write that is alone would pay for it
    twice. An exception reaches the main loop, which logs it; the events behind it come again
    with the next poll. Other reactors than Twisted's epoll reactor stay as they are, and so does
    one of a release that has other private names.

    .. versionadded:: 1.0
    """
    names = ("_poller", "_selectables", "_doReadOrWrite")
    if type(reactor) is not EPollReactor or not all(hasattr(reactor, n) for n in names):
        return
    poller, selectables, handle = (getattr(reactor, name) for name in names)

    def poll(seconds: float | None) -> None:
        timeout = -1 if seconds is None else seconds
        for descriptor, event in poller.poll(timeout, len(selectables)):
            selectable = selectables.get(descriptor)
            if selectable is not None:  # else an event before this one has removed it
                handle(selectable, descriptor, event)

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
