"""Responses that several routes share: errors, redirects, plain text."""

from collections.abc import Sequence

from kvd.errors import Incident
from kvd.net.http.exchange import Response
from kvd.net.http.json_text import message_json
from kvd.net.http.request_line import Redirect

PLAIN_TEXT = b"Content-Type: text/plain; charset=utf-8\r\n"
_PLAIN = PLAIN_TEXT + b"X-Content-Type-Options: nosniff\r\n"
JSON = b"Content-Type: application/json\r\n"
RETRY_AFTER = b"Retry-After: 1\r\n"
METRICS = b"Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"

NOT_FOUND = Response(404, _PLAIN, b"404 page not found\n")
_CLOSE = b"Connection: close\r\n"
EMPTY = Response(200, b"", b"")
EMPTY_STAR = Response(200, b"Content-Length: 0\r\n", b"", framed=False, cors=False)
BAD_STAR = Response(400, _CLOSE, b"", last=True)
EXPECTATION_FAILED = Response(417, _CLOSE, b"", last=True, cors=False)
INTERNAL_ERROR = Response(500, _CLOSE, b"", last=True)


def plain_error(
    status: int, text: str, extra: bytes = b"", incident: Incident | None = None
) -> Response:
    """Build an error response like Go's ``http.Error``, with ``extra`` headers last."""
    return Response(status, _PLAIN + extra, f"{text}\n".encode(), incident=incident)


def plain_text(status: int, text: str) -> Response:
    """Build a plain-text response that disables content sniffing in browsers."""
    return Response(status, _PLAIN, text.encode())


def method_not_allowed(allowed: Sequence[str]) -> Response:
    """Build a 405 response that lists the allowed methods in the given order."""
    allow = b"Allow: %b\r\n" % ",".join(allowed).encode("ascii")
    return Response(405, allow + _PLAIN, b"Method Not Allowed\n")


def go_style_text_response(body: bytes) -> Response:
    """
    Build a text response with ``Content-Type`` after ``Content-Length``.

    etcd's responses have this header order where it leaves Go to detect the content
    type.
    """
    return Response(200, b"", body, late=PLAIN_TEXT)


def json_error(
    status: int, text: str, extra: bytes = b"", incident: Incident | None = None
) -> Response:
    """
    Build a ``{"message": ...}`` error, as the v2 APIs other than ``/v2/keys`` use.
    """
    return Response(status, JSON + extra, message_json(text), incident=incident)


def moved_permanently(method: str, redirect: Redirect) -> Response:
    """
    Build a 301 redirect to a normalized path.

    As in Go, only a GET gets a body, and a HEAD gets no ``Content-Length``.
    """
    location = b"Location: %b\r\n" % redirect.location
    if method not in {"GET", "HEAD"}:
        return Response(301, location, b"")
    headers = b"Content-Type: text/html; charset=utf-8\r\n" + location
    if method == "HEAD":
        return Response(301, headers, b"", framed=False)
    return Response(301, headers, redirect.body)


def misdirected_request(host: bytes) -> Response:
    """
    Build the 421 response for a host that screening has rejected.

    This protects against DNS rebinding (CVE-2018-5702).
    """
    shown = host.decode("utf-8", "backslashreplace")
    return plain_error(
        421,
        f"This server does not accept requests for host {shown!r}.\nIf "
        "host-whitelist is set, add the name to it. Otherwise, add this page's origin "
        "to cors. HTTPS is exempt.",
    )._replace(cors=False)
