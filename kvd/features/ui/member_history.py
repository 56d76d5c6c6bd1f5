"""
A member's record of past leaders, peer connections and events such as snapshots, for
the web UI.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from enum import Enum
from typing import Final

import attrs

SPANS_MAX: Final = 300
NOTES_MAX: Final = 100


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
    # The following are recorded only if autopilot is enabled.
    DATA_SET_ASIDE = "set-aside"
    ADDED = "added"
    PROMOTED = "promoted"
    DEMOTED = "demoted"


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
        self._notes.append(note)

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
        return list(self._notes)
