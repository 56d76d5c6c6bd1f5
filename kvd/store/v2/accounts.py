"""
The users and roles of v2 authentication, and etcd's rules for changing them.
"""

from __future__ import annotations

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

ROOT = "root"  # name of a user, and of a role
GUEST = "guest"


@attrs.frozen
class AuthRejection:
    """
    A refused change; nothing was changed.

    :ivar status: HTTP status of etcd's error.
    """

    status: int
    message: str


@attrs.frozen
class User:
    """
    A user account.

    :ivar password_hash: bcrypt hash in etcd's format; left out of ``repr``.
    :ivar roles: names of roles, which need not exist.
    :ivar since: the auth index at which the password was set.
    """

    name: str
    password_hash: str = attrs.field(repr=False)
    roles: OptionalStrings
    since: int

    def with_root(self) -> User:
        """The user as it is read: user root has role root, whatever is stored."""
        roles = self.roles or ()
        if self.name != ROOT or ROOT in roles:
            return self
        return attrs.evolve(self, roles=(*roles, ROOT))


@attrs.frozen
class Role:
    """
    A role with its permissions.

    :ivar grant: the empty grant that the role was created with, if any: etcd stores and
        shows it, as it does with ``revoke``.
    """

    name: str
    permissions: Permissions = NOTHING
    grant: Permissions | None = None
    revoke: Permissions | None = None


ROOT_ROLE = Role(ROOT, EVERYTHING)
GUEST_ROLE = Role(GUEST, EVERYTHING)


@attrs.frozen
class PutUser:
    """
    Creates or changes a user; etcd tells which by the fields that are given.

    :ivar password_hash: empty if no password was given; left out of ``repr``.
    """

    name: str
    password_hash: str = attrs.field(default="", repr=False)
    roles: OptionalStrings = None
    grant: tuple[str, ...] = ()
    revoke: tuple[str, ...] = ()


@attrs.frozen
class PutRole(Role):
    """Creates a role, or changes it if there is anything to grant or to revoke."""

    @property
    def creates(self) -> bool:
        return not any(part and not part.empty for part in (self.grant, self.revoke))


def apply_user_change(
    old: User, change: PutUser, *, index: int
) -> User | AuthRejection:
    """
    Compute a user after a change.

    :param old: the present user, as :meth:`User.with_root` returns it.
    :param index: the auth index that the change would get.
    """
    roles = set(old.roles or ())
    for role in change.grant:
        if role in roles:
            return _conflict(f"Granting duplicate role {role} for user {old.name}")
        roles.add(role)
    for role in change.revoke:
        if role not in roles:
            return _conflict(f"Revoking ungranted role {role} for user {old.name}")
        roles.remove(role)
    new = attrs.evolve(old, roles=tuple(sorted(roles)))
    if change.password_hash:
        new = attrs.evolve(new, password_hash=change.password_hash, since=index)
    if new == old:
        return AuthRejection(
            400,
            "auth: User not updated. Use grant/revoke/password to update the user.",
        )
    return new


def apply_role_change(old: Role, change: PutRole) -> Role | AuthRejection:
    """Compute a role after a change; a grant or revoke at its creation is dropped."""
    try:
        permissions = grant_permissions(old.permissions, change.grant)
    except DuplicatePermissionError as error:
        return _conflict(str(error))
    new = Role(old.name, revoke_permissions(permissions, change.revoke))
    if new == old:
        return AuthRejection(
            400, "auth: Role not updated. Use grant/revoke to update the role."
        )
    return new


def _conflict(text: str) -> AuthRejection:
    return AuthRejection(409, f"auth: {text}")
