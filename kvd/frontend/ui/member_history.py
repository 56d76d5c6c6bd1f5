"""A member's memory of who led, which members it heard, and what happened to itself."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from enum import Enum
from typing import Final

import attrs

SPANS_MAX: Final = 300
NOTES_MAX: Final = 100


class PeerState(Enum):
    """The view that a member has of another, or of itself, for a while."""

    LEADS = "leads"
    HEARD = "heard"  # there is a connection to the other member
    MISSED = "missed"  # there is none


class Incident(Enum):
    """An incident of a member that no span tells; the number that belongs to it."""

    SNAPSHOT = "snapshot"  # the snapshot's size in bytes
    NO_ROOM = "no-room"  # free bytes
    ROOM = "room"  # free bytes
    NO_VOTES = "no-votes"  # the term
    BACK = "back"  # entries that a follower lacks as it comes back
    CAUGHT_UP = "caught-up"
    REMOVED = "removed"


@attrs.frozen
class StateSpan:
    """
    A stretch of time with one view of one member.

    :ivar term: term in which it led; else 0.
    :ivar begin: time in milliseconds since 1970, as ``end``.
    :ivar end: None: it goes on.
    """

    view: PeerState
    member_id: int
    term: int
    begin: int
    end: int | None = None


@attrs.frozen
class IncidentRecord:
    """
    An incident.

    :ivar time: time in milliseconds since 1970.
    :ivar member_id: the member that it is about.
    """

    time: int
    incident: Incident
    member_id: int
    number: int = 0


class MemberHistory:
    """
    The spans and notes of one member since it started; the oldest go first.

    :param began: time of its start, in milliseconds since 1970.
    """

    def __init__(self, began: int) -> None:
        self.began: Final = began
        self._past: deque[StateSpan] = deque(maxlen=SPANS_MAX)
        self._present: dict[tuple[PeerState, int, int], int] = {}
        self._notes: deque[IncidentRecord] = deque(maxlen=NOTES_MAX)

    def observe(
        self,
        now: int,
        *,
        leader: int,
        term: int,
        others: frozenset[int],
        heard: frozenset[int],
    ) -> None:
        """
        Take in how things are.

        :param leader: 0 for none.
        :param others: the other members of the cluster.
        :param heard: members among them to which there is a connection.
        """
        present = {
            (PeerState.HEARD if peer in heard else PeerState.MISSED, peer, 0)
            for peer in others
        }
        if leader:
            present.add((PeerState.LEADS, leader, term))
        for key in self._present.keys() - present:
            self._past.append(StateSpan(*key, begin=self._present.pop(key), end=now))
        for key in present - self._present.keys():
            self._present[key] = now

    def note(self, note: IncidentRecord) -> None:
        """Add a note."""
        self._notes.append(note)

    @property
    def spans(self) -> Sequence[StateSpan]:
        """All spans, those that go on last."""
        present = [StateSpan(*key, begin=begin) for key, begin in self._present.items()]
        return [*self._past, *present]

    @property
    def notes(self) -> Sequence[IncidentRecord]:
        """All notes, the oldest first."""
        return list(self._notes)
