"""Finds members that ignore each other, because they have committed other entries."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from kvd.health.findings import Finding, problem
from kvd.health.formatting import join_names
from kvd.health.observations import Observation

CHOOSE_A_SIDE: Final = (
    "keep all data directories, and neither remove, replace nor force a member until "
    "you have chosen a side (docs/operations/disk-snapshots.rst, Disk snapshots)"
)
"""The advice that replaces any other about missing members or a lost quorum."""

_METRIC: Final = "kvd_history_differs"


def has_other_history(member_id: str, observations: Sequence[Observation]) -> bool:
    """Return whether a peer reports that a member's history differs from its own."""
    return any(
        member_id in seen.metric_by_label(_METRIC, "To") for seen in observations
    )


def describe_sides(observations: Sequence[Observation]) -> str:
    """Name the members whose histories differ, or return "" if there are none."""
    listed = {seen.member.member_id: seen.member.display_name for seen in observations}
    reporters: dict[tuple[str, ...], list[str]] = defaultdict(list)
    for seen in observations:
        # A member that joined after the fork is named in one side's member list only.
        labels = [dict(pairs) for name, pairs in seen.metrics if name == _METRIC]
        if others := tuple(sorted(listed.get(it["To"], it["name"]) for it in labels)):
            reporters[others].append(seen.member.display_name)
    # Both sides may report the same difference, and one may know only part of it.
    groups = sorted(reporters.items(), key=lambda it: -len(it[0]) * len(it[1]))
    described: set[frozenset[str]] = set()
    sides = []
    for others, names in groups:
        pairs = {frozenset((name, other)) for name in names for other in others}
        if not pairs <= described:
            described |= pairs
            sides.append(
                f"the history of {join_names(sorted(names))} differs from that of "
                f"{join_names(others)}"
            )
    return ", and ".join(sides)


def check_histories(observations: Sequence[Observation]) -> Finding | None:
    """Return one finding for all members whose histories differ, if there are any."""
    if not (sides := describe_sides(observations)):
        return None
    return problem(
        "history",
        f"{sides}, so they ignore each other. Each side may have acknowledged writes "
        "that the other lacks",
        CHOOSE_A_SIDE,
    )
