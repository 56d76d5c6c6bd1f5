"""Runs seeds in which a few keys and entries cross kvd's internal sizes."""

import pytest

from tests.simulator.__main__ import describe, main
from tests.simulator.simulation import simulate
from tests.support.internal_sizes import draw_sizes

pytestmark = pytest.mark.source_only("patches compiled code")


@pytest.mark.parametrize("seed", [seed for seed in range(16) if draw_sizes(seed)])
def test_seed_passes_with_small_internal_sizes(seed):
    report = simulate(seed, has_small_sizes=True)
    assert not report.problem, describe(report)


def test_failure_with_small_sizes_is_repeated_with_them(capsys, monkeypatch):
    monkeypatch.setattr("tests.simulator.simulation.Simulation._run", lambda _: 1 / 0)
    assert main(["--seeds=1", "--processes=1", "--members=3", "--small-sizes"]) == 1
    assert "--seed 0 --members 3 --small-sizes" in capsys.readouterr().out
