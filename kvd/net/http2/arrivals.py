"""
Requests of an HTTP/2 connection that come in several frames: memory and windows.

::

    first part --> small --> complete --> answered
                     |          ^
                     v          |
      refused <-- waiting --> admitted

A client may send a window of each stream at any time. It gets more for a request that
has its place among the large ones of all clients (:mod:`kvd.net.http.admission`); as in
HTTP/1, one request of a connection at a time waits for such a place.
"""

from __future__ import annotations

from typing import Final

from kvd.net.http.admission import Admission, LargeRequest
from kvd.net.http2 import frames
from kvd.net.http2.stream import Stream

SMALL_BYTES_MAX: Final = 256 << 10
"""
Maximum size of a connection's incomplete requests without a place among the large ones.
"""

WAITING_BYTES_MAX: Final = 1 << 20
"""
Maximum size of a connection's incomplete requests while all places for large ones are
taken: a request that gets more data beyond it is refused.
"""


class _Arrival:
    """
    One request on its way.

    :ivar have: bytes that have come.
    :ivar needed: bytes that are still to come.
    """

    def __init__(self, owner: Arrivals, stream: Stream) -> None:
        self._owner = owner
        self.stream = stream
        self.have = 0
        self.needed = 0
        self.is_admitted = False

    def resume(self) -> None:
        """See ``LargeRequest``."""
        self._owner.admitted(self)

    def time_out(self) -> None:
        """See ``LargeRequest``."""
        self.stream.receiver.time_out(self.stream)


class Arrivals:
    """
    The incomplete requests of one connection.

    :param address: address of the client: each has its share of the memory.
    """

    def __init__(self, admission: Admission[LargeRequest], address: str) -> None:
        self._admission = admission
        self._address = address
        self._arriving: dict[Stream, _Arrival] = {}
        self._complete: dict[Stream, _Arrival] = {}  # admitted, and not answered
        # Requests that need a place among the large ones, in their order.
        self._queue: dict[_Arrival, None] = {}
        self._asking: _Arrival | None = None  # the request that waits for a place
        self._small_bytes = 0

    @property
    def streams(self) -> list[Stream]:
        """Streams with an incomplete request, the oldest first."""
        return list(self._arriving)

    @property
    def is_empty(self) -> bool:
        """True if all requests that have begun are complete."""
        return not self._arriving

    def came(self, stream: Stream, size: int, needed: int) -> None:
        """
        Note a part of a request, and let the client send the rest as soon as there is
        room.

        :param size: size of the part.
        :param needed: bytes that are still to come, as far as is known.
        """
        arrival = self._arriving.get(stream)
        if arrival is None:
            arrival = self._arriving[stream] = _Arrival(self, stream)
        arrival.have += size
        arrival.needed = needed
        if arrival.is_admitted:
            self._enter(arrival)
            self._open_window(arrival)
            return
        self._small_bytes += size
        has_window = needed <= stream.receive_window + stream.credit
        if has_window and self._small_bytes <= SMALL_BYTES_MAX:
            return
        if arrival is not self._asking:
            self._queue[arrival] = None
            self._ask()
        if not arrival.is_admitted and self._small_bytes > WAITING_BYTES_MAX:
            stream.layer.reset(stream, frames.REFUSED_STREAM)

    def admitted(self, arrival: _Arrival) -> None:
        """Let the client send the rest of the request that has waited for a place."""
        if arrival is self._asking:
            self._asking = None
            self._admit(arrival)
            self._ask()

    def complete(self, stream: Stream) -> None:
        """
        Note that all of a request has come; its memory is free when it is answered.
        """
        arrival = self._arriving.get(stream)
        if arrival is None:
            return
        if arrival.is_admitted:
            del self._arriving[stream]
            self._complete[stream] = arrival
            self._admission.complete(arrival)
        else:
            self.leave(stream)

    def leave(self, stream: Stream) -> None:
        """Free the memory of a request that is answered or lost."""
        arrival = self._arriving.pop(stream, None) or self._complete.pop(stream, None)
        if arrival is None:
            return
        if not arrival.is_admitted:
            self._small_bytes -= arrival.have
        self._queue.pop(arrival, None)
        self._admission.leave(arrival)
        if arrival is self._asking:
            self._asking = None
            self._ask()

    def _ask(self) -> None:
        """Ask for places, until one is not to be had at once."""
        while self._asking is None and self._queue:
            arrival = next(iter(self._queue))
            del self._queue[arrival]
            if self._enter(arrival):
                self._admit(arrival)
            else:
                self._asking = arrival

    def _enter(self, arrival: _Arrival) -> bool:
        return self._admission.enter(
            arrival, address=self._address, size=arrival.have + arrival.needed
        )

    def _admit(self, arrival: _Arrival) -> None:
        arrival.is_admitted = True
        self._small_bytes -= arrival.have
        self._open_window(arrival)

    def _open_window(self, arrival: _Arrival) -> None:
        stream = arrival.stream
        lacks = arrival.needed - stream.receive_window - stream.credit
        if lacks > 0:
            stream.layer.grow_receive_window(stream, lacks, now=True)
