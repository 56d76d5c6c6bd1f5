"""Lookups of the names in advertised URLs."""

import pytest

from kvd.health.findings import Level
from kvd.health.host_names import advertised_hosts, check_host_names, host_of
from tests.unit.cli.kvctl.observations import make_member

DNS = {
    "a.example": ["10.0.0.1"],
    "b.example": ["10.0.0.2", "fe80::1%eth0"],
    "localhost": ["127.0.0.1", "::1"],
    "0.0.0.0": ["0.0.0.0"],
    "127.0.0.1": ["127.0.0.1"],
}


def resolve(host):
    try:
        return DNS[host]
    except KeyError:
        raise OSError(-2, "Name or service not known") from None


def findings(*hosts):
    members = [make_member(f"m{n}", host=host) for n, host in enumerate(hosts, start=1)]
    return list(check_host_names(members, resolve))


def bad(*hosts):
    return [
        finding.message
        for finding in findings(*hosts)
        if finding.level is Level.PROBLEM
    ]


def test_resolvable_host_names_pass_the_check():
    (finding,) = findings("a.example", "b.example")
    assert finding.level is Level.OK
    assert finding.message == "resolved 2 advertised hosts from this machine"


def test_an_unknown_host_name_is_reported_once():
    assert bad("a.example", "none.example", "none.example") == [
        "cannot resolve none.example: Name or service not known"
    ]


def test_advertising_a_wildcard_address_fails_the_host_name_check():
    assert len(bad("0.0.0.0")) == 2
    assert "m1 advertises http://0.0.0.0:2" in bad("0.0.0.0")[0]


def test_loopback_address_is_fine_for_a_single_member():
    assert [finding.level for finding in findings("localhost")] == [Level.OK]


def test_loopback_addresses_on_all_members_are_a_warning():
    levels = {finding.level for finding in findings("localhost", "127.0.0.1")}
    assert levels == {Level.OK, Level.WARNING}


def test_loopback_address_on_only_some_members_fails_the_host_name_check():
    (notified,) = bad("localhost", "a.example")
    assert notified.startswith("m1: the advertised peer URL is a loopback address")


@pytest.mark.parametrize(
    ("url", "host"),
    [
        ("http://a.example:1", "a.example"),
        ("https://[::1]:1", "::1"),
        ("unix://m1:1", ""),
        ("http://[", ""),
        ("nothing", ""),
    ],
)
def test_host_is_extracted_only_from_valid_http_urls(url, host):
    assert host_of(url) == host


def test_each_host_is_looked_up_once():
    assert advertised_hosts(
        [
            make_member("m1", host="b"),
            make_member("m2", host="a"),
            make_member("m3", host="b"),
        ]
    ) == ["a", "b"]


def test_ipv6_zone_is_unescaped_before_it_is_resolved():
    assert host_of("http://[fe80::5%25eth0]:2379") == "fe80::5%eth0"
