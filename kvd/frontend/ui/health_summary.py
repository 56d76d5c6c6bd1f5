"""The verdict on the cluster: what an operator would say aloud."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Final

import attrs

from kvd.frontend.ui.formatting import counted, listed, seconds, size

ELECTION_SECONDS: Final = 5.0
"""Time after which a missing leader means that something keeps the members from an election."""
START_SECONDS: Final = 5.0
"""Time after its start in which a member may not have reached the others yet."""
CATCHING_UP_ENTRIES: Final = 1_000
"""Number of missing entries above which a member is catching up, and not just busy."""


class Health(Enum):
    """The health of a cluster."""

    WELL = "well"
    WATCH = "watch"
    BROKEN = "broken"


@attrs.frozen
class Verdict:
    """
    The verdict, in a sentence or two.

    :ivar advice: advice on what to do or to expect; empty if there is nothing to say.
    :ivar spare: number of further voting members that may fail; negative: number that a
        majority lacks.
    """

    health: Health
    title: str
    advice: str = ""
    spare: int = 0


@attrs.frozen(kw_only=True)
class Condition:
    """
    The condition of one member, as this one sees it.

    :ivar started: false: it was added, and has never run.
    :ivar free_bytes: on its disk, if that is too little for writes; else None.
    :ivar behind: log entries that it lacks, of ``commit``.
    """

    name: str
    votes: bool = True
    answers: bool = True
    started: bool = True
    free_bytes: int | None = None
    behind: int = 0


@attrs.frozen(kw_only=True)
class Situation:
    """
    The situation of a cluster, as one member sees it.

    :ivar up_seconds: time since this member started.
    :ivar leaderless_seconds: time without a leader; 0: there is one.
    :ivar floor_bytes: room that a disk needs for writes.
    :ivar commit: the newest log entry that a majority has.
    """

    members: Sequence[Condition]
    up_seconds: float = START_SECONDS
    leaderless_seconds: float = 0.0
    floor_bytes: int = 0
    commit: int = 0


def judge(seen: Situation) -> Verdict:
    """Judge a situation; the worst is said."""
    voters = [each for each in seen.members if each.votes]
    silent = [each for each in seen.members if not each.answers]
    missing = sum(each.votes for each in silent)
    spare = (len(voters) - 1) // 2 - missing
    if spare < 0 and seen.up_seconds < START_SECONDS:
        title = "This member has just started and is connecting to its peers."
        return Verdict(Health.WATCH, title, "", spare)
    if spare < 0:
        return _majority_lost(len(voters), missing, -spare)
    if seen.leaderless_seconds:
        return _leaderless(seen.leaderless_seconds)
    full = [each for each in seen.members if each.free_bytes is not None]
    if full:
        return _full(full, seen, spare)
    if silent:
        return _some_silent(silent, spare)
    late = [each for each in seen.members if each.behind > CATCHING_UP_ENTRIES]
    if late:
        last = max(late, key=lambda each: each.behind)
        done = f"{seen.commit - last.behind:,} of {seen.commit:,} entries"
        title = f"{last.name} is catching up: {done}."
        return Verdict(Health.WATCH, title, "No action is needed.", spare)
    return _all_well(len(voters), spare)


def _majority_lost(voters: int, missing: int, needed: int) -> Verdict:
    verb = "is" if missing == 1 else "are"
    title = f"Quorum lost: {missing} of {voters} members {verb} unreachable."
    which = "it" if missing == 1 else f"{needed} of them"
    advice = f"Writes fail until you start {which}, then resume automatically."
    return Verdict(Health.BROKEN, title, advice, -needed)


def _leaderless(for_seconds: float) -> Verdict:
    if for_seconds <= ELECTION_SECONDS:
        title = "A leader election is in progress."
        return Verdict(
            Health.WATCH,
            title,
            "Writes are delayed until it completes, usually within two seconds.",
        )
    return Verdict(
        Health.BROKEN,
        f"Writes are failing: no leader for {seconds(for_seconds)}.",
        "A quorum is reachable but cannot elect a leader. Check the network between "
        "the members.",
    )


def _full(full: Sequence[Condition], seen: Situation, spare: int) -> Verdict:
    left = f"{size(full[0].free_bytes or 0)} free, {size(seen.floor_bytes)} needed"
    advice = "Free up disk space. Writes resume automatically."
    if len(full) == len(seen.members):
        return Verdict(
            Health.BROKEN,
            f"Out of disk space, rejecting writes: {left}.",
            advice,
            spare,
        )
    names = listed([each.name for each in full])
    verb = "is" if len(full) == 1 else "are"
    return Verdict(
        Health.WATCH, f"{names} {verb} rejecting writes: {left}.", advice, spare
    )


def _some_silent(silent: Sequence[Condition], spare: int) -> Verdict:
    names = listed([each.name for each in silent])
    if not any(each.started for each in silent):
        verb = "has" if len(silent) == 1 else "have"
        title = f"{names} {verb} never been started."
    else:
        title = f"{names} {'is' if len(silent) == 1 else 'are'} unreachable."
    if spare:
        advice = f"The cluster can tolerate {counted(spare, 'more failure')}."
    else:
        advice = "Another failure would lose the quorum."
    return Verdict(Health.WATCH, title, f"Writes still succeed. {advice}", spare)


def _all_well(voters: int, spare: int) -> Verdict:
    title = {1: "The only member is healthy.", 2: "Both members are healthy."}.get(
        voters, f"All {voters} members are healthy."
    )
    if spare:
        advice = f"The cluster can tolerate {counted(spare, 'failure')}."
    else:
        advice = "The cluster cannot tolerate a failure."
    return Verdict(Health.WELL, title, advice, spare)
