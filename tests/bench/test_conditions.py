"""Tests for the benchmark's description of the machine and the kvd build."""

import math

import pytest

from bench.conditions import (
    Build,
    CpuTime,
    Machine,
    iteration_counts,
    longest_iteration,
    use_build,
)

ITERATION_METRICS = """\
kvd_event_loop_iteration_seconds_bucket{le="0.05"} %d
kvd_event_loop_iteration_seconds_bucket{le="0.1"} %d
kvd_event_loop_iteration_seconds_bucket{le="+Inf"} %d
kvd_event_loop_iteration_seconds_sum 0.5
"""
# user, nice, system, idle, iowait, irq, softirq, steal, guest, guest_nice
BEFORE = "cpu  1000 0 500 8000 500 0 0 0 0 0\n"
AFTER = "cpu  1600 100 700 8800 600 50 50 100 77 0\n"


def test_cpu_share_of_other_processes_excludes_the_benchmark() -> None:
    before = CpuTime.read(BEFORE, own=1.0, ticks=100)
    after = CpuTime.read(AFTER, own=6.0, ticks=100)
    assert after.passed - before.passed == pytest.approx(20.0)
    assert after.busy - before.busy == pytest.approx(11.0)
    assert after.others_share(before) == pytest.approx(0.3)


def test_cpu_share_of_other_processes_is_never_negative() -> None:
    before = CpuTime.read(BEFORE, own=1.0, ticks=100)
    assert CpuTime.read(AFTER, own=90.0, ticks=100).others_share(before) == 0


@pytest.mark.parametrize(("others", "verdict"), [(0.04, "quiet"), (0.4, "NOT QUIET")])
def test_benchmark_machine_counts_as_idle_if_other_processes_use_little_cpu(
    others, verdict
) -> None:
    output = str(Machine(processors=2, load=1.5, others=others))
    assert output.startswith(verdict)
    assert f"used {others:.0%} of 2 cores; load average before the run: 1.5" in output


def test_build_description_includes_the_interpreter() -> None:
    build = Build("CPython 3.11.2", optimized=False, twisted="26.10.0", compiled=False)
    assert str(build) == (
        "pure-Python build, CPython 3.11.2 (not optimized), Twisted 26.10.0"
    )


@pytest.mark.parametrize("suffix", [".py", ".so"])
def test_benchmark_imports_kvd_from_the_given_build_directory(
    suffix, tmp_path, monkeypatch
) -> None:
    for name in ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE"):
        monkeypatch.setenv(name, "1")  # restored after the test
    package = tmp_path / "kvd" / "base"
    package.mkdir(parents=True)
    (package.parent / "__init__.py").touch()
    (package / "__init__.py").touch()
    (package / f"value_class{suffix}").touch()
    assert use_build(str(tmp_path)).compiled is (suffix == ".so")


@pytest.mark.parametrize(
    ("now", "longest"),
    [
        ((9, 12, 12), 0.05),
        ((9, 13, 13), 0.1),
        ((7, 10, 11), math.inf),
        ((7, 10, 10), 0),
    ],
)
def test_longest_reactor_iteration_is_derived_from_the_change_in_histogram_buckets(
    now, longest
) -> None:
    before = iteration_counts((ITERATION_METRICS % (7, 10, 10)).encode())
    assert longest_iteration(before) == 0.1
    assert (
        longest_iteration(iteration_counts((ITERATION_METRICS % now).encode()) - before)
        == longest
    )


def test_longest_reactor_iteration_is_zero_for_etcd_which_lacks_the_metric() -> None:
    assert longest_iteration(iteration_counts(b"etcd_server_has_leader 1\n")) == 0
