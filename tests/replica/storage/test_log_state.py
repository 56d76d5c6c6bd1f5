"""Checks of a save, when it is written and when it is read."""

import pytest

from kvd.errors import InvariantViolated
from kvd.raft.messages import HardState
from kvd.replica.storage.log_state import LogState
from kvd.replica.storage.records import SaveRecord, SnapshotMark
from tests.replica.storage.fakes import entries, state


def at_ten():
    """Ten entries of term 2, six of them committed, a vote for 3."""
    log = LogState(HardState(), last_index=0, last_term=0)
    log.advance(SaveRecord(state(2, 3, 6), entries(1, 10, term=2), None))
    return log


def refused(save, why):
    with pytest.raises(InvariantViolated, match=why):
        at_ten().advance(save)


def test_promises_are_not_taken_back():
    refused(SaveRecord(state(1, 0, 6), (), None), "current term decreased")
    refused(SaveRecord(state(2, 4, 6), (), None), "vote twice")
    refused(SaveRecord(state(2, 0, 6), (), None), "vote twice")
    refused(SaveRecord(state(2, 3, 5), (), None), "commit index decreased")
    refused(SaveRecord(state(2, 3, 11), (), None), "beyond the end of the Raft log")
    refused(SaveRecord(None, entries(12, 12, term=2), None), "gap")
    refused(SaveRecord(None, entries(6, 6, term=2), None), "overwrite committed")
    refused(SaveRecord(None, entries(11, 11, term=1), None), "entry's term is lower")
    refused(
        SaveRecord(None, entries(11, 11, term=3), None), "higher than the current term"
    )
    refused(
        SaveRecord(None, (), SnapshotMark(6, 2, resets=True)),
        "newer than the commit index",
    )


def test_saves_that_a_log_accepts():
    log = at_ten()
    log.advance(SaveRecord(state(3, 5, 8), entries(9, 9, term=3), None))
    assert (log.last_index, log.last_term) == (9, 3)
    log.advance(SaveRecord(state(4, 0, 8), (), None))
    log.advance(SaveRecord(state(4, 1, 9), (), SnapshotMark(8, 2, resets=False)))
    assert (log.mark_index, log.base_index) == (8, 0)
    log.advance(SaveRecord(None, (), SnapshotMark(20, 4, resets=True)))
    assert (log.mark_index, log.base_index, log.last_index) == (20, 20, 20)
    assert log.hard_state == state(4, 1, 20)
    log.advance(SaveRecord(None, (), SnapshotMark(15, 4, resets=False)))
    assert log.mark_index == 20
    log.advance(SaveRecord(None, (), SnapshotMark(30, 6, resets=True)))
    assert log.hard_state == state(6, 0, 30)
    log.raise_commit(29)
    assert log.hard_state.commit == 30
