"""
Long responses, made in slices over several turns of the reactor as clients take them.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from functools import partial
from itertools import chain
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvd.net.http.exchange import AnyResponse, BodySink, Response, StreamedResponse
from kvd.net.http.response_framing import LENGTH_MAX
from kvd.net.http.slices import SLICE_BYTES, SliceQueue, run_in_slices

_log: Final = Logger(__name__)


def incremental_response(
    slices: SliceQueue,
    status: int,
    headers: bytes,
    chunks: Iterator[bytes],
    *,
    held_bytes: int,
    bodiless: bool = False,
) -> Deferred[AnyResponse]:
    """
    Make an answer whose body has many pieces, each in a slice of its own.

    Go tells the length of a short body and sends a longer one in chunks.

    :param chunks: may be empty, some of them; each takes a bounded time.
    :param held_bytes: size of what stays in memory until the last piece is made.
    :param bodiless: the answer to HEAD.
    """

    def render_first_chunks() -> Generator[None, None, AnyResponse]:
        """Make the first pieces, until it is known how the body will be sent."""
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
        writer = partial(BodyWriter, slices, chain((body,), chunks), held_bytes)
        return StreamedResponse(status, headers, writer)

    return run_in_slices(slices, render_first_chunks())


def whole_or_incremental_response(
    slices: SliceQueue,
    status: int,
    headers: bytes,
    chunks: Iterator[bytes],
    *,
    held_bytes: int,
    bodiless: bool = False,
    on_incremental: Callable[[], None] = lambda: None,
) -> Response | Deferred[AnyResponse]:
    """
    Make a whole response if two pieces are enough and this turn has time, else a long
    one.

    :param on_incremental: is called before this turn ends, if the rest is made in later ones.
    """
    body = next(chunks)
    for chunk in chunks:
        if len(body) > SLICE_BYTES or not slices.has_time(SLICE_BYTES):
            on_incremental()
            rest = chain((body, chunk), chunks)
            return incremental_response(
                slices, status, headers, rest, held_bytes=held_bytes, bodiless=bodiless
            )
        body += chunk
    return Response(status, headers, body)


class BodyWriter:
    """
    Stream of a long body: writes a piece in each slice, for as long as the client
    reads.

    :ivar held_bytes: see ``Stream.held_bytes``.
    """

    is_idle = False

    def __init__(
        self,
        slices: SliceQueue,
        chunks: Iterator[bytes],
        held_bytes: int,
        outlet: BodySink,
    ) -> None:
        self.held_bytes = held_bytes
        self._slices = slices
        self._chunks: Iterator[bytes] | None = chunks
        self._outlet = outlet
        self._is_waiting = False  # for its turn
        self.resume()

    def resume(self) -> None:
        """See ``Stream.resume``."""
        if self._chunks is None or self._is_waiting or self._outlet.blocked:
            return
        self._is_waiting = True
        self._slices.later(self._write)

    def stop(self) -> None:
        """See ``Stream.stop``."""
        self._chunks = None

    def finish(self) -> None:
        """See ``Stream.finish``: what was begun comes to its own end."""

    def _write(self) -> None:
        self._is_waiting = False
        if self._chunks is None:
            return
        try:
            chunk = next(self._chunks, None)
            if chunk is None:
                self._chunks = None
                self._outlet.end()
            elif chunk:
                self._outlet.send(chunk)
        except Exception:  # noqa: BLE001 -- the client must see that something lacks
            _log.failure("internal error while writing a response")
            self._chunks = None
            self._outlet.abort()
        self.resume()
