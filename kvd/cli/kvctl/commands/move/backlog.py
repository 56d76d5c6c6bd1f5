"""
Buffers the source cluster's changes while the target is being written to.

Changes to the same key are coalesced, so the further a migration lags, the more
superseded changes it can skip. It therefore catches up even with a source that changes
faster than the target responds (``docs/design/import.rst``).
"""

from collections import defaultdict
from typing import Any, Final, cast

from twisted.internet.defer import Deferred, DeferredQueue, DeferredSemaphore
from twisted.python.failure import Failure

from kvd.cli.kvctl.transfer.records import Record
from kvd.cli.kvctl.transfer.v2_store import V2Store
from kvd.cli.kvctl.transfer.v3_store import V3Store
from kvd.client.v2 import Watch
from kvd.client.v3 import Watch as V3Watch

type Store = V2Store | V3Store
_KEYS_MAX: Final = 10_000
_BYTES_MAX: Final = 16 << 20


class Backlog:
    """
    Changes of the source cluster that are waiting to be written to the target.

    A change is dropped if a later change to the same key supersedes it. For each key,
    the backlog keeps at most the last deletion, the last creation after that, and the
    last modification after that. These determine the key's value and its order.

    :ivar position: the revision or index of the last change.
    :ivar revisions: number of source revisions that were added.
    :ivar has_put: True if a key was written, even if it was deleted again.
    """

    def __init__(self) -> None:
        self.position = 0
        self.revisions = 0
        self.has_put = False
        self._deletions: dict[bytes, Record] = {}
        self._creations: dict[bytes, Record] = {}
        self._modifications: dict[bytes, Record] = {}
        self._bytes = 0

    @property
    def size(self) -> int:
        """The number of changes that remain to be written to the target cluster."""
        return len(self._deletions) + len(self._creations) + len(self._modifications)

    @property
    def is_full(self) -> bool:
        return self.size >= _KEYS_MAX or self._bytes >= _BYTES_MAX

    def add(self, position: int, changes: tuple[Record, ...]) -> None:
        """Add the changes of the next source revision."""
        self.position = position
        self.revisions += 1
        for record in changes:
            self.has_put |= record.value is not None
            superseded = [self._modifications]
            if record.value is None:
                superseded += [self._creations, self._deletions]
            elif record.revisions.created == record.revisions.modified:
                superseded += [self._creations]
            for records in superseded:
                if record.key in records:
                    self._bytes -= records.pop(record.key).size_bytes
            superseded[-1][record.key] = record
            self._bytes += record.size_bytes

    def ordered_groups(self) -> list[tuple[Record, ...]]:
        """
        Return the changes in groups that must be written to the target in order.

        A deleted key has no revision to preserve, so all deletions form the first
        group. Each other group holds the remaining changes of one source revision.
        """
        deletions = tuple(self._deletions.values())
        puts = (*self._creations.values(), *self._modifications.values())
        # Keep the changes of a single source transaction together, so that it stays
        # atomic.
        if self.revisions == 1:
            return [deletions + puts]
        by_revision: defaultdict[int, list[Record]] = defaultdict(list)
        for record in puts:
            by_revision[record.revisions.modified].append(record)
        return [deletions, *(tuple(by_revision[key]) for key in sorted(by_revision))]


class BacklogReader:
    """
    Collects a watch's changes into ``Backlog`` batches, until it closes or fails.

    Reading pauses while two batches are waiting to be written, which bounds the memory.
    """

    def __init__(self, source: Store, watch: Watch | V3Watch) -> None:
        self._source = source
        self._watch = watch
        self._waiting: DeferredQueue[Backlog | BaseException] = DeferredQueue()
        self._slots = DeferredSemaphore(2)
        # The queued batch to which new changes are added, or None if the next change
        # must start a new batch.
        self._open: Backlog | None = None

    def start(self) -> None:
        Deferred.fromCoroutine(self._read()).addErrback(self._on_read_failed)

    def _on_read_failed(self, failure: Failure) -> None:
        self._waiting.put(cast(BaseException, failure.value))

    async def next(self) -> Backlog:
        """
        Wait for changes, and return those that have arrived since the last call.

        :raises ClientError: the watch's error, after all changes that preceded it.
        """
        backlog = await self._waiting.get()
        if isinstance(backlog, BaseException):
            raise backlog
        if backlog is self._open:
            self._open = None
        self._slots.release()
        return backlog

    async def _read(self) -> None:
        while True:
            # The event's type depends on whether the source is a v2 or a v3 store.
            change: Any = await self._watch.next()
            position, changes = self._source.decode_event(change)
            # Changing or deleting a v2 directory affects the keys in it, so put such a
            # change in a batch of its own, where it cannot be reordered.
            is_barrier = any(map(self._source.is_directory, changes))
            if self._open is not None and not self._open.is_full and not is_barrier:
                self._open.add(position, changes)
                continue
            await self._slots.acquire()
            backlog = Backlog()
            backlog.add(position, changes)
            self._open = None if is_barrier else backlog
            self._waiting.put(backlog)
