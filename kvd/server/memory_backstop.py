"""
Measures the member's memory, as a backstop for what the memory ledger cannot see.

An unread response shares its values with the store, and is not charged for them. If
writers replace those values, the response alone keeps them alive.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

import attrs

from kvd.config import Config
from kvd.config.options import PROCESS_BYTES

IDLE_SECONDS: Final = 2.0
"""How long a transfer may be idle while the member uses more memory than it should."""

_STORES: Final = 3  # the store, a snapshot that replaces it, and unused heap
_BUDGETS: Final = 2  # Requests can use more memory than they are charged.
_CONNECTION_BYTES: Final = 64 << 10
# The parts of the memory limit from which idle transfers, and all, are canceled.
_HIGH, _CRITICAL = 0.85, 0.95


@attrs.define(kw_only=True)
class MemoryBackstop:
    """
    Compares the resident memory with what the store and the clients' budget explain.

    :param store_bytes: returns the size of the stores of both APIs.
    :param connections: returns the number of client connections.
    :param trim: returns freed memory to the system.
    """

    _config: Config
    _resident_bytes: Callable[[], int]
    _store_bytes: Callable[[], int]
    _connections: Callable[[], int]
    _trim: Callable[[], None]
    # The heap rarely shrinks as far as the data does, so the peak is what counts.
    _peak_bytes: int = attrs.field(default=0, init=False)

    def record_usage(self) -> None:
        """Note the current size of the stores and the number of connections."""
        size = _STORES * self._store_bytes() + _CONNECTION_BYTES * self._connections()
        self._peak_bytes = max(self._peak_bytes, size)

    def idle_seconds_max(self) -> float:
        """Return how long a transfer may be idle now; infinite if memory is fine."""
        self.record_usage()
        limit, budget = (
            self._config.memory_limit_bytes,
            self._config.client_memory_bytes,
        )
        allowed = min(
            PROCESS_BYTES + _BUDGETS * budget + self._peak_bytes, _HIGH * limit
        )
        if self._resident_bytes() > allowed:
            self._trim()
        resident = self._resident_bytes()
        if resident <= allowed:
            return inf
        return 0.0 if resident > _CRITICAL * limit else IDLE_SECONDS
