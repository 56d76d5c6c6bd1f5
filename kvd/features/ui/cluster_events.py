"""Describes elections, outages, snapshots and other cluster events for the web UI."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from math import inf
from typing import Final

import attrs

from kvd.features.ui.member_history import (
    MILESTONES,
    Incident,
    IncidentRecord,
    PeerState,
    PeerStateInterval,
)
from kvd.features.ui.member_report import MemberReport
from kvd.features.ui.metric_rings import SampledMetric, Samples
from kvd.features.ui.state_history import (
    START_MS,
    LeadershipPeriod,
    MemberState,
    StateSpan,
)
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
TOGETHER_LINKS_MS: Final = 3_000
"""Members notice the same change of the network within this time of each other."""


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
    ordered = _without_repeated_milestones(notes)
    noted = [note for note in ordered if note.member_id in names]
    all_names = {**former, **names}
    found = [*_election_events(all_names, leaderships), *_snapshot_events(names, noted)]
    for member_id, history in state_histories.items():
        own = [note for note in noted if note.member_id == member_id]
        found += _reachability_events(names[member_id], history, own)
    for note in ordered:
        is_listed = note.member_id in names or note.incident in MILESTONES
        if is_listed and note.incident in _INCIDENT_MESSAGES:
            kind, text = _INCIDENT_MESSAGES[note.incident]
            name = all_names.get(note.member_id, f"{note.member_id:x}")
            message = text.format(name, format_size(note.number))
            found.append(ClusterEvent(note.time, message, kind))
    return sorted(found, key=lambda event: event.time)


def _without_repeated_milestones(
    notes: Iterable[IncidentRecord],
) -> list[IncidentRecord]:
    """Order the notes by time, and keep only the earliest record of each milestone."""
    earliest: dict[object, IncidentRecord] = {}
    for note in sorted(notes, key=lambda note: note.time):
        key = note.identity if note.incident in MILESTONES else note
        earliest.setdefault(key, note)
    return list(earliest.values())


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
    Incident.ADDED: ("back", "{0} was added to the cluster."),
    Incident.JOINED: ("back", "{0} joined the cluster."),
    Incident.REMOVED: ("lost", "{0} was removed from the cluster."),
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
        is_end_known = before is not None and before.end > before.begin
        gap = leadership.begin - before.end if before and is_end_known else 0
        without = (
            f", after {format_seconds(gap / 1000)} without a leader"
            if gap >= GAP_MS
            else ""
        )
        text = f"{name} became leader in term {leadership.term}{without}."
        if not leadership.is_begin_known:
            text = f"{name} had become leader in term {leadership.term} by this time."
        yield ClusterEvent(leadership.begin, text, "election")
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
    name: str, history: Sequence[StateSpan], notes: Sequence[IncidentRecord]
) -> Iterator[ClusterEvent]:
    """
    Yield the outages of one member. Its absence before it joined is none.

    :param notes: the incidents of that member.
    """
    joined = (note.time for note in notes if note.incident is Incident.JOINED)
    first_outage_at = min(joined, default=0) + TOGETHER_LINKS_MS
    for before, span in pairwise(history):
        if span.state is MemberState.UNREACHABLE and span.begin > first_outage_at:
            yield ClusterEvent(span.begin, f"{name} became unreachable.", "lost")
        elif before.state is MemberState.UNREACHABLE and span.begin > first_outage_at:
            behind = [
                f", {pluralize(note.number, 'entry')} behind"
                for note in notes
                if note.incident is Incident.RECONNECTED
                and abs(note.time - span.begin) <= NEAR_MS
            ]
            change = (
                "became reachable" if before is history[0] else "is reachable again"
            )
            yield ClusterEvent(
                span.begin, f"{name} {change}{''.join(behind[:1])}.", "back"
            )


def describe_cut_links(
    names: Mapping[int, str],
    reports: Mapping[int, MemberReport],
    state_histories: Mapping[int, Sequence[StateSpan]],
) -> Iterator[ClusterEvent]:
    """
    Yield the partitions that left every member connected to some other.

    A member that was cut off from all others has events of its own.
    """

    def was_unreachable(member_id: int, begin: int, end: int) -> bool:
        return any(
            span.state is MemberState.UNREACHABLE
            and span.begin - TOGETHER_LINKS_MS < end
            and span.end + TOGETHER_LINKS_MS > begin
            for span in state_histories[member_id]
        )

    cuts: dict[tuple[int, int], list[PeerStateInterval]] = {}
    for member_id in reports.keys() & names.keys():
        report = reports[member_id]
        for span in report.spans:
            end = report.now if span.end is None else span.end
            if (
                span.view is PeerState.DISCONNECTED
                and span.member_id in names
                and end - span.begin >= TOGETHER_LINKS_MS
                and end >= report.began + START_MS
                and not was_unreachable(member_id, span.begin, end)
                and not was_unreachable(span.member_id, span.begin, end)
            ):
                one, other = sorted((member_id, span.member_id), key=names.__getitem__)
                cuts.setdefault((one, other), []).append(span)
    for (one, other), spans in cuts.items():
        yield from _link_events(f"{names[one]} and {names[other]}", spans)


def _link_events(
    pair: str, spans: Iterable[PeerStateInterval]
) -> Iterator[ClusterEvent]:
    """Yield the events of one link, whose cuts both of its ends may have recorded."""
    reported_until = -inf
    for span in sorted(spans, key=lambda span: span.begin):
        if span.begin < reported_until:
            continue
        yield ClusterEvent(span.begin, f"{pair} could not reach each other.", "lost")
        if span.end is not None:
            yield ClusterEvent(span.end, f"{pair} reached each other again.", "back")
        reported_until = inf if span.end is None else span.end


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
