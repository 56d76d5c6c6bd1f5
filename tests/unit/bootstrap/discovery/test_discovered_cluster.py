"""A member service that bootstraps its cluster through discovery."""

from functools import partial

import attrs
import pytest
from twisted.internet.task import Clock

from kvd.bootstrap.discovery.initial_members import InitialMemberDiscovery
from kvd.bootstrap.discovery.srv import SrvTarget
from tests.unit.bootstrap.discovery.fake_dns import HTTP, FakeDns
from tests.unit.bootstrap.discovery.service import URL, FakeDiscoveryService
from tests.unit.server.harness import CONFIG, MemberHarness, recording_log

DISCOVERED = attrs.evolve(CONFIG, discovery=URL, initial_cluster=())


@pytest.fixture
def harness():
    yield from recording_log(MemberHarness(), "kvd.")


@pytest.fixture
def discovery(monkeypatch):
    """A fake discovery service for the member under test."""
    service = FakeDiscoveryService(Clock(), "1")
    monkeypatch.setattr(
        "kvd.bootstrap.start.InitialMemberDiscovery",
        partial(InitialMemberDiscovery, agent=service),
    )
    return service


def test_member_bootstraps_its_cluster_through_discovery(harness, discovery):
    harness.start(DISCOVERED)
    harness.run()
    harness.line(level="info", text="initial members: default=http://localhost:2380")
    harness.line(
        level="info", text="bootstrapping a new cluster; initial members: default"
    )
    harness.line(level="info", text="ready to serve")
    harness.stop()
    # A member that has data does not contact the discovery service.
    discovery.requests.clear()
    harness.lines.clear()
    harness.start(DISCOVERED)
    harness.run()
    harness.line(level="warn", text=f"discovery: ignoring {URL}")
    harness.line(level="info", text="ready to serve")
    assert discovery.requests == []
    harness.stop()


def test_failed_discovery_is_logged_and_stores_no_member_identity(harness, discovery):
    discovery.put("1", "other=http://10.0.0.9:2380")
    harness.start(attrs.evolve(DISCOVERED, discovery_fallback="exit"))
    harness.run(0.1)
    assert harness.process.output == ["prepare", 1]
    assert [text for level, text in harness.lines if level == "critical"] == [
        "cannot start: failed to join discovery cluster (discovery: cluster is full)",
        (
            f"cannot start: discovery token {URL} was used, but failed to "
            "bootstrap the "
            "cluster."
        ),
        (
            "cannot start: please generate a new discovery token and try to bootstrap "
            "again."
        ),
    ]
    harness.stop()
    assert not harness.disk.exists("/data/member/identity")


def test_duplicate_discovered_urls_are_rejected(harness, discovery):
    discovery.put("_config/size", "2")
    discovery.put("1", "other=http://localhost:2380")
    harness.start(DISCOVERED)
    harness.run(0.1)
    harness.line(level="critical", text="has duplicate url")
    assert harness.process.output == ["prepare", 1]
    harness.stop()


def test_stopping_the_member_cancels_discovery_and_stores_no_member_identity(
    harness, discovery
):
    discovery.put("_config/size", "2")
    harness.start(DISCOVERED)
    harness.run(0.1)
    harness.line(
        level="info", text="1 of 2 members have registered; waiting for 1 more"
    )
    ports = [harness.reactor.ports[where, 2380] for where in ("127.0.0.1", "::1")]
    assert all(port.reading for port in ports)  # peers that connect are rejected
    harness.stop()
    assert harness.process.output == ["prepare"]
    assert not any(level == "critical" for level, _ in harness.lines)
    assert not harness.disk.exists("/data/member/identity")


def test_interrupted_bootstrap_reuses_its_discovery_registration(harness, discovery):
    harness.start(DISCOVERED)
    harness.worker.hold_when = lambda: harness.disk.exists("/data/member/identity")
    harness.run(0.1)
    assert not any("new cluster" in text for _, text in harness.lines)
    harness.disk.process_exit()  # crash before the first entries are written
    harness.lines.clear()
    harness.start(DISCOVERED)
    harness.run()
    harness.line(level="info", text="ready to serve")
    harness.stop()


def test_member_resumes_discovery_after_a_restart(harness, discovery):
    discovery.put("_config/size", "2")
    for _ in range(2):
        harness.start(DISCOVERED)
        harness.run(0.1)
        harness.line(level="info", text="1 of 2 members have registered")
        harness.stop()
        harness.lines.clear()
    discovery.put("1", "other=http://10.0.0.9:2380")
    harness.start(DISCOVERED)
    harness.run(0.5)
    harness.line(
        level="info", text="initial members: default=http://localhost:2380,other="
    )
    harness.stop()


def test_member_that_lost_its_data_cannot_register_with_the_discovery_service_again(
    harness, discovery
):
    discovery.put("_config/size", "2")
    harness.start(DISCOVERED)
    harness.run(0.1)
    harness.stop()
    harness.disk.remove("/data/member/discovery")
    harness.lines.clear()
    harness.start(DISCOVERED)
    harness.run(0.1)
    harness.line(level="critical", text="(discovery: found duplicate id)")
    harness.stop()


def test_joining_member_rejects_a_discovery_url(harness, discovery):
    harness.start(attrs.evolve(DISCOVERED, initial_cluster_state="existing"))
    harness.run(0.1)
    text = "discovery: discovery URL should not be set when joining existing"
    harness.line(level="critical", text=text)
    assert discovery.requests == []
    harness.stop()


def test_joining_member_finds_its_peers_in_srv_records(harness, monkeypatch):
    records = FakeDns(
        {HTTP: [SrvTarget(0, "localhost", 2380), SrvTarget(0, "10.0.0.9", 2380)]}
    )
    monkeypatch.setattr(
        "kvd.bootstrap.start.InitialMemberDiscovery",
        partial(InitialMemberDiscovery, records=records),
    )
    harness.start(
        attrs.evolve(
            CONFIG,
            discovery_srv="example.com",
            initial_cluster=(),
            initial_cluster_state="existing",
        )
    )
    harness.run(0.1)
    harness.line(level="info", text="found member 0=http://10.0.0.9:2380")
    harness.line(
        level="info", text="fetching the member list from the existing cluster"
    )
    assert [client[:2] for client in harness.reactor.tcpClients] == [("10.0.0.9", 2380)]
    harness.stop()


NAMED = attrs.evolve(
    CONFIG,
    # every name resolves to 127.0.0.1
    initial_advertise_peer_urls=("http://me.example:2380",),
)


def test_advertised_peer_url_may_name_its_host_differently_than_initial_cluster(
    harness,
):
    harness.start(NAMED)
    harness.run(8)  # It listens for peers first.
    harness.line(level="info", text="ready to serve")
    harness.stop()


def test_advertised_peer_url_must_resolve_to_its_initial_cluster_entry(harness):
    cluster = (("default", ("http://10.0.0.7:2380",)),)
    harness.start(attrs.evolve(NAMED, initial_cluster=cluster))
    harness.run(0.1)
    text = (
        "--initial-cluster has default=http://10.0.0.7:2380 but missing from "
        "--initial-advertise-peer-urls=http://me.example:2380 "
        "(http://10.0.0.7:2380 resolves to 10.0.0.7)"
    )
    harness.line(level="critical", text=text)
    assert harness.process.output == ["prepare", 1]
    harness.stop()
    assert not harness.disk.exists("/data/member/identity")


OTHER = "other=http://10.0.0.9:2380"


def test_member_falls_back_to_proxy_when_the_cluster_is_full(harness, discovery):
    discovery.put("1", OTHER)
    reported = []
    harness.start(DISCOVERED, become_proxy=reported.append)
    harness.run(0.1)
    assert reported == [("http://10.0.0.9:2380",)]
    harness.line(level="warn", text="cluster is full; falling back to proxy")
    assert harness.process.output == ["prepare"]
    harness.stop()
    assert all(port.closed for port in harness.reactor.ports.values())
    harness.disk.lock("/data/lock").release()
    assert not harness.disk.exists("/data/member/identity")


@pytest.mark.parametrize(
    ("value", "fallback", "proxies"),
    [(OTHER, "exit", True), ("nonsense", "proxy", True), (OTHER, "proxy", False)],
)
def test_member_exits_if_the_cluster_is_full_and_it_cannot_be_a_proxy(
    harness, discovery, value, fallback, proxies
):
    discovery.put("1", value)
    reported = []
    config = attrs.evolve(DISCOVERED, discovery_fallback=fallback)
    harness.start(config, become_proxy=reported.append if proxies else None)
    harness.run(0.1)
    assert reported == []
    assert harness.process.output == ["prepare", 1]
    harness.line(level="critical", text="(discovery: cluster is full)")
    harness.stop()
