"""
Reserves memory for HTTP/2 request bodies that span several frames.

A client may always fill a stream's initial flow-control window. The window grows only
after the rest of the request has been reserved from the client's memory budget. A
declared length alone reserves nothing.
"""

from functools import partial
from typing import Final

from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.memory_ledger import MemoryReservation
from kvd.net.admission.principals import Flow
from kvd.net.http.headers import find_token
from kvd.net.http2.frames import WINDOW_BYTES
from kvd.net.http2.stream import Http2Stream

STREAM_WINDOW_BYTES: Final = WINDOW_BYTES
"""
A stream's initial receive window, and thus the memory of a body that must wait.

Anything below the protocol's default makes the window negative for a client that sends
before it has read the server's settings (RFC 9113 6.9.2), which breaks httpx.
"""

CROWDED_WINDOW_BYTES: Final = 2 << 10
"""The initial window of a connection with several uploads while memory is short."""

END_STREAM_BYTES: Final = 1
"""
The window that a client needs to end its request after the body.

RFC 9113 6.9.1 exempts an empty DATA frame from flow control, but nghttp2 (and thus
Node.js) sends none while the window is closed.
"""


class RequestBodies:
    """
    Tracks the memory of one connection's request bodies until they have been handled.

    :ivar incomplete: the streams whose bodies are still arriving, oldest first.
    :ivar window_bytes: the initial receive window that the client was last told.
    """

    def __init__(self, admission: AdmissionControl, flow: Flow) -> None:
        self._ledger: Final = admission.ledger
        self._admission: Final = admission
        self._flow: Final = flow
        self.window_bytes = STREAM_WINDOW_BYTES
        # The number of body bytes that each incomplete request still has to send.
        self.incomplete: Final[dict[Http2Stream, int]] = {}

    def on_data(
        self,
        stream: Http2Stream,
        *,
        size: int,
        buffered: int,
        missing: int,
        decoded: int = 0,
    ) -> None:
        """
        Account for part of a request body, and request memory for the rest.

        The client may send the rest once that memory is granted.

        :param size: the bytes that have just arrived.
        :param buffered: all bytes of the body that are in memory.
        :param missing: the bytes still to come, as far as is known; 0 if the client
            does not have to send anything for the request to proceed.
        :param decoded: the size that a compressed body may expand to.
        """
        memory = stream.request_memory
        if memory is None:
            memory = self._ledger.reserve(self._flow, stream.cancel)
            stream.request_memory = memory
            if not self._flow.user:
                fields = dict(stream.headers.fields)
                token = fields.get(b"token") or find_token(fields)
                self._admission.attribute_to_token(self._flow, token)
        self.incomplete[stream] = missing
        memory.record_bytes_transferred(size)
        memory.resize(max(memory.size, buffered))
        window = stream.receive_window + stream.credit
        if missing > window > self.window_bytes // 2:
            self._wait_for_data(stream, window)
        elif missing <= max(window, 0) or memory.request(
            max(buffered + missing, decoded), partial(self._on_granted, stream)
        ):
            self._wait_for_data(stream, missing)
        elif len(self.incomplete) == 1 and buffered <= STREAM_WINDOW_BYTES:
            # As with HTTP/1, one waiting body is part of the connection's fixed cost.
            memory.resize(0)

    def fitting_window_bytes(self) -> int:
        """
        Return the initial receive window that the connection should have now.

        With a small one, uploads wait in the client instead of in this member's memory.
        Smaller requests and flow control pass as before.
        """
        if len(self.incomplete) <= 1:
            return STREAM_WINDOW_BYTES
        return CROWDED_WINDOW_BYTES if self._ledger.is_crowded else self.window_bytes

    def resize_window(self, stream: Http2Stream, increment: int) -> None:
        """Apply a change of ``window_bytes`` to a stream, so that it can continue."""
        stream.receive_window += increment
        memory, missing = stream.request_memory, self.incomplete.get(stream, 0)
        if memory is None or not missing:
            if stream.receive_window < self.window_bytes:
                size = self.window_bytes - stream.receive_window
                stream.layer.grow_receive_window(stream, size, now=True)
        elif memory.grant is None:
            self.on_data(stream, size=0, buffered=memory.size, missing=missing)
        elif not memory.is_waiting:
            self._wait_for_data(stream, missing)

    def _on_granted(self, stream: Http2Stream) -> None:
        self._wait_for_data(stream, self.incomplete.get(stream, 0))

    def _wait_for_data(self, stream: Http2Stream, size: int) -> None:
        """Let the client send ``size`` more bytes, and expect it to."""
        memory = stream.request_memory
        if memory is None:
            return
        if not size:
            memory.complete(memory.size)
            return
        memory.start_stall_timer()
        if size > stream.receive_window:
            increment = max(size - stream.receive_window - stream.credit, 0)
            stream.layer.grow_receive_window(stream, increment, now=True)

    def is_waiting(self, stream: Http2Stream) -> bool:
        """Return whether a stream's body is waiting for memory, not for its client."""
        return stream.request_memory is not None and stream.request_memory.is_waiting

    def on_body_complete(self, stream: Http2Stream, size: int) -> None:
        """Record that a body of ``size`` bytes is complete and awaits its response."""
        self.incomplete.pop(stream, None)
        memory = stream.request_memory
        if memory is not None:
            memory.complete(size)

    def reserve_extra_memory(self, stream: Http2Stream, size: int) -> MemoryReservation:
        """
        Reserve extra memory for a stream. The caller must close the returned
        reservation.
        """
        memory = self._ledger.reserve(self._flow, stream.cancel)
        memory.resize(size)
        return memory

    def release(self, stream: Http2Stream) -> None:
        """Free the memory of a body that has been processed or abandoned."""
        memory, stream.request_memory = stream.request_memory, None
        if memory is not None:
            self.incomplete.pop(stream, None)
            memory.release()
