"""The Prometheus metrics of a proxy, computed on each scrape."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from kvd.base.process.host import StallWatchdog
from kvd.base.process.logs import version_string
from kvd.frontend.metrics.exposition import (
    Sample,
    group_into_families,
    resource_limit_samples,
    unlabeled_samples,
)
from kvd.frontend.metrics.table import OWN, parse_descriptions
from kvd.server.proxy.forwarder import Forwarder
from kvd.server.proxy.port import ProxyPort

PROXY: Final = parse_descriptions("""
counter   etcd_proxy_requests_total{method}                   Number of requests received for forwarding
counter   etcd_proxy_handled_total{method,code}               Number of forwarded requests that received a response
counter   etcd_proxy_dropped_total{method,proxying_error}     Number of failed forwarding attempts and of requests that received no response
histogram etcd_proxy_handling_duration_seconds{method}        Latency of forwarded requests, excluding watches
gauge     kvd_proxy_endpoints                                 Number of member client URLs known to the proxy
gauge     kvd_proxy_endpoints_available                       Number of member client URLs that have not failed recently
""")  # noqa: E501


@attrs.frozen
class ProxyCollector(Collector):
    """A ``prometheus_client`` collector for the metrics of a proxy."""

    port: ProxyPort
    forwarder: Forwarder
    loop: StallWatchdog

    def collect(self) -> Iterator[Metric]:
        """Return all metric families, for ``prometheus_client``."""
        return group_into_families((*PROXY, *OWN), self.samples())

    def samples(self) -> Iterator[Sample]:
        """Yield the current value of every metric."""
        port, forwarder = self.port, self.forwarder
        counts, endpoints = forwarder.counts, forwarder.endpoints
        for method, count in sorted(counts.requests.items()):
            yield Sample("etcd_proxy_requests_total", count, (method,))
        for (method, status), count in sorted(counts.handled.items()):
            yield Sample("etcd_proxy_handled_total", count, (method, str(status)))
        for (method, why), count in counts.dropped.items():
            yield Sample("etcd_proxy_dropped_total", count, (method, why.value))
        for method, taken in sorted(counts.latency_seconds.items()):
            yield Sample("etcd_proxy_handling_duration_seconds", taken, (method,))
        yield Sample("kvd_version", 1, (version_string(),))
        yield from unlabeled_samples(
            kvd_proxy_endpoints=len(endpoints.urls),
            kvd_proxy_endpoints_available=len(endpoints.available()),
            kvd_connections=len(port.connections),
            kvd_event_loop_lag_seconds=self.loop.lag_seconds,
            kvd_event_loop_stalls_total=self.loop.stalls,
            kvd_event_loop_longest_stall_seconds=self.loop.longest_seconds,
        )
        connections = len(port.connections), port.connections_max
        bodies = forwarder.bodies.used, port.settings.outbox_bytes_max
        yield from resource_limit_samples(
            {"connections-max": connections, "outbox-bytes-max": bodies}
        )
