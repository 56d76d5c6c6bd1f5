"""
A private reactor, and TCP endpoints that avoid installing Twisted's global reactor.
"""

# Relax mypy, because Twisted has no type annotations for its reactors and endpoints.
# mypy: allow-untyped-calls

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import attrs
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import ConnectError, DNSLookupError
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IStreamClientEndpoint,
)
from twisted.internet.pollreactor import PollReactor
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from zope.interface import implementer

from kvd.base.reactor import Reactor
from kvd.base.twisted_compat import epoll_internals

# Poll for at most this long, so that timers fire soon after the machine wakes from
# suspend. A poll's timeout does not count the time spent suspended.
_POLL_SECONDS_MAX: Final = 1.0
# The minimum connection timeout for each IP address of a host.
_CONNECT_SECONDS_MIN: Final = 0.5
_log_failures: Final = Logger().failureHandler("internal error in the client's thread")


class PrivateReactor(PollReactor):
    """
    A reactor that uses ``poll``, as epoll state would be shared with forked children.
    """

    def __init__(self) -> None:
        super().__init__()
        self._wakeups: list[Callable[[], object]] = []
        self._internals = epoll_internals(self)

    def wake_when_idle(self, wake: Callable[[], object]) -> None:
        """
        Call ``wake``, which wakes another thread, just before the reactor next polls.

        If that thread were woken any earlier, it would only go back to sleep to wait
        for the GIL.
        """
        self._wakeups.append(wake)

    def run_forever(self) -> None:
        """Run this reactor without registering it as Twisted's global I/O thread."""
        # Start the pool for DNS lookups from this daemon thread, so that its threads
        # are daemons too.
        self.getThreadPool().start()
        while True:
            with _log_failures:
                self.runUntilCurrent()
                timeout = self.timeout()
                while self._wakeups:
                    self._wakeups.pop(0)()
                self._poll(timeout and min(timeout, _POLL_SECONDS_MAX))

    def _poll(self, seconds: float | None) -> None:
        """
        Wait for I/O and handle it, like ``doIteration()`` but with less overhead.

        It skips the logging context that Twisted sets up for each event. In a
        benchmark, that saved 50 of 1,330 microseconds per client call.
        """
        if self._internals is None:
            self.doIteration(seconds)
            return
        poller, selectables, handle, _ = self._internals
        for descriptor, event in poller.poll(seconds and seconds * 1000):
            # The handler of an earlier event may have removed this file descriptor from
            # the reactor.
            if descriptor in selectables:
                handle(selectables[descriptor], descriptor, event)


@implementer(IStreamClientEndpoint)
@attrs.frozen
class PrivateEndpoint:
    """
    A TCP client endpoint that tries each IP address of a host in turn.

    The connection timeout is divided among the addresses. This replaces
    ``HostnameEndpoint``, whose ``LoopingCall`` installs the global reactor.
    """

    _reactor: Reactor
    _host: str
    _port: int
    _timeout: float

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> IProtocol:
        addresses = await self._resolve()
        timeout_per_address = max(self._timeout / len(addresses), _CONNECT_SECONDS_MIN)
        # Despite its name, TCP4ClientEndpoint accepts IPv6 addresses.
        *others, last = (
            TCP4ClientEndpoint(self._reactor, address, self._port, timeout_per_address)
            for address in addresses
        )
        for endpoint in others:
            with suppress(ConnectError):
                return await endpoint.connect(factory)
        return await last.connect(factory)

    async def _resolve(self) -> list[str]:
        if isIPAddress(self._host) or isIPv6Address(self._host):
            return [self._host]
        try:
            found = await deferToThreadPool(
                self._reactor,
                self._reactor.getThreadPool(),
                lambda: socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM),
            )
        # Report a failed or canceled lookup as a connection error: no request was sent.
        except (OSError, CancelledError):
            raise DNSLookupError(f"no address for {self._host}") from None
        return [str(address[0]) for *_, address in found]
