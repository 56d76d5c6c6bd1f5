"""Chooses the connection to evict when a port reaches ``connections-max``."""

from __future__ import annotations

from itertools import islice
from typing import Final

from kvd.net.http.port_connection import PortConnection

CANDIDATES_MAX: Final = 100
"""Maximum number of connections to examine when choosing one to evict."""


class ConnectionsByAddress:
    """The open connections of a port, grouped by client address."""

    def __init__(self) -> None:
        # For each client address, maps each connection to the number of responses it
        # had sent when last considered for eviction. An unchanged number shows that it
        # has been idle since. The connection that was considered longest ago comes
        # first.
        self._by_address: dict[str, dict[PortConnection, int]] = {}

    def add(self, connection: PortConnection, address: str) -> None:
        """Add a new connection."""
        self._by_address.setdefault(address, {})[connection] = connection.responses_sent

    def remove(self, connection: PortConnection, address: str) -> None:
        """Remove a connection, if it is present."""
        group = self._by_address.get(address)
        if group is not None and group.pop(connection, None) is not None and not group:
            del self._by_address[address]

    def can_evict_for(self, address: str) -> bool:
        """
        Return whether a connection could be evicted to admit one from ``address``.
        """
        return bool(self._eviction_candidates(address))

    def _eviction_candidates(self, address: str) -> dict[PortConnection, int]:
        """
        Return the connections of the client address that has the most connections.

        The result is empty unless that address has at least two more connections than
        ``address``.
        """
        largest = max(self._by_address.values(), key=len, default={})
        is_larger = len(largest) > len(self._by_address.get(address, ())) + 1
        return largest if is_larger else {}

    def find_connection_to_evict(self, address: str) -> PortConnection | None:
        """
        Return a connection to close so that one from ``address`` can be accepted, or
        None.

        The victim belongs to the address with the most connections. The best one has
        been idle since the last search, and the worst one is serving a request.
        """
        group = self._eviction_candidates(address)
        victim = None
        for connection, served in list(islice(group.items(), CANDIDATES_MAX)):
            if connection.is_idle and connection.responses_sent == served:
                return connection
            if victim is None or (
                victim.has_request_in_progress
                and not connection.has_request_in_progress
            ):
                victim = connection
            del group[connection]
            group[connection] = connection.responses_sent
        return victim
