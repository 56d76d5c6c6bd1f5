"""
Queues HTTP requests from in-process clients until the member's HTTP server exists.
"""

from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from kvd.net.http.calls import STOPPING, Call
from kvd.net.http.port import HttpPort

_IDLE_WAIT_SECONDS: Final = 2.0
_POLL_SECONDS: Final = 0.01


class CallQueue:
    """
    Queues in-process HTTP requests until the member's ``HttpPort`` can take them.

    :param waiting_max: the number of queued requests beyond which those from a site
        are rejected. In-process requests are the host's to limit.
    """

    def __init__(self, *, waiting_max: int) -> None:
        self._waiting_max = waiting_max
        # the queued requests; a dict is used as an ordered set
        self._waiting: dict[Call, None] = {}
        self._port: HttpPort | None = None
        self._close_reason = ""
        self._has_new_request = False

    def connect(self, port: HttpPort) -> None:
        """
        Pass the queued requests, and all future ones, to the HTTP server ``port``.
        """
        self._port = port
        waiting, self._waiting = self._waiting, {}
        for call in waiting:
            # Skip a request that was canceled while an earlier one was submitted.
            if not call.is_finished():
                port.submit(call)

    async def wait_until_idle(self, clock: IReactorTime) -> None:
        """
        Wait until in-process clients have no requests but watches, for at most 2 s.

        A draining server rejects the requests that have yet to start, and these clients
        have no other member to fail over to.
        """
        deadline, pause = clock.seconds() + _IDLE_WAIT_SECONDS, 0.0
        while clock.seconds() < deadline:
            self._has_new_request = False
            await deferLater(clock, pause)
            if not self._is_busy():
                return
            pause = _POLL_SECONDS

    def _is_busy(self) -> bool:
        if self._port is None or not self._port.is_open:
            return False
        # A new request that has already finished can be followed by another.
        return self._has_new_request or any(
            call.is_in_process and not call.is_idle for call in self._port.calls
        )

    def close(self, reason: str = STOPPING) -> None:
        """
        Reject all queued and future requests. Those already submitted continue.

        :param reason: the error message for their clients. Only the default one is
            replaced by a later call.
        """
        if self._close_reason in {"", STOPPING}:
            self._close_reason = reason
        self._port = None  # Clients that outlive the member must not keep its data.
        waiting, self._waiting = self._waiting, {}
        for call in waiting:
            call.reject(self._close_reason)

    def submit(self, call: Call) -> None:
        """Submit a request, queue it, or reject it if the queue is closed or full."""
        if self._close_reason:
            call.reject(self._close_reason)
        elif self._port is not None:
            self._has_new_request |= call.is_in_process
            self._port.submit(call)
        elif len(self._waiting) >= self._waiting_max and not call.is_in_process:
            call.reject(f"too many requests: {self._waiting_max} are already queued")
        else:
            self._waiting[call] = None
            call.on_finished = self._on_call_finished

    def _on_call_finished(self, call: Call) -> None:
        """Remove a finished request from the queue."""
        self._waiting.pop(call, None)
