"""The ``search`` endpoint, which streams the keys whose names contain a substring."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from functools import partial
from typing import Final, TypeAlias

import attrs

from kvd.errors import RequestError
from kvd.frontend.ui.endpoints import (
    EventStream,
    Query,
    bad_request,
    encode_sse_event,
    require_readable_v3_keys,
)
from kvd.frontend.ui.readable_keys import ReadableKeys, encode_path, prefix_interval
from kvd.frontend.ui.v3_tree import decode_key, read_key_batch
from kvd.frontend.ui.viewer import ReadableTree, VisibleNames, is_visible
from kvd.frontend.v2.key_responses import pinned_tree
from kvd.net.admission.control import AdmissionControl
from kvd.net.http.long_responses import BodyWriter
from kvd.store.v2.machine import V2
from kvd.store.v2.tree import Directory, expand_directory_chain

HITS_MAX: Final = 200
_STEP_WORK: Final = 2048
_DIRECTORY_WORK: Final = 16
# The CPU cost of scanning one batch of directory entries for subdirectories, measured
# in key name comparisons.
_PASSED_WORK: Final = 512
_BATCH_KEYS: Final = 256
_PATHS_SIZE_MAX: Final = 1 << 20
"""
Approximate limit on the total size of the paths that one search returns.

It also limits the matching parent directories that are listed for a single v3 key.
"""
_PROGRESS_NAMES: Final = 50_000
_BREADTH_MAX: Final = 10_000

Hit: TypeAlias = tuple[str, bool]
"""A search result: a path, and whether it is a directory."""

SearchSteps: TypeAlias = Iterator[tuple[int, int, list[Hit]]]
"""
A generator that searches keys in batches.

For each batch, it yields the number of names scanned, the estimated CPU cost (1 per
typical name), and the matches.
"""


@attrs.frozen
class SearchEndpoint:
    """
    Searches the key names of one store incrementally, as the client reads results.
    """

    v2: V2
    admission: AdmissionControl

    def handle(self, query: Query) -> EventStream:
        """Handle a ``search`` request by streaming results as server-sent events."""
        wanted = query.string_param("for").lower().rstrip("/")
        if not wanted:
            raise bad_request("The search text is empty.")
        total, pinned = None, None
        if query.root == "v3":
            keys = require_readable_v3_keys(query.viewer)
            prefix = encode_path(query.string_param("below"))
            total = keys.count(prefix_interval(prefix))
            found = search_v3(keys, encode_path(wanted), prefix)
        else:
            path = query.path_param("below")
            found = search_v2(self.v2, wanted, path, query.viewer.readable_tree)
            pinned = pinned_tree(self.v2.index)
        events = encode_search_events(found, total)
        return EventStream(partial(BodyWriter, self.admission, events, pinned=pinned))


def encode_search_events(found: SearchSteps, total: int | None) -> Iterator[bytes]:
    """Encode search results as server-sent events, one chunk per batch of names."""
    searched = count = reported = work = 0
    left = _PATHS_SIZE_MAX
    has_more = False
    chunks: list[bytes] = []
    for looked_at, work_done, hits in found:
        searched += looked_at
        for path, is_directory in hits:
            if count == HITS_MAX or left < 0:
                has_more = True
                break
            chunks.append(encode_sse_event("hit", {"path": path, "dir": is_directory}))
            count += 1
            left -= len(path)
        if has_more:
            break
        work += work_done
        if work >= _STEP_WORK:
            work = 0
            if searched - reported >= _PROGRESS_NAMES:
                reported = searched
                progress = {"searched": searched, "of": total}
                chunks.append(encode_sse_event("progress", progress))
            yield b"".join(chunks)
            chunks.clear()
    end = {"searched": searched, "found": count, "more": has_more}
    yield b"".join((*chunks, encode_sse_event("end", end)))


# -- v2 --------------------------------------------------------------------------------

_Level: TypeAlias = tuple[str, Iterator[tuple[str, Directory | None]]]
"""A scanned directory's path, and its subdirectories that remain to be scanned."""


def search_v2(store: V2, wanted: str, path: str, readable: ReadableTree) -> SearchSteps:
    """
    Search a frozen view of the v2 tree below a path, breadth first.

    :param wanted: lower-case search text. Any part before the last slash must match the
        end of the parent path.
    """
    try:
        top = store.find(path)
    except RequestError:
        return
    if not isinstance(top, Directory):
        return
    store.freeze()
    above, slash, last = wanted.rpartition("/")
    matches = str.startswith if slash else str.__contains__

    def scan_directory(path: str, directory: Directory) -> SearchSteps:
        in_place = path.lower().endswith(above)
        visible = readable.visible_names_in(path or "/")
        work = _DIRECTORY_WORK + len(path) // 64
        for part in directory.child_dicts():
            hits: list[Hit] = []
            if in_place and last in "/".join(part).lower():
                hits = [
                    (f"{path}/{name}", not isinstance(kept, bytes))
                    for name, kept in part.items()
                    if matches(name.lower(), last)
                    and name[:1] != "_"
                    and is_visible(name, visible)
                ]
                work += 3 * len(part)
            seen = len(part)
            if visible is not None:
                seen = sum(is_visible(name, visible) for name in part)
            yield seen, work + len(part), hits
            work = 0
        waiting.append((path, _directories_in(directory, visible)))

    waiting: deque[_Level] = deque()
    yield from scan_directory(path.rstrip("/"), top)
    while waiting:
        # Switch to depth-first search if the queue gets long, to bound memory use.
        in_depth = len(waiting) > _BREADTH_MAX
        path, directories = waiting[-1 if in_depth else 0]
        found = next(directories, None)
        if found is not None:
            name, directory = found
            if directory is None:
                yield 0, _PASSED_WORK, []
            else:
                yield from scan_directory(f"{path}/{name}", directory)
        elif in_depth:
            waiting.pop()
        else:
            waiting.popleft()


def _directories_in(
    directory: Directory, visible: VisibleNames
) -> Iterator[tuple[str, Directory | None]]:
    """
    Yield the subdirectories that the user may see.

    After each batch of children, None is yielded in place of a directory, so that the
    caller can let the reactor run.
    """
    for part in directory.child_dicts():
        for name, kept in part.items():
            if isinstance(kept, bytes) or name[:1] == "_":
                continue
            node = expand_directory_chain(kept)
            if isinstance(node, Directory) and is_visible(name, visible):
                yield name, node
        yield "", None


# -- v3 --------------------------------------------------------------------------------


def search_v3(store: ReadableKeys, wanted: bytes, prefix: bytes) -> SearchSteps:
    """
    Search the v3 keys that have a prefix. A matching directory is reported once.

    :param wanted: lower-case search text.
    """
    start, end = prefix_interval(prefix)
    reported: set[bytes] = set()
    while True:
        keys, _, work = read_key_batch(store, (start, end), _BATCH_KEYS)
        if not keys:
            return
        start = keys[-1] + b"\0"
        hits: list[Hit] = []
        if wanted in b"\0".join(keys).lower():
            work *= 8
            for key in keys:
                for path in _matching_paths(wanted, key, len(prefix)):
                    if path not in reported and len(reported) <= HITS_MAX:
                        reported.add(path)
                        hits.append((decode_key(path), path != key))
        yield len(keys), work, hits


def _matching_paths(wanted: bytes, key: bytes, start: int) -> Iterator[bytes]:
    """
    Yield the key and those of its parent directories whose names contain ``wanted``.

    A key can have half a million levels, so the output stops at a size limit.
    """
    lowered = key.lower()
    at = lowered.find(wanted, start)
    left = _PATHS_SIZE_MAX
    while at >= 0 and left > 0:
        end = key.find(b"/", at + len(wanted)) + 1
        left -= end
        if not end:
            yield key
            return
        yield key[:end]
        at = lowered.find(wanted, end)
