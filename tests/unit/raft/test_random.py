"""
Randomized fault injection that checks the safety properties of Raft paper figure 3.

A failure reports its seed, and ``STORM_SEED=n`` runs only that seed.
"""

import os

import pytest

from tests.support.sizes import random_runs
from tests.unit.raft.random_helpers import (
    run_random_removals,
    storm,
)

SEEDS = random_runs(50)


def seeds():
    if "STORM_SEED" in os.environ:
        return [int(os.environ["STORM_SEED"])]
    return range(int(os.environ.get("STORM_SEEDS", SEEDS)))


@pytest.mark.parametrize("seed", seeds())
def test_safety_properties_hold_under_random_faults(seed):
    storm(seed)


@pytest.mark.parametrize("seed", seeds())
def test_any_majority_of_the_remaining_members_can_make_progress(seed):
    run_random_removals(seed)
