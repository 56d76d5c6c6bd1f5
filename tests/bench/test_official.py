"""Parsing and tabulating the results of etcd's ``benchmark`` tool."""

import pytest

from bench.official import ETCD, Sample, Workload, read_summaries, table
from bench.table import BenchFailed


def summary(rate, p99):
    return (
        f"\nSummary:\n  Total:\t1.5 secs.\n  Requests/sec:\t{rate}\n\n"
        f"Latency distribution:\n  95% in 0.001 secs.\n  99% in {p99} secs.\n"
        "  99.9% in 0.9 secs.\n"
    )


def test_each_official_workload_row_reads_its_own_summary():
    workload = Workload("txn", "", 1, rows={", reads": 0, ", writes": 1})
    output = summary(120.5, 0.25) + "Write" + summary("1.5e+06", "5e-04")
    assert read_summaries(output, workload, 7.0) == {
        "txn, reads": Sample(120.5, 250.0, 7.0),
        "txn, writes": Sample(1_500_000.0, 0.5, 7.0),
    }


def test_official_workload_omits_figures_that_the_tool_does_not_really_measure():
    workload = Workload("watch", "", 1, has_rate=False, has_p99=False)
    assert read_summaries(summary(1, 1), workload, 7.0) == {
        "watch": Sample(None, None, 7.0)
    }


@pytest.mark.parametrize(
    ("output", "message"),
    [
        (summary(1, 1) * 2 + "Error distribution:\n [3] timed out\n", "timed out"),
        (summary(1, 1), "no summary"),
    ],
)
def test_official_workload_fails_on_errors_or_a_missing_summary(output, message):
    with pytest.raises(BenchFailed, match=message):
        read_summaries(output, Workload("watch", "", 1, rows={"": 1}), 7.0)


def test_official_table_shows_medians_and_the_median_of_paired_ratios():
    rounds = [
        {"native": Sample(ours, None, 1.5), ETCD: Sample(theirs, None, 30.0)}
        for ours, theirs in ((1000, 4000), (2000, 1000), (9000, 3000))
    ]
    *_, row = table("one member", {"put": rounds}, "native").splitlines()
    assert " ".join(row.split()) == "put 2,000 3,000 2.00 0.25 .. 3.00 1.50 30.0 0.05"
