"""Each Raft invariant is tested with the smallest history that violates it."""

import pytest

from kvd.raft.messages import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    RaftRole,
    SnapshotMeta,
)
from tests.simulator.invariants import DurableLog, Invariants, Violated

VOTERS = Configuration(frozenset((1, 2, 3)))


def entry(index, term, data=b"x"):
    return Entry(index, term, EntryKind.NORMAL, data)


@pytest.fixture
def invariants():
    found = Invariants()
    for member_id in (1, 2, 3):
        found.started(member_id)
    found.configured(1, VOTERS)
    return found


def save(invariants, member_id, entries=(), hard_state=None, snapshot=None):
    invariants.saving(member_id, hard_state, entries, snapshot)
    invariants.saved(member_id)


def finish_iteration(invariants, member_id, term, commit=0, role=RaftRole.FOLLOWER):
    log = invariants.logs[member_id]
    invariants.after_iteration(
        member_id, term=term, role=role, commit=commit, term_at=log.volatile_term
    )


def test_two_leaders_in_one_term_are_detected(invariants):
    finish_iteration(invariants, 1, 2, role=RaftRole.LEADER)
    finish_iteration(invariants, 2, 3, role=RaftRole.LEADER)
    with pytest.raises(Violated, match="election safety"):
        finish_iteration(invariants, 3, 2, role=RaftRole.LEADER)


def test_lost_entry_of_a_forced_start_may_be_written_differently(invariants):
    save(invariants, 1, [entry(1, 1)])
    invariants.saving(1, None, [entry(2, 2)], None)
    invariants.recovered(1, HardState(), None, [entry(1, 1)])
    save(invariants, 1, [entry(2, 2, b"other")])


def test_lost_entry_of_a_leader_may_not_be_written_differently(invariants):
    save(invariants, 1, [entry(1, 1)])
    finish_iteration(invariants, 1, 2, role=RaftRole.LEADER)
    invariants.saving(1, None, [entry(2, 2)], None)
    invariants.recovered(1, HardState(), None, [entry(1, 1)])
    with pytest.raises(Violated, match="log matching"):
        save(invariants, 1, [entry(2, 2, b"other")])


def test_different_entries_with_same_index_and_term_are_detected(invariants):
    save(invariants, 1, [entry(1, 1), entry(2, 1)])
    save(invariants, 2, [entry(1, 1), entry(2, 1)])
    with pytest.raises(Violated, match="log matching"):
        save(invariants, 3, [entry(1, 1), entry(2, 1, b"y")])


@pytest.mark.parametrize("found", [None, [entry(1, 1)]], ids=["not read", "read"])
def test_checker_rejects_differing_bootstrap_entries_if_one_may_have_reached_a_disk(
    invariants, found
):
    invariants.saving(1, None, [entry(1, 1)], None)
    if found:
        invariants.logs[1].recovered(HardState(), None, found)
    with pytest.raises(Violated, match="log matching"):
        save(invariants, 2, [entry(1, 1, b"y")])


def test_checker_lets_bootstrap_entries_that_reached_no_disk_be_replaced(invariants):
    invariants.saving(1, None, [entry(1, 1)], None)
    invariants.logs[1].recovered(HardState(), None, [])
    save(invariants, 2, [entry(1, 1, b"y")])
    with pytest.raises(Violated, match="log matching"):
        save(invariants, 1, [entry(1, 1)])


def test_checker_detects_logs_that_share_an_entry_but_differ_before_it(invariants):
    save(invariants, 1, [entry(1, 1), entry(2, 3)])
    with pytest.raises(Violated, match="log matching"):
        save(invariants, 2, [entry(1, 2), entry(2, 3)])


def test_leader_missing_a_committed_entry_is_detected(invariants):
    save(invariants, 1, [entry(1, 1), entry(2, 1)])
    finish_iteration(invariants, 1, 1, commit=2, role=RaftRole.LEADER)
    save(invariants, 2, [entry(1, 1)])
    with pytest.raises(Violated, match="leader completeness"):
        finish_iteration(invariants, 2, 2, role=RaftRole.LEADER)


def test_checker_allows_a_stale_leader_to_lack_entries_committed_in_a_later_term(
    invariants,
):
    save(invariants, 1, [entry(1, 3)])
    finish_iteration(invariants, 1, 3, commit=1, role=RaftRole.LEADER)
    finish_iteration(invariants, 2, 2, role=RaftRole.LEADER)


def test_decreasing_commit_index_is_detected(invariants):
    save(invariants, 1, [entry(1, 1), entry(2, 1)])
    finish_iteration(invariants, 1, 1, commit=2)
    with pytest.raises(Violated, match="commit back"):
        finish_iteration(invariants, 1, 1, commit=1)


def test_decreasing_term_is_detected(invariants):
    finish_iteration(invariants, 1, 5)
    with pytest.raises(Violated, match="back from term"):
        finish_iteration(invariants, 1, 4)


def test_two_committed_entries_at_one_index_are_detected(invariants):
    save(invariants, 1, [entry(1, 1)])
    finish_iteration(invariants, 1, 1, commit=1)
    save(invariants, 2, [entry(1, 2)])
    with pytest.raises(Violated, match="others committed"):
        finish_iteration(invariants, 2, 2, commit=1)


def test_entries_must_be_applied_once_in_order_with_identical_results(invariants):
    assert invariants.check_apply(1, entry(1, 1), 0, "said")
    assert not invariants.check_apply(2, entry(1, 1), 0, "said")
    with pytest.raises(Violated, match="state machine safety"):
        invariants.check_apply(3, entry(1, 2), 0, "said")
    with pytest.raises(Violated, match="another outcome"):
        invariants.check_apply(3, entry(1, 1), 0, "other")
    with pytest.raises(Violated, match="after entry"):
        invariants.check_apply(1, entry(1, 1), 1, "said")
    with pytest.raises(Violated, match="after entry"):
        invariants.check_apply(1, entry(3, 1), 1, "said")


def test_checker_requires_an_acknowledged_entry_to_be_durable_on_a_quorum(invariants):
    save(invariants, 1, [entry(1, 1)])
    with pytest.raises(Violated, match="no quorum"):
        invariants.acknowledged(1, 1)
    invariants.saving(2, None, [entry(1, 1)], None)
    with pytest.raises(Violated, match="no quorum"):
        invariants.acknowledged(1, 1)
    invariants.saved(2)
    invariants.acknowledged(1, 1)


def test_checker_counts_a_snapshot_as_a_durable_copy_of_the_entries_it_covers(
    invariants,
):
    save(invariants, 1, snapshot=SnapshotMeta(5, 2, VOTERS))
    save(invariants, 2, snapshot=SnapshotMeta(5, 2, VOTERS))
    invariants.acknowledged(3, 1)
    invariants.acknowledged(5, 2)
    with pytest.raises(Violated, match="no quorum"):
        invariants.acknowledged(6, 2)


def test_two_concurrent_wal_writes_on_one_member_are_detected(invariants):
    invariants.saving(1, None, [entry(1, 1)], None)
    with pytest.raises(Violated, match="twice"):
        invariants.saving(1, None, [entry(2, 1)], None)


class TestRecovery:
    @pytest.fixture
    def log(self):
        log = DurableLog()
        log.pending = (HardState(2, 3, 1), [entry(1, 1), entry(2, 2)], None)
        log.done()
        return log

    def test_recovery_of_all_saved_state_passes_the_durability_check(self, log):
        log.recovered(HardState(2, 3, 1), None, [entry(1, 1), entry(2, 2)])
        assert log.last == 2

    def test_entry_lost_in_recovery_is_detected(self, log):
        with pytest.raises(Violated, match="forgot entry 2"):
            log.recovered(HardState(2, 3, 1), None, [entry(1, 1)])

    def test_term_or_vote_lost_in_recovery_is_detected(self, log):
        with pytest.raises(Violated, match="forgot"):
            log.recovered(HardState(1, 3, 1), None, [entry(1, 1), entry(2, 2)])
        with pytest.raises(Violated, match="forgot"):
            log.recovered(HardState(2, 0, 1), None, [entry(1, 1), entry(2, 2)])

    def test_recovered_entry_that_was_never_saved_is_detected(self, log):
        with pytest.raises(Violated, match="made up entry 3"):
            log.recovered(
                HardState(2, 3, 1), None, [entry(1, 1), entry(2, 2), entry(3, 2)]
            )

    def test_checker_allows_a_wal_write_in_flight_at_a_crash_to_be_kept_or_lost(
        self, log
    ):
        log.pending = (None, [entry(2, 3), entry(3, 3)], None)
        log.recovered(HardState(2, 3, 1), None, [entry(1, 1), entry(2, 2)])
        log.pending = (None, [entry(2, 3), entry(3, 3)], None)
        log.recovered(HardState(2, 3, 1), None, [entry(1, 1), entry(2, 3)])
        assert log.term(2) == 3
        assert log.last == 2

    def test_checker_treats_entries_covered_by_a_recovered_snapshot_as_not_lost(
        self, log
    ):
        log.recovered(HardState(2, 3, 1), SnapshotMeta(1, 1, VOTERS), [entry(2, 2)])
        assert log.holds(1, 1)
        assert log.holds(2, 2)

    def test_recovered_snapshot_that_was_never_saved_is_detected(self, log):
        with pytest.raises(Violated, match="no save named"):
            log.recovered(HardState(2, 3, 1), SnapshotMeta(9, 2, VOTERS), [])

    def test_checker_allows_recovering_a_snapshot_that_was_being_saved_at_the_crash(
        self, log
    ):
        log.pending = (None, [], SnapshotMeta(9, 2, VOTERS))
        log.recovered(HardState(2, 3, 9), SnapshotMeta(9, 2, VOTERS), [])
        assert log.base == 9
        assert log.holds(4, 1)

    def test_checker_detects_a_durable_snapshot_from_the_leader_lost_in_recovery(
        self, log
    ):
        log.pending = (None, [], SnapshotMeta(9, 2, VOTERS))
        log.done()
        with pytest.raises(Violated, match="forgot the snapshot"):
            log.recovered(HardState(2, 3, 1), None, [entry(1, 1)])

    def test_commit_index_beyond_the_recovered_log_is_detected(self):
        log = DurableLog()
        log.hard_state = HardState(1, 0, 5)
        with pytest.raises(Violated, match="commit"):
            log.recovered(HardState(1, 0, 5), None, [])

    def test_wal_write_that_completes_twice_is_detected(self, log):
        with pytest.raises(Violated, match="twice"):
            log.done()


def applied(invariants, member_id, *entries):
    for place, item in enumerate(entries):
        invariants.check_apply(member_id, item, item.index - 1, place)


def test_checker_requires_force_new_cluster_to_keep_the_survivors_committed_entries(
    invariants,
):
    committed = [entry(1, 1), entry(2, 1), entry(3, 2)]
    applied(invariants, 1, *committed)
    save(invariants, 2, committed[:2], HardState(term=1, commit=1))
    finish_iteration(invariants, 1, 1, role=RaftRole.LEADER)
    finish_iteration(invariants, 3, 2, role=RaftRole.LEADER)
    branch = invariants.branch(2)
    assert branch.leaders == {1: 1}
    with pytest.raises(Violated, match="state machine safety"):
        branch.check_apply(2, entry(2, 1, b"another"), 1, 1)
    # the survivor never had the old entry 3
    assert branch.check_apply(2, entry(3, 9), 2, 0)


def test_checker_trusts_the_first_recovery_from_a_disk_it_has_not_seen_written():
    log = DurableLog(known=False)
    log.recovered(HardState(term=3, commit=2), None, [entry(1, 1), entry(2, 3)])
    assert log.term(2) == 3
    with pytest.raises(Violated, match="forgot"):
        log.recovered(HardState(term=3), None, [entry(1, 1)])


def test_checker_allows_a_member_whose_disk_was_wiped_to_recover_an_empty_log(
    invariants,
):
    save(invariants, 1, [entry(1, 1)], HardState(term=5, vote=2))
    save(invariants, 2, [entry(1, 1)])
    invariants.forget(1)
    invariants.logs[1].recovered(HardState(), None, [])
    invariants.acknowledged(1, 1)  # a majority had it when it was committed
    with pytest.raises(Violated, match="no quorum holds it"):
        invariants.acknowledged(2, 1)


def test_checker_lets_a_cluster_restored_from_backup_elect_a_leader_in_a_used_term(
    invariants,
):
    # Seed 102713: the member knew a later term than that of its last entry.
    save(invariants, 1, [entry(1, 2)], HardState(term=3))
    finish_iteration(invariants, 2, 3, role=RaftRole.LEADER)
    for backup in (True, False):
        branch = invariants.branch(1, backup=backup)
        branch.started(4)
        if backup:
            finish_iteration(branch, 4, 3, role=RaftRole.LEADER)
        else:
            with pytest.raises(Violated, match="election safety"):
                finish_iteration(branch, 4, 3, role=RaftRole.LEADER)
