"""
Writes the cluster's timeline, and decides which member does so.

A member that is cut off sees all others as unreachable, and may still believe that it
leads. A *witness* therefore looks at the cluster only when a quorum has just confirmed
a read index for it. It writes a period between two such samples, and a member counts as
unreachable only if it was so in both.

The witness is the leader, which sends each period to its peers at once. If the leader
keeps no timeline, the member with the lowest ID that does stands in for it.
"""

from collections.abc import Sequence
from functools import partial
from itertools import combinations
from typing import Final

import attrs
from twisted.python.failure import Failure

from kvd.base.class_logger import ClassLogger
from kvd.base.timers import OneShotTimer, Timers
from kvd.errors import Unavailable
from kvd.features.ui.cluster_survey import CLOCK_TOLERANCE_MS
from kvd.features.ui.overview import member_display_name
from kvd.features.ui.timeline import (
    GAP_MS,
    ClusterView,
    Incident,
    ListedMember,
    MemberKind,
    Note,
    Period,
    Timeline,
)
from kvd.features.ui.timeline_exchange import TimelineExchange
from kvd.frontend.admin.member_context import MemberContext
from kvd.replica.interfaces import MemberStatus
from kvd.store.membership.members import MemberRecord
from kvd.store.mvcc.alarms import NO_SPACE

SAMPLES_APART_MS: Final = 750
"""A member that has just reconnected to a quorum gets this long to reach the rest."""


@attrs.define(eq=False, slots=False)
class TimelineWitness:
    """Keeps this member's copy of the timeline."""

    _log = ClassLogger()

    _member: MemberContext

    def __attrs_post_init__(self) -> None:
        self._node = self._member.node
        self._began = self._member.now_ms
        self._began_seconds = self._member.clock.seconds()
        self._timeline = Timeline()
        self._exchange = TimelineExchange(self._member, self._timeline, self._now)
        message = "error while recording the web UI's timeline"
        self._on_failure = partial(self._log.failure, message)
        self._timers = Timers(self._member.clock, self._on_failure)
        self._early_tick = OneShotTimer()
        self._is_confirming = False
        self._sample: tuple[int, ClusterView] | None = None

    def start(self) -> None:
        """Start working once a second, and whenever there is a new leader."""
        self._exchange.start()
        self._timers.every(1.0, self._tick)
        self._node.leadership.on_leader_changed(self._on_leader_changed)

    def stop(self) -> None:
        """Send no more requests."""
        self._timers.stop()
        self._early_tick.cancel()

    def note(self, incident: Incident, number: int = 0, *, about: int = 0) -> None:
        """Write down an incident, about this member unless ``about`` is an ID."""
        now, member_id = self._now(), about or self._node.member_id
        self._timeline.add(Note(incident, member_id, number, now, now))

    @property
    def version(self) -> int:
        """A number that changes whenever there may be a new event."""
        return self._timeline.additions

    def read(self) -> tuple[Sequence[Period], Sequence[Note]]:
        """Return the periods and the notes, oldest first, in wall-clock time."""
        periods, notes = self._timeline.periods, self._timeline.notes
        step_ms = self._member.now_ms - self._now()
        if abs(step_ms) < CLOCK_TOLERANCE_MS:
            return periods, notes
        return (
            [period.shifted(step_ms) for period in periods],
            [note.shifted(step_ms) for note in notes],
        )

    def _now(self) -> int:
        """Return the timeline's time, which ignores later steps of the wall clock."""
        elapsed_seconds = self._member.clock.seconds() - self._began_seconds
        return self._began + round(elapsed_seconds * 1000)

    def _on_leader_changed(self, leader: int) -> None:
        if leader and self._timers.running:
            self._early_tick.start(self._member.clock, 0, self._tick)

    def _tick(self) -> None:
        status = self._node.status()
        quiet_seconds = self._member.clock.seconds() - self._exchange.called_at
        if not status.is_leader and quiet_seconds * 1000 < GAP_MS:
            self._exchange.connections.clear()  # The caller does all the work.
            return
        leader_has_timeline = status.leader in self._exchange.connections
        if not status.leader or leader_has_timeline or self._is_confirming:
            self._exchange.exchange_with(status.connected)
            return
        self._is_confirming = True
        self._node.read_index().addBoth(self._on_read).addErrback(self._on_failure)

    def _on_read(self, result: int | Failure) -> None:
        self._is_confirming = False
        status = self._node.status()
        if isinstance(result, Failure):
            result.trap(Unavailable)
        elif status.leader:
            self._add_sample(self._now(), self._look(status))
        if self._timers.running:
            self._exchange.exchange_with(status.connected)

    def _add_sample(self, now: int, view: ClusterView) -> None:
        if self._sample is not None:
            then, before = self._sample
            if before.term == view.term and now - then < SAMPLES_APART_MS:
                return
            if before.term == view.term and now - then < GAP_MS:
                lasting = view._replace(
                    unreachable=view.unreachable & before.unreachable,
                    cut_links=view.cut_links & before.cut_links,
                )
                self._timeline.add(Period(then, now, lasting))
        self._sample = now, view

    def _look(self, status: MemberStatus) -> ClusterView:
        members = tuple(map(_listed_member, self._member.cluster.members()))
        started = [member.member_id for member in members if member.has_run]
        return ClusterView(
            status.leader,
            status.raft.term,
            members,
            frozenset(started) - status.connected - {self._node.member_id},
            self._find_cut_links(started, status),
            any(kind == NO_SPACE for _, kind in self._member.v3.alarms),
        )

    def _find_cut_links(
        self, member_ids: Sequence[int], status: MemberStatus
    ) -> frozenset[tuple[int, int]]:
        """A link keeps its recorded state unless both of its ends have reported."""
        known = {**self._exchange.connections, self._node.member_id: status.connected}
        periods = self._timeline.periods
        recorded = periods[-1].view.cut_links if periods else frozenset()

        def is_cut(one: int, other: int) -> bool:
            if one in known and other in known:
                return other not in known[one] and one not in known[other]
            return (one, other) in recorded

        return frozenset(pair for pair in combinations(member_ids, 2) if is_cut(*pair))


def _listed_member(record: MemberRecord) -> ListedMember:
    kind = MemberKind.LEARNER if record.learner else MemberKind.VOTER
    return ListedMember(
        record.member_id,
        member_display_name(record),
        MemberKind.READ_REPLICA if record.is_read_replica else kind,
        record.has_run,
        ", ".join(record.peer_urls),
    )
