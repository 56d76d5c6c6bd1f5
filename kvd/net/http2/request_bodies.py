"""
Reserves memory for HTTP/2 request bodies that span several frames.

A client may always fill a stream's initial flow-control window. The window grows only
after the rest of the request has been reserved from the client's memory budget.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from kvd.net.admission.memory_ledger import MemoryLedger, MemoryReservation
from kvd.net.admission.principals import Flow
from kvd.net.http2.stream import Stream


class RequestBodies:
    """
    Tracks the memory of one connection's request bodies until they have been handled.

    :ivar incomplete: the streams whose bodies are still arriving, oldest first.
    """

    def __init__(self, ledger: MemoryLedger, flow: Flow) -> None:
        self._ledger: Final = ledger
        self._flow: Final = flow
        # The number of body bytes that each incomplete request still has to send.
        self.incomplete: Final[dict[Stream, int]] = {}

    def on_data(
        self, stream: Stream, *, size: int, buffered: int, missing: int
    ) -> None:
        """
        Account for part of a request body, and request memory for the rest.

        The client may send the rest once that memory is granted.

        :param size: the bytes that have just arrived.
        :param buffered: all bytes of the body that are in memory.
        :param missing: the bytes still to come, as far as is known; 0 if the client
            does not have to send anything for the request to proceed.
        """
        memory = stream.request_memory
        if memory is None:
            memory = self._ledger.reserve(self._flow, stream.cancel)
            stream.request_memory = memory
        self.incomplete[stream] = missing
        memory.record_bytes_transferred(size)
        memory.resize(max(memory.size, buffered))
        if missing <= stream.receive_window + stream.credit or memory.request(
            buffered + missing, partial(self._grow_receive_window, stream)
        ):
            self._grow_receive_window(stream)
        else:
            memory.stop_stall_timer()

    def _grow_receive_window(self, stream: Stream) -> None:
        missing, memory = self.incomplete.get(stream, 0), stream.request_memory
        if memory is None:
            return
        if not missing:
            memory.stop_stall_timer()
            return
        memory.start_stall_timer()
        increment = missing - stream.receive_window - stream.credit
        if increment > 0:
            stream.layer.grow_receive_window(stream, increment, now=True)

    def on_body_complete(self, stream: Stream, size: int) -> None:
        """Record that a body of ``size`` bytes is complete and awaits its response."""
        self.incomplete.pop(stream, None)
        memory = stream.request_memory
        if memory is not None:
            memory.stop_stall_timer()
            memory.resize(size)

    def reserve_extra_memory(self, stream: Stream, size: int) -> MemoryReservation:
        """
        Reserve extra memory for a stream. The caller must close the returned
        reservation.
        """
        memory = self._ledger.reserve(self._flow, stream.cancel)
        memory.resize(size)
        return memory

    def release(self, stream: Stream) -> None:
        """Free the memory of a body that has been processed or abandoned."""
        memory, stream.request_memory = stream.request_memory, None
        if memory is not None:
            self.incomplete.pop(stream, None)
            memory.release()
