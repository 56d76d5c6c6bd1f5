"""
Caches the combined permissions of sets of roles, in bounded memory.

The accounts are limited to 1 MiB, but thousands of users can each have a role with
thousands of permissions. Users with the same roles therefore share one entry, and all
entries share the keys of a role. An entry then costs two pointers for each of its
ranges, however long the keys are, so counting ranges bounds the memory.
"""

from collections.abc import Mapping
from typing import Final

from kvd.store.mvcc.intervals import Interval, interval
from kvd.store.mvcc.permissions import KeyRanges, UserPermissions
from kvd.store.protobuf.messages import Permission

RANGES_MAX: Final = 1 << 20
"""The number of cached ranges above which the oldest entries are dropped (16 MiB)."""


class PermissionCache:
    """
    Combines the permissions of roles. It must be cleared when any role changes.

    :param roles: the permissions of each role, by role name.
    :ivar size: the number of ranges in all entries.
    """

    def __init__(
        self,
        roles: Mapping[str, Mapping[tuple[bytes, bytes], int]],
        root_role: str,
        ranges_max: int = RANGES_MAX,
    ) -> None:
        self._roles: Final = roles
        self._root_role: Final = root_role
        self._ranges_max: Final = ranges_max
        self._entries: Final[dict[tuple[str, ...], UserPermissions]] = {}
        self._intervals: Final[dict[str, list[tuple[Interval, int]]]] = {}
        self.size = 0

    def permissions_of(self, roles: tuple[str, ...]) -> UserPermissions:
        """Return the combined permissions of a user who has these roles."""
        permissions = self._entries.get(roles)
        if permissions is None:
            permissions = UserPermissions(
                roles,
                is_root=self._root_role in roles,
                read=KeyRanges(self.granted_ranges(roles, write=False)),
                write=KeyRanges(self.granted_ranges(roles, write=True)),
            )
            self.size += _count_ranges(permissions)
            while self.size > self._ranges_max and self._entries:
                self.size -= _count_ranges(self._entries.pop(next(iter(self._entries))))
            self._entries[roles] = permissions
        return permissions

    def granted_ranges(self, roles: tuple[str, ...], *, write: bool) -> list[Interval]:
        """Return the ranges that roles may read, or write, as they were granted."""
        other_kind = Permission.READ if write else Permission.WRITE
        return [
            keys
            for role in roles
            for keys, kind in self._intervals_of(role)
            if kind != other_kind
        ]

    def clear(self) -> None:
        """Forget everything that was derived from the roles."""
        self._entries.clear()
        self._intervals.clear()
        self.size = 0

    def _intervals_of(self, role: str) -> list[tuple[Interval, int]]:
        found = self._intervals.get(role)
        if found is None:
            found = self._intervals[role] = [
                (interval(key, range_end), kind)
                for (key, range_end), kind in self._roles.get(role, {}).items()
            ]
        return found


def _count_ranges(permissions: UserPermissions) -> int:
    return permissions.read.size + permissions.write.size
