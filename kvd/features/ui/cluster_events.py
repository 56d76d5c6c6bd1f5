"""Describes elections, outages, snapshots and other cluster events for the web UI."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from kvd.features.ui.member_history import Incident, IncidentRecord
from kvd.features.ui.metric_rings import SampledMetric, Samples
from kvd.features.ui.state_history import LeadershipPeriod, MemberState, StateSpan
from kvd.health.formatting import (
    format_seconds,
    format_size,
    join_names,
    pluralize,
)

NEAR_MS: Final = 15_000
"""
A slow fsync or event-loop stall is reported as the cause of a cluster event only if it
occurred within this many ms of the event.
"""
TOGETHER_MS: Final = 60_000
"""Snapshots by several members within this time are reported as one event."""
SLOW_MS: Final = 500
"""An fsync or event-loop stall this long may explain a loss of leadership."""
GAP_MS: Final = 500
"""
An election event mentions the time without a leader only if it is at least this long.
"""


@attrs.frozen
class ClusterEvent:
    """
    A cluster event, described in one sentence.

    :ivar time: milliseconds since the epoch.
    :ivar kind: selects the icon in the web UI.
    """

    time: int
    text: str
    kind: str


def build_cluster_events(
    *,
    names: Mapping[int, str],
    former: Mapping[int, str],
    leaderships: Sequence[LeadershipPeriod],
    state_histories: Mapping[int, Sequence[StateSpan]],
    notes: Iterable[IncidentRecord],
) -> list[ClusterEvent]:
    """
    Build the list of cluster events from the members' histories, oldest first.

    :param names: the names of the current members, by ID.
    :param former: the names of recently removed members, by ID.
    """
    ordered = sorted(notes, key=lambda note: note.time)
    noted = [note for note in ordered if note.member_id in names]
    all_names = {**former, **names}
    found = [*_election_events(all_names, leaderships), *_snapshot_events(names, noted)]
    # Each remaining member records the removal of a member. Use the earliest record.
    removals = {
        note.member_id: note.time
        for note in reversed(ordered)
        if note.incident is Incident.REMOVED
    }
    for member_id, time in removals.items():
        gone = all_names.get(member_id, f"{member_id:x}")
        found.append(
            ClusterEvent(time, f"{gone} was removed from the cluster.", "lost")
        )
    for member_id, history in state_histories.items():
        lags = [
            note
            for note in noted
            if note.incident is Incident.RECONNECTED and note.member_id == member_id
        ]
        found += _reachability_events(names[member_id], history, lags)
    for note in noted:
        if note.incident in _INCIDENT_MESSAGES:
            kind, text = _INCIDENT_MESSAGES[note.incident]
            message = text.format(names[note.member_id], format_size(note.number))
            found.append(ClusterEvent(note.time, message, kind))
    return sorted(found, key=lambda note: (note.time, note.text))


_INCIDENT_MESSAGES: Final = {
    Incident.LOW_SPACE: (
        "disk-space",
        "{0} is rejecting writes: only {1} of disk space is free.",
    ),
    Incident.SPACE_RECOVERED: ("disk-space", "{0} has enough disk space again."),
    Incident.NO_VOTES: ("votes", "{0} is campaigning but receives no votes."),
    Incident.CAUGHT_UP: ("back", "{0} has caught up."),
    Incident.DATA_SET_ASIDE: (
        "lost",
        "{0} moved its unusable data aside, and rejoined.",
    ),
    Incident.ADDED: ("back", "{0} joined the cluster."),
    Incident.PROMOTED: ("back", "{0} was promoted to a voting member."),
    Incident.DEMOTED: ("lost", "{0} was demoted to a learner."),
}
"""
The icon and the message that the web UI shows for each kind of recorded event, such as
low disk space.

The template's arguments are a member name and a size.
"""


def _election_events(
    names: Mapping[int, str], leaderships: Sequence[LeadershipPeriod]
) -> Iterable[ClusterEvent]:
    before: LeadershipPeriod | None = None
    for leadership in leaderships:
        name = names.get(leadership.member_id, f"{leadership.member_id:x}")
        gap = leadership.begin - before.end if before is not None else 0
        without = (
            f", after {format_seconds(gap / 1000)} without a leader"
            if gap >= GAP_MS
            else ""
        )
        yield ClusterEvent(
            leadership.begin,
            f"{name} became leader in term {leadership.term}{without}.",
            "election",
        )
        before = leadership


def explain_lost_leadership(
    names: Mapping[int, str],
    leaderships: Sequence[LeadershipPeriod],
    samples: Mapping[int, Samples],
) -> Iterator[ClusterEvent]:
    """
    Yield a cluster event for each leader that lost leadership around the time of a slow
    fsync or an event-loop stall, naming that as the cause.
    """
    for leadership in leaderships[:-1]:
        own = samples.get(leadership.member_id)
        if own is None or leadership.member_id not in names:
            continue
        for metric, why in _REASONS.items():
            duration_ms = _longest_stall_or_fsync_near(leadership.end, own, metric)
            if duration_ms >= SLOW_MS:
                text = why.format(
                    names[leadership.member_id], format_seconds(duration_ms / 1000)
                )
                yield ClusterEvent(leadership.end, text, "lost")
                break


_REASONS: Final = {
    SampledMetric.SYNC_MS: "{0} lost leadership: an fsync took {1}.",
    SampledMetric.LOOP_MS: "{0} lost leadership: its event loop stalled for {1}.",
}


def _longest_stall_or_fsync_near(
    time: int, samples: Samples, metric: SampledMetric
) -> float:
    """Return the longest fsync or event-loop stall around ``time``, in ms."""
    step_ms = samples.step_seconds * 1000
    slowest = 0.0
    for slot, duration_ms in enumerate(samples.values_of(metric), samples.first):
        # A metric sample tells only in which interval a slow fsync or stall ended, so
        # assume that it could have ended at any time in that interval.
        end = (slot + 1) * step_ms
        if (
            duration_ms > slowest
            and end - step_ms - duration_ms - NEAR_MS <= time <= end + NEAR_MS
        ):
            slowest = duration_ms
    return slowest


def _reachability_events(
    name: str, history: Sequence[StateSpan], lags: Sequence[IncidentRecord]
) -> Iterable[ClusterEvent]:
    for number, span in enumerate(history):
        before = history[number - 1].state if number else MemberState.UNKNOWN
        if span.state is MemberState.UNREACHABLE and number:
            yield ClusterEvent(span.begin, f"{name} became unreachable.", "lost")
        elif (
            span.state is not MemberState.UNREACHABLE
            and before is MemberState.UNREACHABLE
        ):
            behind = [
                f", {pluralize(note.number, 'entry')} behind"
                for note in lags
                if abs(note.time - span.begin) <= NEAR_MS
            ]
            yield ClusterEvent(
                span.begin, f"{name} is reachable again{''.join(behind[:1])}.", "back"
            )


def _snapshot_events(
    names: Mapping[int, str], notes: Iterable[IncidentRecord]
) -> Iterable[ClusterEvent]:
    """
    Yield snapshot events, merging snapshots that members wrote at about the same time.
    """
    together: list[IncidentRecord] = []
    written = [grouped for grouped in notes if grouped.incident is Incident.SNAPSHOT]
    for number, note in enumerate(written):
        together.append(note)
        following = written[number + 1 : number + 2]
        if following and following[0].time - together[0].time <= TOGETHER_MS:
            continue
        wrote = sorted({names[grouped.member_id] for grouped in together})
        who = "All members" if len(wrote) == len(names) > 1 else join_names(wrote)
        text = f"{who} wrote a snapshot of {format_size(note.number)}."
        yield ClusterEvent(note.time, text, "snapshot")
        together = []
