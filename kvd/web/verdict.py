"""The verdict on the cluster: what an operator would say aloud."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Final

import attrs

from kvd.web.words import listed, number, seconds, sentence, size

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
        title = "This member has just started, and looks for the others."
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
        return Verdict(Health.WATCH, title, "It needs no help.", spare)
    return _all_well(len(voters), spare)


def _majority_lost(voters: int, missing: int, needed: int) -> Verdict:
    verb = "does" if missing == 1 else "do"
    title = (
        f"No writes: {number(missing)} of {number(voters)} members {verb} not answer."
    )
    which = "it" if missing == 1 else f"{number(needed)} of them"
    advice = f"Start {which} and writes go on by themselves."
    return Verdict(Health.BROKEN, title, advice, -needed)


def _leaderless(for_seconds: float) -> Verdict:
    if for_seconds <= ELECTION_SECONDS:
        title = "The members are electing a leader."
        return Verdict(Health.WATCH, title, "Writes wait for it, a second or two.")
    return Verdict(
        Health.BROKEN,
        f"No writes: there has been no leader for {seconds(for_seconds)}.",
        "Enough members answer, but they do not agree on one. Look whether all of them "
        "reach each other.",
    )


def _full(full: Sequence[Condition], seen: Situation, spare: int) -> Verdict:
    left = f"{size(full[0].free_bytes or 0)} free, {size(seen.floor_bytes)} needed"
    advice = "Make room on the disk, and writes go on by themselves."
    if len(full) == len(seen.members):
        return Verdict(Health.BROKEN, f"Writes are refused: {left}.", advice, spare)
    names = listed([each.name for each in full])
    verb = "refuses" if len(full) == 1 else "refuse"
    return Verdict(Health.WATCH, f"{names} {verb} writes: {left}.", advice, spare)


def _some_silent(silent: Sequence[Condition], spare: int) -> Verdict:
    names = listed([each.name for each in silent])
    if not any(each.started for each in silent):
        verb = "has" if len(silent) == 1 else "have"
        title = f"{names} {verb} never been started."
    else:
        title = f"{names} {'does' if len(silent) == 1 else 'do'} not answer."
    more = (
        f"{sentence(number(spare))} more may fail." if spare else "No other may fail."
    )
    return Verdict(Health.WATCH, title, f"Writes go on. {more}", spare)


def _all_well(voters: int, spare: int) -> Verdict:
    if voters == 1:
        return Verdict(
            Health.WELL, "The only member is well.", "If it fails, nothing is served."
        )
    who = "Both" if voters == 2 else f"All {number(voters)}"
    goes_on = (
        f"{sentence(number(spare))} may fail and writes go on."
        if spare
        else "Neither may fail."
    )
    return Verdict(Health.WELL, f"{who} members are well. {goes_on}", "", spare)
