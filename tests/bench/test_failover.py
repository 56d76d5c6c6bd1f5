"""Tests what the failover benchmark concludes from the outcomes of its puts."""

import pytest

from bench.failover import Failover, Outcome, evaluate, summarize
from bench.table import BenchFailed

# One put is lost with the leader, and times out long after writes have resumed.
OUTCOMES = [
    Outcome(0, True),
    Outcome(1.5, True),
    Outcome(1.75, True),
    Outcome(7, False),
]


def test_pause_ends_when_any_put_succeeds_and_not_when_a_lost_one_times_out():
    assert evaluate(OUTCOMES, applied=3) == Failover(pause_ms=1500, failed=1)


def test_rejected_put_does_not_end_a_pause():
    assert evaluate([*OUTCOMES, Outcome(1, False)], applied=3) == Failover(1500, 2)


def test_failed_write_may_be_applied():
    assert evaluate(OUTCOMES, applied=4).failed == 1


@pytest.mark.parametrize("applied", [2, 5])
def test_lost_or_duplicated_write_fails_the_benchmark(applied):
    with pytest.raises(BenchFailed, match=f"3 succeeded and {applied} applied"):
        evaluate(OUTCOMES, applied)


def test_summary_has_the_median_and_the_range_of_pauses_and_of_failed_puts():
    rounds = [Failover(30, 9), Failover(300, 0), Failover(20, 1)]
    assert summarize(rounds) == ["30", "20", "300", "1", "0", "9"]
