"""Manages v2 users and roles, and enables or disables authentication."""

from collections.abc import Sequence
from http import HTTPStatus
from urllib.parse import quote

from twisted.internet.defer import Deferred

from kvd.client.errors import RequestRejected
from kvd.client.transport.failover import Failover
from kvd.client.transport.http_transport import ClientRequest, json_request
from kvd.client.v2.parsers import (
    expect_success,
    parse_auth_enabled,
    parse_role,
    parse_roles,
    parse_user,
    parse_users,
)
from kvd.client.v2.values import Role, User
from kvd.client.validation import checked
from kvd.net.client_protocol import ErrorKind

_AUTH_ENABLE_PATH = "/v2/auth/enable"


@checked
class Auth:
    """
    Manages v2 users, roles and authentication. Available as ``client.auth``.

    Each method raises :class:`~kvd.client.RequestRejected` if the server rejects the
    request.
    """

    def __init__(self, failover: Failover) -> None:
        self._send = failover.send_and_parse

    def enabled(self) -> Deferred[bool]:
        """Check whether authentication is enabled."""
        return self._send(ClientRequest("GET", _AUTH_ENABLE_PATH), parse_auth_enabled)

    def enable(self) -> Deferred[None]:
        """Enable authentication. The user ``root`` must exist."""
        return self._send(ClientRequest("PUT", _AUTH_ENABLE_PATH), expect_success)

    def disable(self) -> Deferred[None]:
        """Disable authentication, which gives every client full access."""
        return self._send(ClientRequest("DELETE", _AUTH_ENABLE_PATH), expect_success)

    def users(self) -> Deferred[tuple[User, ...]]:
        """List all users, sorted by name."""
        return self._send(ClientRequest("GET", "/v2/auth/users"), parse_users)

    def user(self, name: str) -> Deferred[User]:
        """Read one user."""
        return self._send(
            ClientRequest("GET", _user_or_role_url_path("users", name)), parse_user
        )

    def create_user(
        self, name: str, password: str, roles: Sequence[str] = ()
    ) -> Deferred[User]:
        """
        Create a user. Fail if the user already exists.

        This is atomic only if ``roles`` is not empty. The v2 API treats a request
        without roles as a password change if the user exists, so the client first
        checks that it does not. If two clients then create the same user concurrently,
        the later password wins.
        """
        if roles:
            return self._put_user(name, password=password, roles=list(roles))
        creating = self._set_password(self.user(name), name, password, must_exist=False)
        return Deferred.fromCoroutine(creating)

    def change_password(self, name: str, password: str) -> Deferred[User]:
        """
        Change a user's password. Fail if the user does not exist.

        The client first checks that the user exists, because the server would otherwise
        create it.
        """
        changing = self._set_password(self.user(name), name, password, must_exist=True)
        return Deferred.fromCoroutine(changing)

    def grant_roles(self, name: str, roles: Sequence[str]) -> Deferred[User]:
        """Grant more roles to a user."""
        return self._put_user(name, grant=list(roles))

    def revoke_roles(self, name: str, roles: Sequence[str]) -> Deferred[User]:
        """Revoke roles from a user."""
        return self._put_user(name, revoke=list(roles))

    def remove_user(self, name: str) -> Deferred[None]:
        """Remove a user."""
        return self._send(
            ClientRequest("DELETE", _user_or_role_url_path("users", name)),
            expect_success,
        )

    def roles(self) -> Deferred[tuple[Role, ...]]:
        """List all roles, sorted by name."""
        return self._send(ClientRequest("GET", "/v2/auth/roles"), parse_roles)

    def role(self, name: str) -> Deferred[Role]:
        """Read one role."""
        return self._send(
            ClientRequest("GET", _user_or_role_url_path("roles", name)), parse_role
        )

    def create_role(
        self, name: str, read: Sequence[str] = (), write: Sequence[str] = ()
    ) -> Deferred[Role]:
        """Create a role with key patterns such as ``/a`` or ``/a/*``."""
        return self._put_role(name, "permissions", read, write)

    def grant_permissions(
        self, name: str, read: Sequence[str] = (), write: Sequence[str] = ()
    ) -> Deferred[Role]:
        """Grant a role read or write access to more key patterns."""
        return self._put_role(name, "grant", read, write)

    def revoke_permissions(
        self, name: str, read: Sequence[str] = (), write: Sequence[str] = ()
    ) -> Deferred[Role]:
        """Revoke a role's read or write access to key patterns."""
        return self._put_role(name, "revoke", read, write)

    def remove_role(self, name: str) -> Deferred[None]:
        """Remove a role. Users that had the role may still list its name."""
        return self._send(
            ClientRequest("DELETE", _user_or_role_url_path("roles", name)),
            expect_success,
        )

    async def _set_password(
        self, lookup: Deferred[User], name: str, password: str, *, must_exist: bool
    ) -> User:
        """
        Set a user's password after checking whether the user exists.

        :param must_exist: True to require that the user exists, False to require that
            it does not.
        """
        if await _user_exists(lookup) == must_exist:
            return await self._put_user(name, password=password)
        if must_exist:
            raise RequestRejected(
                HTTPStatus.NOT_FOUND, f"auth: User {name} does not exist."
            )
        raise RequestRejected(HTTPStatus.CONFLICT, f"auth: User {name} already exists.")

    def _put_user(self, name: str, **fields: object) -> Deferred[User]:
        target = _user_or_role_url_path("users", name)
        request = json_request("PUT", target, {"user": name, **fields})
        return self._send(request, parse_user)

    def _put_role(
        self, name: str, field: str, read: Sequence[str], write: Sequence[str]
    ) -> Deferred[Role]:
        patterns = {"kv": {"read": list(read), "write": list(write)}}
        target = _user_or_role_url_path("roles", name)
        request = json_request("PUT", target, {"role": name, field: patterns})
        return self._send(request, parse_role)


async def _user_exists(lookup: Deferred[User]) -> bool:
    """
    Return True if the response to a user lookup shows that the user exists.

    A 404 does not always mean that the user is missing. The server also returns it for
    an existing user that has a nonexistent role.
    """
    try:
        await lookup
    except RequestRejected as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return error.message.startswith(ErrorKind.V2_ROLE_MISSING.value)
    return True


def _user_or_role_url_path(kind: str, name: str) -> str:
    if name in {"", ".", ".."}:
        raise ValueError(f"{name!r} is not a valid user or role name")
    return f"/v2/auth/{kind}/{quote(name, safe='')}"
