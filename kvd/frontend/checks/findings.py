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

    :ivar about: the topic in one word, such as ``disk``.
    :ivar message: a description of what the check found.
    :ivar advice: what the operator should do. Empty if no action is needed.
    """

    level: Level
    about: str
    message: str
    advice: str = ""


ok = partial(Finding, Level.OK)
"""Creates a finding for a check that passed."""
warning = partial(Finding, Level.WARNING)
"""Creates a finding for something that works but is degraded or at risk."""
problem = partial(Finding, Level.PROBLEM)
"""Creates a finding for something that is broken or endangers data."""


def finding_factories_for_topic(about: str) -> tuple[partial[Finding], ...]:
    """Return :func:`ok`, :func:`warning` and :func:`problem`, bound to one topic."""
    return tuple(partial(Finding, level, about) for level in Level)
