"""Turns the timeline into one row per member, which shows its states over time."""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
from typing import NamedTuple

from kvd.features.ui.timeline import (
    GAP_MS,
    ClusterView,
    ListedMember,
    MemberKind,
    Period,
)


class MemberState(Enum):
    """A member's state in the web UI's chart of member states over time."""

    LEADER = "leader"
    FOLLOWER = "follower"
    LEARNER = "learner"
    UNSTARTED = "unstarted"
    UNREACHABLE = "unreachable"
    NO_RECORD = "no record"


class StateSpan(NamedTuple):
    """
    A time in which a member had one state, in milliseconds since the epoch.

    :ivar term: the Raft term if the member was the leader, otherwise 0.
    """

    begin: int
    end: int
    state: MemberState
    term: int = 0


def build_state_histories(
    periods: Sequence[Period], member_ids: Iterable[int], now: int
) -> dict[int, list[StateSpan]]:
    """
    Return the states of every current or former member until now, by ID.

    A row has no span while the member was not in the cluster, nor during an election.

    :param member_ids: the current members.
    """
    rows: dict[int, list[StateSpan]] = {member_id: [] for member_id in member_ids}
    for member_id, span in _spans(periods, list(rows), now):
        row = rows.setdefault(member_id, [])
        if row and row[-1][2:] == span[2:]:
            row[-1] = row[-1]._replace(end=span.end)
        else:
            row.append(span)
    return rows


def _spans(
    periods: Sequence[Period], current: Sequence[int], now: int
) -> Iterator[tuple[int, StateSpan]]:
    recorded_until = 0
    for period in periods:
        # The newest period is always up to a sample behind the present.
        is_ongoing = period is periods[-1] and now - period.end < GAP_MS
        end = max(now, period.end) if is_ongoing else period.end
        gap = StateSpan(recorded_until, period.begin, MemberState.NO_RECORD)
        for member in period.view.members:
            if gap.end - gap.begin >= GAP_MS:
                yield member.member_id, gap
            state = _state_of(member, period.view)
            term = period.view.term if state is MemberState.LEADER else 0
            yield member.member_id, StateSpan(period.begin, end, state, term)
        recorded_until = end
    if recorded_until < now:
        for member_id in current:
            yield member_id, StateSpan(recorded_until, now, MemberState.NO_RECORD)


def _state_of(member: ListedMember, view: ClusterView) -> MemberState:
    if member.member_id == view.leader:
        return MemberState.LEADER
    if not member.has_run:
        return MemberState.UNSTARTED
    if member.member_id in view.unreachable:
        return MemberState.UNREACHABLE
    is_voter = member.kind is MemberKind.VOTER
    return MemberState.FOLLOWER if is_voter else MemberState.LEARNER


def clip_state_history(
    history: Sequence[StateSpan], begin: int, end: int
) -> list[StateSpan]:
    """Return the part of a member's state history between ``begin`` and ``end``."""
    return [
        span._replace(begin=max(span.begin, begin), end=min(span.end, end))
        for span in history
        if span.begin < end and span.end > begin
    ]
