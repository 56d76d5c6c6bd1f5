"""A restore reaches exactly its target, or fails and names the last good point."""

import re
from datetime import datetime

import pytest

from kvd.client.v3 import prefix
from kvd.replica.archive.replay import LATEST, RecoveryTarget, choose_backup_timeline
from kvd.replica.archive.stores import ArchiveError
from kvd.replica.archive.timelines import (
    BackupTimeline,
    BaseSnapshotWriter,
    HashChainLink,
    RestorePoint,
    delete_expired_timelines,
    read_timelines,
    timeline_names,
    upload_log_entries,
)
from tests.replica.archive.conftest import checksum

SECOND = 10**9


def test_restore_can_stop_just_before_a_mass_delete_in_the_middle_of_a_log_segment(
    start, store
):
    live = start()
    live.write(5)
    revision = live.run(live.v3.put("last", "write"))
    before, expected = live.now(), checksum(live.leader)
    live.run(live.v3.delete(prefix("key")))
    live.advance(1.2)
    assert len(read_timelines(store)[0].chain) == 2
    for target in (
        RecoveryTarget("time_ns", before),
        RecoveryTarget("revision", revision),
    ):
        assert checksum(store.recover(target)) == expected


def test_timestamps_from_a_fast_clock_do_not_end_a_point_in_time_restore_early(
    start, store
):
    live = start(3)
    follower = next(it for it in live.cluster.members if not it.is_leader)
    node = follower._host.parts.node
    node._wall_time_ns = lambda: (
        live.cluster.leader._host.clock.wall_time_ns() + 3600 * SECOND
    )
    live.run(live.cluster.v3_client(follower).put("from", "the future"))
    live.advance(2)
    target, expected = RecoveryTarget("time_ns", live.now()), checksum(live.leader)
    live.write()
    live.advance(1.2)
    assert checksum(store.recover(target)) == expected


def test_restoring_to_a_revision_that_a_key_import_skipped_over_fails(start, store):
    live = start()
    kv = {"key": b"k", "create_revision": 90, "mod_revision": 90, "version": 1}
    live.run(live.v3.call("kvd/import", {"kvs": [kv]}))
    live.advance(1.2)
    assert checksum(store.recover()) == checksum(live.leader)
    with pytest.raises(ArchiveError, match="never had revision 50"):
        store.recover(RecoveryTarget("revision", 50))


DAMAGE = {
    "missing": lambda data: None,
    "truncated": lambda data: data[:-2],
    "flipped": lambda data: data[:-2] + bytes([data[-2] ^ 1]) + data[-1:],
    "extended": lambda data: data + b"\0",
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_corrupt_archive_object_is_reported_with_the_last_restorable_time(
    start, store, damage
):
    live = start()
    states = [checksum(live.leader)]
    for number in range(4):
        live.write(1, str(number))
        live.advance(1)
        states.append(checksum(live.leader))
    intact = dict(store.objects)
    segments = sorted(key for key in intact if key[1].endswith(".log"))
    assert len(segments) == 4
    for key, data in intact.items():
        if (damage, key) == ("missing", segments[-1]):
            continue  # indistinguishable from an earlier end
        store.objects = intact | {key: DAMAGE[damage](data)}
        if damage == "missing":
            del store.objects[key]
        with pytest.raises(ArchiveError) as caught:
            store.recover()
        advice = re.search(r"restored from it is (\S+)", str(caught.value))
        assert bool(advice) == (key in segments)
        if advice:
            time_ns = (
                round(datetime.fromisoformat(advice[1]).timestamp() * 1000) * 10**6
            )
            state = store.recover(RecoveryTarget("time_ns", time_ns))
            assert checksum(state) == states[segments.index(key)]


def test_restore_fails_if_replay_does_not_reach_the_revision_recorded_in_the_backup(
    start, store
):
    start()
    (timeline,) = read_timelines(store)
    wrong = timeline.end._replace(revision=9)
    upload_log_entries(store, timeline.name, timeline.chain[-1], (), wrong)
    with pytest.raises(ArchiveError, match="does not lead to"):
        store.recover()


def timeline(cluster, times, revisions, *, has_base=True):
    points = [
        RestorePoint(r, r, t * SECOND) for r, t in zip(revisions, times, strict=True)
    ]
    chain = tuple(HashChainLink(point, "", "") for point in points if has_base)
    return BackupTimeline(f"{times[0]}-{cluster}-0", chain, points[-1])


PRODUCTION = timeline("a", (0, 100), (1, 50))
RESTORED = timeline("b", (200, 300), (9000, 9050))


@pytest.mark.parametrize(
    ("other", "target", "is_chosen"),
    [
        (RESTORED, LATEST, True),
        (RESTORED, RecoveryTarget("time_ns", 50 * SECOND), False),
        (RESTORED, RecoveryTarget("revision", 20), False),
        (timeline("a", (90, 100), (45, 50), has_base=False), LATEST, False),
        (timeline("a", (90, 110), (45, 60), has_base=False), LATEST, True),
        (timeline("a", (90, 110), (45, 60)), LATEST, True),
    ],
)
def test_restore_picks_the_backup_that_covers_the_requested_restore_point(
    other, target, is_chosen
):
    chosen = choose_backup_timeline([PRODUCTION, other], target)
    assert chosen is (other if is_chosen else PRODUCTION)


@pytest.mark.parametrize(
    ("other", "target"),
    [
        (timeline("a", (200, 300), (1, 2)), LATEST),  # bootstrapped again
        (timeline("a", (200, 300), (1, 80)), RecoveryTarget("revision", 20)),
        (timeline("b", (200, 300), (1, 2)), LATEST),
        (timeline("b", (40, 60), (9000, 9001)), LATEST),  # a test restore
        (timeline("b", (40, 60), (9000, 9001)), RecoveryTarget("time_ns", 50 * SECOND)),
    ],
)
def test_restore_does_not_silently_choose_between_backups_of_unrelated_clusters(
    other, target
):
    with pytest.raises(ArchiveError, match="different histories"):
        choose_backup_timeline([PRODUCTION, other], target)


@pytest.mark.parametrize("cluster", ["a", "b"])
def test_restore_does_not_prefer_a_new_empty_clusters_backup_to_the_lost_clusters(
    cluster,
):
    first = timeline(cluster, (200, 300), (1, 80))
    second = timeline(cluster, (310, 400), (85, 90))
    for found in ([PRODUCTION, first], [PRODUCTION, first, second]):
        with pytest.raises(ArchiveError, match="different histories"):
            choose_backup_timeline(found, LATEST)
    restored = timeline("c", (500, 600), (9000, 9050))
    assert (
        choose_backup_timeline([PRODUCTION, first, second, restored], LATEST)
        is restored
    )


def stored(store, start, end, *, cluster=1, has_base=True):
    base = BaseSnapshotWriter(
        store, RestorePoint(1, 1, start * SECOND), cluster_id=cluster, nonce=0
    )
    base.write([b"snapshot"])
    if has_base:
        base.finish()
    upload_log_entries(
        store, base.timeline, base.link, (), RestorePoint(1, 1, end * SECOND)
    )
    return base.timeline


@pytest.mark.parametrize(
    ("old_end", "successor", "is_deleted"),
    [
        (20, {"start": 30, "end": 200}, True),
        (150, {"start": 30, "end": 40}, False),
        (20, {"start": 110, "end": 200}, False),
        (20, {"start": 30, "end": 200, "has_base": False}, False),
        (20, {"start": 30, "end": 200, "cluster": 2}, False),
    ],
)
def test_expired_backup_is_deleted_only_if_a_newer_intact_backup_exists(
    store, old_end, successor, is_deleted
):
    foreign = stored(store, 1, 2, cluster=3)
    old, new = stored(store, 10, old_end), stored(store, **successor)
    delete_expired_timelines(store, 1, cutoff_ns=100 * SECOND)
    assert timeline_names(store) == [foreign, *[old] * (not is_deleted), new]


@pytest.mark.parametrize("suffix", [".part", ".base"])
@pytest.mark.parametrize("damage", DAMAGE)
def test_expired_backup_is_kept_if_the_next_backup_has_a_corrupt_base_snapshot(
    store, suffix, damage
):
    old, new = stored(store, 10, 20), stored(store, 30, 200)
    (key,) = (it for it in store.objects if it[0] == new and it[1].endswith(suffix))
    store.objects[key] = DAMAGE[damage](store.objects[key])
    if damage == "missing":
        del store.objects[key]
    delete_expired_timelines(store, 1, cutoff_ns=100 * SECOND)
    assert timeline_names(store) == [old, new]
