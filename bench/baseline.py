"""The baseline of instructions for each request, and what has become dearer since."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Self

import attrs

TOLERATED = 0.03


@attrs.frozen
class Baseline:
    """
    Counts by path, for each build of kvd that has a baseline.

    :ivar builds: by what :class:`conditions.Build` says of itself.
    """

    builds: Mapping[str, Mapping[str, int]]

    @classmethod
    def load(cls, file: Path) -> Self:
        """Empty if there is no such file."""
        if not file.exists():
            return cls({})
        return cls(json.loads(file.read_text(encoding="utf-8")))

    def write(self, file: Path, build: str, counts: Mapping[str, int]) -> None:
        """Replace the counts of one build; the others stay."""
        builds = {**self.builds, build: dict(counts)}
        text = json.dumps(builds, indent=2, sort_keys=True)
        file.write_text(text + "\n", encoding="utf-8")

    def refusal(self, build: str) -> str:
        """Explain that a build without a baseline is not compared."""
        have = "".join(f"\n  {each}" for each in self.builds) or " nothing"
        return (
            f"cannot compare {build}; there is a baseline for:{have}\n"
            "bench/instructions.py --write records one"
        )


@attrs.frozen
class Comparison:
    """Counts beside those of the baseline."""

    before: Mapping[str, int]
    now: Mapping[str, int]

    @property
    def dearer(self) -> list[str]:
        """The paths that take more instructions than is tolerated."""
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
            mark = "  REGRESSION" if path in self.dearer else ""
            lines.append(f"{path:14}{before or '':>12}{count:>10}  {change:>6}{mark}")
        return "\n".join(lines)
