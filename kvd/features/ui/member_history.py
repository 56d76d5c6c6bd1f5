"""
A member's record of past leaders, peer connections and events such as snapshots, for
the web UI.
"""

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from typing import Final

import attrs

from kvd.store.membership.members import MemberRecord

SPANS_MAX: Final = 300
NOTES_MAX: Final = 100
MILESTONES_MAX: Final = 100


class PeerState(Enum):
    """
    A state that a member observed: a peer was connected or disconnected, or a member
    was the leader.
    """

    LEADS = "leads"
    CONNECTED = "heard"
    DISCONNECTED = "missed"


class Incident(Enum):
    """
    The kinds of one-time events that a member records, such as writing a snapshot.

    The comments say what ``IncidentRecord.number`` means for each kind.
    """

    SNAPSHOT = "snapshot"  # recorded with the snapshot's size in bytes
    LOW_SPACE = "no-room"  # recorded with the free disk space in bytes
    SPACE_RECOVERED = "room"  # recorded with the free disk space in bytes
    NO_VOTES = "no-votes"  # recorded with the Raft term
    RECONNECTED = "back"  # the follower's lag in entries when it reconnected
    CAUGHT_UP = "caught-up"
    REMOVED = "removed"
    DATA_SET_ASIDE = "set-aside"  # recorded only by autopilot
    ELECTED = "elected"  # recorded with the Raft term
    ADDED = "added"
    JOINED = "joined"  # the first start of an added member
    PROMOTED = "promoted"
    DEMOTED = "demoted"


MILESTONES: Final = frozenset(
    {Incident.ELECTED, Incident.ADDED, Incident.JOINED, Incident.REMOVED}
)
"""
The incidents that happen once for a member ID and a number. Several members may record
one, or copy it from each other, and the earliest record has the true time.
"""


@attrs.frozen
class PeerStateInterval:
    """
    An interval during which a member was observed in one state.

    :ivar term: the Raft term if the member was the leader, otherwise 0.
    :ivar begin: the start in milliseconds since the epoch.
    :ivar end: the end, or None if the interval is still open.
    """

    view: PeerState
    member_id: int
    term: int
    begin: int
    end: int | None = None


@attrs.frozen
class IncidentRecord:
    """
    One occurrence of an incident, such as a snapshot or a full disk.

    :ivar time: milliseconds since the epoch.
    :ivar member_id: the affected member.
    """

    time: int
    incident: Incident
    member_id: int
    number: int = 0

    @property
    def identity(self) -> tuple[Incident, int, int]:
        """What all records of one milestone have in common."""
        return self.incident, self.member_id, self.number


def membership_changes(
    before: Mapping[int, MemberRecord], after: Mapping[int, MemberRecord]
) -> Iterator[tuple[Incident, int]]:
    """Yield each change between two member lists, with the affected member's ID."""
    for member_id in before.keys() - after.keys():
        yield Incident.REMOVED, member_id
    for member_id, record in after.items():
        old = before.get(member_id)
        if old is None:
            yield Incident.ADDED, member_id
        if record.has_run and not (old and old.has_run):
            yield Incident.JOINED, member_id
        if old and old.learner != record.learner:
            yield Incident.DEMOTED if record.learner else Incident.PROMOTED, member_id


def _time_of(note: IncidentRecord) -> int:
    return note.time


class MemberHistory:
    """
    A bounded history of the peer states and incidents that this member observed.

    :param began: the member's start time, in milliseconds since the epoch.
    """

    def __init__(self, began: int) -> None:
        self.began: Final = began
        self._closed_spans: deque[PeerStateInterval] = deque(maxlen=SPANS_MAX)
        self._open_spans: dict[tuple[PeerState, int, int], int] = {}
        self._notes: deque[IncidentRecord] = deque(maxlen=NOTES_MAX)
        self._milestones: dict[tuple[Incident, int, int], IncidentRecord] = {}

    def record_peer_states(
        self,
        now: int,
        *,
        leader: int,
        term: int,
        others: frozenset[int],
        connected: frozenset[int],
    ) -> None:
        """
        Record the current leader and peer connections, starting a new interval for each
        state that has changed.

        :param leader: the leader's ID, or 0 if there is none.
        :param others: the IDs of the other members.
        :param connected: the IDs of the connected members.
        """
        present = {
            (
                PeerState.CONNECTED if peer in connected else PeerState.DISCONNECTED,
                peer,
                0,
            )
            for peer in others
        }
        if leader:
            present.add((PeerState.LEADS, leader, term))
        for key in self._open_spans.keys() - present:
            self._closed_spans.append(
                PeerStateInterval(*key, begin=self._open_spans.pop(key), end=now)
            )
        for key in present - self._open_spans.keys():
            self._open_spans[key] = now

    def record_incident(self, note: IncidentRecord) -> None:
        """Record a one-time event such as a snapshot, dropping the oldest if full."""
        if note.incident not in MILESTONES:
            self._notes.append(note)
            return
        known = self._milestones.get(note.identity, note)
        self._milestones[note.identity] = min(known, note, key=_time_of)
        if len(self._milestones) > MILESTONES_MAX:
            del self._milestones[min(self._milestones.values(), key=_time_of).identity]

    @property
    def state_intervals(self) -> Sequence[PeerStateInterval]:
        """
        The periods during which each member was seen as leader, connected or
        disconnected. Periods that have not ended come last.
        """
        present = [
            PeerStateInterval(*key, begin=begin)
            for key, begin in self._open_spans.items()
        ]
        return [*self._closed_spans, *present]

    @property
    def incidents(self) -> Sequence[IncidentRecord]:
        """All recorded one-time events, such as snapshots, oldest first."""
        return sorted([*self._milestones.values(), *self._notes], key=_time_of)
