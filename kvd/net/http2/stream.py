"""Streams of an HTTP/2 connection: a request with its answer each."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from kvd.net.http2.request_headers import RequestHeaders

if TYPE_CHECKING:
    from kvd.net.http2.frame_sender import FrameSender

BLOCKED_BYTES: Final = 64 << 10
"""Unsent bytes from which on a stream is blocked."""

_CHUNKS_PER_FRAME_MAX: Final = (
    256  # of an answer that is made when it is sent, for one frame
)
_CHUNK_BYTES: Final = 64 << 10  # held for such an answer, if no piece is longer


class StreamReceiver:
    """
    Takes what a client sends on a stream. Many streams may have the same one, or one each
    from :meth:`opened` on. What a subclass does not need it leaves undone.
    """

    @property
    def is_idle(self) -> bool:
        """True if the stream waits for an event, as a watch does between two."""
        return False

    def opened(self, stream: Stream) -> None:
        """Take a new stream, whose head is complete."""

    def received(self, stream: Stream, data: bytes, ended: bool) -> None:
        """Take a part of the body; ``ended``: the client sends no more."""

    def time_out(self, stream: Stream) -> None:
        """End a stream of ``Arrivals``: its request takes too long."""

    def drain(self, stream: Stream) -> None:
        """End the stream if it could go on for ever: the server is stopping."""

    def resumed(self, stream: Stream) -> None:
        """Send again: the stream is not blocked any more."""

    def closed(self, stream: Stream) -> None:
        """Forget the stream: it was reset, or the connection is lost."""


class Stream:
    """
    A stream, as far as its frames are concerned.

    :ivar layer: frame layer of its connection; sends what the receiver answers.
    :ivar send_window: bytes that the client still takes on this stream.
    :ivar receive_window: bytes that it may still send.
    :ivar credit: bytes that it may send, but was not told of yet.
    :ivar left: bytes that are to come of a body with a declared length; negative without one.
    :ivar timeout: time that the client sets for its answer; empty: none.
    :ivar has_ended: the client sends no more.
    :ivar unsent_bytes: size of the unsent answer, also of what is not made yet.
    :ivar held_bytes: size of its part that waits in memory.
    :ivar is_response_complete: true if nothing follows what is unsent, but ``last``.
    :ivar last: the frame that ends the stream; none if its data do.
    :ivar is_scheduled: true while it waits for its turn to send.
    :ivar is_waiting: true until the client has taken what other streams have for it.
    """

    def __init__(
        self,
        layer: FrameSender,
        stream_id: int,
        head: RequestHeaders,
        send_window: int,
        receive_window: int,
    ) -> None:
        self.layer = layer
        self.id = stream_id
        self.head = head
        self.receiver = head.receiver
        self.send_window = send_window
        self.receive_window = receive_window
        self.credit = 0
        self.left = head.length
        self.timeout = b""
        self.has_ended = False
        self.unsent_bytes = 0
        self.held_bytes = 0
        self.is_response_complete = False
        self.last = b""
        self.is_scheduled = False
        self.is_waiting = False
        self.was_blocked = False
        self._data = b""  # being sent
        self._at = 0
        self._held_now = 0  # of what is being sent
        self._queue: deque[bytes | Iterator[bytes]] | None = None

    @property
    def blocked(self) -> bool:
        """True if the client does not take what it was sent, on this stream or all."""
        if self.unsent_bytes < BLOCKED_BYTES and not self.layer.is_full:
            return False
        if not (self.unsent_bytes or self.is_waiting):
            self.layer.resume_later(self)
        self.was_blocked = True
        return True

    def put(self, data: bytes | Iterator[bytes], size: int) -> None:
        """Add data, or what makes them, behind those that are unsent."""
        if self._queue is None:
            self._queue = deque()
        self._queue.append(data)
        self.unsent_bytes += size
        self.held_bytes += size if isinstance(data, bytes) else _CHUNK_BYTES

    def take(self, size: int) -> bytes:
        """
        Take up to so many of the unsent bytes. Fewer come, or none, where making them
        takes time.

        :raises ValueError: they are fewer than was said.
        """
        taken: list[bytes] = []
        queue = self._queue
        left = size
        chunks = _CHUNKS_PER_FRAME_MAX
        while left > 0:
            available = len(self._data) - self._at
            if available > 0:
                part = (
                    self._data
                    if available <= left and not self._at
                    else self._data[self._at : self._at + left]
                )
                taken.append(part)
                self._at += len(part)
                left -= len(part)
                continue
            self._data = b""
            self._at = 0
            self.held_bytes -= self._held_now
            self._held_now = 0
            if not queue:
                if self.unsent_bytes != size - left:
                    raise ValueError(
                        "the response body does not match its declared size"
                    )
                break
            if not chunks:
                break
            first = queue[0]
            if isinstance(first, bytes):
                self._data = first
                self._held_now = len(first)
                queue.popleft()
                continue
            chunk = next(first, None)
            chunks -= 1
            if chunk is None:
                queue.popleft()
                self._held_now = _CHUNK_BYTES
            elif chunk:
                self._data = chunk
                self._held_now = max(len(chunk) - _CHUNK_BYTES, 0)
                self.held_bytes += self._held_now
            else:
                break
        self.unsent_bytes -= size - left
        if not self.unsent_bytes:
            self.held_bytes = self._held_now = 0
        return taken[0] if len(taken) == 1 else b"".join(taken)

    def clear(self) -> None:
        """Drop what is unsent."""
        self._data = b""
        self._at = 0
        self._queue = None
        self.unsent_bytes = 0
        self.held_bytes = self._held_now = 0
