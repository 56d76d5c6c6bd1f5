"""The verdict of the noisy-neighbor benchmark."""

from collections import Counter

import attrs
import pytest

from bench.neighbors import Result

HARMLESS = Result([0.01], Counter(), 0, 0, 0.05, 100 << 20, 356 << 20)


def test_noisy_neighbor_benchmark_accepts_a_result_that_just_meets_its_goals():
    assert HARMLESS.missed_goals == []


@pytest.mark.parametrize(
    ("change", "goal"),
    [
        ({"errors": Counter({"missing event": 1})}, "errors"),
        ({"elections": 1}, "election"),
        ({"lost_leases": 1}, "lost lease"),
        ({"iteration": 0.1}, "long iteration"),
        ({"peak_bytes": 357 << 20}, "memory over budget"),
    ],
)
def test_noisy_neighbor_benchmark_names_the_goal_that_was_missed(change, goal):
    assert attrs.evolve(HARMLESS, **change).missed_goals == [goal]
