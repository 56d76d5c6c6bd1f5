"""Renders metrics in the Prometheus text format, with one registry per member."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from prometheus_client.exposition import generate_latest
from prometheus_client.metrics_core import Metric
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector, CollectorRegistry
from prometheus_client.utils import floatToGoString
from twisted.internet.interfaces import IReactorTime

from kvd.base.histogram import Histogram
from kvd.errors import invariant
from kvd.frontend.metrics.table import PROCESS, MetricDescription
from kvd.net.certificate_validity import FileExpiry

_TOTAL = "_total"


class Sample(NamedTuple):
    """
    One value of a metric.

    :ivar labels: values of the labels, in the order of the metric's description.
    """

    name: str
    value: float | Histogram
    labels: tuple[str, ...] = ()


class MetricsPage:
    """
    Renders one member's ``/metrics`` page. Members in one process each have their own.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._registry = CollectorRegistry()
        self._page = b""  # the rendered page, cached until the next reactor iteration

    def add(self, collector: Collector) -> None:
        """Register a Prometheus collector, whose metrics then appear on the page."""
        self._registry.register(collector)

    def render(self) -> bytes:
        """
        Render the metrics. Requests in the same reactor iteration share the result.
        """
        if not self._page:
            # Like etcd, write 1 instead of 1.0, since shell scripts compare the text.
            self._page = generate_latest(self._registry).replace(b".0\n", b"\n")
            self._clock.callLater(0, self._clear_cache)
        return self._page

    def _clear_cache(self) -> None:
        self._page = b""

    def values(
        self, names: Collection[str]
    ) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
        """Return the current values of the named metrics, keyed by name and labels."""
        return {
            (sample.name, tuple(sorted(sample.labels.items()))): sample.value
            for family in self._registry.collect()
            for sample in family.samples
            if sample.name in names
        }


def group_into_families(
    described: Iterable[MetricDescription], samples: Iterable[Sample]
) -> Iterator[Metric]:
    """
    Group samples into Prometheus metric families, in the order of ``described``.

    :raises InvariantViolated: a sample that the table does not describe.
    """
    by_name: dict[str, list[Sample]] = {}
    for sample in samples:
        by_name.setdefault(sample.name, []).append(sample)
    for metric in described:
        found = by_name.pop(metric.name, None)
        if found:
            yield _build_metric_family(metric, found)
    invariant(not by_name, f"metrics without a description: {by_name}")


def unlabeled_samples(**values: float | Histogram | None) -> Iterator[Sample]:
    """Yield a sample without labels for each keyword argument that is not None."""
    for name, value in values.items():
        if value is not None:
            yield Sample(name, value)


def resource_limit_samples(limits: Mapping[str, tuple[int, int]]) -> Iterator[Sample]:
    """
    Yield the usage and the limit of each configurable resource limit.

    :param limits: (amount in use, limit) by option name.
    """
    for option, (used, limit) in limits.items():
        yield Sample("kvd_limit_used", used, (option,))
        yield Sample("kvd_limit", limit, (option,))


def certificate_samples(files: Sequence[FileExpiry]) -> Iterator[Sample]:
    """Yield when each TLS file expires, and whether all of them could be reloaded."""
    if files:
        yield Sample("kvd_tls_reload_failing", any(it.is_port_stale for it in files))
    for file in files:
        yield Sample("kvd_certificate_days_left", file.days_left, (file.option,))
        yield Sample("kvd_certificate_renewal_due", file.is_due, (file.option,))


class ProcessMetricsCollector(Collector):
    """Collects the process's memory, CPU and file descriptor metrics."""

    def __init__(self) -> None:
        self._process = ProcessCollector(registry=None)

    def collect(self) -> Iterator[Metric]:
        """Read the process metrics from ``/proc``, if it exists."""
        found = {
            sample.name: sample.value
            for family in self._process.collect()
            for sample in family.samples
        }
        samples = unlabeled_samples(
            os_fd_used=found.get("process_open_fds"),
            os_fd_limit=found.get("process_max_fds"),
            **found,
        )
        yield from group_into_families(PROCESS, samples)


def _build_metric_family(
    described: MetricDescription, samples: Iterable[Sample]
) -> Metric:
    name = described.name
    if described.kind == "counter":
        # prometheus_client appends "_total" to a counter's name itself.
        name = name.removesuffix(_TOTAL)
    family = Metric(name, f"{described.meaning}.", described.kind)
    for sample in samples:
        labels = dict(zip(described.labels, sample.labels, strict=True))
        if isinstance(sample.value, Histogram):
            _add_histogram(family, labels, sample.value)
        else:
            family.add_sample(described.name, labels, sample.value)
    return family


def _add_histogram(
    family: Metric, labels: dict[str, str], histogram: Histogram
) -> None:
    counts = tuple(accumulate(histogram.counts))
    for bound, count in zip((*histogram.bounds, float("inf")), counts, strict=True):
        name = floatToGoString(bound)  # type: ignore[no-untyped-call]  # the library's
        shown = labels | {"le": name}
        family.add_sample(f"{family.name}_bucket", shown, count)
    family.add_sample(f"{family.name}_sum", labels, histogram.total)
    family.add_sample(f"{family.name}_count", labels, counts[-1])
