"""Encoder of responses: status line, CORS, date, length or chunks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

from kvd.net.http.exchange import Request, Response, StreamedResponse

_SECOND_NS: Final = 1_000_000_000
LENGTH_MAX: Final = 2048  # bytes of a body that is sent with its length, as Go does
# Newer releases of Python have another name for 413.
REASONS = {each.value: each.phrase for each in HTTPStatus}
REASONS[413] = "Request Entity Too Large"
_CORS = (
    "Access-Control-Allow-Headers: accept, content-type, authorization\r\n"
    "Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE\r\n"
    "Access-Control-Allow-Origin: {origin}\r\n"
)
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"


def refusal_bytes(status: str, body: str) -> bytes:
    """Encode a refusal, which has no date and no CORS headers."""
    return (
        f"HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\n"
        f"Connection: close\r\n\r\n{body}"
    ).encode("ascii")


def chunk(piece: bytes) -> bytes:
    """Encode one chunk of a chunked body; the piece is not empty."""
    return b"%x\r\n%b\r\n" % (len(piece), piece)


def _connection(*, old: bool, last: bool) -> bytes:
    """Encode what becomes of the connection, where that is not the rule of the version."""
    if old == last:
        return b""
    return b"Connection: keep-alive\r\n" if old else b"Connection: close\r\n"


class Framing:
    """Encodes responses; renews their date once a second."""

    def __init__(self, *, cors: Sequence[str], wall_time_ns: Callable[[], int]) -> None:
        self._any_origin = "*" in cors
        self._origins = frozenset(origin.encode("utf-8") for origin in cors)
        self._wall_time_ns = wall_time_ns
        self._second = -1
        self._date = b""
        self._date_and_length = b""
        any_cors = _CORS.format(origin="*") if self._any_origin else ""
        self._any_cors = any_cors.encode("ascii")
        self._bare_starts = {
            status: f"HTTP/1.1 {status} {reason}\r\n".encode("ascii")
            for status, reason in REASONS.items()
        }
        self._starts = {
            status: start + self._any_cors
            for status, start in self._bare_starts.items()
        }

    def usual(self, response: Response, origin: bytes) -> bytes:
        """Encode a response for HTTP/1.1, not for HEAD; the connection stays open."""
        body = response.body
        size = len(body)
        if (
            size > LENGTH_MAX
            or response.late
            or not (response.cors and response.framed)
            or (origin and not self._any_origin)
        ):
            return self.frame(
                response, origin=origin, old=False, bodiless=False, connection=b""
            )
        second = self._wall_time_ns() // _SECOND_NS
        if second != self._second:
            self._tick(second)
        return b"%b%b%b%d\r\n\r\n%b" % (
            self._starts[response.status],
            response.headers,
            self._date_and_length,
            size,
            body,
        )

    def unusual(
        self, response: Response, request: Request, *, last: bool
    ) -> tuple[bytes, bool]:
        """
        Encode a response to HEAD or HTTP/1.0, or the last one of a connection.

        :returns: the bytes, and whether the connection must be closed after them.
        """
        # An HTTP/1.0 client sees the end of such a body by the end of the connection.
        endless = request.old and len(response.body) > LENGTH_MAX
        last = last or endless or response.last
        # A response that itself ends the connection has a header that says so already.
        connection = b"" if response.last else _connection(old=request.old, last=last)
        data = self.frame(
            response,
            origin=request.block.origin,
            old=request.old,
            bodiless=request.method == "HEAD",
            connection=connection,
        )
        return data, last

    def frame(
        self,
        response: Response,
        *,
        origin: bytes,
        old: bool,
        bodiless: bool,
        connection: bytes,
    ) -> bytes:
        """
        Encode any response.

        :param old: the request was HTTP/1.0.
        :param bodiless: the request was HEAD.
        :param connection: the header of that name, empty for none.
        """
        body = response.body
        framing = b""
        if len(body) > LENGTH_MAX:
            if not old and not bodiless:
                framing = b"Transfer-Encoding: chunked\r\n"
                body = chunk(body) + LAST_CHUNK
        elif response.framed:
            framing = b"Content-Length: %d\r\n" % len(body)
        return b"".join(
            (
                self.head(
                    response.status,
                    response.headers,
                    origin=origin if response.cors else None,
                    old=old,
                ),
                framing,
                response.late,
                connection,
                b"\r\n",
                b"" if bodiless else body,
            )
        )

    def head(
        self, status: int, headers: bytes, *, origin: bytes | None, old: bool
    ) -> bytes:
        """
        Encode status line and headers up to the date, without the empty line.

        :param origin: origin of the request, empty when it has none; None: no CORS headers.
        """
        start = (self._bare_starts if origin is None else self._starts)[status]
        if old:
            start = start.replace(b"HTTP/1.1", b"HTTP/1.0", 1)
        return b"".join((start, self._cors_for(origin), headers, self.date()))

    def stream_head(
        self, answer: StreamedResponse, request: Request, *, last: bool
    ) -> bytes:
        """Encode the complete head of a body that is sent piece by piece."""
        old = request.old
        origin = request.block.origin if answer.cors else None
        if answer.phrase:
            head = self._relayed_head(answer, origin=origin, old=old)
        else:
            head = self.head(answer.status, answer.headers, origin=origin, old=old)
        chunked = answer.length is None and not old
        framing = b"Transfer-Encoding: chunked\r\n" if chunked else b""
        return b"".join((head, framing, _connection(old=old, last=last), b"\r\n"))

    def date(self) -> bytes:
        """Encode the date as a header."""
        second = self._wall_time_ns() // _SECOND_NS
        if second != self._second:
            self._tick(second)
        return self._date

    def cors(self, origin: bytes) -> bytes:
        """CORS headers for a request of this origin."""
        return self._any_cors + self._cors_for(origin)

    def _relayed_head(
        self, answer: StreamedResponse, *, origin: bytes | None, old: bool
    ) -> bytes:
        """Encode the head of another server's response, with our CORS headers."""
        any_cors = b"" if origin is None else self._any_cors
        start = b"HTTP/1.%d %d %b\r\n" % (0 if old else 1, answer.status, answer.phrase)
        return b"".join((start, any_cors, self._cors_for(origin), answer.headers))

    def _cors_for(self, origin: bytes | None) -> bytes:
        """CORS headers for one of the allowed origins; others get none."""
        if self._any_origin or origin is None or origin not in self._origins:
            return b""
        return _CORS.format(origin=origin.decode("utf-8")).encode("utf-8")

    def _tick(self, second: int) -> None:
        self._second = second
        self._date = f"Date: {formatdate(second, usegmt=True)}\r\n".encode("ascii")
        self._date_and_length = self._date + b"Content-Length: "
