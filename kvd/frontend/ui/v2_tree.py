"""Paginated directory listings and key details from the v2 store, for the web UI."""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator
from typing import Final, cast

import attrs

from kvd.errors import RequestError
from kvd.frontend.ui.endpoints import (
    DirectoryPage,
    ListingQuery,
    QueryError,
    not_found_error,
)
from kvd.frontend.ui.values import (
    count_names_fitting_in_response,
    full_value_json,
    value_preview_json,
)
from kvd.frontend.ui.viewer import ReadableTree, is_visible
from kvd.frontend.v2.key_json import ttl_seconds
from kvd.store.v2.machine import V2
from kvd.store.v2.text import Value
from kvd.store.v2.tree import Directory, Node, decode_file_node, file_value

_STEP_NAMES: Final = 2048
"""
Number of directory entries scanned before yielding to the reactor (about 0.25 ms).
"""


@attrs.frozen
class V2Tree:
    """
    Reads the v2 tree for the web UI.

    The tree is copy-on-write, so a listing is consistent even if it spans several
    reactor iterations.
    """

    _store: V2
    _wall_time_ns: Callable[[], int]

    def list_children(
        self, query: ListingQuery, readable_tree: ReadableTree
    ) -> Generator[None, None, DirectoryPage]:
        """
        List one page of a v2 directory, yielding to the reactor between batches of
        names.

        :raises QueryError: the path does not exist or is not a directory.
        """
        path, index = query.directory, self._store.index
        directory = self._find_node(path)
        if not isinstance(directory, Directory):
            raise QueryError(400, "not-a-directory", f"{path} is not a directory.")
        count, names = yield from self._select_page_names(
            directory, query, readable_tree
        )
        shown = names[: count_names_fitting_in_response(map(len, names), query.limit)]
        above = path.rstrip("/")
        children = [
            self._listing_entry(
                name, cast(Node, directory.get(name)), f"{above}/{name}", readable_tree
            )
            for name in shown
        ]
        return DirectoryPage(path, count, index, len(shown) < len(names), children)

    def describe_key(
        self, path: str, readable_tree: ReadableTree
    ) -> Generator[None, None, dict[str, object]]:
        """
        Describe a v2 key or directory, yielding to the reactor while counting children.

        :raises QueryError: the path does not exist.
        """
        node = self._find_node(path)
        if isinstance(node, Directory):
            count = len(node)
            if not readable_tree.can_read(path):
                query = ListingQuery(path, limit=0)
                count, _ = yield from self._select_page_names(
                    node, query, readable_tree
                )
            return {
                "dir": True,
                "created": node.created,
                "modified": node.modified,
                **self._ttl_field(node.expiration_ns),
                "count": count,
            }
        value, created, modified, expiration_ns = decode_file_node(node)
        return {
            "dir": False,
            "created": created,
            "modified": modified,
            **self._ttl_field(expiration_ns),
            **full_value_json(value),
        }

    def value(self, path: str) -> Value:
        """
        Return the value of a key.

        :raises QueryError: the path does not exist or is a directory.
        """
        node = self._find_node(path)
        if isinstance(node, Directory):
            raise QueryError(400, "bad-request", f"{path} is a directory.")
        return file_value(node)

    def _find_node(self, path: str) -> Node:
        try:
            return self._store.find(path)
        except RequestError as error:
            # error.cause is the path up to its first missing component, or up to a
            # component that is a key instead of a directory.
            missing = error.cause
            nearest = missing.rpartition("/")[0] or "/"
            raise not_found_error(path, nearest) from error

    def _select_page_names(
        self, directory: Directory, query: ListingQuery, readable_tree: ReadableTree
    ) -> Generator[None, None, tuple[int, list[str]]]:
        """
        Select the names for one page of a directory listing, skipping hidden keys.

        One extra name is included, to show whether another page follows.

        :returns: the total number of matching names, and the selected names.
        """
        selector = _PageSelector(query, readable_tree)
        if len(directory) * selector.weight > _STEP_NAMES:
            self._store.freeze()
        left = _STEP_NAMES
        for part in directory.child_dicts():
            selector.add(part)
            left -= len(part) * selector.weight
            if left < 0:
                left = _STEP_NAMES
                yield
        return selector.count, selector.sorted_page_names()

    def _listing_entry(
        self, name: str, node: Node, path: str, readable_tree: ReadableTree
    ) -> dict[str, object]:
        if isinstance(node, Directory):
            row: dict[str, object] = {"name": name, "dir": True}
            row.update(self._ttl_field(node.expiration_ns))
            if readable_tree.can_read(path):
                row["count"] = len(node)
            return row
        # The user may read only paths below this key, not the key itself, so omit its
        # value.
        if not readable_tree.can_read(path):
            return {"name": name}
        value, _, _, expiration_ns = decode_file_node(node)
        return {
            "name": name,
            **self._ttl_field(expiration_ns),
            **value_preview_json(value),
        }

    def _ttl_field(self, expiration_ns: int | None) -> dict[str, object]:
        if expiration_ns is None:
            return {}
        return {"ttl": ttl_seconds(expiration_ns, now_ns=self._wall_time_ns())}


class _PageSelector:
    """
    Selects the first page of sorted names from a large, unsorted directory.

    :ivar count: the number of matching names seen so far.
    :ivar weight: the relative cost of processing one name.
    """

    def __init__(self, query: ListingQuery, readable_tree: ReadableTree) -> None:
        self.count = 0
        self._after = query.after
        self._match = query.match.lower()
        self._limit = query.limit + 1
        self._names: list[str] = []
        # names that sort after this one cannot be on the listing page
        self._last: str | None = None
        self._visible = readable_tree.visible_names_in(query.directory)
        self.weight = 4 if self._match or self._visible is not None else 1

    def add(self, names: Collection[str]) -> None:
        """Add a batch of directory entries as candidates for the listing page."""
        # Join the names, so that a single substring search finds any hidden name among
        # them.
        joined = f"/{'/'.join(names)}"
        if self._match:
            match = self._match
            lowered = joined[1:].lower().split("/")
            pairs = zip(names, lowered, strict=True)
            names = [name for name, lower in pairs if match in lower]
        if self._visible is not None:
            names = [name for name in names if is_visible(name, self._visible)]
        if "/_" in joined:
            names = [name for name in names if name[:1] != "_"]
        self.count += len(names)
        after, last = self._after, self._last
        if last is None:
            self._names += [name for name in names if after < name]
        elif after:
            self._names += [name for name in names if after < name < last]
        else:
            self._names += [name for name in names if name < last]
        if len(self._names) > 4 * self._limit:
            self._last = self.sorted_page_names()[-1]

    def sorted_page_names(self) -> list[str]:
        """
        Sort the candidate names, and keep and return only those that fit on the page.
        """
        self._names.sort()
        del self._names[self._limit :]
        return self._names
