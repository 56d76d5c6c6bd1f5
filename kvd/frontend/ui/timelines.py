"""Lanes: who led, followed or was silent when, out of the histories of all members."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from itertools import pairwise
from typing import Final, TypeAlias

import attrs

from kvd.frontend.ui.member_history import PeerState
from kvd.frontend.ui.member_report import MemberReport

START_MS: Final = 5_000
"""A member that has just started has not missed those that it does not hear yet."""


class TimelineState(Enum):
    """The states of a member on its lane; of several views the first one counts."""

    LEADS = "leads"
    FOLLOWS = "follows"
    UNKNOWN = "unknown"
    SILENT = "silent"


_STATES: Final = tuple(TimelineState)


@attrs.frozen
class TimelineSpan:
    """
    A part of a lane, in milliseconds since 1970.

    :ivar term: term in which the member led; else 0.
    """

    begin: int
    end: int
    state: TimelineState
    term: int = 0


@attrs.frozen
class Leadership:
    """The time in which a member led; there is one leader in a term at most."""

    member_id: int
    term: int
    begin: int
    end: int


def merge_leaderships(reports: Iterable[MemberReport]) -> list[Leadership]:
    """
    All times of which a member remembers who led, in the order of their terms.

    One lasts from when the first member knew of it until the last did not any more.
    """
    found: dict[int, Leadership] = {}
    for report in reports:
        for span in report.spans:
            if span.view is not PeerState.LEADS:
                continue
            end = report.now if span.end is None else span.end
            other = found.get(span.term)
            found[span.term] = Leadership(
                span.member_id,
                span.term,
                min(span.begin, other.begin) if other else span.begin,
                max(end, other.end) if other else end,
            )
    ordered = [found[term] for term in sorted(found)]
    return [
        attrs.evolve(
            leadership, end=max(leadership.begin, min(leadership.end, following.begin))
        )
        for leadership, following in pairwise(ordered)
    ] + ordered[-1:]


def build_timelines(
    members: Mapping[int, bool],
    reports: Mapping[int, MemberReport],
    led: Iterable[Leadership],
) -> dict[int, list[TimelineSpan]]:
    """
    The lane of each member, from the oldest that is known until now; empty where nothing is.

    :param members: ids of the members; true: one does not tell of itself, since its release is
        older. While it does not lead its state is unknown.
    :param reports: reports of the members that answer.
    :param led: see :func:`merge_leaderships`.
    """
    views: dict[int, list[_View]] = {member_id: [] for member_id in members}
    for leadership in led:
        if leadership.member_id in views:
            view = (
                leadership.begin,
                leadership.end,
                TimelineState.LEADS,
                leadership.term,
            )
            views[leadership.member_id].append(view)
    for member_id, report in reports.items():
        if member_id in views:
            views[member_id].append(
                (report.began, report.now, TimelineState.FOLLOWS, 0)
            )
        for span in report.spans:
            if span.member_id not in views or span.view is PeerState.LEADS:
                continue
            end = report.now if span.end is None else span.end
            if span.view is PeerState.HEARD:
                is_older = members[span.member_id]
                state = TimelineState.UNKNOWN if is_older else TimelineState.FOLLOWS
            elif end < report.began + START_MS:
                continue
            else:
                state = TimelineState.SILENT
            views[span.member_id].append((span.begin, end, state, 0))
    return {member_id: _merge_views(views[member_id]) for member_id in members}


def clip_timeline(
    timeline: Sequence[TimelineSpan], begin: int, end: int
) -> list[TimelineSpan]:
    """The part of a lane that is in a window."""
    return [
        attrs.evolve(span, begin=max(span.begin, begin), end=min(span.end, end))
        for span in timeline
        if span.begin < end and span.end > begin
    ]


_View: TypeAlias = tuple[int, int, TimelineState, int]
"""A part of a lane as one member sees it; hundreds of objects would cost too much."""


def _merge_views(views: Iterable[_View]) -> list[TimelineSpan]:
    """Lay views over each other; neighbours of one state become one."""
    changes: dict[int, list[tuple[tuple[int, int], int]]] = {}
    for begin, end, state, term in views:
        if begin < end:
            key = (_STATES.index(state), term)
            changes.setdefault(begin, []).append((key, 1))
            changes.setdefault(end, []).append((key, -1))
    timeline: list[TimelineSpan] = []
    present: Counter[tuple[int, int]] = Counter()
    since, shown = 0, None
    for time in sorted(changes):
        for key, count in changes[time]:
            present[key] += count
        first = min((key for key, count in present.items() if count), default=None)
        if first != shown:
            if shown is not None:
                timeline.append(TimelineSpan(since, time, _STATES[shown[0]], shown[1]))
            since, shown = time, first
    return timeline
