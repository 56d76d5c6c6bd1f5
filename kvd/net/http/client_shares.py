"""Room for what clients keep at a member, shared by their addresses."""

from __future__ import annotations

from collections import Counter


class ClientShares:
    """
    Counts what clients keep. No address on the network gets more than it leaves to
    others, so that one client with very many watchers does not keep all others from
    watching.

    :ivar taken: part of the room that all clients have taken.
    """

    def __init__(self, room: int) -> None:
        self._room = room
        self._of: Counter[str] = Counter()
        self.taken = 0

    def take(self, address: str, size: int) -> bool:
        """
        Take some of the room; false if there is not enough.

        :param address: address of the client; empty: it is on this host, and may have
            all.
        """
        if self.taken + self._of[address] + size > self._room:
            return False
        self.taken += size
        if address:
            self._of[address] += size
        return True

    def give_back(self, address: str, size: int) -> None:
        """Free some of the room."""
        self.taken -= size
        if address:
            self._of[address] -= size
            if not self._of[address]:
                del self._of[address]
