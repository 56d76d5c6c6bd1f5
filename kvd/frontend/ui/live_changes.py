"""
Encodes new key changes below a path as live updates for the subscribed browser tabs.

At most ten messages are sent per second. Frequent changes are merged into a summary
line, so 1,000 changes per second need no more bandwidth than ten. A summary is resent
for up to a second as it grows, and the browser updates it in place::

    tick 1   /config/a set   /queue 9 events, from 17 to 25
    tick 2                   /queue 31 events, from 17 to 47   (replaces tick 1)
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvd.frontend.ui.change_history import PathFilter
from kvd.frontend.ui.change_summaries import (
    ChangeSummary,
    Line,
    change_or_summary_json,
    last_index_of,
    parent_directory,
    path_of,
    summarize_changes,
)
from kvd.frontend.ui.changes import (
    CHANGE_FLAGS,
    CHANGE_PATH,
    CHANGE_TIME_MS,
    LONG_BYTES,
    REFRESHED,
    Change,
)
from kvd.frontend.ui.endpoints import encode_sse_event
from kvd.frontend.ui.events import LINES_PER_SECOND, ChangeFilter

BYTES_PER_SECOND: Final = 50_000
_TICKS: Final = 10  # live updates per second
# Maximum burst of live updates to a browser after a quiet period, in bytes.
_BURST_BYTES: Final = 100_000
_LINE_BYTES: Final = 250
# Maximum size of a character in JSON, apart from rare surrogate pairs (12 bytes).
_CHARACTER_BYTES: Final = 6


class LiveChanges:
    """Summarizes and encodes the new key changes below one path, with a rate limit."""

    def __init__(self, scope: ChangeFilter) -> None:
        self._scope = scope
        self._selection = PathFilter(scope.root, scope.path)
        self._second = 0
        # event list lines sent to the browser in the current second
        self._lines_sent = 0
        self._summaries: dict[str, ChangeSummary] = {}
        self._budget_bytes = _BURST_BYTES

    def select_readable_changes(self, changes: Sequence[Change]) -> list[Change]:
        """Return the readable changes at or below the path, excluding TTL refreshes."""
        selected = self._scope.filter_readable(self._selection.select(changes))
        return [change for change in selected if not change[CHANGE_FLAGS] & REFRESHED]

    def encode_next_update(
        self, changes: list[Change], *, index: int, missed: int = 0
    ) -> bytes:
        """
        Encode the next live update.

        :param changes: the result of :meth:`select_readable_changes`, oldest first.
        :param index: the store index up to which ``changes`` is complete.
        """
        self._budget_bytes = min(
            _BURST_BYTES, self._budget_bytes + BYTES_PER_SECOND // _TICKS
        )
        lines = self._build_update_lines(changes)
        encoded = self._encode_update(lines, changes, index=index, missed=missed)
        # The bandwidth budget may go negative until it is refilled.
        self._budget_bytes -= len(encoded)
        return encoded

    def _build_update_lines(self, changes: list[Change]) -> list[Line]:
        """
        Return the event list lines to send in the next live update, newest first.

        These are the new changes, and the summaries of the current second that have
        grown.
        """
        if not changes:
            return []
        root = self._scope.root
        second = changes[-1][CHANGE_TIME_MS] // 1000
        if second != self._second:
            self._second = second
            self._lines_sent = 0
            self._summaries = {}
        summaries = self._summaries
        grown: dict[str, ChangeSummary] = {}
        rest: list[Change] = []
        for change in reversed(changes):
            known = summaries.get(parent_directory(root, change[CHANGE_PATH]))
            if known is None:
                rest.append(change)
            else:
                known.add(change)
                grown[known.path] = known
        lines_max = max(1, LINES_PER_SECOND - self._lines_sent)
        single: list[Line] = []
        for line in summarize_changes(root, rest, lines_max=lines_max):
            if not isinstance(line, ChangeSummary):
                single.append(line)
            elif line.path in summaries:
                summaries[line.path].add(line)
                grown[line.path] = summaries[line.path]
            else:
                summaries[line.path] = grown[line.path] = line
                self._lines_sent += 1
        self._lines_sent += len(single)
        return sorted([*single, *grown.values()], key=last_index_of, reverse=True)

    def _encode_update(
        self, lines: list[Line], changes: list[Change], *, index: int, missed: int
    ) -> bytes:
        """
        Encode a live update as a server-sent event. Key values are omitted if they
        would exceed the bandwidth limit.
        """
        root = self._scope.root
        paths = sum(len(path_of(line)) for line in lines)
        budget = (
            self._budget_bytes - _LINE_BYTES * len(lines) - _CHARACTER_BYTES * paths
        )
        # The update would exceed the bandwidth limit even without key values, so
        # replace all of its lines with one summary.
        if budget < 0:
            summary = ChangeSummary(self._scope.path)
            for change in changes:
                summary.add(change)
            lines, budget = [summary], 0
        text_max = min(
            LONG_BYTES, budget // (2 * _CHARACTER_BYTES * max(1, len(lines)))
        )
        encoded = [
            change_or_summary_json(root, line, text_max=text_max) for line in lines
        ]
        return encode_changes_event(
            encoded, index=index, count=len(changes), missed=missed
        )


def encode_changes_event(
    encoded: list[dict[str, object]], *, index: int, count: int, missed: int
) -> bytes:
    """
    Encode a ``changes`` server-sent event, with the key changes up to store index
    ``index``.

    :param count: the number of changes that the lines represent.
    :param missed: the number of changes that were skipped.
    """
    value = {"index": index, "changes": encoded, "count": count, "missed": missed}
    return encode_sse_event("changes", value, index=index)
