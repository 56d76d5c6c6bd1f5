"""Tests for parsing wrk's output and for the benchmark's table of ratios."""

import pytest

from bench.table import (
    BenchFailed,
    BenchResult,
    Measurement,
    flush_table,
    read_wrk,
    table,
)

WRK = """\
Running 1s test @ http://127.0.0.1:40000
  1 threads and 64 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     7.12ms    2.31ms  40.20ms   88.11%
    Req/Sec     9.02k     1.01k   10.52k    70.00%
  Latency Distribution
     50%    6.62ms
     75%    7.55ms
     90%    9.10ms
     99%   {slowest}
  9021 requests in 1.01s, 2.78MB read
{more}Requests/sec:   8931.48
Transfer/sec:      2.75MB
"""


TABLE = """\
kvd / etcd                 3.4.23        spread   p50   p99  ahead  3.5.30        spread  p50  p99  ahead
-------------------------  ------  ------------  ----  ----  -----  ------  ------------  ---  ---  -----
PUT, 64 connections          0.62  0.50 .. 0.75  1.50  1.00   etcd    2.00  1.00 .. 3.00              kvd
restart (lower is better)    3.00  3.00 .. 3.00               etcd    0.88  0.75 .. 1.00                -"""


@pytest.mark.parametrize(
    ("slowest", "milliseconds"),
    [("17.52ms", 17.52), ("830.00us", 0.83), ("1.20s ", 1200.0)],
)
def test_throughput_and_latency_are_parsed_from_wrk_output(
    slowest, milliseconds
) -> None:
    load = read_wrk(WRK.format(slowest=slowest, more=""), busy=0.5)
    assert load == Measurement(8931.48, 6.62, pytest.approx(milliseconds), 0.5)


@pytest.mark.parametrize(
    "more",
    [
        "  Non-2xx or 3xx responses: 12\n",
        "  Socket errors: connect 0, read 3, write 0, timeout 0\n",
        "  Socket errors: connect 0, read 0, write 0, timeout 9\n",
    ],
)
def test_wrk_run_with_failed_requests_is_rejected(more) -> None:
    with pytest.raises(BenchFailed, match="some requests failed"):
        read_wrk(WRK.format(slowest="1.00ms", more=more))


def test_wrk_run_without_results_is_rejected() -> None:
    with pytest.raises(BenchFailed, match="no results"):
        read_wrk("unable to connect to 127.0.0.1:1 Connection refused\n")


def test_wrk_run_with_zero_throughput_is_rejected() -> None:
    silent = WRK.format(slowest="0.00us", more="").replace("8931.48", "0.00")
    with pytest.raises(BenchFailed, match="no request completed"):
        read_wrk(silent)


def loads(*values, **more) -> tuple[Measurement, ...]:
    return tuple(Measurement(value, **more) for value in values)


def test_reported_performance_ratio_is_the_median_over_all_benchmark_rounds() -> None:
    etcd, kvd = loads(100.0, 200.0, 100.0), loads(90.0, 100.0, 120.0)
    figure = BenchResult("PUT", "requests/s", etcd, kvd)
    assert figure.ratios == [0.9, 0.5, 1.2]
    assert figure.ratio == 0.9
    assert figure.as_json()["ratio"] == 0.9
    assert figure.as_json()["etcd"][1]["value"] == 200.0


@pytest.mark.parametrize(
    ("kvd", "wide"), [((0.9, 1.0, 1.09), False), ((0.9, 1.0, 1.11), True)]
)
def test_variation_above_20_percent_between_benchmark_rounds_is_flagged(
    kvd, wide
) -> None:
    assert BenchResult("x", "s", loads(1.0, 1.0, 1.0), loads(*kvd)).is_wide is wide


def test_latency_ratio_to_etcd_is_omitted_for_benchmarks_that_measure_no_latency() -> (
    None
):
    etcd = loads(1.0, 1.0, median_ms=2.0, slowest_ms=10.0)
    kvd = loads(1.0, 1.0, median_ms=1.0, slowest_ms=20.0)
    figure = BenchResult("GET", "requests/s", etcd, kvd)
    assert (figure.median_time_ratio, figure.slowest_time_ratio) == (0.5, 2.0)
    assert BenchResult("x", "s", etcd, loads(1.0, 1.0)).median_time_ratio is None


def test_saturated_load_generator_is_reported_as_the_bottleneck() -> None:
    busy, idle = loads(1.0, 1.0, 1.0, busy=0.97), loads(1.0, 1.0, 1.0, busy=0.7)
    assert BenchResult("GET", "requests/s", idle, idle).limited == []
    figure = BenchResult("GET", "requests/s", idle, busy)
    assert figure.limited == ["kvd"]
    last = table([figure]).splitlines()[-1]
    assert last == "The load generator was the bottleneck for kvd: GET"


@pytest.mark.parametrize(
    ("etcd", "kvd", "less_is_better", "ahead"),
    [
        ((10.0, 10.0), (11.0, 12.0), False, "kvd"),
        ((10.0, 10.0), (9.0, 8.0), False, "etcd"),
        ((10.0, 10.0), (9.0, 12.0), False, "-"),
        ((10.0, 10.0), (9.0, 8.0), True, "kvd"),
        ((10.0, 10.0), (11.0, 12.0), True, "etcd"),
        ((10.0, 10.0), (9.0, 12.0), True, "-"),
    ],
)
def test_server_counts_as_faster_only_if_it_wins_every_benchmark_round(
    etcd, kvd, less_is_better, ahead
) -> None:
    text = table([BenchResult("x", "s", loads(*etcd), loads(*kvd), less_is_better)])
    assert text.splitlines()[-1].split()[-1] == ahead


def test_results_table_shows_ratios_and_their_variation_but_no_absolute_values() -> (
    None
):
    times = {"median_ms": 2.0, "slowest_ms": 4.0}
    slower = loads(500.0, 1500.0, median_ms=3.0, slowest_ms=4.0)
    put = ("PUT, 64 connections", "requests/s")
    restart = ("restart", "s")
    text = table(
        [
            BenchResult(*put, loads(1000.0, 2000.0, **times), slower, release="3.4.23"),
            BenchResult(*put, loads(500.0, 500.0), slower, release="3.5.30"),
            BenchResult(*restart, loads(1.0, 1.0), loads(3.0, 3.0), True, "3.4.23"),
            BenchResult(*restart, loads(3.0, 4.0), loads(3.0, 3.0), True, "3.5.30"),
        ]
    )
    assert text == TABLE


def test_flush_table_has_only_the_rows_that_counted_flushes():
    def row(name, kvd, etcd):
        loads = [(Measurement(1, flushes=it),) for it in (etcd, kvd)]
        return BenchResult(name, "calls/s", *loads, release="3.7.1")

    _, _, line = flush_table([row("put", 1.01, 2), row("range", 0, 0)]).splitlines()
    assert line.split() == ["put", "1.01", "2.00", "3.7.1"]
    assert flush_table([row("range", 0, 0)]) == ""
