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
_SHOWN_MAX: Final = 200


@attrs.frozen
class Entry:
    """The entry of one registered member."""

    member_id: str
    value: str
    created_index: int


@attrs.frozen
class Entries:
    """
    All registered members, in the order in which they came.

    :ivar index: the service's index at that moment.
    """

    index: int
    entries: tuple[Entry, ...]


@attrs.frozen
class Fetched:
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
    ) -> Deferred[Fetched]:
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
        self._folder = f"{parts.scheme}://{parts.netloc}/{quote(path, safe='/%')}"
        self._fetch = fetch

    async def size(self) -> int:
        """Number of members that the cluster will have."""
        answer = await self._ask("GET", "/_config/size")
        if answer.status != 200:
            raise _refusal(answer, "discovery: size key not found")
        text = _text(_node(answer), "value")
        size = int(text) if _DIGITS.fullmatch(text) else 0
        if not 1 <= size <= SIZE_MAX:
            raise DiscoveryFailed(
                f"discovery: size key is bad: expected a whole number from 1 to "
                f'{SIZE_MAX}, got "{_shown(text)}"'
            )
        return size

    async def entries(self) -> Entries:
        """Read all entries."""
        answer = await self._ask("GET", "")
        if answer.status != 200:
            raise _refusal(answer, "discovery: token not found")
        nodes = _node(answer).get("nodes", [])
        if not isinstance(nodes, list):
            raise _bad_endpoint(answer)
        entries = [
            Entry(
                _text(node, "key").rpartition("/")[2],
                _text(node, "value"),
                _number(node, "createdIndex"),
            )
            for node in nodes
            if isinstance(node, dict) and not node.get("dir")
        ]
        entries = [each for each in entries if each.member_id != "_config"]
        entries.sort(key=lambda entry: entry.created_index)
        return Entries(answer.index, tuple(entries))

    async def register(self, member_id: str, value: str) -> int:
        """
        Register a member; returns the index at which that happened.

        :raises AlreadyRegistered: there is such an entry.
        """
        form = f"value={quote(value, safe='')}"
        answer = await self._ask("PUT", f"/{member_id}?prevExist=false", form=form)
        if answer.status not in {200, 201}:
            if _error_code(answer) == ErrorCode.KEY_EXISTS:
                raise AlreadyRegistered
            raise _refusal(answer, "discovery: token not found")
        return _number(_node(answer), "createdIndex")

    async def wait(self, since: int) -> None:
        """
        Wait until something below the token has changed at or after this index, or
        might have; the caller reads the entries again.
        """
        path = f"?wait=true&recursive=true&waitIndex={since}"
        with suppress(TimedOut):
            await self._ask("GET", path, seconds=WATCH_SECONDS)

    async def _ask(
        self, method: str, path: str, form: str = "", seconds: float = REQUEST_SECONDS
    ) -> Fetched:
        answer = await self._fetch(
            method, f"{self._folder}{path}", form=form, seconds=seconds
        )
        if answer.status >= 500:
            words = _shown(_words(answer))
            raise Unreachable(
                f"the server returned HTTP status {answer.status}: {words}"
            )
        return answer


def _refusal(answer: Fetched, not_found: str) -> DiscoveryFailed:
    """Make the error for an unexpected response."""
    if _error_code(answer) == ErrorCode.KEY_NOT_FOUND:
        return DiscoveryFailed(not_found)
    if _error_code(answer):
        return DiscoveryFailed(f"discovery: {_shown(_words(answer))}")
    return _bad_endpoint(answer)


def _bad_endpoint(answer: Fetched) -> DiscoveryFailed:
    return DiscoveryFailed(
        f"discovery: bad discovery endpoint: HTTP status {answer.status}, "
        f'"{_shown(_words(answer))}"'
    )


def _document(answer: Fetched) -> dict[str, object]:
    try:
        document = json.loads(answer.body)
    except (ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) else {}


def _node(answer: Fetched) -> dict[str, object]:
    node = _document(answer).get("node")
    if not isinstance(node, dict):
        raise _bad_endpoint(answer)
    return node


def _text(node: dict[str, object], name: str) -> str:
    value = node.get(name)
    return value if isinstance(value, str) else ""


def _number(node: dict[str, object], name: str) -> int:
    value = node.get(name)
    return value if isinstance(value, int) else 0


def _error_code(answer: Fetched) -> int:
    return _number(_document(answer), "errorCode")


def _words(answer: Fetched) -> str:
    """Error text as etcd's clients print it, or the beginning of whatever came."""
    document = _document(answer)
    code, message = _number(document, "errorCode"), _text(document, "message")
    if code and message:
        cause, index = _text(document, "cause"), _number(document, "index")
        return f"{code}: {message} ({cause}) [{index}]"
    return message or answer.body[: _SHOWN_MAX + 1].decode("utf-8", "replace")


def _shown(text: str) -> str:
    """Shorten a text for a log line, without control characters."""
    cut = text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}..."
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in cut.strip())
