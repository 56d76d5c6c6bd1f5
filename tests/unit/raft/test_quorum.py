"""Quorum calculations, compared with brute-force counting."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.raft.quorum import VoteResult, highest_value_on_quorum, majority, vote_result
from tests.support.sizes import random_runs


@pytest.mark.parametrize(
    ("count", "needed"), [(0, 1), (1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4)]
)
def test_majority_is_more_than_half_of_the_voters(count, needed):
    assert majority(count) == needed


@settings(max_examples=60, deadline=None)
@given(st.lists(st.integers(0, 9), max_size=7))
def test_quorum_value_is_the_highest_value_that_a_majority_reached(values):
    wanted = max(
        (v for v in range(10) if sum(x >= v for x in values) >= majority(len(values))),
        default=0,
    )
    assert highest_value_on_quorum(values) == wanted


@settings(max_examples=random_runs(60), deadline=None)
@given(
    st.sets(st.integers(1, 7), min_size=1),
    st.dictionaries(st.integers(1, 9), st.booleans()),
)
def test_election_is_decided_as_soon_as_the_outcome_is_certain(voters, votes):
    yes = sum(votes.get(voter) is True for voter in voters)
    no = sum(votes.get(voter) is False for voter in voters)
    if yes > len(voters) / 2:
        wanted = VoteResult.WON
    elif no >= len(voters) / 2:
        wanted = VoteResult.LOST
    else:
        wanted = VoteResult.PENDING
    assert vote_result(votes, voters) is wanted
