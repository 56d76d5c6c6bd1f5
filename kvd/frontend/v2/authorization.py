"""Identifies the user of a v2 request and checks its permissions."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, TypeAlias, cast

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.errors import Unavailable
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.v2.authentication import Authentication
from kvd.frontend.v2.root_users import RootUsers
from kvd.net.http import common_responses
from kvd.net.http.exchange import AnyResponse, ClientIdentity, Request, RouteResult
from kvd.store.v2.auth import INSUFFICIENT
from kvd.store.v2.commands import V2Identity
from kvd.store.v2.stats import StoreStats

AuthenticationResult: TypeAlias = V2Identity | Deferred[V2Identity | None] | None
_GUEST = V2Identity()
DENIED = common_responses.json_error(401, INSUFFICIENT)
ONLY_V3 = (
    "authentication is enabled only for the v3 API, so only v3 root users can write "
    "through the v2 API"
)
_DENIED_BY_V3 = common_responses.json_error(401, f"{INSUFFICIENT}: {ONLY_V3}")


class _CachedLogin(NamedTuple):
    """An accepted ``Authorization`` header and its user, cached on the connection."""

    value: bytes
    principal: V2Identity


class Authorization:
    """
    Checks the permissions of v2 requests.

    While only v3 authentication is enabled, it restricts v2 writes to v3 root users. As
    in etcd, looking up a user, a role or the auth-enabled flag counts as a read in
    ``/v2/stats/store``.
    """

    def __init__(
        self,
        member: MemberContext,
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

    def auth_enabled_by_api(self) -> dict[str, bool]:
        """Return whether authentication is enabled, for each of ``v2`` and ``v3``."""
        return {"v2": self._auth.enabled, "v3": self._v3.accounts.enabled}

    @property
    def writes_require_auth(self) -> bool:
        """True if either API has authentication enabled, so writes need permission."""
        return self._auth.enabled or self._v3.accounts.enabled

    def authenticate(self, request: Request) -> AuthenticationResult:
        """
        Identify the user of a request's credential. An unknown name is a guest.

        Return None for wrong credentials, and for a guest while only v3 authentication
        is enabled.

        :raises Unavailable: via the Deferred, if too many password checks are queued.
        """
        credential = request.credential
        if not self._auth.enabled:
            return self._roots.authenticate_root(credential, request.client.address)
        if isinstance(credential, bytes):
            return self._authenticate_password(credential, request.client)
        if credential:
            known = bool(self._auth.password_hash(credential))
            self._count_store_read(known)
            if known:
                return V2Identity(credential, self._auth.index)
        return _GUEST

    def _authenticate_password(
        self, value: bytes, client: ClientIdentity
    ) -> AuthenticationResult:
        """
        Authenticate by an ``Authorization`` header.

        If a connection repeats a header that was already accepted on it, the check is
        skipped until the auth state changes.
        """
        known = client.authenticated
        if isinstance(known, _CachedLogin) and known.value is value:
            if known.principal.index == self._auth.index:
                self._count_store_read(True)
                return known.principal
            client.authenticated = None
        found = self._authentication.authenticate(
            value, client.address, self._count_store_read
        )
        if isinstance(found, V2Identity):
            client.authenticated = _CachedLogin(value, found)
        return found

    def allows_key_access(
        self, principal: V2Identity | None, path: str, *, write: bool, recursive: bool
    ) -> bool:
        """
        Return whether a user may access a key, according to this member's current
        state.

        :param path: the path as sent, including any trailing slash. It is empty for the
            root.
        """
        if principal is None:
            return False
        if not self._auth.enabled:
            # Authentication was turned off while the password was checked.
            return True
        if write and not principal.user and self._member.config.root_password_file:
            # Enabling v2 authentication creates a guest role that may write every key.
            return False
        allowed, found, missing = self._auth.check_access(
            principal, path, write=write, recursive=recursive
        )
        self._stats.gets_success += found
        self._stats.gets_fail += missing
        return allowed

    def require_root(
        self, request: Request, handle: Callable[[V2Identity], RouteResult]
    ) -> RouteResult:
        """
        Call ``handle`` if the request's user is root or no authentication is required.
        """
        self._count_store_read(self._auth.written)
        is_write = request.method not in {"GET", "HEAD"}
        if not (self._auth.enabled or (is_write and self.writes_require_auth)):
            return handle(_GUEST)
        principal = self.authenticate(request)
        if isinstance(principal, Deferred):
            response: Deferred[AnyResponse] = principal.addCallbacks(
                self._call_if_root,
                _on_password_queue_full,
                callbackArgs=(request, handle),
            )
            return response
        return self._call_if_root(principal, request, handle)

    def _call_if_root(
        self,
        principal: V2Identity | None,
        request: Request,
        handle: Callable[[V2Identity], RouteResult],
    ) -> AnyResponse | Deferred[AnyResponse]:
        if principal is not None:
            self.attribute_to_user(request, principal)
        if principal is None or not self._auth.is_root(principal):
            return DENIED if self._auth.enabled else _DENIED_BY_V3
        # The cast is needed because mypy treats Deferred as invariant.
        return cast(AnyResponse | Deferred[AnyResponse], handle(principal))

    def attribute_to_user(self, request: Request, principal: V2Identity) -> None:
        """
        Record the authenticated user of a request, for the audit log and for per-user
        CPU and memory limits.
        """
        request.user = principal.user
        self._member.admission.attribute_to_user(request.client.flow, principal.user)

    def _count_store_read(self, found: bool) -> None:
        self._stats.count_get(ok=found)


def _on_password_queue_full(failure: Failure) -> AnyResponse:
    if isinstance(failure.value, Unavailable):
        return common_responses.json_error(500, f"etcdserver: {failure.value}")
    return failure.raiseException()
