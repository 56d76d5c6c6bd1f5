"""The in-memory and JSON representations of a key change in the web UI."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Literal, TypeAlias

from kvd.frontend.ui.values import as_text
from kvd.store.mvcc.change_log import RevisionSummary
from kvd.store.mvcc.records import (
    is_deletion,
    value_memoryview,
    value_of,
    version_of,
)
from kvd.store.v2.history import HistoryEvent
from kvd.store.v2.tree import (
    FILE_BYTES_MIN,
    File,
    file_expiration,
    file_modified_index,
    file_value,
)

Root: TypeAlias = Literal["v2", "v3"]
"""Identifies the v2 or the v3 store."""

StoredValue: TypeAlias = bytes | int | None
"""
A key's value and metadata, as encoded by the v2 or v3 store.

A large value is replaced by its size. None stands for a missing key or a directory.
"""

Change: TypeAlias = tuple[int, int, str, str, StoredValue, StoredValue, int, int]
"""
One key change: (index, time, action, path, new state, old state, flags, size).

The time is in ms since the epoch, or 0 if unknown. The size is the approximate memory
use in bytes. It is a plain tuple because the garbage collector does not track those.
"""

# Positions in a Change.
CHANGE_INDEX: Final = 0
CHANGE_TIME_MS: Final = 1
CHANGE_ACTION: Final = 2
CHANGE_PATH: Final = 3
CHANGE_OLD: Final = 5
CHANGE_FLAGS: Final = 6
CHANGE_SIZE: Final = 7

Kind: TypeAlias = Literal["created", "set", "deleted", "expired"]

IS_DIRECTORY: Final = 1
WAS_DIRECTORY: Final = 2
"""A flag of a key change: the path was a directory before the change."""
REFRESHED: Final = 4
"""
Change flag: only the key's TTL changed. Such a change is sent to browsers that display
the key, but is not kept in the history.
"""

LONG_BYTES: Final = 16 << 10
"""The web UI's change history keeps only the size of values larger than this."""

_CHANGE_BYTES: Final = 300  # memory overhead of a change, excluding path and values
_REMOVALS: Final = frozenset({"delete", "compareAndDelete", "expire"})


def change_from_v2_event(event: HistoryEvent) -> Change:
    """
    Convert a v2 store event to the web UI's record of a key change.

    This may run thousands of times per second.
    """
    node, previous, size = event.node, event.prev, event.weight + _CHANGE_BYTES
    now: StoredValue = node
    flags = 0
    is_plain = not (event.dir or event.prev_dir or event.refresh or size > LONG_BYTES)
    if not is_plain:
        if event.dir:
            now, flags = None, IS_DIRECTORY
        if event.prev_dir:
            previous, flags = None, flags | WAS_DIRECTORY
        if event.refresh:
            flags |= REFRESHED
        size = 4 * len(event.key) + _CHANGE_BYTES
    change = (
        file_modified_index(node),
        event.time_ns // 1_000_000,
        event.action,
        event.key,
        now,
        previous,
        flags,
        size,
    )
    return change if is_plain else _drop_large_values(change, _v2_value_size)


def changes_from_v3_revision(revision: RevisionSummary) -> list[Change]:
    """
    Convert a v3 revision to the web UI's change records, one for each changed key.
    """
    index, time_ms = revision.revision, revision.time_ns // 1_000_000
    changes: list[Change] = []
    for key, record, before in revision.changes:
        action, now = ("delete", None) if is_deletion(record) else ("put", record)
        path, size = key.decode("utf-8", "surrogateescape"), len(key) + _CHANGE_BYTES
        records = len(record) + (len(before) if before else 0)
        if records <= LONG_BYTES:
            size += records
            changes.append((index, time_ms, action, path, now, before, 0, size))
        else:
            change = (index, time_ms, action, path, now, before, 0, size)
            changes.append(_drop_large_values(change, _v3_value_size))
    return changes


def changes_from_v3_history(
    path: str, history: Sequence[tuple[int, bytes | None]]
) -> list[Change]:
    """
    Convert the MVCC history of a v3 key to change records, newest first.

    The records have no timestamps, because the store keeps none.
    """
    before = [*[record for _, record in history][1:], None]
    return [
        _drop_large_values(
            (revision, 0, "put" if now else "delete", path, now, previous, 0, 0),
            _v3_value_size,
        )
        for (revision, now), previous in zip(history, before, strict=False)
    ]


def _v2_value_size(file: File) -> int:
    return len(file) - FILE_BYTES_MIN


def _v3_value_size(record: bytes) -> int:
    return len(value_memoryview(record))


def _drop_large_values(change: Change, size_of: Callable[[bytes], int]) -> Change:
    """
    Return a key change with large values replaced by their sizes, and its estimated
    memory use updated.
    """
    index, time_ms, action, path, now, previous, flags, size = change
    kept = [
        size_of(stored)
        if isinstance(stored, bytes) and len(stored) > LONG_BYTES
        else stored
        for stored in (now, previous)
    ]
    size += sum([len(stored) for stored in kept if isinstance(stored, bytes)])
    now, previous = kept
    return index, time_ms, action, path, now, previous, flags, size


def removes_directory(change: Change) -> bool:
    """Return whether the change deleted a directory and everything below it."""
    return (
        bool(change[CHANGE_FLAGS] & IS_DIRECTORY) and change[CHANGE_ACTION] in _REMOVALS
    )


def classify_change(change: Change) -> Kind:
    """Classify a change as created, set, deleted or expired, based on its effect."""
    action = change[CHANGE_ACTION]
    if action == "expire":
        return "expired"
    if action in _REMOVALS:
        return "deleted"
    existed = change[CHANGE_OLD] is not None or change[CHANGE_FLAGS] & WAS_DIRECTORY
    return "set" if existed else "created"


def change_json(root: Root, change: Change, *, text_max: int) -> dict[str, object]:
    """
    Convert a change to JSON for the browser.

    :param text_max: values with more characters are reported only by their size.
    """
    index, time_ms, action, path, now, previous, flags, _ = change
    if action in _REMOVALS:
        now = None  # a v2 delete event has a node too, but that node has no value
    document: dict[str, object] = {
        "index": index,
        "root": root,
        "time": time_ms or None,
        "action": action,
        "kind": classify_change(change),
        "path": path,
        "dir": bool(flags & IS_DIRECTORY),
        "text": True,
    }
    for name, kept in (("old", previous), ("new", now)):
        if kept is None:
            continue
        if isinstance(kept, int):
            document[f"{name}_size"] = kept
            continue
        if root == "v3" and kept is now:
            document["version"] = version_of(kept)
        value = value_of(kept) if root == "v3" else file_value(kept)
        document[f"{name}_size"] = len(value)
        text = as_text(value)
        if text is None:
            document["text"] = False
        elif len(text) <= text_max:
            document[name] = text
    if root == "v2" and isinstance(now, bytes):
        expiration = file_expiration(now)
        if expiration is not None:
            document["ttl"] = max(0, round(expiration / 1e9 - time_ms / 1000))
    if flags & REFRESHED:
        document["refresh"] = True
    return document
