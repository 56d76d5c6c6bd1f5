"""Endpoints from a domain's SRV records."""

from __future__ import annotations

import pytest
from dns.name import from_text
from dns.rdata import from_text as record_of
from dns.resolver import NXDOMAIN, Resolver

from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.srv import TARGETS_MAX, client_urls


class FakeResolver(Resolver):
    """
    A fake DNS resolver.

    :ivar records: (host, port) pairs by record name.
    :ivar problem: the exception raised for any other name.
    """

    def __init__(self):
        super().__init__(configure=False)
        self.nameservers = ["192.0.2.1"]
        self.records = {}
        self.problem = NXDOMAIN()

    def resolve(self, qname, rdtype, *, lifetime):
        name = from_text(qname).to_text(omit_final_dot=True)
        if name not in self.records:
            raise self.problem
        return [
            record_of("IN", rdtype, f"0 0 {port} {host}")
            for host, port in self.records[name]
        ]


@pytest.fixture
def records():
    return FakeResolver()


def lookup_urls(records, domain="d.example", service=""):
    return client_urls(domain, service, records)


def test_discovered_https_endpoints_are_listed_before_http_endpoints(records):
    records.records = {
        "_etcd-client._tcp.d.example": [("m1.example.", 2379)],
        "_etcd-client-ssl._tcp.d.example": [("m2.example.", 2380)],
    }
    assert lookup_urls(records) == [
        "https://m2.example.:2380",
        "http://m1.example.:2379",
    ]


def test_service_name_selects_suffixed_srv_records(records):
    records.records = {"_etcd-client-ssl-blue._tcp.d.example": [("m1.example.", 1)]}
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


def test_srv_record_whose_target_is_a_single_dot_means_no_service(records):
    records.records = {"_etcd-client._tcp.d.example": [(".", 0)]}
    with pytest.raises(CommandError, match="cannot find the endpoints in DNS"):
        lookup_urls(records)


def test_number_of_srv_targets_is_limited(records):
    many = [("m.example.", port) for port in range(1, TARGETS_MAX + 50)]
    records.records = {"_etcd-client._tcp.d.example": many}
    assert len(lookup_urls(records)) == TARGETS_MAX


@pytest.mark.parametrize("domain", ["a" * 64 + ".example", "a..b", "\udcff.example"])
def test_invalid_domain_is_rejected(domain):
    with pytest.raises(CommandError, match="cannot find the endpoints in DNS"):
        client_urls(domain)
