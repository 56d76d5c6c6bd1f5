"""The base of the clients of both APIs: a cluster's endpoints, and the way to them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import ClassVar

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from kvd.client.endpoints import Endpoints
from kvd.client.errors import ClientError
from kvd.client.failover import Failover
from kvd.client.limits import Limits
from kvd.client.retries import Retries
from kvd.client.tls import TLS
from kvd.client.values import Member
from kvd.client.wire import Http, Request, Wire
from kvd.reactor import Reactor


def _or_usual(limits: Limits | None) -> Limits:
    return limits or Limits()


@attrs.define(eq=False, repr=False, slots=False)
class ClusterClient:
    """
    A client that knows the members of a cluster, but not yet what to ask them.

    The two clients explain its parameters.

    :ivar clock: clock of the client's time-outs.
    :ivar retries: the client's retries, for requests that are to wait until a member answers.
    """

    _sends_password: ClassVar[bool] = True
    """True if each request carries the password, as Basic authentication."""

    _reactor: Reactor
    _given: Sequence[str] = attrs.field(alias="endpoints")
    _tls: TLS | None = attrs.field(default=None, kw_only=True)
    _auth: tuple[str, str] | None = attrs.field(default=None, kw_only=True)
    _limits: Limits = attrs.field(default=None, converter=_or_usual, kw_only=True)
    _sync_seconds: float | None = attrs.field(default=None, kw_only=True)
    _http: Http | None = attrs.field(default=None, kw_only=True)
    _observe: Callable[[str, Request], None] | None = attrs.field(
        default=None, kw_only=True
    )

    def __attrs_post_init__(self) -> None:
        self.clock: IReactorTime = self._reactor
        self._wire = Wire(
            reactor=self._reactor,
            limits=self._limits,
            tls=self._tls,
            auth=self._auth if self._sends_password else None,
            http=self._http,
        )
        self.retries = Retries(self.clock, self._limits.release_seconds)
        self._failover = Failover(
            wire=self._wire,
            endpoints=Endpoints(self._given, self._limits),
            limits=self._limits,
            observe=self._observe,
        )
        self._synced_seconds = -inf

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The members' endpoints, in the order in which the next request tries them."""
        return self._failover.endpoints.in_order

    def close(self) -> Deferred[None]:
        """
        Close the client: send no more requests; fires when unused connections are
        closed.

        Watches end. Requests that are under way may come to their end; no new one is
        begun. This waits at most ``release_seconds`` for unreachable members.
        """
        self._failover.close()
        # A TLS connection closes only when the member responds.
        closed = self.retries.with_release_deadline(self._wire.close())
        self.retries.cancel_overdue()
        return closed

    def sync(self) -> Deferred[tuple[str, ...]]:
        """Learn the members' endpoints from one of them; fires with all endpoints."""
        return Deferred.fromCoroutine(self._sync())

    async def _list_members(self) -> Sequence[Member]:
        """Ask a member for all."""
        raise NotImplementedError

    async def _sync(self) -> tuple[str, ...]:
        self._synced_seconds = self.clock.seconds()
        members = await self._list_members()
        self._failover.endpoints.discovered(
            url
            for member in members
            if not member.is_learner
            for url in member.client_urls
        )
        return self.endpoints

    async def _sync_if_due(self) -> None:
        age_seconds = self.clock.seconds() - self._synced_seconds
        if self._sync_seconds is not None and age_seconds >= self._sync_seconds:
            # The request itself will show whether any member answers.
            with suppress(ClientError):
                await self._sync()
