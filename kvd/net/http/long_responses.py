"""Renders large responses chunk by chunk, no faster than the client reads them."""

from collections.abc import Callable, Generator, Hashable, Iterator
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.memory_ledger import SMALL_BYTES, STALL_SECONDS
from kvd.net.admission.principals import Flow
from kvd.net.admission.scheduler import STEP_BYTES
from kvd.net.http.exchange import AnyResponse, BodySink, Response, StreamedResponse
from kvd.net.http.response_framing import LENGTH_MAX

_log: Final = Logger(__name__)


type Pinned = tuple[Hashable, int]
"""
The identity and size of stored data that a response keeps in memory even if it is
overwritten. It counts against the budget, once, only if a client stops reading.
"""


def incremental_response(
    admission: AdmissionControl,
    status: int,
    headers: bytes,
    chunks: Iterator[bytes],
    *,
    pinned: Pinned | None = None,
    bodiless: bool = False,
    rendered: bytes = b"",
) -> Deferred[AnyResponse]:
    """
    Build a response from an iterator, letting other clients run between chunks.

    As in Go, a short body is sent with ``Content-Length``. A longer one becomes a
    streamed response.

    :param bodiless: true for a HEAD request.
    :param rendered: the start of the body, which precedes ``chunks``.
    """

    def render_first_chunks(body: bytes) -> Generator[None, None, AnyResponse]:
        """Render the body until it ends, or is too long for ``Content-Length``."""
        while len(body) <= LENGTH_MAX:
            yield
            chunk = next(chunks, None)
            if chunk is None:
                return Response(status, headers, body)
            body += chunk
        if bodiless:
            return Response(status, headers, b"", framed=False)
        writer = partial(
            BodyWriter,
            admission,
            chunks,
            flow=admission.scheduler.current_flow,
            first=body,
            pinned=pinned,
        )
        return StreamedResponse(status, headers, writer)

    steps = render_first_chunks(rendered)
    try:
        # If ``rendered`` is already too long for Content-Length, finish now. Its memory
        # would not be counted while it waited in the scheduler's queue.
        next(steps)
    except StopIteration as finished:
        return succeed(finished.value)
    return admission.scheduler.queue_generator(steps)


def whole_or_incremental_response(
    admission: AdmissionControl,
    status: int,
    headers: bytes,
    chunks: Iterator[bytes],
    *,
    pinned: Pinned | None = None,
    bodiless: bool = False,
    on_incremental: Callable[[], None] = lambda: None,
) -> Response | Deferred[AnyResponse]:
    """
    Render a small response immediately, or else like :func:`incremental_response`.

    The response is immediate if it is shorter than a full chunk, and clients have not
    used up their CPU time for this reactor iteration.

    :param on_incremental: called before returning if rendering will continue later.
    """
    body = next(chunks)
    while len(body) < STEP_BYTES:
        chunk = next(chunks, None)
        if chunk is None:
            return Response(status, headers, body)
        body += chunk
        if not admission.scheduler.has_time_left(STEP_BYTES):
            break
    on_incremental()
    return incremental_response(
        admission,
        status,
        headers,
        chunks,
        pinned=pinned,
        bodiless=bodiless,
        rendered=body,
    )


class BodyWriter:
    """
    Writes a large response body one chunk at a time, while the client keeps reading.

    :param chunks: the body. Each chunk must take a bounded time to produce, and may be
        empty. A Deferred, which must not fail, delays the next chunk until it fires.
    :param flow: the connection to charge, by default the one whose work is running.
    :param held_bytes: the memory that ``chunks`` holds, apart from stored data.
    :param first: the start of the body, if it has already been rendered.
    :ivar stopped: fires when the body is complete or has been abandoned.
    """

    is_idle = False

    def __init__(
        self,
        admission: AdmissionControl,
        chunks: Iterator[bytes | Deferred[None]],
        outlet: BodySink,
        *,
        flow: Flow | None = None,
        held_bytes: int = SMALL_BYTES,
        pinned: Pinned | None = None,
        first: bytes = b"",
    ) -> None:
        self.stopped: Deferred[None] = Deferred()
        self._clock = admission.clock
        self._scheduler = admission.scheduler
        self._first = first
        self._chunks: Iterator[bytes | Deferred[None]] | None = chunks
        self._outlet = outlet
        self._flow = flow or admission.scheduler.current_flow
        self._memory = admission.ledger.reserve(self._flow, self._abort)
        self._memory.resize(held_bytes + len(first))
        self._pinned = pinned
        # Charges the pinned data. It stays set once it has fired.
        self._stall_call: IDelayedCall | None = None
        self._is_waiting = False  # writing the next chunk is already scheduled
        self.resume()

    def resume(self) -> None:
        """Schedule the next chunk, unless the client is not reading."""
        if self._chunks is None or self._is_waiting:
            return
        if not self._outlet.is_blocked:
            self._cancel_stall_call()
            self._is_waiting = True
            self._scheduler.queue_task(self._write_next_chunk, self._flow)
        elif self._pinned is not None and self._stall_call is None:
            key, size = self._pinned
            self._stall_call = self._clock.callLater(
                STALL_SECONDS, self._memory.share, key, size
            )

    def _cancel_stall_call(self) -> None:
        """Stop charging the pinned data, or cancel the timer that would charge it."""
        call, self._stall_call = self._stall_call, None
        if call is not None and call.active():
            call.cancel()
        elif call is not None and self._pinned is not None:
            shared, _ = self._pinned
            self._memory.unshare(shared)

    def _abort(self, _is_shed: bool) -> None:
        self.stop()
        self._outlet.abort()

    def stop(self) -> None:
        """Drop the remaining chunks, for example after a disconnect."""
        # A queued task can keep this object alive after its memory is released.
        self._chunks, self._first = None, b""
        self._cancel_stall_call()
        self._memory.close()
        if not self.stopped.called:
            self.stopped.callback(None)

    def finish(self) -> None:
        """Do nothing at shutdown, because unlike a watch, this body ends by itself."""

    def _on_chunk_ready(self, _: None) -> None:
        self._is_waiting = False
        self.resume()

    def _write_next_chunk(self) -> None:
        self._is_waiting = False
        if self._chunks is None:
            return
        first, self._first = self._first, b""
        self._memory.resize(self._memory.size - len(first))
        try:
            chunk = first or next(self._chunks, None)
            if chunk is None:
                self.stop()
                self._outlet.end()
            elif not isinstance(chunk, bytes):
                self._is_waiting = True
                chunk.addCallback(self._on_chunk_ready)
            elif chunk:
                self._outlet.send(chunk)
        except Exception:  # noqa: BLE001 -- abort, do not truncate silently
            _log.failure("internal error while writing a response")
            self._abort(False)
        self.resume()
