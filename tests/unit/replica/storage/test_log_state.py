"""The Raft invariants that are checked for each WAL record."""

import pytest

from kvd.errors import InvariantViolated
from kvd.raft.messages import HardState
from kvd.replica.storage.log_state import LogState
from kvd.replica.storage.records import RaftStateRecord, SnapshotReference
from tests.unit.replica.storage.fakes import entries, state


def log_with_ten_entries():
    """
    Return a log with ten entries of term 2, commit index 6 and a vote for member 3.
    """
    log = LogState(HardState(), last_index=0, last_term=0)
    log.apply_record(RaftStateRecord(state(2, 3, 6), entries(1, 10, term=2), None))
    return log


def assert_rejected(save, why):
    with pytest.raises(InvariantViolated, match=why):
        log_with_ten_entries().apply_record(save)


def test_records_that_violate_raft_invariants_are_rejected():
    assert_rejected(RaftStateRecord(state(1, 0, 6), (), None), "current term decreased")
    assert_rejected(RaftStateRecord(state(2, 4, 6), (), None), "vote twice")
    assert_rejected(RaftStateRecord(state(2, 0, 6), (), None), "vote twice")
    assert_rejected(RaftStateRecord(state(2, 3, 5), (), None), "commit index decreased")
    assert_rejected(
        RaftStateRecord(state(2, 3, 11), (), None), "beyond the end of the Raft log"
    )
    assert_rejected(RaftStateRecord(None, entries(12, 12, term=2), None), "gap")
    assert_rejected(
        RaftStateRecord(None, entries(6, 6, term=2), None), "overwrite committed"
    )
    assert_rejected(
        RaftStateRecord(None, entries(11, 11, term=1), None), "entry's term is lower"
    )
    assert_rejected(
        RaftStateRecord(None, entries(11, 11, term=3), None),
        "higher than the current term",
    )
    assert_rejected(
        RaftStateRecord(None, (), SnapshotReference(6, 2, resets=True)),
        "newer than the commit index",
    )


def test_valid_wal_records_update_the_tracked_raft_log_state():
    log = log_with_ten_entries()
    log.apply_record(RaftStateRecord(state(3, 5, 8), entries(9, 9, term=3), None))
    assert (log.last_index, log.last_term) == (9, 3)
    log.apply_record(RaftStateRecord(state(4, 0, 8), (), None))
    log.apply_record(
        RaftStateRecord(state(4, 1, 9), (), SnapshotReference(8, 2, resets=False))
    )
    assert (log.mark_index, log.base_index) == (8, 0)
    log.apply_record(RaftStateRecord(None, (), SnapshotReference(20, 4, resets=True)))
    assert (log.mark_index, log.base_index, log.last_index) == (20, 20, 20)
    assert log.hard_state == state(4, 1, 20)
    log.apply_record(RaftStateRecord(None, (), SnapshotReference(15, 4, resets=False)))
    assert log.mark_index == 20
    log.apply_record(RaftStateRecord(None, (), SnapshotReference(30, 6, resets=True)))
    assert log.hard_state == state(6, 0, 30)
    log.advance_commit_index(29)
    assert log.hard_state.commit == 30
