"""
Folding: what is much and alike becomes one line, and what is rare stays a line of its own.

Changes are folded by the directory that they are in, those of the directory that has most of
them first; if there are still too many lines, by the directories above::

    /queue/1 created  /queue/1 deleted  /config/a set  /queue/2 created ...
    -> /queue: 212 events (108 created, 104 deleted)   /config/a set
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final, TypeAlias

from kvd.frontend.ui.changes import Change, Root, change_json, classify_change

LEVELS_MAX: Final = 6  # of directories, by which changes are folded one after the other


class FoldedChanges:
    """
    Many changes at or below a directory, as one line.

    :ivar first: the lowest of their indexes; ``last``: the highest, which was at ``time_ms``.
    :ivar kinds: kinds of the changes, see :data:`~kvd.frontend.ui.changes.Kind`.
    """

    __slots__ = ("first", "kinds", "last", "path", "time_ms")

    def __init__(self, path: str) -> None:
        self.path: Final = path
        self.first = self.last = self.time_ms = 0
        self.kinds: Counter[str] = Counter()

    def add(self, line: Line) -> None:
        """Take in a change, or another fold."""
        if isinstance(line, FoldedChanges):
            first, last, time_ms = line.first, line.last, line.time_ms
            self.kinds.update(line.kinds)
        else:
            first, last, time_ms = line[0], line[0], line[1]
            self.kinds[classify_change(line)] += 1
        self.first = min(self.first or first, first)
        if last >= self.last:
            self.last, self.time_ms = last, time_ms

    def json(self, root: Root) -> dict[str, object]:
        """Make the JSON that the page gets."""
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


Line: TypeAlias = Change | FoldedChanges


def index_of(line: Line) -> int:
    """The index of a line, by which lines are sorted."""
    return line.last if isinstance(line, FoldedChanges) else line[0]


def first_index_of(line: Line) -> int:
    """The lowest index that a line is about."""
    return line.first if isinstance(line, FoldedChanges) else line[0]


def count_of(line: Line) -> int:
    """The number of changes that a line is about."""
    return line.kinds.total() if isinstance(line, FoldedChanges) else 1


def path_of(line: Line) -> str:
    """The path that a line is about."""
    return line.path if isinstance(line, FoldedChanges) else line[3]


def line_json(root: Root, line: Line, *, text_max: int) -> dict[str, object]:
    """Make the JSON of a line."""
    if isinstance(line, FoldedChanges):
        return line.json(root)
    return change_json(root, line, text_max=text_max)


def parent_directory(root: Root, path: str) -> str:
    """The directory that a path is in; a prefix of v3 ends with its slash."""
    if root == "v2":
        return path.rpartition("/")[0] or "/"
    above, slash, _ = path.removesuffix("/").rpartition("/")
    return above + slash


def fold_changes(root: Root, lines: Sequence[Line], *, lines_max: int) -> list[Line]:
    """
    Make at most so many lines of changes, newest first; some may be folded already.

    :param lines_max: maximum number of lines, one or more.
    """
    placed: list[tuple[str, Line]] = [
        (
            line.path
            if isinstance(line, FoldedChanges)
            else parent_directory(root, line[3]),
            line,
        )
        for line in lines
    ]
    for level in range(LEVELS_MAX):
        if len(placed) <= lines_max:
            break
        if level == LEVELS_MAX - 1:
            top = "/" if root == "v2" else ""
            placed = [(top, line) for _, line in placed]
        placed = _fold_one_level(placed, lines_max)
        placed = [
            (parent_directory(root, directory), line) for directory, line in placed
        ]
    return sorted([line for _, line in placed], key=index_of, reverse=True)


def _fold_one_level(
    lines: list[tuple[str, Line]], lines_max: int
) -> list[tuple[str, Line]]:
    """Fold the places with most lines, until there are few enough."""
    groups: dict[str, list[Line]] = {}
    for directory, line in lines:
        groups.setdefault(directory, []).append(line)
    left = len(lines)
    folded: list[tuple[str, Line]] = []
    for directory, group in sorted(groups.items(), key=lambda item: -len(item[1])):
        if left <= lines_max or len(group) == 1:
            folded += [(directory, line) for line in group]
            continue
        one = FoldedChanges(directory)
        for line in group:
            one.add(line)
        folded.append((directory, one))
        left -= len(group) - 1
    return folded
