"""A queue of calls in front of a port that opens after them and closes before them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvd.net.http.calls import STOPPING, Call

if TYPE_CHECKING:
    from kvd.net.http.port import HttpPort


class CallQueue:
    """
    Passes calls to the port of a member; keeps them while there is no port yet.

    :param waiting_max: calls that wait for the port at one time; more are refused.
    """

    def __init__(self, *, waiting_max: int) -> None:
        self._waiting_max = waiting_max
        self._waiting: dict[Call, None] = {}  # in the order in which they came
        self._port: HttpPort | None = None
        self._closed = ""

    def connect(self, port: HttpPort) -> None:
        """Pass the waiting calls, and all later ones, to this port."""
        self._port = port
        waiting, self._waiting = self._waiting, {}
        for call in waiting:
            if (
                not call.is_finished()
            ):  # the answer to an earlier one may have cancelled it
                port.submit(call)

    def close(self, reason: str = STOPPING) -> None:
        """
        Refuse all calls that wait or come later; those at the port go on.

        :param reason: the reason that their clients get.
        """
        self._closed = reason
        waiting, self._waiting = self._waiting, {}
        for call in waiting:
            call.refuse(self._closed)

    def submit(self, call: Call) -> None:
        """Begin the call now or later, or refuse it."""
        if self._closed:
            call.refuse(self._closed)
        elif self._port is not None:
            self._port.submit(call)
        elif len(self._waiting) >= self._waiting_max:
            call.refuse(f"too many requests: {self._waiting_max} are already queued")
        else:
            self._waiting[call] = None
            call.wait(self)

    def call_ended(self, call: Call) -> None:
        """See ``HttpPort.call_ended``."""
        self._waiting.pop(call, None)
