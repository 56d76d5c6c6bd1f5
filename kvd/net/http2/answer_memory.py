"""Memory for answers that clients have not taken, of all connections of HTTP/2."""

from __future__ import annotations

from typing import Final

HELD_BYTES_MAX: Final = 8 << 20
"""
Size of the answers held for a connection from which on nothing new is begun for it.
"""

ALL_BYTES_MAX: Final = 256 << 20
"""Size of the answers held for all connections from which on each may have less."""

LEAST_BYTES: Final = 64 << 10
"""Size of the answers that one connection may have when those of all are too large."""


class AnswerMemory:
    """
    Counts what is held for all clients, so that many of them cannot ask for more than
    there is, each a little: the time until they are cut off is enough for gigabytes.

    :ivar share: bytes that a connection may hold before nothing new is begun for it.
    """

    def __init__(self) -> None:
        self._held_bytes = 0
        self.share = HELD_BYTES_MAX

    def change(self, more_bytes: int) -> None:
        """Note that a connection holds more, or less."""
        self._held_bytes += more_bytes
        is_scarce = self._held_bytes > ALL_BYTES_MAX
        self.share = LEAST_BYTES if is_scarce else HELD_BYTES_MAX
