"""
Client for the v2 keys under a discovery token, which any etcd can serve.

::

    TOKEN/_config/size   the number N of initial members
    TOKEN/<id>           name=url1,name=url2

The first N registrations, in order of creation, are the initial members.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Final, Protocol
from urllib.parse import quote, urlsplit

import attrs
from twisted.internet.defer import Deferred

from kvd.base.gocompat.strings import printable
from kvd.errors import ErrorCode
from kvd.net.client_core import Verdict, classify_response
from kvd.server.discovery.failures import (
    AlreadyRegistered,
    DiscoveryFailed,
    TimedOut,
    Unreachable,
)

REQUEST_SECONDS: Final = 5.0
"""Timeout for a request to the discovery service, as in etcd."""

WATCH_SECONDS: Final = 60.0
"""How long to watch for new member registrations before listing them again."""

SIZE_MAX: Final = 100
"""Maximum cluster size for a discovery token."""

_DIGITS: Final = re.compile(r"[0-9]{1,19}", re.ASCII)
_LOGGED_CHARS_MAX: Final = 200


@attrs.frozen
class DiscoveryRegistration:
    """One member's registration with the discovery service."""

    member_id: str
    value: str
    created_index: int


@attrs.frozen
class RegistrySnapshot:
    """
    All registrations under a discovery token, in order of creation.

    :ivar index: the etcd index of the discovery service when they were read.
    """

    index: int
    entries: tuple[DiscoveryRegistration, ...]


@attrs.frozen
class DiscoveryResponse:
    """
    An HTTP response from the discovery service.

    :ivar index: the ``X-Etcd-Index`` header, or 0 if it is missing.
    :ivar retry_after: the ``Retry-After`` header, if there is one.
    """

    status: int
    index: int
    body: bytes
    retry_after: str = ""


class RequestSender(Protocol):
    """Sends an HTTP request to the discovery service."""

    def __call__(
        self, method: str, url: str, *, form: str = "", seconds: float
    ) -> Deferred[DiscoveryResponse]:
        """
        Send a request, and return the response regardless of its status.

        Canceling aborts the request immediately.

        :raises TimedOut: there was no response within ``seconds``.
        :raises Unreachable: the connection failed or was lost.
        :raises DiscoveryFailed: the response is too large, or is an invalid redirect.
        """


class RegistryV2:
    """
    Reads and writes the keys under one discovery token.

    Methods raise :class:`~kvd.server.discovery.failures.Unreachable` for temporary
    failures and :class:`~kvd.server.discovery.failures.DiscoveryFailed` for permanent
    ones. Messages match etcd's where possible.

    :param url: the discovery URL. Its path is the v2 directory that holds the keys.
    """

    def __init__(self, *, url: str, fetch: RequestSender) -> None:
        parts = urlsplit(url)
        path = "/".join(filter(None, parts.path.split("/")))
        self._token_url = f"{parts.scheme}://{parts.netloc}/{quote(path, safe='/%')}"
        self._fetch = fetch

    async def cluster_size(self) -> int:
        """Return the number of initial members that the token expects."""
        response = await self._request("GET", "/_config/size")
        if response.status != 200:
            raise _error_from_response(response, "discovery: size key not found")
        return parse_size(_string_field(_response_node(response), "value"))

    async def read_registrations(self) -> RegistrySnapshot:
        """Return all members' registrations under the discovery token."""
        response = await self._request("GET", "")
        if response.status != 200:
            raise _error_from_response(response, "discovery: token not found")
        nodes = _response_node(response).get("nodes", [])
        if not isinstance(nodes, list):
            raise bad_endpoint_error(response)
        entries = [
            DiscoveryRegistration(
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
        Register a member, and return the etcd index of the registration.

        :raises AlreadyRegistered: the member ID is already registered.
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

    async def wait_for_change(self, since: int) -> None:
        """
        Wait for a change under the token at or after the etcd index ``since``.

        This may also return without a change, so the caller must read the keys again.
        """
        path = f"?wait=true&recursive=true&waitIndex={since}"
        with suppress(TimedOut):
            await self._request("GET", path, seconds=WATCH_SECONDS)

    async def _request(
        self, method: str, path: str, form: str = "", seconds: float = REQUEST_SECONDS
    ) -> DiscoveryResponse:
        response = await self._fetch(
            method, f"{self._token_url}{path}", form=form, seconds=seconds
        )
        check_available(response)
        return response


def parse_size(text: str) -> int:
    """
    Parse the expected number of initial members from the token's size key.

    :raises DiscoveryFailed: the value is not a valid size.
    """
    size = int(text) if _DIGITS.fullmatch(text) else 0
    if not 1 <= size <= SIZE_MAX:
        raise DiscoveryFailed(
            f"discovery: size key is bad: expected a whole number from 1 to "
            f'{SIZE_MAX}, got "{_sanitize_for_log(text)}"'
        )
    return size


def check_available(response: DiscoveryResponse) -> None:
    """Raise ``Unreachable`` if the service's response reports a temporary failure."""
    verdict = classify_response(response.status, response.body, response.retry_after)
    if verdict is not Verdict.FINAL:
        words = _sanitize_for_log(_error_text(response))
        raise Unreachable(f"the server returned HTTP status {response.status}: {words}")


def _error_from_response(
    response: DiscoveryResponse, not_found: str
) -> DiscoveryFailed:
    """Return the error to raise for an unexpected response."""
    if _error_code(response) == ErrorCode.KEY_NOT_FOUND:
        return DiscoveryFailed(not_found)
    if _error_code(response):
        return DiscoveryFailed(f"discovery: {_sanitize_for_log(_error_text(response))}")
    return bad_endpoint_error(response)


def bad_endpoint_error(response: DiscoveryResponse) -> DiscoveryFailed:
    """Return the error for a response that is not from a discovery service."""
    return DiscoveryFailed(
        f"discovery: bad discovery endpoint: HTTP status {response.status}, "
        f'"{_sanitize_for_log(_error_text(response))}"'
    )


def _parse_json(response: DiscoveryResponse) -> dict[str, object]:
    try:
        document = json.loads(response.body)
    except (ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) else {}


def _response_node(response: DiscoveryResponse) -> dict[str, object]:
    node = _parse_json(response).get("node")
    if not isinstance(node, dict):
        raise bad_endpoint_error(response)
    return node


def _string_field(node: dict[str, object], name: str) -> str:
    value = node.get(name)
    return value if isinstance(value, str) else ""


def _int_field(node: dict[str, object], name: str) -> int:
    value = node.get(name)
    return value if isinstance(value, int) else 0


def _error_code(response: DiscoveryResponse) -> int:
    return _int_field(_parse_json(response), "errorCode")


def _error_text(response: DiscoveryResponse) -> str:
    """
    Format an error response as etcd's clients do, or return the start of its body.
    """
    document = _parse_json(response)
    code, message = _error_code(response), _string_field(document, "message")
    if code and message:
        cause, index = _string_field(document, "cause"), _int_field(document, "index")
        return f"{code}: {message} ({cause}) [{index}]"
    return message or response.body[: _LOGGED_CHARS_MAX + 1].decode("utf-8", "replace")


def _sanitize_for_log(text: str) -> str:
    """Truncate text and escape its control characters for a log message."""
    cut = text if len(text) <= _LOGGED_CHARS_MAX else f"{text[:_LOGGED_CHARS_MAX]}..."
    return printable(cut.strip())
