"""Divides a configured limit, such as ``watchers-max``, among client addresses."""

from collections import Counter


class SharedLimit:
    """
    A resource limit that clients share, such as the maximum number of watchers.

    No client address may hold more than the unused amount, so one cannot take it all.

    :ivar used: the amount that all clients together are using.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._by_address: Counter[str] = Counter()
        self.used = 0

    def acquire(self, address: str, amount: int) -> bool:
        """
        Take an amount of the limited resource; return False if too little is left.

        :param address: the client's address. A local client has none, and may take all
            that is left.
        """
        if self.used + self._by_address[address] + amount > self._limit:
            return False
        self.used += amount
        if address:
            self._by_address[address] += amount
        return True

    def release(self, address: str, amount: int) -> None:
        """Give back an amount that a client address took with :meth:`acquire`."""
        self.used -= amount
        if address:
            self._by_address[address] -= amount
            if not self._by_address[address]:
                del self._by_address[address]
