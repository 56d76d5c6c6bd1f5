"""A restore reaches exactly its target, or fails and names the last good point."""

import re
from datetime import datetime

import pytest

from kvd.client.v3 import Put, prefix
from kvd.errors import ArchiveError
from kvd.features.backup.archive.claims import DIRECTORY, NO_CLAIM, ArchiveClaim
from kvd.features.backup.archive.planner import RecoveryTarget
from kvd.features.backup.archive.replay import ReplayedState, restore
from kvd.features.backup.archive.retention import delete_expired
from kvd.features.backup.archive.timelines import (
    CLOCK_TOLERANCE_NS,
    OBJECT_BYTES,
    BaseSnapshotWriter,
    Position,
    RestorePoint,
    save_snapshot,
    timeline_names,
    upload_log_entries,
)
from kvd.raft.messages import Entry, EntryKind
from kvd.replica.apply.request import NO_REQUEST, EntryRequest, encode_request
from kvd.store.v2.commands import Command, Op, encode_command
from tests.unit.features.backup.archive.replay_helpers import CLAIM, SECOND
from tests.unit.features.backup.conftest import checksum, read_timelines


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


def test_restore_completes_a_delete_that_is_applied_in_several_steps(start, store):
    live = start()
    for batch in range(6):
        live.run(live.v3.txn(then=[Put(f"key/{batch}/{n}", "") for n in range(100)]))
    live.run(live.v3.delete(prefix("key")))
    live.advance(1.2)
    assert checksum(store.recover()) == checksum(live.leader)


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
    intact = {key: data for key, data in store.objects.items() if key[0] != DIRECTORY}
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
    wrong = timeline.last._replace(revision=9)
    upload_log_entries(store, timeline.name, timeline.chain[-1], (), wrong)
    with pytest.raises(ArchiveError, match="does not lead to"):
        store.recover()


def test_restore_to_a_revision_includes_later_writes_that_did_not_change_it(
    start, store
):
    live = start()
    revision = live.run(live.v3.put("key", "value"))
    live.advance(1.2)
    live.run(live.v2.set("/config", "1"))
    live.run(live.v3.call("auth/user/add", {"name": "ann", "password": "p"}))
    expected = checksum(live.leader)
    live.run(live.v3.delete(prefix("key")))
    live.advance(1.2)
    assert checksum(store.recover(RecoveryTarget("revision", revision))) == expected


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("seconds", [-2 * 86_400, 30 * 86_400])
def test_wrong_clock_makes_only_its_own_period_unrestorable_by_time(
    start, store, seconds, restarts
):
    live, moments = start(), []
    for shift in (0, seconds, -seconds):
        if restarts:
            member = live.cluster.leader
            member.stop()
            member.restart()
        live.shift_clock(shift)
        live.advance(2)
        moments.append((live.now(), checksum(live.leader)))
        live.write()
        live.advance(2)
    for time_ns, expected in moments[::2]:
        assert checksum(store.recover(RecoveryTarget("time_ns", time_ns))) == expected
    with pytest.raises(ArchiveError, match="does not cover"):
        store.recover(RecoveryTarget("time_ns", moments[1][0] - seconds * SECOND))


def test_time_that_the_clock_showed_twice_is_rejected(start, store):
    live = start()
    target = RecoveryTarget("time_ns", live.now() + 3 * SECOND)
    for _ in range(2):
        live.advance(5)
        live.write()
        live.advance(1.2)
        live.shift_clock(-6)
    with pytest.raises(ArchiveError, match="use --to-revision"):
        store.recover(target)


def follower_with_a_slow_clock(live, lag_ns):
    follower = next(it for it in live.cluster.members if not it.is_leader)
    follower._host.clock._epoch_ns -= lag_ns
    return follower


def test_write_through_a_member_with_a_slow_clock_is_not_restored_too_early(
    start, store
):
    live = start(3)
    follower = follower_with_a_slow_clock(live, 5 * SECOND)
    live.advance(10)
    target, expected = RecoveryTarget("time_ns", live.now()), checksum(live.leader)
    live.run(live.cluster.v3_client(follower).put("a", "mistake"))
    live.advance(1.2)
    assert checksum(store.recover(target)) == expected


def test_later_write_with_an_earlier_timestamp_does_not_extend_a_restore(start, store):
    live = start(3)
    follower = follower_with_a_slow_clock(live, CLOCK_TOLERANCE_NS // 2)
    live.write()
    live.advance(3)
    target, expected = RecoveryTarget("time_ns", live.now()), checksum(live.leader)
    live.advance(0.01)
    live.run(live.cluster.v3_client(live.cluster.leader).delete(prefix("key")))
    live.run(live.cluster.v3_client(follower).put("after", "the mistake"))
    live.advance(1.2)
    assert checksum(store.recover(target)) == expected


def upload_three_writes(store, seconds, since, value="value"):
    """Store a base snapshot at second 100, and one upload at second 150."""
    store.put(DIRECTORY, CLAIM.name, b"")
    first = Position(0, revision=1, time_ns=100 * SECOND, claim=CLAIM.id)
    base = BaseSnapshotWriter(store, first, cluster_id=1, nonce=0)
    base.write(ReplayedState().applier.snapshot())
    base.finish()
    body = encode_command(Command(Op.SET, "/key", value))
    requests = (EntryRequest("v2", NO_REQUEST, it * SECOND, body) for it in seconds)
    entries = [
        Entry(index, 1, EntryKind.NORMAL, encode_request(request))
        for index, request in enumerate(requests, 1)
    ]
    last = first._replace(
        log_index=3, elapsed_ms=50_000, time_ns=150 * SECOND, since_ns=since * SECOND
    )
    upload_log_entries(store, base.timeline, base.link, entries, last)


@pytest.mark.parametrize(
    ("seconds", "since", "target", "index", "reported"),
    [
        pytest.param((120, 130, 140), 110, 125, 1, 125, id="between writes"),
        pytest.param((120, 130, 140), 110, 130, 2, 130, id="at a write"),
        pytest.param((120, 130, 140), 110, 145, 3, 145, id="after the last write"),
        pytest.param((120, 130, 151), 110, 150, 3, 150, id="at the upload"),
        pytest.param((120, 999, 140), 110, 135, 1, 120, id="before a wrong timestamp"),
        pytest.param((120, 130, 140), 0, 125, 1, 120, id="across a failover"),
    ],
)
def test_restore_reports_its_target_time_only_if_no_earlier_write_can_be_missing(
    store, seconds, since, target, index, reported
):
    upload_three_writes(store, seconds, since)
    point = restore(store, RecoveryTarget("time_ns", target * SECOND)).point
    assert (point.log_index, point.time_ns) == (index, reported * SECOND)


def test_restore_replays_all_segments_of_a_large_upload(store):
    upload_three_writes(store, (120, 130, 140), 110, "v" * (OBJECT_BYTES // 2))
    assert sum(name.endswith(".log") for _, name in store.objects) == 2
    assert store.recover().v2.index == 3


def test_restore_reaches_a_revision_that_is_the_first_and_last_of_the_archive(store):
    upload_three_writes(store, (120, 130, 140), 110)
    assert store.recover(RecoveryTarget("revision", 1)).v2.index == 3


def test_restore_reports_the_highest_revision_or_v2_index_beyond_its_target(
    start, store
):
    live = start()
    live.write(3)
    live.advance(1.2)
    restored = restore(store, RecoveryTarget("revision", 2))
    assert restored.point.revision == 2
    assert restored.highest.revision == live.leader.v2.revision > 4


@pytest.mark.parametrize(("cluster_id", "index"), [(1, 4), (2, 6)])
def test_restore_does_not_choose_between_saved_backups_of_different_histories(
    store, cluster_id, index
):
    save_snapshot(store, RestorePoint(5, 5, SECOND), 1, [b""])
    save_snapshot(store, RestorePoint(5, index, SECOND), cluster_id, [b""])
    with pytest.raises(ArchiveError, match="different histories"):
        store.recover()


def stored(store, start, end, *, has_base=True, claim=CLAIM.id):
    store.put(DIRECTORY, CLAIM.name, b"")
    first, last = (Position(it, it, time_ns=1, claim=claim) for it in (start, end))
    base = BaseSnapshotWriter(store, first, cluster_id=1, nonce=0)
    base.write([b"snapshot"])
    if has_base:
        base.finish()
    upload_log_entries(store, base.timeline, base.link, (), last)
    return base.timeline


@pytest.mark.parametrize("is_newer", [False, True])
def test_timeline_without_a_base_fails_the_restore_only_if_it_has_newer_writes(
    start, store, is_newer
):
    live = start()
    last = read_timelines(store)[0].last
    end = last._replace(log_index=last.log_index + is_newer, elapsed_ms=9000)
    base = BaseSnapshotWriter(
        store, end, cluster_id=live.leader.node.cluster_id, nonce=0
    )
    upload_log_entries(store, base.timeline, base.link, (), end)
    if is_newer:
        with pytest.raises(ArchiveError, match="base snapshot is missing"):
            store.recover()
    else:
        assert checksum(store.recover()) == checksum(live.leader)


@pytest.mark.parametrize(
    ("old_end", "successor", "is_deleted"),
    [
        (20, {"start": 30, "end": 200}, True),
        (150, {"start": 30, "end": 40}, False),
        (20, {"start": 110, "end": 200}, False),
        (20, {"start": 30, "end": 200, "has_base": False}, False),
    ],
)
def test_expired_backup_is_deleted_only_if_a_newer_intact_backup_exists(
    store, old_end, successor, is_deleted
):
    saved = stored(store, 1, 2, claim=NO_CLAIM)
    old = stored(store, 10, old_end)
    new = stored(store, **successor), stored(store, 200, 300)
    assert list(delete_expired(store, CLAIM.id, 100, {})) == [old] * is_deleted
    assert timeline_names(store) == [saved, *[old] * (not is_deleted), *new]


@pytest.mark.parametrize("victim", [1, 2])
@pytest.mark.parametrize("suffix", [".part", ".base"])
@pytest.mark.parametrize("damage", DAMAGE)
def test_expired_backup_is_kept_unless_two_later_ones_pass_verification(
    store, suffix, damage, victim
):
    names = [stored(store, *span) for span in ((10, 20), (30, 200), (200, 300))]
    (key,) = (
        it for it in store.objects if it[0] == names[victim] and it[1].endswith(suffix)
    )
    store.objects[key] = DAMAGE[damage](store.objects[key])
    if damage == "missing":
        del store.objects[key]
    assert list(delete_expired(store, CLAIM.id, 100, {})) == []


def test_last_good_timeline_before_the_cutoff_is_kept_if_the_next_is_unusable(store):
    oldest, _ = stored(store, 10, 20), stored(store, 30, 40)
    stored(store, 50, 200, has_base=False)
    stored(store, 200, 300)
    assert list(delete_expired(store, CLAIM.id, 100, {})) == [oldest]


def test_timeline_is_downloaded_once_for_several_deletions(store):
    names, defects = [stored(store, it, it + 10) for it in (10, 20, 30, 40)], {}
    assert list(delete_expired(store, CLAIM.id, 21, defects)) == names[:1]
    downloaded, get = [], store.get
    store.get = lambda *path: downloaded.append(path) or get(*path)
    assert list(delete_expired(store, CLAIM.id, 31, defects)) == names[1:2]
    assert [it for it, name in downloaded if name.endswith(".part")] == names[3:]


def test_only_the_holder_of_the_newest_claim_deletes_backups(store):
    names = [stored(store, start, start + 10) for start in (10, 20, 30)]
    assert list(delete_expired(store, "0001.00000001.9", 100, {})) == []
    assert list(delete_expired(store, CLAIM.id, 100, {})) == names[:1]


def test_deletion_of_expired_backups_stops_at_a_handover(store):
    for start in (10, 20, 30, 40):
        stored(store, start, start + 10)
    deletions = delete_expired(store, CLAIM.id, 100, {})
    next(deletions)
    store.put(DIRECTORY, ArchiveClaim("0002.00000002.b", CLAIM.id, 2, 50).name, b"")
    assert list(deletions) == []


def test_claims_older_than_every_timeline_are_deleted_except_the_last(store):
    for start in (10, 20, 30):
        stored(store, start, start + 10)
    store.put(DIRECTORY, CLAIM._replace(id="0001.00000000.a").name, b"")
    list(delete_expired(store, CLAIM.id, 100, {}))
    assert store.list_objects(DIRECTORY) == [CLAIM.name]


def test_unusable_expired_timeline_does_not_count_as_the_second_good_one(store):
    stored(store, 10, 20)
    stored(store, 30, 40, has_base=False)
    stored(store, 50, 200)
    assert list(delete_expired(store, CLAIM.id, 100, {})) == []


def test_claim_of_the_oldest_timeline_is_kept(store):
    stored(store, 10, 150)
    expired = stored(store, 30, 40)
    stored(store, 50, 200)
    stored(store, 200, 300)
    later = ArchiveClaim("0001.00000002.b", CLAIM.id, 1, 20)
    store.put(DIRECTORY, later.name, b"")
    assert list(delete_expired(store, later.id, 100, {})) == [expired]
    assert sorted(store.list_objects(DIRECTORY)) == [CLAIM.name, later.name]
