"""Renders large responses chunk by chunk, no faster than the client reads them."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.memory_ledger import Stage
from kvd.net.admission.principals import Flow
from kvd.net.admission.scheduler import STEP_BYTES, Scheduler
from kvd.net.http.exchange import AnyResponse, BodySink, Response, StreamedResponse
from kvd.net.http.response_framing import LENGTH_MAX

_log: Final = Logger(__name__)


def streamed_response(
    admission: AdmissionControl,
    status: int,
    headers: bytes,
    chunks: Iterator[bytes],
    *,
    flow: Flow,
    buffered_bytes: int = 0,
    held_bytes: int = 0,
    rendering_bytes: int = 0,
) -> StreamedResponse:
    """
    Build a response with chunked encoding, within its client's memory budget.

    :param chunks: the body. Each chunk must take a bounded time to produce, and may be
        empty.
    :param flow: the client's connection.
    :param buffered_bytes: the store's memory that ``chunks`` keeps in use. It counts
        against the client's budget only if the client stops reading.
    :param held_bytes: the memory that ``chunks`` holds until its first chunk is sent.
    :param rendering_bytes: the memory that ``chunks`` holds between two chunks.
        Rendering waits until the client's budget allows it.
    """
    writer = partial(
        _BudgetedWriter,
        admission=admission,
        flow=flow,
        chunks=chunks,
        buffered_bytes=buffered_bytes,
        held_bytes=held_bytes,
        rendering_bytes=rendering_bytes,
    )
    return StreamedResponse(status, headers, writer)


def incremental_response(
    admission: AdmissionControl,
    status: int,
    headers: bytes,
    chunks: Iterator[bytes],
    *,
    buffered_bytes: int = 0,
    bodiless: bool = False,
    rendered: bytes = b"",
) -> Deferred[AnyResponse]:
    """
    Build a response from an iterator, letting other clients run between chunks.

    As in Go, a short body is sent with ``Content-Length``. A longer one becomes a
    :func:`streamed_response`.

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
        return streamed_response(
            admission,
            status,
            headers,
            _prepend([body], chunks),
            flow=admission.scheduler.current_flow,
            buffered_bytes=buffered_bytes,
            held_bytes=len(body),
        )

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
    buffered_bytes: int = 0,
    bodiless: bool = False,
    on_incremental: Callable[[], None] = lambda: None,
) -> Response | Deferred[AnyResponse]:
    """
    Render a small response immediately, or else like :func:`incremental_response`.

    The response is immediate if it takes about two chunks at most, and clients have not
    used up their CPU time for this reactor iteration.

    :param on_incremental: called before returning if rendering will continue later.
    """
    body = next(chunks)
    for chunk in chunks:
        if len(body) > STEP_BYTES or not admission.scheduler.has_time_left(STEP_BYTES):
            on_incremental()
            return incremental_response(
                admission,
                status,
                headers,
                chunks,
                buffered_bytes=buffered_bytes,
                bodiless=bodiless,
                rendered=body + chunk,
            )
        body += chunk
    return Response(status, headers, body)


def _prepend(first: list[bytes], chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Like ``itertools.chain``, but free each of the first chunks once it is used."""
    while first:
        yield first.pop(0)
    yield from chunks


class BodyWriter:
    """
    Writes a large response body one chunk at a time, while the client keeps reading.

    :param flow: the connection to charge, by default the one whose work is running.
    :ivar buffered_bytes: the memory that stays in use until the last chunk is written.
    :ivar stopped: fires when the body is complete or has been abandoned.
    """

    is_idle = False

    def __init__(
        self,
        scheduler: Scheduler,
        chunks: Iterator[bytes],
        buffered_bytes: int,
        outlet: BodySink,
        flow: Flow | None = None,
    ) -> None:
        self.buffered_bytes = buffered_bytes
        self.stopped: Deferred[None] = Deferred()
        self._scheduler = scheduler
        self._chunks: Iterator[bytes] | None = chunks
        self._outlet = outlet
        self._flow = flow
        self._is_waiting = False  # writing the next chunk is already scheduled
        self.resume()

    def resume(self) -> None:
        """Schedule the next chunk, unless the client is not reading."""
        if self._chunks is None or self._is_waiting or self._outlet.is_blocked:
            return
        self._is_waiting = True
        self._scheduler.queue_task(self._write_next_chunk, self._flow)

    def stop(self) -> None:
        """Drop the remaining chunks, for example after a disconnect."""
        self._chunks = None
        if not self.stopped.called:
            self.stopped.callback(None)

    def finish(self) -> None:
        """Do nothing at shutdown, because unlike a watch, this body ends by itself."""

    def _write_next_chunk(self) -> None:
        self._is_waiting = False
        if self._chunks is None:
            return
        try:
            chunk = next(self._chunks, None)
            if chunk is None:
                self.stop()
                self._outlet.end()
            elif chunk:
                self._outlet.send(chunk)
        except Exception:  # noqa: BLE001 -- abort, do not truncate silently
            _log.failure("internal error while writing a response")
            self.stop()
            self._outlet.abort()
        self.resume()


class _BudgetedWriter(BodyWriter):
    """
    A :class:`BodyWriter` that reserves the memory of a :func:`streamed_response`.

    The reservation must not set ``is_backlog``. A connection whose backlog is full does
    not resume its writers, so the writer's own memory could pause it forever.
    """

    def __init__(
        self,
        outlet: BodySink,
        *,
        admission: AdmissionControl,
        flow: Flow,
        chunks: Iterator[bytes],
        buffered_bytes: int,
        held_bytes: int,
        rendering_bytes: int,
    ) -> None:
        ledger = admission.ledger
        # One response must not exceed the budget on its own.
        self._rendering_bytes = min(rendering_bytes, ledger.budget_bytes // 4)
        self._memory = ledger.reserve(flow, self._abort, stage=Stage.RENDERING)
        self._memory.resize(held_bytes)
        self._has_memory = not rendering_bytes
        super().__init__(admission.scheduler, chunks, buffered_bytes, outlet, flow)

    def _on_granted(self) -> None:
        self._has_memory = True
        self.resume()

    def resume(self) -> None:
        """Schedule the next chunk, once the client reads and the memory is granted."""
        if not (self._has_memory or self._outlet.is_blocked or self._chunks is None):
            size = self._rendering_bytes
            self._has_memory = self._memory.request(size, self._on_granted)
        if self._has_memory:
            super().resume()

    def _write_next_chunk(self) -> None:
        if self._chunks is not None:
            self._memory.resize(self._rendering_bytes)
        super()._write_next_chunk()

    def stop(self) -> None:
        """Drop the remaining chunks, and release their memory."""
        self._memory.close()
        super().stop()

    def _abort(self, _is_shed: bool) -> None:
        self.stop()
        self._outlet.abort()
