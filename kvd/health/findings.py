"""The result of a cluster health check: its severity, a message and advice."""

from enum import Enum
from functools import partial

import attrs


class Level(Enum):
    """The severity of a health check's result."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@attrs.frozen
class Finding:
    """
    One result of a cluster health check.

    :ivar about: the topic in one word, such as ``disk``.
    :ivar message: a description of what the check found.
    :ivar advice: what the operator should do. Empty if no action is needed.
    :ivar is_urgent: true for a warning that keeps the cluster's summary from being
        healthy, as any warning must whose alert pages.
    """

    level: Level
    about: str
    message: str
    advice: str = ""
    is_urgent: bool = False


ok = partial(Finding, Level.OK)
"""Creates the result of a health check that passed."""
warning = partial(Finding, Level.WARNING)
"""Creates a health check result for something that works but is degraded or at risk."""
urgent = partial(Finding, Level.WARNING, is_urgent=True)
"""Creates a warning that also becomes the summary of an otherwise healthy cluster."""
problem = partial(Finding, Level.PROBLEM)
"""Creates a health check result for something that is broken or endangers data."""


def finding_factories_for_topic(about: str) -> tuple[partial[Finding], ...]:
    """
    Return functions that create ok, warning and problem results for one health check
    topic, such as ``disk``.
    """
    return tuple(partial(Finding, level, about) for level in Level)
