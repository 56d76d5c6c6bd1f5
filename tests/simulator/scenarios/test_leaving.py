"""
A removed or demoted voter may be shut down once the change is acknowledged.

These scenarios inject faults within milliseconds of the change, which random faults
rarely do. The seed chooses the timing, the disk speeds and the affected member, which
is usually the leader.
"""

import pytest

from tests.simulator.scenarios.leaving_helpers import (
    survives_faults_during_removal,
    survives_loss_after_removal,
)
from tests.support.sizes import random_runs

SEEDS = random_runs(20)


@pytest.mark.parametrize("members", [2, 3, 4, 5])
def test_any_quorum_of_remaining_members_works_once_a_removal_is_acknowledged(members):
    for seed in range(SEEDS):
        assert survives_loss_after_removal(seed, members), f"seed {seed}"


@pytest.mark.parametrize("members", [2, 3, 4, 5])
def test_cluster_survives_faults_during_a_member_removal(members):
    for seed in range(SEEDS):
        assert survives_faults_during_removal(seed, members), f"seed {seed}"
