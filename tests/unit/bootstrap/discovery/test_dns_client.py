"""Extracting SRV targets and addresses from ``twisted.names`` responses."""

from __future__ import annotations

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import TCPTimedOutError
from twisted.internet.task import Clock
from twisted.names import dns
from twisted.names.common import ResolverBase
from twisted.names.error import (
    DNSNameError,
    DNSQueryRefusedError,
    DNSQueryTimeoutError,
    DNSServerError,
)

from kvd.bootstrap.discovery.dns_client import DnsClient, OneShotResolver
from kvd.bootstrap.discovery.failures import LookupFailed, Unreachable
from kvd.bootstrap.discovery.srv import SrvTarget


class FakeResolver(ResolverBase):
    """A fake resolver with fixed DNS records."""

    def __init__(self, records):
        super().__init__()
        self.records = records
        self.made = []
        self.queries = []

    def __call__(self, **arguments):
        self.made.append(arguments)
        return self

    def _lookup(self, name, cls, kind, timeout):
        self.queries.append((name, kind))
        found = self.records.get((name.decode(), kind), DNSNameError())
        if isinstance(found, Exception):
            return fail(found)
        headers = [dns.RRHeader(name, item.TYPE, payload=item) for item in found]
        return succeed((headers, [], []))


SRV = dns.Record_SRV(5, 0, 2380, b"infra1.example.com")
RECORDS = {
    ("s", dns.SRV): [
        SRV,
        dns.Record_SRV(1, 0, 2381, b"infra0.example.com"),
        dns.Record_A("10.0.0.9"),
        dns.Record_SRV(0, 0, 1, b"."),
    ],
    ("nothing", dns.SRV): [dns.Record_SRV(0, 0, 0, b".")],
    ("a", dns.A): [dns.Record_CNAME(b"b"), dns.Record_A("10.0.0.1")],
    ("a", dns.AAAA): DNSServerError(),
    ("six", dns.AAAA): [dns.Record_AAAA("fd::2")],
    ("broken", dns.A): DNSServerError(),
    ("broken", dns.AAAA): DNSServerError(),
    ("half", dns.A): DNSServerError(),
    ("half", dns.AAAA): DNSNameError(),
    ("refused", dns.A): DNSQueryRefusedError(),
    ("refused", dns.AAAA): DNSQueryRefusedError(),
    ("slow", dns.SRV): DNSQueryTimeoutError(1),
    ("long", dns.SRV): TCPTimedOutError(),
    ("empty", dns.A): [],
    ("empty", dns.AAAA): [],
}


class DnsHarness:
    def __init__(self, tmp_path, servers=()):
        (tmp_path / "hosts").write_text("10.0.0.7 here\nfd::7 here\n")
        self.clock = Clock()
        self.fake_resolver = FakeResolver(RECORDS)
        self.records = DnsClient(
            self.clock,
            servers,
            resolver=self.fake_resolver,
            hosts=str(tmp_path / "hosts").encode(),
        )

    def __call__(self, what, name):
        found = []
        getattr(self.records, what)(name).addBoth(found.append)
        return getattr(found[0], "value", found[0])


def test_srv_targets_are_sorted_by_priority(tmp_path):
    send_request = DnsHarness(tmp_path)
    assert send_request("look_up_srv", "s") == [
        SrvTarget(1, "infra0.example.com", 2381),
        SrvTarget(5, "infra1.example.com", 2380),
    ]


def test_lookup_returns_ipv4_and_ipv6_addresses(tmp_path):
    send_request = DnsHarness(tmp_path)
    assert send_request("look_up_addresses", "a") == {"10.0.0.1"}
    assert send_request("look_up_addresses", "six") == {"fd::2"}


def test_hosts_file_takes_precedence_over_dns(tmp_path):
    send_request = DnsHarness(tmp_path)
    assert send_request("look_up_addresses", "here") == {"10.0.0.7", "fd::7"}
    assert send_request.fake_resolver.queries == []


@pytest.mark.parametrize(
    ("what", "name", "why"),
    [
        ("look_up_srv", "unknown", "the name does not exist in DNS"),
        ("look_up_srv", "nothing", "the DNS lookup found no SRV records"),
        ("look_up_addresses", "unknown", "the name does not exist in DNS"),
        ("look_up_addresses", "refused", "DNS lookup failed: DNSQueryRefusedError"),
        ("look_up_addresses", "empty", "the DNS lookup found no IP address"),
    ],
)
def test_failed_lookup_reports_the_reason(tmp_path, what, name, why):
    error = DnsHarness(tmp_path)(what, name)
    assert isinstance(error, LookupFailed)
    assert str(error) == why


@pytest.mark.parametrize(
    ("what", "name", "why"),
    [
        ("look_up_srv", "slow", "DNS lookup of slow failed: DNSQueryTimeoutError"),
        # The response is too large for UDP, and the TCP fallback times out.
        ("look_up_srv", "long", "DNS lookup of long failed: TCPTimedOutError"),
        ("look_up_addresses", "broken", "DNS lookup of broken failed: DNSServerError"),
        ("look_up_addresses", "half", "DNS lookup of half failed: DNSServerError"),
    ],
)
def test_name_server_failure_is_a_retryable_error(tmp_path, what, name, why):
    error = DnsHarness(tmp_path)(what, name)
    assert isinstance(error, Unreachable)
    assert str(error) == why


def test_name_servers_come_from_the_config_or_resolv_conf(tmp_path):
    send_request = DnsHarness(tmp_path, (("127.0.0.1", 5353),))
    send_request("look_up_srv", "s")
    assert send_request.fake_resolver.made[0]["servers"] == [("127.0.0.1", 5353)]
    assert send_request.fake_resolver.made[0]["resolv"] is None
    send_request = DnsHarness(tmp_path)
    send_request("look_up_srv", "s")
    assert send_request.fake_resolver.made[0]["servers"] == []
    assert send_request.fake_resolver.made[0]["resolv"] == "/etc/resolv.conf"


def test_dns_lookup_can_be_canceled(tmp_path):
    send_request = DnsHarness(tmp_path)
    waiting: Deferred = Deferred()
    send_request.fake_resolver.lookupService = lambda _: waiting
    looking = send_request.records.look_up_srv("s")
    found = []
    looking.addErrback(found.append)
    looking.cancel()
    assert len(found) == 1
    assert send_request.clock.getDelayedCalls() == []


@pytest.mark.parametrize(
    ("content", "host"), [("nameserver 10.0.0.53\n", "10.0.0.53"), (None, "127.0.0.1")]
)
def test_the_resolver_reads_resolv_conf_and_leaves_no_timer(tmp_path, content, host):
    path, clock = tmp_path / "resolv.conf", Clock()
    if content is not None:
        path.write_text(content)
    resolver = OneShotResolver(resolv=str(path), servers=[], reactor=clock)
    assert resolver.pickServer() == (host, 53)
    assert clock.getDelayedCalls() == []
