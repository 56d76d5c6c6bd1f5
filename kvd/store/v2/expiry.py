"""
Expiry times: etcd's arithmetic for them, in 64 bits as Go does it, and those of a store's
nodes, soonest first.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from kvd.base.sorted_map import SortedMap

SECOND_NS = 1_000_000_000
_TWO_64 = 1 << 64
_TWO_63 = 1 << 63
# An instant before 2000-01-01 UTC means "permanent" where a node is created or set.
EARLIEST_NS = 946_684_800 * SECOND_NS
_LEAST = (-(1 << 64), "")


def _to_int64(number: int) -> int:
    """The number as it looks in a signed 64-bit register."""
    return (number + _TWO_63) % _TWO_64 - _TWO_63


def expiration_from_ttl(now_ns: int, ttl_seconds: int) -> int | None:
    """
    The instant ``ttl_seconds`` from now as a :class:`~kvd.store.v2.commands.Command`
    has it.

    Seconds beyond 292 years wrap, as in etcd. Set, create and in-order create take a
    result before the year 2000 as permanent, update and compareAndSwap literally: the
    store decides that when it applies the command.

    :param ttl_seconds: 0..2^64-1.
    :returns: ns since the epoch, signed 64-bit; None for the instant 0, which etcd
        cannot tell from "no ttl".
    """
    return _to_int64(now_ns + _to_int64(ttl_seconds * SECOND_NS)) or None


def created_expiration(expiration_ns: int | None) -> int | None:
    """The expiry that set and create give a node: before the year 2000 is permanent."""
    if expiration_ns is not None and expiration_ns < EARLIEST_NS:
        return None
    return expiration_ns


class ExpiryIndex:
    """
    The nodes that are not permanent, grouped by the directory they are in.

    ::

        groups     directory -> {(expiration, name), ...}     ordered
        soonest    {(expiration, path, directory), ...}       the first of each group
        paths      {directory, ...}                           to find those below one

    A removed directory takes its groups along without a look at their members, so that
    removing a million keys with TTLs is as quick as removing one.
    """

    def __init__(self) -> None:
        self._groups: dict[str, SortedMap[tuple[int, str], None]] = {}
        self._paths: SortedMap[str, None] = SortedMap()
        self._soonest: SortedMap[tuple[int, str, str], None] = SortedMap()

    def __len__(self) -> int:
        return sum(len(group) for group in self._groups.values())

    def add(self, expiration_ns: int, path: str) -> None:
        directory, _, name = path.rpartition("/")
        group = self._groups.get(directory)
        if group is None:
            group = self._groups[directory] = SortedMap()
            self._paths.put(directory, None)
        before = group.first()
        group.put((expiration_ns, name), None)
        self._update_soonest(directory, before, group.first())

    def discard(self, expiration_ns: int, path: str) -> None:
        """Forget the expiry of a node; nothing changes if it has none."""
        directory, _, name = path.rpartition("/")
        group = self._groups.get(directory)
        if group is not None:
            before = group.first()
            group.pop((expiration_ns, name))
            self._update_soonest(directory, before, group.first())
            if not group:
                del self._groups[directory]
                self._paths.pop(directory)

    def move(self, path: str, old: int | None, new: int | None) -> None:
        """Change the expiry of the node at a path; None is never."""
        if old is None:
            if new is not None:
                self.add(new, path)
        elif new is None:
            self.discard(old, path)
        else:
            directory, _, name = path.rpartition("/")
            group = self._groups[directory]
            before = group.first()
            group.pop((old, name))
            group.put((new, name), None)
            self._update_soonest(directory, before, group.first())

    def first(self) -> tuple[int, str] | None:
        """
        The node that expires first, by path among equals; None if everything is
        permanent.
        """
        soonest = self._soonest.first()
        return soonest and (soonest[0], soonest[1])

    def due(self, time_ns: int, *, limit: int) -> int:
        """Count the nodes that expire up to ``time_ns``, but not beyond ``limit``."""
        found = 0
        for soonest, _, directory in self._soonest.iter_from((*_LEAST, "")):
            if soonest > time_ns or found >= limit:
                break
            for expiration, _ in self._groups[directory].iter_from(_LEAST):
                if expiration > time_ns or found >= limit:
                    break
                found += 1
        return found

    def discard_subtree(self, path: str) -> list[SortedMap[tuple[int, str], None]]:
        """
        Forget a removed directory with all it held; returns the objects to dispose of.
        """
        below = path + "/"
        gone = [path] if path in self._groups else []
        for directory in self._paths.iter_from(below):
            if not directory.startswith(below):
                break
            gone.append(directory)
        discarded = []
        for directory in gone:
            group = self._groups.pop(directory)
            self._paths.pop(directory)
            self._update_soonest(directory, group.first(), None)
            discarded.append(group)
        return discarded

    def drain(self) -> Iterator[SortedMap[Any, None]]:
        """Take everything out for disposal; this object cannot be used afterwards."""
        while self._groups:
            yield self._groups.popitem()[1]
        yield self._paths
        yield self._soonest

    def _update_soonest(
        self,
        directory: str,
        before: tuple[int, str] | None,
        after: tuple[int, str] | None,
    ) -> None:
        """Adjust a directory's place after its first member has changed."""
        if before != after:
            if before is not None:
                self._soonest.pop((*_expiration_and_path(directory, before), directory))
            if after is not None:
                self._soonest.put(
                    (*_expiration_and_path(directory, after), directory), None
                )


def _expiration_and_path(
    directory: str, member: tuple[int, str] | None
) -> tuple[int, str]:
    """Expiration and path of a group's member."""
    expiration, name = member or _LEAST
    return expiration, f"{directory}/{name}"
