"""The interface through which ``HttpPort`` manages HTTP/1 and HTTP/2 connections."""

from __future__ import annotations

from typing import Protocol


class PortConnection(Protocol):
    """An HTTP/1 or HTTP/2 connection, as needed to enforce limits and timeouts."""

    @property
    def address(self) -> str:
        """The client's IP address, or "" if it has none."""

    @property
    def responses_sent(self) -> int:
        """The number of completed responses."""

    @property
    def has_request_in_progress(self) -> bool:
        """Whether a complete request is waiting for all or part of its response."""

    @property
    def is_idle(self) -> bool:
        """Whether every request, if any, is only waiting for an event, like a watch."""

    def resume(self) -> None:
        """Process buffered requests, now that the server has started serving."""

    def time_out(self) -> None:
        """Handle the expiry of the timeout for an incoming request or for a close."""

    def drain(self) -> None:
        """Close gracefully: complete the requests in flight, but end watches early."""

    def abort(self) -> None:
        """Close immediately, discarding unsent data and canceling pending responses."""
