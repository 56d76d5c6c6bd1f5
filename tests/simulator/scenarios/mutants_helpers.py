"""Helpers that ``test_mutants.py`` shares with other tests."""

import re

import attrs

from tests.simulator.simulated_member import Tuning
from tests.simulator.simulation import Simulation, plan_of

SEEDS_MAX = 60


def search(*, first=0, seeds=SEEDS_MAX, factories=None, members=3, faults, **plan):
    """
    Run seeds until one fails, and return its problem and the number of seeds run.

    For a rare bug, ``first`` is a seed that is known to fail, and later seeds are the
    fallback. The problem lists all base classes of the error, so that the pattern
    ``StorageError`` also matches subclasses.
    """
    for seed in range(first, first + seeds):
        changed = attrs.evolve(
            plan_of(seed, members),
            faults=faults,
            **{
                "pause_seconds": 0.3,
                "think_seconds": 0.1,
                "wire": False,
                "upgrades": False,
                "forced": "",
                "lasting": False,
                "delays": False,
                "failovers": False,
                "single_faults": False,
                "has_replica": False,
                "has_quota": False,
                "has_short_log": False,
                **plan,
            },
        )
        report = Simulation(changed, factories=factories).run()
        if report.problem:
            kinds = " ".join(kind.__name__ for kind in type(report.error).__mro__)
            return f"{report.problem} ({kinds})", seed - first + 1
    return "", seeds


def expect(pattern, **how):
    problem, seeds = search(**how)
    assert problem, f"not found in {seeds} seeds"
    assert re.search(pattern, problem), problem
    print(f"{seeds} seeds: {problem[:150]}")


MANY_SNAPSHOTS = Tuning(snapshot_count=10, catchup_entries=0, segment_bytes=1024)
NO_SNAPSHOTS = Tuning(snapshot_count=10_000)
