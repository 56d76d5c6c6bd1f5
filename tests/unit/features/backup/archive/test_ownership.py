"""Only the cluster that owns an archive writes to it, until it is handed over."""

import copy
from functools import partial

import pytest

from kvd.errors import ArchiveError
from kvd.features.backup.archive import ownership, schedule
from kvd.features.backup.archive.claims import (
    DIRECTORY,
    ArchiveClaim,
    generation_of,
    next_claim_id,
    read_claims,
)
from kvd.features.backup.archive.planner import RecoveryTarget
from kvd.features.backup.archive.timelines import (
    BaseSnapshotWriter,
    archive_exists,
    upload_log_entries,
)
from kvd.raft.messages import Entry, EntryKind
from kvd.testing.memory import host
from tests.unit.features.backup.conftest import MemoryStore, checksum, read_timelines


def assert_does_not_write(live, store):
    before = dict(store.objects)
    live.write()
    live.advance(7)
    backup = live.leader.uploader
    assert (backup.is_failing, backup.restorable_ns) == (True, 0)
    assert store.objects == before


def assert_takes_over(live, store):
    assert live.take_over() == 200
    live.advance(2)
    assert not live.leader.uploader.is_failing
    assert checksum(store.recover()) == checksum(live.leader)


def test_recreated_cluster_with_the_same_id_writes_only_after_a_handover(start, store):
    first = start(seed=1)
    first.write(5, "first")
    first.advance(1.2)
    expected, second = checksum(first.leader), start(seed=2)
    assert first.leader.node.cluster_id == second.leader.node.cluster_id
    assert_does_not_write(second, store)
    assert_takes_over(second, store)
    first.advance(schedule.CLAIM_SECONDS + 1)
    assert_does_not_write(first, store)
    assert checksum(store.recover(RecoveryTarget("revision", 6))) == expected
    with pytest.raises(ArchiveError, match="different histories"):
        store.recover(RecoveryTarget("revision", 2))


@pytest.mark.parametrize("bump", [None, 0])
def test_forced_cluster_writes_only_after_a_handover(start, store, monkeypatch, bump):
    live = start()
    member, usual = live.cluster.leader, host.Config
    for config in (partial(usual, force_new_cluster=True, bump_revision=bump), usual):
        monkeypatch.setattr(host, "Config", config)
        member.restart()
        live.advance(2)
        assert_does_not_write(live, store)
    assert_takes_over(live, store)


def test_handover_to_the_owner_changes_nothing_on_any_member(start, store):
    live = start(3)
    before = read_claims(store)
    assert [live.take_over(member) for member in range(3)] == [200] * 3
    assert read_claims(store) == before


def test_former_owner_yields_to_a_handover_that_raced_with_its_own(start, store):
    """The rival descends from this leader's first claim, but is not its clone."""

    def hand_over(claim_id, parent):
        claim = ArchiveClaim(claim_id, parent.id, cluster_id=0xBAD, elapsed_ms=0)
        store.put(DIRECTORY, claim.name, b"kvd-claim 2\n")
        live.advance(schedule.CLAIM_SECONDS + 1)
        return claim

    live = start()
    (first,) = read_claims(store)
    second = hand_over(next_claim_id(2, [first.id], nonce=0), first)
    assert live.take_over() == 200
    own = read_claims(store)[0]
    rival = hand_over(next_claim_id(generation_of(own.id), [own.id], nonce=0), second)
    assert read_claims(store)[0] == rival
    assert_does_not_write(live, store)


def test_members_report_an_archive_that_they_do_not_share(start, monkeypatch):
    monkeypatch.setattr("kvd.server.components.open_store", lambda _: MemoryStore())
    live = start(3)
    for _ in range(2):
        live.advance(4)
        for member in live.cluster.members:
            assert member._host.parts.uploader.is_failing != member.is_leader
        node = live.leader.node
        live.run(node.leadership.transfer(node.leadership.best_successor()))


@pytest.mark.parametrize("is_empty", [False, True])
def test_follower_does_not_upload_at_shutdown_to_an_archive_of_others(
    start, store, is_empty
):
    start(seed=1)
    foreign = {} if is_empty else dict(store.objects)
    store.objects.clear()
    live = start(3)
    live.advance(2)
    live.write()
    live.advance(0.1)
    store.objects = dict(foreign)
    live.leader.uploader._timers.stop()
    next(it for it in live.cluster.members if not it.is_leader).stop()
    assert store.objects == foreign


@pytest.mark.parametrize(
    ("writes", "advice"), [(3, "run kvd restore"), (0, "run kvctl backup take-over")]
)
def test_other_cluster_that_is_behind_the_archive_is_advised_to_restore_it(
    start, writes, advice
):
    first = start(seed=1)
    first.write(writes)
    first.advance(1.2)
    other = start(seed=2, initial_cluster_token="other")
    error = other.leader.uploader._schedule.syncing.error
    assert advice in error
    assert ("take-over" in error) != ("kvd restore" in error)


def test_cluster_that_went_back_is_advised_to_restore_even_after_it_has_overtaken(
    start,
):
    live = start()
    (member,) = live.cluster.members
    night = copy.deepcopy(member._host.disk)
    live.write(3)
    live.advance(1.2)
    assert not live.leader.uploader.metrics()["kvd_backup_not_owner"]
    member.kill()
    member._host.disk = night
    member.power_cut()
    member.start()
    for verdict in ("and has newer data", "and may have newer data"):
        live.advance(10)
        error = live.leader.uploader._schedule.syncing.error
        assert verdict in error
        assert "run kvd restore" in error
        assert "take-over" not in error
        assert live.leader.uploader.metrics()["kvd_backup_not_owner"]
        live.write(5)
    live.take_over()
    live.advance(10)
    assert not live.leader.uploader.metrics()["kvd_backup_not_owner"]


def stop_and_read_timeline(live, store):
    live.write()
    live.advance(1.2)
    live.cluster.members[0].kill()
    (timeline,) = read_timelines(store)
    return timeline


def assert_is_not_the_owner_after_a_start(live, store):
    live.cluster.members[0].start()
    live.advance(2)
    assert live.leader.uploader.metrics()["kvd_backup_not_owner"]
    assert_does_not_write(live, store)


def test_other_entries_with_the_same_index_and_term_reveal_another_history(
    start, store
):
    """Two copies of a data directory reach the same term when they start."""
    live = start()
    timeline = stop_and_read_timeline(live, store)
    index, term = timeline.last.log_index + 1, timeline.last.term + 1
    position = timeline.last._replace(log_index=index, term=term)
    entries = [Entry(index, term, EntryKind.NORMAL, b"of the other copy")]
    upload_log_entries(store, timeline.name, timeline.chain[-1], entries, position)
    assert_is_not_the_owner_after_a_start(live, store)


def test_timeline_without_a_base_snapshot_reveals_another_history(start, store):
    live = start()
    last = stop_and_read_timeline(live, store).last
    first = last._replace(elapsed_ms=last.elapsed_ms + 1000)
    base = BaseSnapshotWriter(store, first, cluster_id=1, nonce=0)
    index, term = last.log_index + 1, last.term + 5
    entries = [Entry(index, term, EntryKind.NORMAL, b"")]
    position = first._replace(log_index=index, term=term)
    upload_log_entries(store, base.timeline, base.link, entries, position)
    assert_is_not_the_owner_after_a_start(live, store)


def test_restarted_cluster_starts_a_new_archive_at_an_empty_url(start, store):
    live = start()
    member = live.cluster.leader
    member.stop()
    store.objects.clear()
    member.restart()
    live.advance(2)
    assert checksum(store.recover()) == checksum(live.leader)


def test_claims_that_cannot_be_uploaded_do_not_accumulate(start, store, monkeypatch):
    def reject(*_):
        raise ArchiveError("access denied")

    monkeypatch.setattr(ownership, "PENDING_CLAIMS_MAX", 2)
    live = start()
    store.put = reject
    live.cluster.leader.restart()
    live.advance(30)
    assert len(live.leader.cluster.archive_claims) == 4
    del store.put
    live.advance(7)
    assert not live.leader.uploader.is_failing


def test_backup_waits_for_its_feature_level(start, store, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(ownership, "ARCHIVE_CLAIMS", 1000)
        live = start()
        assert_does_not_write(live, store)
    live.advance(7)
    assert checksum(store.recover()) == checksum(live.leader)


def test_first_claim_is_retried_after_an_upload_with_an_unknown_outcome(start, store):
    store.fault = "timeout"
    live = start()
    live.cluster.leader.restart()
    store.fault = ""
    live.advance(7)
    assert checksum(store.recover()) == checksum(live.leader)


def test_leader_renews_a_claim_that_was_deleted(start, store):
    live = start()
    store.delete(DIRECTORY, store.list_objects(DIRECTORY))
    live.advance(schedule.CLAIM_SECONDS + 1)
    assert live.leader.cluster.archive_claims == (read_claims(store)[0].id,)


def test_archive_in_the_old_format_is_rejected_and_left_alone(start, store):
    store.put("20261226T140000Z-1f-0000abcd", "00000000.part", b"old")
    live = start()
    assert live.take_over() == 409
    assert_does_not_write(live, store)
    assert len(store.objects) == 1
    for read in (archive_exists, MemoryStore.recover):
        with pytest.raises(ArchiveError, match="use a new backup-url"):
            read(store)
