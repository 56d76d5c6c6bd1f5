"""Each Raft invariant check raises an error that describes the violation."""

import pytest

from kvd.errors import EntriesLost, InvariantViolated
from kvd.raft import invariants
from kvd.raft.log import check_append_is_contiguous, check_entries_are_consecutive
from kvd.raft.progress import Progress, check_match_advance
from kvd.raft.state import check_commit_advance

from .network import log_of, normal_entry, start_lone_member


@pytest.fixture
def state():
    return start_lone_member((1, 1, 2), vote=2, commit=2).state


def test_commit_index_cannot_decrease_or_exceed_the_log(state):
    for index, why in ((1, "decreased"), (4, "lost")):
        with pytest.raises(InvariantViolated, match=why):
            check_commit_advance(state, index)
    with pytest.raises(EntriesLost):  # This indicates a disk failure rather than a bug.
        check_commit_advance(state, 4)
    check_commit_advance(state, 3)


def test_term_cannot_decrease_and_vote_cannot_change(state):
    with pytest.raises(InvariantViolated, match="decreased"):
        invariants.check_term_advance(state, 1)
    with pytest.raises(InvariantViolated, match="vote twice"):
        invariants.check_single_vote(state, 3)
    invariants.check_single_vote(state, 2)


def test_match_index_cannot_decrease_or_exceed_the_log():
    progress = Progress(2, match=3, next_index=4)
    for index in (2, 9):
        with pytest.raises(InvariantViolated, match="match index"):
            check_match_advance(progress, index, 5)
    check_match_advance(progress, 3, 5)


def test_ready_raises_if_the_applied_or_persisted_index_is_ahead_of_the_log():
    member = start_lone_member((1, 1, 2), commit=2)
    member.state.applied_index = 3
    with pytest.raises(InvariantViolated, match="out of order"):
        member.raft.ready()
    member = start_lone_member((1, 1, 2), commit=2)
    member.log.stable = 9
    with pytest.raises(InvariantViolated, match="out of order"):
        member.raft.ready()


def test_log_cannot_have_gaps_or_decreasing_terms(state):
    for wrong in (normal_entry(5, 2), normal_entry(4, 1)):
        with pytest.raises(InvariantViolated):
            check_append_is_contiguous(state.log, wrong)
    one, two = log_of([2, 2])
    check_entries_are_consecutive(one, two)
    for wrong in (normal_entry(3, 2), normal_entry(2, 1)):
        with pytest.raises(InvariantViolated):
            check_entries_are_consecutive(one, wrong)
