"""Request, result and error types shared by the web UI's API endpoints."""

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
    An error response from an endpoint of the web UI.

    :ivar code: a machine-readable error code, such as ``not-found``.
    :ivar details: additional fields for the JSON response.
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
    """Create the 400 error for an invalid query."""
    return QueryError(400, "bad-request", text)


def forbidden(
    viewer: Viewer, path: str, read: Sequence[str] | None = None
) -> QueryError:
    """
    Create the error for a path that the user may not read: 401 if anonymous, else 403.

    :param read: the key patterns that the viewer may read. Defaults to the v2 patterns.
    """
    if read is None:
        read = viewer.permissions.read
    if not viewer.user:
        text = f"Sign in to read {path}."
        return QueryError(401, "sign-in", text, user="", read=read)
    text = f"{viewer.user} does not have permission to read {path}."
    return QueryError(403, "forbidden", text, user=viewer.user, read=read)


def not_found_error(path: str, nearest: str) -> QueryError:
    """Create the 404 error for a missing path, naming its nearest existing ancestor."""
    return QueryError(404, "not-found", f"{path} does not exist.", nearest=nearest)


def clean_path(path: str) -> str:
    """Normalize a v2 path to have one leading slash and no trailing slash."""
    return f"/{path.strip('/')}"


def require_readable_v3_keys(viewer: Viewer) -> ReadableKeys:
    """
    Return a view of the v3 store with only the keys that a web UI user may read.

    :raises QueryError: the viewer may not read any v3 keys.
    """
    keys = viewer.readable_v3_keys
    if keys is None:
        raise forbidden(viewer, "v3", read=())
    return keys


@attrs.frozen
class Query:
    """
    A parsed and authenticated request to an endpoint of the web UI.

    :ivar root: the store that the request refers to.
    :ivar params: the URL parameters. Invalid UTF-8 bytes appear as lone surrogates.
    """

    root: Root
    params: Mapping[str, str]
    request: Request
    viewer: Viewer

    def string_param(self, name: str, default: str = "") -> str:
        """Return a URL parameter as a string."""
        return self.params.get(name, default)

    def bool_param(self, name: str) -> bool:
        """Return whether a URL parameter is ``true`` or ``1``."""
        return self.string_param(name) in {"true", "1"}

    def path_param(self, name: str) -> str:
        """
        Return a URL parameter as a normalized v2 path.

        :raises QueryError: the viewer may read neither the path nor anything below it.
        """
        path = clean_path(self.string_param(name))
        if not self.viewer.readable_tree.can_list(path):
            raise forbidden(self.viewer, path)
        return path

    def int_param(self, name: str, default: int, *, maximum: int | None = None) -> int:
        """
        Return a URL parameter as an integer, capped at ``maximum``.

        :raises QueryError: the parameter is not a non-negative integer.
        """
        text = self.string_param(name)
        if not text:
            return default
        if len(text) > _DIGITS_MAX or not (text.isascii() and text.isdecimal()):
            raise bad_request(f"{name} must be a non-negative integer.")
        return int(text) if maximum is None else min(int(text), maximum)


def encode_json(value: object) -> bytes:
    r"""Encode JSON. Invalid UTF-8 bytes appear as ``\udc80`` to ``\udcff``."""
    return json.dumps(value, separators=(",", ":")).encode("ascii")


def encode_sse_event(event: str, value: object, *, index: int | None = None) -> bytes:
    """
    Encode one server-sent event.

    :param event: the event type.
    :param index: the event ID: the store index after which a reconnecting client
        resumes.
    """
    id_line = b"" if index is None else b"id: %d\n" % index
    return b"%bevent: %b\ndata: %b\n\n" % (
        id_line,
        event.encode("ascii"),
        encode_json(value),
    )


@attrs.frozen
class EventStream:
    """
    An endpoint result that is streamed as server-sent events.

    :ivar begin: called with the response's ``BodySink`` in the reactor iteration that
        sends the headers. It returns the body's producer, which the HTTP layer stops
        later.
    """

    begin: Callable[[BodySink], BodyProducer]


@attrs.frozen
class Attachment:
    """
    An endpoint result that the browser downloads as a file instead of displaying.

    :ivar name: the suggested file name. A long name loses its start, so that it keeps
        its extension.
    """

    name: str
    body: Value

    @property
    def content_disposition(self) -> bytes:
        """The ``Content-Disposition`` header value, with the name percent-encoded."""
        name = self.name[-_FILE_NAME_MAX:]
        escaped = quote(name, safe="", errors="surrogateescape")
        return f"attachment; filename*=UTF-8''{escaped}".encode("ascii")


EndpointResult: TypeAlias = dict[str, object] | EventStream | Attachment
"""The result of an endpoint. A dict is sent as JSON."""

Endpoint: TypeAlias = Callable[[Query], EndpointResult | Awaitable[EndpointResult]]


# -- Directory listings ----------------------------------------------------------------

LIMIT_MAX: Final = 200


@attrs.frozen
class ListingQuery:
    """
    A request for one page of a directory listing.

    :ivar after: the last name on the previous page, or empty for the first page.
    :ivar match: a case-insensitive substring that names must contain.
    """

    directory: str
    after: str = ""
    match: str = ""
    limit: int = LIMIT_MAX


@attrs.frozen
class DirectoryPage:
    """
    One page of a directory listing.

    :ivar count: the total number of matching entries on all pages.
    :ivar index: the store's index when the listing started.
    """

    path: str
    count: int
    index: int
    more: bool
    children: list[dict[str, object]]
