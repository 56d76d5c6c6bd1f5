"""The growth benchmark runs on both servers, and measures only correct responses."""

import json
import subprocess
import sys

import pytest

from bench import growth
from bench.growth import ETCD, NATIVE, PURE, growth_table
from bench.growth_rows import Row
from bench.report import ROOT
from bench.table import BenchFailed
from tests.integration.conftest import require
from tests.support.servers import missing_tools


class FakeTime:
    """The clocks of a server that uses a 1 % share when idle, and 1 s at each burst."""

    def __init__(self):
        self.now = self.cpu = 0.0
        self.bursts = []

    def monotonic(self):
        return self.now

    def cpu_seconds(self):
        return self.cpu

    def sleep(self, seconds):
        self.cpu += sum(self.now <= at < self.now + seconds for at in self.bursts)
        self.cpu += seconds / 100
        self.now += seconds


@pytest.mark.parametrize(
    ("deferred_seconds", "delay", "expected_ms"),
    [(0, 0, 1125), (13, 10, 1125), (13, 60, 125)],
)
def test_growth_row_counts_background_work_but_not_idle_time(
    monkeypatch, deferred_seconds, delay, expected_ms
):
    monkeypatch.setattr(growth, "time", fake := FakeTime())
    fake.bursts.append(0)  # left over from the preparation

    def operation():
        fake.cpu += 0.125
        fake.bursts.append(fake.now + delay)

    member = growth.Member(PURE, 1, fake, iter(()))
    times = growth.measure({member: Row("", operation, deferred_seconds)}, growth.FULL)
    assert times[member] == pytest.approx(expected_ms, abs=2)


def test_growth_table_has_medians_and_paired_ratios_at_the_largest_size():
    times = {
        NATIVE: {"500": [0.3, 0.2, 9], "1000": [1000, 2000, 4000]},
        ETCD: {"500": [9.96, 9.96, 1], "1000": [3000, 1000, 8000]},
    }
    assert growth_table({"Get": times}, "3.7.1") == [
        ["N = 500 / 1,000", "Native", "etcd 3.7.1", "Native ratio"],
        ["Get", "0.30 / 2,000", "10 / 3,000", "2.00 (0.50 to 3.00)"],
    ]


@pytest.mark.slow
def test_growth_reads_fail_if_the_keys_are_missing(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", "")  # so that it is restored
    with growth._started(PURE, str(ROOT), 500, tmp_path) as member:
        next(member.rows)  # Skip the load.
        while not (row := next(member.rows)).is_bulk_write:
            with pytest.raises(BenchFailed, match=f"{row.name}: .* expected"):
                member.repeat(row, 0)
        assert row.name == "Update N keys"


@pytest.mark.slow
@pytest.mark.oracle
def test_growth_benchmark_measures_both_servers(tmp_path, monkeypatch):
    require(not missing_tools("etcd"), "etcd 3.4")
    monkeypatch.delenv("PYTEST_XDIST_WORKER", raising=False)
    file = tmp_path / "growth.json"
    options = ["--quick", "--json", file, "--data-dir", tmp_path]
    command = [sys.executable, "-m", "bench", "growth", *options]
    subprocess.run(command, cwd=ROOT, check=True)
    rounds = json.loads(file.read_text())["growth"]
    assert {"Create N keys", "Txn of 70 puts to 100 watchers"} < rounds.keys()
    assert all(set(times) == {PURE, ETCD} for times in rounds.values())
    assert list(tmp_path.iterdir()) == [file]
