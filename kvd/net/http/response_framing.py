"""Encodes HTTP/1 responses: the status line, CORS and date headers, and framing."""

from collections.abc import Callable, Sequence
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

from kvd.net.http.exchange import Request, Response, StreamedResponse

_SECOND_NS: Final = 1_000_000_000
# As in Go, a response body larger than this is sent with chunked encoding.
LENGTH_MAX: Final = 2048
# Newer Python releases use a different reason phrase for 413 than Go does.
REASONS = {http_status.value: http_status.phrase for http_status in HTTPStatus}
REASONS[413] = "Request Entity Too Large"
_CORS = (
    "Access-Control-Allow-Headers: accept, content-type, authorization\r\n"
    "Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE\r\n"
    "Access-Control-Allow-Origin: {origin}\r\n"
)
_CREDENTIALS = "Access-Control-Allow-Credentials: true\r\n"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"


def encode_rejection(status: str, body: str) -> bytes:
    """Encode the response to a rejected request, without date or CORS headers."""
    retry = "Retry-After: 1\r\n" if status.startswith("429") else ""
    return (
        f"HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\n{retry}"
        f"Connection: close\r\n\r\n{body}"
    ).encode("ascii")


def encode_chunk(data: bytes) -> bytes:
    """Encode non-empty data as one chunk of a chunked body."""
    return b"%x\r\n%b\r\n" % (len(data), data)


def _connection_header(*, is_http10: bool, last: bool) -> bytes:
    """Return a ``Connection`` header, unless the HTTP version's default applies."""
    if is_http10 == last:
        return b""
    return b"Connection: keep-alive\r\n" if is_http10 else b"Connection: close\r\n"


def named_origins(cors: Sequence[str]) -> frozenset[bytes]:
    """Return the origins that ``cors`` names, which may write and use credentials."""
    return frozenset(origin.encode() for origin in cors if origin not in {"*", ""})


class ResponseEncoder:
    """Encodes HTTP/1 responses, and caches the ``Date`` header for one second."""

    def __init__(self, *, cors: Sequence[str], wall_time_ns: Callable[[], int]) -> None:
        # The CORS headers of each named origin, whose pages may also use credentials.
        self._named_cors = {
            origin: (_CREDENTIALS + _CORS.format(origin=origin.decode())).encode()
            for origin in named_origins(cors)
        }
        self._wall_time_ns = wall_time_ns
        self._second = -1
        self._date = b""
        self._date_and_length = b""
        any_cors = _CORS.format(origin="*") if "*" in cors else ""
        self._any_cors = any_cors.encode("ascii")
        self._bare_starts = {
            status: f"HTTP/1.1 {status} {reason}\r\n".encode("ascii")
            for status, reason in REASONS.items()
        }
        self._starts = {
            status: start + self._any_cors
            for status, start in self._bare_starts.items()
        }

    def encode_keep_alive_response(self, response: Response, origin: bytes) -> bytes:
        """
        Encode a response in the common case: an HTTP/1.1 request other than HEAD, on a
        connection that stays open.
        """
        body = response.body
        size = len(body)
        if (
            size > LENGTH_MAX
            or response.late
            or not (response.cors and response.framed)
            or (origin and origin in self._named_cors)
        ):
            return self.encode_response(
                response, origin=origin, is_http10=False, bodiless=False, connection=b""
            )
        second = self._wall_time_ns() // _SECOND_NS
        if second != self._second:
            self._update_date(second)
        return b"%b%b%b%d\r\n\r\n%b" % (
            self._starts[response.status],
            response.headers,
            self._date_and_length,
            size,
            body,
        )

    def encode_special_case_response(
        self, response: Response, request: Request, *, last: bool
    ) -> tuple[bytes, bool]:
        """
        Encode a response to HEAD or HTTP/1.0, or the last response on a connection.

        :returns: the bytes, and whether the connection must be closed after them.
        """
        # HTTP/1.0 has no chunked encoding, so closing the connection ends a large body.
        endless = request.is_http10 and len(response.body) > LENGTH_MAX
        last = last or endless or response.last
        # A response that itself closes the connection already includes a Connection
        # header.
        connection = (
            b""
            if response.last
            else _connection_header(is_http10=request.is_http10, last=last)
        )
        data = self.encode_response(
            response,
            origin=request.headers.origin,
            is_http10=request.is_http10,
            bodiless=request.method == "HEAD",
            connection=connection,
        )
        return data, last

    def encode_response(
        self,
        response: Response,
        *,
        origin: bytes,
        is_http10: bool,
        bodiless: bool,
        connection: bytes,
    ) -> bytes:
        """
        Encode any complete response.

        :param is_http10: true if the request was HTTP/1.0.
        :param bodiless: true if the request was HEAD.
        :param connection: the encoded ``Connection`` header, or ``b""``.
        """
        body = response.body
        framing = b""
        if len(body) > LENGTH_MAX:
            if not is_http10 and not bodiless:
                framing = b"Transfer-Encoding: chunked\r\n"
                body = encode_chunk(body) + LAST_CHUNK
        elif response.framed:
            framing = b"Content-Length: %d\r\n" % len(body)
        return b"".join(
            (
                self.encode_status_and_headers(
                    response.status,
                    response.headers,
                    origin=origin if response.cors else None,
                    is_http10=is_http10,
                ),
                framing,
                response.late,
                connection,
                b"\r\n",
                b"" if bodiless else body,
            )
        )

    def encode_status_and_headers(
        self, status: int, headers: bytes, *, origin: bytes | None, is_http10: bool
    ) -> bytes:
        """
        Encode the status line and the headers up to ``Date``, with no blank line.

        :param origin: the request's origin, ``b""`` if it has none, or None to omit
            CORS headers.
        """
        start = self._bare_starts[status]
        if is_http10:
            start = start.replace(b"HTTP/1.1", b"HTTP/1.0", 1)
        cors = b"" if origin is None else self.cors_headers(origin)
        return b"".join((start, cors, headers, self.date_header()))

    def encode_stream_headers(
        self, response: StreamedResponse, request: Request, *, last: bool
    ) -> bytes:
        """Encode the status line and all headers of a streamed response."""
        is_http10 = request.is_http10
        origin = request.headers.origin if response.cors else None
        head = self.encode_status_and_headers(
            response.status, response.headers, origin=origin, is_http10=is_http10
        )
        chunked = response.length is None and not is_http10
        framing = b"Transfer-Encoding: chunked\r\n" if chunked else b""
        return b"".join(
            (head, framing, _connection_header(is_http10=is_http10, last=last), b"\r\n")
        )

    def date_header(self) -> bytes:
        """Return the current ``Date`` header line."""
        second = self._wall_time_ns() // _SECOND_NS
        if second != self._second:
            self._update_date(second)
        return self._date

    def cors_headers(self, origin: bytes) -> bytes:
        """Return the CORS headers for a request from this origin."""
        return self._named_cors.get(origin, self._any_cors)

    def _update_date(self, second: int) -> None:
        self._second = second
        self._date = f"Date: {formatdate(second, usegmt=True)}\r\n".encode("ascii")
        self._date_and_length = self._date + b"Content-Length: "
