"""Serves the web UI's static files, with gzip compression and ETags."""

import zlib
from collections.abc import Iterator, Mapping
from functools import cache, cached_property
from hashlib import sha256
from pathlib import Path
from typing import Final

from kvd.net.http import common_responses
from kvd.net.http.exchange import Request, Response
from kvd.net.http.headers import HeaderBlock

COMMON_HEADERS: Final = (
    b"X-Content-Type-Options: nosniff\r\n"
    b"Referrer-Policy: no-referrer\r\n"
    b"Cross-Origin-Opener-Policy: same-origin\r\n"
    b"Cross-Origin-Resource-Policy: same-origin\r\n"
)
POLICY: Final = (
    b"Content-Security-Policy: default-src 'none'; script-src 'self'; "
    b"style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; "
    b"form-action 'none'; frame-ancestors 'none'; "
    b"require-trusted-types-for 'script'; trusted-types 'none'\r\n" + COMMON_HEADERS
)
"""
The Content Security Policy, which allows only the UI's own scripts and styles.

It also stops text from being parsed as HTML, so that a user who can write a key cannot
run code in a viewer's browser.
"""

PREFIX: Final = "/ui/"
NO_STORE: Final = b"Cache-Control: no-store\r\n"

STATIC_DIRECTORY: Final = Path(__file__).parent / "page"
_TYPES: Final = {
    ".css": b"text/css; charset=utf-8",
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".json": b"application/json",
    ".svg": b"image/svg+xml",
}
_OTHERS: Final = b"text/plain; charset=utf-8"
_GZIP: Final = 16 + zlib.MAX_WBITS


class StaticFile:
    """One static file of the web UI, held in memory."""

    def __init__(self, path: Path) -> None:
        self._type = _TYPES.get(path.suffix, _OTHERS)
        self._body = path.read_bytes()
        self._tag = sha256(self._body).hexdigest()[:20].encode("ascii")

    @cached_property
    def _gzipped_body(self) -> bytes:
        """The gzipped body, computed lazily because most members never serve the UI."""
        packer = zlib.compressobj(9, wbits=_GZIP)
        return packer.compress(self._body) + packer.flush()

    def respond(self, request: Request) -> Response:
        """Respond to GET or HEAD, with 304 if the browser's cached copy is current."""
        packed = b"gzip" in request.headers.get(b"accept-encoding")
        headers = b'%bCache-Control: no-cache\r\nETag: "%b%b"\r\n' % (
            POLICY,
            self._tag,
            b"-gzip" if packed else b"",
        )
        headers += b"Vary: Accept-Encoding\r\n"
        if self._tag in request.headers.get(b"if-none-match"):
            return Response(304, headers, b"", framed=False, cors=False)
        headers += b"Content-Type: %b\r\n" % self._type
        if not packed:
            return Response(200, headers, self._body, cors=False)
        headers += b"Content-Encoding: gzip\r\n"
        return Response(200, headers, self._gzipped_body, cors=False)


def _list_files(directory: Path) -> Iterator[Path]:
    # rglob() would hide errors. A brief lack of file descriptors would then leave the
    # web UI without files until the next restart.
    for path in directory.iterdir():
        yield from _list_files(path) if path.is_dir() else [path]


@cache
def load_static_files() -> Mapping[str, StaticFile]:
    """
    Return the files by URL path relative to ``/ui/``. Only the first call reads them.

    A member calls this as it starts, so that the files always match the running code.
    """
    return {
        path.relative_to(STATIC_DIRECTORY).as_posix(): StaticFile(path)
        for path in _list_files(STATIC_DIRECTORY)
        if path.is_file()
    }


class StaticFiles:
    """Serves the static files of the web UI below ``/ui/``."""

    def __init__(self) -> None:
        self._files = load_static_files()

    def respond(self, request: Request) -> Response:
        """Respond with the requested file, or with 404 or 405."""
        if request.method not in _METHODS:
            return _NOT_ALLOWED
        file = self._files.get(request.path.removeprefix(PREFIX) or "index.html")
        return _NOT_FOUND if file is None else file.respond(request)


def should_redirect_to_ui(method: str, path: str, fields: HeaderBlock) -> bool:
    """Return true for a request that should be redirected to the web UI."""
    is_browser = fields.get(b"accept").startswith(b"text/html")
    return method in _METHODS and (path == "/ui" or (path == "/" and is_browser))


def redirect_to_ui(prefix: bytes) -> Response:
    """Redirect a browser to the web UI, respecting any reverse proxy's path prefix."""
    location = prefix + b"/ui/" if prefix else b"ui/"
    headers = b"Location: %b\r\nVary: Accept\r\n" % location
    return Response(302, COMMON_HEADERS + NO_STORE + headers, b"", cors=False)


def _with_security_headers(response: Response) -> Response:
    """Add the web UI's security headers to an error response."""
    return response._replace(headers=POLICY + response.headers, cors=False)


_METHODS: Final = ("GET", "HEAD")
_NOT_ALLOWED: Final = _with_security_headers(
    common_responses.method_not_allowed(("GET",))
)
_NOT_FOUND: Final = _with_security_headers(common_responses.NOT_FOUND)
