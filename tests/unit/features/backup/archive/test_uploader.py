"""The archive follows the cluster through failovers, outages and new timelines."""

from itertools import product
from random import Random

import pytest

from kvd.client.v3 import prefix
from kvd.errors import ArchiveError, ArchiveUnreachable, InvariantViolated
from kvd.features.backup.archive import schedule, timelines, uploader
from kvd.features.backup.archive.planner import RecoveryTarget
from kvd.replica.node.loop import driver, log_compaction
from kvd.server import components
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.mvcc.ranges import iter_record_batches
from kvd.store.mvcc.revision_pins import RevisionPin
from kvd.store.protobuf.messages import KeyValue
from tests.support.raft_log import entries_of
from tests.support.sizes import sized
from tests.unit.features.backup.conftest import checksum, read_timelines


def test_restored_archive_has_v2_and_v3_keys_leases_users_expiry_and_membership(
    start, store
):
    live = start(3)
    live.write(3)
    live.run(live.v2.set("/short", "lived", ttl=1))
    for lease, ttl in ((7, 2), (8, 600)):
        live.run(live.v3.call("lease/grant", {"ID": lease, "TTL": ttl}))
        live.run(live.v3.call("kv/put", {"key": b"%d" % lease, "lease": lease}))
    live.run(live.v3.call("auth/user/add", {"name": "ann", "password": "p"}))
    live.run(live.v2.auth.create_user("bob", "p"))
    live.run(live.v3.compact(3))
    live.advance(6)
    member = {"peerURLs": ["http://10.9.9.9:2380"], "isLearner": True}
    live.run(live.v3.call("cluster/member/add", member))
    live.advance(1.2)
    state = store.recover()
    assert checksum(state) == checksum(live.leader)
    assert (list(state.v3.lessor.leases), len(state.cluster.members())) == ([8], 4)


def test_new_leader_continues_the_existing_backup_without_a_new_base_snapshot(
    start, store
):
    live = start(3)
    for _ in range(sized(3, small=1)):
        live.write()
        live.advance(1.2)
        live.write(2)  # not uploaded by this leader
        old = live.cluster.drop_leader()
        live.advance(5)
        assert checksum(store.recover()) == checksum(live.leader)
        old.restart()
    assert len(read_timelines(store)) == 1


@pytest.mark.slow
def test_delayed_upload_by_a_deposed_leader_does_not_corrupt_the_backup(
    start, store, latency
):
    live = start(3)
    latency["kvd-backup-log"] = 0.5
    live.write()
    live.advance(2)
    latency["kvd-backup-log"] = 20
    live.write(2)
    live.advance(1.2)
    latency["kvd-backup-log"] = 0.01
    live.cluster.leader.isolate()
    live.advance(5)
    live.run(live.cluster.v3_client(live.cluster.leader).put("after", "the failover"))
    live.advance(20)
    parents = [name.split("-")[-2] for _, name in store.objects if name.endswith("log")]
    assert len(set(parents)) < len(parents), "the chain must have a side branch"
    assert checksum(store.recover()) == checksum(live.leader)


@pytest.mark.parametrize("fault", ["down", "timeout"])
def test_short_archive_outage_leaves_no_gap_although_the_raft_log_is_compacted(
    start, store, fault
):
    live = start(snapshot_count=5)
    store.fault = fault
    live.write(10)
    live.advance(8)
    backup = live.leader.uploader
    assert backup.lag_seconds > 7
    assert backup.failures > 1
    store.fault = ""
    live.advance(7)
    assert backup.lag_seconds < 1.1
    assert len(read_timelines(store)) == 1
    assert checksum(store.recover()) == checksum(live.leader)


@pytest.mark.source_only("patches compiled code")
def test_long_archive_outage_lets_the_raft_log_be_compacted_and_reports_a_gap(
    start, store, monkeypatch
):
    monkeypatch.setattr(log_compaction, "UNARCHIVED_BYTES_MAX", 500)
    live = start(snapshot_count=5)
    store.fault = "down"
    live.write(20)
    live.advance(2)
    during = live.now()
    assert len(entries_of(live.leader.raft.log)) < 10
    store.fault = ""
    live.advance(12)
    assert checksum(store.recover()) == checksum(live.leader)
    with pytest.raises(ArchiveError, match=r"does not cover.*last point before it"):
        store.recover(RecoveryTarget("time_ns", during))


@pytest.mark.parametrize(("limit_mib", "is_kept"), [(256, False), (512, True)])
def test_entries_that_wait_for_the_archive_are_bounded_by_the_memory_limit(
    start, store, monkeypatch, limit_mib, is_kept
):
    # At this scale, the two limits allow 4 and 12 KiB.
    monkeypatch.setattr(components, "_UNARCHIVED_DIVISOR", 8 << 12)
    monkeypatch.setattr(components, "_LOG_BYTES", 1000)
    monkeypatch.setattr(components, "_SMALL_ENTRY_BYTES", 1)
    live = start(memory_limit_bytes=limit_mib << 20, snapshot_catchup_entries=10)
    store.fault = "down"
    client, log = live.cluster.v3_client(), live.leader.raft.log
    for _ in range(8):
        live.run(client.put("key", "v" * 1000))
    live.advance(2)
    assert live.leader.node.snapshots.newest is None
    assert (log.bytes_between(log.offset, log.last) > 4096) is is_kept
    store.fault = ""
    live.advance(12)
    assert len(read_timelines(store)) == (1 if is_kept else 2)
    assert checksum(store.recover()) == checksum(live.leader)


@pytest.mark.slow
def test_writes_are_archived_while_a_slow_base_snapshot_is_uploaded(
    start, store, latency, monkeypatch
):
    live = start()
    monkeypatch.setattr(schedule, "TIMELINE_LINKS_MAX", 3)
    latency["kvd-backup-base"] = 3
    moments = []
    for number in range(20):
        live.write(1, str(number))
        live.advance(1.1)
        moments.append((live.now(), checksum(live.leader)))
        assert checksum(store.recover()) == moments[-1][1]
    assert len(read_timelines(store)) > 2
    for time_ns, expected in moments[:-1]:
        assert checksum(store.recover(RecoveryTarget("time_ns", time_ns))) == expected


def reject_uploads_to(store, timeline):
    """Fail each upload to one timeline until ``store.put`` is deleted."""
    put = store.put

    def put_elsewhere(directory, name, data):
        if directory == timeline:
            raise ArchiveUnreachable("down")
        put(directory, name, data)

    store.put = put_elsewhere


def test_failed_upload_during_the_switch_to_a_new_timeline_leaves_no_gap(
    start, store, monkeypatch
):
    live = start()
    (old,) = read_timelines(store)
    reject_uploads_to(store, old.name)
    live.write(1, "first")
    live.advance(0.1)
    between, expected = live.now(), checksum(live.leader)
    live.advance(0.1)
    live.write(1, "second")
    with monkeypatch.context() as patch:
        patch.setattr(schedule, "TIMELINE_LINKS_MAX", 0)
        live.advance(0.3)
    live.advance(2)
    assert len(read_timelines(store)) > 1
    del store.put
    live.advance(12)
    assert checksum(store.recover(RecoveryTarget("time_ns", between))) == expected


def test_failed_upload_during_the_switch_of_an_idle_cluster_leaves_no_gap(
    start, store, monkeypatch
):
    live = start()
    (old,) = read_timelines(store)
    live.write(1, "first")
    live.advance(20)
    between, expected = live.now(), checksum(live.leader)
    live.advance(20)
    reject_uploads_to(store, old.name)
    with monkeypatch.context() as patch:
        patch.setattr(schedule, "TIMELINE_LINKS_MAX", 0)
        while len(read_timelines(store)) == 1:
            live.advance(0.1)
    live.advance(2)
    del store.put
    live.advance(20)
    assert checksum(store.recover(RecoveryTarget("time_ns", between))) == expected


def test_timeline_that_accepts_no_upload_is_still_replaced(start, store, monkeypatch):
    live = start()
    (old,) = read_timelines(store)
    reject_uploads_to(store, old.name)
    live.write(1, "first")
    with monkeypatch.context() as patch:
        patch.setattr(schedule, "TIMELINE_LINKS_MAX", 0)
        live.advance(0.3)
    live.write(1, "second")
    live.advance(45)
    assert not live.leader.uploader.is_failing
    assert checksum(store.recover()) == checksum(live.leader)


def test_upload_split_into_several_objects_is_restored_only_if_all_of_them_exist(
    start, store, monkeypatch
):
    monkeypatch.setattr(timelines, "OBJECT_BYTES", 100)
    monkeypatch.setattr(uploader, "OBJECT_BYTES", 100)
    live = start()
    before = checksum(live.leader)
    store.fault = "down"
    live.write(5)
    store.fault = ""
    live.advance(1.2)
    (timeline,) = read_timelines(store)
    assert checksum(store.recover()) == checksum(live.leader)
    store.delete(timeline.name, [timeline.chain[-1].name])
    assert any(name.split("-")[5:6] == ["0"] for _, name in store.objects)
    assert checksum(store.recover()) == before


@pytest.mark.source_only("patches compiled code")
def test_base_snapshot_is_not_captured_while_an_entry_is_partly_applied(
    start, store, monkeypatch
):
    live = start()
    before = dict(store.objects)
    monkeypatch.setattr(driver.Driver, "is_apply_in_progress", True)
    monkeypatch.setattr(schedule, "TIMELINE_LINKS_MAX", 1)
    live.advance(1)
    assert store.objects == before
    monkeypatch.setattr(driver.Driver, "is_apply_in_progress", False)
    live.advance(1)
    assert len(read_timelines(store)) > 1
    assert checksum(store.recover()) == checksum(live.leader)


def test_clean_shutdown_uploads_the_last_writes(start, store):
    live = start()
    live.write()
    expected = checksum(live.leader)
    live.cluster.leader.stop()
    assert checksum(store.recover()) == expected


@pytest.mark.parametrize(
    ("order", "uptime"),
    [*product([(0, 1, 2), (2, 1, 0)], [0, 2])][:: sized(1, small=3)],
)
def test_shutdown_of_all_members_at_once_uploads_the_last_writes(
    start, store, order, uptime
):
    live = start(3)
    live.advance(uptime)
    revision = live.run(live.v3.put("last", "write"))
    for number in order:
        live.cluster.members[number]._host.service.stopService()
    live.advance(10)
    assert store.recover().v3.revision == revision


def test_shutdown_waits_for_the_first_base_snapshot(start, store, latency):
    latency["kvd-backup-base"] = 1
    live = start()
    revision = live.run(live.v3.put("last", "write"))
    live.cluster.leader.stop()
    assert store.recover().v3.revision == revision


@pytest.mark.slow
def test_lag_survives_a_failover_during_an_outage(start, store):
    live = start(3)
    live.advance(2)
    store.fault = "down"
    live.write()
    live.advance(15)
    live.cluster.drop_leader()
    live.advance(4)
    assert 19 <= live.leader.uploader.lag_seconds < 25


@pytest.mark.parametrize("suffix", [".part", ".base", ".log"])
def test_corrupt_timeline_is_unhealthy_until_a_new_one_replaces_it(
    start, store, latency, suffix, monkeypatch
):
    monkeypatch.setattr(schedule, "DOWNLOAD_SECONDS", 5)
    live = start()
    live.write()
    live.advance(1.2)
    backup = live.leader.uploader
    store.objects[next(key for key in store.objects if key[1].endswith(suffix))] = b"?"
    latency["kvd-backup-base"] = 2
    live.advance(schedule.VERIFY_SECONDS_MIN + 4)
    live.write()
    live.advance(1.2)
    assert (backup.is_failing, backup.restorable_ns) == (True, 0)
    live.advance(12)
    assert not backup.is_failing
    assert checksum(store.recover()) == checksum(live.leader)


def record_downloads(store):
    names, get = [], store.get
    store.get = lambda directory, name: names.append(name) or get(directory, name)
    return names


@pytest.mark.slow
def test_base_snapshot_is_downloaded_once_a_day_and_not_after_a_failover(
    start, store, monkeypatch
):
    monkeypatch.setattr(schedule, "VERIFY_SECONDS_MIN", 1)
    monkeypatch.setattr(schedule, "VERIFY_SECONDS_MAX", 1)
    monkeypatch.setattr(schedule, "DOWNLOAD_SECONDS", 30)
    live = start(3)
    live.advance(2)
    names = record_downloads(store)
    live.cluster.drop_leader()
    live.advance(8)
    assert "00000000.part" not in names
    live.advance(15)
    assert names.count("00000000.part") == 1


def test_emptied_archive_is_not_restorable_once_the_claim_is_missed(
    start, store, latency, monkeypatch
):
    monkeypatch.setattr(schedule, "VERIFY_SECONDS_MIN", 3600)
    live = start()
    store.objects.clear()
    latency["kvd-backup-base"] = 2
    live.advance(schedule.CLAIM_SECONDS + 0.5)
    assert live.leader.uploader.restorable_ns == 0
    live.advance(20)
    assert not live.leader.uploader.is_failing
    assert checksum(store.recover()) == checksum(live.leader)


def test_passing_read_error_does_not_cost_a_new_base_snapshot(start, store):
    live, get, errors = start(), store.get, [ArchiveUnreachable("503")] * 2

    def fail_twice(directory, name):
        if errors and name.endswith(".base"):
            raise errors.pop()
        return get(directory, name)

    store.get = fail_twice
    live.advance(25)
    assert (errors, live.leader.uploader.is_failing) == ([], False)
    assert len(read_timelines(store)) == 1


def test_hung_upload_is_reported_while_it_is_in_flight(start, latency):
    live = start()
    latency["kvd-backup-log"] = 30
    live.write()
    live.advance(schedule.OVERDUE_SECONDS - 1)
    assert not live.leader.uploader.is_failing
    live.advance(3)
    assert live.leader.uploader.is_failing
    latency["kvd-backup-log"] = 0.01
    live.advance(21)
    assert not live.leader.uploader.is_failing


def test_full_segment_is_uploaded_without_waiting_for_the_next_second(
    start, store, monkeypatch
):
    live = start()
    monkeypatch.setattr(uploader, "OBJECT_BYTES", 1000)
    for _ in range(4):
        live.write(value="x" * 1000)
        live.advance(0.3)
        assert checksum(store.recover()) == checksum(live.leader)


def test_last_segment_of_an_upload_is_not_sent_before_the_others_are_stored(
    start, store, monkeypatch
):
    monkeypatch.setattr(timelines, "OBJECT_BYTES", 100)
    live, put = start(), store.put
    before = checksum(live.leader)

    def put_last_segments_only(directory, name, data):
        if not timelines.HashChainLink.from_name(name).position.time_ns:
            raise ArchiveUnreachable("503")
        put(directory, name, data)

    store.put = put_last_segments_only
    live.write(5)
    live.advance(1.2)
    assert live.leader.uploader.is_failing
    assert checksum(store.recover()) == before


def test_archive_that_accepts_writes_but_fails_reads_is_not_healthy(start, store):
    live = start()
    store.fault = "unreadable"
    live.write()
    live.advance(30)
    backup = live.leader.uploader
    assert (backup.is_failing, backup.restorable_ns) == (True, 0)
    assert sum(name.endswith(".part") for _, name in store.objects) <= 2


@pytest.mark.parametrize(("retention", "jump"), [(600_000, 30 * 86_400), (0, 0)])
def test_nothing_expires_after_a_clock_jump_or_with_a_retention_of_zero(
    start, store, monkeypatch, retention, jump
):
    monkeypatch.setattr(schedule, "PRUNE_SECONDS", 1)
    monkeypatch.setattr(schedule, "TIMELINE_SECONDS_MAX", 2)
    live = start(backup_retention=retention)
    live.advance(8)
    before = set(store.objects)
    live.shift_clock(jump)
    live.advance(8)
    assert before < set(store.objects)


def test_hung_archive_delays_neither_writes_nor_shutdown(start, latency):
    live = start()
    latency["kvd-backup-log"] = 1e6
    for _ in range(3):
        live.run(live.v3.put("key", "value"), seconds=0.1)
        live.advance(2)
    assert live.leader.uploader.lag_seconds > 5
    live.cluster.leader.stop(seconds=uploader.STOP_SECONDS + 1)


def test_leader_uploads_a_new_base_snapshot_if_its_current_backup_is_deleted(
    start, store, monkeypatch
):
    monkeypatch.setattr(schedule, "VERIFY_SECONDS_MAX", 2)
    live = start()
    store.objects.clear()
    live.write()
    live.advance(4)
    assert checksum(store.recover()) == checksum(live.leader)


def test_leader_uploads_a_new_base_snapshot_if_part_of_the_current_one_is_deleted(
    start, store, monkeypatch
):
    monkeypatch.setattr(schedule, "VERIFY_SECONDS_MAX", 2)
    live = start()
    store.delete(read_timelines(store)[0].name, ["00000000.part"])
    live.write()
    live.advance(4)
    assert checksum(store.recover()) == checksum(live.leader)


def test_archive_that_a_rival_has_extended_is_unhealthy_until_a_handover(
    start, store, monkeypatch
):
    monkeypatch.setattr(schedule, "VERIFY_SECONDS_MAX", 2)
    live = start()
    (shared,) = read_timelines(store)
    ahead = shared.last._replace(log_index=9000)
    timelines.upload_log_entries(store, shared.name, shared.chain[-1], (), ahead)
    live.write()
    live.advance(4)
    (own,) = (it for it in read_timelines(store) if it.name != shared.name)
    assert checksum(store.recover(timeline=own.name)) == checksum(live.leader)
    backup = live.leader.uploader
    assert (backup.is_failing, backup.restorable_ns) == (True, 0)
    assert live.take_over() == 200
    live.advance(4)
    assert not backup.is_failing
    assert checksum(store.recover()) == checksum(live.leader)


@pytest.mark.source_only("patches compiled code")
def test_base_snapshot_is_freed_from_memory_when_its_upload_times_out(
    start, store, latency, monkeypatch
):
    monkeypatch.setattr(uploader, "OBJECT_BYTES", 1)
    monkeypatch.setattr(uploader, "PART_SECONDS_MAX", 2)
    live, events = start(), []

    def snapshot():
        events.append("captured")
        try:
            yield from (b"first", b"second")
        finally:
            events.append("released")

    monkeypatch.setattr(live.leader.applier, "snapshot", snapshot)
    latency["kvd-backup-base"] = 1e6
    monkeypatch.setattr(schedule, "TIMELINE_LINKS_MAX", 1)
    live.advance(15)
    assert events == ["captured", "released"]
    assert live.leader.uploader.failures == 1


def test_base_snapshot_whose_history_was_freed_leaves_no_timeline(start, monkeypatch):
    live = start()

    def check(_pin):
        raise InvariantViolated("the history was freed")

    monkeypatch.setattr(RevisionPin, "check", check)
    monkeypatch.setattr(schedule, "TIMELINE_LINKS_MAX", 1)
    live.advance(15)
    assert live.leader.uploader.failures
    assert live.leader.uploader._next is None


def test_failed_base_snapshot_uploads_are_cleaned_up_and_old_backups_still_expire(
    start, store, monkeypatch
):
    monkeypatch.setattr(schedule, "PRUNE_SECONDS", 1)
    monkeypatch.setattr(schedule, "RETRY_SECONDS", 1)
    monkeypatch.setattr(uploader, "OBJECT_BYTES", 1)
    live = start(backup_retention=8_000)
    live.advance(10)
    _, *kept = (it.name for it in read_timelines(store))
    put = store.put

    def put_until_full(directory, name, data):
        if name == "00000001.part":
            raise ArchiveError("no space left on device")
        put(directory, name, data)

    store.put = put_until_full
    live.advance(15)
    assert [it.name for it in read_timelines(store) if it.chain] == kept
    assert len({parent for parent, name in store.objects if "part" in name}) <= 3


def test_only_the_backups_needed_to_cover_the_retention_period_are_kept(
    start, store, monkeypatch
):
    monkeypatch.setattr(schedule, "PRUNE_SECONDS", 1)
    monkeypatch.setattr(schedule, "HEARTBEAT_SECONDS", 1)
    live = start(backup_retention=8_000)
    moments = []
    for number in range(sized(30, small=20)):
        live.write(1, str(number))
        moments.append((live.now() + 10**8, checksum(live.leader)))
        live.advance(1)
        time_ns, expected = moments[max(number - 6, 0)]
        if number:
            assert (
                checksum(store.recover(RecoveryTarget("time_ns", time_ns))) == expected
            )
    assert len(read_timelines(store)) <= 4


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_backups_taken_under_random_faults_restore_only_states_the_cluster_had(
    start, store, latency, monkeypatch, seed
):
    random = Random(seed)
    monkeypatch.setattr(schedule, "TIMELINE_LINKS_MAX", 6)
    live = start(3, seed=seed, snapshot_count=8, snapshot_catchup_entries=12)
    history = {}
    for step in range(20):
        store.fault = random.choice([*[""] * 8, "down", "timeout"])
        latency[random.choice(list(latency))] = random.choice([0.01, 0.01, 0.3, 1])
        revision = live.run(live.v3.put(f"key{step % 5}", str(step)))
        listing = live.run(live.v3.range(prefix("key")))
        history[revision] = [(kv.key, kv.value) for kv in listing.kvs]
        live.advance(random.random() * 2)
        if random.random() < 0.2:
            old = live.cluster.drop_leader()
            live.advance(4)
            old.restart()
    store.fault = ""
    latency.update(dict.fromkeys(latency, 0.01))
    live.advance(15)
    assert checksum(store.recover()) == checksum(live.leader)
    restored, covered = {}, []
    for revision, keys in history.items():
        try:
            restored[revision] = keys_of(
                store.recover(RecoveryTarget("revision", revision))
            )
            covered.append(revision)
        except ArchiveError as error:
            restored[revision] = "does not cover" in str(error) and keys
    assert restored == history
    assert len(covered) > len(history) // 4


def keys_of(state):
    batches = iter_record_batches(state.v3._store, state.v3.revision, EVERYTHING)
    kvs = [KeyValue.FromString(record) for batch in batches for record in batch]
    return [(kv.key, kv.value) for kv in kvs]
