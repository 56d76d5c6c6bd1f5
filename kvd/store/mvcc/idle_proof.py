"""
Proves that a watcher has lost no event to automatic compaction.

An idle watcher reconnects with an old revision, and many clients never recover if it is
canceled. It may continue if none of its keys changed between that revision and the
compacted one. The last change of a key in that period always leaves evidence:

* A put is the key's version at the compacted revision, which the store retains.
* A deletion is in the key's history until garbage collection discards it, and in the
  store's summary of deletions from then on.

A watch often starts at the revision that wrote its keys. Those puts are still their
keys' versions, so the proof recovers them. See ``docs/design/quota.rst``.
"""

from typing import Final, cast

from kvd.store.mvcc.change_log import ChangeMap
from kvd.store.mvcc.intervals import Interval
from kvd.store.mvcc.records import is_deletion, key_of, mod_revision_of
from kvd.store.mvcc.store import Store

STEP_KEYS: Final = 256
"""The number of live keys, and of deleted ones, that one step examines."""

RECOVERED_PUTS_MAX: Final = 128
"""The most puts that a proof holds, which is the default of ``max-txn-ops``."""


class IdleProof:
    """
    Examines the keys of a watcher's interval, in steps between which the store changes.

    It pins no history, so slow proofs cannot delay garbage collection. Instead, it
    fails if a compaction reaches :attr:`next_revision` before the last step.

    :param position: the next revision that the watcher needs.
    :ivar next_revision: no examined key changed after ``position`` and before this.
    """

    def __init__(self, store: Store, key_range: Interval, position: int) -> None:
        self.store: Final = store
        self._key_range: Final = key_range
        self._position: Final = position
        self._next_key = key_range[0]
        self._changes_at_position: Final[dict[bytes, bytes]] = {}
        self.next_revision = store.revision + 1

    def step(self) -> bool:
        """Examine the next keys, and return whether another step is needed."""
        start, end = self._next_key, self._key_range[1]
        keys, records = self.store.live.range_items(start, end, STEP_KEYS)
        deleted, _ = self.store.deleted.range_items(start, end, STEP_KEYS)
        for key, record in zip(keys, records, strict=True):
            if mod_revision_of(record) >= self._position:
                self._examine(key)
        for key in deleted:
            self._examine(key)
        cutoffs = [batch[-1] for batch in (keys, deleted) if len(batch) == STEP_KEYS]
        if not cutoffs or self._has_failed():
            return False
        self._next_key = min(cutoffs) + b"\0"
        return True

    def _examine(self, key: bytes) -> None:
        change, following = self.store.retained_changes_from(key, self._position)
        if change is not None:
            self._changes_at_position[key] = change
        self.next_revision = min(self.next_revision, following)

    def _has_failed(self) -> bool:
        # A change at the compacted revision is retained, but may hide an earlier one.
        return (
            self.next_revision <= self.store.compacted_revision
            or not self.store.is_auto_compacted(self._position)
            or len(self._changes_at_position) > RECOVERED_PUTS_MAX
        )

    def conclude(self) -> list[bytes] | None:
        """
        Return all of the watcher's changes before :attr:`next_revision`, in order.

        Call this right after the last step. Only then does the summary have the
        tombstones that were discarded before a step reached their keys.

        :returns: None if the watcher may have lost an event.
        """
        if self._has_failed() or self._may_have_lost_deletion():
            return None
        store, puts = self.store, self._changes_at_position
        if len(puts) <= 1:
            return list(puts.values())
        if self._position < store.log.first:
            return sorted(puts.values(), key=self._sub_revision_of)
        logged = cast(ChangeMap, store.log.at(self._position))
        if len(logged) > STEP_KEYS:
            return None
        return [change for key, change in logged.items() if key in puts]

    def _sub_revision_of(self, record: bytes) -> int:
        return self.store.sub_revisions.get(key_of(record)) or 0

    def _may_have_lost_deletion(self) -> bool:
        store, (start, end) = self.store, self._key_range
        if any(is_deletion(change) for change in self._changes_at_position.values()):
            return True
        # The version of a single key shows by itself that the key was not deleted.
        if end == start + b"\0" and store.record_at(start, store.compacted_revision):
            return False
        return store.deletions is None or store.deletions.may_have_deleted(
            self._key_range, self._position
        )
