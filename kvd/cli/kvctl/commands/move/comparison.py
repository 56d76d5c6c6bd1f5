"""Compares the source and target of a migration, and batches the writes needed."""

from collections.abc import AsyncIterator
from hashlib import blake2b
from itertools import batched
from typing import Final

from kvd.cli.kvctl.transfer.records import Record

SUBTREES_MAX: Final = 50
"""
Maximum number of key prefixes for which ``kvctl move`` reports separate checksums.
"""
NAMES_MAX: Final = 20
"""Maximum number of differing or rejected keys that ``kvctl move`` reports by name."""
# Maximum number of operations per transaction: etcd's default for max-txn-ops.
_OPERATIONS_MAX: Final = 128
# The size limit of one write request, 0.5 MiB below the default max-request-bytes.
_BATCH_BYTES: Final = 1 << 20


class WriteBatch:
    """
    Changes to write to the target in one request, with only the newest for each key.
    """

    def __init__(self) -> None:
        self._records: dict[bytes, Record] = {}
        self._bytes = 0

    def has_capacity(self, changes: tuple[Record, ...]) -> bool:
        """
        Return whether more changes fit in this batch of writes to the target.

        An empty batch accepts changes of any size.
        """
        size_bytes = sum(record.size_bytes for record in changes)
        return not self._records or (
            len(self._records) + len(changes) <= _OPERATIONS_MAX
            and self._bytes + size_bytes <= _BATCH_BYTES
        )

    def add(self, changes: tuple[Record, ...]) -> None:
        for record in changes:
            self._records[record.key] = record
            self._bytes += record.size_bytes

    def drain(self) -> list[tuple[Record, ...]]:
        """
        Empty this batch, and return its changes in chunks of one transaction each.
        """
        records = self._records.values()
        self._records, self._bytes = {}, 0
        return [*batched(records, _OPERATIONS_MAX, strict=False)]


async def join_by_key(
    source: AsyncIterator[Record], target: AsyncIterator[Record]
) -> AsyncIterator[tuple[Record | None, Record | None]]:
    """Merge two sorted record streams into pairs, with None for a missing key."""
    left, right = await anext(source, None), await anext(target, None)
    while left is not None or right is not None:
        if right is None or (left is not None and left.key < right.key):
            yield left, None
            left = await anext(source, None)
        elif left is None or right.key < left.key:
            yield None, right
            right = await anext(target, None)
        else:
            yield left, right
            left, right = await anext(source, None), await anext(target, None)


class KeyValueDigest:
    """The count and checksum of an ordered sequence of keys and values."""

    def __init__(self) -> None:
        self.count = 0
        self._sum = blake2b(digest_size=4)

    def add(self, record: Record) -> None:
        self.count += 1
        self._sum.update(b"%d:%b" % (len(record.key), record.key))
        self._sum.update(b"%d:%b" % (len(record.value or b""), record.value or b""))

    def __str__(self) -> str:
        return f"{self.count} keys, checksum {self._sum.hexdigest()}"


class ProblemKeys:
    """
    Counts keys that were not migrated correctly, and keeps messages for the first few.
    """

    def __init__(self) -> None:
        self.count = 0
        self.lines: dict[str, None] = {}

    def add(self, key: bytes, reason: str) -> None:
        self.count += 1
        if len(self.lines) < NAMES_MAX:
            self.lines[f"{key.decode(errors='backslashreplace')}: {reason}"] = None


class ComparisonReport:
    """
    The result of one pass that compares the source with the target.

    :param exact: True if revisions and versions must also be equal.
    :ivar position: the source's revision or index when the pass started, advanced over
        later expirations.
    :ivar is_stale: True if the source has changed since then, other than by
        expirations.
    :ivar expiring: number of source keys that have their own TTL.
    :ivar different: keys that differed.
    :ivar rejected: keys that the target rejected, with the reasons.
    :ivar lossy: keys whose name or value the v2 API may have altered (invalid UTF-8).
    :ivar subtrees: digests of the matching keys, grouped by first path component.
    """

    def __init__(self, position: int, *, exact: bool = False) -> None:
        self.position = position
        self._exact = exact
        self.expiring = 0
        self.is_stale = False
        self.count = 0
        self.different = ProblemKeys()
        self.rejected = ProblemKeys()
        self.lossy = ProblemKeys()
        self.subtrees: dict[str, KeyValueDigest] = {}

    def add(self, source: Record | None, target: Record | None) -> Record | None:
        """
        Compare a key's source and target records. Return the record to write to the
        target, if any.
        """
        key = (source or target or Record(b"", None)).key
        self.count += 1
        self.expiring += source is not None and source.ttl is not None
        if source is not None and source.lossy:
            self.lossy.add(key, "its name or value may not be valid UTF-8")
        if source is None or target is None:
            one = source or target
            if one is None or one.is_about_to_expire:
                return None
            # A key with a lease that exists only on the target has just expired on the
            # source. Delete it, but do not report it as a difference.
            if source or not one.lease:
                side = "target" if target else "source"
                self.different.add(key, f"only in the {side}")
            return source or Record(key, None)
        if not source.matches(target):
            self.different.add(key, "value, lease or TTL differs")
        elif self._exact and source.revisions != target.revisions:
            self.different.add(key, "revisions or version differ")
        else:
            self._subtree_digest(key).add(source)
            return None
        return source

    def _subtree_digest(self, key: bytes) -> KeyValueDigest:
        first, slash, _ = key[1:].partition(b"/")
        name = (key[:1] + first + slash).decode(errors="backslashreplace")
        if not slash:
            name = "(top-level keys)"
        if name not in self.subtrees and len(self.subtrees) >= SUBTREES_MAX:
            name = "(other prefixes)"
        return self.subtrees.setdefault(name, KeyValueDigest())
