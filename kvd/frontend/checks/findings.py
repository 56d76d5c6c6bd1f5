"""The result of a check: its severity, a message and advice."""

from __future__ import annotations

from enum import Enum
from functools import partial

import attrs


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
