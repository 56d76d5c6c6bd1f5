"""Runs a few hundred random seeds, and tests the simulator's command line."""

import os

import pytest

from tests.simulator import __main__ as simulator
from tests.simulator.__main__ import COUNTED, Tally, describe, run_seeds
from tests.simulator.scenarios.seeds_helpers import ENOUGH_TO_COUNT
from tests.simulator.simulation import Report, plan_of

SEEDS = int(os.environ.get("TEST_SIMULATION_SEEDS", ENOUGH_TO_COUNT))
# The other thread belongs to pytest-xdist, and the forked simulations never use it.
pytestmark = pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")


@pytest.mark.slow
@pytest.mark.exhaustive
def test_all_seeds_pass_and_every_fault_kind_occurs():
    """``TEST_SIMULATION_SEEDS`` sets the number of seeds. Rare faults need many."""
    tally = Tally()
    for report in run_seeds(range(SEEDS), processes=os.cpu_count() or 1):
        tally.add(report)
        if len(tally.failures) >= 5:
            break
    assert tally.failures or tally.seeds == SEEDS
    # By chance, these seeds may contain too few of a rare event.
    while (
        SEEDS >= ENOUGH_TO_COUNT
        and tally.rare()
        and not tally.failures
        and tally.seeds < 2 * SEEDS
    ):
        tally.add(simulator.simulate(tally.seeds))
    print(tally.table())
    failures = "\n".join(describe(report) for report in tally.failures)
    assert not failures, failures
    assert tally.operations > 20 * SEEDS
    if SEEDS >= ENOUGH_TO_COUNT:
        assert tally.rare() == []
        assert tally.reached["availability_checked"]
        assert tally.reached["delays_checked"]
        assert tally.reached["v3_idle_watch_resumed"]


@pytest.mark.parametrize("seed", [3, 16, 1005])
def test_the_same_seed_gives_the_same_trace(seed):
    traces = [[], []]
    reports = [simulator.simulate(seed, trace=trace) for trace in traces]
    assert traces[0] == traces[1]
    assert len(traces[0]) > 50
    assert reports[0] == reports[1]


def test_different_seeds_produce_different_simulations():
    plans = {plan_of(seed) for seed in range(20)}
    assert len(plans) == 20
    assert {plan.members for plan in map(plan_of, range(60))} == {1, 2, 3, 4, 5}
    assert plan_of(7, 5).members == 5
    for plan in map(plan_of, range(20)):
        assert plan_of(plan.seed, plan.members) == plan


@pytest.mark.parametrize("flags", [[], ["--counters"]])
def test_simulator_command_prints_a_summary_and_exits_with_zero(capsys, flags):
    assert simulator.main(["--seeds=3", "--start=40", "--processes=1", *flags]) == 0
    out, err = capsys.readouterr()
    assert "3 seeds, " in out
    assert ("fault or event" in out) == bool(flags)
    assert "3/3 seeds, 0 failed" in err


def test_simulator_command_prints_how_to_reproduce_a_failure(capsys, monkeypatch):
    def broken(seed, **_):
        return Report(
            seed=seed,
            members=3,
            problem="Violated: something" if seed == 41 else "",
            counts=simulator.Counter(kill=2),
            operations=1,
            plan=plan_of(seed),
            error=ValueError("something"),
        )

    monkeypatch.setattr(simulator, "simulate", broken)
    assert simulator.main(["--seeds", "3", "--start", "40", "--processes", "1"]) == 1
    out, _ = capsys.readouterr()
    assert "Violated: something" in out
    assert "faults: kill 2" in out
    assert "python -m tests.simulator --seed 41 --members 3" in out
    assert simulator.main(["--seed", "41", "--members", "3"]) == 1
    assert simulator.main(["--seed", "40"]) == 0


def test_simulator_command_prints_the_trace_of_a_single_seed(capsys):
    assert simulator.main(["--seed", "3", "--members", "1", "--trace"]) == 0
    out, _ = capsys.readouterr()
    assert "start 1" in out
    assert "seed 3: all held" in out


@pytest.mark.exhaustive
def test_parallel_run_gives_the_same_reports_as_serial_run():
    seeds = range(50, 54)
    alone = {report.seed: report for report in run_seeds(seeds)}
    together = {report.seed: report for report in run_seeds(seeds, processes=2)}
    assert alone == together


def test_summary_reports_fault_kinds_that_occurred_too_rarely():
    tally = Tally()
    counts = simulator.Counter(dict.fromkeys(COUNTED, 1))
    for seed in range(100):
        if seed == 0:
            del counts["ring"]
        plan = plan_of(seed)
        tally.add(
            Report(
                seed=seed,
                members=3,
                problem="",
                counts=simulator.Counter(counts),
                operations=0,
                plan=plan,
            )
        )
    assert tally.rare() == ["ring"]
