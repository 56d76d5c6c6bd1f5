"""Retries for discovery: repeats an attempt until it reaches the service."""

# Twisted leaves deferLater without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.server.discovery.failures import InitialMembers, Unreachable

RETRY_EXPONENT_MAX: Final = 8
"""Pauses are 2, 4, ... seconds, and 256 from the eighth on, as etcd's."""

_log = Logger()


async def retry_until_reachable(
    attempt: Callable[[], Coroutine[Deferred[None], Any, InitialMembers]],
    clock: IReactorTime,
    service: str,
) -> InitialMembers:
    """
    Repeat an attempt after a pause, as often as it raises ``Unreachable``; returns or
    raises what the first one does that reaches the service.

    :param service: name of the service, for the log.
    """
    failures = 0
    while True:
        try:
            return await attempt()
        except Unreachable as error:
            failures += 1
            seconds = 2 ** min(failures, RETRY_EXPONENT_MAX)
            _log.warn(
                "cannot reach the {service}: {error}; retrying in {seconds} s",
                service=service,
                error=error,
                seconds=seconds,
            )
            await deferLater(clock, seconds)
