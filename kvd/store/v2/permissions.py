"""The permissions of a v2 role: key patterns for reading and for writing."""

from typing import NamedTuple

# A list of key patterns or role names. None means never set, and is shown as JSON null.
type OptionalStrings = tuple[str, ...] | None


class Permissions(NamedTuple):
    """
    The key patterns that a role may read and write.

    A trailing ``*`` matches any suffix. An empty pattern matches nothing.

    :ivar read: patterns for GET and HEAD.
    :ivar write: patterns for all other methods.
    """

    read: OptionalStrings = None
    write: OptionalStrings = None

    @property
    def empty(self) -> bool:
        return not self.read and not self.write

    def allow(self, path: str, *, write: bool, recursive: bool) -> bool:
        """
        True if these permissions allow access to a path.

        :param path: the path as sent, including any trailing slash. It is empty for the
            root.
        :param recursive: True for access to a whole subtree, which needs a ``*``
            pattern.
        """
        for pattern in (self.write if write else self.read) or ():
            if pattern.endswith("*"):
                if path.startswith(pattern[:-1]):
                    return True
            elif path == pattern and pattern and not recursive:
                return True
        return False


NOTHING = Permissions()
EVERYTHING = Permissions(("/*",), ("/*",))


class DuplicatePermissionError(ValueError):
    """Raised when a role is granted a pattern that it already has."""


def grant_permissions(current: Permissions, granted: Permissions | None) -> Permissions:
    """
    Return the permissions ``current`` plus the key patterns in ``granted``, sorted.

    :raises DuplicatePermissionError: if ``current`` already contains a pattern of
        ``granted``.
    """
    if granted is None:
        return current
    return Permissions(
        _add_patterns(current.read, granted.read, "read"),
        _add_patterns(current.write, granted.write, "write"),
    )


def revoke_permissions(
    current: Permissions, revoked: Permissions | None
) -> Permissions:
    """
    Return the permissions ``current`` minus the key patterns in ``revoked``.

    Patterns that ``current`` does not contain are ignored.
    """
    if revoked is None:
        return current
    return Permissions(
        _remove_patterns(current.read, revoked.read),
        _remove_patterns(current.write, revoked.write),
    )


def _add_patterns(
    current: OptionalStrings, granted: OptionalStrings, kind: str
) -> tuple[str, ...]:
    patterns = set(current or ())
    for pattern in granted or ():
        if pattern in patterns:
            raise DuplicatePermissionError(
                f"Granting duplicate {kind} permission {pattern}"
            )
        patterns.add(pattern)
    return tuple(sorted(patterns))


def _remove_patterns(
    current: OptionalStrings, revoked: OptionalStrings
) -> tuple[str, ...]:
    return tuple(sorted(set(current or ()).difference(revoked or ())))
