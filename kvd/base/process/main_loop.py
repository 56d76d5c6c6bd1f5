"""Speeds up the reactor's event dispatch, and measures CPU time per iteration."""

import time
from collections.abc import Callable
from typing import Final

from twisted.logger import Logger

from kvd.base.histogram import Histogram, exponential_bounds
from kvd.base.reactor import Reactor
from kvd.base.twisted_compat import epoll_internals

_log: Final = Logger(__name__)
# The epoll event mask for "readable and nothing else" (EPOLLIN), the most common event.
_READABLE: Final = 1
# Histogram bounds for the CPU time per reactor iteration, chosen so that one of them is
# exactly 0.1 s.
ITERATION_SECONDS: Final = exponential_bounds(0.0015625, 10)


def use_fast_event_dispatch(reactor: Reactor) -> None:
    """
    Dispatch read events without creating a logging context for each.

    Only Twisted's legacy log functions use that context. See ``epoll_internals`` for
    the measured gain. Other events go through Twisted's dispatch. If disconnecting a
    descriptor raises, the main loop logs the error, and the next poll reports the
    remaining events again. Only Twisted's epoll reactor is changed.
    """
    # Compare by name, because that module can be imported only on Linux.
    is_epoll = type(reactor).__module__ == "twisted.internet.epollreactor"
    internals = epoll_internals(reactor) if is_epoll else None
    if internals is None:
        return
    poller, selectables, handle, disconnect = internals

    def poll(seconds: float | None) -> None:
        timeout = -1 if seconds is None else seconds
        for descriptor, event in poller.poll(timeout, len(selectables)):
            selectable = selectables.get(descriptor)
            if selectable is None:
                continue  # The handler of an earlier event removed this descriptor.
            if event != _READABLE:
                handle(selectable, descriptor, event)
                continue
            try:
                why, was_read = selectable.doRead(), True
            except BaseException as error:  # noqa: BLE001 -- as Twisted's own dispatch
                _log.failure("internal error while reading from a socket")
                why, was_read = error, False
            if why:
                disconnect(selectable, why, was_read)

    reactor.doIteration = poll


def measure_iterations(
    reactor: Reactor, seconds: Callable[[], float] = time.thread_time
) -> Histogram:
    """
    Record the CPU time of every future reactor iteration in a histogram.

    :param reactor: one of Twisted's own reactors. The histogram stays empty if the
        reactor never calls ``doIteration``.
    :param seconds: returns this thread's CPU time, which excludes waiting for I/O or
        for a core.
    """
    iterations = Histogram(ITERATION_SECONDS)
    poll, previous = reactor.doIteration, 0.0

    def timed_iteration(delay: float | None) -> None:
        nonlocal previous
        now = seconds()
        if previous:
            iterations.observe(now - previous)
        previous = now
        poll(delay)

    reactor.doIteration = timed_iteration
    return iterations
