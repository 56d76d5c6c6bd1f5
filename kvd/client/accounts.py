"""Management of users and roles, and of the switch of authentication."""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from urllib.parse import quote

from twisted.internet.defer import Deferred

from kvd.client.documents import (
    done,
    enabled_of,
    role_of,
    roles_of,
    user_of,
    users_of,
)
from kvd.client.errors import RequestRejected
from kvd.client.failover import Failover
from kvd.client.values import Role, User
from kvd.client.wire import Request, json_request

_SWITCH = "/v2/auth/enable"


class Auth:
    """
    Manages v2 users, roles and authentication. Available as ``client.auth``.

    Each method raises :class:`~kvd.client.RequestRejected` if the server rejects the
    request.

    .. versionadded:: 1.0
    """

    def __init__(self, failover: Failover) -> None:
        self._failover = failover

    def enabled(self) -> Deferred[bool]:
        """Check whether authentication is enabled."""
        return self._failover.read(Request("GET", _SWITCH), enabled_of)

    def enable(self) -> Deferred[None]:
        """Enable authentication. The user ``root`` must exist."""
        return self._failover.read(Request("PUT", _SWITCH), done)

    def disable(self) -> Deferred[None]:
        """Disable authentication, which gives every client full access."""
        return self._failover.read(Request("DELETE", _SWITCH), done)

    def users(self) -> Deferred[tuple[User, ...]]:
        """List all users, sorted by name."""
        return self._failover.read(Request("GET", "/v2/auth/users"), users_of)

    def user(self, name: str) -> Deferred[User]:
        """Read one user."""
        return self._failover.read(Request("GET", _place("users", name)), user_of)

    def create_user(
        self, name: str, password: str, roles: Sequence[str] = ()
    ) -> Deferred[User]:
        """
        Create a user. Fail if the user already exists.

        This is atomic only if ``roles`` is not empty. Otherwise the v2 API treats the
        request as a password change, so the client first checks that the user does not
        exist. If two clients then create the same user concurrently, the later password
        wins.
        """
        if roles:
            return self._put_user(name, password=password, roles=list(roles))
        return Deferred.fromCoroutine(
            self._put_if(self.user(name), name, password, there=False)
        )

    def change_password(self, name: str, password: str) -> Deferred[User]:
        """
        Change a user's password. Fail if the user does not exist.

        The client checks this first, because the server would create the user.
        """
        found = self.user(name)
        return Deferred.fromCoroutine(self._put_if(found, name, password, there=True))

    def grant_roles(self, name: str, roles: Sequence[str]) -> Deferred[User]:
        """Grant more roles to a user."""
        return self._put_user(name, grant=list(roles))

    def revoke_roles(self, name: str, roles: Sequence[str]) -> Deferred[User]:
        """Revoke roles from a user."""
        return self._put_user(name, revoke=list(roles))

    def remove_user(self, name: str) -> Deferred[None]:
        """Remove a user."""
        return self._failover.read(Request("DELETE", _place("users", name)), done)

    def roles(self) -> Deferred[tuple[Role, ...]]:
        """List all roles, sorted by name."""
        return self._failover.read(Request("GET", "/v2/auth/roles"), roles_of)

    def role(self, name: str) -> Deferred[Role]:
        """Read one role."""
        return self._failover.read(Request("GET", _place("roles", name)), role_of)

    def create_role(
        self, name: str, read: Sequence[str] = (), write: Sequence[str] = ()
    ) -> Deferred[Role]:
        """Create a role with key patterns such as ``/a`` or ``/a/*``."""
        return self._put_role(name, "permissions", read, write)

    def grant_permissions(
        self, name: str, read: Sequence[str] = (), write: Sequence[str] = ()
    ) -> Deferred[Role]:
        """Add key patterns to a role."""
        return self._put_role(name, "grant", read, write)

    def revoke_permissions(
        self, name: str, read: Sequence[str] = (), write: Sequence[str] = ()
    ) -> Deferred[Role]:
        """Remove key patterns from a role."""
        return self._put_role(name, "revoke", read, write)

    def remove_role(self, name: str) -> Deferred[None]:
        """Remove a role. Users may still list its name among their roles."""
        return self._failover.read(Request("DELETE", _place("roles", name)), done)

    async def _put_if(
        self, found: Deferred[User], name: str, password: str, *, there: bool
    ) -> User:
        """:param there: whether the user must be found, or must not."""
        if await _exists(found) == there:
            return await self._put_user(name, password=password)
        if there:
            raise RequestRejected(
                HTTPStatus.NOT_FOUND, f"auth: User {name} does not exist."
            )
        raise RequestRejected(HTTPStatus.CONFLICT, f"auth: User {name} already exists.")

    def _put_user(self, name: str, **given: object) -> Deferred[User]:
        target = _place("users", name)
        request = json_request("PUT", target, {"user": name, **given})
        return self._failover.read(request, user_of)

    def _put_role(
        self, name: str, what: str, read: Sequence[str], write: Sequence[str]
    ) -> Deferred[Role]:
        patterns = {"kv": {"read": list(read), "write": list(write)}}
        target = _place("roles", name)
        request = json_request("PUT", target, {"role": name, what: patterns})
        return self._failover.read(request, role_of)


async def _exists(found: Deferred[User]) -> bool:
    """A user with a role that does not exist is answered with 404, too."""
    try:
        await found
    except RequestRejected as refused:
        if refused.status != HTTPStatus.NOT_FOUND:
            raise
        return refused.message.startswith("auth: Role ")
    return True


def _place(kind: str, name: str) -> str:
    if name in {"", ".", ".."}:
        raise ValueError(f"{name!r} is not a valid user or role name")
    return f"/v2/auth/{kind}/{quote(name, safe='')}"
