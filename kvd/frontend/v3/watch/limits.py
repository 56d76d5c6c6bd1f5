"""Counts a member's watchers, and enforces ``watchers-max``."""

from collections import Counter
from typing import Final

from kvd.net.admission.principals import Principal
from kvd.net.admission.shared_limit import SharedLimit

WATCHER_BATCH_MAX: Final = 1000
"""Maximum number of watchers checked, resumed or canceled in one reactor iteration."""


class WatcherLimit:
    """Counts watchers in total, by client address and by principal."""

    def __init__(self, watchers_max: int) -> None:
        self._limit: Final = SharedLimit(watchers_max)
        self._by_principal: Final[Counter[Principal]] = Counter()

    @property
    def count(self) -> int:
        """Number of watchers."""
        return self._limit.used

    def count_of(self, principal: Principal) -> int:
        """Return the number of a principal's watchers."""
        return self._by_principal[principal]

    def acquire(self, address: str, principal: Principal) -> bool:
        """Count a new watcher, or return False if its address may have no more."""
        if not self._limit.acquire(address, 1):
            return False
        self._by_principal[principal] += 1
        return True

    def release(self, address: str, principal: Principal) -> None:
        """Stop counting a watcher that has ended."""
        self._limit.release(address, 1)
        self._by_principal[principal] -= 1
        if not self._by_principal[principal]:
            del self._by_principal[principal]
