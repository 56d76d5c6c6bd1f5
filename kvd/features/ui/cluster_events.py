"""
Describes the timeline as a list of cluster events for the web UI.

Each note is an event, and so is each difference between two consecutive periods.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from operator import attrgetter
from typing import Final

import attrs

from kvd.features.ui.timeline import (
    GAP_MS,
    ClusterView,
    Incident,
    ListedMember,
    MemberKind,
    Note,
    Period,
)
from kvd.health.formatting import (
    format_seconds,
    format_size,
    join_names,
    pluralize,
)

TOGETHER_MS: Final = 60_000
"""Snapshots by several members within this time are reported as one event."""
UNDATED_MS: Final = 10_000
"""After this long without a record, the time of a change counts as unknown."""

_NOTE_TEXTS: Final = {
    Incident.NO_VOTES: "{name} is campaigning but receives no votes.",
    Incident.DEPOSED_BY_FSYNC: "{name} lost leadership: an fsync took {duration}.",
    Incident.DEPOSED_BY_STALL: (
        "{name} lost leadership: its event loop stalled for {duration}."
    ),
    Incident.LOW_SPACE: (
        "{name} is rejecting writes: only {size} of disk space is free."
    ),
    Incident.SPACE_RECOVERED: "{name} has enough disk space again.",
    Incident.RECONNECTED: "{name} is catching up, {entries} behind.",
    Incident.CAUGHT_UP: "{name} has caught up.",
    Incident.DATA_SET_ASIDE: "{name} moved its unusable data aside, and rejoined.",
}
_KIND_CHANGES: Final = {
    MemberKind.VOTER: "was promoted to a voting member",
    MemberKind.LEARNER: "was demoted to a learner",
    MemberKind.READ_REPLICA: "became a read replica",
}


@attrs.frozen
class ClusterEvent:
    """
    A cluster event, described in one sentence.

    :ivar time: milliseconds since the epoch.
    """

    time: int
    text: str


class MemberNames(dict[int, str]):
    """The latest name of each current or former member, or else its ID."""

    def __init__(self, periods: Iterable[Period], current: Mapping[int, str]) -> None:
        for period in periods:
            self.update((it.member_id, it.name) for it in period.view.members)
        self.update(current)

    def __missing__(self, member_id: int) -> str:
        return f"{member_id:x}"


def build_cluster_events(
    periods: Sequence[Period], notes: Sequence[Note], names: MemberNames
) -> list[ClusterEvent]:
    """Describe the periods and notes of a timeline. All three are oldest first."""
    events = [*_election_events(periods, notes, names), *_snapshot_events(notes, names)]
    for before, after in pairwise(periods):
        when = " by this time" if after.begin - before.end >= UNDATED_MS else ""
        events += (
            ClusterEvent(after.begin, f"{text}{when}.")
            for text in _describe_changes(before.view, after.view, names)
        )
    for note in notes:
        if template := _NOTE_TEXTS.get(note.incident):
            text = template.format(
                name=names[note.member_id],
                duration=format_seconds(note.number / 1000),
                size=format_size(note.number),
                entries=pluralize(note.number, "entry"),
            )
            events.append(ClusterEvent(note.time, text))
    return sorted(events, key=attrgetter("time"))


def _describe_changes(
    before: ClusterView, after: ClusterView, names: MemberNames
) -> Iterator[str]:
    earlier = {member.member_id: member for member in before.members}
    listed = {member.member_id for member in after.members}
    for member in after.members:
        for change in _member_changes(earlier.get(member.member_id), member):
            yield f"{names[member.member_id]} {change}"
    for member_id in sorted(earlier.keys() - listed):
        kind = earlier[member_id].kind
        yield f"{names[member_id]}, a {kind}, was removed from the cluster"
    for member_id in sorted((before.unreachable ^ after.unreachable) & listed):
        is_lost = member_id in after.unreachable
        change = "became unreachable" if is_lost else "is reachable again"
        yield f"{names[member_id]} {change}"
    for link in sorted(before.cut_links ^ after.cut_links):
        if listed.issuperset(link):
            pair = join_names(sorted(names[member_id] for member_id in link))
            is_cut = link in after.cut_links
            change = (
                "could not reach each other" if is_cut else "reached each other again"
            )
            yield f"{pair} {change}"
    if after.is_full and not before.is_full:
        yield "The store reached its quota, and began to reject writes that add data"
    if before.is_full and not after.is_full:
        yield "The store is below its quota again"


def _member_changes(old: ListedMember | None, new: ListedMember) -> Iterator[str]:
    if old is None:
        yield f"was added to the cluster as a {new.kind}"
        old = new._replace(has_run=False)
    if new.has_run and not old.has_run:
        yield "joined the cluster"
    elif new.name != old.name and old.has_run:
        yield f"was renamed from {old.name} to {new.name}"
    if new.kind != old.kind:
        yield _KIND_CHANGES[new.kind]
    if new.peer_urls != old.peer_urls:
        yield f"moved to the peer URL {new.peer_urls}"


def _election_events(
    periods: Sequence[Period], notes: Iterable[Note], names: MemberNames
) -> Iterator[ClusterEvent]:
    """Yield each election. Its time is known only if the leader wrote it down."""
    terms = set()
    elected_at = 0
    for note in notes:
        if note.incident is not Incident.ELECTED:
            continue
        text = f"{names[note.member_id]} became leader in term {note.number}"
        if earlier := bisect_left(periods, note.time, key=attrgetter("begin")):
            gap_ms = note.time - max(periods[earlier - 1].end, elected_at)
            if gap_ms >= GAP_MS:
                text += (
                    f", after up to {format_seconds(gap_ms / 1000)} without a leader"
                )
        yield ClusterEvent(note.time, f"{text}.")
        terms.add(note.number)
        elected_at = note.time
    for period in periods:
        name, term = names[period.view.leader], period.view.term
        if term not in terms:
            terms.add(term)
            text = f"{name} became leader in term {term} by this time."
            yield ClusterEvent(period.begin, text)


def _snapshot_events(
    notes: Iterable[Note], names: MemberNames
) -> Iterator[ClusterEvent]:
    """Yield one event for the snapshots that members wrote at about the same time."""
    groups: list[list[Note]] = []
    for note in notes:
        if note.incident is Incident.SNAPSHOT:
            if not groups or note.time - groups[-1][0].time > TOGETHER_MS:
                groups.append([])
            groups[-1].append(note)
    for group in groups:
        who = join_names(sorted({names[note.member_id] for note in group}))
        size = format_size(group[-1].number)
        yield ClusterEvent(group[0].time, f"{who} wrote a snapshot of {size}.")
