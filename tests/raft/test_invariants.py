"""Each thing that must never happen stops the member, and says what it was."""

import pytest

from kvd.errors import EntriesLost, InvariantViolated
from kvd.raft import invariants
from kvd.raft.progress import Progress

from .network import log_of, lone, normal


@pytest.fixture
def state():
    return lone((1, 1, 2), vote=2, commit=2).state


def test_the_commit_index_neither_goes_back_nor_beyond_the_log(state):
    for index, why in ((1, "decreased"), (4, "lost")):
        with pytest.raises(InvariantViolated, match=why):
            invariants.check_commit_advance(state, index)
    with pytest.raises(EntriesLost):  # its disk, not a mistake of the program's
        invariants.check_commit_advance(state, 4)
    invariants.check_commit_advance(state, 3)


def test_terms_and_votes_are_not_taken_back(state):
    with pytest.raises(InvariantViolated, match="decreased"):
        invariants.check_term_advance(state, 1)
    with pytest.raises(InvariantViolated, match="vote twice"):
        invariants.check_single_vote(state, 3)
    invariants.check_single_vote(state, 2)


def test_a_match_index_neither_goes_back_nor_beyond_the_log():
    progress = Progress(2, match=3, next_index=4)
    for index in (2, 9):
        with pytest.raises(InvariantViolated, match="match index"):
            invariants.check_match_advance(progress, index, 5)
    invariants.check_match_advance(progress, 3, 5)


def test_indexes_out_of_order_are_noticed_at_the_next_ready():
    member = lone((1, 1, 2), commit=2)
    member.state.applied_index = 3
    with pytest.raises(InvariantViolated, match="out of order"):
        member.raft.ready()
    member = lone((1, 1, 2), commit=2)
    member.log.stable = 9
    with pytest.raises(InvariantViolated, match="out of order"):
        member.raft.ready()


def test_a_log_has_neither_gaps_nor_falling_terms(state):
    for wrong in (normal(5, 2), normal(4, 1)):
        with pytest.raises(InvariantViolated):
            invariants.check_append_is_contiguous(state.log, wrong)
    one, two = log_of([2, 2])
    invariants.check_entries_are_consecutive(one, two)
    for wrong in (normal(3, 2), normal(2, 1)):
        with pytest.raises(InvariantViolated):
            invariants.check_entries_are_consecutive(one, wrong)
