"""Finding the initial members, including this one, in SRV records."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvd.bootstrap.discovery.failures import DiscoveryFailed
from kvd.bootstrap.discovery.srv import (
    TARGETS_MAX,
    SrvDiscovery,
    SrvTarget,
    peer_urls_in_dns,
)
from kvd.config.values import InitialCluster
from tests.unit.bootstrap.discovery.fake_dns import HTTP, TWO, FakeDns

HTTPS = "_etcd-server-ssl._tcp.example.com"


def read(text):
    """Parse a member list like ``initial-cluster``, without validating the URLs."""
    secure = {url for url in text.replace(",", "=").split("=") if url[:6] == "https:"}
    plain = {url.replace("https:", "http:"): url for url in secure}
    return tuple(
        (name, tuple(plain.get(url, url) for url in urls))
        for name, urls in InitialCluster().parse(text.replace("https:", "http:"))
    )


def start_discovery(
    dns, *, name="me", own=("http://10.0.0.1:2380",), suffix="", look=False, **kw
):
    """Start SRV discovery, and return a list that will receive its result."""
    discovery = SrvDiscovery(
        records=dns,
        clock=kw.get("clock") or Clock(),
        domain="example.com",
        suffix=suffix,
        name=name,
        advertised=own,
        parse_members=kw.get("read", read),
    )
    found = []
    Deferred.fromCoroutine(
        discovery.find_members() if look else discovery.join()
    ).addBoth(found.append)
    return found


def run_discovery(dns, **options):
    (result,) = start_discovery(dns, **options)
    return getattr(result, "value", None) or InitialCluster().format(result)


def test_srv_discovery_names_the_local_member_and_numbers_the_other_members():
    assert run_discovery(FakeDns()) == (
        "me=http://infra0.example.com:2380,0=http://infra1.example.com:2380"
    )
    assert run_discovery(FakeDns(), own=("http://infra1.example.com:2380",)) == (
        "0=http://infra0.example.com:2380,me=http://infra1.example.com:2380"
    )


def test_ipv6_addresses_are_normalized_before_comparison():
    assert run_discovery(FakeDns(), own=("http://[fd:0::2]:2380",)).startswith(
        "0=http://infra0"
    )


def test_srv_target_may_be_an_ip_address():
    dns = FakeDns({HTTP: [SrvTarget(0, "fd::7", 1), SrvTarget(0, "localhost", 2)]})
    assert run_discovery(dns, own=("http://127.0.0.1:2",)) == (
        "0=http://[fd::7]:1,me=http://localhost:2"
    )


def test_srv_record_identifies_the_local_member_only_if_the_port_also_matches():
    dns = FakeDns({HTTP: [SrvTarget(0, "localhost", 1), SrvTarget(0, "localhost", 2)]})
    assert run_discovery(dns, own=("http://localhost:2",)) == (
        "0=http://localhost:1,me=http://localhost:2"
    )


def test_generated_numeric_peer_names_never_collide_with_the_local_member_name():
    assert run_discovery(FakeDns(), name="0") == (
        "0=http://infra0.example.com:2380,1=http://infra1.example.com:2380"
    )


def test_two_srv_targets_that_resolve_to_this_member_become_one_member():
    own = ("http://10.0.0.1:2380", "http://10.0.0.2:2380")
    assert run_discovery(FakeDns(), own=own) == (
        "me=http://infra0.example.com:2380,me=http://infra1.example.com:2380"
    )


def test_discovery_fails_if_no_srv_record_is_for_this_member():
    error = run_discovery(FakeDns(), own=("http://10.0.0.9:2380",))
    assert isinstance(error, DiscoveryFailed)
    assert str(error) == 'cannot find local etcd member "me" in SRV records'


def test_proxy_needs_no_srv_record_of_its_own():
    assert run_discovery(
        FakeDns(), own=("http://nowhere.example:2380",), look=True
    ) == ("0=http://infra0.example.com:2380,1=http://infra1.example.com:2380")


def test_srv_target_that_does_not_resolve_still_counts_as_an_initial_member():
    dns = FakeDns(hosts={"infra0.example.com": {"10.0.0.1"}})
    assert run_discovery(dns).endswith("0=http://infra1.example.com:2380")


def test_srv_discovery_fails_if_the_local_members_peer_url_does_not_resolve():
    error = run_discovery(FakeDns(), own=("http://nowhere.example:2380",))
    assert str(error) == (
        "initial-advertise-peer-urls: http://nowhere.example:2380: cannot resolve "
        "nowhere.example: is unknown"
    )


def test_http_and_https_records_are_combined():
    # etcd 3.4.23 drops the http records here, but 3.2 does not.
    dns = FakeDns({HTTP: TWO[:1], HTTPS: TWO[1:]})
    assert run_discovery(dns) == (
        "0=https://infra1.example.com:2380,me=http://infra0.example.com:2380"
    )


def test_members_from_https_srv_records_pass_initial_cluster_validation():
    dns = FakeDns({HTTP: TWO[:1], HTTPS: TWO[1:]})
    initial_members = run_discovery(dns, read=InitialCluster().parse)
    assert initial_members == (
        "0=https://infra1.example.com:2380,me=http://infra0.example.com:2380"
    )


def test_srv_record_of_the_local_member_must_match_its_advertised_url_scheme():
    error = run_discovery(FakeDns({HTTPS: TWO}))
    assert str(error) == (
        "bootstrap at https://infra0.example.com:2380 from DNS has scheme "
        "mismatch with "
        "expected peer http://10.0.0.1:2380"
    )


def test_error_for_missing_srv_records_includes_both_http_and_https_lookup_errors():
    error = run_discovery(FakeDns({}))
    assert str(error) == (
        "error querying DNS SRV records for _etcd-server-ssl: is not known; error "
        "querying DNS SRV records for _etcd-server: is not known"
    )


def test_srv_service_name_can_have_a_suffix():
    dns = FakeDns({"_etcd-server-blue._tcp.example.com": TWO})
    assert run_discovery(dns, suffix="blue").startswith("me=http://infra0")


def test_srv_lookup_is_retried_after_a_timeout():
    # A partial set of records would bootstrap a different cluster than the peers do.
    dns = FakeDns({HTTP: TWO[:1], HTTPS: TWO[1:]}, silent={HTTPS})
    clock = Clock()
    found = start_discovery(dns, clock=clock)
    clock.advance(2)  # the retry also times out
    dns.silent.clear()
    assert found == []
    clock.advance(4)
    assert (
        InitialCluster()
        .format(found[0])
        .startswith("0=https://infra1.example.com:2380,me=")
    )
    assert clock.getDelayedCalls() == []


def test_dns_lookup_of_the_local_members_srv_target_is_retried_after_a_timeout():
    clock = Clock()
    dns = FakeDns(silent={"infra0.example.com"})
    by_address = start_discovery(dns, clock=clock)
    by_name = start_discovery(dns, own=("http://infra0.example.com:2380",), clock=clock)
    assert by_address == by_name == []
    dns.silent.clear()
    clock.advance(2)
    for found in (by_address, by_name):
        assert dict(found[0])["me"] == ("http://infra0.example.com:2380",)


def test_srv_discovery_for_a_proxy_works_even_if_the_targets_do_not_resolve():
    assert run_discovery(FakeDns(silent={"infra0.example.com"}), look=True).startswith(
        "0=http://i"
    )


def test_dns_timeout_for_the_srv_target_of_another_member_is_ignored():
    assert run_discovery(FakeDns(silent={"infra1.example.com"})).startswith(
        "me=http://infra0"
    )


def test_number_of_srv_records_is_limited():
    many = [SrvTarget(0, "127.0.0.1", port) for port in range(1, TARGETS_MAX + 2)]
    error = run_discovery(FakeDns({HTTP: many}))
    assert "list 101 members, but at most 100 are allowed" in str(error)
    assert run_discovery(
        FakeDns({HTTP: many[:-1]}), own=("http://127.0.0.1:1",)
    ).startswith("me=")


def test_too_many_srv_records_are_rejected_before_any_target_is_resolved():
    many = FakeDns({HTTP: [TWO[0]] * (TARGETS_MAX + 1)})
    many.look_up_addresses = None
    assert "list 101 members" in str(run_discovery(many, look=True))


def test_target_with_an_invalid_host_name_is_rejected():
    error = run_discovery(FakeDns({HTTP: [SrvTarget(0, "a b", 1)]}), look=True)
    assert "the SRV records of example.com: expected a URL without spaces" in str(error)


def look_up_peer_urls(dns, suffix=""):
    found = []
    lookup = Deferred.fromCoroutine(peer_urls_in_dns(dns, "example.com", suffix))
    lookup.addBoth(found.append)
    return getattr(found[0], "value", found[0])


def test_peer_urls_are_looked_up_under_the_suffix():
    dns = FakeDns({"_etcd-server-blue._tcp.example.com": TWO[:1], HTTP: TWO})
    assert look_up_peer_urls(dns, "blue") == ["http://infra0.example.com:2380"]


@pytest.mark.parametrize("count", [0, TARGETS_MAX + 1])
def test_lookup_of_peer_urls_fails_without_records_or_with_too_many(count):
    dns = FakeDns({HTTP: TWO[:1] * count})
    assert isinstance(look_up_peer_urls(dns), DiscoveryFailed)
