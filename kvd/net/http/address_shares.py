"""
Counts connections by client address, and picks the one that makes room for another.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from kvd.net.http.port_connection import PortConnection

LOOKS_MAX: Final = 100
"""
Maximum number of an address's connections that are searched for one that may be closed.
"""


class AddressShares:
    """Counts the connections of each address, and finds the one to give up first."""

    def __init__(self) -> None:
        # The connections of each address, in the order in which they came or were last
        # found at work, each with the number of answers that it had completed then.
        self._of: dict[str, dict[PortConnection, int]] = {}

    def add(self, connection: PortConnection, address: str) -> None:
        """Count a new connection."""
        self._of.setdefault(address, {})[connection] = connection.served

    def remove(self, connection: PortConnection, address: str) -> None:
        """Count a connection no more; nothing happens if it was not counted."""
        mine = self._of.get(address)
        if mine is not None and mine.pop(connection, None) is not None and not mine:
            del self._of[address]

    def may_grow(self, address: str) -> bool:
        """
        True if another address gives up a connection for one more of this address.
        """
        return bool(self._giver(address))

    def _giver(self, address: str) -> dict[PortConnection, int]:
        """
        The connections of the address that gives one up: the one with the most, if it
        still has no fewer than this one afterwards. Empty: none does.
        """
        most = max(self._of.values(), key=len, default={})
        return most if len(most) > len(self._of.get(address, ())) + 1 else {}

    def spare(self, address: str) -> PortConnection | None:
        """
        Find a connection that makes room for one more of this address, or None.

        It belongs to the address with the most connections. One that was idle since the
        last search is preferred to one that was not, or whose request is incomplete,
        and each of these to one whose request is being answered.
        """
        most = self._giver(address)
        spare = None
        for connection, served in list(islice(most.items(), LOOKS_MAX)):
            if connection.is_idle and connection.served == served:
                return connection
            if spare is None or (spare.is_serving and not connection.is_serving):
                spare = connection
            del most[connection]
            most[connection] = connection.served
        return spare
