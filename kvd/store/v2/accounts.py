"""
The users and roles of v2 authentication, and etcd's rules for changing them.
"""

import attrs

from kvd.store.v2.permissions import (
    EVERYTHING,
    NOTHING,
    DuplicatePermissionError,
    OptionalStrings,
    Permissions,
    grant_permissions,
    revoke_permissions,
)

ROOT = "root"  # The name of both the root user and the root role.
GUEST = "guest"


@attrs.frozen
class AuthRejection:
    """
    The error result of a rejected v2 auth request, which had no effect.

    :ivar status: the HTTP status that etcd returns.
    """

    status: int
    message: str


@attrs.frozen
class User:
    """
    A v2 user account.

    :ivar password_hash: the bcrypt hash in etcd's format, omitted from ``repr``.
    :ivar roles: the names of the user's roles, which need not exist.
    :ivar since: the auth index (the count of v2 auth changes) at which the password was
        set.
    """

    name: str
    password_hash: str = attrs.field(repr=False)
    roles: OptionalStrings
    since: int

    def with_implicit_root_role(self) -> User:
        """Return this user, adding the implicit root role if it is the root user."""
        roles = self.roles or ()
        if self.name != ROOT or ROOT in roles:
            return self
        return attrs.evolve(self, roles=(*roles, ROOT))


@attrs.frozen
class Role:
    """
    A v2 role with its permissions.

    :ivar grant: the ``grant`` field of the request that created the role, if it was
        present but empty. It has no effect, but etcd stores it and includes it in
        responses.
    :ivar revoke: the same for the request's ``revoke`` field.
    """

    name: str
    permissions: Permissions = NOTHING
    grant: Permissions | None = None
    revoke: Permissions | None = None


ROOT_ROLE = Role(ROOT, EVERYTHING)
GUEST_ROLE = Role(GUEST, EVERYTHING)
ROLE_NOT_UPDATED = AuthRejection(
    400, "auth: Role not updated. Use grant/revoke to update the role."
)


@attrs.frozen
class PutUser:
    """
    A request to create or update a v2 user.

    As in etcd, whether it creates or updates depends on which fields are given.

    :ivar password_hash: empty if no password was given. It is omitted from ``repr``.
    """

    name: str
    password_hash: str = attrs.field(default="", repr=False)
    roles: OptionalStrings = None
    grant: tuple[str, ...] = ()
    revoke: tuple[str, ...] = ()


@attrs.frozen
class PutRole(Role):
    """A request to create a role, or to update it if it grants or revokes anything."""

    @property
    def is_create_request(self) -> bool:
        return not any(part and not part.empty for part in (self.grant, self.revoke))


def apply_user_change(
    old: User, change: PutUser, *, index: int
) -> User | AuthRejection:
    """
    Return the user that results from an update request, or its rejection.

    :param old: the current user, as returned by :meth:`User.with_implicit_root_role`.
    :param index: the auth index (the count of v2 auth changes) after this change.
    """
    roles = set(old.roles or ())
    for role in change.grant:
        if role in roles:
            return _conflict_error(
                f"Granting duplicate role {role} for user {old.name}"
            )
        roles.add(role)
    for role in change.revoke:
        if role not in roles:
            return _conflict_error(
                f"Revoking ungranted role {role} for user {old.name}"
            )
        roles.remove(role)
    new = attrs.evolve(old, roles=tuple(sorted(roles)))
    if change.password_hash:
        new = attrs.evolve(new, password_hash=change.password_hash, since=index)
    if new == old:
        return AuthRejection(
            400, "auth: User not updated. Use grant/revoke/password to update the user."
        )
    return new


def apply_role_change(old: Role, change: PutRole) -> Role | AuthRejection:
    """
    Apply an update request to a role, and return the new role or a rejection.

    As in etcd, the update also drops the empty ``grant`` and ``revoke`` fields that may
    have been stored when the role was created.
    """
    try:
        permissions = grant_permissions(old.permissions, change.grant)
    except DuplicatePermissionError as error:
        return _conflict_error(str(error))
    new = Role(old.name, revoke_permissions(permissions, change.revoke))
    return ROLE_NOT_UPDATED if new == old else new


def _conflict_error(text: str) -> AuthRejection:
    return AuthRejection(409, f"auth: {text}")
