"""The changes of a store by revision, from the last compaction on."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, TypeAlias

from kvd.base.value_class import ValueClass
from kvd.errors import invariant
from kvd.store.mvcc.records import key_of

# Maximum length of a dict: to let one of a million keys grow takes longer than a turn may.
_PART_MAX: Final = 1 << 15

# Forgotten revisions keep their places in the list until they are more than this number, and more
# than half of the list.
_EMPTY_SLOTS_MAX: Final = 10_000
_FREED_MAX: Final = 1024


class ChangeMap:
    """
    Several changes by key, in the order in which they were made; no key has two.

    There may be a million: they are kept in dicts of bounded size.
    """

    __slots__ = ("_parts", "_size")

    def __init__(self) -> None:
        self._parts: list[dict[bytes, bytes]] = [{}]
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __repr__(self) -> str:
        return f"ChangeMap({self._size} changes)"

    def __bool__(self) -> bool:
        return self._size > 0

    def __contains__(self, key: bytes) -> bool:
        return self.get(key) is not None

    def get(self, key: bytes) -> bytes | None:
        """The change of a key, None if it has none."""
        for part in self._parts:
            change = part.get(key)
            if change is not None:
                return change
        return None

    def __getitem__(self, key: bytes) -> bytes:
        change = self.get(key)
        if change is None:
            raise KeyError(key)
        return change

    def __setitem__(self, key: bytes, change: bytes) -> None:
        """Add the change of another key."""
        part = self._parts[-1]
        if len(part) == _PART_MAX:
            part = {}
            self._parts.append(part)
        part[key] = change
        self._size += 1

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over keys and changes; nothing may be added meanwhile."""
        for part in self._parts:
            yield from part.items()

    def first(self, limit: int) -> list[tuple[bytes, bytes]]:
        """List the first ``limit`` keys with their changes."""
        found: list[tuple[bytes, bytes]] = []
        for part in self._parts:
            for key, change in part.items():
                if len(found) == limit:
                    return found
                found.append((key, change))
        return found

    def values(self) -> Iterator[bytes]:
        """Iterate over the changes; nothing may be added meanwhile."""
        for part in self._parts:
            for change in part.values():  # noqa: UP028 -- native code needs no iterator for this
                yield change

    def copy(self) -> ChangeMap:
        """Return a copy, which stays intact when a compaction frees this map."""
        other = ChangeMap()
        other._parts = [part.copy() for part in self._parts]
        other._size = self._size
        return other

    def key_bytes(self) -> int:
        """Return the total length of all keys."""
        return sum([sum(map(len, part)) for part in self._parts])

    def compact_form(self) -> Changes:
        """The form in which a log keeps these changes: the only one, or this map."""
        return next(iter(self._parts[0].values())) if self._size == 1 else self

    def free(self, limit: int) -> None:
        """Free up to ``limit`` changes of a map that is not read any more, the last first."""
        part = self._parts[-1]
        for _ in range(min(len(part), limit)):
            part.popitem()
            self._size -= 1
        if not part and len(self._parts) > 1:
            self._parts.pop()


Changes: TypeAlias = bytes | ChangeMap
"""The changes of one revision: one (see :mod:`kvd.store.mvcc.records`), or several."""


def iter_changes(changes: Changes) -> Iterator[bytes]:
    """Iterate over the changes of a revision in their order; there may be a million."""
    return iter((changes,)) if isinstance(changes, bytes) else changes.values()


def iter_keyed_changes(changes: Changes) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the changes of a revision with their keys."""
    if isinstance(changes, bytes):
        return iter(((key_of(changes), changes),))
    return changes.items()


OBSERVED_CHANGES_MAX: Final = 1000
"""Maximum number of changes in a :class:`RevisionSummary`."""


class RevisionSummary(ValueClass):
    """
    A revision with its first changes, for parts that remember more than the store does.

    :ivar time_ns: the proposer's clock, ns since the epoch; 0: out of a snapshot, which has
        no times.
    :ivar count: number of all its changes.
    :ivar changes: the first changes, each with its key and the record that was there before.
    """

    __slots__ = ("revision", "time_ns", "count", "changes")

    def __init__(
        self,
        revision: int,
        time_ns: int,
        count: int,
        changes: tuple[tuple[bytes, bytes, bytes | None], ...],
    ) -> None:
        self.revision: Final = revision
        self.time_ns: Final = time_ns
        self.count: Final = count
        self.changes: Final = changes


class ChangeLog:
    """
    The changes of each revision, found by its number.

    :ivar first: the oldest revision that it has.
    """

    def __init__(self, first: int) -> None:
        self.first = first
        self._changes: list[Changes] = []
        # For each revision 1 if it created or deleted keys: counts can skip the others.
        self._key_set_changed = bytearray()
        self._discarded = 0

    @property
    def end(self) -> int:
        """The revision after the last."""
        return self.first + len(self._changes) - self._discarded

    def append(self, changes: Changes, *, key_set_changed: bool) -> None:
        """
        Add the changes of the next revision.

        :param key_set_changed: keys were created or deleted.
        """
        self._changes.append(changes)
        self._key_set_changed.append(key_set_changed)

    def at(self, revision: int) -> Changes:
        """The changes of a revision."""
        invariant(
            self.first <= revision < self.end,
            "the requested revision is not in the retained history",
        )
        return self._changes[revision - self.first + self._discarded]

    def change_at(self, revision: int, key: bytes) -> bytes:
        """The change of a key in a revision that changed it."""
        changes = self.at(revision)
        return changes if isinstance(changes, bytes) else changes[key]

    def next_key_set_change(self, revision: int) -> int:
        """The first revision from this one on in which keys came or went; 0: none."""
        at = self._key_set_changed.find(
            1, max(revision - self.first, 0) + self._discarded
        )
        return 0 if at < 0 else at - self._discarded + self.first

    def discard_oldest(self) -> None:
        """Forget the oldest revision."""
        self._changes[self._discarded] = b""
        self._discarded += 1
        self.first += 1
        if self._discarded > _EMPTY_SLOTS_MAX and 2 * self._discarded > len(
            self._changes
        ):
            del self._changes[: self._discarded]
            del self._key_set_changed[: self._discarded]
            self._discarded = 0

    def free_some(self) -> bool:
        """Free a part of a log that is not used any more; returns whether there is more."""
        if not self._changes:
            return False
        last = self._changes[-1]
        if isinstance(last, ChangeMap) and len(last) > _FREED_MAX:
            last.free(_FREED_MAX)
        else:
            del self._changes[-_FREED_MAX:]
        return True
