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

from kvd.net.http.exchange import Answer, Outlet, Response, StreamedResponse
from kvd.net.http.response_framing import LENGTH_MAX
from kvd.net.http.slices import SLICE_BYTES, SliceQueue, run_in_slices

_log: Final = Logger(__name__)


def long_answer(
    slices: SliceQueue,
    status: int,
    headers: bytes,
    pieces: Iterator[bytes],
    *,
    held_bytes: int,
    bodiless: bool = False,
) -> Deferred[Answer]:
    """
    Make an answer whose body has many pieces, each in a slice of its own.

    Go tells the length of a short body and sends a longer one in chunks.

    :param pieces: may be empty, some of them; each takes a bounded time.
    :param held_bytes: size of what stays in memory until the last piece is made.
    :param bodiless: the answer to HEAD.
    """

    def begin() -> Generator[None, None, Answer]:
        """Make the first pieces, until it is known how the body will be sent."""
        made = b""
        for piece in pieces:
            made += piece
            if len(made) > LENGTH_MAX:
                break
            yield
        else:
            return Response(status, headers, made)
        if bodiless:
            return Response(status, headers, b"", framed=False)
        writer = partial(BodyWriter, slices, chain((made,), pieces), held_bytes)
        return StreamedResponse(status, headers, writer)

    return run_in_slices(slices, begin())


def any_answer(
    slices: SliceQueue,
    status: int,
    headers: bytes,
    pieces: Iterator[bytes],
    *,
    held_bytes: int,
    bodiless: bool = False,
    is_long: Callable[[], None] = lambda: None,
) -> Response | Deferred[Answer]:
    """
    Make a whole response if two pieces are enough and this turn has time, else a long
    one.

    :param is_long: is called before this turn ends, if the rest is made in later ones.
    """
    made = next(pieces)
    for piece in pieces:
        if len(made) > SLICE_BYTES or not slices.has_time(SLICE_BYTES):
            is_long()
            rest = chain((made, piece), pieces)
            return long_answer(
                slices, status, headers, rest, held_bytes=held_bytes, bodiless=bodiless
            )
        made += piece
    return Response(status, headers, made)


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
        pieces: Iterator[bytes],
        held_bytes: int,
        outlet: Outlet,
    ) -> None:
        self.held_bytes = held_bytes
        self._slices = slices
        self._pieces: Iterator[bytes] | None = pieces
        self._outlet = outlet
        self._is_waiting = False  # for its turn
        self.resume()

    def resume(self) -> None:
        """See ``Stream.resume``."""
        if self._pieces is None or self._is_waiting or self._outlet.blocked:
            return
        self._is_waiting = True
        self._slices.later(self._write)

    def stop(self) -> None:
        """See ``Stream.stop``."""
        self._pieces = None

    def finish(self) -> None:
        """See ``Stream.finish``: what was begun comes to its own end."""

    def _write(self) -> None:
        self._is_waiting = False
        if self._pieces is None:
            return
        try:
            piece = next(self._pieces, None)
            if piece is None:
                self._pieces = None
                self._outlet.end()
            elif piece:
                self._outlet.send(piece)
        except Exception:  # noqa: BLE001 -- the client must see that something lacks
            _log.failure("internal error while writing a response")
            self._pieces = None
            self._outlet.abort()
        self.resume()
