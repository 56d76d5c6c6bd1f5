"""Chooses the connection to evict when a port reaches ``connections-max``."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import Final

from twisted.internet.interfaces import IReactorTime

from kvd.net.admission.fair_set import FairSet, Owner
from kvd.net.admission.principals import client_network
from kvd.net.http.port_connection import PortConnection

CANDIDATES_MAX: Final = 100
"""Maximum number of connections to examine when choosing one to evict."""

# Unauthenticated clients can always have one in this many connections. Otherwise, a
# user who holds all of them would keep the other users from logging in.
_LOGIN_SHARE: Final = 100


class ConnectionsByPrincipal:
    """The open connections of a port, grouped by principal and then by address."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock: Final = clock
        self._identified: Final[FairSet[PortConnection]] = FairSet()
        self._anonymous: Final[FairSet[PortConnection]] = FairSet()
        self._owners: Final[dict[PortConnection, Owner]] = {}
        # The number of responses that each connection had sent when it was last
        # considered for eviction. An unchanged number shows that it has been idle.
        self._responses: Final[dict[PortConnection, int]] = {}
        # The groups that were searched in full this second, to bound a flood's cost.
        self._searched: Final[set[FairSet[PortConnection]]] = set()
        self._second = 0

    def add(self, connection: PortConnection) -> None:
        """Add a connection, and regroup it whenever a user authenticates on it."""
        self.remove(connection)
        connection.flow.on_move = partial(self.add, connection)
        owner = self._owners[connection] = _owner_of(connection)
        self._pool_of(connection).add(connection, owner)

    def remove(self, connection: PortConnection) -> None:
        """Remove a connection, if it is present."""
        owner = self._owners.pop(connection, None)
        if owner is not None:
            connection.flow.on_move = None
            self._responses.pop(connection, None)
            is_anonymous = connection in self._anonymous.items
            pool = self._anonymous if is_anonymous else self._identified
            pool.remove(connection, owner)

    def find_connection_to_evict(self, new: PortConnection) -> PortConnection | None:
        """
        Return a connection to close so that a new one can be accepted, or None.

        Unauthenticated connections go first, and then those of the largest principal.
        If no client has more than its share, a waiting or idle connection makes way.
        """
        anonymous, reserved = self._anonymous, len(self._owners) // _LOGIN_SHARE + 1
        pool = anonymous if len(anonymous.items) > reserved else self._identified
        if pool is anonymous and anonymous.largest_group_size <= reserved:
            # No address stands out, and the largest may be a client that has just
            # opened its pool. The oldest connection has had the most time to log in.
            return next(iter(anonymous.items))
        principal, network = owner = _owner_of(new)
        group = pool.find_group_to_shrink(owner)
        if group is not None:
            return self._least_active(group)
        # Only a client that has no connection may displace another client's.
        own = self._pool_of(new).groups.get(principal)
        if own is None:
            return self._newest_waiting(pool)
        own = own.groups.get(network, own)
        if all(map(_is_unused, islice(reversed(own.items), CANDIDATES_MAX))):
            return None  # A flood of silent connections must not end the watches.
        victim = self._newest_waiting(own) or self._least_active(own)
        return victim if victim.is_replaceable else None

    def _pool_of(self, connection: PortConnection) -> FairSet[PortConnection]:
        is_anonymous = connection.flow.principal.is_anonymous
        return self._anonymous if is_anonymous else self._identified

    def _least_active(self, group: FairSet[PortConnection]) -> PortConnection:
        """Prefer a connection that has been idle. Avoid one that renews or serves."""
        candidates = list(islice(group.items, CANDIDATES_MAX))
        for connection in candidates:
            is_quiet = connection.responses_sent == self._responses.get(connection, 0)
            if connection.is_idle and is_quiet and not self._renews(connection):
                return connection
            group.items.move_to_end(connection)
            self._responses[connection] = connection.responses_sent
        return min(
            candidates, key=lambda it: (self._renews(it), it.has_request_in_progress)
        )

    def _newest_waiting(self, group: FairSet[PortConnection]) -> PortConnection | None:
        """
        Return a connection that has only watches or lock requests, or None.

        The new connection may carry a health check or a renewal, for example from a
        load balancer. Choosing the newest spares the established watches, except in a
        burst.
        """
        found = self._search(group, CANDIDATES_MAX)
        if (second := int(self._clock.seconds())) != self._second:
            self._second = second
            self._searched.clear()
        if found is None and group not in self._searched:
            self._searched.add(group)
            found = self._search(group, len(group.items))
        return found

    def _search(
        self, group: FairSet[PortConnection], count: int
    ) -> PortConnection | None:
        for connection in list(islice(reversed(group.items), count)):
            if connection.is_waiting and not self._renews(connection):
                return connection
            if not _is_unused(connection):  # Keep it out of the next search's way.
                group.items.move_to_end(connection, last=False)
        return None

    def _renews(self, connection: PortConnection) -> bool:
        return connection.flow.renews_until > self._clock.seconds()


def _is_unused(connection: PortConnection) -> bool:
    return not (
        connection.responses_sent
        or connection.is_waiting
        or connection.has_request_in_progress
    )


def _owner_of(connection: PortConnection) -> Owner:
    return connection.flow.principal, client_network(connection.flow.address)
