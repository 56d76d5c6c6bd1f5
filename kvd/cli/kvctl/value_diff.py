"""
Shows how two versions of a value differ, as the hunks of a unified diff.

The time that ``difflib`` takes grows with at least the square of the number of lines.
It therefore gets only the lines from the first difference to the last one, and only up
to a limit.
"""

import io
from collections.abc import Iterable, Iterator
from difflib import SequenceMatcher
from typing import Final

from kvd.base.gocompat.strings import printable

LINES_MAX: Final = 2000
"""How many lines of both versions together are compared."""
_CONTEXT_LINES: Final = 3


def diff_lines(old: bytes | None, new: bytes | None) -> Iterator[str]:
    """
    Yield the lines of a diff, without line ends. All controls but tabs are escaped.

    Binary values, and those that differ over too many lines, get only their sizes.

    :param old: None if the key did not exist, and likewise ``new``.
    """
    if old == new:
        return
    sizes = f"{len(old or b'')} bytes before, {len(new or b'')} bytes after"
    try:
        before, after = _split_lines(old), _split_lines(new)
    except UnicodeDecodeError:
        yield f"binary value: {sizes}"
        return
    start = _count_skippable(before, after)
    before, after = before[start:], after[start:]
    if end := _count_skippable(reversed(before), reversed(after)):
        before, after = before[:-end], after[:-end]
    if len(before) + len(after) > LINES_MAX:
        yield f"too many lines to compare: {sizes}"
        return
    # Many values lack a final newline, so that deserves a mark only if it changes.
    marks_end = bool(old and new and old.endswith(b"\n") != new.endswith(b"\n"))
    for line in _format_hunks(before, after, start):
        yield "\t".join(map(printable, line.removesuffix("\n").split("\t")))
        if marks_end and not line.endswith("\n"):
            yield "\\ No newline at end of value"


def _split_lines(value: bytes | None) -> list[str]:
    """Split only at newlines, and keep them."""
    return io.StringIO((value or b"").decode()).readlines()


def _count_skippable(before: Iterable[str], after: Iterable[str]) -> int:
    """Count the equal lines at the start, except those that are needed as context."""
    count = 0
    for old, new in zip(before, after, strict=False):
        if old != new:
            break
        count += 1
    return max(0, count - _CONTEXT_LINES)


def _format_hunks(before: list[str], after: list[str], offset: int) -> Iterator[str]:
    """:param offset: the number of lines that precede both lists."""
    for hunk in SequenceMatcher(a=before, b=after).get_grouped_opcodes(_CONTEXT_LINES):
        _, old_start, _, new_start, _ = hunk[0]
        _, _, old_end, _, new_end = hunk[-1]
        old_range = _format_range(offset + old_start, old_end - old_start)
        new_range = _format_range(offset + new_start, new_end - new_start)
        yield f"@@ -{old_range} +{new_range} @@\n"
        for action, old_start, old_end, new_start, new_end in hunk:
            if action == "equal":
                yield from (f" {line}" for line in before[old_start:old_end])
            else:
                yield from (f"-{line}" for line in before[old_start:old_end])
                yield from (f"+{line}" for line in after[new_start:new_end])


def _format_range(start: int, count: int) -> str:
    """Format a hunk's lines as POSIX does. An empty range names the line before it."""
    if count == 1:
        return str(start + 1)
    return f"{start + 1 if count else start},{count}"
