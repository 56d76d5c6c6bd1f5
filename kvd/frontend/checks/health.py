"""Summarizes the cluster's health in one sentence, with advice for the operator."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Final

import attrs

from kvd.frontend.checks.formatting import (
    format_seconds,
    format_size,
    join_names,
    pluralize,
)

ELECTION_SECONDS: Final = 5.0
"""A cluster without a leader for longer than this is reported as broken."""
START_SECONDS: Final = 5.0
"""
Grace period after startup, during which a member may still be connecting to peers.
"""
CATCHING_UP_ENTRIES: Final = 1_000
"""A member that lags by more than this many Raft entries is reported as catching up."""


class Health(Enum):
    """The health of a cluster."""

    HEALTHY = "well"
    DEGRADED = "watch"
    BROKEN = "broken"


@attrs.frozen
class HealthSummary:
    """
    The cluster's health, as shown at the top of the web UI.

    :ivar advice: what the operator should do or expect. May be empty.
    :ivar spare: the number of further failures that the cluster tolerates. If negative,
        the number of members missing from a quorum.
    """

    health: Health
    title: str
    advice: str = ""
    spare: int = 0


@attrs.frozen(kw_only=True)
class MemberState:
    """
    The state of one member, as seen from this member.

    :ivar started: false if the member was added but has never run.
    :ivar free_bytes: the free disk space if it is too low for writes, otherwise None.
    :ivar behind: the number of committed entries that the member has not applied.
    """

    name: str
    votes: bool = True
    reachable: bool = True
    started: bool = True
    free_bytes: int | None = None
    behind: int = 0


@attrs.frozen(kw_only=True)
class ClusterState:
    """
    The state of the cluster, as seen from one member.

    :ivar up_seconds: the observing member's uptime.
    :ivar leaderless_seconds: the time since the leader was lost, or 0 if there is one.
    :ivar floor_bytes: the free disk space that a member needs to accept writes.
    :ivar commit: the Raft commit index.
    """

    members: Sequence[MemberState]
    up_seconds: float = START_SECONDS
    leaderless_seconds: float = 0.0
    floor_bytes: int = 0
    commit: int = 0


def summarize_health(state: ClusterState) -> HealthSummary:
    """Summarize the cluster's health by describing its most serious problem."""
    voters = [member for member in state.members if member.votes]
    unreachable = [member for member in state.members if not member.reachable]
    missing = sum(member.votes for member in unreachable)
    spare = (len(voters) - 1) // 2 - missing
    if spare < 0 and state.up_seconds < START_SECONDS:
        title = "This member has just started and is connecting to its peers."
        return HealthSummary(Health.DEGRADED, title, "", spare)
    if spare < 0:
        return _quorum_lost_summary(len(voters), missing, -spare)
    if state.leaderless_seconds:
        return _no_leader_summary(state.leaderless_seconds)
    full = [member for member in state.members if member.free_bytes is not None]
    if full:
        return _disk_full_summary(full, state, spare)
    if unreachable:
        return _unreachable_members_summary(unreachable, spare)
    late = [member for member in state.members if member.behind > CATCHING_UP_ENTRIES]
    if late:
        last = max(late, key=lambda member: member.behind)
        done = f"{state.commit - last.behind:,} of {state.commit:,} entries"
        title = f"{last.name} is catching up: {done}."
        return HealthSummary(Health.DEGRADED, title, "No action is needed.", spare)
    return _healthy_summary(len(voters), spare)


def _quorum_lost_summary(voters: int, missing: int, needed: int) -> HealthSummary:
    verb = "is" if missing == 1 else "are"
    title = f"Quorum lost: {missing} of {voters} members {verb} unreachable."
    which = "it" if missing == 1 else f"{needed} of them"
    advice = f"Writes fail until you start {which}, then resume automatically."
    return HealthSummary(Health.BROKEN, title, advice, -needed)


def _no_leader_summary(for_seconds: float) -> HealthSummary:
    if for_seconds <= ELECTION_SECONDS:
        title = "A leader election is in progress."
        return HealthSummary(
            Health.DEGRADED,
            title,
            "Writes are delayed until it completes, usually within two seconds.",
        )
    return HealthSummary(
        Health.BROKEN,
        f"Writes are failing: no leader for {format_seconds(for_seconds)}.",
        "A quorum is reachable but cannot elect a leader. Check the network between "
        "the members.",
    )


def _disk_full_summary(
    full: Sequence[MemberState], state: ClusterState, spare: int
) -> HealthSummary:
    left = (
        f"{format_size(full[0].free_bytes or 0)} free, "
        f"{format_size(state.floor_bytes)} needed"
    )
    advice = "Free up disk space. Writes resume automatically."
    if len(full) == len(state.members):
        return HealthSummary(
            Health.BROKEN,
            f"Out of disk space, rejecting writes: {left}.",
            advice,
            spare,
        )
    names = join_names([member.name for member in full])
    verb = "is" if len(full) == 1 else "are"
    return HealthSummary(
        Health.DEGRADED, f"{names} {verb} rejecting writes: {left}.", advice, spare
    )


def _unreachable_members_summary(
    unreachable: Sequence[MemberState], spare: int
) -> HealthSummary:
    names = join_names([member.name for member in unreachable])
    if not any(member.started for member in unreachable):
        verb = "has" if len(unreachable) == 1 else "have"
        title = f"{names} {verb} never been started."
    else:
        title = f"{names} {'is' if len(unreachable) == 1 else 'are'} unreachable."
    if spare:
        advice = f"The cluster can tolerate {pluralize(spare, 'more failure')}."
    else:
        advice = "Another failure would lose the quorum."
    return HealthSummary(
        Health.DEGRADED, title, f"Writes still succeed. {advice}", spare
    )


def _healthy_summary(voters: int, spare: int) -> HealthSummary:
    title = {1: "The only member is healthy.", 2: "Both members are healthy."}.get(
        voters, f"All {voters} members are healthy."
    )
    if spare:
        advice = f"The cluster can tolerate {pluralize(spare, 'failure')}."
    else:
        advice = "The cluster cannot tolerate a failure."
    return HealthSummary(Health.HEALTHY, title, advice, spare)
