"""Starts Twisted services in order, and stops them in reverse order."""

# Relax mypy, because Twisted has no type annotations for Service.
# mypy: allow-untyped-calls

from collections.abc import Callable, Coroutine
from typing import Final

import attrs
from twisted.application.service import IService, Service
from twisted.internet import defer
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvd.base.completion import completion_of

_log: Final = Logger("kvd.server")


@attrs.define(eq=False)
class ServiceStack:
    """
    The services that were started, each of which may depend on the earlier ones.

    Unlike ``MultiService``, it lets one service finish stopping before it stops the
    next.

    :param stop_seconds: how long to wait for each service to stop. None is no limit.
    :ivar services: those that have yet to be stopped, in the order of their start.
    """

    _clock: IReactorTime
    _stop_seconds: float | None = None
    services: list[IService] = attrs.field(factory=list, init=False)

    def start(self, service: IService) -> object:
        """
        Start a service, and return the result of its ``startService``.

        :meth:`stop` stops it even if its start has failed or is still in progress.
        """
        self.services.append(service)
        return service.startService()

    async def stop(self) -> None:
        """Stop all services, newest first. Log those that fail or take too long."""
        while self.services:
            await self._stop_service(self.services.pop())

    async def _stop_service(self, service: IService) -> None:
        name = service.name or type(service).__name__
        stopping = maybeDeferred(service.stopService).addErrback(
            lambda failure: _log.failure(
                "the service {name} failed to stop", failure, name=name
            )
        )
        # A timeout ends only the waiting. Canceling the service's cleanup could release
        # a lock while the work that it protects continues.
        stopped = completion_of(stopping)
        if self._stop_seconds is not None:
            stopped.addTimeout(self._stop_seconds, self._clock)
        try:
            await stopped
        except defer.TimeoutError:
            _log.warn(
                "the service {name} did not stop within {seconds:g} s; continuing "
                "without it",
                name=name,
                seconds=self._stop_seconds,
            )


@attrs.define(eq=False, slots=False)
class FunctionService(Service):
    """A service made of two functions, which may return a Deferred or a coroutine."""

    name: str = attrs.field()
    _start: Callable[[], object] = lambda: None
    _stop: Callable[[], object] = lambda: None

    def startService(self) -> Deferred[object]:
        super().startService()
        return maybeDeferred(self._start).addCallback(_run_if_coroutine)

    def stopService(self) -> Deferred[object]:
        super().stopService()
        return maybeDeferred(self._stop).addCallback(_run_if_coroutine)


def _run_if_coroutine(result: object) -> object:
    """Run a compiled coroutine, which ``maybeDeferred`` takes for a value."""
    return Deferred.fromCoroutine(result) if isinstance(result, Coroutine) else result


class AsyncService(Service):
    """A service that stops with a coroutine."""

    def stopService(self) -> Deferred[None]:
        super().stopService()
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        raise NotImplementedError
