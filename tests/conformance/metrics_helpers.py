"""Scrapes and parses a server's Prometheus metrics."""

import re
from collections import defaultdict
from http.client import HTTPConnection

import attrs

from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import (
    HOST,
)

_TYPE = re.compile(r"# TYPE (\S+) (\S+)")
_SAMPLE = re.compile(r"([a-z_]+)(?:\{(.*)\})? (\S+)")
_LABEL = re.compile(r'(\w+)="([^"]*)"')
_PARTS = ("_bucket", "_sum", "_count")


@attrs.frozen
class ScrapedMetrics:
    """
    The parsed ``/metrics`` response of a member.

    :ivar types: the type of each metric.
    :ivar labels: the label names of each metric, excluding the bucket label.
    :ivar bounds: the bucket bounds of each histogram.
    :ivar samples: the value for each metric name and set of labels.
    """

    types: dict[str, str]
    labels: dict[str, set[str]]
    bounds: dict[str, set[float]]
    samples: dict[tuple[str, tuple[tuple[str, str], ...]], float]

    def values(self, name: str) -> dict[tuple[tuple[str, str], ...], float]:
        return {key[1]: value for key, value in self.samples.items() if key[0] == name}


def scrape_metrics(port: int) -> ScrapedMetrics:
    connection = HTTPConnection(HOST, port, timeout=WAIT_TIMEOUT_SECONDS)
    try:
        connection.request("GET", "/metrics")
        response = connection.getresponse()
        text = response.read().decode()
        assert response.status == 200
        kind = response.getheader("Content-Type")
        assert kind == "text/plain; version=0.0.4; charset=utf-8"
    finally:
        connection.close()
    page = ScrapedMetrics({}, defaultdict(set), defaultdict(set), {})
    for line in text.splitlines():
        found = _TYPE.fullmatch(line)
        if found:
            page.types[found[1]] = found[2]
            continue
        found = _SAMPLE.fullmatch(line)
        if found:
            labels = dict(_LABEL.findall(found[2] or ""))
            key = found[1], tuple(sorted(labels.items()))
            page.samples[key] = float(found[3])
            name = found[1]
            for part in _PARTS:
                if name not in page.types:
                    name = found[1].removesuffix(part)
            if "le" in labels:
                page.bounds[name].add(float(labels.pop("le")))
            page.labels[name].update(labels)
    return page
