"""
The cluster's history, as the web UI shows it. Every member holds a copy in memory.

A timeline has two kinds of records. A *period* is a time span during which the cluster
looked the same. A *note* is an event on one member, such as a snapshot.

Only a member that was in contact with a quorum writes periods (see
``timeline_witness.py``), so all periods are equally reliable. Merging two copies
therefore needs only one rule. A peer's record is added where this copy has none, and an
existing record is never overwritten. ::

    own copy     |-- A --|                 |-- C --|
    peer's copy      |-- A --|-- B --|-- C --|
    result       |---- A ----|-- B --|----- C -----|
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from enum import Enum, StrEnum
from itertools import batched, takewhile
from operator import attrgetter
from typing import Final, NamedTuple

import attrs

PERIODS_MAX: Final = 1_000
NOTES_MAX: Final = 300
"""The limit for each incident, so that frequent snapshots displace no elections."""
GAP_MS: Final = 3_000
"""Sampling and a normal election leave shorter gaps between two periods than this."""

_BEGIN: Final = attrgetter("begin")
_END: Final = attrgetter("end")


class MemberKind(StrEnum):
    """A member's part in the cluster, in the words of the web UI."""

    VOTER = "voting member"
    LEARNER = "learner"
    READ_REPLICA = "read replica"


class ListedMember(NamedTuple):
    """An entry of the member list, as far as the timeline shows it."""

    member_id: int
    name: str
    kind: MemberKind
    has_run: bool
    peer_urls: str


class ClusterView(NamedTuple):
    """
    What a member that was in contact with a quorum saw.

    :ivar unreachable: the IDs of the members that it could not reach, except those that
        had never started.
    :ivar cut_links: the pairs of IDs of members that had no connection in either
        direction. Each pair appears once, with its IDs in the order of ``members``.
    :ivar is_full: whether the store had reached its quota.
    """

    leader: int
    term: int
    members: tuple[ListedMember, ...]
    unreachable: frozenset[int] = frozenset()
    cut_links: frozenset[tuple[int, int]] = frozenset()
    is_full: bool = False


@attrs.frozen
class Period:
    """A time during which one view held, in milliseconds."""

    begin: int
    end: int
    view: ClusterView

    def shifted(self, ms: int) -> Period:
        """Return this period on a clock that is ``ms`` ahead."""
        return Period(self.begin + ms, self.end + ms, self.view)


class Incident(Enum):
    """The kinds of notes. The comments say what ``Note.number`` means for each."""

    ELECTED = "elected"  # the Raft term
    NO_VOTES = "no-votes"  # the Raft term
    DEPOSED_BY_FSYNC = "slow-fsync"  # its duration in milliseconds
    DEPOSED_BY_STALL = "stall"  # its duration in milliseconds
    SNAPSHOT = "snapshot"  # its size in bytes
    LOW_SPACE = "no-room"  # the free disk space in bytes
    SPACE_RECOVERED = "room"  # the free disk space in bytes
    RECONNECTED = "back"  # the follower's lag in entries when it reconnected
    CAUGHT_UP = "caught-up"
    DATA_SET_ASIDE = "set-aside"


@attrs.frozen
class Note:
    """
    Something that happened to one member, and that only one member writes down.

    :ivar written: the time on its author's clock, which all copies have in common.
    :ivar time: the same time on this copy's clock, in milliseconds.
    """

    incident: Incident
    member_id: int
    number: int
    written: int
    time: int = attrs.field(eq=False)

    def shifted(self, ms: int) -> Note:
        """Return this note on a clock that is ``ms`` ahead."""
        return attrs.evolve(self, time=self.time + ms)


type Record = Period | Note


class Timeline:
    """
    One member's copy of the timeline. Beyond its limits, it drops the oldest records.

    :ivar periods: in the order of time. They never overlap.
    :ivar additions: counts the added records that did not just extend another one.
    """

    def __init__(self) -> None:
        self.periods: Final[list[Period]] = []
        self.additions = 0
        self._notes: dict[Incident, list[Note]] = {item: [] for item in Incident}
        # Each record has a serial number, so that a peer can request what is new to it.
        self._serials: dict[Record, int] = {}
        self._last_serial = 0

    @property
    def notes(self) -> list[Note]:
        """All notes, oldest first."""
        notes = (note for of_kind in self._notes.values() for note in of_kind)
        return sorted(notes, key=attrgetter("time"))

    def records_after(self, serial: int) -> Iterator[tuple[Record, int]]:
        """Yield the records with a higher serial number and their numbers, in order."""
        newer = takewhile(lambda it: it[1] > serial, reversed(self._serials.items()))
        return reversed(list(newer))

    def add(self, record: Record) -> None:
        """Add a note that is new, or the parts of a period that have no record yet."""
        if isinstance(record, Period):
            for begin, end in self._gaps_within(record):
                self._insert(Period(begin, end, record.view))
        elif record not in self._serials:
            notes = self._notes[record.incident]
            insort(notes, record, key=attrgetter("time"))
            self._number(record)
            self.additions += 1
            if len(notes) > NOTES_MAX:
                del self._serials[notes.pop(0)]

    def _gaps_within(self, period: Period) -> list[tuple[int, int]]:
        first = bisect_right(self.periods, period.begin, key=_END)
        last = bisect_left(self.periods, period.end, key=_BEGIN)
        taken = [time for it in self.periods[first:last] for time in (it.begin, it.end)]
        gaps = batched([period.begin, *taken, period.end], 2, strict=True)
        return [(begin, end) for begin, end in gaps if begin < end]

    def _insert(self, period: Period) -> None:
        """Insert a period into a gap, and join it with equal ones that it touches."""
        first = bisect_left(self.periods, period.begin, key=_END)
        last = bisect_right(self.periods, period.end, key=_BEGIN)
        equal = [it for it in self.periods[first:last] if it.view == period.view]
        self.additions += not equal
        for other in equal:
            del self.periods[bisect_left(self.periods, other.begin, key=_BEGIN)]
            del self._serials[other]
            begin, end = min(period.begin, other.begin), max(period.end, other.end)
            period = Period(begin, end, period.view)
        insort(self.periods, period, key=_BEGIN)
        self._number(period)
        if len(self.periods) > PERIODS_MAX:
            del self._serials[self.periods.pop(0)]

    def _number(self, record: Record) -> None:
        self._last_serial += 1
        self._serials[record] = self._last_serial
