"""
Places for the streams of all connections, shared by the addresses of their clients.
"""

from __future__ import annotations

from typing import Final

from kvd.net.http.client_shares import ClientShares

FREE_COUNT: Final = 16
"""Places that each connection has anyway."""

LOT_COUNT: Final = 64
"""Places that a connection gets at one time."""

ALL_COUNT: Final = 200_000
"""Places for all connections, beside the free ones."""


class Places:
    """
    The places of one connection.

    :param most: maximum number of places that it may have.
    :ivar count: number of places that it has now.
    """

    def __init__(self, pool: ClientShares, address: str, most: int) -> None:
        self._pool = pool
        self._address = address
        self._taken = 0
        self.most: Final = most
        self.count = min(FREE_COUNT, most)

    def grow(self) -> bool:
        """Take more places; false if there are none."""
        if self.count >= self.most or not self._pool.take(self._address, LOT_COUNT):
            return False
        self._taken += LOT_COUNT
        self.count = min(FREE_COUNT + self._taken, self.most)
        return True

    def clear(self) -> None:
        """Give all of them back."""
        if self._taken:
            self._pool.give_back(self._address, self._taken)
            self._taken = 0
