"""
Plans writes so that the target's keys are created and modified in the source's order.

This is for target clusters that cannot import revisions (``docs/design/import.rst``).
"""

from itertools import groupby
from typing import Final, NamedTuple

from kvd.cli.kvctl.transfer.records import Record

_MISSING: Final = 0


class ReplayedWrite(NamedTuple):
    """
    One write to replay on the target: a key's creation or its last modification.

    :ivar revision: the write's revision on the source.
    :ivar created: the key's create revision on the source.
    :ivar target_revision: the write's revision on the target, or 0 if the target lacks
        it.
    """

    revision: int
    key: bytes
    created: int
    is_creation: bool
    target_revision: int


class WriteOrder:
    """
    Records the revisions of keys on the source and target, to find out-of-order writes.

    It holds no values.

    :param position: the source's revision when the comparison started. Later changes
        are left to the watch, which delivers them in order.
    :param recreates: True if a key may be deleted in order to create it again later.
    """

    def __init__(self, position: int, *, recreates: bool) -> None:
        self._position = position
        self._recreates = recreates
        self._steps: list[ReplayedWrite] = []
        self._too_new: list[bytes] = []

    def add(self, source: Record, target: Record | None, *, is_equal: bool) -> None:
        """
        Record the create and modify revisions of a source key and of its target copy.

        :param is_equal: True if the target has the same value, lease and TTL.
        """
        key, (created, modified, _) = source.key, source.revisions
        if created > self._position:
            if target is not None and self._recreates:
                self._too_new.append(key)
            return
        if target is None:
            self._steps.append(ReplayedWrite(created, key, created, True, _MISSING))
        elif self._recreates:
            target_revision = target.revisions.created
            self._steps.append(
                ReplayedWrite(created, key, created, True, target_revision)
            )
        if modified <= self._position:
            target_revision = (
                target.revisions.modified if target and is_equal else _MISSING
            )
            self._steps.append(
                ReplayedWrite(modified, key, created, False, target_revision)
            )

    def find_reordered_key(self, source: int, target: int) -> bytes | None:
        """
        Return a key whose write is old on the source but recent on the target, or None.

        :param source: the highest source revision that counts as old.
        :param target: the highest target revision that counts as old.
        """
        for step in self._steps:
            if step.revision <= source and step.target_revision > target:
                return step.key
        return None

    def plan(self, *, is_ahead: bool) -> tuple[list[bytes], list[ReplayedWrite]]:
        """
        Return the keys to delete from the target, and then the writes to replay on it.

        The writes start at the first source revision that the target lacks or has out
        of order. Both lists are empty if the target has all keys in the right order.

        :param is_ahead: True if the target's revision has reached the source's. A write
            is then also replayed if its revision is lower on the target than on the
            source.
        """
        self._steps.sort()
        in_order = latest = 0
        for revision, group in groupby(self._steps, lambda step: step.revision):
            revisions = [step.target_revision for step in group]
            if min(revisions) <= latest or (is_ahead and min(revisions) < revision):
                break
            latest = max(revisions)
            in_order += len(revisions)
        steps = self._steps[in_order:]
        stale = [
            step.key for step in steps if step.is_creation and step.target_revision
        ]
        return self._too_new + stale, steps
