"""
Sending half of an HTTP/2 connection: answers to frames, with their turns and windows.

Control frames and heads leave at once, and so do data that are few. Others wait in their
streams, which send a frame of at most 16 KiB each in turn. So no answer delays another one,
however long it is.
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
"""Maximum size of the data that leave in one write."""

_ABANDONED_MAX: Final = 1024
_BURST_BYTES: Final = 256 << 10  # of answers that skip the queue before a write
_CREDIT_BYTES: Final = 8 << 10  # told to the client at one time

# A parked request counts as one more request for each multiple of this size.
_PARKED_REQUEST_BYTES: Final = 256

_DROPPED_MAX: Final = 64  # streams that are reset and still have a place in a queue

# The receiver of streams that are answered, and only have data left to send.
_RESPONSE_COMPLETE: Final = StreamReceiver()


class FrameSender:
    """
    The streams of a connection, as far as their answers are concerned.

    :param memory: memory for the answers of all connections that clients have not taken.
    :param pipelined_max: requests that are begun before others have their turn.
    :param flush: called when there is something to send after a receiver has answered
        outside of :meth:`kvd.net.http2.frame_layer.FrameLayer.receive`; maybe very
        often.
    :ivar streams: streams that are not closed, by id.
    :ivar arrivals: requests that come in several frames.
    :ivar is_blocked: true while the transport takes no data.
    :ivar held_bytes: size of the answers that are made and not sent.
    :ivar unsent_bytes: size of all unsent answers, also of what is not made yet.
    :ivar sent_bytes: number of data bytes that were sent.
    :ivar served: requests that were answered completely.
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
        self._first_rejected_id = WINDOW_MAX  # streams with this id and above
        self._send_window = WINDOW_BYTES
        self._output: list[bytes] = []
        # The last frame of data in the output, whose head is written when it grows no more.
        self._growing_id = 0  # its stream; 0: there is no such frame
        self._growing_from = self._growing_to = 0  # its place in the output
        self._growing_bytes = 0
        self._burst_bytes = _BURST_BYTES
        self._scheduled: deque[Stream] = deque()  # the next to send first
        self._parked: deque[Stream] = deque()  # not begun; the next to begin first
        self._waiting: deque[Stream] = deque()  # to be resumed, see Stream.is_waiting
        # Ids of streams that we ended before the client did: frames under way are no error.
        self._abandoned: dict[int, None] = {}
        self._slots_taken = 0  # by streams, see RequestHeaders.places
        self._is_busy = False  # what is answered now leaves without a call of flush
        self.is_blocked = False
        self.held_bytes = 0
        self.unsent_bytes = 0
        self.sent_bytes = 0
        self.served = 0

    def _flush_if_idle(self, more: bool = False) -> None:
        """Have the output sent, unless more follows at once, or ``receive`` goes on."""
        if not (more or self._is_busy):
            self._flush()

    def answer(
        self, stream: Stream, head: HeaderFrame, data: bytes, trailers: HeaderFrame
    ) -> None:
        """Send a whole answer with trailers: in one write, where the client takes it."""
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
        Send the head of an answer; nothing follows if it ends the stream.

        :param more: true if something follows at once, for the same write.
        """
        self._output.append(head.encode_for(stream.id))
        if head.start[4] & frames.END_STREAM:
            self._end(stream)
        self._flush_if_idle(more)

    def send(self, stream: Stream, data: bytes, *, more: bool = False) -> None:
        """
        Send data: at once if they are few and the client takes them, else when other
        streams had their turn.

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
            self._put(stream, data, size)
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
        Send data that are made when the client takes them.

        :param size: size of all pieces; an error while they are made resets the stream.
        :param more: see :meth:`send_headers`.
        """
        self._put(stream, chunks, size)
        self._schedule(stream)
        self._flush_if_idle(more)

    def end(self, stream: Stream, last: bytes = b"") -> None:
        """
        End a stream behind its data.

        :param last: the frame that does it; else it is the last of the data.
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
        """Give up a stream; its receiver is told."""
        self._drop(stream)
        self._abandon(stream.id)
        self._output.append(frames.reset(stream.id, code))
        stream.receiver.closed(stream)
        self._flush_if_idle()

    def allow(self, stream: Stream, size: int, *, now: bool = False) -> None:
        """
        Let the client send so many bytes more on a stream.

        :param now: true if the client waits; else it is told when there are more.
        """
        stream.credit += size
        if (now or stream.credit >= _CREDIT_BYTES) and not stream.has_ended:
            credit, stream.credit = stream.credit, 0
            stream.receive_window += credit
            self._output.append(frames.window_update(stream.id, credit))
            self._flush_if_idle()

    def ping(self) -> None:
        """Ask the client for a sign of life; see ``pongs``."""
        self._output.append(frames.frame(frames.PING, 0, 0, b"kvd ping"))

    def send_goaway(self, *, final: bool) -> None:
        """
        Tell the client to ask elsewhere (RFC 9113, 6.8). At first requests under way to
        us are still answered; finally those are refused that have not come.
        """
        if final:
            self._first_rejected_id = self._last_id + 1
        last_id = self._last_id if final else WINDOW_MAX
        self._output.append(frames.goaway(last_id, frames.NO_ERROR))

    def close(self) -> None:
        """Send nothing more: the connection is lost. Its streams are to be dropped."""
        self.is_blocked = True
        self._scheduled.clear()
        self._parked.clear()
        self._waiting.clear()

    def drop(self, stream: Stream) -> None:
        """Forget a stream; its receiver is told."""
        self._drop(stream)
        stream.receiver.closed(stream)

    @property
    def is_full(self) -> bool:
        """True if there is more for the client than it may leave untaken."""
        return self.held_bytes > self._memory.share

    def resume_later(self, stream: Stream) -> None:
        """Resume a stream that has nothing to send, once the client has taken something."""
        stream.is_waiting = True
        self._waiting.append(stream)

    @property
    def has_output(self) -> bool:
        """True if there is something to do for :meth:`take_output`."""
        if self._output:
            return True
        if (self._parked or self._waiting) and not self.is_full:
            return True
        return bool(self._scheduled) and self._send_window > 0 and not self.is_blocked

    @property
    def is_stalled(self) -> bool:
        """True if there are data, but the client has opened no window for them."""
        return self.held_bytes > 0 and not (self._scheduled and self._send_window > 0)

    @property
    def waiting_frames(self) -> int:
        """Number of frames that wait for the transport, without data."""
        return len(self._output)

    def take_output(self) -> bytes:
        """Take what is to be sent now: all frames but data, and some of these."""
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
        """Resume streams that have waited for the client to take others' answers."""
        left = self._pipelined_max
        while self._waiting and left and not self.is_full:
            stream = self._waiting.popleft()
            stream.is_waiting = False
            left -= 1
            if stream.id in self.streams and stream.was_blocked and not stream.blocked:
                stream.was_blocked = False
                stream.receiver.resumed(stream)

    def _start_parked(self) -> None:
        """Begin requests that have waited for the client to take others' answers."""
        left = self._pipelined_max
        while self._parked and left > 0 and not self.is_full:
            stream = self._parked.popleft()
            left -= 1
            if stream.id in self.streams and isinstance(stream.receiver, ParkedRequest):
                left -= stream.receiver.size // _PARKED_REQUEST_BYTES
                stream.receiver.begin(stream)

    def _send_scheduled(self) -> None:
        """Give each stream that can send its turn, until there is enough for a write."""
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
        """Send a frame of a stream's data; returns its share of a batch."""
        held, unsent = stream.held_bytes, stream.unsent_bytes
        try:
            data = stream.take(size)
        except Exception:  # noqa: BLE001 -- the client must see that something lacks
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
        Add data to the output: to its last frame, if that is the stream's and has room. A call
        with a hundred watchers has as many messages for each event.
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
        """Write the head of the frame that grows."""
        if self._growing_id:
            head = frames.frame_header(
                frames.DATA, 0, self._growing_id, self._growing_bytes
            )
            self._output[self._growing_from] = head
            self._growing_id = self._growing_bytes = 0

    def _put(self, stream: Stream, data: bytes | Iterator[bytes], size: int) -> None:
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
        """Forget a stream that has its whole answer."""
        self.served += 1
        del self.streams[stream.id]
        self._slots_taken -= stream.head.places
        self.arrivals.leave(stream)
        if not stream.has_ended:
            # The client need not send the rest of its request (RFC 9113, 8.1).
            self._abandon(stream.id)
            self._output.append(frames.reset(stream.id, frames.NO_ERROR))

    def _drop(self, stream: Stream) -> None:
        if self.streams.pop(stream.id, None) is not None:
            self._slots_taken -= stream.head.places
        self.arrivals.leave(stream)
        self._account_held_bytes(-stream.held_bytes, -stream.unsent_bytes)
        stream.clear()
        # Purge ended streams from the queues: if the client reads nothing, they never leave.
        for queue in (self._scheduled, self._parked, self._waiting):
            if len(queue) > len(self.streams) + _DROPPED_MAX:
                left = [queued for queued in queue if queued.id in self.streams]
                queue.clear()
                queue.extend(left)

    def _abandon(self, stream_id: int) -> None:
        if len(self._abandoned) >= _ABANDONED_MAX:
            del self._abandoned[next(iter(self._abandoned))]
        self._abandoned[stream_id] = None
