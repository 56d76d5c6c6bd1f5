"""
Holds a connection until its TLS handshake is done, in place of its protocol.

::

    TCP --- TLSMemoryBIOProtocol --- Handshake                 while it lasts
    TCP --- TLSMemoryBIOProtocol --- the inner factory's protocol    afterwards

So a connection costs the protocol above nothing before the other side is
authenticated, and a failed handshake is logged with address and reason.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast
from typing import Protocol as Shape

import attrs
from OpenSSL import SSL
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IAddress,
    IDelayedCall,
    IHandshakeListener,
    IProtocol,
    IReactorTime,
)
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from kvd.net.tls.rejections import UnwantedCertificate, VerifiedConnection, error_text

BYTES_MAX: Final = 16 << 20
"""
Size limit of all long handshakes of a port together, about: OpenSSL would take 100 KiB and more of
each.
"""

_USUAL_BYTES: Final = 12 << 10
"""Size up to which a handshake is not long; most have 2 KiB, or 5 with certificates."""


class InnerFactory(Shape):
    """The Twisted factory that makes the protocol for after the handshake."""

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None: ...

    def logPrefix(self) -> str: ...

    def doStart(self) -> None: ...

    def doStop(self) -> None: ...


@attrs.frozen(kw_only=True)
class HandshakeRules:
    """
    The limits and callbacks of handshakes.

    :ivar check: checks a connection whose certificate OpenSSL accepts.
    :ivar ended: called for each failed handshake with address and reason.
    :ivar done: called with each protocol that has taken its place.
    """

    clock: IReactorTime
    seconds: float
    pending_max: int
    check: Callable[[SSL.Connection], None]
    ended: Callable[[str, str], None]
    done: Callable[[IProtocol], None] = lambda _: None


class PendingConnection(Protocol):
    """A connection whose own protocol is still to come; there is a limit to its time."""

    def __init__(self, factory: PendingFactory, address: IAddress | None) -> None:
        self._factory = factory
        self._address = address
        self._late: IDelayedCall | None = None

    def connectionMade(self) -> None:
        rules = self._factory.rules
        self._late = rules.clock.callLater(
            rules.seconds,
            self.give_up,
            f"timed out after {rules.seconds:g} seconds",
        )

    def connectionLost(self, reason: Failure = connectionDone) -> None:  # noqa: ARG002 -- Twisted's
        self._forget()

    def give_up(self, why: str) -> None:
        """End the connection: it took too long, or there are too many."""
        raise NotImplementedError

    def stop(self) -> None:
        """End the connection because the port closes."""
        self.give_up("")

    def _forget(self) -> None:
        self._factory.pending.pop(self, None)
        if self._late is not None and self._late.active():
            self._late.cancel()


class PendingFactory(Factory):
    """
    Makes pending connections, and limits their number: the oldest makes room.

    :param inner: the factory behind it, which starts and stops with it.
    :ivar pending: the connections, in the order in which they came.
    """

    noisy = False
    connection: type[PendingConnection]

    def __init__(self, inner: InnerFactory, rules: HandshakeRules) -> None:
        self.inner = inner
        self.rules = rules
        self.pending: dict[PendingConnection, None] = {}

    def buildProtocol(self, addr: IAddress | None) -> PendingConnection:
        if len(self.pending) >= self.rules.pending_max:
            oldest = next(iter(self.pending))
            del self.pending[oldest]
            oldest.give_up("too many concurrent handshakes (tls-handshakes-max)")
        made = self.connection(self, addr)
        self.pending[made] = None
        return made

    def logPrefix(self) -> str:
        return self.inner.logPrefix()

    def doStart(self) -> None:
        self.inner.doStart()

    def doStop(self) -> None:
        for each in list(self.pending):
            each.stop()
        self.inner.doStop()


@implementer(IHandshakeListener)
class Handshake(PendingConnection):
    """The protocol of one connection during its handshake."""

    _why = ""
    _quiet = False  # the end is not the other side's fault
    _heard_bytes = 0

    def hear(self, size: int) -> None:
        """Count bytes; the more others there are, the shorter a long handshake has to be."""
        self._heard_bytes += size
        heard = self._heard_bytes
        if heard > _USUAL_BYTES and heard * len(self._factory.pending) > BYTES_MAX:
            self._forget()  # other handshakes get its place at once
            self.give_up(
                "the handshake is unusually large, and many others are in progress"
            )

    def give_up(self, why: str) -> None:
        self._why = self._why or why
        self._secured.abortConnection()  # type: ignore[no-untyped-call]  # Twisted's

    def stop(self) -> None:
        self._quiet = True
        self._secured.abortConnection()  # type: ignore[no-untyped-call]  # Twisted's

    @property
    def _secured(self) -> TLSMemoryBIOProtocol:
        return cast(TLSMemoryBIOProtocol, self.transport)

    @property
    def _connection(self) -> SSL.Connection:
        return cast(SSL.Connection, self._secured.getHandle())  # type: ignore[no-untyped-call]  # Twisted's

    def handshakeCompleted(self) -> None:
        self._forget()
        try:
            self._factory.rules.check(self._connection)
        except UnwantedCertificate as unwanted:
            self.give_up(str(unwanted))
            return
        inner = self._factory.inner.buildProtocol(self._address)
        if inner is None:  # the inner factory takes no connection now
            self._quiet = True
            self._secured.loseConnection()  # type: ignore[no-untyped-call]  # Twisted's
            cast(TLSMemoryBIOProtocol, self._secured.transport).loseConnection()  # type: ignore[no-untyped-call]
            return
        self._secured.wrappedProtocol = inner
        inner.makeConnection(self._secured)
        self._factory.rules.done(inner)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._forget()
        if not self._quiet:
            why = self._why or self._reason(reason)
            self._factory.rules.ended(_shown(self._address), why)

    def _reason(self, reason: Failure) -> str:
        error = reason.value
        connection = self._connection
        if isinstance(connection, VerifiedConnection) and connection.rejection.reason:
            rejection = connection.rejection
            return f"certificate of {rejection.name}: {rejection.reason}"
        if error is None or isinstance(error, ConnectionDone | ConnectionLost):
            return "the connection was closed during the handshake"
        return error_text(error)


class HandshakeFactory(PendingFactory):
    """Makes the handshake protocols."""

    connection = Handshake


def _shown(address: IAddress | None) -> str:
    host = getattr(address, "host", None)
    return f"{host}:{getattr(address, 'port', 0)}" if host is not None else str(address)
