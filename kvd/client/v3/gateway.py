"""
Calls of the v3 API through the members' JSON gateway.

What is above this module knows neither JSON nor HTTP: a transport over gRPC would take the
place of its class.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeAlias, TypeVar

import attrs
from twisted.internet.defer import DeferredLock

from kvd.client.errors import Attempt, BadResponse, NoResponse, RequestRejected
from kvd.client.failover import Failover
from kvd.client.v3.errors import is_for_streams_token, is_for_token, refusal_of
from kvd.client.v3.streams import Responses, Streams
from kvd.client.wire import JSON, Answer, Request

T = TypeVar("T")
Message: TypeAlias = Mapping[str, Any]
"""Fields by their names in etcd's ``rpc.proto``; each type of message has others."""
_NO_USERS = "authentication is not enabled"


class Tokens:
    """
    Gets a user's token, and a new one when a server refuses the present one.

    Servers forget tokens: after five minutes without a request, and at a restart. So they
    are not renewed by a timer, but when a request was refused; one request gets a new one
    for all that wait.

    :param authenticate: asks a member for a token.
    """

    def __init__(self, authenticate: Callable[[], Awaitable[str]]) -> None:
        self._authenticate = authenticate
        self._token: str | None = None
        self._lock = DeferredLock()

    async def get(self, refused: str | None = None) -> str:
        """
        Return the token; it is empty while the cluster has no authentication.

        :param refused: the one that was refused: another one is needed.
        :raises AuthenticationFailed:
        """
        async with self._lock:
            if self._token == refused:
                try:
                    self._token = await self._authenticate()
                except RequestRejected as problem:
                    if _NO_USERS not in problem.message:
                        raise
                    self._token = ""
            return self._token or ""


class Gateway:
    """
    Calls methods of the v3 API at whichever member answers, with the user's token.

    :param auth: a user's name and password.
    """

    def __init__(
        self, failover: Failover, streams: Streams, auth: tuple[str, str] | None
    ) -> None:
        self._failover = failover
        self._streams = streams
        self._auth = auth
        self._tokens = Tokens(self._authenticate)

    @property
    def is_closed(self) -> bool:
        """True if the client was closed."""
        return self._failover.closed

    @property
    def highest_revision(self) -> int:
        """The highest revision in any response so far."""
        return self._failover.highest_revision

    def _note_revision(self, found: Message) -> None:
        self._failover.note_revision(int(found.get("header", {}).get("revision", 0)))

    async def call(
        self,
        method: str,
        message: Message,
        read: Callable[[Message], T],
        **options: Any,  # noqa: ANN401 -- of several types
    ) -> T:
        """
        Call a method; return what ``read`` makes of its response.

        :param method: its path below ``/v3/``.
        :param options: attributes of :class:`Request`, such as ``idempotent``: the request goes
            on to the next endpoint when an answer is lost.
        :raises ClientError:
        """

        def take(found: Message) -> T:
            self._note_revision(found)
            return read(found)

        async def ask(request: Request) -> T:
            return _read(await self._failover.ask(request), take)

        return await self._authorized(_request(method, message, **options), ask)

    async def open(
        self,
        method: str,
        message: Message,
        received: Callable[[Message, Responses], None],
        confirmed: Callable[[float], None],
    ) -> None:
        """
        Open a stream at the endpoint that answered last; returns never, but fails when the
        stream ends.

        :param received: called with each response. A :class:`~kvd.client.ClientError` that
            it raises ends the stream.
        :param confirmed: called now and then with a time at which the member knew all that
            had happened.
        :raises NoResponse: the connection was lost, or the member is of no use.
        :raises ClientError:
        """
        has_begun = False

        def take(found: Message, responses: Responses) -> None:
            nonlocal has_begun
            self._note_revision(found)
            received(found, responses)
            has_begun = True

        async def ask(request: Request) -> None:
            endpoint = self._failover.endpoints.in_order[0]
            request = attrs.evolve(
                request,
                read_body=lambda response: self._streams.read(
                    endpoint, response, take, confirmed
                ),
            )
            try:
                answer = await self._failover.long_poll(request, endpoint)
            except RequestRejected as problem:
                if not has_begun or not is_for_token(problem):
                    raise
                # The request is as old as the stream, so it is not sent again: the caller must make
                # a new one for what follows.
                await self._tokens.get(refused=request.authorization)
                raise NoResponse([Attempt(endpoint, str(problem))]) from None
            raise refusal_of(answer)

        request = _request(method, message, long_poll=True, idempotent=True)
        await self._authorized(request, ask, is_for_streams_token)

    async def _authorized(
        self,
        request: Request,
        ask: Callable[[Request], Awaitable[T]],
        may_renew: Callable[[RequestRejected], bool] = is_for_token,
    ) -> T:
        """Send a request, and once more if it was refused for its token."""
        if self._auth is None:
            return await ask(request)
        token = await self._tokens.get()
        try:
            return await ask(attrs.evolve(request, authorization=token))
        except RequestRejected as problem:
            if not may_renew(problem):
                raise
        token = await self._tokens.get(refused=token)
        return await ask(attrs.evolve(request, authorization=token))

    async def _authenticate(self) -> str:
        name, password = self._auth or ("", "")
        message = {"name": name, "password": password}
        request = _request("auth/authenticate", message, idempotent=True)
        answer = await self._failover.ask(request)
        return _read(answer, lambda found: str(found["token"]))


def _request(method: str, message: Message, **options: Any) -> Request:  # noqa: ANN401 -- of several types
    body = json.dumps(
        message, default=lambda data: b64encode(data).decode(), separators=(",", ":")
    )
    return Request("POST", f"/v3/{method}", body.encode("ascii"), JSON, **options)


def _read(answer: Answer, read: Callable[[Message], T]) -> T:
    """Read a response; that of a streaming method is within another object."""
    if answer.status != 200:
        raise refusal_of(answer)
    try:
        found = json.loads(answer.body)
        return read(found.get("result", found))
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        raise BadResponse(
            answer.endpoint, "the response is not a valid v3 API response"
        ) from None
