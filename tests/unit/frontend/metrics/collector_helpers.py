"""Reads a member's metrics."""

from prometheus_client.parser import text_string_to_metric_families


def metrics_of(house):
    page = house.fetch(b"GET /metrics HTTP/1.0\r\n\r\n").decode()
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(page.partition("\r\n\r\n")[2])
        for sample in family.samples
    }
