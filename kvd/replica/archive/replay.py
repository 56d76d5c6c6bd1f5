"""
Point-in-time recovery: rebuilds the state machines from a backup archive.

The archive consists of timelines, each a base snapshot and the Raft entries after it.
This module chooses the timeline that contains the recovery target, and replays it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

import attrs

from kvd.errors import KvdError, RequestError
from kvd.raft.codec import decode_config_change
from kvd.raft.messages import Entry, EntryKind
from kvd.replica.apply.applier import Applier
from kvd.replica.apply.request import decode_request, split_request_id_from_change
from kvd.replica.archive.stores import ArchiveError, ObjectStore
from kvd.replica.archive.timelines import (
    CLOCK_TOLERANCE_NS,
    BackupTimeline,
    Position,
    RestorePoint,
    format_time,
    prefetch_in_threads,
    read_base_snapshot,
    read_log_segment,
    read_timelines,
)
from kvd.store.membership.machine import ClusterMachine
from kvd.store.mvcc.machine import V3
from kvd.store.state_machine import IncrementalApply, run_to_completion
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.machine import V2

# A position in a (sort key, point) pair.
_POINT: Final = 1

_UNWATCHED_NS_MAX: Final = 600 * 10**9
_GARBAGE_STEP: Final = 10_000


class ReplayedState:
    """A standalone set of state machines, into which a backup is replayed offline."""

    def __init__(self) -> None:
        auth = AuthStore()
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

    def __str__(self) -> str:
        if self.field == "time_ns":
            return format_time(self.value)
        return f"{self.field.replace('_', ' ')} {self.value}"


LATEST: Final = RecoveryTarget()


class Restored(NamedTuple):
    """
    The result of :func:`restore`.

    :ivar point: the point that ``state`` has reached.
    :ivar timeline: the name of the timeline that was replayed.
    :ivar highest: the last point with the highest revision in the whole archive. Its
        revision is the v2 index if that is higher.
    """

    state: ReplayedState
    point: RestorePoint
    timeline: str
    highest: RestorePoint


class _Route(NamedTuple):
    """A way to reach a target: a timeline, and the last upload that is needed."""

    timeline: BackupTimeline
    stop: Position


def restore(
    store: ObjectStore,
    target: RecoveryTarget = LATEST,
    timeline: str = "",
    progress: Callable[[int, int], object] = lambda *_: None,
) -> Restored:
    """
    Rebuild the state at a recovery target. This blocks, and only reads the archive.

    :param timeline: the name of the only timeline to consider, or empty for all.
    :param progress: called with the number of uploads replayed, and their total.
    :raises ArchiveError: the target is ambiguous, or cannot be reached. The message
        names the last point that can.
    """
    if not (everything := read_timelines(store)):
        raise ArchiveError("the archive holds no backup; check its URL")
    found = [it for it in everything if timeline in {"", it.name}]
    if not found:
        raise ArchiveError(
            f"the archive has no timeline {timeline}; see kvctl backup list"
        )
    highest = max(
        it.end._replace(revision=max(it.last.revision, it.last.v2_index))
        for it in everything
    )
    errors = []
    for route in _find_routes(found, target):
        try:
            state, point = _replay(store, route, target, progress)
        except ArchiveError as error:
            errors.append(str(error))
        else:
            return Restored(state, point, route.timeline.name, highest)
    raise ArchiveError(errors[0] if errors else _describe_gap(found, target))


def _describe_gap(timelines: Sequence[BackupTimeline], target: RecoveryTarget) -> str:
    earlier = [
        (value, position.point)
        for timeline in timelines
        for position in timeline.positions
        if (value := getattr(position, target.field)) < target.value
    ]
    return f"the archive does not cover {target}; " + (
        f"the last point before it is {max(earlier)[_POINT]}"
        if earlier
        else "it starts later"
    )


def _find_routes(
    timelines: Sequence[BackupTimeline], target: RecoveryTarget
) -> list[_Route]:
    """Return the equivalent routes to a target, the shortest first."""
    if target.field == "time_ns":
        return _routes_to_time(timelines, target.value)
    if target.field != "revision":
        generation = timelines[-1].generation
        timelines = [it for it in timelines if it.generation == generation]
    if target != LATEST:
        timelines = [
            it
            for it in timelines
            if it.chain
            and getattr(it.start_point, target.field)
            <= target.value
            <= getattr(it.end, target.field)
        ]
    _require_one_history(timelines)
    routes = []
    for timeline in reversed(timelines):
        beyond = [it for it in timeline.positions if _is_sufficient(it, target)]
        routes.append(_Route(timeline, min(beyond, default=timeline.last)))
    if sufficient := [it for it in routes if _is_sufficient(it.stop, target)]:
        return sufficient
    # Insist on the newest state even if its timeline is broken, so that replay reports
    # that. An older, intact timeline would silently lose writes.
    routes.sort(key=lambda it: it.stop, reverse=True)
    return [it for it in routes if it.stop.log_index == routes[0].stop.log_index]


def _is_sufficient(position: Position, target: RecoveryTarget) -> bool:
    """Return whether no entry after a position belongs to a revision or an index."""
    if target.field == "revision":
        return position.revision > target.value
    return target != LATEST and position.log_index >= target.value


def _require_one_history(timelines: Sequence[BackupTimeline]) -> None:
    for one, other in pairwise(timelines):
        # Saved backups have no lineage, and a re-created cluster has the same ID.
        has_regressed = not other.generation and other.last < one.last
        is_same_owner = (
            one.generation == other.generation and one.cluster_id == other.cluster_id
        )
        if has_regressed or not is_same_owner:
            raise ArchiveError(
                f"timelines {one.name} and {other.name} hold different histories; "
                "choose one with --timeline (see kvctl backup list)"
            )


def _routes_to_time(timelines: Sequence[BackupTimeline], time_ns: int) -> list[_Route]:
    """Find the one moment at which a leader's clock showed a time."""
    watched, unwatched = [], []
    for timeline in timelines:
        positions = timeline.positions
        watched += [_Route(timeline, it) for it in positions if it.time_ns == time_ns]
        for before, after in pairwise(positions):
            if before.time_ns < time_ns <= after.since_ns:
                watched.append(_Route(timeline, before))
            elif before.time_ns < time_ns < after.time_ns:
                if after.since_ns and after.has_same_clock(before):
                    watched.append(_Route(timeline, after))
                elif not after.since_ns and _is_in_time_order(
                    before, after, timeline.generation, timelines
                ):
                    unwatched.append(_Route(timeline, after))
    routes = watched or unwatched
    _require_one_history([route.timeline for route in routes])
    for one, other in pairwise(watched):
        if not one.stop.has_same_clock(other.stop):
            raise ArchiveError(
                f"a clock was wrong, and showed {format_time(time_ns)} both near "
                f"revision {one.stop.revision} and near revision "
                f"{other.stop.revision}; use --to-revision"
            )
    return routes[::-1]


def _is_in_time_order(
    before: Position,
    after: Position,
    generation: int,
    timelines: Sequence[BackupTimeline],
) -> bool:
    """
    Return whether the times of a generation confirm an interval that nobody watched.

    Such an interval spans a restart or a failover. A wrong clock may have caused its
    length if it is long, or if it overlaps the times before or after it.
    """
    return after.time_ns - before.time_ns <= _UNWATCHED_NS_MAX and not any(
        (it < before and it.time_ns > before.time_ns + CLOCK_TOLERANCE_NS)
        or (it > after and it.time_ns < after.time_ns - CLOCK_TOLERANCE_NS)
        for timeline in timelines
        if timeline.generation == generation
        for it in timeline.positions
    )


def _read_uploads(
    store: ObjectStore, route: _Route
) -> Iterator[tuple[Position, list[Entry]]]:
    """Yield the position and the entries of each upload, starting with the base."""
    timeline = route.timeline
    links = timeline.chain[1:]
    yield timeline.chain[0].position, []
    entries: list[Entry] = []
    read = partial(read_log_segment, store, timeline.name)
    for link, segment in zip(links, prefetch_in_threads(read, links), strict=True):
        entries += segment
        if link.position.time_ns:
            yield link.position, entries
            entries = []


def _replay(
    store: ObjectStore,
    route: _Route,
    target: RecoveryTarget,
    progress: Callable[[int, int], object],
) -> tuple[ReplayedState, RestorePoint]:
    """Follow a route, and return the state and the point that it leads to."""
    timeline, state, reached = route.timeline, ReplayedState(), Position(0)
    total = sum(position <= route.stop for position in timeline.positions)
    try:
        state.load_snapshot(read_base_snapshot(store, timeline))
        for done, (position, entries) in enumerate(_read_uploads(store, route), 1):
            index, time_ns = position.log_index, position.time_ns
            if position == route.stop:
                if target.field == "revision" and position.revision > target.value:
                    index = _last_index_of_revision(state, entries, target)
                    break
                index, time_ns = _find_cut(reached, position, entries, target)
            for entry in entries[: index - reached.log_index]:
                state.apply(entry)
            state.free_memory()
            progress(done, total)
            point = RestorePoint(
                state.v3.revision, state.applier.applied_index, time_ns
            )
            if index == position.log_index and point[:2] != position.point[:2]:
                raise ArchiveError(f"replaying it does not lead to {position.point}")
            if position == route.stop:
                return state, point
            reached = position
        else:
            raise ArchiveError(f"the segment after index {index} is missing")
    except KvdError as error:
        advice = "choose an earlier timeline with --timeline (see kvctl backup list)"
        if reached.time_ns:
            advice = f"the last point that can be restored from it is {reached.point}"
        raise ArchiveError(f"timeline {timeline.name}: {error}; {advice}") from None
    # Only applying an entry shows whether it ends a revision, and that cannot be
    # undone. Start again, now that the index is known.
    del state
    return _replay(store, route, RecoveryTarget("log_index", index), progress)


def _last_index_of_revision(
    state: ReplayedState, entries: Sequence[Entry], target: RecoveryTarget
) -> int:
    """Apply entries until one ends the target revision; return the index before it."""
    for entry in entries:
        revision = state.v3.revision
        state.apply(entry)
        if revision == target.value < state.v3.revision:
            return entry.index - 1
    raise ArchiveError(f"the cluster never had {target}")


def _find_cut(
    before: Position, after: Position, entries: Sequence[Entry], target: RecoveryTarget
) -> tuple[int, int]:
    """Return the index and the time at which to stop within the last upload."""
    since_ns = after.since_ns or before.time_ns
    # An entry has its proposer's time. Ignore it if the leader's clock contradicts it.
    times = {
        entry.index: time_ns
        for entry in entries
        if since_ns - CLOCK_TOLERANCE_NS
        <= (time_ns := proposal_time_ns(entry))
        <= after.time_ns + CLOCK_TOLERANCE_NS
    }
    if target.field == "log_index" and target.value < after.log_index:
        return target.value, times.get(target.value, since_ns)
    if target.field != "time_ns":
        return after.log_index, after.time_ns
    if target.value >= after.time_ns:
        return after.log_index, target.value
    last = before.log_index
    for index, time_ns in times.items():
        if time_ns > target.value:
            break
        last = index
    # Report an earlier time if the next entry might have preceded the target, because
    # it has no usable time, or because no leader watched the clock.
    is_exact = after.since_ns and (last == after.log_index or last + 1 in times)
    return last, target.value if is_exact else times.get(last, since_ns)


def proposal_time_ns(entry: Entry) -> int:
    """Return the wall clock of an entry's proposer, or 0 if the entry has no time."""
    try:
        is_request = entry.kind is EntryKind.NORMAL
        return decode_request(entry.data).time_ns if is_request else 0
    except RequestError:
        return 0
