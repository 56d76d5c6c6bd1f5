"""Lookups of SRV targets and addresses: the search list, and faulty name servers."""

import pytest

from kvd.bootstrap.discovery import resolver
from kvd.bootstrap.discovery.failures import LookupFailed, Unreachable
from kvd.bootstrap.discovery.srv import SrvTarget
from tests.unit.bootstrap.discovery.name_servers import Network

FIRST, SECOND = "127.0.1.1", "127.0.1.2"
TWO_SERVERS = (f"nameserver {FIRST}", f"nameserver {SECOND}")
SEARCH = ("search shop.svc.test svc.test", "options ndots:5")
ONE = [SrvTarget(0, "one.test", 2380)]


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch):
    """Let a silent server use up its timeout at once."""
    now = [0.0]

    def sleep(seconds):
        now[0] += seconds

    monkeypatch.setattr("time.sleep", sleep)
    monkeypatch.setattr("time.time", lambda: now[0])


def outcome(lookup):
    found = []
    lookup.addBoth(found.append)
    return getattr(found[0], "value", found[0])


def targets(network, name="_s._tcp.etcd.test", servers=()):
    (result,) = outcome(network.client(servers).look_up_srv([name]))
    return result


def addresses(network, host):
    return outcome(network.client().look_up_addresses(host))


def with_service(tmp_path, *resolv_conf, domain="etcd.test"):
    network = Network(tmp_path, *resolv_conf)
    network.add(f"_s._tcp.{domain}", "SRV", "0 0 2380 one.test.")
    return network


def test_srv_targets_are_sorted_by_priority(tmp_path):
    network = Network(tmp_path)
    network.add("s", "SRV", "5 0 2380 b.test.", "1 0 2381 a.test.", "0 0 1 .")
    assert targets(network, "s") == [
        SrvTarget(1, "a.test", 2381),
        SrvTarget(5, "b.test", 2380),
    ]


def test_lookup_follows_aliases_to_ipv4_and_ipv6_addresses(tmp_path):
    network = Network(tmp_path)
    network.add("alias", "CNAME", "host.")
    network.add("host", "A", "10.0.0.1")
    network.add("host", "AAAA", "fd:0::2")
    assert addresses(network, "alias") == {"10.0.0.1", "fd::2"}


@pytest.mark.parametrize("host", ["here", "HERE."])
def test_hosts_file_takes_precedence_over_dns(tmp_path, host):
    (tmp_path / "hosts").write_text("10.0.0.7 here\nfd:0::7 here\n")
    network = Network(tmp_path)
    assert addresses(network, host) == {"10.0.0.7", "fd::7"}
    assert network.queries == []


@pytest.mark.parametrize(
    ("look_up", "name", "why"),
    [
        (targets, "unknown.", "the name does not exist in DNS"),
        (targets, "host.", "the DNS lookup found no SRV records"),
        (targets, "disabled.", "the DNS lookup found no SRV records"),
        (addresses, "unknown.", "the name does not exist in DNS"),
        (addresses, "disabled.", "the DNS lookup found no A records"),
    ],
)
def test_failed_lookup_reports_the_reason(tmp_path, look_up, name, why):
    network = Network(tmp_path)
    network.add("host", "A", "10.0.0.1")
    network.add("disabled", "SRV", "0 0 0 .")
    error = look_up(network, name)
    assert (type(error), str(error)) == (LookupFailed, why)


@pytest.mark.parametrize(
    ("resolv_conf", "name", "tried"),
    [
        (["search a b"], "x", ["x.a", "x.b", "x"]),
        (["search a b"], "x.y", ["x.y", "x.y.a", "x.y.b"]),
        (["search a b", "options ndots:2"], "x.y", ["x.y.a", "x.y.b", "x.y"]),
        (["search a", "options ndots:0"], "x", ["x", "x.a"]),
        (["search a b", "options ndots:5"], "x.y.", ["x.y"]),
        (["search a", "domain c"], "x", ["x.c", "x"]),
        (["search ."], "x", ["x"]),
        (["search " + "long." * 50 + " a"], "xxxxx", ["xxxxx.a", "xxxxx"]),
    ],
)
def test_names_are_tried_in_the_order_that_resolv_conf_defines(
    tmp_path, resolv_conf, name, tried
):
    network = Network(tmp_path, *resolv_conf)
    assert isinstance(targets(network, name), LookupFailed)
    assert [name for _, name, _ in network.queries] == tried


def test_short_host_name_is_completed_from_the_search_list(tmp_path):
    network = Network(tmp_path, *SEARCH)
    network.add("one.etcd.svc.test", "A", "10.0.0.1")
    assert addresses(network, "one.etcd") == {"10.0.0.1"}


@pytest.mark.parametrize("fault", ["NOERROR", "SERVFAIL", "REFUSED", "silent"])
def test_wildcard_or_broken_search_domain_does_not_hide_the_next(tmp_path, fault):
    network = with_service(tmp_path, *SEARCH, domain="etcd.svc.test")
    network.faults["shop.svc.test"] = fault
    assert targets(network, "_s._tcp.etcd") == ONE


def test_all_services_come_from_the_first_domain_that_has_any(tmp_path):
    network = with_service(tmp_path, *SEARCH, domain="etcd.shop.svc.test")
    network.add("_ssl._tcp.etcd.svc.test", "SRV", "0 0 2380 other-cluster.test.")
    network.faults["_tcp.etcd"] = "SERVFAIL"  # as without access to the internet
    lookup = network.client().look_up_srv(["_ssl._tcp.etcd", "_s._tcp.etcd"])
    secure, plain = outcome(lookup)
    assert (type(secure), plain) == (LookupFailed, ONE)


@pytest.mark.parametrize("look_up", [targets, addresses])
def test_name_that_a_broken_search_domain_may_have_is_retryable(tmp_path, look_up):
    network = Network(tmp_path, *SEARCH)
    network.faults["shop.svc.test"] = "SERVFAIL"
    assert isinstance(look_up(network, "etcd"), Unreachable)


FAULTS = {
    "SERVFAIL": "SERVFAIL",
    "REFUSED": "REFUSED",
    "NOTIMP": "NOTIMP",
    "silent": "no response",
    "down": "connection refused",
    "lame": "neither authoritative nor recursive",
}


@pytest.mark.parametrize("fault", FAULTS)
def test_second_name_server_replaces_a_faulty_one_for_the_whole_lookup(tmp_path, fault):
    network = with_service(tmp_path, *TWO_SERVERS, *SEARCH)
    network.faults[FIRST] = fault
    assert targets(network) == ONE
    servers = [address for (address, _), _, _ in network.queries]
    assert servers == [FIRST, SECOND, SECOND, SECOND]


@pytest.mark.parametrize(("fault", "why"), FAULTS.items())
def test_failure_of_all_name_servers_is_retryable_and_names_each(tmp_path, fault, why):
    network = with_service(tmp_path, *TWO_SERVERS)
    network.faults = {FIRST: fault, SECOND: "SERVFAIL"}
    error = targets(network, "s.")
    assert isinstance(error, Unreachable)
    assert str(error) == f"DNS lookup of s. failed ({FIRST}: {why}, {SECOND}: SERVFAIL)"
    assert len(network.queries) == 2 * len(resolver.QUERY_TIMEOUTS_SECONDS)


def test_truncated_response_is_repeated_over_tcp_with_the_same_server(tmp_path):
    network = Network(tmp_path, *TWO_SERVERS)
    network.add("s", "SRV", *(f"0 0 {port} one.test." for port in range(1, 51)))
    network.faults[SECOND] = "down"
    assert len(targets(network, "s.")) == 50
    assert network.queries == [((FIRST, 53), "s", False), ((FIRST, 53), "s", True)]


@pytest.mark.parametrize(
    ("content", "servers", "expected"),
    [
        (b"nameserver 10.0.0.53", [], ("10.0.0.53", 53)),
        (b"nameserver 10.0.0.53", [("127.0.0.1", 5353)], ("127.0.0.1", 5353)),
        (b"# caf\xe9\r\nnameserver ns.test\r\nnameserver fd::1\r\n", [], ("fd::1", 53)),
        (b"", [], ("127.0.0.1", 53)),
        (None, [], ("127.0.0.1", 53)),
    ],
)
def test_name_server_is_the_configured_one_or_else_that_of_resolv_conf(
    tmp_path, content, servers, expected
):
    network = with_service(tmp_path)
    (tmp_path / "resolv.conf").unlink()
    if content is not None:
        (tmp_path / "resolv.conf").write_bytes(content)
    assert targets(network, servers=servers) == ONE
    assert network.queries[0][0] == expected


def test_invalid_search_list_is_reported_with_its_file(tmp_path):
    error = targets(Network(tmp_path, "search a..b"))
    assert isinstance(error, LookupFailed)
    assert "resolv.conf has an invalid domain" in str(error)
