"""A set that knows which client holds most of it, for limits that clients share."""

from collections import OrderedDict
from typing import Final

type Owner = tuple[object, ...]
"""The holder of an item, from the general to the specific, such as (user, address)."""


class FairSet[T]:
    """
    An ordered set whose items are grouped by each part of their owner in turn.

    Every operation takes constant time, however many owners there are. All owners in
    one set must have the same length.

    :ivar items: the items of this set and all its groups, oldest first.
    :ivar groups: the non-empty subsets, by the first part of the owner.
    """

    def __init__(self) -> None:
        self.items: Final[OrderedDict[T, None]] = OrderedDict()
        self.groups: Final[OrderedDict[object, FairSet[T]]] = OrderedDict()
        self._groups_by_size: Final[dict[int, dict[FairSet[T], None]]] = {}
        self.largest_group_size = 0

    def add(self, item: T, owner: Owner) -> None:
        """Add an item that is not in the set."""
        self.items[item] = None
        if owner:
            if owner[0] not in self.groups:
                self.groups[owner[0]] = FairSet()
            group = self.groups[owner[0]]
            group.add(item, owner[1:])
            self._record_size(group, len(group.items) - 1)

    def remove(self, item: T, owner: Owner) -> None:
        """Remove an item that was added with this owner."""
        del self.items[item]
        if owner:
            group = self.groups[owner[0]]
            group.remove(item, owner[1:])
            self._record_size(group, len(group.items) + 1)
            if not group.items:
                del self.groups[owner[0]]

    def _record_size(self, group: FairSet[T], old_size: int) -> None:
        by_size, size = self._groups_by_size, len(group.items)
        if old_size:
            del by_size[old_size][group]
            if not by_size[old_size]:
                del by_size[old_size]
        if size:
            by_size.setdefault(size, {})[group] = None
        # Sizes change by one, so if the only largest group shrinks, it stays a largest.
        if size > self.largest_group_size or self.largest_group_size not in by_size:
            self.largest_group_size = size

    def next_round_robin(self) -> T:
        """Return the oldest item of the next owner. The set must not be empty."""
        if not self.groups:
            return next(iter(self.items))
        key = next(iter(self.groups))
        self.groups.move_to_end(key)
        return self.groups[key].next_round_robin()

    def find_group_to_shrink(self, owner: Owner) -> FairSet[T] | None:
        """
        Return the items of an owner that should give one up for ``owner``, or None.

        At each level, the largest group must have at least two more items than that of
        ``owner``. Otherwise the two would only trade places.
        """
        own = self.groups.get(owner[0]) if owner else None
        if self.largest_group_size > (0 if own is None else len(own.items)) + 1:
            group = self
            while group.groups:
                group = next(iter(group._groups_by_size[group.largest_group_size]))
            return group
        return None if own is None else own.find_group_to_shrink(owner[1:])
