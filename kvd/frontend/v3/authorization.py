"""
Finds the user of each call, and checks what it may do, while the v3 API has users
(``docs/design/v3-auth.rst``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol, TypeAlias

from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import (
    AnswerCall,
    Caller,
    Encoded,
    OpenCall,
    Reply,
    RequestStream,
    ResponseOutlet,
    Rpcs,
    chainable,
    gated,
    lists_alarms,
)
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.failures import refuse
from kvd.replica.node.node import Node
from kvd.store.mvcc import refusals
from kvd.store.mvcc.accounts import Principal
from kvd.store.mvcc.messages import Message, Method, WatchRequest
from kvd.store.mvcc.refusals import Refusal, Refused

Authorize: TypeAlias = Callable[[Caller, Message], None]
"""Checks what a client may do, by the state of this moment; see :meth:`Authorization.check`."""

_FREE: Final = frozenset(("no-user", "own-check"))
_ALWAYS: Final = (1 << 63) - 1  # the auth revision of a proof that never gets old


class Tokens(Protocol):
    """The tokens that prove a user's name: simple ones, or signed ones."""

    async def issue(self, principal: Principal) -> str:
        """
        Make a token for a user whose password was right.

        :raises Refused: the user has changed since, or no token can be made here.
        """

    def find(self, token: str) -> Principal | None:
        """The user who has a token; None: it is none, or not any more."""


class Authorization:
    """
    Stands before the methods of all services.

    A member may be behind, and not know yet of a user, a token or a role. So it refuses a call
    only after it has caught up with what was committed when the call came.
    """

    def __init__(self, context: ServiceContext, tokens: Tokens) -> None:
        self._member: Final = context.member
        self._store: Final = context.store
        self._tokens: Final = tokens

    def protect(self, rpcs: Rpcs) -> Rpcs:
        """Check the user of each call, unless the method needs none or checks it itself."""
        return gated(rpcs, answer=self._answer_call, open_=self._open_call, free=_FREE)

    def answer(self, caller: Caller, request: Message, answer: AnswerCall) -> Reply:
        """
        Answer a call if its caller may do what it asks for.

        :raises Refused: in the Deferred: it may not, also by the newest state.
        """
        if not self._store.accounts.enabled:
            return answer(caller, request)
        known = self.with_principal(caller)
        if self.refusal_of(known, request) is None:
            return answer(known, request)
        later = self._answer_later(caller, request, answer)
        return Deferred.fromCoroutine(later).addErrback(refuse)

    async def _answer_later(
        self, caller: Caller, request: Message, answer: AnswerCall
    ) -> Encoded:
        await self._member.read_index()
        known = self.with_principal(caller)
        self.check(known, request)
        response = chainable(answer(known, request))
        return await response if isinstance(response, Deferred) else response

    def check(self, caller: Caller, request: Message) -> None:
        """:raises Refused: the caller may not do this, by the state of this moment."""
        refusal = self.refusal_of(caller, request)
        if refusal is not None:
            raise Refused(refusal)

    def refusal_of(self, caller: Caller, request: Message) -> Refusal | None:
        """Find what forbids a request, if anything does."""
        if not self._store.accounts.enabled:
            return None
        principal = self._find_principal(caller)
        if isinstance(principal, Refusal):
            return principal
        if lists_alarms(request):
            return None
        return self._store.refusal_of(principal, request)

    def is_anonymous(self, caller: Caller) -> bool:
        """True if authentication is enabled and the caller has no valid credentials."""
        return self._store.accounts.enabled and isinstance(
            self._find_principal(caller), Refusal
        )

    def end_of(self, caller: Caller, request: Message) -> Refusal | None:
        """
        Find what ends something that was begun with a request, because rights have changed.

        A new password of its user does not.
        """
        accounts = self._store.accounts
        if not accounts.enabled:
            return None
        principal = self._find_principal(caller)
        if isinstance(principal, Refusal):
            return principal
        caller.principal = principal
        if accounts.is_replaced(principal):
            return refusals.AUTH_OLD_REVISION
        now = Principal(principal.user, accounts.revision)
        return self._store.refusal_of(now, request)

    def _find_principal(self, caller: Caller) -> Principal | Refusal:
        """Find the user of a call: by its token, or else by its certificate."""
        if caller.principal is not None:
            return caller.principal
        metadata = caller.metadata
        token = metadata.get("token") or metadata.get("authorization")
        if token:
            text = token.decode("latin-1")
            scheme, _, rest = text.partition(" ")
            if scheme.lower() == "bearer":
                text = rest
            return self._tokens.find(text) or refusals.INVALID_AUTH_TOKEN
        name = next(iter(caller.client.names), None)
        return refusals.USER_EMPTY if name is None else Principal(name, _ALWAYS)

    def with_principal(self, caller: Caller) -> Caller:
        """Copy a caller for one call, in which it stays the user that it is now."""
        known = Caller(caller.client, caller.metadata)
        if self._store.accounts.enabled:
            principal = self._find_principal(caller)
            known.principal = principal if isinstance(principal, Principal) else None
        known.notes = caller.notes
        if known.notes is not None and known.principal is not None:
            known.notes.user = known.principal.user
        return known

    # -- methods ----------------------------------------------------------------------------

    def _answer_call(
        self, method: Method, answer: AnswerCall, caller: Caller, request: Message
    ) -> Reply:
        if "of-others" in method.traits:
            return answer(self.with_principal(caller), request)
        return self.answer(caller, request, answer)

    def _open_call(
        self, method: Method, open_: OpenCall, caller: Caller, outlet: ResponseOutlet
    ) -> RequestStream:
        known = self.with_principal(caller)
        stream = open_(known, outlet)
        if "of-others" in method.traits:
            return stream
        return _UserStream(self, self._member, known, outlet, stream)


class _UserStream:
    """
    A stream with the user who has opened it; see ``RequestStream``.

    The user is found once: a token may end before the stream does.
    """

    def __init__(
        self,
        authorization: Authorization,
        member: Node,
        caller: Caller,
        outlet: ResponseOutlet,
        stream: RequestStream,
    ) -> None:
        self._authorization = authorization
        self._member = member
        self._caller = caller
        self._outlet = outlet
        self._stream = stream
        self._has_ended = False

    def received(self, request: Message) -> Deferred[None] | None:
        if self._authorization.refusal_of(self._caller, request) is None:
            return self._stream.received(request)
        # Check again after catching up; if that fails, what the member knows by then counts.
        caught_up = self._member.read_index()
        return caught_up.addBoth(lambda _: self._received_later(request))

    def _received_later(self, request: Message) -> Deferred[None] | None:
        if self._has_ended:
            return None
        if self._caller.principal is None:
            known = self._authorization.with_principal(self._caller)
            self._caller.principal = known.principal
        refusal = self._authorization.refusal_of(self._caller, request)
        notes = self._caller.notes
        if refusal is not None and notes is not None:
            notes.refused(request, refusal)
        # A watcher is refused by itself, and the others of its stream live on.
        if refusal is None or isinstance(request, WatchRequest):
            return self._stream.received(request)
        self.stop()
        self._outlet.end(refusal)
        return None

    def half_closed(self) -> None:
        self._stream.half_closed()

    def resume(self) -> None:
        self._stream.resume()

    def stop(self) -> None:
        self._has_ended = True
        self._stream.stop()
