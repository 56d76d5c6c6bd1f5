"""Runs Twisted code from blocking tests, using one reactor in a background thread."""

import threading
from collections.abc import Awaitable, Callable

from twisted.internet import reactor, threads
from twisted.internet.defer import Deferred

from tests.support.polling import WAIT_TIMEOUT_SECONDS

_started = threading.Lock()
_running = False


def _start() -> None:
    """
    Start the reactor thread once. It runs until exit, since it cannot be restarted.
    """
    global _running  # noqa: PLW0603
    with _started:
        if _running:
            return
        up = threading.Event()
        reactor.callWhenRunning(up.set)
        threading.Thread(
            target=reactor.run, args=(False,), daemon=True, name="reactor"
        ).start()
        assert up.wait(WAIT_TIMEOUT_SECONDS)
        _running = True


def react[T](program: Callable[..., Awaitable[T]], *arguments: object) -> T:
    """
    Run ``program(reactor, *arguments)`` in the reactor thread, and return its result.
    """
    _start()

    def begin() -> Deferred[T]:
        running = Deferred.fromCoroutine(program(reactor, *arguments))
        return running.addTimeout(WAIT_TIMEOUT_SECONDS, reactor)

    return threads.blockingCallFromThread(reactor, begin)
