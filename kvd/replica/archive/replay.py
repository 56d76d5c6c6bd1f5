"""
Point-in-time recovery: rebuilds the state machines from a backup archive.

The archive consists of timelines, each a base snapshot and the Raft entries after it.
This module chooses the timeline that contains the recovery target, and replays it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import permutations, product
from typing import Final

import attrs

from kvd.errors import KvdError, RequestError
from kvd.raft.codec import decode_config_change
from kvd.raft.messages import Entry, EntryKind
from kvd.replica.apply.applier import Applier
from kvd.replica.apply.request import decode_request, split_request_id_from_change
from kvd.replica.archive.stores import ArchiveError, ObjectStore
from kvd.replica.archive.timelines import (
    BackupTimeline,
    RestorePoint,
    format_time,
    prefetch_in_threads,
    read_base_snapshot,
    read_log_segment,
)
from kvd.store.membership.machine import ClusterMachine
from kvd.store.mvcc.machine import V3
from kvd.store.state_machine import IncrementalApply, run_to_completion
from kvd.store.v2.auth import Auth
from kvd.store.v2.machine import V2

_CLOCK_SKEW_NS: Final = 2 * 10**9
_GARBAGE_STEP: Final = 10_000


class ReplayedState:
    """A standalone set of state machines, into which a backup is replayed offline."""

    def __init__(self) -> None:
        auth = Auth()
        self.cluster = ClusterMachine()
        self.v2 = V2(auth=auth)
        self.v3 = V3()
        self.applier = Applier([auth, self.v2, self.v3], self.cluster)

    def load_snapshot(self, chunks: Iterable[bytes]) -> None:
        """
        Replace the state with a snapshot.

        :raises KvdError: the snapshot is corrupt, or needs a newer release.
        """
        run_to_completion(self.applier.prepare_restore(chunks))()

    def apply(self, entry: Entry) -> None:
        """Apply the next Raft entry from the backup to the state machines."""
        if entry.kind is EntryKind.CHANGE:
            _, change = split_request_id_from_change(decode_config_change(entry.data))
            self.applier.apply_config_change(entry, change)
        elif type(result := self.applier.apply(entry).value) is IncrementalApply:
            run_to_completion(result.steps)

    def free_memory(self) -> None:
        """Free undelivered watch events and compacted key history during a replay."""
        while self.applier.deliver_watch_events():
            pass
        while self.v3.has_garbage:
            self.v3.collect_garbage(_GARBAGE_STEP)


@attrs.frozen
class RecoveryTarget:
    """
    The point to restore to: the latest state, or a given time, revision or Raft index.

    :ivar field: the ``RestorePoint`` field that must reach ``value``: ``time_ns``,
        ``revision`` or ``log_index``. It is empty for the latest state.
    """

    field: str = ""
    value: int = 0

    def position_of(self, point: RestorePoint) -> int:
        """
        Return a restore point's time, revision or index, to compare with this target.
        """
        return int(getattr(point, self.field))

    def __str__(self) -> str:
        if self.field == "time_ns":
            return format_time(self.value)
        return f"{self.field.replace('_', ' ')} {self.value}"


LATEST: Final = RecoveryTarget()


def choose_backup_timeline(
    timelines: Sequence[BackupTimeline], target: RecoveryTarget
) -> BackupTimeline:
    """
    Choose the backup (a base snapshot and later entries) to restore the target from.

    :param timelines: the archive's backups; at least one.
    :raises ArchiveError: no backup covers the target, or backups of unrelated cluster
        histories do.
    """
    if target == LATEST:
        # Choose the backup with the newest state even if one of its log segments is
        # missing, so that replay reports the gap. Choosing an older, intact backup
        # would silently lose writes.
        best = max(timelines, key=lambda it: (it.end[:2], it.is_intact, it.end))
        rivals = [it for it in timelines if it.end.time_ns >= best.start_point.time_ns]
        # After a disaster, an empty cluster may have been started with the same
        # archive, and may by now have a higher revision than the lost cluster. Detect
        # that by a backup that starts from an older state than another had already
        # reached, and make the operator choose.
        own = [it for it in timelines if it.cluster_id == best.cluster_id]
        for one, other in product(timelines, own):
            if _has_state_regressed(other.start_point, one.end):
                rivals += one, other
    else:
        rivals = [
            it
            for it in timelines
            if it.chain
            and target.position_of(it.start_point)
            <= target.value
            <= target.position_of(it.end)
        ]
        if not rivals:
            ends = [it.chain[-1].point for it in timelines if it.chain]
            earlier = [end for end in ends if target.position_of(end) < target.value]
            last = max(earlier, key=target.position_of, default=None)
            raise ArchiveError(
                f"the archive does not cover {target}; "
                + (f"the last point before it is {last}" if last else "it starts later")
            )
        best = max(
            rivals,
            key=lambda it: (target.position_of(it.chain[-1].point), it.start_point),
        )
    for one, other in permutations(rivals, 2):
        if _are_different_histories(one, other):
            raise ArchiveError(
                f"timelines {one.name} and {other.name} hold different histories; "
                "choose one with --timeline (see kvctl backup list)"
            )
    return best


def _are_different_histories(one: BackupTimeline, other: BackupTimeline) -> bool:
    """
    Return whether two backup timelines cannot come from the same cluster history.

    That is the case if their cluster IDs differ, or if ``other`` has an older state at
    a later time. Comparing IDs is not enough, because a cluster that is bootstrapped
    again from the same configuration has the same ID.
    """
    return one.cluster_id != other.cluster_id or any(
        _has_state_regressed(later, earlier)
        for earlier, later in product(
            (one.start_point, one.end), (other.start_point, other.end)
        )
    )


def _has_state_regressed(later: RestorePoint, earlier: RestorePoint) -> bool:
    """
    Return whether ``later`` has a newer timestamp but a lower revision or Raft index.
    """
    return later.time_ns > earlier.time_ns + _CLOCK_SKEW_NS and later < earlier


def replay(
    store: ObjectStore,
    timeline: BackupTimeline,
    target: RecoveryTarget,
    progress: Callable[[int], object] = lambda _: None,
) -> ReplayedState:
    """
    Rebuild the state at the recovery target from a base snapshot and log segments.

    :param timeline: the backup that :func:`choose_backup_timeline` chose.
    :param progress: called with the number of archive objects (the base snapshot and
        the log segments) replayed so far.
    :raises ArchiveError: the target cannot be reached. The message names the last point
        that can.
    """
    state, reached = ReplayedState(), None
    try:
        state.load_snapshot(read_base_snapshot(store, timeline))
        segments = prefetch_in_threads(
            partial(read_log_segment, store, timeline.name), timeline.chain[1:]
        )
        for done, (point, _, _) in enumerate(timeline.chain):
            for entry in next(segments) if done else ():
                if _must_stop_before_entry(entry, state, point, target):
                    return state
                state.apply(entry)
            state.free_memory()
            progress(done + 1)
            if not point.time_ns:
                continue
            if (state.v3.revision, state.applier.applied_index) != point[:2]:
                raise ArchiveError(f"replaying it does not lead to {point}")
            reached = point
            if target != LATEST and _has_reached_target(point, target):
                return state
        if not timeline.is_intact:
            raise ArchiveError(
                f"the segment after {timeline.chain[-1].name} is missing"
            )
    except KvdError as error:
        advice = "choose an earlier timeline with --timeline (see kvctl backup list)"
        if reached is not None:
            advice = f"the last point that can be restored from it is {reached}"
        raise ArchiveError(f"timeline {timeline.name}: {error}; {advice}") from None
    return state


def _has_reached_target(point: RestorePoint, target: RecoveryTarget) -> bool:
    """
    Return whether the state at ``point`` has reached the recovery target.

    :raises ArchiveError: the cluster skipped the target revision, as a key import does.
    """
    if target.field == "revision" and point.revision > target.value:
        raise ArchiveError(f"the cluster never had {target}")
    return target.position_of(point) >= target.value


def _must_stop_before_entry(
    entry: Entry, state: ReplayedState, end: RestorePoint, target: RecoveryTarget
) -> bool:
    """
    Return whether replay must stop before ``entry``, which lies past the target.

    :param end: the cluster's state at the end of the segment that contains the entry.
    """
    if target.field == "revision":
        return state.v3.revision == target.value
    if target.field == "log_index":
        return entry.index > target.value
    # When restoring to a time, apply a whole log segment if the leader uploaded it at
    # or before that time. The timestamps of single entries come from their proposers'
    # clocks, which may be wrong, so they are used only in the last segment.
    if target == LATEST or 0 < end.time_ns <= target.value:
        return False
    try:
        is_request = entry.kind is EntryKind.NORMAL
        return is_request and decode_request(entry.data).time_ns > target.value
    except RequestError:
        # An undecodable entry changes nothing when applied, so replay can continue.
        return False
