"""Renders large responses chunk by chunk, no faster than the client reads them."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.memory_ledger import Stage
from kvd.net.admission.scheduler import STEP_BYTES, Scheduler
from kvd.net.http.exchange import AnyResponse, BodySink, Response, StreamedResponse
from kvd.net.http.response_framing import LENGTH_MAX

_log: Final = Logger(__name__)


def incremental_response(
    admission: AdmissionControl,
    status: int,
    headers: bytes,
    chunks: Iterator[bytes],
    *,
    buffered_bytes: int = 0,
    held_bytes: int = 0,
    rendering_bytes: int = 0,
    bodiless: bool = False,
) -> Deferred[AnyResponse]:
    """
    Build a response from an iterator, letting other clients run between chunks.

    As in Go, a short body is sent with ``Content-Length`` and a longer one with chunked
    encoding.

    :param chunks: the body. Each chunk must take a bounded time to produce, and may be
        empty.
    :param buffered_bytes: the store's memory that ``chunks`` keeps in use. It counts
        against the client's budget only if the client stops reading.
    :param held_bytes: the memory that ``chunks`` holds until its first chunk is sent.
    :param rendering_bytes: the memory that ``chunks`` holds between two chunks.
        Rendering waits until the client's budget allows it.
    :param bodiless: true for a HEAD request.
    """
    scheduler, ledger = admission.scheduler, admission.ledger
    flow = scheduler.current_flow
    memory = ledger.reserve(flow, None, is_backlog=True, stage=Stage.RENDERING)
    memory.resize(held_bytes)
    # One response must not exceed the budget on its own.
    rendering_bytes = min(rendering_bytes, ledger.budget_bytes // 4)

    def render_first_chunks() -> Generator[None, None, AnyResponse]:
        """
        Render the start of the body, until it ends or is too long to be sent with
        ``Content-Length``.
        """
        body = b""
        for chunk in chunks:
            body += chunk
            if len(body) > LENGTH_MAX:
                break
            yield
        else:
            return Response(status, headers, body)
        if bodiless:
            return Response(status, headers, b"", framed=False)
        return StreamedResponse(status, headers, partial(start_writer, body))

    def start_writer(body: bytes, outlet: BodySink) -> BodyWriter:
        writer = BodyWriter(scheduler, _prepend([body], chunks), buffered_bytes, outlet)
        memory.cancel = lambda _: outlet.abort()
        # The first chunk stands for the chunks that follow it.
        memory.resize(rendering_bytes + len(body))
        writer.stopped.addCallback(memory.close_and_return)
        return writer

    def release_unless_writing() -> None:
        if memory.cancel is None:
            memory.close()

    def finish(outcome: AnyResponse | Failure) -> AnyResponse | Failure:
        if not isinstance(outcome, StreamedResponse):
            return memory.close_and_return(outcome)
        # A transport may drop the response without starting its writer.
        scheduler.queue_cleanup(release_unless_writing, flow)
        return outcome

    granted = memory.acquire(rendering_bytes) if rendering_bytes else succeed(None)
    response: Deferred[AnyResponse] = granted.addCallback(
        lambda _: scheduler.queue_generator(render_first_chunks(), flow)
    )
    return response.addBoth(finish)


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
                _prepend([body, chunk], chunks),
                buffered_bytes=buffered_bytes,
                held_bytes=len(body) + len(chunk),
                bodiless=bodiless,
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
    ) -> None:
        self.buffered_bytes = buffered_bytes
        self.stopped: Deferred[None] = Deferred()
        self._scheduler = scheduler
        self._chunks: Iterator[bytes] | None = chunks
        self._outlet = outlet
        self._is_waiting = False  # writing the next chunk is already scheduled
        self.resume()

    def resume(self) -> None:
        """Schedule the next chunk, unless the client is not reading."""
        if self._chunks is None or self._is_waiting or self._outlet.is_blocked:
            return
        self._is_waiting = True
        self._scheduler.queue_task(self._write_next_chunk)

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
