"""
Finds the user of each call, and checks what it may do, while the v3 API has users
(``docs/design/v3-auth.rst``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol, TypeAlias

from twisted.internet.defer import Deferred

from kvd.frontend.v3.calls import (
    Caller,
    Encoded,
    RequestStream,
    ResponseOutlet,
    Rpcs,
    StreamHandler,
    UnaryHandler,
    UnaryResult,
    chainable,
    intercept,
    lists_alarms,
)
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.failures import raise_as_rpc_error
from kvd.replica.node.node import Node
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.accounts import Principal
from kvd.store.mvcc.messages import Message, Method, WatchRequest
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected

Authorize: TypeAlias = Callable[[Caller, Message], None]
"""Checks what a client may do, by the state of this moment; see :meth:`Authorization.check`."""

_EXEMPT_TRAITS: Final = frozenset(("no-user", "own-check"))
_NEVER_STALE_REVISION: Final = (
    1 << 63
) - 1  # the auth revision of a proof that never gets old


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
        return intercept(
            rpcs,
            unary=self._intercept_unary,
            open_=self._intercept_stream,
            exempt_traits=_EXEMPT_TRAITS,
        )

    def call_if_permitted(
        self, caller: Caller, request: Message, handler: UnaryHandler
    ) -> UnaryResult:
        """
        Answer a call if its caller may do what it asks for.

        :raises Refused: in the Deferred: it may not, also by the newest state.
        """
        if not self._store.accounts.enabled:
            return handler(caller, request)
        identified = self.with_principal(caller)
        if self.denial_for(identified, request) is None:
            return handler(identified, request)
        later = self._recheck_and_call(caller, request, handler)
        return Deferred.fromCoroutine(later).addErrback(raise_as_rpc_error)

    async def _recheck_and_call(
        self, caller: Caller, request: Message, handler: UnaryHandler
    ) -> Encoded:
        await self._member.read_index()
        identified = self.with_principal(caller)
        self.check(identified, request)
        response = chainable(handler(identified, request))
        return await response if isinstance(response, Deferred) else response

    def check(self, caller: Caller, request: Message) -> None:
        """:raises Refused: the caller may not do this, by the state of this moment."""
        refusal = self.denial_for(caller, request)
        if refusal is not None:
            raise RequestRejected(refusal)

    def denial_for(self, caller: Caller, request: Message) -> Rejection | None:
        """Find what forbids a request, if anything does."""
        if not self._store.accounts.enabled:
            return None
        principal = self._find_principal(caller)
        if isinstance(principal, Rejection):
            return principal
        if lists_alarms(request):
            return None
        return self._store.denial_for(principal, request)

    def is_anonymous(self, caller: Caller) -> bool:
        """True if authentication is enabled and the caller has no valid credentials."""
        return self._store.accounts.enabled and isinstance(
            self._find_principal(caller), Rejection
        )

    def recheck_denial(self, caller: Caller, request: Message) -> Rejection | None:
        """
        Find what ends something that was begun with a request, because rights have changed.

        A new password of its user does not.
        """
        accounts = self._store.accounts
        if not accounts.enabled:
            return None
        principal = self._find_principal(caller)
        if isinstance(principal, Rejection):
            return principal
        caller.principal = principal
        if accounts.is_replaced(principal):
            return rpc_errors.AUTH_OLD_REVISION
        now = Principal(principal.user, accounts.revision)
        return self._store.denial_for(now, request)

    def _find_principal(self, caller: Caller) -> Principal | Rejection:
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
            return self._tokens.find(text) or rpc_errors.INVALID_AUTH_TOKEN
        name = next(iter(caller.client.names), None)
        return (
            rpc_errors.USER_EMPTY
            if name is None
            else Principal(name, _NEVER_STALE_REVISION)
        )

    def with_principal(self, caller: Caller) -> Caller:
        """Copy a caller for one call, in which it stays the user that it is now."""
        identified = Caller(caller.client, caller.metadata)
        if self._store.accounts.enabled:
            principal = self._find_principal(caller)
            identified.principal = (
                principal if isinstance(principal, Principal) else None
            )
        identified.audit_record = caller.audit_record
        if identified.audit_record is not None and identified.principal is not None:
            identified.audit_record.user = identified.principal.user
        return identified

    # -- methods ----------------------------------------------------------------------------

    def _intercept_unary(
        self, method: Method, handler: UnaryHandler, caller: Caller, request: Message
    ) -> UnaryResult:
        if "of-others" in method.traits:
            return handler(self.with_principal(caller), request)
        return self.call_if_permitted(caller, request, handler)

    def _intercept_stream(
        self,
        method: Method,
        open_: StreamHandler,
        caller: Caller,
        outlet: ResponseOutlet,
    ) -> RequestStream:
        identified = self.with_principal(caller)
        stream = open_(identified, outlet)
        if "of-others" in method.traits:
            return stream
        return _AuthorizedStream(self, self._member, identified, outlet, stream)


class _AuthorizedStream:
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
        if self._authorization.denial_for(self._caller, request) is None:
            return self._stream.received(request)
        # Check again after catching up; if that fails, what the member knows by then counts.
        caught_up = self._member.read_index()
        return caught_up.addBoth(lambda _: self._recheck_and_receive(request))

    def _recheck_and_receive(self, request: Message) -> Deferred[None] | None:
        if self._has_ended:
            return None
        if self._caller.principal is None:
            identified = self._authorization.with_principal(self._caller)
            self._caller.principal = identified.principal
        refusal = self._authorization.denial_for(self._caller, request)
        notes = self._caller.audit_record
        if refusal is not None and notes is not None:
            notes.record_denied(request, refusal)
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
