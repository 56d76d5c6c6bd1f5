"""The moments at which leases end, in order; for a million of them."""

from __future__ import annotations

from itertools import chain, islice
from typing import Final

from kvd.base.sorted_map import SortedMap

EXPIRIES_PER_SECOND_MAX: Final = 750
"""Maximum number of leases that end in one second, where an election moves their end."""

_ID_BITS: Final = 64
_ID_MASK: Final = (1 << _ID_BITS) - 1
_NEGATIVE: Final = 1 << (_ID_BITS - 1)
_RUNS_FREED: Final = 10  # in one step; each has about 700 leases
# Number of dicts that share the deadlines: growing one dict of a million takes too long.
_SHARDS: Final = 256


def _sort_key(lease_id: int, seconds: float) -> int:
    """Make one number of both, which sorts by time: ``| milliseconds | id, 64 bits |``."""
    return int(seconds * 1000) << _ID_BITS | lease_id & _ID_MASK


def lease_id_of(place: int) -> int:
    """The lease of a place; that of an id is the id itself."""
    lease_id = place & _ID_MASK
    return lease_id - (1 << _ID_BITS) if lease_id & _NEGATIVE else lease_id


class LeaseDeadlines:
    """
    The deadline of each lease, in seconds of the leader's clock, not below 0.

    To change one costs some microseconds, however many there are.
    """

    def __init__(self) -> None:
        self._shards: list[dict[int, int]] = [{} for _ in range(_SHARDS)]
        self._order: SortedMap[int, None] = SortedMap()

    def __len__(self) -> int:
        return sum(map(len, self._shards))

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._shards[lease_id % _SHARDS]

    def get(self, lease_id: int) -> float | None:
        """The lease's deadline, to a millisecond below; None if it has none."""
        place = self._shards[lease_id % _SHARDS].get(lease_id)
        return None if place is None else (place >> _ID_BITS) / 1000

    def set(self, lease_id: int, seconds: float) -> None:
        """Set or move a deadline."""
        places = self._shards[lease_id % _SHARDS]
        before = places.get(lease_id)
        if before is not None:
            self._order.pop(before)
        place = _sort_key(lease_id, seconds)
        places[lease_id] = place
        self._order.put(place, None)

    def forget(self, lease_id: int) -> None:
        """Forget a lease; nothing changes if it is not known."""
        place = self._shards[lease_id % _SHARDS].pop(lease_id, None)
        if place is not None:
            self._order.pop(place)

    def due(self, now: float, limit: int) -> list[int]:
        """The leases whose deadlines have passed, the first ones, at most so many."""
        order, end = self._order, int(now * 1000) << _ID_BITS
        first = order.first()
        if first is None or first >= end:
            return []
        return [
            lease_id_of(place)
            for place in islice(order.iter_from(0), limit)
            if place < end
        ]

    @staticmethod
    def cursor(seconds: float) -> int:
        """The place before all deadlines of this moment, for :meth:`page`."""
        return int(seconds * 1000) << _ID_BITS

    def page(self, cursor: int, limit: int) -> tuple[list[tuple[int, float]], int]:
        """
        List some leases with their deadlines, in that order, beginning at a place.

        :returns: with the next cursor; 0 if these were the last ones.
        """
        places = list(islice(self._order.iter_from(cursor), limit))
        leases = [(lease_id_of(place), (place >> _ID_BITS) / 1000) for place in places]
        return leases, places[-1] + 1 if len(places) == limit else 0

    def sort_keys(self) -> list[int]:
        """The places of all leases, in the order of their deadlines; see :func:`lease_id_of`."""
        return list(chain.from_iterable(self._order.runs()))

    def free(self, limit: int) -> bool:
        """
        Forget about so many leases; false once there are none left.

        To free a million at once would take long. Nothing else may be done afterwards.
        """
        shards = self._shards
        while shards and limit > 0:
            limit -= len(shards.pop())
        for _ in range(_RUNS_FREED):
            self._order.free_run()
        return bool(shards or self._order)


class DeadlineSpreader:
    """Moves deadlines later, so that few of them fall into any second."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        # For each second that is full of deadlines, a later second at which to look for room.
        self._later: dict[int, int] = {}

    def schedule(self, deadline: float) -> float:
        """Take the first free place that is not before a deadline."""
        second = int(deadline)
        later, passed = self._later, []
        while second in later:
            passed.append(second)
            second = later[second]
        for full in passed:
            later[full] = second
        count = self._counts.get(second, 0)
        self._counts[second] = count + 1
        if count + 1 >= EXPIRIES_PER_SECOND_MAX:
            del self._counts[second]
            later[second] = second + 1
        return max(deadline, second + count / EXPIRIES_PER_SECOND_MAX)
