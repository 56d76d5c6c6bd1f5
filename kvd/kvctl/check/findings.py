"""The findings of ``kvctl check``, as text or JSON."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from enum import Enum
from functools import partial

import attrs

from kvd.kvctl.tree import printable


class Level(Enum):
    """The severity of a finding."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@attrs.frozen
class Finding:
    """
    One result of a check.

    :ivar about: the part that was looked at, one word.
    :ivar seen: state that was found there.
    :ivar advice: advice on what to do; empty if there is nothing to be done.
    """

    level: Level
    about: str
    seen: str
    advice: str = ""


ok = partial(Finding, Level.OK)
"""Makes a finding without a problem."""
warning = partial(Finding, Level.WARNING)
"""Makes a finding of something that works, but not as it should, or not for long."""
problem = partial(Finding, Level.PROBLEM)
"""Makes a finding of something that does not work, or endangers data."""


def findings_about(about: str) -> tuple[partial[Finding], ...]:
    """The functions :func:`ok`, :func:`warning` and :func:`problem` for one part."""
    return tuple(partial(Finding, level, about) for level in Level)


def exit_status(findings: Iterable[Finding]) -> int:
    """
    The exit status: 1 if there is a problem, else 0; warnings alone do not fail a
    check.
    """
    return int(any(each.level is Level.PROBLEM for each in findings))


def as_text(findings: Sequence[Finding]) -> list[str]:
    """
    The findings as lines of text; the advice stands under each finding, harmless for a
    terminal.
    """
    wide = max((len(each.about) for each in findings), default=0)
    lines: list[str] = []
    for each in findings:
        lines.append(
            f"{each.level.value:<8} {each.about:<{wide}}  {printable(each.seen)}"
        )
        if each.advice:
            lines.append(f"{'':<8} {'':<{wide}}  -> {printable(each.advice)}")
    levels = [each.level for each in findings]
    counts = []
    for level in Level:
        count = levels.count(level)
        suffix = "" if count == 1 or level is Level.OK else "s"
        counts.append(f"{count} {level.value}{suffix}")
    return [*lines, ", ".join(counts)]


def as_json(findings: Sequence[Finding]) -> str:
    """The findings as one line of JSON."""
    documents = [
        {
            "level": finding.level.value,
            "check": finding.about,
            "message": finding.seen,
            "advice": finding.advice,
            # Deprecated names of "check" and "message".
            "about": finding.about,
            "seen": finding.seen,
        }
        for finding in findings
    ]
    return json.dumps(documents, separators=(",", ":"))
