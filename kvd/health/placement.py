"""Finds a leader that has the ``avoid-leadership`` option."""

from collections.abc import Iterator, Sequence

from kvd.health.findings import Finding, warning
from kvd.health.observations import Observation


def check_placement(observations: Sequence[Observation]) -> Iterator[Finding]:
    """Warn if a member leads although it has ``avoid-leadership``."""
    for seen in observations:
        if seen.state == "leader" and seen.metric("kvd_avoids_leadership"):
            yield warning(
                "placement",
                f"{seen.member.display_name} leads although it has avoid-leadership",
                "this is normal for a few seconds after an election; if it lasts, "
                "that member's log says why (docs/operations/multiple-sites.rst)",
            )
