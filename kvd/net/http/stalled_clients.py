"""Time and memory limits for clients that do not take their answers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvd.net.http.port_connection import PortConnection

BYTES_MAX: Final = 32 << 20
"""Size of all untaken answers beyond which the patience with each client is short."""

BUSY_SECONDS: Final = 5.0
"""Time that a client has to take something while there are more than ``BYTES_MAX``."""


class StalledClients:
    """
    The connections whose clients take nothing, the longest first.

    The time begins anew whenever a client takes something: slow is not stalled.

    :param patience_seconds: time that each client has while there is room.
    """

    def __init__(self, seconds: Callable[[], float], patience_seconds: float) -> None:
        self._seconds = seconds
        self._patience_seconds = patience_seconds
        self._since: dict[PortConnection, float] = {}

    def __len__(self) -> int:
        return len(self._since)

    def begin(self, connection: PortConnection) -> None:
        """Note a client that takes nothing; the first call since it last did counts."""
        if connection not in self._since:
            self._since[connection] = self._seconds()

    def end(self, connection: PortConnection) -> None:
        """Forget a client that takes data again, or is gone."""
        self._since.pop(connection, None)

    def overdue(self) -> list[PortConnection]:
        """Connections that should be cut off."""
        now = self._seconds()
        held = sum(connection.held_bytes for connection in self._since)
        overdue = []
        for connection, since in self._since.items():
            stalled_seconds = now - since
            if stalled_seconds < BUSY_SECONDS:
                break
            if held > BYTES_MAX or stalled_seconds >= self._patience_seconds:
                held -= connection.held_bytes
                overdue.append(connection)
        return overdue
