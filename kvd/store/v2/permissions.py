"""The permissions of a role: patterns for reading and for writing."""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

# Patterns of keys; None if a client has never given any, which is shown as null.
OptionalStrings: TypeAlias = tuple[str, ...] | None


class Permissions(NamedTuple):
    """
    Patterns of key paths; one that ends with ``*`` stands for all that begins so, an
    empty one for nothing.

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
        Check whether a path may be used.

        :param path: the path as sent, with the slash that it may end with; empty for the root.
        :param recursive: true if all keys below it are used, too, which only a pattern with
            ``*`` allows.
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
    """A granted pattern that is there already; the text names it."""


def grant_permissions(have: Permissions, more: Permissions | None) -> Permissions:
    """
    Join two permissions; sorted, unless there is nothing to grant.

    :raises DuplicatePermissionError: a pattern of ``more`` is in ``have`` already.
    """
    if more is None:
        return have
    return Permissions(
        _add_patterns(have.read, more.read, "read"),
        _add_patterns(have.write, more.write, "write"),
    )


def revoke_permissions(have: Permissions, less: Permissions | None) -> Permissions:
    """Remove patterns; one that is not there is no mistake."""
    if less is None:
        return have
    return Permissions(
        _remove_patterns(have.read, less.read), _remove_patterns(have.write, less.write)
    )


def _add_patterns(
    have: OptionalStrings, more: OptionalStrings, kind: str
) -> tuple[str, ...]:
    patterns = set(have or ())
    for pattern in more or ():
        if pattern in patterns:
            raise DuplicatePermissionError(
                f"Granting duplicate {kind} permission {pattern}"
            )
        patterns.add(pattern)
    return tuple(sorted(patterns))


def _remove_patterns(have: OptionalStrings, less: OptionalStrings) -> tuple[str, ...]:
    return tuple(sorted(set(have or ()).difference(less or ())))
