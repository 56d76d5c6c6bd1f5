"""Founders by SRV records, and which of them is this member."""

from __future__ import annotations

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from kvd.server.discovery.failures import DiscoveryFailed, LookupFailed, Unreachable
from kvd.server.discovery.srv import TARGETS_MAX, SrvDiscovery, SrvTarget
from kvd.server.options.values import Members

HTTP = "_etcd-server._tcp.example.com"
HTTPS = "_etcd-server-ssl._tcp.example.com"
HOSTS = {
    "infra0.example.com": {"10.0.0.1"},
    "infra1.example.com": {"10.0.0.2", "fd::2"},
}
TWO = [
    SrvTarget(0, "infra0.example.com", 2380),
    SrvTarget(0, "infra1.example.com", 2380),
]


class Dns:
    """:ivar silent: names that are not answered for."""

    def __init__(self, services=None, hosts=HOSTS, silent=()):
        self.services = services if services is not None else {HTTP: TWO}
        self.hosts = hosts
        self.silent = set(silent)

    def targets(self, name):
        return self.answer(name, self.services.get(name), "is not known")

    def addresses(self, host):
        found = self.hosts.get(host)
        return self.answer(host, found and frozenset(found), "is unknown")

    def answer(self, name, found, otherwise):
        if name in self.silent:
            return fail(Unreachable(f"{name} could not be looked up"))
        return succeed(found) if found else fail(LookupFailed(otherwise))


def read(text):
    """As initial-cluster, but with https, for what is to come."""
    secure = {url for url in text.replace(",", "=").split("=") if url[:6] == "https:"}
    plain = {url.replace("https:", "http:"): url for url in secure}
    return tuple(
        (name, tuple(plain.get(url, url) for url in urls))
        for name, urls in Members().read(text.replace("https:", "http:"))
    )


def asking(
    dns, *, name="me", own=("http://10.0.0.1:2380",), suffix="", look=False, **kw
):
    """A list that the outcome will be in."""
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
    Deferred.fromCoroutine(discovery.observe() if look else discovery.join()).addBoth(
        found.append
    )
    return found


def asked(dns, **options):
    (result,) = asking(dns, **options)
    return getattr(result, "value", None) or Members().show(result)


def test_own_record_is_found_by_its_address_and_the_others_get_numbers():
    assert asked(Dns()) == (
        "me=http://infra0.example.com:2380,0=http://infra1.example.com:2380"
    )
    assert asked(Dns(), own=("http://infra1.example.com:2380",)) == (
        "0=http://infra0.example.com:2380,me=http://infra1.example.com:2380"
    )


def test_an_ipv6_address_is_compared_whatever_its_spelling():
    assert asked(Dns(), own=("http://[fd:0::2]:2380",)).startswith("0=http://infra0")


def test_addresses_may_stand_in_the_records_themselves():
    dns = Dns({HTTP: [SrvTarget(0, "fd::7", 1), SrvTarget(0, "localhost", 2)]})
    assert asked(dns, own=("http://127.0.0.1:2",)) == (
        "0=http://[fd::7]:1,me=http://localhost:2"
    )


def test_the_port_belongs_to_it():
    dns = Dns({HTTP: [SrvTarget(0, "localhost", 1), SrvTarget(0, "localhost", 2)]})
    assert asked(dns, own=("http://localhost:2",)) == (
        "0=http://localhost:1,me=http://localhost:2"
    )


def test_a_number_that_is_our_name_is_not_given_to_another():
    assert asked(Dns(), name="0") == (
        "0=http://infra0.example.com:2380,1=http://infra1.example.com:2380"
    )


def test_two_urls_of_ours_are_one_member():
    own = ("http://10.0.0.1:2380", "http://10.0.0.2:2380")
    assert asked(Dns(), own=own) == (
        "me=http://infra0.example.com:2380,me=http://infra1.example.com:2380"
    )


def test_a_member_that_is_not_among_the_founders_does_not_begin():
    error = asked(Dns(), own=("http://10.0.0.9:2380",))
    assert isinstance(error, DiscoveryFailed)
    assert str(error) == 'cannot find local etcd member "me" in SRV records'


def test_a_proxy_need_not_be_among_the_founders():
    assert asked(Dns(), own=("http://nowhere.example:2380",), look=True) == (
        "0=http://infra0.example.com:2380,1=http://infra1.example.com:2380"
    )


def test_a_target_without_address_is_a_member_all_the_same():
    dns = Dns(hosts={"infra0.example.com": {"10.0.0.1"}})
    assert asked(dns).endswith("0=http://infra1.example.com:2380")


def test_own_url_must_have_an_address():
    error = asked(Dns(), own=("http://nowhere.example:2380",))
    assert str(error) == (
        "initial-advertise-peer-urls: http://nowhere.example:2380: cannot resolve "
        "nowhere.example: is unknown"
    )


def test_both_kinds_of_records_are_put_together():
    # etcd 3.4.23 forgets the http ones; 3.2 does not.
    dns = Dns({HTTP: TWO[:1], HTTPS: TWO[1:]})
    assert asked(dns) == (
        "0=https://infra1.example.com:2380,me=http://infra0.example.com:2380"
    )


def test_https_members_are_members_as_any():
    dns = Dns({HTTP: TWO[:1], HTTPS: TWO[1:]})
    founders = asked(dns, read=Members().read)
    assert founders == (
        "0=https://infra1.example.com:2380,me=http://infra0.example.com:2380"
    )


def test_the_scheme_of_ours_must_be_ours():
    error = asked(Dns({HTTPS: TWO}))
    assert str(error) == (
        "bootstrap at https://infra0.example.com:2380 from DNS has scheme mismatch with "
        "expected peer http://10.0.0.1:2380"
    )


def test_no_records_at_all_are_two_reasons():
    error = asked(Dns({}))
    assert str(error) == (
        "error querying DNS SRV records for _etcd-server-ssl: is not known; error "
        "querying DNS SRV records for _etcd-server: is not known"
    )


def test_the_name_of_the_service_can_have_a_suffix():
    dns = Dns({"_etcd-server-blue._tcp.example.com": TWO})
    assert asked(dns, suffix="blue").startswith("me=http://infra0")


def test_a_silent_name_server_is_asked_again():
    # Half of the records would found another cluster than the other members do.
    dns = Dns({HTTP: TWO[:1], HTTPS: TWO[1:]}, silent={HTTPS})
    clock = Clock()
    found = asking(dns, clock=clock)
    clock.advance(2)  # asked again, and silent again
    dns.silent.clear()
    assert found == []
    clock.advance(4)
    assert Members().show(found[0]).startswith("0=https://infra1.example.com:2380,me=")
    assert clock.getDelayedCalls() == []


def test_a_silent_name_server_is_asked_again_about_this_member():
    clock = Clock()
    dns = Dns(silent={"infra0.example.com"})
    by_address = asking(dns, clock=clock)
    by_name = asking(dns, own=("http://infra0.example.com:2380",), clock=clock)
    assert by_address == by_name == []
    dns.silent.clear()
    clock.advance(2)
    for found in (by_address, by_name):
        assert dict(found[0])["me"] == ("http://infra0.example.com:2380",)


def test_a_proxy_needs_no_addresses():
    assert asked(Dns(silent={"infra0.example.com"}), look=True).startswith("0=http://i")


def test_a_silent_answer_about_another_member_does_not_matter():
    assert asked(Dns(silent={"infra1.example.com"})).startswith("me=http://infra0")


def test_records_are_bounded():
    many = [SrvTarget(0, "127.0.0.1", port) for port in range(1, TARGETS_MAX + 2)]
    error = asked(Dns({HTTP: many}))
    assert "list 101 members, but at most 100 are allowed" in str(error)
    assert asked(Dns({HTTP: many[:-1]}), own=("http://127.0.0.1:1",)).startswith("me=")


def test_of_too_many_records_none_is_looked_up():
    many = Dns({HTTP: [TWO[0]] * (TARGETS_MAX + 1)})
    many.addresses = None
    assert "list 101 members" in str(asked(many, look=True))


def test_a_target_that_is_no_host_is_refused():
    error = asked(Dns({HTTP: [SrvTarget(0, "a b", 1)]}), look=True)
    assert "the SRV records of example.com: expected a URL without spaces" in str(error)
