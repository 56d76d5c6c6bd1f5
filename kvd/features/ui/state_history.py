"""
Merges the members' observations into one state history per member, which shows when it
was the leader, a follower or unreachable.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum
from itertools import pairwise
from typing import Final

import attrs

from kvd.features.ui.member_history import Incident, PeerState
from kvd.features.ui.member_report import MemberReport

START_MS: Final = 5_000
"""
For this long after a member starts, the peers that it has not connected to yet are not
shown as unreachable. A leader that it finds this early may have led for long.
"""


class MemberState(Enum):
    """
    A member's state in the web UI's chart of member states over time.

    If members observed conflicting states, the one that is listed first here wins.
    """

    LEADER = "leader"
    FOLLOWER = "follower"
    UNKNOWN = "unknown"
    UNREACHABLE = "unreachable"


_STATES: Final = (*MemberState, MemberState.FOLLOWER)
_OWN_VIEW_RANK: Final = len(_STATES) - 1
"""
That a member was running counts only where no peer observed it. A member that was cut
off or paused was running, but unreachable.
"""


@attrs.frozen
class StateSpan:
    """
    A period in which a member had one state, in milliseconds since the epoch.

    :ivar term: the Raft term if the member was the leader, otherwise 0.
    """

    begin: int
    end: int
    state: MemberState
    term: int = 0


@attrs.frozen
class LeadershipPeriod:
    """
    The period in which a member was the leader of one Raft term.

    :ivar end: equal to ``begin`` if only the election is remembered.
    :ivar is_begin_known: false if the election may have been long before ``begin``.
    """

    member_id: int
    term: int
    begin: int
    end: int
    is_begin_known: bool = True


def merge_leaderships(reports: Mapping[int, MemberReport]) -> list[LeadershipPeriod]:
    """
    Merge the leadership periods that the members recorded, ordered by term.

    A period lasts from the election, or else from when the first member learned of the
    leader, until the leader stepped down, or else until the last member lost it.

    :param reports: by member ID.
    """
    found: dict[int, LeadershipPeriod] = {}
    for report in reports.values():
        for period in _recorded_leaderships(report):
            other = found.get(period.term, period)
            found[period.term] = attrs.evolve(
                period,
                begin=min(period.begin, other.begin),
                end=max(period.end, other.end),
                is_begin_known=period.is_begin_known or other.is_begin_known,
            )
    # A follower that is paused believes in its leader until it resumes.
    for member_id, report in reports.items():
        for span in report.spans:
            is_own = span.view is PeerState.LEADS and span.member_id == member_id
            if is_own and span.end is not None:
                found[span.term] = attrs.evolve(found[span.term], end=span.end)
    ordered = [found[term] for term in sorted(found)]
    return [
        attrs.evolve(
            leadership, end=max(leadership.begin, min(leadership.end, following.begin))
        )
        for leadership, following in pairwise(ordered)
    ] + ordered[-1:]


def _recorded_leaderships(report: MemberReport) -> Iterator[LeadershipPeriod]:
    for note in report.notes:
        if note.incident is Incident.ELECTED:
            yield LeadershipPeriod(note.member_id, note.number, note.time, note.time)
    for span in report.spans:
        if span.view is PeerState.LEADS:
            end = report.now if span.end is None else span.end
            is_witness = span.begin >= report.began + START_MS
            yield LeadershipPeriod(
                span.member_id, span.term, span.begin, end, is_witness
            )


def build_state_histories(
    members: Mapping[int, bool],
    reports: Mapping[int, MemberReport],
    led: Iterable[LeadershipPeriod],
) -> dict[int, list[StateSpan]]:
    """
    Build each member's history of states, such as leader or unreachable, from the
    oldest record until now.

    Periods without any records are left out.

    :param members: maps each member ID to whether its release is too old to send
        reports. The state of such a member is unknown unless it is the leader.
    :param reports: the reports of the reachable members.
    :param led: the result of :func:`merge_leaderships`.
    """
    views: dict[int, list[_View]] = {member_id: [] for member_id in members}
    for leadership in led:
        if leadership.member_id in views:
            view = (
                leadership.begin,
                leadership.end,
                _STATES.index(MemberState.LEADER),
                leadership.term,
            )
            views[leadership.member_id].append(view)
    for member_id, report in reports.items():
        if member_id in views:
            views[member_id].append((report.began, report.now, _OWN_VIEW_RANK, 0))
        for span in report.spans:
            if span.member_id not in views or span.view is PeerState.LEADS:
                continue
            end = report.now if span.end is None else span.end
            if span.view is PeerState.CONNECTED:
                is_older = members[span.member_id]
                state = MemberState.UNKNOWN if is_older else MemberState.FOLLOWER
            elif end < report.began + START_MS:
                continue
            else:
                state = MemberState.UNREACHABLE
            views[span.member_id].append((span.begin, end, _STATES.index(state), 0))
    return {member_id: _merge_observed_spans(views[member_id]) for member_id in members}


def clip_state_history(
    history: Sequence[StateSpan], begin: int, end: int
) -> list[StateSpan]:
    """Return the part of a member's state history between ``begin`` and ``end``."""
    return [
        attrs.evolve(span, begin=max(span.begin, begin), end=min(span.end, end))
        for span in history
        if span.begin < end and span.end > begin
    ]


type _View = tuple[int, int, int, int]
"""
A period in one member's state history, as observed by one member: its begin, its end,
the position of its state in ``_STATES``, and its term.

This is a tuple because hundreds of them are created.
"""


def _merge_observed_spans(views: Iterable[_View]) -> list[StateSpan]:
    """
    Merge overlapping observations of one member's state into a sequence of periods.
    Adjacent periods with the same state are joined.
    """
    changes: dict[int, list[tuple[tuple[int, int], int]]] = {}
    for begin, end, rank, term in views:
        if begin < end:
            key = (rank, term)
            changes.setdefault(begin, []).append((key, 1))
            changes.setdefault(end, []).append((key, -1))
    history: list[StateSpan] = []
    present: Counter[tuple[int, int]] = Counter()
    since = 0
    shown: tuple[MemberState, int] | None = None
    for time in sorted(changes):
        for key, count in changes[time]:
            present[key] += count
        first = min((key for key, count in present.items() if count), default=None)
        winner = first and (_STATES[first[0]], first[1])
        if winner != shown:
            if shown is not None:
                history.append(StateSpan(since, time, *shown))
            since, shown = time, winner
    return history
