"""Stores the baseline of instructions per request, and detects regressions."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Self

import attrs

TOLERATED = 0.03


@attrs.frozen
class Baseline:
    """
    The recorded instruction counts per request type, for each build of kvd.

    :ivar builds: keyed by the string form of :class:`conditions.Build`.
    """

    builds: Mapping[str, Mapping[str, int]]

    @classmethod
    def load(cls, file: Path) -> Self:
        """Load a baseline file, or return an empty baseline if it does not exist."""
        if not file.exists():
            return cls({})
        return cls(json.loads(file.read_text()))

    def write(self, file: Path, build: str, counts: Mapping[str, int]) -> None:
        """Replace the counts of one build in the file, keeping the other builds."""
        builds = {**self.builds, build: dict(counts)}
        text = json.dumps(builds, indent=2, sort_keys=True)
        file.write_text(text + "\n")

    def missing_baseline_message(self, build: str) -> str:
        """Return the error message for a build that has no baseline."""
        have = "".join(f"\n  {name}" for name in self.builds) or " nothing"
        return (
            f"cannot compare {build}; there is a baseline for:{have}\n"
            "bench/instructions.py --write records one"
        )


@attrs.frozen
class Comparison:
    """Current instruction counts, compared with the baseline's."""

    before: Mapping[str, int]
    now: Mapping[str, int]

    @property
    def regressions(self) -> list[str]:
        """The request types whose instruction count grew by more than the tolerance."""
        return [
            path
            for path, count in self.now.items()
            if path in self.before and count > self.before[path] * (1 + TOLERATED)
        ]

    def __str__(self) -> str:
        lines = ["instructions        before       now"]
        for path, count in self.now.items():
            before = self.before.get(path)
            change = "new" if before is None else f"{count / before - 1:+.1%}"
            mark = "  REGRESSION" if path in self.regressions else ""
            lines.append(f"{path:14}{before or '':>12}{count:>10}  {change:>6}{mark}")
        return "\n".join(lines)
