"""
The web UI's ``events`` endpoint: recent key changes, their rates, and how far back they
are recorded.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterator
from itertools import islice
from typing import Final

import attrs
from twisted.internet.defer import Deferred

from kvd.frontend.ui.change_history import ChangeHistory
from kvd.frontend.ui.change_rates import SECONDS_KEPT
from kvd.frontend.ui.change_summaries import (
    Line,
    change_or_summary_json,
    path_of,
    summarize_changes,
)
from kvd.frontend.ui.changes import (
    CHANGE_INDEX,
    CHANGE_PATH,
    CHANGE_TIME_MS,
    LONG_BYTES,
    Change,
    Root,
    classify_change,
)
from kvd.frontend.ui.endpoints import EndpointResult, Query, require_readable_v3_keys
from kvd.frontend.ui.readable_keys import ReadableKeys
from kvd.frontend.ui.values import count_names_fitting_in_response
from kvd.frontend.ui.viewer import ReadableTree
from kvd.net.admission.scheduler import Scheduler

LINES_PER_SECOND: Final = 10
"""
Maximum number of rows that the Events screen shows for one second. Further key changes
in that second are merged into summary rows.
"""

_LIMIT_MAX: Final = 200
# approximate limit on the total length of the values in one response
_TEXT_MAX: Final = 1 << 20
_DIRECTORIES_MAX: Final = 8
# Maximum number of unsummarized key changes to hold in memory while one second's
# changes are collected. Beyond it, they are merged into summary rows.
_WAITING_MAX: Final = 1000


@attrs.frozen
class ChangeFilter:
    """
    Selects the key changes that a web UI user asked for and has permission to read.

    :ivar path: only changes at or below this path are included.
    :ivar readable_tree: the part of the store that the viewer may read, or None for
        all.
    """

    root: Root
    path: str
    readable_tree: ReadableTree | ReadableKeys | None

    def filter_readable(self, changes: list[Change]) -> list[Change]:
        """Return only the changes to keys that the web UI user may read."""
        if self.readable_tree is None:
            return changes
        reads = self.readable_tree.can_read
        return [change for change in changes if reads(change[CHANGE_PATH])]

    def may_show_change_count(self, directory: str) -> bool:
        """
        Return whether a directory's number of changes may be shown.

        The directory must be at or below the requested path, and the user must be
        allowed to read all keys in it.
        """
        return self.includes_directory(directory) and (
            self.readable_tree is None or self.readable_tree.can_read_subtree(directory)
        )

    def includes_directory(self, directory: str) -> bool:
        """
        Return whether a directory is at or below the requested path, and the user may
        list it.
        """
        above = self.path if self.root == "v3" else f"{self.path.rstrip('/')}/"
        return (directory == self.path or directory.startswith(above)) and (
            self.readable_tree is None or self.readable_tree.can_list(directory)
        )


def parse_change_filter(query: Query) -> ChangeFilter:
    """
    Build a :class:`ChangeFilter` from the ``below`` parameter and the viewer's
    permissions.

    :raises QueryError: the viewer may not read anything below that path.
    """
    viewer = query.viewer
    if query.root == "v3":
        keys = require_readable_v3_keys(viewer)
        return ChangeFilter(
            "v3",
            query.string_param("below"),
            None if keys.can_read_subtree("") else keys,
        )
    return ChangeFilter(
        "v2",
        query.path_param("below"),
        None if viewer.is_root else viewer.readable_tree,
    )


@attrs.frozen
class EventsEndpoint:
    """Serves the recorded changes for the Events screen, one page at a time."""

    history: ChangeHistory
    scheduler: Scheduler
    wall_time_ns: Callable[[], int]

    def handle(self, query: Query) -> EndpointResult | Deferred[EndpointResult]:
        """Handle an ``events`` request, yielding to the reactor between batches."""
        return self.scheduler.queue_generator(
            self._build_result(query, parse_change_filter(query))
        )

    def _build_result(
        self, query: Query, scope: ChangeFilter
    ) -> Generator[None, None, EndpointResult]:
        root, path = scope.root, scope.path
        limit = query.int_param("limit", _LIMIT_MAX, maximum=_LIMIT_MAX)
        first = query.int_param("from", 0)
        before = query.int_param("before", 0)
        if last := query.int_param("to", 0):
            before = min(before or last + 1, last + 1)
        history = self.history.store_history(root)
        lines = EventListBuilder(
            root,
            limit=limit,
            kinds=query.string_param("kinds"),
            single=bool(first or last),
        )
        for changes in self.history.iter_newest_first(
            root, below=path, before=before or None, after=max(0, first - 1)
        ):
            if not lines.add(scope.filter_readable(changes)):
                break
            yield
        more = lines.finish_page()
        now = self.wall_time_ns() // 10**9
        rate = history.rates.changes_by_second(now)
        if path not in {"", "/"} or scope.readable_tree is not None:
            rate = yield from self._count_changes_per_second(scope, now)
        text_max = min(LONG_BYTES, _TEXT_MAX // (2 * max(1, len(lines.found))))
        return {
            "index": history.index,
            "changes": [
                change_or_summary_json(root, line, text_max=text_max)
                for line in lines.found
            ],
            "more": more,
            "rate": [[second * 1000, count] for second, count in rate],
            "busiest": self._busiest_directories(scope, now),
            "back": self._history_start_times(scope),
        }

    def _count_changes_per_second(
        self, scope: ChangeFilter, now: int
    ) -> Generator[None, None, list[tuple[int, int]]]:
        """
        Count the key changes that match the filter, for each second of the last five
        minutes.
        """
        since = (now - SECONDS_KEPT) * 1000
        counts: Counter[int] = Counter()
        for changes in self.history.iter_newest_first(scope.root, below=scope.path):
            counts.update(
                [
                    change[CHANGE_TIME_MS] // 1000
                    for change in scope.filter_readable(changes)
                    if change[CHANGE_TIME_MS]
                ]
            )
            if changes and changes[-1][CHANGE_TIME_MS] < since:
                break
            yield
        return sorted(
            (second, count) for second, count in counts.items() if second * 1000 > since
        )

    def _busiest_directories(
        self, scope: ChangeFilter, now: int
    ) -> list[dict[str, object]]:
        """
        Return the directories below the requested path that had the most key changes in
        the last minute.
        """
        found: Iterator[dict[str, object]] = (
            {"path": path, "count": count}
            for name, count in self.history.store_history(
                scope.root
            ).rates.busiest_directories(now)
            if scope.may_show_change_count(path := _display_path(scope.root, name))
        )
        return list(islice(found, _DIRECTORIES_MAX))

    def _history_start_times(self, scope: ChangeFilter) -> list[dict[str, object]]:
        """
        Return how far back key changes are recorded, for each of the top-level
        directories with the most recorded data.
        """
        found = [
            (since, path)
            for name, since in self.history.retention_by_directory(scope.root)
            if scope.includes_directory(path := _display_path(scope.root, name))
        ]
        return [
            {"path": path, "since": since}
            for since, path in sorted(found[:_DIRECTORIES_MAX])
        ]


def _display_path(root: Root, name: str) -> str:
    """
    Convert a directory name from the change history to the path that the UI shows.
    """
    if root == "v2":
        return name
    return "" if name == "/" else f"{name}/"


class EventListBuilder:
    """
    Builds the rows of the Events screen, merging a busy second's key changes into
    summary rows.

    :ivar found: the finished lines, newest first.
    """

    def __init__(self, root: Root, *, limit: int, kinds: str, single: bool) -> None:
        self.found: list[Line] = []
        self._root = root
        self._limit = limit
        self._kinds = frozenset(filter(None, kinds.split(",")))
        self._single = single
        self._second = 0
        self._pending: list[Line] = []  # rows for the second that is being collected
        self._has_more = False

    def add(self, changes: list[Change]) -> bool:
        """
        Add the next batch of key changes, going back in time.

        Return False once the page has enough rows.
        """
        for change in changes:
            if self._kinds and classify_change(change) not in self._kinds:
                continue
            second = 0 if self._single else change[CHANGE_TIME_MS] // 1000
            # Normally changes are grouped by second. Group by index instead if they
            # have no timestamp, or if the user wants to see each change.
            if not second:
                second = -change[CHANGE_INDEX]
            if second != self._second:
                self._flush_changes_of_current_second()
                self._second = second
                if len(self.found) >= self._limit:
                    self._has_more = True
                    return False
            self._pending.append(change)
        if len(self._pending) > _WAITING_MAX and not self._single:
            self._pending = self._summarize_pending_changes()
        return True

    def finish_page(self) -> bool:
        """
        Finish the page of the Events screen, and return whether older rows remain.
        """
        self._flush_changes_of_current_second()
        found = self.found
        count = count_names_fitting_in_response(
            (len(path_of(line)) for line in found), len(found)
        )
        if count < len(found):
            del found[count:]
            self._has_more = True
        return self._has_more

    def _flush_changes_of_current_second(self) -> None:
        self.found += (
            self._pending if self._single else self._summarize_pending_changes()
        )
        self._pending = []

    def _summarize_pending_changes(self) -> list[Line]:
        return summarize_changes(self._root, self._pending, lines_max=LINES_PER_SECOND)
