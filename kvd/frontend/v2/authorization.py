"""Authorizes requests: finds their user and checks its rights."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, TypeAlias, cast

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.errors import Unavailable
from kvd.frontend.admin.served_member import ServedMember
from kvd.frontend.v2.authentication import Authentication
from kvd.frontend.v2.root_users import RootUsers
from kvd.net.http import common_responses
from kvd.net.http.exchange import AnyResponse, Client, Request, RouteResult
from kvd.store.v2.auth import INSUFFICIENT
from kvd.store.v2.commands import Principal
from kvd.store.v2.stats import StoreStats

AuthenticationResult: TypeAlias = Principal | Deferred[Principal | None] | None
_GUEST = Principal()
DENIED = common_responses.message(401, INSUFFICIENT)
ONLY_V3 = (
    "authentication is enabled only for the v3 API, so only v3 root users can write "
    "through the v2 API"
)
_DENIED_BY_V3 = common_responses.message(401, f"{INSUFFICIENT}: {ONLY_V3}")


class _Authenticated(NamedTuple):
    """
    An accepted ``Authorization`` field and its user; the connection's header block has
    the same field.
    """

    value: bytes
    principal: Principal


class Authorization:
    """
    Checks the rights of requests while authentication is on, and those of writes while only
    the v3 API has users.

    Each look at the switch, a user or a role is counted as the get that it is in etcd.
    """

    def __init__(
        self,
        member: ServedMember,
        roots: RootUsers,
        authentication: Authentication,
        stats: StoreStats,
    ) -> None:
        self._member = member
        self._auth = member.auth
        self._v3 = member.v3
        self._roots = roots
        self._authentication = authentication
        self._stats = stats

    def with_stats(self, stats: StoreStats) -> Authorization:
        """Make the same, whose looks at users count elsewhere."""
        return Authorization(self._member, self._roots, self._authentication, stats)

    def enabled_by_api(self) -> dict[str, bool]:
        """The state of the switch of each API: true if it asks for users."""
        return {"v2": self._auth.enabled, "v3": self._v3.accounts.enabled}

    @property
    def protects_writes(self) -> bool:
        """True if not every client may write."""
        return self._auth.enabled or self._v3.accounts.enabled

    def authenticate(self, request: Request) -> AuthenticationResult:
        """
        Find the user of a request: by its password or else by its certificate, or a
        guest; None for wrong credentials, and for a guest's write while only v3 has users.

        :raises Unavailable: in the Deferred: too many passwords are being checked.
        """
        value = request.block.authorization
        if not self._auth.enabled:
            return self._roots.authenticate_root(value, request.client)
        if value:
            return self._by_password(value, request.client)
        for name in request.client.names:
            known = bool(self._auth.password_hash(name))
            self._count_get(known)
            if known:
                return Principal(name, self._auth.index)
        return _GUEST

    def _by_password(self, value: bytes, client: Client) -> AuthenticationResult:
        """
        Authenticate by an ``Authorization`` field. A connection that repeats the very
        field that was accepted on it is not checked again until anything of the
        authentication changes.
        """
        known = client.authenticated
        if isinstance(known, _Authenticated) and known.value is value:
            if known.principal.index == self._auth.index:
                self._count_get(True)
                return known.principal
            client.authenticated = None
        found = self._authentication.authenticate(
            value, client.address, self._count_get
        )
        if isinstance(found, Principal):
            client.authenticated = _Authenticated(value, found)
        return found

    def allows(
        self, principal: Principal | None, path: str, *, write: bool, recursive: bool
    ) -> bool:
        """
        True if a keys request may be carried out, by this member's present state.

        :param path: the path as sent, with the slash that it may end with; empty for the root.
        """
        if principal is None:
            return False
        if not self._auth.enabled:
            # Authentication was turned off while the password was checked.
            return True
        allowed, found, missing = self._auth.check_access(
            principal, path, write=write, recursive=recursive
        )
        self._stats.gets_success += found
        self._stats.gets_fail += missing
        return allowed

    def as_root(
        self,
        request: Request,
        handle: Callable[[Principal], RouteResult],
    ) -> RouteResult:
        """Handle the request if its user is root, or authentication asks for none."""
        self._count_get(self._auth.written)
        is_write = request.method not in {"GET", "HEAD"}
        if not (self._auth.enabled or (is_write and self.protects_writes)):
            return handle(_GUEST)
        principal = self.authenticate(request)
        if isinstance(principal, Deferred):
            response: Deferred[AnyResponse] = principal.addCallbacks(
                self._as_root, _on_check_overload, callbackArgs=(request, handle)
            )
            return response
        return self._as_root(principal, request, handle)

    def _as_root(
        self,
        principal: Principal | None,
        request: Request,
        handle: Callable[[Principal], RouteResult],
    ) -> AnyResponse | Deferred[AnyResponse]:
        if principal is not None:
            request.user = principal.user
        if principal is None or not self._auth.is_root(principal):
            return DENIED if self._auth.enabled else _DENIED_BY_V3
        # A Deferred[Response] is a Deferred[Answer], but mypy does not know that.
        return cast(AnyResponse | Deferred[AnyResponse], handle(principal))

    def _count_get(self, found: bool) -> None:
        self._stats.count_get(ok=found)


def _on_check_overload(failure: Failure) -> AnyResponse:
    if isinstance(failure.value, Unavailable):
        return common_responses.message(500, f"etcdserver: {failure.value}")
    return failure  # type: ignore[return-value]  # a failure goes on as such
