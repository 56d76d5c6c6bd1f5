"""
Presents the flat v3 key space as a tree, treating slashes as separators.

A path is the key itself. A directory is a prefix that ends in a slash, and the root is
the empty string. The key ``a`` and the directory ``a/`` are separate entries.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Generator, Iterable, Iterator
from typing import Final

import attrs

from kvd.frontend.ui.endpoints import (
    DirectoryPage,
    ListingQuery,
    QueryError,
    not_found_error,
)
from kvd.frontend.ui.readable_keys import (
    BYTE_AFTER_SLASH,
    ReadableKeys,
    encode_path,
    prefix_interval,
)
from kvd.frontend.ui.values import (
    count_names_fitting_in_response,
    full_value_json,
    value_preview_json,
)
from kvd.store.mvcc.intervals import Interval
from kvd.store.mvcc.records import lease_of, revisions_and_version, value_memoryview

_SLASH: Final = b"/"
_BATCH_KEYS: Final = 1024
_BATCH_KEYS_MIN: Final = 16
_USUAL_BYTES: Final = 64  # typical key size, used to estimate the cost of scanning keys
HISTORY_MAX: Final = 50
"""Maximum number of past revisions of a key that are shown."""

_STEP_KEYS: Final = 4096
"""Number of v3 keys scanned before yielding to the reactor (about 0.5 ms)."""


@attrs.frozen
class V3Tree:
    """
    Reads the v3 keys for the web UI.

    A listing that spans several reactor iterations is not a consistent snapshot.
    However, no entry appears twice, and every entry that exists throughout is included.
    """

    store: ReadableKeys

    def list_children(
        self, query: ListingQuery
    ) -> Generator[None, None, DirectoryPage]:
        """
        List one page of a v3 directory, yielding to the reactor between batches of
        keys.

        :param query: if ``after`` names a directory, it includes the trailing slash.
        :raises QueryError: no key has the directory's prefix.
        """
        prefix, index = encode_path(query.directory), self.store.revision
        if prefix and not self.store.count(prefix_interval(prefix)):
            raise self._not_found_error(prefix)
        selector = _PageSelector(prefix, query)
        left = _STEP_KEYS
        for keys, records, work in self._iter_entry_batches(prefix):
            selector.add(keys, records)
            left -= _BATCH_KEYS_MIN + work * selector.weight
            if left < 0:
                left = _STEP_KEYS
                yield
        shown = selector.page[
            : count_names_fitting_in_response(
                (len(key) for key, _ in selector.page), query.limit
            )
        ]
        children = [
            self._listing_entry(len(prefix), key, record) for key, record in shown
        ]
        more = len(shown) < len(selector.page)
        return DirectoryPage(query.directory, selector.count, index, more, children)

    def describe_key(self, path: str) -> dict[str, object]:
        """
        Describe a key, or a directory and the number of keys below it.

        A key that ends in a slash is shown as a key only if nothing else has that
        prefix.

        :raises QueryError: the path does not exist.
        """
        key = encode_path(path)
        is_directory = not key or key.endswith(_SLASH)
        keys = self.store.count(prefix_interval(key)) if is_directory else 0
        record = self._get_record(key)
        if record is not None and keys < 2:
            created, modified, version = revisions_and_version(record)
            lease = lease_of(record)
            shown = {
                "dir": False,
                "created": created,
                "modified": modified,
                "version": version,
                **full_value_json(value_memoryview(record)),
            }
            return {**shown, "lease": f"{lease:x}"} if lease else shown
        if key and not keys:
            raise self._not_found_error(key)
        return {"dir": True, "count": keys}

    def history(self, path: str) -> list[tuple[int, bytes | None]]:
        """Return a key's most recent revisions and their records, newest first."""
        return self.store.history(encode_path(path), HISTORY_MAX)

    def value(self, path: str) -> memoryview:
        """
        Return the value of a key.

        :raises QueryError: the key does not exist.
        """
        key = encode_path(path)
        record = self._get_record(key)
        if record is None:
            raise self._not_found_error(key)
        return value_memoryview(record)

    def _get_record(self, key: bytes) -> bytes | None:
        _, records = self.store.scan((key, key + b"\0"), 1)
        return records[0] if records else None

    def _not_found_error(self, key: bytes) -> QueryError:
        # Find the missing key's nearest existing parent directory by binary search,
        # because a key can have half a million levels. That directory's length is
        # between ``low`` and ``high``.
        low, high = 0, len(key) - 1
        while True:
            middle = (low + high + 1) // 2
            end = key.rfind(_SLASH, low, middle) + 1
            end = end or key.find(_SLASH, middle, high) + 1
            if not end:
                return not_found_error(decode_key(key), decode_key(key[:low]))
            if self.store.count(prefix_interval(key[:end])):
                low = end
            else:
                high = end - 1

    def _iter_entry_batches(
        self, prefix: bytes
    ) -> Iterator[tuple[list[bytes], list[bytes], int]]:
        """
        Iterate over the entries of a directory in key order, in batches.

        :returns: the keys, their records, and the work done in units of typical keys. A
            subdirectory appears as its prefix, with an empty record.
        """
        low, end = prefix_interval(prefix)
        start = len(prefix)
        slashes = prefix.count(_SLASH)
        limit = _BATCH_KEYS_MIN
        while True:
            keys, records, work = read_key_batch(self.store, (low, end), limit)
            if not keys:
                return
            if b"".join(keys).count(_SLASH) == slashes * len(keys):
                limit = _BATCH_KEYS
                low = keys[-1] + b"\0"
                yield keys, records, work
                continue
            found: list[bytes] = []
            found_records: list[bytes] = []
            at = 0
            while at < len(keys):
                key = keys[at]
                slash = key.find(_SLASH, start)
                if slash < 0:
                    found.append(key)
                    found_records.append(records[at])
                    at += 1
                    low = key + b"\0"
                else:
                    found.append(key[: slash + 1])
                    found_records.append(b"")
                    low = key[:slash] + BYTE_AFTER_SLASH
                    at = bisect_left(keys, low, at)
            # A listing skips the keys inside subdirectories. If most keys just read
            # were skipped, read a smaller batch next.
            limit = _BATCH_KEYS if 2 * len(found) > len(keys) else _BATCH_KEYS_MIN
            yield found, found_records, work

    def _listing_entry(
        self, start: int, key: bytes, record: bytes
    ) -> dict[str, object]:
        if not record:
            count = self.store.count(prefix_interval(key))
            return {"name": decode_key(key[start:-1]), "dir": True, "count": count}
        row = {
            "name": decode_key(key[start:]),
            **value_preview_json(value_memoryview(record)),
        }
        lease = lease_of(record)
        return {**row, "lease": f"{lease:x}"} if lease else row


class _PageSelector:
    """
    Selects one page from the sorted entries of a v3 directory.

    :ivar page: the selected keys and records, plus one if another page follows.
    :ivar weight: the relative cost of processing one key.
    """

    def __init__(self, prefix: bytes, query: ListingQuery) -> None:
        self.count = 0
        self.page: list[tuple[bytes, bytes]] = []
        self._start = len(prefix)
        self._after = prefix + encode_path(query.after) if query.after else b""
        self._match = encode_path(query.match.lower())
        self._limit = query.limit + 1
        self.weight = 4 if self._match else 1

    def add(self, keys: list[bytes], records: list[bytes]) -> None:
        """Add a batch of directory entries as candidates for the listing page."""
        found: Iterable[tuple[bytes, bytes]] = zip(keys, records, strict=True)
        if self._match:
            start, match = self._start, self._match
            found = [
                (key, record) for key, record in found if match in key[start:].lower()
            ]
            self.count += len(found)
        else:
            self.count += len(keys)
        if len(self.page) < self._limit and keys[-1] > self._after:
            after = self._after
            self.page += [(key, record) for key, record in found if key > after]
            del self.page[self._limit :]


def read_key_batch(
    store: ReadableKeys, key_range: Interval, limit: int
) -> tuple[list[bytes], list[bytes], int]:
    """
    Read up to ``limit`` keys and records from a range, or fewer if the keys are long.

    :returns: the keys, the records, and the cost of scanning them, where a key of
        typical size costs 1.
    """
    keys, records = store.scan(key_range, limit)
    count = count_names_fitting_in_response(map(len, keys), limit)
    del keys[count:], records[count:]
    return keys, records, count + sum(map(len, keys)) // _USUAL_BYTES


def decode_key(key: bytes) -> str:
    """Decode a v3 key for the web UI. Invalid UTF-8 bytes become lone surrogates."""
    return key.decode("utf-8", "surrogateescape")
