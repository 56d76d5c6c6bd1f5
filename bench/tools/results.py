"""The measurements of the rows, and their table."""

from collections.abc import Sequence
from statistics import median

import attrs

from bench.table import align_columns

# Noise explains a growth of up to this multiple of the input's.
_GROWTH_TOLERANCE = 1.5


@attrs.frozen
class Times:
    """The CPU seconds of each round for one size. Without a peer, it has no rounds."""

    items: int
    kvd: list[float] = attrs.Factory(list)
    peer: list[float] = attrs.Factory(list)

    @property
    def ratios(self) -> list[float]:
        return [
            ours / theirs for ours, theirs in zip(self.kvd, self.peer, strict=False)
        ]


@attrs.frozen
class ToolResult:
    """
    The measurements of one row.

    :ivar peer: the name of the peer, or "" if there is none.
    :ivar etcd: the version of etcd and its tools.
    """

    name: str
    peer: str
    etcd: str
    goal: float | None
    small: Times
    large: Times


def table(results: Sequence[ToolResult]) -> str:
    """Format the medians. A growth is the large input's time over the small one's."""
    rows = [
        [
            *("CPU time", "items", "kvd, ms", "peer, ms", "ratio", "goal"),
            *("small ratio", "growth", "peer's", "peer"),
        ],
        *map(_cells, results),
    ]
    return "\n".join(align_columns(rows))


def _cells(result: ToolResult) -> list[str]:
    small, large = result.small, result.large
    growth = median(large.kvd) / median(small.kvd)
    is_superlinear = growth > _GROWTH_TOLERANCE * large.items / small.items
    ours = [result.name, f"{large.items:,}", f"{median(large.kvd) * 1e3:,.0f}"]
    growth_cell = f"{'TOO STEEP ' * is_superlinear}{growth:.1f}"
    if not result.peer:
        return [*ours, "", "", "", "", growth_cell, "", ""]
    ratio, goal = median(large.ratios), result.goal
    return [
        *ours,
        f"{median(large.peer) * 1e3:,.0f}",
        f"{ratio:.2f}",
        "" if goal is None else f"{'MISSED ' * (ratio > goal)}{goal:g}",
        f"{median(small.ratios):.2f}",
        growth_cell,
        f"{median(large.peer) / median(small.peer):.1f}",
        result.peer,
    ]
