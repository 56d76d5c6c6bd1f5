"""Searches seeds for the violation that a planted bug must cause."""

import re
from itertools import count, islice

import attrs
import pytest

from tests.simulator.simulated_member import Tuning
from tests.simulator.simulation import (
    FEATURE_SHARES,
    FINAL_CHECKS,
    Simulation,
    plan_of,
    seeds_with,
)

SEEDS_MAX = 300
"""
The number of seeds after which a search fails.

Any change to kvd's timing changes which seeds find a bug. If one seed in 25 finds it,
the search misses it after one change in 200,000. Script a scenario for a rarer bug.
"""

OTHER_PROBLEMS_MAX = 20
"""A planted bug may break another check first, so the search continues for a while."""

_PLAIN = {
    "pause_seconds": 0.3,
    "think_seconds": 0.1,
    "forced": "",
    **dict.fromkeys((*FEATURE_SHARES, *FINAL_CHECKS), False),
}


def expect(pattern, *, factories=None, members=3, faults, **features):
    """Expect a violation from seeds that have only the given faults and features."""
    plans = (
        attrs.evolve(plan_of(seed, members), faults=faults, **_PLAIN | features)
        for seed in count()
    )
    _search(pattern, plans, factories)


def expect_in_ordinary_seeds(pattern, is_wanted, *, factories=None):
    """Expect a violation from the unmodified seeds whose plans satisfy a condition."""
    _search(pattern, map(plan_of, seeds_with(is_wanted)), factories)


def _search(pattern, plans, factories):
    """Run plans until a problem, or a base class of its error, matches the pattern."""
    others = []
    for number, plan in enumerate(islice(plans, SEEDS_MAX), 1):
        report = Simulation(plan, factories=factories).run()
        if not report.problem:
            continue
        kinds = " ".join(kind.__name__ for kind in type(report.error).__mro__)
        if re.search(pattern, f"{report.problem} ({kinds})"):
            print(f"{number} seeds, {len(others)} others: {report.problem[:150]}")
            return
        others.append(f"seed {plan.seed}: {report.problem[:300]}")
        if len(others) == OTHER_PROBLEMS_MAX:
            break
    pytest.fail("\n".join((f"no seed reported {pattern!r}", *others)))


MANY_SNAPSHOTS = Tuning(snapshot_count=10, catchup_entries=0, segment_bytes=1024)
NO_SNAPSHOTS = Tuning(snapshot_count=10_000)
