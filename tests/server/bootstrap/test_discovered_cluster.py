"""A member service that bootstraps its cluster through discovery."""

from __future__ import annotations

from functools import partial

import attrs
import pytest
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher

from kvd.server.bootstrap.discover import InitialMemberDiscovery
from kvd.server.discovery.srv import SrvTarget
from tests.server.discovery.service import URL, FakeDiscoveryService
from tests.server.discovery.test_srv import HTTP, FakeDns
from tests.server.test_service import CONFIG, MemberHarness

DISCOVERED = attrs.evolve(CONFIG, discovery=URL, initial_cluster=())


@pytest.fixture
def house():
    instance = MemberHarness()

    def observe(event):
        if str(event.get("log_namespace", "")).startswith("kvd."):
            text = event["log_format"].format(**event)
            instance.lines.append((event["log_level"].name, text))

    globalLogPublisher.addObserver(observe)
    yield instance
    globalLogPublisher.removeObserver(observe)


@pytest.fixture
def discovery(monkeypatch):
    """A fake discovery service for the member under test."""
    service = FakeDiscoveryService(Clock(), "1")
    monkeypatch.setattr(
        "kvd.server.bootstrap.start.InitialMemberDiscovery",
        partial(InitialMemberDiscovery, fetch=service),
    )
    return service


def test_member_bootstraps_its_cluster_through_discovery(house, discovery):
    house.start(DISCOVERED)
    house.run()
    house.line(level="info", text="initial members: default=http://localhost:2380")
    house.line(
        level="info", text="bootstrapping a new cluster; initial members: default"
    )
    house.line(level="info", text="ready to serve")
    house.stop()
    # A member that has data does not contact the discovery service.
    discovery.asked.clear()
    house.lines.clear()
    house.start(DISCOVERED)
    house.run()
    house.line(level="warn", text=f"discovery: ignoring {URL}")
    house.line(level="info", text="ready to serve")
    assert discovery.asked == []
    house.stop()


def test_failed_discovery_is_logged_and_creates_no_identity(house, discovery):
    discovery.put("1", "other=http://10.0.0.9:2380")
    house.start(attrs.evolve(DISCOVERED, discovery_fallback="exit"))
    house.run(0.1)
    assert house.process.said == ["prepare", 1]
    assert [text for level, text in house.lines if level == "critical"] == [
        "cannot start: failed to join discovery cluster (discovery: cluster is full)",
        (
            f"cannot start: discovery token {URL} was used, but failed to bootstrap the "
            "cluster."
        ),
        (
            "cannot start: please generate a new discovery token and try to bootstrap "
            "again."
        ),
    ]
    house.stop()
    assert not house.disk.exists("/data/member/identity")


def test_duplicate_discovered_urls_are_rejected(house, discovery):
    discovery.put("_config/size", "2")
    discovery.put("1", "other=http://localhost:2380")
    house.start(DISCOVERED)
    house.run(0.1)
    house.line(level="critical", text="has duplicate url")
    assert house.process.said == ["prepare", 1]
    house.stop()


def test_stop_cancels_discovery_and_creates_no_identity(house, discovery):
    discovery.put("_config/size", "2")
    house.start(DISCOVERED)
    house.run(0.1)
    house.line(level="info", text="1 of 2 members have registered; waiting for 1 more")
    ports = [house.reactor.ports[where, 2380] for where in ("127.0.0.1", "::1")]
    assert all(port.reading for port in ports)  # peers that connect are rejected
    house.stop()
    assert house.process.said == ["prepare"]
    assert not any(level == "critical" for level, _ in house.lines)
    assert not house.disk.exists("/data/member/identity")


def test_interrupted_bootstrap_reuses_its_registration(house, discovery):
    house.start(DISCOVERED)
    house.worker.hold_when = lambda: house.disk.exists("/data/member/identity")
    house.run(0.1)
    assert not any("new cluster" in text for _, text in house.lines)
    house.disk.process_exit()  # crash before the first entries are written
    house.lines.clear()
    house.start(DISCOVERED)
    house.run()
    house.line(level="info", text="ready to serve")
    house.stop()


def test_member_resumes_discovery_after_a_restart(house, discovery):
    discovery.put("_config/size", "2")
    for _ in range(2):
        house.start(DISCOVERED)
        house.run(0.1)
        house.line(level="info", text="1 of 2 members have registered")
        house.stop()
        house.lines.clear()
    discovery.put("1", "other=http://10.0.0.9:2380")
    house.start(DISCOVERED)
    house.run(0.5)
    house.line(
        level="info", text="initial members: default=http://localhost:2380,other="
    )
    house.stop()


def test_member_that_lost_its_data_cannot_register_again(house, discovery):
    discovery.put("_config/size", "2")
    house.start(DISCOVERED)
    house.run(0.1)
    house.stop()
    house.disk.remove("/data/member/discovery")
    house.lines.clear()
    house.start(DISCOVERED)
    house.run(0.1)
    house.line(level="critical", text="(discovery: found duplicate id)")
    house.stop()


def test_joining_member_rejects_a_discovery_url(house, discovery):
    house.start(attrs.evolve(DISCOVERED, initial_cluster_state="existing"))
    house.run(0.1)
    text = "discovery: discovery URL should not be set when joining existing"
    house.line(level="critical", text=text)
    assert discovery.asked == []
    house.stop()


def test_joining_member_finds_its_peers_in_srv_records(house, monkeypatch):
    records = FakeDns(
        {HTTP: [SrvTarget(0, "localhost", 2380), SrvTarget(0, "10.0.0.9", 2380)]}
    )
    monkeypatch.setattr(
        "kvd.server.bootstrap.start.InitialMemberDiscovery",
        partial(InitialMemberDiscovery, records=records),
    )
    house.start(
        attrs.evolve(
            CONFIG,
            discovery_srv="example.com",
            initial_cluster=(),
            initial_cluster_state="existing",
        )
    )
    house.run(0.1)
    house.line(level="info", text="found member 0=http://10.0.0.9:2380")
    house.line(level="info", text="fetching the member list from the existing cluster")
    assert [client[:2] for client in house.reactor.tcpClients] == [("10.0.0.9", 2380)]
    house.stop()


NAMED = attrs.evolve(
    CONFIG,
    # every name resolves to 127.0.0.1
    initial_advertise_peer_urls=("http://me.example:2380",),
)


def test_advertised_peer_url_may_use_another_host_name(house):
    house.start(NAMED)
    house.run()
    house.line(level="info", text="ready to serve")
    house.stop()


def test_advertised_peer_url_must_resolve_to_its_initial_cluster_entry(house):
    cluster = (("default", ("http://10.0.0.7:2380",)),)
    house.start(attrs.evolve(NAMED, initial_cluster=cluster))
    house.run(0.1)
    text = (
        "--initial-cluster has default=http://10.0.0.7:2380 but missing from "
        "--initial-advertise-peer-urls=http://me.example:2380 "
        "(http://10.0.0.7:2380 resolves to 10.0.0.7)"
    )
    house.line(level="critical", text=text)
    assert house.process.said == ["prepare", 1]
    house.stop()
    assert not house.disk.exists("/data/member/identity")


OTHER = "other=http://10.0.0.9:2380"


def test_member_falls_back_to_proxy_when_the_cluster_is_full(house, discovery):
    discovery.put("1", OTHER)
    reported = []
    house.start(DISCOVERED, become_proxy=reported.append)
    house.run(0.1)
    assert reported == [("http://10.0.0.9:2380",)]
    house.line(level="warn", text="cluster is full; falling back to proxy")
    assert house.process.said == ["prepare"]
    house.stop()
    assert all(port.closed for port in house.reactor.ports.values())
    house.disk.lock("/data/lock").release()
    assert not house.disk.exists("/data/member/identity")


@pytest.mark.parametrize(
    ("value", "fallback", "proxies"),
    [(OTHER, "exit", True), ("nonsense", "proxy", True), (OTHER, "proxy", False)],
)
def test_member_exits_if_the_cluster_is_full_and_it_cannot_be_a_proxy(
    house, discovery, value, fallback, proxies
):
    discovery.put("1", value)
    reported = []
    config = attrs.evolve(DISCOVERED, discovery_fallback=fallback)
    house.start(config, become_proxy=reported.append if proxies else None)
    house.run(0.1)
    assert reported == []
    assert house.process.said == ["prepare", 1]
    house.line(level="critical", text="(discovery: cluster is full)")
    house.stop()
