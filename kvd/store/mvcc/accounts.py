"""
The users and roles of the v3 API, and the rules for changing them.

Changes are applied in Raft log order on every member, and each one increments the *auth
revision*. A credential records the auth revision at which it was verified. Changing the
password or recreating the user invalidates all older credentials.
"""

from collections.abc import Callable, Generator, Iterator, Mapping
from functools import lru_cache
from typing import Any, Final
from zlib import crc32

from kvd.base.value_class import ValueClass
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.intervals import FROM_KEY
from kvd.store.mvcc.leases import Lease, LeaseOwner
from kvd.store.mvcc.permission_cache import PermissionCache
from kvd.store.mvcc.permissions import (
    CheckedRequest,
    LeaseAccessChecker,
    MissingPermission,
    UserPermissions,
    find_missing_permission,
    quote_name,
    requires_root,
)
from kvd.store.mvcc.rpc_errors import Rejection
from kvd.store.protobuf import messages as pb

ROOT: Final = "root"
BYTES_MAX: Final = 1 << 20
"""
Limit in bytes on the total size of all v3 users and roles.

All members must enforce the same limit, so changing it needs a new feature level.
"""

# The fixed overhead in bytes that is added to the encoded length of each user, role and
# permission when their total size is checked against BYTES_MAX.
_ITEM_BYTES: Final = 64
_STEP_ITEMS: Final = 256
# How many changes to users and roles a restore is assumed to lose at most.
_LOST_CHANGES_MAX: Final = 1_000_000
_READ, _WRITE, _READWRITE = 0, 1, 2
_OWNERS_KEYS: Final = MissingPermission(
    "write permission for all keys that the owner of the lease may write"
)

type Grants = dict[tuple[bytes, bytes], int]
"""
A role's permissions: maps (key, range end) to read, write or read-write.

The dict is copied before each change, so readers can keep a reference.
"""

NEVER_STALE_REVISION: Final = (1 << 63) - 1
"""The auth revision of a login by certificate, which no password change outdates."""


class V3Identity(ValueClass):
    """An authenticated user name, and the auth revision at which it was verified."""

    __slots__ = ("user", "revision")

    def __init__(self, user: str, revision: int) -> None:
        self.user: Final = user
        self.revision: Final = revision

    def encode_requester_field(self) -> bytes:
        """
        Encode the protobuf field that identifies this user in a proposed Raft entry.
        """
        requester = pb.Requester(user=self.user, revision=self.revision)
        return pb.Request(requester=requester).SerializeToString()


# Together, these limit the cache of decoded fields to about 1 MiB.
_CACHED_REQUESTERS_MAX: Final = 1024
_CACHED_REQUESTER_BYTES_MAX: Final = 256


def decode_requester_field(field: bytes) -> V3Identity | None:
    """
    Reverse :meth:`V3Identity.encode_requester_field`, for the fast path of puts.

    :returns: None if ``field`` is long, or is anything but exactly that encoding. The
        caller must then decode the whole entry.
    """
    if len(field) > _CACHED_REQUESTER_BYTES_MAX:
        return None
    return _decode_short_requester_field(field)


@lru_cache(maxsize=_CACHED_REQUESTERS_MAX)
def _decode_short_requester_field(field: bytes) -> V3Identity | None:
    try:
        requester = pb.Request.FromString(field).requester
    except pb.DecodeError:
        return None
    principal = V3Identity(requester.user, requester.revision)
    is_exact = principal.encode_requester_field() == field
    return principal if is_exact and principal.user else None


_MEMBER_REQUESTER: Final = pb.Request(
    requester=pb.Requester(is_member=True)
).SerializeToString()


def encode_internal_request(request: pb.Request) -> bytes:
    """Encode a request that the server itself makes, which skips permission checks."""
    return request.SerializeToString() + _MEMBER_REQUESTER


class User(ValueClass):
    """
    A v3 user account.

    :ivar password_hash: the bcrypt hash, or empty if the user has no password.
    :ivar roles: the role names, sorted.
    :ivar since: the auth revision at which the password was set.
    :ivar created: the auth revision at which the user was created.
    """

    __slots__ = ("name", "password_hash", "roles", "since", "created")

    def __init__(
        self,
        name: str,
        password_hash: str,
        roles: tuple[str, ...],
        *,
        since: int,
        created: int,
    ) -> None:
        self.name: Final = name
        self.password_hash: Final = password_hash
        self.roles: Final = roles
        self.since: Final = since
        self.created: Final = created

    def __repr__(self) -> str:
        # Omit the password hash, which would allow offline guessing.
        return f"User({self.name!r})"

    def encode(self) -> bytes:
        """Encode the user for a snapshot."""
        return pb.StoredUser(
            name=self.name,
            password_hash=self.password_hash,
            roles=list(self.roles),
            since=self.since,
            created=self.created,
        ).SerializeToString()


def describe_v3_user(name: str) -> str:
    """Name a user in a denial."""
    return f"the user {quote_name(name.encode('utf-8', 'backslashreplace'))}"


def permission_messages(grants: Grants) -> list[pb.Permission]:
    """Return a role's permissions as protobuf messages, sorted by key."""
    return [
        pb.Permission(permType=kind, key=key, range_end=range_end)
        for (key, range_end), kind in sorted(grants.items())
    ]


def _encode_role(name: str) -> bytes:
    return pb.StoredRole(name=name).SerializeToString()


def _encode_permission(role: str, key_range: tuple[bytes, bytes], kind: int) -> bytes:
    key, range_end = key_range
    permission = pb.Permission(permType=kind, key=key, range_end=range_end)
    return pb.StoredRole(name=role, permission=permission).SerializeToString()


class Accounts:
    """
    All v3 users and roles, and whether authentication is enabled.

    :ivar enabled: True if authentication is enabled.
    :ivar revision: the auth revision.
    :ivar since: the auth revision at which authentication was last disabled, or the
        cluster was restored.
    :ivar users: the users by name.
    :ivar roles: the permissions of each role, by role name.
    :ivar size: the total size of users and roles, limited by :data:`BYTES_MAX`.
    :ivar checksum: the sum of the checksums of all users, roles and permissions.
    :ivar permissions: combines the permissions of roles.
    :ivar stamp: a token that is replaced on every change, for invalidating caches.
    """

    def __init__(self) -> None:
        self.enabled = False
        self.revision = 1
        self.since = 1
        self.users: dict[str, User] = {}
        self.roles: Final[dict[str, Grants]] = {}
        self.size = 0
        self.checksum = 0
        self.stamp = object()
        self.permissions: Final = PermissionCache(self.roles, ROOT)
        self._changes: Final[dict[str, Callable[[Any], Rejection | None]]] = {
            "auth_enable": self._enable_auth,
            "auth_disable": self._disable_auth,
            "user_add": self._add_user,
            "user_delete": self._delete_user,
            "user_change_password": self._change_password,
            "user_grant_role": self._grant_role,
            "user_revoke_role": self._revoke_role,
            "role_add": self._add_role,
            "role_grant_permission": self._grant_permission,
            "role_revoke_permission": self._revoke_permission,
        }

    # -- Permission checks -------------------------------------------------------------

    def check_permission(
        self,
        principal: V3Identity | None,
        request: CheckedRequest,
        leases: Mapping[int, Lease],
    ) -> Rejection | None:
        """Return the error that denies a user's request, or None if it is allowed."""
        if not self.enabled:
            return None
        if principal is None:
            return rpc_errors.USER_EMPTY
        user = self.users.get(principal.user)
        if user is None:
            if requires_root(request):
                return rpc_errors.USER_NOT_FOUND
            return rpc_errors.denial(
                f"{describe_v3_user(principal.user)} does not exist"
            )
        if not self.is_credential_valid(principal):
            return rpc_errors.AUTH_OLD_REVISION
        lease_keys = LeaseAccessChecker(leases, user.name, user.created)
        permissions = self.effective_permissions(user)
        missing = find_missing_permission(permissions, request, lease_keys)
        if missing is None:
            if not isinstance(request, pb.LeaseRevokeRequest) or self._may_revoke_lease(
                user, leases.get(request.ID)
            ):
                return None
            missing = _OWNERS_KEYS
        if lease_keys.is_over_limit:
            return rpc_errors.TOO_MANY_OPS
        reason = f"{describe_v3_user(user.name)} needs {missing.description}"
        return rpc_errors.denial(reason, missing.key)

    def may_read_all(self, principal: V3Identity, keys: list[bytes]) -> bool:
        """Return whether a user's roles grant read permission for each of some keys."""
        user = self.users.get(principal.user)
        if user is None or not self.is_credential_valid(principal):
            return False
        readable = self.effective_permissions(user).read
        return all(readable.contains_range((key, key)) for key in keys)

    def _may_revoke_lease(self, caller: User, lease: Lease | None) -> bool:
        """
        True if a user may revoke a lease, considering who owns the lease.

        Another user's lease may be revoked only by someone who can write every key that
        its owner can. Checking the attached keys alone would leave a lease unprotected
        until its first key is attached. Leases owned by root users are exempt, because
        they may be granted on behalf of others.
        """
        owner = None if lease is None else lease.owner
        permissions = self.effective_permissions(caller)
        if owner is None or permissions.is_root:
            return True
        user = self.users.get(owner.user)
        if user is None or user.created != owner.created or ROOT in user.roles:
            return True
        return user.name == caller.name or permissions.write.contains_all_ranges(
            self.effective_permissions(user).write
        )

    def lease_owner_for_user(self, name: str) -> LeaseOwner | None:
        """
        Return the owner record for a user's new lease, or None if auth is disabled.
        """
        user = self.users.get(name) if self.enabled else None
        return None if user is None else LeaseOwner(user.name, user.created)

    def is_credential_valid(self, principal: V3Identity) -> bool:
        """
        True if an authenticated user still exists, and its credential is still valid.

        Changing the password or disabling authentication invalidates older credentials.
        """
        return self.user_of_credential(principal.user, principal.revision) is not None

    def user_of_credential(self, name: str, revision: int) -> User | None:
        """Return the user of a credential from an auth revision, if it is valid."""
        user = self.users.get(name)
        if user is None or revision < user.since or revision < self.since:
            return None
        return user

    def is_user_recreated(self, principal: V3Identity) -> bool:
        """
        True if the user was deleted and recreated after the credential was verified.
        """
        user = self.users.get(principal.user)
        return user is not None and principal.revision < user.created

    def effective_permissions(self, user: User) -> UserPermissions:
        """Return the combined permissions of all of a user's roles, using a cache."""
        return self.permissions.permissions_of(user.roles)

    # -- Changes to users and roles ----------------------------------------------------

    def apply_change(self, kind: str, request: pb.Message) -> Rejection | None:
        """
        Apply an auth request other than a role deletion (see :meth:`delete_role`).

        :param kind: the name of the request's field in ``kvdpb.Request``.
        :returns: the error if the request is rejected, otherwise None.
        """
        return self._changes[kind](request)

    def revoke_all_credentials(self, time_ns: int) -> None:
        """
        Invalidate every token, including those of a history that a restore has lost.

        The auth revision jumps to the time in milliseconds, so that it also passes an
        earlier restore of the same backup.
        """
        time_ms = time_ns // 1_000_000
        is_clock_ahead = time_ms > max(self.revision, _LOST_CHANGES_MAX)
        self.revision = time_ms if is_clock_ahead else self.revision + _LOST_CHANGES_MAX
        self._advance_auth_revision()
        self.since = self.revision

    def _advance_auth_revision(self) -> None:
        self.revision += 1
        self.stamp = object()
        self.permissions.clear()

    def _enable_auth(self, _request: pb.AuthEnableRequest) -> Rejection | None:
        root = self.users.get(ROOT)
        if self.enabled:
            return None
        if root is None:
            return rpc_errors.ROOT_USER_NOT_EXIST
        if ROOT not in root.roles:
            return rpc_errors.ROOT_ROLE_NOT_EXIST
        self.enabled = True
        self.stamp = object()
        return None

    def _disable_auth(self, _request: pb.AuthDisableRequest) -> Rejection | None:
        if self.enabled:
            self.enabled = False
            self._advance_auth_revision()
            self.since = self.revision
        return None

    def _add_user(self, request: pb.AuthUserAddRequest) -> Rejection | None:
        name = request.name
        if not name:
            return rpc_errors.USER_EMPTY
        if name in self.users:
            return rpc_errors.USER_ALREADY_EXIST
        if self.size >= BYTES_MAX:
            return rpc_errors.ACCOUNTS_FULL
        self._advance_auth_revision()
        now = self.revision
        self.put_user(User(name, request.hashedPassword, (), since=now, created=now))
        return None

    def _delete_user(self, request: pb.AuthUserDeleteRequest) -> Rejection | None:
        if self.enabled and request.name == ROOT:
            return rpc_errors.INVALID_AUTH_MGMT
        user = self.users.pop(request.name, None)
        if user is None:
            return rpc_errors.USER_NOT_FOUND
        self._update_size_and_checksum(user.encode(), -1)
        self._advance_auth_revision()
        return None

    def _change_password(
        self, request: pb.AuthUserChangePasswordRequest
    ) -> Rejection | None:
        """
        Change a user's password, unless the user was created without one (as in etcd).
        """
        user = self.users.get(request.name)
        if user is None:
            return rpc_errors.USER_NOT_FOUND
        password_hash = request.hashedPassword if user.password_hash else ""
        self._advance_auth_revision()
        self.put_user(user._replace(password_hash=password_hash, since=self.revision))
        return None

    def _grant_role(self, request: pb.AuthUserGrantRoleRequest) -> Rejection | None:
        user, role = self.users.get(request.user), request.role
        if user is None:
            return rpc_errors.USER_NOT_FOUND
        if role != ROOT and role not in self.roles:
            return rpc_errors.ROLE_NOT_FOUND
        if role in user.roles:
            return None
        if self.size >= BYTES_MAX:
            return rpc_errors.ACCOUNTS_FULL
        self.put_user(user._replace(roles=tuple(sorted((*user.roles, role)))))
        self._advance_auth_revision()
        return None

    def _revoke_role(self, request: pb.AuthUserRevokeRoleRequest) -> Rejection | None:
        if self.enabled and request.name == request.role == ROOT:
            return rpc_errors.INVALID_AUTH_MGMT
        user = self.users.get(request.name)
        if user is None:
            return rpc_errors.USER_NOT_FOUND
        if request.role not in user.roles:
            return rpc_errors.ROLE_NOT_GRANTED
        self.put_user(_user_without_role(user, request.role))
        self._advance_auth_revision()
        return None

    def _add_role(self, request: pb.AuthRoleAddRequest) -> Rejection | None:
        if not request.name:
            return rpc_errors.ROLE_EMPTY
        if request.name in self.roles:
            return rpc_errors.ROLE_ALREADY_EXIST
        if self.size >= BYTES_MAX:
            return rpc_errors.ACCOUNTS_FULL
        self.put_role(request.name)
        self._advance_auth_revision()
        return None

    def delete_role(
        self, request: pb.AuthRoleDeleteRequest
    ) -> Generator[None, None, Rejection | None]:
        """
        Delete a role and revoke it from all users, yielding between batches.

        The users keep the role until the generator finishes.
        """
        name = request.role
        if self.enabled and name == ROOT:
            return rpc_errors.INVALID_AUTH_MGMT
        grants = self.roles.get(name)
        if grants is None:
            return rpc_errors.ROLE_NOT_FOUND
        updated_users: dict[str, User] = {}
        for at, user in enumerate(self.users.values(), 1):
            if name in user.roles:
                other = updated_users[user.name] = _user_without_role(user, name)
                self._update_size_and_checksum(user.encode(), -1)
                self._update_size_and_checksum(other.encode(), 1)
            if not at % _STEP_ITEMS:
                yield
        for at, (key_range, kind) in enumerate(grants.items(), 1):
            self._update_size_and_checksum(
                _encode_permission(name, key_range, kind), -1
            )
            if not at % _STEP_ITEMS:
                yield
        self._update_size_and_checksum(_encode_role(name), -1)
        self.users.update(updated_users)
        del self.roles[name]
        self._advance_auth_revision()
        return None

    def _grant_permission(
        self, request: pb.AuthRoleGrantPermissionRequest
    ) -> Rejection | None:
        if not request.HasField("perm"):
            return rpc_errors.PERMISSION_NOT_GIVEN
        permission = request.perm
        key, range_end, kind = permission.key, permission.range_end, permission.permType
        if (
            not key
            or (range_end and range_end != FROM_KEY and range_end <= key)
            or kind not in {_READ, _WRITE, _READWRITE}
        ):
            return rpc_errors.INVALID_AUTH_MGMT
        role = request.name
        if role not in self.roles:
            return rpc_errors.ROLE_NOT_FOUND
        if self.size >= BYTES_MAX:
            return rpc_errors.ACCOUNTS_FULL
        self.put_permission(role, (key, range_end), kind)
        self._advance_auth_revision()
        return None

    def _revoke_permission(
        self, request: pb.AuthRoleRevokePermissionRequest
    ) -> Rejection | None:
        grants = self.roles.get(request.role)
        if grants is None:
            return rpc_errors.ROLE_NOT_FOUND
        key_range = request.key, request.range_end
        if key_range not in grants:
            return rpc_errors.PERMISSION_NOT_GRANTED
        remaining = grants.copy()
        self._update_size_and_checksum(
            _encode_permission(request.role, key_range, remaining.pop(key_range)), -1
        )
        self.roles[request.role] = remaining
        self._advance_auth_revision()
        return None

    # -- Updates that maintain the size and checksum -----------------------------------

    def _update_size_and_checksum(self, item: bytes, sign: int) -> None:
        self.size += sign * (len(item) + _ITEM_BYTES)
        self.checksum += sign * (crc32(item) + 1)

    def put_user(self, user: User) -> None:
        """Add a user, replacing any user with the same name."""
        before = self.users.get(user.name)
        if before is not None:
            self._update_size_and_checksum(before.encode(), -1)
        self.users[user.name] = user
        self._update_size_and_checksum(user.encode(), 1)

    def put_role(self, name: str) -> None:
        """Add a role without permissions."""
        self.roles[name] = {}
        self._update_size_and_checksum(_encode_role(name), 1)

    def put_permission(
        self, role: str, key_range: tuple[bytes, bytes], kind: int
    ) -> None:
        """
        Add a permission to a role, replacing any permission for the same key range.
        """
        grants = self.roles[role].copy()
        before = grants.get(key_range)
        if before is not None:
            self._update_size_and_checksum(
                _encode_permission(role, key_range, before), -1
            )
        grants[key_range] = kind
        self.roles[role] = grants
        self._update_size_and_checksum(_encode_permission(role, key_range, kind), 1)

    # -- Snapshots ---------------------------------------------------------------------

    @property
    def is_auth_unused(self) -> bool:
        """
        True if no user or role was ever created.

        Snapshots then omit the auth data, as they must below its feature level.
        """
        return self.revision == 1

    def encode(self) -> tuple[bytes, Iterator[bytes], Iterator[bytes]]:
        """Encode the current state for a snapshot, as (header, users, roles)."""
        header = pb.StoredAccounts(
            enabled=self.enabled, revision=self.revision, since=self.since
        )
        users, roles = list(self.users.values()), list(self.roles.items())
        return header.SerializeToString(), _encode_users(users), _encode_roles(roles)

    def restore_auth_state(self, data: bytes) -> None:
        """Restore the enabled flag and the auth revisions from a snapshot."""
        header = pb.StoredAccounts.FromString(data)
        self.enabled = header.enabled
        self.revision, self.since = header.revision, header.since

    def restore_user(self, data: bytes) -> None:
        """Restore one user from a snapshot."""
        user = pb.StoredUser.FromString(data)
        name, hashed, roles = user.name, user.password_hash, tuple(user.roles)
        self.put_user(User(name, hashed, roles, since=user.since, created=user.created))

    def restore_role(self, data: bytes) -> None:
        """Restore one snapshot item: either a new role, or one permission of a role."""
        role = pb.StoredRole.FromString(data)
        if not role.HasField("permission"):
            self.put_role(role.name)
            return
        permission = role.permission
        # Update the role's permissions in place. Nothing else refers to the dict during
        # a restore, and copying it for each permission would be slow.
        key_range, kind = (permission.key, permission.range_end), permission.permType
        self.roles[role.name][key_range] = kind
        self._update_size_and_checksum(
            _encode_permission(role.name, key_range, kind), 1
        )


def _user_without_role(user: User, role: str) -> User:
    """Return a copy of a user without the given role."""
    return user._replace(roles=tuple([name for name in user.roles if name != role]))


def _encode_users(users: list[User]) -> Iterator[bytes]:
    for user in users:
        yield user.encode()


def _encode_roles(roles: list[tuple[str, Grants]]) -> Iterator[bytes]:
    for name, grants in roles:
        yield _encode_role(name)
        for key_range, kind in grants.items():
            yield _encode_permission(name, key_range, kind)
