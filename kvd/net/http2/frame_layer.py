"""
The sans-IO framing layer of an HTTP/2 connection: bytes to streams and back. ::

    bytes --> receive --> stream receivers
                              |
    bytes <-- take_output <-- send, end ...    (kvd.net.http2.frame_sender)
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.principals import Flow
from kvd.net.http2 import frames
from kvd.net.http2.frame_sender import FrameSender
from kvd.net.http2.frames import FRAME_BYTES_MAX, WINDOW_BYTES, WINDOW_MAX
from kvd.net.http2.header_decoder import HeaderBlockError
from kvd.net.http2.header_reader import HEADER_LIST_BYTES_MAX, HeaderReader
from kvd.net.http2.request_bodies import STREAM_WINDOW_BYTES
from kvd.net.http2.stream import Http2Stream, RequestHeaders

OVERHEAD_FRAMES_PER_SECOND: Final = 10_000
"""Rate limit for frames that carry no request data, such as PING and SETTINGS."""

_HEADER_BLOCK_BYTES_MAX: Final = 32 << 10
# The connection-level flow-control window is this part of ``client-memory-bytes``,
# within bounds. A client can send that much before it learns that memory is short.
_WINDOW_DIVISOR: Final = 384
_WINDOW_MIN: Final = 2 * WINDOW_BYTES
_WINDOW_MAX: Final = 4 << 20
# A connection is busy if it holds this part of ``client-memory-bytes``.
_BUSY_DIVISOR: Final = 1024
# Resetting or rejecting a stream counts as this many frames against the control frame
# rate limit.
_RESET_COST: Final = 2
# A SETTINGS or CONTINUATION frame counts as this many frames against the control frame
# rate limit.
_SETTINGS_COST: Final = 10


class _OpenBlock(NamedTuple):
    stream_id: int
    flags: int
    fragment: bytes


class Http2ConnectionError(Exception):
    """A connection error (RFC 9113 5.4.1). Its code is sent in a GOAWAY frame."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class FrameLayer(FrameSender):
    """
    Parses incoming HTTP/2 frames and dispatches them to their streams.

    The base class implements the sending side.

    :param streams_max: the maximum number of concurrent streams.
    :param seconds: returns the current time.
    :ivar has_backlog: true if buffered frames need another call to :meth:`receive`.
    :ivar is_blocked_on_memory: true if that backlog starts with a call that must wait
        for memory.
    :ivar fault: the message of a connection error, or "" if there was none.
    :ivar completed: a counter that changes whenever a frame or a multi-frame header
        block is completed.
    """

    def __init__(
        self,
        route: Callable[[RequestHeaders], None],
        admission: AdmissionControl,
        flow: Flow,
        *,
        streams_max: int,
        flush: Callable[[], None],
        seconds: Callable[[], float],
    ) -> None:
        super().__init__(admission, flow, flush)
        self._header_reader = HeaderReader(route)
        self._streams_max = streams_max
        self._report = admission.record_event
        self._seconds = seconds
        self._unread = b""
        self._has_preface = False
        self._has_settings = False
        # The stream ID, flags and data of a header block that awaits CONTINUATION
        # frames.
        self._open_block: _OpenBlock | None = None
        self._stream_window = WINDOW_BYTES  # the send window for new streams
        budget_bytes = admission.ledger.budget_bytes
        self._full_window: Final = min(
            max(budget_bytes // _WINDOW_DIVISOR, _WINDOW_MIN), _WINDOW_MAX
        )
        self._receive_window = self._full_window
        # How far a client may exceed a stream's window, which has been reduced.
        self._tolerated_bytes = 0
        self._busy_bytes: Final = budget_bytes // _BUSY_DIVISOR
        self.is_blocked_on_memory = False
        self._allowance = OVERHEAD_FRAMES_PER_SECOND
        self._allowed_since = seconds()
        self.has_backlog = False
        self.fault = ""
        self.pongs = 0  # number of PING acknowledgments received
        self.completed = 0
        self._output.append(
            frames.settings(
                {
                    frames.MAX_CONCURRENT_STREAMS: streams_max,
                    frames.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
                    frames.MAX_HEADER_LIST_SIZE: HEADER_LIST_BYTES_MAX,
                }
            )
            + frames.window_update(0, self._full_window - WINDOW_BYTES)
        )

    # -- Input -------------------------------------------------------------------------

    def receive(self, data: bytes) -> None:
        """Process bytes from the client. They are ignored after a connection error."""
        if self.fault:
            return
        self._is_busy = True
        try:
            self._read_frames(self._unread + data if self._unread else data)
        except (Http2ConnectionError, HeaderBlockError) as fault:
            self.fault = str(fault)
            self._unread = b""
            self._scheduled.clear()
            self._output.append(
                frames.goaway(self._last_id, fault.code, self.fault.encode())
            )
        finally:
            self._is_busy = False

    def buffer_input(self, data: bytes) -> int:
        """Buffer bytes for the next :meth:`receive`; return how many are buffered."""
        self._unread += data
        self.has_backlog = True
        return len(self._unread)

    def close(self) -> None:
        """Also discard the unread input, because dropping the streams can take long."""
        super().close()
        self._unread = b""
        self._open_block = None

    @property
    def has_partial_frame(self) -> bool:
        """Whether the preface, a frame or a header block is only partly received."""
        if self.has_backlog:
            return False
        return (
            bool(self._unread) or self._open_block is not None or not self._has_preface
        )

    def _read_frames(self, data: bytes) -> None:  # noqa: C901 -- a call per frame would slow every request
        at = 0
        end = len(data)
        self.has_backlog = self.is_blocked_on_memory = False
        if not self._has_preface:
            if not data.startswith(frames.PREFACE[:end]):
                raise Http2ConnectionError(
                    frames.PROTOCOL_ERROR, "invalid connection preface"
                )
            if end < len(frames.PREFACE):
                self._unread = data
                return
            at = len(frames.PREFACE)
            self._has_preface = True
        while end - at >= 9:
            size = data[at] << 16 | data[at + 1] << 8 | data[at + 2]
            if size > FRAME_BYTES_MAX:
                raise Http2ConnectionError(
                    frames.FRAME_SIZE_ERROR, "frame exceeds the maximum frame size"
                )
            begin = at + 9
            if begin + size > end:
                break
            kind = data[at + 3]
            if kind <= frames.HEADERS and self.streams and self._must_wait_for_memory():
                self.has_backlog = self.is_blocked_on_memory = True
                break
            flags = data[at + 4]
            stream_id = _uint31_at(data, at + 5)
            at = begin + size
            content = data[begin:at]
            if self._open_block is not None and kind != frames.CONTINUATION:
                raise Http2ConnectionError(
                    frames.PROTOCOL_ERROR, "expected a CONTINUATION frame"
                )
            if kind == frames.DATA:
                self._read_data(stream_id, flags, content)
            elif kind == frames.HEADERS:
                self._read_headers(stream_id, flags, content)
            elif kind == frames.WINDOW_UPDATE:
                self._read_window_update(stream_id, content)
            else:
                self._read_other_frame(kind, stream_id, flags, content)
            # Read the clock only once for the usual HEADERS and DATA of a request.
            if (
                end - at >= 9
                and (kind != frames.HEADERS or data[at + 3] != frames.DATA)
                and not self.scheduler.has_time_left()
            ):
                self.has_backlog = True
                break
        if at and self._open_block is None:
            self.completed += 1
        self._unread = data[at:] if at else data

    @property
    def has_request_in_progress(self) -> bool:
        """Whether a request is being served, excluding ones that wait for an event."""
        return any(
            stream.has_ended and not stream.receiver.is_idle
            for stream in self.streams.values()
        )

    def _must_wait_for_memory(self) -> bool:
        """
        Return whether request frames, and all input behind them, must stay unread.

        That applies to a busy connection while memory is short, but only if memory will
        be freed without further input: by one of its calls, or by shedding that has
        fallen behind. Flow control and lease renewals wait only in the second case. If
        they never waited, a client could open streams faster than they are shed.
        """
        flow, busy_bytes = self.flow, self._busy_bytes
        if self.stream_bytes <= busy_bytes and flow.reserved_bytes <= busy_bytes:
            return False
        return self._ledger.is_shedding_behind or (
            self._ledger.is_crowded
            and not (flow.transfers or self.renews_leases)
            and self.has_request_in_progress
        )

    def _update_stream_windows(self) -> None:
        """Change the initial receive window if necessary (RFC 9113 6.9.2)."""
        bodies = self.bodies
        increment = bodies.fitting_window_bytes() - bodies.window_bytes
        if increment:
            bodies.window_bytes += increment
            self._tolerated_bytes = abs(increment)
            setting = {frames.INITIAL_WINDOW_SIZE: bodies.window_bytes}
            self._output.append(frames.settings(setting))
            for stream in list(self.streams.values()):
                if not stream.has_ended:
                    bodies.resize_window(stream, increment)

    def _read_data(self, stream_id: int, flags: int, content: bytes) -> None:
        size = len(content)
        self._receive_window -= size
        if self._receive_window < self._full_window >> 1:
            if self._receive_window < 0:
                raise Http2ConnectionError(
                    frames.FLOW_CONTROL_ERROR, "DATA exceeds the flow-control window"
                )
            self._update_stream_windows()
            credit = self._full_window - self._receive_window
            self._output.append(frames.window_update(0, credit))
            self._receive_window = self._full_window
        stream = self.streams.get(stream_id)
        if flags & frames.PADDED:
            content = _without_padding(content)
        if stream is None or stream.has_ended:
            self._read_data_on_closed_stream(stream_id)
            return
        stream.receive_window -= size
        if stream.receive_window < -self._tolerated_bytes:
            self.reset(stream, frames.FLOW_CONTROL_ERROR)
            return
        if stream.left >= 0:
            stream.left -= len(content)
            if stream.left < 0 or (flags & frames.END_STREAM and stream.left):
                self.reset(stream, frames.PROTOCOL_ERROR)
                return
        if flags & frames.END_STREAM:
            stream.has_ended = True
            stream.receiver.on_data(stream, content, True)
            return
        if size > len(content):
            stream.credit += size - len(content)
        if content:
            stream.receiver.on_data(stream, content, False)
        else:
            self._rate_limit_frame(1)

    def _read_data_on_closed_stream(self, stream_id: int) -> None:
        """Handle a DATA frame for a stream that is closed or was never opened."""
        if not stream_id or stream_id > self._last_id or not stream_id & 1:
            raise Http2ConnectionError(
                frames.PROTOCOL_ERROR, "DATA frame on an idle stream"
            )
        if stream_id not in self._abandoned:
            self._rate_limit_frame(1)
            self._reject_frame(stream_id, frames.STREAM_CLOSED)

    def _read_headers(self, stream_id: int, flags: int, block: bytes) -> None:
        if flags & (frames.PADDED | frames.WITH_PRIORITY):
            if flags & frames.PADDED:
                block = _without_padding(block)
            if flags & frames.WITH_PRIORITY:
                if len(block) < 5:
                    raise Http2ConnectionError(
                        frames.FRAME_SIZE_ERROR,
                        "HEADERS frame is too short for its priority",
                    )
                if _uint31_at(block, 0) == stream_id:
                    raise Http2ConnectionError(
                        frames.PROTOCOL_ERROR, "stream depends on itself"
                    )
                block = block[5:]
        if not stream_id & 1 or not self._has_settings:
            raise Http2ConnectionError(
                frames.PROTOCOL_ERROR, "HEADERS before SETTINGS or on an invalid stream"
            )
        if flags & frames.END_HEADERS:
            self._read_header_block(stream_id, flags, block)
        else:
            self._open_block = _OpenBlock(stream_id, flags, block)

    def _read_continuation(self, stream_id: int, flags: int, content: bytes) -> None:
        if self._open_block is None or self._open_block.stream_id != stream_id:
            raise Http2ConnectionError(
                frames.PROTOCOL_ERROR, "unexpected CONTINUATION frame"
            )
        _, first_flags, block = self._open_block
        block += content
        if len(block) > _HEADER_BLOCK_BYTES_MAX:
            raise Http2ConnectionError(
                frames.ENHANCE_YOUR_CALM, "header block is too large"
            )
        self._rate_limit_frame(_SETTINGS_COST)
        if flags & frames.END_HEADERS:
            self._open_block = None
            self._read_header_block(stream_id, first_flags, block)
        else:
            self._open_block = _OpenBlock(stream_id, first_flags, block)

    def _read_header_block(self, stream_id: int, flags: int, block: bytes) -> None:
        """
        Process a complete header block, which opens a stream or holds its trailers.
        """
        if stream_id <= self._last_id:
            self._read_trailers(stream_id, flags, block)
            return
        self._last_id = stream_id
        headers = self._header_reader.read(block)
        if headers is None:
            self._reject_stream(stream_id, frames.PROTOCOL_ERROR)
            return
        if (
            stream_id >= self._first_rejected_id
            or len(self.streams) >= self._streams_max
        ):
            self._reject_stream(stream_id, frames.REFUSED_STREAM)
            return
        stream = Http2Stream(
            self, stream_id, headers, self._stream_window, self.bodies.window_bytes
        )
        stream.timeout = self._header_reader.timeout
        self.streams[stream_id] = stream
        self.stream_bytes += stream.size
        if len(self.streams) == self._streams_max:
            # Record that the client has reached max-concurrent-streams. It will now
            # queue further requests on its side, where the server cannot see them.
            self._report(self.flow.principal, "stream-limited")
        if flags & frames.END_STREAM:
            if stream.left > 0:
                self.reset(stream, frames.PROTOCOL_ERROR)
                return
            stream.has_ended = True
            stream.receiver.on_open(stream)
            if stream_id in self.streams:
                stream.receiver.on_data(stream, b"", True)
        else:
            stream.receiver.on_open(stream)

    def _read_trailers(self, stream_id: int, flags: int, block: bytes) -> None:
        are_valid = self._header_reader.read_trailers(block)
        stream = self.streams.get(stream_id)
        if stream is None:
            self._rate_limit_frame(1)
            if stream_id not in self._abandoned:
                raise Http2ConnectionError(
                    frames.STREAM_CLOSED, "HEADERS frame on a closed stream"
                )
            return
        if stream.has_ended:
            self.reset(stream, frames.STREAM_CLOSED)
            return
        if not (are_valid and flags & frames.END_STREAM) or stream.left > 0:
            self.reset(stream, frames.PROTOCOL_ERROR)
            return
        stream.has_ended = True
        stream.receiver.on_data(stream, b"", True)

    def _read_window_update(self, stream_id: int, content: bytes) -> None:
        if len(content) != 4:
            raise Http2ConnectionError(
                frames.FRAME_SIZE_ERROR, "WINDOW_UPDATE frame has the wrong length"
            )
        increment = _uint31_at(content, 0)
        if not stream_id:
            if not increment:
                raise Http2ConnectionError(
                    frames.PROTOCOL_ERROR, "WINDOW_UPDATE with a zero increment"
                )
            self._send_window += increment
            if self._send_window > WINDOW_MAX:
                raise Http2ConnectionError(
                    frames.FLOW_CONTROL_ERROR, "flow-control window overflow"
                )
            return
        stream = self.streams.get(stream_id)
        if stream is None:
            if stream_id > self._last_id or not stream_id & 1:
                raise Http2ConnectionError(
                    frames.PROTOCOL_ERROR, "WINDOW_UPDATE frame on an idle stream"
                )
        elif not increment:
            self.reset(stream, frames.PROTOCOL_ERROR)
        else:
            self._grow_send_window(stream, increment)

    def _grow_send_window(self, stream: Http2Stream, increment: int) -> None:
        stream.send_window += increment
        if stream.send_window > WINDOW_MAX:
            self.reset(stream, frames.FLOW_CONTROL_ERROR)
        elif stream.send_window > 0 and stream.unsent_bytes:
            self._schedule_stream(stream)

    def _read_other_frame(
        self, kind: int, stream_id: int, flags: int, content: bytes
    ) -> None:
        """Process any of the less common frame types, and ignore unknown ones."""
        if kind == frames.CONTINUATION:
            self._read_continuation(stream_id, flags, content)
        elif kind == frames.RST_STREAM:
            self._read_rst_stream(stream_id, content)
        elif kind == frames.SETTINGS:
            self._read_settings(stream_id, flags, content)
        elif kind == frames.PING:
            self._read_ping(stream_id, flags, content)
        elif kind == frames.PRIORITY:
            self._read_priority(stream_id, content)
        elif kind == frames.GOAWAY:
            if stream_id:
                raise Http2ConnectionError(
                    frames.PROTOCOL_ERROR, "GOAWAY frame with a nonzero stream ID"
                )
            if len(content) < 8:
                raise Http2ConnectionError(
                    frames.FRAME_SIZE_ERROR, "GOAWAY frame is too short"
                )
        elif kind == frames.PUSH_PROMISE:
            raise Http2ConnectionError(
                frames.PROTOCOL_ERROR, "clients must not send PUSH_PROMISE"
            )
        else:
            self._rate_limit_frame(1)

    def _read_rst_stream(self, stream_id: int, content: bytes) -> None:
        if len(content) != 4:
            raise Http2ConnectionError(
                frames.FRAME_SIZE_ERROR, "RST_STREAM frame has the wrong length"
            )
        if not stream_id & 1 or stream_id > self._last_id:
            raise Http2ConnectionError(
                frames.PROTOCOL_ERROR, "RST_STREAM frame on an idle stream"
            )
        stream = self.streams.get(stream_id)
        # A client may cancel any number of waiting calls, but not each call as soon as
        # it has opened it (CVE-2023-44487).
        if stream_id == self._last_id:
            self._rate_limit_frame(_RESET_COST)
        if stream is not None:
            self.drop_stream(stream)

    def _read_settings(self, stream_id: int, flags: int, content: bytes) -> None:
        if stream_id:
            raise Http2ConnectionError(
                frames.PROTOCOL_ERROR, "SETTINGS frame with a nonzero stream ID"
            )
        if len(content) % 6 or (flags & frames.ACK and content):
            raise Http2ConnectionError(
                frames.FRAME_SIZE_ERROR, "SETTINGS frame has the wrong length"
            )
        if flags & frames.ACK:
            self._rate_limit_frame(1)
            return
        self._has_settings = True
        window = self._stream_window
        for name, value in frames.SETTING.iter_unpack(content):
            if name == frames.INITIAL_WINDOW_SIZE:
                if value > WINDOW_MAX:
                    raise Http2ConnectionError(
                        frames.FLOW_CONTROL_ERROR,
                        "SETTINGS_INITIAL_WINDOW_SIZE is too large",
                    )
                window = value
            elif name == frames.MAX_FRAME_SIZE:
                if not FRAME_BYTES_MAX <= value < 1 << 24:
                    raise Http2ConnectionError(
                        frames.PROTOCOL_ERROR, "SETTINGS_MAX_FRAME_SIZE is out of range"
                    )
            elif name == frames.ENABLE_PUSH and value > 1:
                raise Http2ConnectionError(
                    frames.PROTOCOL_ERROR, "SETTINGS_ENABLE_PUSH must be 0 or 1"
                )
        # Visit the streams once per frame, which takes no longer than a time slice.
        self._resize_send_windows(window - self._stream_window)
        self._stream_window = window
        self._rate_limit_frame(_SETTINGS_COST)
        self._output.append(frames.SETTINGS_ACK)

    def _resize_send_windows(self, increment: int) -> None:
        if not increment:
            return
        for stream in list(self.streams.values()):
            if stream.send_window + increment > WINDOW_MAX:
                raise Http2ConnectionError(
                    frames.FLOW_CONTROL_ERROR, "flow-control window overflow"
                )
            self._grow_send_window(stream, increment)

    def _read_ping(self, stream_id: int, flags: int, content: bytes) -> None:
        if stream_id:
            raise Http2ConnectionError(
                frames.PROTOCOL_ERROR, "PING frame with a nonzero stream ID"
            )
        if len(content) != 8:
            raise Http2ConnectionError(
                frames.FRAME_SIZE_ERROR, "PING frame has the wrong length"
            )
        if flags & frames.ACK:
            self.pongs += 1
            return
        self._rate_limit_frame(1)
        self._output.append(frames.frame(frames.PING, frames.ACK, 0, content))

    def _read_priority(self, stream_id: int, content: bytes) -> None:
        """Validate a PRIORITY frame and ignore it. Streams are served round-robin."""
        self._rate_limit_frame(1)
        if not stream_id:
            raise Http2ConnectionError(
                frames.PROTOCOL_ERROR, "PRIORITY frame with stream ID 0"
            )
        if len(content) != 5:
            self._reject_frame(stream_id, frames.FRAME_SIZE_ERROR)
        elif _uint31_at(content, 0) == stream_id:
            self._reject_frame(stream_id, frames.PROTOCOL_ERROR)

    def _reject_frame(self, stream_id: int, code: int) -> None:
        stream = self.streams.get(stream_id)
        if stream is not None:
            self.reset(stream, code)
        else:
            self._output.append(frames.rst_stream(stream_id, code))

    def _reject_stream(self, stream_id: int, code: int) -> None:
        """Reset a new stream without starting its request."""
        self._rate_limit_frame(_RESET_COST)
        self._remember_closed_stream(stream_id)
        self._output.append(frames.rst_stream(stream_id, code))

    def _rate_limit_frame(self, cost: int) -> None:
        """Count a frame without request data against the rate limit for such frames."""
        self._allowance -= cost
        if self._allowance < 0:
            now = self._seconds()
            if now - self._allowed_since < 1.0:
                raise Http2ConnectionError(frames.ENHANCE_YOUR_CALM, "too many frames")
            self._allowed_since = now
            self._allowance = OVERHEAD_FRAMES_PER_SECOND


def _uint31_at(data: bytes, at: int) -> int:
    """Read a big-endian 31-bit integer, such as a stream ID or window increment."""
    # Avoid int.from_bytes, for which compiled code would call into the interpreter.
    return (
        (data[at] & 0x7F) << 24 | data[at + 1] << 16 | data[at + 2] << 8 | data[at + 3]
    )


def _without_padding(content: bytes) -> bytes:
    if not content or content[0] >= len(content):
        raise Http2ConnectionError(
            frames.PROTOCOL_ERROR, "padding is longer than the frame"
        )
    return content[1 : len(content) - content[0]]
