"""
The sending side of an HTTP/2 connection: framing, scheduling and flow control.

Control frames, headers and small amounts of data are sent immediately. Other data is
queued per stream, and streams are served round-robin, one frame of at most 16 KiB at a
time. A large response therefore cannot delay the others.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from twisted.logger import Logger

from kvd.net.http2 import frames
from kvd.net.http2.answer_memory import AnswerMemory
from kvd.net.http2.arrivals import Arrivals
from kvd.net.http2.frames import FRAME_BYTES_MAX, WINDOW_BYTES, WINDOW_MAX, HeaderFrame
from kvd.net.http2.parked_request import ParkedRequest
from kvd.net.http2.stream import Stream, StreamReceiver

_log: Final = Logger(__name__)

BATCH_BYTES: Final = 64 << 10
"""Maximum amount of queued stream data to send in one write."""

_ABANDONED_MAX: Final = 1024
_BURST_BYTES: Final = 256 << 10  # data that may bypass the stream queues, per write
_CREDIT_BYTES: Final = 8 << 10  # the minimum increment of a non-urgent WINDOW_UPDATE

# A parked request counts as one more request for each multiple of this size.
_PARKED_REQUEST_BYTES: Final = 256

_DROPPED_MAX: Final = 64  # reset streams that may stay in a queue before it is purged

# A no-op receiver for streams whose response is complete but not fully sent.
_RESPONSE_COMPLETE: Final = StreamReceiver()


class FrameSender:
    """
    Turns the responses of an HTTP/2 connection's streams into frames.

    :param memory: the budget for unsent responses, shared by all connections.
    :param pipelined_max: the number of requests to start before yielding to other
        connections.
    :param flush: called, possibly very often, when output is produced outside
        :meth:`kvd.net.http2.frame_layer.FrameLayer.receive`.
    :ivar streams: the open streams, by ID.
    :ivar arrivals: tracks requests whose bodies span several frames.
    :ivar is_blocked: true while the transport accepts no data.
    :ivar held_bytes: the size of response data that is rendered but not sent.
    :ivar unsent_bytes: the size of all unsent response data, rendered or not.
    :ivar sent_bytes: the total size of the DATA payloads sent.
    :ivar served: the number of completed responses.
    """

    def __init__(
        self,
        arrivals: Arrivals,
        *,
        memory: AnswerMemory,
        pipelined_max: int,
        flush: Callable[[], None],
    ) -> None:
        self._memory = memory
        self.arrivals = arrivals
        self.streams: dict[int, Stream] = {}
        self._pipelined_max = pipelined_max
        self._flush = flush
        self._last_id = 0
        self._first_rejected_id = WINDOW_MAX
        self._send_window = WINDOW_BYTES
        self._output: list[bytes] = []
        # The last DATA frame in the output can still grow, so its header is written
        # last.
        self._growing_id = 0  # its stream ID, or 0 if there is no such frame
        self._growing_from = self._growing_to = 0  # its index range in _output
        self._growing_bytes = 0
        self._burst_bytes = _BURST_BYTES
        self._scheduled: deque[Stream] = deque()  # streams with data, in send order
        self._parked: deque[Stream] = deque()  # requests not started yet, oldest first
        self._waiting: deque[Stream] = deque()  # see Stream.is_waiting
        # IDs of streams that the server closed first. Frames still in transit for them
        # are not an error.
        self._abandoned: dict[int, None] = {}
        self._slots_taken = 0  # see RequestHeaders.places
        self._is_busy = False  # the caller will collect the output, so skip flush
        self.is_blocked = False
        self.held_bytes = 0
        self.unsent_bytes = 0
        self.sent_bytes = 0
        self.served = 0

    def _flush_if_idle(self, more: bool = False) -> None:
        """Request a flush, unless more output follows or the caller will flush."""
        if not (more or self._is_busy):
            self._flush()

    def send_response(
        self, stream: Stream, head: HeaderFrame, data: bytes, trailers: HeaderFrame
    ) -> None:
        """Send headers, data and trailers, in one write if flow control allows."""
        size = len(data)
        stream_id = stream.id
        if (
            size <= stream.send_window
            and size <= self._send_window
            and size <= self._burst_bytes
            and size <= FRAME_BYTES_MAX
            and not self.is_blocked
        ):
            self._send_window -= size
            self._burst_bytes -= size
            self.sent_bytes += size
            id_bytes = stream_id.to_bytes(4, "big")
            self._output.append(
                b"".join(
                    (
                        head.start,
                        id_bytes,
                        head.block,
                        (size << 16).to_bytes(5, "big"),
                        id_bytes,
                        data,
                        trailers.start,
                        id_bytes,
                        trailers.block,
                    )
                )
            )
            self._end(stream)
            self._flush_if_idle()
            return
        self._output.append(head.encode_for(stream_id))
        self.send(stream, data, more=True)
        self.end(stream, trailers.encode_for(stream_id))

    def send_headers(
        self, stream: Stream, head: HeaderFrame, *, more: bool = False
    ) -> None:
        """
        Send a HEADERS frame, and finish the stream if it has END_STREAM set.

        :param more: true to skip the flush because more output follows immediately.
        """
        self._output.append(head.encode_for(stream.id))
        if head.start[4] & frames.END_STREAM:
            self._end(stream)
        self._flush_if_idle(more)

    def send(self, stream: Stream, data: bytes, *, more: bool = False) -> None:
        """
        Send a small amount of data now if flow control allows, or else queue it.

        :param more: see :meth:`send_headers`.
        """
        size = len(data)
        if (
            size <= stream.send_window
            and size <= self._send_window
            and size <= self._burst_bytes
            and size <= FRAME_BYTES_MAX
            and not (more or stream.unsent_bytes or self.is_blocked)
        ):
            stream.send_window -= size
            self._send_window -= size
            self._burst_bytes -= size
            self.sent_bytes += size
            if size:
                self._add_data(stream.id, data, size)
        else:
            self._enqueue(stream, data, size)
            self._schedule(stream)
        self._flush_if_idle(more)

    def send_chunks(
        self,
        stream: Stream,
        chunks: Iterator[bytes],
        size: int,
        *,
        more: bool = False,
    ) -> None:
        """
        Queue data that an iterator produces lazily, as the client reads it.

        If the iterator raises, the stream is reset.

        :param size: the total size of the chunks.
        :param more: see :meth:`send_headers`.
        """
        self._enqueue(stream, chunks, size)
        self._schedule(stream)
        self._flush_if_idle(more)

    def end(self, stream: Stream, last: bytes = b"") -> None:
        """
        End a stream after its queued data has been sent.

        :param last: an encoded trailers frame. Without one, the last DATA frame ends
            the stream.
        """
        if stream.unsent_bytes:
            stream.last = last
            stream.is_response_complete = True
            stream.receiver = _RESPONSE_COMPLETE
        else:
            end = last or frames.frame(frames.DATA, frames.END_STREAM, stream.id)
            self._output.append(end)
            self._end(stream)
        self._flush_if_idle()

    def reset(self, stream: Stream, code: int) -> None:
        """Send RST_STREAM for a stream, and notify its receiver."""
        self._drop(stream)
        self._remember_closed_stream(stream.id)
        self._output.append(frames.reset(stream.id, code))
        stream.receiver.closed(stream)
        self._flush_if_idle()

    def grow_receive_window(
        self, stream: Stream, size: int, *, now: bool = False
    ) -> None:
        """
        Grow a stream's receive window by ``size`` bytes.

        :param now: true to send WINDOW_UPDATE immediately instead of batching small
            increments.
        """
        stream.credit += size
        if (now or stream.credit >= _CREDIT_BYTES) and not stream.has_ended:
            credit, stream.credit = stream.credit, 0
            stream.receive_window += credit
            self._output.append(frames.window_update(stream.id, credit))
            self._flush_if_idle()

    def ping(self) -> None:
        """Send a PING. The client's acknowledgment increments ``pongs``."""
        self._output.append(frames.frame(frames.PING, 0, 0, b"kvd ping"))

    def send_goaway(self, *, final: bool) -> None:
        """
        Send a GOAWAY frame (RFC 9113 6.8).

        :param final: false to announce the shutdown but still accept requests in
            transit, true to reject every stream that has not been opened yet.
        """
        if final:
            self._first_rejected_id = self._last_id + 1
        last_id = self._last_id if final else WINDOW_MAX
        self._output.append(frames.goaway(last_id, frames.NO_ERROR))

    def close(self) -> None:
        """
        Stop sending, because the connection is lost. The caller drops the streams.
        """
        self.is_blocked = True
        self._scheduled.clear()
        self._parked.clear()
        self._waiting.clear()

    def drop(self, stream: Stream) -> None:
        """Remove a stream without sending RST_STREAM, and notify its receiver."""
        self._drop(stream)
        stream.receiver.closed(stream)

    @property
    def is_full(self) -> bool:
        """
        Whether unsent responses exceed this connection's share of the memory budget.
        """
        return self.held_bytes > self._memory.share

    def resume_later(self, stream: Stream) -> None:
        """Resume a stream without queued data once the connection is no longer full."""
        stream.is_waiting = True
        self._waiting.append(stream)

    @property
    def has_output(self) -> bool:
        """Whether :meth:`take_output` has anything to do."""
        if self._output:
            return True
        if (self._parked or self._waiting) and not self.is_full:
            return True
        return bool(self._scheduled) and self._send_window > 0 and not self.is_blocked

    @property
    def is_stalled(self) -> bool:
        """Whether queued data is blocked by the client's flow-control windows."""
        return self.held_bytes > 0 and not (self._scheduled and self._send_window > 0)

    @property
    def waiting_frames(self) -> int:
        """
        The number of frames waiting for the transport, excluding queued stream data.
        """
        return len(self._output)

    def take_output(self) -> bytes:
        """
        Return the bytes to write now: all pending frames and a batch of queued data.
        """
        was_busy, self._is_busy = self._is_busy, True
        if self._scheduled and not self.is_blocked:
            self._send_scheduled()
        if self._waiting:
            self._resume_waiting()
        if self._parked:
            self._start_parked()
        self._is_busy = was_busy
        self._burst_bytes = _BURST_BYTES
        self._finish_data_frame()
        output = self._output
        if not output:
            return b""
        self._output = []
        return output[0] if len(output) == 1 else b"".join(output)

    def _resume_waiting(self) -> None:
        """Resume streams that were paused while the connection was full."""
        left = self._pipelined_max
        while self._waiting and left and not self.is_full:
            stream = self._waiting.popleft()
            stream.is_waiting = False
            left -= 1
            if stream.id in self.streams and stream.was_blocked and not stream.blocked:
                stream.was_blocked = False
                stream.receiver.resumed(stream)

    def _start_parked(self) -> None:
        """Start requests that were postponed while the connection was full."""
        left = self._pipelined_max
        while self._parked and left > 0 and not self.is_full:
            stream = self._parked.popleft()
            left -= 1
            if stream.id in self.streams and isinstance(stream.receiver, ParkedRequest):
                left -= stream.receiver.size // _PARKED_REQUEST_BYTES
                stream.receiver.begin(stream)

    def _send_scheduled(self) -> None:
        """Send one frame per ready stream, round-robin, until the batch is full."""
        left = BATCH_BYTES
        scheduled = self._scheduled
        resumed: list[Stream] = []
        while scheduled and left > 0 and self._send_window > 0:
            stream = scheduled.popleft()
            stream.is_scheduled = False
            if stream.send_window <= 0 or not stream.unsent_bytes:
                continue
            size = min(stream.send_window, self._send_window, FRAME_BYTES_MAX)
            left -= self._send_data(stream, size)
            if stream.unsent_bytes:
                self._schedule(stream)
            elif stream.is_response_complete and stream.id in self.streams:
                if stream.last:
                    self._output.append(stream.last)
                self._end(stream)
            if stream.was_blocked and not stream.blocked:
                stream.was_blocked = False
                resumed.append(stream)
        for stream in resumed:
            if stream.id in self.streams:
                stream.receiver.resumed(stream)

    def _send_data(self, stream: Stream, size: int) -> int:
        """Send one DATA frame for a stream, and return its cost against the batch."""
        held, unsent = stream.held_bytes, stream.unsent_bytes
        try:
            data = stream.take(size)
        except Exception:  # noqa: BLE001 -- abort, do not truncate silently
            _log.failure("internal error while producing a response")
            self._account_held_bytes(
                stream.held_bytes - held, stream.unsent_bytes - unsent
            )
            self.reset(stream, frames.INTERNAL_ERROR)
            return 0
        self._account_held_bytes(stream.held_bytes - held, stream.unsent_bytes - unsent)
        sent = len(data)
        stream.send_window -= sent
        self._send_window -= sent
        self.sent_bytes += sent
        if sent:
            ends = stream.is_response_complete and not (
                stream.unsent_bytes or stream.last
            )
            flags = frames.END_STREAM if ends else 0
            self._output.append(frames.frame(frames.DATA, flags, stream.id, data))
        return sent + 1024

    def _add_data(self, stream_id: int, data: bytes, size: int) -> None:
        """
        Append data to the output, extending the stream's last DATA frame if possible.

        This saves frames when an RPC with a hundred watchers sends a hundred messages
        per event.
        """
        output = self._output
        if (
            stream_id != self._growing_id
            or len(output) != self._growing_to
            or self._growing_bytes + size > FRAME_BYTES_MAX
        ):
            self._finish_data_frame()
            self._growing_id = stream_id
            self._growing_from = len(output)
            output.append(b"")
        output.append(data)
        self._growing_to = len(output)
        self._growing_bytes += size

    def _finish_data_frame(self) -> None:
        """Write the header of the DATA frame that has been accumulating data."""
        if self._growing_id:
            head = frames.frame_header(
                frames.DATA, 0, self._growing_id, self._growing_bytes
            )
            self._output[self._growing_from] = head
            self._growing_id = self._growing_bytes = 0

    def _enqueue(
        self, stream: Stream, data: bytes | Iterator[bytes], size: int
    ) -> None:
        held = stream.held_bytes
        stream.put(data, size)
        self._account_held_bytes(stream.held_bytes - held, size)

    def _account_held_bytes(self, more_bytes: int, more_unsent: int) -> None:
        self.held_bytes += more_bytes
        self.unsent_bytes += more_unsent
        self._memory.change(more_bytes)

    def _schedule(self, stream: Stream) -> None:
        if not stream.is_scheduled and stream.send_window > 0:
            stream.is_scheduled = True
            self._scheduled.append(stream)

    def _end(self, stream: Stream) -> None:
        """Remove a stream whose response has been sent completely."""
        self.served += 1
        del self.streams[stream.id]
        self._slots_taken -= stream.head.places
        self.arrivals.leave(stream)
        if not stream.has_ended:
            # Tell the client not to send the rest of its request (RFC 9113 8.1).
            self._remember_closed_stream(stream.id)
            self._output.append(frames.reset(stream.id, frames.NO_ERROR))

    def _drop(self, stream: Stream) -> None:
        if self.streams.pop(stream.id, None) is not None:
            self._slots_taken -= stream.head.places
        self.arrivals.leave(stream)
        self._account_held_bytes(-stream.held_bytes, -stream.unsent_bytes)
        stream.clear()
        # Purge closed streams from the queues, which never drain if the client is not
        # reading.
        for queue in (self._scheduled, self._parked, self._waiting):
            if len(queue) > len(self.streams) + _DROPPED_MAX:
                left = [queued for queued in queue if queued.id in self.streams]
                queue.clear()
                queue.extend(left)

    def _remember_closed_stream(self, stream_id: int) -> None:
        if len(self._abandoned) >= _ABANDONED_MAX:
            del self._abandoned[next(iter(self._abandoned))]
        self._abandoned[stream_id] = None
