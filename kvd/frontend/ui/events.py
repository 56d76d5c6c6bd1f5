"""Endpoint ``events``: remembered changes, how many there were, and how far back they go."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterator
from itertools import islice
from typing import Final

import attrs
from twisted.internet.defer import Deferred

from kvd.frontend.ui.change_history import ChangeHistory
from kvd.frontend.ui.change_rates import SECONDS_KEPT
from kvd.frontend.ui.changes import LONG_BYTES, Change, Root, classify_change
from kvd.frontend.ui.endpoints import EndpointResult, Query, require_v3_keys
from kvd.frontend.ui.folding import Line, fold_changes, line_json, path_of
from kvd.frontend.ui.readable_keys import ReadableKeys
from kvd.frontend.ui.values import count_names_that_fit
from kvd.frontend.ui.viewer import ReadableTree
from kvd.net.http.slices import SliceQueue, run_in_slices

LINES_PER_SECOND: Final = 10
"""Lines that the changes of one second have at most, unless single changes are asked for."""

_LIMIT_MAX: Final = 200
_TEXT_MAX: Final = 1 << 20  # characters of values in one answer, about
_DIRECTORIES_MAX: Final = 8
_WAITING_MAX: Final = 1000  # changes of a second that are folded in one step


@attrs.frozen
class Scope:
    """
    The changes that a viewer wants and may see.

    :ivar path: path at or below which they are.
    :ivar readable_tree: part of the store that the viewer may read; None: everything.
    """

    root: Root
    path: str
    readable_tree: ReadableTree | ReadableKeys | None

    def filter_readable(self, changes: list[Change]) -> list[Change]:
        """Choose the changes that the viewer may read."""
        if self.readable_tree is None:
            return changes
        reads = self.readable_tree.can_read
        return [change for change in changes if reads(change[3])]

    def may_count(self, directory: str) -> bool:
        """True if it covers a directory, and the viewer may know of all that is in it."""
        return self.covers(directory) and (
            self.readable_tree is None or self.readable_tree.can_read_all(directory)
        )

    def covers(self, directory: str) -> bool:
        """True if a directory is at or below the path, and the viewer may know of it."""
        above = self.path if self.root == "v3" else f"{self.path.rstrip('/')}/"
        return (directory == self.path or directory.startswith(above)) and (
            self.readable_tree is None or self.readable_tree.can_see(directory)
        )


def parse_scope(query: Query) -> Scope:
    """
    Read a path and what the viewer may see there.

    :raises QueryError: nothing.
    """
    viewer = query.viewer
    if query.root == "v3":
        keys = require_v3_keys(viewer)
        return Scope("v3", query.text("below"), None if keys.can_read_all("") else keys)
    return Scope(
        "v2", query.path("below"), None if viewer.is_root else viewer.readable_tree
    )


@attrs.frozen
class EventsEndpoint:
    """Answers what the Events screen begins with, and what is further down in its list."""

    memory: ChangeHistory
    slices: SliceQueue
    wall_time_ns: Callable[[], int]

    def handle(self, query: Query) -> EndpointResult | Deferred[EndpointResult]:
        """See :data:`kvd.frontend.ui.endpoints.Endpoint`."""
        return run_in_slices(self.slices, self._build_result(query, parse_scope(query)))

    def _build_result(
        self, query: Query, scope: Scope
    ) -> Generator[None, None, EndpointResult]:
        root, path = scope.root, scope.path
        limit = query.number("limit", _LIMIT_MAX, maximum=_LIMIT_MAX)
        first = query.number("from", 0)
        before = query.number("before", 0)
        if last := query.number("to", 0):
            before = min(before or last + 1, last + 1)
        past = self.memory.store_history(root)
        lines = LineCollector(
            root, limit=limit, kinds=query.text("kinds"), single=bool(first or last)
        )
        for changes in self.memory.iter_newest_first(
            root, below=path, before=before or None, after=max(0, first - 1)
        ):
            if not lines.add(scope.filter_readable(changes)):
                break
            yield
        more = lines.complete()
        now = self.wall_time_ns() // 10**9
        rate = past.rates.by_second(now)
        if path not in {"", "/"} or scope.readable_tree is not None:
            rate = yield from self._count_per_second(scope, now)
        text_max = min(LONG_BYTES, _TEXT_MAX // (2 * max(1, len(lines.found))))
        return {
            "index": past.index,
            "changes": [
                line_json(root, line, text_max=text_max) for line in lines.found
            ],
            "more": more,
            "rate": [[second * 1000, count] for second, count in rate],
            "busiest": self._busiest_directories(scope, now),
            "back": self._history_start_times(scope),
        }

    def _count_per_second(
        self, scope: Scope, now: int
    ) -> Generator[None, None, list[tuple[int, int]]]:
        """Count what is remembered of the last five minutes below a path."""
        since = (now - SECONDS_KEPT) * 1000
        counts: Counter[int] = Counter()
        for changes in self.memory.iter_newest_first(scope.root, below=scope.path):
            counts.update(
                [
                    change[1] // 1000
                    for change in scope.filter_readable(changes)
                    if change[1]
                ]
            )
            if changes and changes[-1][1] < since:
                break
            yield
        return sorted(item for item in counts.items() if item[0] * 1000 > since)

    def _busiest_directories(self, scope: Scope, now: int) -> list[dict[str, object]]:
        """Directories at or below the path with most changes in the last minute."""
        found: Iterator[dict[str, object]] = (
            {"path": path, "count": count}
            for name, count in self.memory.store_history(scope.root).rates.busiest(now)
            if scope.may_count(path := _display_path(scope.root, name))
        )
        return list(islice(found, _DIRECTORIES_MAX))

    def _history_start_times(self, scope: Scope) -> list[dict[str, object]]:
        """The times since when all changes of the largest directories are remembered."""
        found = [
            (since, path)
            for name, since in self.memory.retention_by_directory(scope.root)
            if scope.covers(path := _display_path(scope.root, name))
        ]
        return [
            {"path": path, "since": since}
            for since, path in sorted(found[:_DIRECTORIES_MAX])
        ]


def _display_path(root: Root, name: str) -> str:
    """Make the page's path of the name of a directory."""
    if root == "v2":
        return name
    return "" if name == "/" else f"{name}/"


class LineCollector:
    """
    The lines of an answer, folded by the second.

    :ivar found: complete lines, newest first.
    """

    def __init__(self, root: Root, *, limit: int, kinds: str, single: bool) -> None:
        self.found: list[Line] = []
        self._root = root
        self._limit = limit
        self._kinds = frozenset(filter(None, kinds.split(",")))
        self._single = single
        self._second = 0
        self._pending: list[Line] = []  # the lines of self._second
        self._has_more = False

    def add(self, changes: list[Change]) -> bool:
        """Add the next changes, which are older; False once there are enough."""
        for change in changes:
            if self._kinds and classify_change(change) not in self._kinds:
                continue
            second = 0 if self._single else change[1] // 1000
            # Such a change is grouped by its revision, not by its second.
            if not second:
                second = -change[0]
            if second != self._second:
                self._flush_second()
                self._second = second
                if len(self.found) >= self._limit:
                    self._has_more = True
                    return False
            self._pending.append(change)
        if len(self._pending) > _WAITING_MAX and not self._single:
            self._pending = self._fold_pending()
        return True

    def complete(self) -> bool:
        """Fold what is left; returns whether there is more than was found."""
        self._flush_second()
        found = self.found
        count = count_names_that_fit((len(path_of(line)) for line in found), len(found))
        if count < len(found):
            del found[count:]
            self._has_more = True
        return self._has_more

    def _flush_second(self) -> None:
        self.found += self._pending if self._single else self._fold_pending()
        self._pending = []

    def _fold_pending(self) -> list[Line]:
        return fold_changes(self._root, self._pending, lines_max=LINES_PER_SECOND)
