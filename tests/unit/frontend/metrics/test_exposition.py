"""Tests for rendering samples in the Prometheus text format."""

import re

import pytest
from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.task import Clock

from kvd.base.histogram import Histogram
from kvd.errors import InvariantViolated
from kvd.frontend.metrics.exposition import (
    MetricsPage,
    ProcessMetricsCollector,
    Sample,
    group_into_families,
)
from kvd.frontend.metrics.table import (
    ETCD,
    OWN,
    PROCESS,
    MetricDescription,
)
from kvd.server.proxy.metrics import PROXY

TABLE = (
    MetricDescription("a_total", "counter", "what a is", ("x", "y")),
    MetricDescription("b_total", "gauge", "b"),
    MetricDescription("c_seconds", "histogram", "c", ("z",)),
    MetricDescription("d", "gauge", "never told"),
)


class FakeCollector:
    def __init__(self, *samples):
        self.samples = samples

    def collect(self):
        return group_into_families(TABLE, self.samples)


def page(*samples):
    exposition = MetricsPage(Clock())
    exposition.add(FakeCollector(*samples))
    return exposition.render().decode()


def test_metrics_are_listed_in_definition_order_and_omitted_if_without_samples():
    assert page(
        Sample("b_total", True),
        Sample("a_total", 2, ('p"', "q\n")),
        Sample("a_total", 3, ("", "r")),
    ) == (
        "# HELP a_total what a is.\n"
        "# TYPE a_total counter\n"
        'a_total{x="p\\"",y="q\\n"} 2\n'
        'a_total{x="",y="r"} 3\n'
        "# HELP b_total b.\n"
        "# TYPE b_total gauge\n"
        "b_total 1\n"
    )


def test_histogram_buckets_are_cumulative():
    histogram = Histogram((0.0005, 1.0))
    for value in (0.0001, 0.5, 0.75, 3.0):
        histogram.observe(value)
    assert page(Sample("c_seconds", histogram, ("k",))) == (
        "# HELP c_seconds c.\n"
        "# TYPE c_seconds histogram\n"
        'c_seconds_bucket{le="0.0005",z="k"} 1\n'
        'c_seconds_bucket{le="1.0",z="k"} 3\n'
        'c_seconds_bucket{le="+Inf",z="k"} 4\n'
        'c_seconds_sum{z="k"} 4.2501\n'
        'c_seconds_count{z="k"} 4\n'
    )


def test_exporting_a_metric_without_a_description_is_an_error():
    with pytest.raises(InvariantViolated, match="metrics without a description"):
        page(Sample("e", 1))
    with pytest.raises(ValueError, match="argument"):
        page(Sample("a_total", 1, ("x",)))


def test_members_in_one_process_have_separate_registries():
    one, other = MetricsPage(Clock()), MetricsPage(Clock())
    one.add(FakeCollector(Sample("b_total", 1)))
    other.add(FakeCollector(Sample("b_total", 2)))
    assert b"b_total 1\n" in one.render()
    assert b"b_total 2\n" in other.render()


def test_metrics_page_is_cached_for_one_reactor_iteration():
    clock, collected = Clock(), FakeCollector(Sample("b_total", 1))
    exposition = MetricsPage(clock)
    exposition.add(collected)
    page = exposition.render()
    collected.samples = (Sample("b_total", 2),)
    assert exposition.render() is page
    clock.advance(0)
    assert b"b_total 2\n" in exposition.render()


def test_process_metrics_are_also_exported_under_etcd_names():
    exposition = MetricsPage(Clock())
    exposition.add(ProcessMetricsCollector())
    found = {
        family.name: family.samples[0].value
        for family in text_string_to_metric_families(exposition.render().decode())
    }
    assert set(found) == {item.name.removesuffix("_total") for item in PROCESS}
    assert found["os_fd_used"] == found["process_open_fds"] > 0
    assert found["os_fd_limit"] == found["process_max_fds"] > 0


def test_defined_metrics_have_unique_and_well_formed_names():
    every = (*ETCD, *OWN, *PROCESS)
    names = [item.name for item in every]
    assert len(set(names)) == len(names)
    for item in every:
        assert re.fullmatch("[a-z_]+", item.name)
        # Otherwise prometheus_client would append the suffix itself.
        assert item.kind != "counter" or item.name.endswith("_total")
        assert not item.meaning.endswith(".")
    assert all(item.name.startswith(("etcd_", "grpc_server_")) for item in ETCD)
    assert all(item.name.startswith("kvd_") for item in OWN)


def test_metric_values_can_be_looked_up_by_name_and_labels():
    exposition = MetricsPage(Clock())
    exposition.add(
        FakeCollector(Sample("a_total", 2, ("p", "q")), Sample("b_total", 1))
    )
    assert exposition.values({"a_total"}) == {("a_total", (("x", "p"), ("y", "q"))): 2}


def test_no_help_text_looks_like_a_sample():
    """Scripts search the whole page for text such as ``etcd_server_has_leader 1``."""
    sample = re.compile(r"_\w+ ([-+.\d]|NaN\b|Inf\b)")
    metrics = (*ETCD, *OWN, *PROCESS, *PROXY)
    lines = [f"# HELP {metric.name} {metric.meaning}" for metric in metrics]
    assert list(filter(sample.search, lines)) == []
