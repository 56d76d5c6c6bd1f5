"""A connection as its port sees it, whatever it speaks."""

from __future__ import annotations

from typing import Protocol


class PortConnection(Protocol):
    """A connection of HTTP/1 or HTTP/2, with its limits and deadlines."""

    @property
    def address(self) -> str:
        """The address of the client's host; empty where it has none."""

    @property
    def served(self) -> int:
        """Number of answers completed."""

    @property
    def is_serving(self) -> bool:
        """True if a complete request waits for its answer, or for the rest of it."""

    @property
    def is_idle(self) -> bool:
        """True if it has no request, or one that waits for an event, as a watch does."""

    @property
    def held_bytes(self) -> int:
        """Memory held for a client that takes nothing, about."""

    def resume(self) -> None:
        """Go on, once the port is open or a turn has passed."""

    def time_out(self) -> None:
        """End what takes too long: a request that comes, or a close."""

    def drain(self) -> None:
        """Answer the requests under way, end streams, then close."""

    def abort(self) -> None:
        """Close at once; what is unsent is lost, and no answer is awaited any more."""
