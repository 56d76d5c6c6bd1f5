"""Endpoints of the page's API: what they are asked, and what they answer."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, TypeAlias
from urllib.parse import quote

import attrs

from kvd.errors import KvdError
from kvd.frontend.ui.changes import Root
from kvd.frontend.ui.readable_keys import ReadableKeys
from kvd.frontend.ui.viewer import Viewer
from kvd.net.http.exchange import BodyProducer, BodySink, Request
from kvd.store.v2.text import Value

_DIGITS_MAX: Final = 19
_FILE_NAME_MAX: Final = 100


class QueryError(KvdError):
    """
    Raised by an endpoint that has no answer but a reason.

    :ivar code: one of the contract's words, such as ``not-found``.
    :ivar details: more members of the answer.
    """

    def __init__(
        self,
        status: int,
        code: str,
        text: str,
        *,
        headers: bytes = b"",
        **details: object,
    ) -> None:
        super().__init__(text)
        self.status = status
        self.code = code
        self.headers = headers
        self.details = details


def bad_request(text: str) -> QueryError:
    """Make the error for a query that cannot be meant."""
    return QueryError(400, "bad-request", text)


def forbidden(
    viewer: Viewer, path: str, read: Sequence[str] | None = None
) -> QueryError:
    """
    Make the error for a path that a viewer may not read; a guest is asked to sign in.

    :param read: patterns of what the viewer may read; None: those of v2.
    """
    if read is None:
        read = viewer.permissions.read
    if not viewer.user:
        text = f"Sign in to read {path}."
        return QueryError(401, "sign-in", text, user="", read=read)
    text = f"{viewer.user} does not have permission to read {path}."
    return QueryError(403, "forbidden", text, user=viewer.user, read=read)


def not_found_error(path: str, nearest: str) -> QueryError:
    """Make the error for what is not there, with the nearest directory above that is."""
    return QueryError(404, "not-found", f"{path} does not exist.", nearest=nearest)


def clean_path(path: str) -> str:
    """Bring a path of v2 into the store's form."""
    return f"/{path.strip('/')}"


def require_v3_keys(viewer: Viewer) -> ReadableKeys:
    """
    Find the keys of v3 that a viewer may read.

    :raises QueryError: there are none.
    """
    keys = viewer.readable_v3_keys
    if keys is None:
        raise forbidden(viewer, "v3", read=())
    return keys


@attrs.frozen
class Query:
    """
    A request to an endpoint.

    :ivar root: the store that is asked for.
    :ivar params: parameters of the URL; bytes that are no UTF-8 are surrogates.
    """

    root: Root
    params: Mapping[str, str]
    request: Request
    viewer: Viewer

    def text(self, name: str, default: str = "") -> str:
        """Read a parameter."""
        return self.params.get(name, default)

    def flag(self, name: str) -> bool:
        """Read a parameter that is ``true`` or not."""
        return self.text(name) in {"true", "1"}

    def path(self, name: str) -> str:
        """
        Read a path of v2.

        :raises QueryError: the viewer may neither read it nor anything below it.
        """
        path = clean_path(self.text(name))
        if not self.viewer.readable_tree.can_see(path):
            raise forbidden(self.viewer, path)
        return path

    def number(self, name: str, default: int, *, maximum: int | None = None) -> int:
        """
        Read a whole number; one above the maximum means the maximum.

        :raises QueryError: it is no number, or negative.
        """
        text = self.text(name)
        if not text:
            return default
        if len(text) > _DIGITS_MAX or not (text.isascii() and text.isdecimal()):
            raise bad_request(f"{name} must be a non-negative integer.")
        return int(text) if maximum is None else min(int(text), maximum)


def encode_json(value: object) -> bytes:
    r"""Encode a value as JSON; bytes that are no UTF-8 are ``\udc80`` to ``\udcff``."""
    return json.dumps(value, separators=(",", ":")).encode("ascii")


def encode_sse_event(event: str, value: object, *, index: int | None = None) -> bytes:
    """
    Encode one message.

    :param event: its type.
    :param index: the place in the store's history behind which a client goes on.
    """
    place = b"" if index is None else b"id: %d\n" % index
    return b"%bevent: %b\ndata: %b\n\n" % (
        place,
        event.encode("ascii"),
        encode_json(value),
    )


@attrs.frozen
class EventStream:
    """
    An answer in ``text/event-stream``, made of :func:`encode_sse_event`.

    :ivar begin: gets the open end of the answer, in the turn in which the head is sent,
        and returns the stream, which others stop.
    """

    begin: Callable[[BodySink], BodyProducer]


@attrs.frozen
class Attachment:
    """
    An answer that a browser saves as a file, and never shows.

    :ivar name: proposed for the file; of a long one the end, which has its kind.
    """

    name: str
    body: Value

    @property
    def disposition(self) -> bytes:
        """The value of ``Content-Disposition``; any name is percent-encoded in it."""
        name = self.name[-_FILE_NAME_MAX:]
        escaped = quote(name, safe="", errors="surrogateescape")
        return f"attachment; filename*=UTF-8''{escaped}".encode("ascii")


EndpointResult: TypeAlias = dict[str, object] | EventStream | Attachment
"""An answer; a dict is told as JSON."""

Endpoint: TypeAlias = Callable[[Query], EndpointResult | Awaitable[EndpointResult]]


# -- pages of a directory -----------------------------------------------------------------

LIMIT_MAX: Final = 200


@attrs.frozen
class ListingQuery:
    """
    A page of a directory.

    :ivar after: the last name of the page before; empty: this is the first.
    :ivar match: a part that names have, whatever its case.
    """

    directory: str
    after: str = ""
    match: str = ""
    limit: int = LIMIT_MAX


@attrs.frozen
class Listing:
    """
    The answer.

    :ivar count: number of all entries that match, on whatever page.
    :ivar index: index of the store when the listing was begun.
    """

    path: str
    count: int
    index: int
    more: bool
    children: list[dict[str, object]]
