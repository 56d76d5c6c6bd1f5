"""Lanes: who led, followed or was silent when, out of the histories of all members."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from itertools import pairwise
from typing import Final, TypeAlias

import attrs

from kvd.frontend.ui.member_history import View
from kvd.frontend.ui.member_report import MemberReport

START_MS: Final = 5_000
"""A member that has just started has not missed those that it does not hear yet."""


class LaneState(Enum):
    """The states of a member on its lane; of several views the first one counts."""

    LEADS = "leads"
    FOLLOWS = "follows"
    UNKNOWN = "unknown"
    SILENT = "silent"


_STATES: Final = tuple(LaneState)


@attrs.frozen
class LaneSpan:
    """
    A part of a lane, in milliseconds since 1970.

    :ivar term: term in which the member led; else 0.
    """

    begin: int
    end: int
    state: LaneState
    term: int = 0


@attrs.frozen
class Leadership:
    """The time in which a member led; there is one leader in a term at most."""

    member_id: int
    term: int
    begin: int
    end: int


def leaderships(reports: Iterable[MemberReport]) -> list[Leadership]:
    """
    All times of which a member remembers who led, in the order of their terms.

    One lasts from when the first member knew of it until the last did not any more.
    """
    found: dict[int, Leadership] = {}
    for report in reports:
        for span in report.spans:
            if span.view is not View.LEADS:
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
        attrs.evolve(each, end=max(each.begin, min(each.end, following.begin)))
        for each, following in pairwise(ordered)
    ] + ordered[-1:]


def lanes(
    members: Mapping[int, bool],
    reports: Mapping[int, MemberReport],
    led: Iterable[Leadership],
) -> dict[int, list[LaneSpan]]:
    """
    The lane of each member, from the oldest that is known until now; empty where nothing is.

    :param members: ids of the members; true: one does not tell of itself, since its release is
        older. While it does not lead its state is unknown.
    :param reports: reports of the members that answer.
    :param led: see :func:`leaderships`.
    """
    views: dict[int, list[_View]] = {member_id: [] for member_id in members}
    for each in led:
        if each.member_id in views:
            view = (each.begin, each.end, LaneState.LEADS, each.term)
            views[each.member_id].append(view)
    for member_id, report in reports.items():
        if member_id in views:
            views[member_id].append((report.began, report.now, LaneState.FOLLOWS, 0))
        for span in report.spans:
            if span.member_id not in views or span.view is View.LEADS:
                continue
            end = report.now if span.end is None else span.end
            if span.view is View.HEARD:
                is_older = members[span.member_id]
                state = LaneState.UNKNOWN if is_older else LaneState.FOLLOWS
            elif end < report.began + START_MS:
                continue
            else:
                state = LaneState.SILENT
            views[span.member_id].append((span.begin, end, state, 0))
    return {member_id: _lane(views[member_id]) for member_id in members}


def clipped(lane: Sequence[LaneSpan], begin: int, end: int) -> list[LaneSpan]:
    """The part of a lane that is in a window."""
    return [
        attrs.evolve(each, begin=max(each.begin, begin), end=min(each.end, end))
        for each in lane
        if each.begin < end and each.end > begin
    ]


_View: TypeAlias = tuple[int, int, LaneState, int]
"""A part of a lane as one member sees it; hundreds of objects would cost too much."""


def _lane(views: Iterable[_View]) -> list[LaneSpan]:
    """Lay views over each other; neighbours of one state become one."""
    changes: dict[int, list[tuple[tuple[int, int], int]]] = {}
    for begin, end, state, term in views:
        if begin < end:
            key = (_STATES.index(state), term)
            changes.setdefault(begin, []).append((key, 1))
            changes.setdefault(end, []).append((key, -1))
    lane: list[LaneSpan] = []
    present: Counter[tuple[int, int]] = Counter()
    since, shown = 0, None
    for time in sorted(changes):
        for key, count in changes[time]:
            present[key] += count
        first = min((key for key, count in present.items() if count), default=None)
        if first != shown:
            if shown is not None:
                lane.append(LaneSpan(since, time, _STATES[shown[0]], shown[1]))
            since, shown = time, first
    return lane
