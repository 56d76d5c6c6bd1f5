"""Endpoints from a domain's SRV records."""

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from kvd.bootstrap.discovery.failures import LookupFailed
from kvd.bootstrap.discovery.srv import SrvTarget
from kvd.cli.kvctl.connection.srv import TARGETS_MAX, TOTAL_SECONDS, look_up_client_urls
from kvd.cli.kvctl.errors import CommandError
from tests.unit.bootstrap.discovery.name_servers import Network


class FakeRecords:
    """:ivar records: (host, port) pairs by record name, or None for no response."""

    def __init__(self):
        self.records = {}

    def look_up_srv(self, names):
        if self.records is None:
            return Deferred()
        return succeed([self.result(name) for name in names])

    def result(self, name):
        if name not in self.records:
            return LookupFailed("no such name")
        return [SrvTarget(0, *target) for target in self.records[name]]


@pytest.fixture
def records():
    return FakeRecords()


def lookup_urls(records, domain="d.example", service=""):
    clock, results = Clock(), []
    looking = look_up_client_urls(records, clock, domain, service)
    Deferred.fromCoroutine(looking).addBoth(results.append)
    clock.pump([TOTAL_SECONDS] * 2)
    return results[0] if isinstance(results[0], list) else results[0].raiseException()


def test_discovered_https_endpoints_are_listed_before_http_endpoints(records):
    records.records = {
        "_etcd-client._tcp.d.example": [("m1.example", 2379)],
        "_etcd-client-ssl._tcp.d.example": [("m2.example", 2380)],
    }
    assert lookup_urls(records) == [
        "https://m2.example.:2380",
        "http://m1.example.:2379",
    ]


def test_service_name_selects_suffixed_srv_records(records):
    records.records = {"_etcd-client-ssl-blue._tcp.d.example": [("m1.example", 1)]}
    assert lookup_urls(records, service="blue") == ["https://m1.example.:1"]


def test_missing_srv_records_error_names_both_lookups(records):
    with pytest.raises(CommandError) as caught:
        lookup_urls(records)
    assert caught.value.status == 1
    both = (
        "_etcd-client-ssl._tcp.d.example: ",
        "_etcd-client._tcp.d.example: ",
    )
    assert [item in caught.value.text for item in both] == [True, True]


def test_silent_name_server_is_reported(records):
    records.records = None
    with pytest.raises(CommandError, match="no response within 12 s"):
        lookup_urls(records)


def test_number_of_srv_targets_is_limited(records):
    many = [("m.example", port) for port in range(1, TARGETS_MAX + 50)]
    records.records = {"_etcd-client._tcp.d.example": many}
    assert len(lookup_urls(records)) == TARGETS_MAX


@pytest.mark.parametrize("domain", ["a" * 64 + ".example", "a..b", "\udcff.example"])
def test_invalid_domain_is_rejected(tmp_path, domain):
    with pytest.raises(CommandError, match="not a valid domain name"):
        lookup_urls(Network(tmp_path).client(), domain)


@pytest.mark.parametrize(
    ("domain", "host"), [("etcd", "short.example"), ("etcd.", "rooted.example")]
)
def test_domain_is_completed_from_the_search_list_unless_it_ends_with_a_dot(
    tmp_path, domain, host
):
    network = Network(tmp_path, "search shop.example", "options ndots:5")
    network.add("_etcd-client._tcp.etcd.shop.example", "SRV", "0 0 1 short.example.")
    network.add("_etcd-client._tcp.etcd", "SRV", "0 0 1 rooted.example.")
    assert lookup_urls(network.client(), domain) == [f"http://{host}.:1"]
