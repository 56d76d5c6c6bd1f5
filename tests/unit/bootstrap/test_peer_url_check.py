"""Comparing the advertised peer URLs with ``initial-cluster`` by IP address."""

import pytest
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock

from kvd.bootstrap.peer_url_check import (
    LOOKUP_TIMEOUT_SECONDS,
    PeerUrlCheck,
    resolve_host,
)
from kvd.config import Config

HOSTS = {"one.example": {"10.0.0.1", "fd::1"}, "two.example": {"10.0.0.2"}}


class RunningCheck:
    def __init__(self, own, advertised, hosts=HOSTS):
        self.clock = Clock()
        self.hosts = dict(hosts)
        self.looked_up = []
        self.found = None
        config = Config(
            name="me",
            initial_cluster=(("me", own), ("other", ("http://10.0.0.9:1",))),
            initial_advertise_peer_urls=advertised,
        )
        urls = PeerUrlCheck(config=config, lookup=self.lookup, clock=self.clock)
        self.comparing = Deferred.fromCoroutine(urls.check())
        self.comparing.addBoth(self.on_result)

    def lookup(self, host):
        self.looked_up.append(host)
        return succeed(frozenset(self.hosts.get(host, ())))

    def on_result(self, found):
        problem = getattr(found, "value", found)
        self.found = [] if problem is None else getattr(problem, "problems", problem)


def compare(own, advertised):
    return RunningCheck(own, advertised).found


def test_identical_peer_urls_match_without_a_dns_lookup():
    urls = ("http://nowhere.example:1", "http://10.0.0.1:1")
    comparison = RunningCheck(urls, urls[::-1])
    assert comparison.found == []
    assert comparison.looked_up == []


@pytest.mark.parametrize(
    ("own", "advertised"),
    [
        (("http://one.example:1",), ("http://10.0.0.1:1",)),
        (("http://[fd:0::1]:1",), ("http://one.example:1",)),
        (("http://localhost:1",), ("http://127.0.0.1:1",)),
        (
            ("http://one.example:1", "http://two.example:1"),
            ("http://10.0.0.2:1", "http://10.0.0.1:1"),
        ),
    ],
)
def test_peer_urls_match_if_their_host_names_resolve_to_the_same_address(
    own, advertised
):
    assert compare(own, advertised) == []


def test_mismatch_error_shows_the_resolved_addresses():
    (line,) = compare(("http://one.example:1",), ("http://10.0.0.2:1",))
    assert line == (
        "initial-advertise-peer-urls: --initial-cluster has "
        "me=http://one.example:1 but "
        "missing from --initial-advertise-peer-urls=http://10.0.0.2:1 "
        "(http://one.example:1 resolves to 10.0.0.1, fd::1)"
    )


def test_urls_with_different_ports_do_not_match():
    (line,) = compare(("http://one.example:1",), ("http://10.0.0.1:2",))
    assert "--initial-cluster has me=http://one.example:1 but missing" in line


def test_urls_with_different_schemes_do_not_match():
    (line,) = compare(("https://one.example:1",), ("http://10.0.0.1:1",))
    assert "--initial-cluster has me=https://one.example:1 but missing" in line


def test_advertised_peer_url_that_is_missing_from_initial_cluster_is_an_error():
    (line,) = compare(
        ("http://one.example:1",), ("http://10.0.0.1:1", "http://two.example:1")
    )
    assert line == (
        "initial-cluster: --initial-advertise-peer-urls has http://two.example:1 but "
        "missing from --initial-cluster=me=http://one.example:1 "
        "(http://two.example:1 resolves to 10.0.0.2)"
    )


def test_dns_lookup_of_a_peer_url_is_retried_if_the_name_does_not_resolve():
    comparison = RunningCheck(("http://new.example:1",), ("http://10.0.0.7:1",))
    comparison.clock.advance(1)
    comparison.clock.advance(1)
    assert comparison.found is None
    comparison.hosts["new.example"] = {"10.0.0.7"}
    comparison.clock.advance(1)
    assert comparison.found == []
    assert comparison.looked_up == ["new.example"] * 4


def test_host_name_resolution_times_out():
    comparison = RunningCheck(("http://new.example:1",), ("http://10.0.0.7:1",))
    for _ in range(int(LOOKUP_TIMEOUT_SECONDS)):
        assert comparison.found is None
        comparison.clock.advance(1)
    (line,) = comparison.found
    assert line.endswith("(http://new.example:1 resolves to no address)")
    assert comparison.clock.getDelayedCalls() == []


def test_canceling_the_peer_url_check_stops_its_dns_retries():
    comparison = RunningCheck(("http://new.example:1",), ("http://10.0.0.7:1",))
    comparison.comparing.cancel()
    assert isinstance(comparison.found, CancelledError)
    assert comparison.clock.getDelayedCalls() == []


class Resolver:
    """A fake reactor and name resolver, whose results the test supplies."""

    nameResolver = property(lambda self: self)

    def resolveHostName(self, receiver, host):
        assert host == "one.example"
        receiver.resolutionBegan(self)
        self.receiver = receiver


def test_resolving_a_host_name_returns_all_its_addresses_in_one_result():
    reactor = Resolver()
    looking = resolve_host(reactor, "one.example")
    for address in (
        IPv4Address("TCP", "10.0.0.1", 0),
        IPv6Address("TCP", "fd::1", 0),
    ):
        reactor.receiver.addressResolved(address)
    found = []
    looking.addCallback(found.append)
    assert found == []
    reactor.receiver.resolutionComplete()
    assert found == [{"10.0.0.1", "fd::1"}]


def test_dns_result_after_cancellation_is_ignored():
    reactor = Resolver()
    looking = resolve_host(reactor, "one.example")
    looking.addErrback(lambda _: None)
    looking.cancel()
    reactor.receiver.addressResolved(IPv4Address("TCP", "10.0.0.1", 0))
    reactor.receiver.resolutionComplete()
