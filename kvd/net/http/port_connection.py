"""The interface through which ``HttpPort`` manages HTTP/1 and HTTP/2 connections."""

from typing import Protocol

from kvd.net.admission.principals import Flow


class PortConnection(Protocol):
    """
    The methods of an HTTP/1 or HTTP/2 connection that the server needs to enforce its
    connection limit and timeouts.
    """

    @property
    def flow(self) -> Flow:
        """The connection's identity and resource use, for admission control."""

    @property
    def responses_sent(self) -> int:
        """The number of responses that have been completed on this connection."""

    @property
    def has_requests(self) -> bool:
        """Whether any request is open, even a watch. This takes constant time."""

    @property
    def has_request_in_progress(self) -> bool:
        """Whether a complete request is waiting for all or part of its response."""

    @property
    def is_idle(self) -> bool:
        """
        Whether the connection has no requests, or only ones that wait for an event,
        such as watches.
        """

    @property
    def is_waiting(self) -> bool:
        """Whether the connection has requests, which all wait for an event."""

    @property
    def is_replaceable(self) -> bool:
        """Whether closing the connection gracefully interrupts nothing but waiting."""

    def resume(self) -> None:
        """Process buffered requests, now that the server has started serving."""

    def time_out(self) -> None:
        """
        Handle a timeout while waiting for a request or for the connection to close.
        """

    def drain(self) -> None:
        """Close gracefully: complete the requests in flight, but end watches early."""

    def abort(self) -> None:
        """Close immediately, discarding unsent data and canceling pending responses."""
