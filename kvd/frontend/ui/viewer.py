"""The authenticated user of a web UI request, and the keys that the user may read."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from typing import Literal, TypeAlias

import attrs

from kvd.frontend.ui.readable_keys import EVERY_KEY, ReadableKeys
from kvd.net.http.exchange import Request
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.permissions import UserPermissions
from kvd.store.v2.accounts import GUEST
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.commands import V2Identity
from kvd.store.v2.permissions import EVERYTHING, NOTHING, OptionalStrings, Permissions

AuthMethod: TypeAlias = Literal["password", "certificate", "nobody"]


VisibleNames: TypeAlias = tuple[frozenset[str], tuple[str, ...]] | None
"""
The names in a directory that a user may see, as (exact names, name prefixes), or None
if all are visible.
"""


def is_visible(name: str, seen: VisibleNames) -> bool:
    """Return whether a directory entry is among those that the user may see."""
    if seen is None:
        return True
    names, prefixes = seen
    return name in names or name.startswith(prefixes)


@attrs.frozen(slots=False)
class ReadableTree:
    """
    The part of the v2 tree that a web UI user may read, at one point in time.

    :ivar permissions: the combined permissions of the viewer's roles.
    """

    permissions: Permissions

    # The read patterns are split into exact paths and prefixes, so that thousands of
    # paths can be checked quickly.

    @cached_property
    def _exact_paths(self) -> frozenset[str]:
        return frozenset(filter(None, self.permissions.read or ()))

    @cached_property
    def _prefixes(self) -> tuple[str, ...]:
        patterns = self.permissions.read or ()
        return tuple(pattern[:-1] for pattern in patterns if pattern.endswith("*"))

    def can_read(self, path: str) -> bool:
        """
        Return whether the viewer may read a path, with or without a trailing slash.
        """
        whole, other = self._exact_paths, f"{path}/"
        return other.startswith(self._prefixes) or path in whole or other in whole

    def can_list(self, path: str) -> bool:
        """Return whether a path is readable, or is an ancestor of a readable path."""
        if self.can_read(path):
            return True
        below = _with_trailing_slash(path)
        return any(pattern.startswith(below) for pattern in self.permissions.read or ())

    def can_read_subtree(self, path: str) -> bool:
        """Return whether the viewer may read everything in a directory."""
        return self.visible_names_in(path) is None

    def visible_names_in(self, path: str) -> VisibleNames:
        """
        Return the names in a directory for which :meth:`can_list` is true.

        Pass the result to :func:`is_visible` to check many names quickly.
        """
        above = _with_trailing_slash(path)
        if above.startswith(self._prefixes):
            return None
        whole, prefixes = set(), []
        for pattern in self.permissions.read or ():
            if pattern.startswith(above):
                name, slash, _ = pattern[len(above) :].partition("/")
                if name.endswith("*") and not slash:
                    prefixes.append(name[:-1])
                else:
                    whole.add(name)
        return frozenset(whole), tuple(prefixes)


WHOLE_TREE = ReadableTree(EVERYTHING)


@attrs.frozen
class Viewer:
    """
    The user who made a web UI request.

    Permissions are evaluated on each access, with the same rules as in the v2 and v3
    APIs.

    :ivar user_of_v3: the authenticated v3 user's name, or an empty string.
    """

    _principal: V2Identity
    user_of_v3: str
    _request: Request
    _auth: AuthStore
    _v3: V3

    @property
    def user(self) -> str:
        """The v2 or v3 user name, or an empty string for a guest."""
        return self._principal.user or self.user_of_v3

    @property
    def auth_method(self) -> AuthMethod:
        """How the user was authenticated."""
        if not self.user:
            return "nobody"
        return "password" if self._request.headers.authorization else "certificate"

    @property
    def is_root(self) -> bool:
        """
        Whether the user has full v2 access. Everyone has it while v2 auth is disabled.
        """
        return self._auth.is_root(self._principal)

    @property
    def _v3_permissions(self) -> UserPermissions | None:
        """The permissions of the v3 user, or None if there is no such user."""
        accounts = self._v3.accounts
        user = accounts.users.get(self.user_of_v3) if accounts.enabled else None
        return None if user is None else accounts.effective_permissions(user)

    @property
    def is_v3_root(self) -> bool:
        """
        Whether the user has full v3 access.

        While v3 authentication is disabled, anyone with full v2 access has it.
        """
        if not self._v3.accounts.enabled:
            return self.is_root
        permissions_v3 = self._v3_permissions
        return permissions_v3 is not None and permissions_v3.is_root

    @property
    def readable_v3_keys(self) -> ReadableKeys | None:
        """The v3 keys that the viewer may read, or None if no range is readable."""
        if self.is_v3_root:
            return ReadableKeys(self._v3, EVERY_KEY)
        permissions_v3 = self._v3_permissions
        if permissions_v3 is None or not permissions_v3.read.size:
            return None
        return ReadableKeys(self._v3, permissions_v3.read)

    def can_read_v3(self, path: str) -> bool:
        """Return whether the viewer may read a v3 key."""
        keys = self.readable_v3_keys
        return keys is not None and keys.can_read(path)

    @property
    def may_write(self) -> bool:
        """Whether the viewer may write at least one key in either API."""
        permissions_v3 = self._v3_permissions
        if permissions_v3 is not None and (
            permissions_v3.is_root or permissions_v3.write.size
        ):
            return True
        is_open = self._auth.enabled or not self._v3.accounts.enabled
        return is_open and bool(self.permissions.write)

    @property
    def readable_tree(self) -> ReadableTree:
        """
        The currently readable part of the v2 tree, for checking many paths at once.
        """
        return WHOLE_TREE if self.is_root else ReadableTree(self.permissions)

    @property
    def permissions(self) -> Permissions:
        """The combined v2 permissions of the viewer's roles, with sorted patterns."""
        if self.is_root:
            return EVERYTHING
        roles: OptionalStrings = (GUEST,)
        if self._principal.user:
            user = self._auth.user(self._principal.user)
            if user is None or user.since > self._principal.index:
                return NOTHING
            roles = user.roles
        have = [role.permissions for role in map(self._auth.role, roles or ()) if role]
        return Permissions(
            _merge_patterns(granted.read for granted in have),
            _merge_patterns(granted.write for granted in have),
        )


def _merge_patterns(patterns: Iterable[OptionalStrings]) -> tuple[str, ...]:
    return tuple(sorted({text for texts in patterns for text in texts or ()}))


def _with_trailing_slash(path: str) -> str:
    return path if path.endswith("/") else f"{path}/"
