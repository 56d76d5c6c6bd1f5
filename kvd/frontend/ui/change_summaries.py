"""
Merges many similar key changes into one summary line for the web UI, and keeps rare
changes separate.

Changes are grouped by parent directory, starting with the busiest directory. If too
many lines remain, the grouping is repeated one level higher::

    /queue/1 created  /queue/1 deleted  /config/a set  /queue/2 created ...
    -> /queue: 212 events (108 created, 104 deleted)   /config/a set
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final, TypeAlias

from kvd.frontend.ui.changes import (
    CHANGE_INDEX,
    CHANGE_PATH,
    CHANGE_TIME_MS,
    Change,
    Root,
    change_json,
    classify_change,
)

# Maximum number of times that changes are regrouped under the next higher directory to
# reduce the number of summary lines.
LEVELS_MAX: Final = 6


class ChangeSummary:
    """
    One line in the web UI's event list that summarizes many key changes at or below a
    directory.

    :ivar first: the lowest index of the changes.
    :ivar last: the highest index, whose timestamp is ``time_ms``.
    :ivar kinds: the number of changes per :data:`~kvd.frontend.ui.changes.Kind`.
    """

    __slots__ = ("first", "kinds", "last", "path", "time_ms")

    def __init__(self, path: str) -> None:
        self.path: Final = path
        self.first = self.last = self.time_ms = 0
        self.kinds: Counter[str] = Counter()

    def add(self, line: Line) -> None:
        """Merge a change or another summary line into this summary."""
        if isinstance(line, ChangeSummary):
            first, last, time_ms = line.first, line.last, line.time_ms
            self.kinds.update(line.kinds)
        else:
            first, last, time_ms = (
                line[CHANGE_INDEX],
                line[CHANGE_INDEX],
                line[CHANGE_TIME_MS],
            )
            self.kinds[classify_change(line)] += 1
        self.first = min(self.first or first, first)
        if last >= self.last:
            self.last, self.time_ms = last, time_ms

    def to_json(self, root: Root) -> dict[str, object]:
        """Convert the summary line to JSON for the browser."""
        return {
            "folded": True,
            "root": root,
            "path": self.path,
            "from": self.first,
            "to": self.last,
            "time": self.time_ms or None,
            "count": self.kinds.total(),
            "actions": dict(self.kinds.most_common()),
        }


Line: TypeAlias = Change | ChangeSummary


def last_index_of(line: Line) -> int:
    """Return the highest store index in a change or summary line, for sorting."""
    return line.last if isinstance(line, ChangeSummary) else line[CHANGE_INDEX]


def first_index_of(line: Line) -> int:
    """Return the lowest store index in a change or summary line."""
    return line.first if isinstance(line, ChangeSummary) else line[CHANGE_INDEX]


def change_count_of(line: Line) -> int:
    """Return the number of key changes that a change or summary line represents."""
    return line.kinds.total() if isinstance(line, ChangeSummary) else 1


def path_of(line: Line) -> str:
    """Return the key or directory that a change or summary line refers to."""
    return line.path if isinstance(line, ChangeSummary) else line[CHANGE_PATH]


def change_or_summary_json(
    root: Root, line: Line, *, text_max: int
) -> dict[str, object]:
    """Convert a single change or a summary line to JSON."""
    if isinstance(line, ChangeSummary):
        return line.to_json(root)
    return change_json(root, line, text_max=text_max)


def parent_directory(root: Root, path: str) -> str:
    """Return the parent directory of a path. In v3, it includes the trailing slash."""
    if root == "v2":
        return path.rpartition("/")[0] or "/"
    above, slash, _ = path.removesuffix("/").rpartition("/")
    return above + slash


def summarize_changes(
    root: Root, lines: Sequence[Line], *, lines_max: int
) -> list[Line]:
    """
    Merge key changes into per-directory summaries until at most ``lines_max`` lines
    remain, and return the lines newest first.

    :param lines_max: must be at least 1.
    """
    by_directory: list[tuple[str, Line]] = [
        (
            line.path
            if isinstance(line, ChangeSummary)
            else parent_directory(root, line[CHANGE_PATH]),
            line,
        )
        for line in lines
    ]
    for level in range(LEVELS_MAX):
        if len(by_directory) <= lines_max:
            break
        if level == LEVELS_MAX - 1:
            top = "/" if root == "v2" else ""
            by_directory = [(top, line) for _, line in by_directory]
        by_directory = _summarize_busiest_directories(by_directory, lines_max)
        by_directory = [
            (parent_directory(root, directory), line)
            for directory, line in by_directory
        ]
    return sorted([line for _, line in by_directory], key=last_index_of, reverse=True)


def _summarize_busiest_directories(
    lines: list[tuple[str, Line]], lines_max: int
) -> list[tuple[str, Line]]:
    """
    Replace each directory's changes with one summary line, busiest directory first,
    until at most ``lines_max`` lines remain.
    """
    groups: dict[str, list[Line]] = {}
    for directory, line in lines:
        groups.setdefault(directory, []).append(line)
    left = len(lines)
    folded: list[tuple[str, Line]] = []
    for directory in sorted(groups, key=lambda name: -len(groups[name])):
        group = groups[directory]
        if left <= lines_max or len(group) == 1:
            folded += [(directory, line) for line in group]
            continue
        one = ChangeSummary(directory)
        for line in group:
            one.add(line)
        folded.append((directory, one))
        left -= len(group) - 1
    return folded
