"""
Registry of a discovery token: ordinary v2 keys, which any etcd may serve.

::

    TOKEN/_config/size   how many members found the cluster
    TOKEN/<id>           name=url1,name=url2      the first of them, in order of creation
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Final, Protocol
from urllib.parse import quote, urlsplit

import attrs
from twisted.internet.defer import Deferred

from kvd.errors import ErrorCode
from kvd.server.discovery.failures import (
    AlreadyRegistered,
    DiscoveryFailed,
    TimedOut,
    Unreachable,
)

REQUEST_SECONDS: Final = 5.0
"""Time limit for a request to the discovery service, as in etcd."""

WATCH_SECONDS: Final = 60.0
"""Longest silence of a watch; then the keys are read again."""

SIZE_MAX: Final = 100
"""Members that one token may be for."""

_DIGITS: Final = re.compile(r"[0-9]{1,19}", re.ASCII)
_LOGGED_CHARS_MAX: Final = 200


@attrs.frozen
class Registration:
    """The entry of one registered member."""

    member_id: str
    value: str
    created_index: int


@attrs.frozen
class RegistrySnapshot:
    """
    All registered members, in the order in which they came.

    :ivar index: the service's index at that moment.
    """

    index: int
    entries: tuple[Registration, ...]


@attrs.frozen
class FetchResponse:
    """
    The response of the service.

    :ivar index: ``X-Etcd-Index``, 0 when there is none.
    """

    status: int
    index: int
    body: bytes


class Fetch(Protocol):
    """Sends a request to the service."""

    def __call__(
        self, method: str, url: str, *, form: str = "", seconds: float
    ) -> Deferred[FetchResponse]:
        """
        Send a request; returns any response whatever its status. Cancelling gives up at
        once.

        :raises Late: not within so many seconds.
        :raises Unreachable: no connection, or it was lost.
        :raises DiscoveryFailed: an answer that is too long, or leads nowhere.
        """


class Registry:
    """
    Reads and writes the keys of one token.

    Every request raises :class:`~kvd.server.discovery.failures.Unreachable` when it may
    go better later, and :class:`~kvd.server.discovery.failures.DiscoveryFailed` when
    not, in etcd's words where it has them.

    :param url: the discovery URL; its path is the folder of the keys.
    """

    def __init__(self, *, url: str, fetch: Fetch) -> None:
        parts = urlsplit(url)
        path = "/".join(filter(None, parts.path.split("/")))
        self._token_url = f"{parts.scheme}://{parts.netloc}/{quote(path, safe='/%')}"
        self._fetch = fetch

    async def size(self) -> int:
        """Number of members that the cluster will have."""
        response = await self._request("GET", "/_config/size")
        if response.status != 200:
            raise _error_from_response(response, "discovery: size key not found")
        text = _string_field(_response_node(response), "value")
        size = int(text) if _DIGITS.fullmatch(text) else 0
        if not 1 <= size <= SIZE_MAX:
            raise DiscoveryFailed(
                f"discovery: size key is bad: expected a whole number from 1 to "
                f'{SIZE_MAX}, got "{_sanitize_for_log(text)}"'
            )
        return size

    async def entries(self) -> RegistrySnapshot:
        """Read all entries."""
        response = await self._request("GET", "")
        if response.status != 200:
            raise _error_from_response(response, "discovery: token not found")
        nodes = _response_node(response).get("nodes", [])
        if not isinstance(nodes, list):
            raise _bad_endpoint_error(response)
        entries = [
            Registration(
                _string_field(node, "key").rpartition("/")[2],
                _string_field(node, "value"),
                _int_field(node, "createdIndex"),
            )
            for node in nodes
            if isinstance(node, dict) and not node.get("dir")
        ]
        entries = [entry for entry in entries if entry.member_id != "_config"]
        entries.sort(key=lambda entry: entry.created_index)
        return RegistrySnapshot(response.index, tuple(entries))

    async def register(self, member_id: str, value: str) -> int:
        """
        Register a member; returns the index at which that happened.

        :raises AlreadyRegistered: there is such an entry.
        """
        form = f"value={quote(value, safe='')}"
        response = await self._request(
            "PUT", f"/{member_id}?prevExist=false", form=form
        )
        if response.status not in {200, 201}:
            if _error_code(response) == ErrorCode.KEY_EXISTS:
                raise AlreadyRegistered
            raise _error_from_response(response, "discovery: token not found")
        return _int_field(_response_node(response), "createdIndex")

    async def wait(self, since: int) -> None:
        """
        Wait until something below the token has changed at or after this index, or
        might have; the caller reads the entries again.
        """
        path = f"?wait=true&recursive=true&waitIndex={since}"
        with suppress(TimedOut):
            await self._request("GET", path, seconds=WATCH_SECONDS)

    async def _request(
        self, method: str, path: str, form: str = "", seconds: float = REQUEST_SECONDS
    ) -> FetchResponse:
        response = await self._fetch(
            method, f"{self._token_url}{path}", form=form, seconds=seconds
        )
        if response.status >= 500:
            words = _sanitize_for_log(_error_text(response))
            raise Unreachable(
                f"the server returned HTTP status {response.status}: {words}"
            )
        return response


def _error_from_response(response: FetchResponse, not_found: str) -> DiscoveryFailed:
    """Make the error for an unexpected response."""
    if _error_code(response) == ErrorCode.KEY_NOT_FOUND:
        return DiscoveryFailed(not_found)
    if _error_code(response):
        return DiscoveryFailed(f"discovery: {_sanitize_for_log(_error_text(response))}")
    return _bad_endpoint_error(response)


def _bad_endpoint_error(response: FetchResponse) -> DiscoveryFailed:
    return DiscoveryFailed(
        f"discovery: bad discovery endpoint: HTTP status {response.status}, "
        f'"{_sanitize_for_log(_error_text(response))}"'
    )


def _parse_json(response: FetchResponse) -> dict[str, object]:
    try:
        document = json.loads(response.body)
    except (ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) else {}


def _response_node(response: FetchResponse) -> dict[str, object]:
    node = _parse_json(response).get("node")
    if not isinstance(node, dict):
        raise _bad_endpoint_error(response)
    return node


def _string_field(node: dict[str, object], name: str) -> str:
    value = node.get(name)
    return value if isinstance(value, str) else ""


def _int_field(node: dict[str, object], name: str) -> int:
    value = node.get(name)
    return value if isinstance(value, int) else 0


def _error_code(response: FetchResponse) -> int:
    return _int_field(_parse_json(response), "errorCode")


def _error_text(response: FetchResponse) -> str:
    """Error text as etcd's clients print it, or the beginning of whatever came."""
    document = _parse_json(response)
    code, message = (
        _int_field(document, "errorCode"),
        _string_field(document, "message"),
    )
    if code and message:
        cause, index = _string_field(document, "cause"), _int_field(document, "index")
        return f"{code}: {message} ({cause}) [{index}]"
    return message or response.body[: _LOGGED_CHARS_MAX + 1].decode("utf-8", "replace")


def _sanitize_for_log(text: str) -> str:
    """Shorten a text for a log line, without control characters."""
    cut = text if len(text) <= _LOGGED_CHARS_MAX else f"{text[:_LOGGED_CHARS_MAX]}..."
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in cut.strip())
