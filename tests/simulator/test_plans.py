"""The seeds' plans combine all features with each other."""

from itertools import combinations, product

import attrs
import pytest

from tests.simulator.faults import FAILOVER_FAULTS, STALL_FAULTS
from tests.simulator.ledger import OLD
from tests.simulator.scenarios.seeds_helpers import ENOUGH_TO_COUNT
from tests.simulator.simulated_member import Tuning
from tests.simulator.simulation import (
    FEATURE_SHARES,
    FINAL_CHECKS,
    SeedPlan,
    Simulation,
    plan_of,
    seeds_with,
)
from tests.simulator.upgrades import LOWEST_LEVEL

FLAGS = [field.name for field in attrs.fields(SeedPlan) if field.type is bool]
LEVELS = {f"from level {level}": level for level in range(LOWEST_LEVEL, OLD + 1)}

INCOMPATIBLE = {
    frozenset(pair)
    for pair in (
        *combinations(FINAL_CHECKS, 2),
        *combinations(LEVELS, 2),
        *product(FINAL_CHECKS, ("forced", "tight limits")),
        *product(("one member",), ("cloned", "failover faults")),
        ("forced", f"from level {LOWEST_LEVEL}"),
    )
}


def features_of(plan):
    tuning = plan.tuning
    return {
        **{name: getattr(plan, name) for name in FLAGS},
        **{
            name: plan.upgrades and plan.first_level == level
            for name, level in LEVELS.items()
        },
        "forced": plan.forced,
        "one member": plan.members == 1,
        "failover faults": set(FAILOVER_FAULTS) <= set(plan.faults),
        "stall faults": set(STALL_FAULTS) <= set(plan.faults),
        "tight limits": tuning.forwarded_ids_max != Tuning().forwarded_ids_max,
        "no preallocation": not tuning.ahead_bytes,
        "small watch batches": tuning.watch_matches_max == 3,
    }


def missing_pairs(names, seeds):
    missing = set(map(frozenset, combinations(names, 2)))
    for features in map(features_of, map(plan_of, seeds)):
        present = filter(features.get, names)
        missing -= set(map(frozenset, combinations(present, 2)))
    return missing


@pytest.mark.slow
def test_every_compatible_pair_of_features_occurs():
    assert missing_pairs(features_of(plan_of(0)), range(3000)) == INCOMPATIBLE


def test_seeds_of_make_simulation_contain_every_pair_of_flags():
    """If a new flag fails this test, raise its share."""
    assert not missing_pairs(FEATURE_SHARES, range(ENOUGH_TO_COUNT))


def test_share_of_one_flag_does_not_affect_the_rest_of_a_plan(monkeypatch):
    before = [attrs.evolve(plan_of(seed), wire=False) for seed in range(50)]
    monkeypatch.delitem(FEATURE_SHARES, "wire")
    assert [plan_of(seed) for seed in range(50)] == before


@pytest.mark.slow
def test_members_of_an_ordinary_seed_see_their_wal_on_a_separate_disk():
    plan = plan_of(next(seeds_with(lambda plan: plan.has_wal_disk)))
    simulation = Simulation(plan)
    assert not simulation.run().problem
    usages = [run.node.disk_space.usage for run in simulation.cluster.serving()]
    assert {usage.is_shared for usage in usages} == {False}
