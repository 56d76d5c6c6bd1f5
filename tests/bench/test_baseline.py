"""Tests for comparing instruction counts with the baseline."""

import pytest

from bench.baseline import Baseline, Comparison

BEFORE = {"GET": 100_000, "PUT": 300_000}


@pytest.mark.parametrize(
    ("now", "regressions"),
    [
        ({"GET": 103_000, "PUT": 200_000}, []),
        ({"GET": 103_001, "PUT": 300_000}, ["GET"]),
        ({"GET": 110_000, "PUT": 330_000}, ["GET", "PUT"]),
        ({"event": 900_000}, []),
    ],
)
def test_instruction_count_increase_above_three_percent_is_a_regression(
    now, regressions
) -> None:
    assert Comparison(BEFORE, now).regressions == regressions


def test_comparison_table_shows_instruction_counts_for_each_request_type() -> None:
    shown = str(Comparison(BEFORE, {"GET": 104_000, "PUT": 270_000, "event": 5}))
    assert shown.splitlines() == [
        "instructions        before       now",
        "GET                 100000    104000   +4.0%  REGRESSION",
        "PUT                 300000    270000  -10.0%",
        "event                              5     new",
    ]


def test_writing_a_baseline_for_one_build_keeps_the_baselines_of_other_builds(
    tmp_path,
) -> None:
    file = tmp_path / "baseline.json"
    assert Baseline.load(file).builds == {}
    Baseline.load(file).write(file, "source", BEFORE)
    Baseline.load(file).write(file, "compiled", {"GET": 1})
    assert Baseline.load(file).builds == {"source": BEFORE, "compiled": {"GET": 1}}


def test_missing_baseline_error_lists_the_available_builds() -> None:
    output = Baseline({"source, 3.11": BEFORE}).missing_baseline_message("source, 3.12")
    assert output.startswith("cannot compare source, 3.12; there is a baseline for:\n")
    assert "\n  source, 3.11\n" in output
