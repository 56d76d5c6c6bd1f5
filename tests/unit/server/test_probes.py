"""Tests the probes of in-memory clusters in which some members have faults."""

import pytest

from kvd.base.process.host import Embedded
from kvd.base.worker import WorkerLoad
from kvd.testing import InMemoryCluster
from kvd.testing.memory.net import MemoryNetwork

each_direction = pytest.mark.parametrize("direction", ["outbound", "inbound"])


@pytest.fixture
def firewall(monkeypatch):
    """The pairs of a direction and an address whose new peer connections are lost."""
    rules, connect = set(), MemoryNetwork.start_connection

    def connect_unless_blocked(network, connector):
        ends = {("outbound", connector.process.address), ("inbound", connector.host)}
        if connector.port != 2380 or rules.isdisjoint(ends):
            connect(network, connector)

    monkeypatch.setattr(MemoryNetwork, "start_connection", connect_unless_blocked)
    return rules


def failed_checks(cluster, member, probe="readyz"):
    response = cluster.result_of(cluster.http.get(f"{member.url}/{probe}"))
    lines = cluster.result_of(response.text()).splitlines()
    failed = [line[3:].split()[0] for line in lines if line.startswith("[-]")]
    assert response.code == (503 if failed else 200)
    return failed


def restart(cluster, member):
    member.restart()
    cluster.advance(10)


@pytest.mark.slow
@each_direction
@pytest.mark.parametrize(("size", "down"), [(2, 0), (3, 0), (3, 1), (5, 1)])
def test_only_the_one_way_member_is_not_ready(firewall, direction, size, down):
    with InMemoryCluster(size) as cluster:
        cluster.advance(1)
        broken, *others = cluster.members
        for member in others[:down]:
            member.kill()
        firewall.add((direction, "10.0.0.1"))
        restart(cluster, broken)
        assert failed_checks(cluster, broken) == ["peers"]
        assert not any(failed_checks(cluster, member) for member in others[down:])
        firewall.clear()
        cluster.advance(10)
        assert not failed_checks(cluster, broken)


@pytest.mark.slow
@each_direction
def test_member_becomes_ready_beside_a_one_way_or_stopped_member(firewall, direction):
    with InMemoryCluster(3) as cluster:
        broken, healthy, _ = cluster.members
        firewall.add((direction, "10.0.0.1"))
        for fault in (broken.restart, broken.kill):
            fault()
            restart(cluster, healthy)
            assert not failed_checks(cluster, healthy)


@pytest.mark.slow
def test_supervisor_is_notified_only_once_peers_connect(firewall, monkeypatch):
    with InMemoryCluster(3) as cluster:
        cluster.advance(1)
        notices = []
        monkeypatch.setattr(Embedded, "serving", lambda _: notices.append("ready"))
        monkeypatch.setattr(Embedded, "waiting", lambda _, what: notices.append(what))
        firewall.add(("inbound", "10.0.0.1"))
        restart(cluster, cluster.members[0])
        assert "ready" not in notices
        firewall.clear()
        cluster.advance(10)
        assert notices[-2:] == ["peer connections in both directions", "ready"]


def enable_ui(cluster):
    for member in cluster.members:
        member._host.options["ui"] = "view"
        member.restart()
        member.wait_until_serving()
    cluster.advance(1)


def ui_headline(cluster, member):
    response = cluster.result_of(cluster.http.get(f"{member.url}/ui/api/status"))
    return cluster.result_of(response.json())["health"]["title"]


@pytest.mark.slow
@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("is_idle", [False, True])
@pytest.mark.parametrize(("size", "stuck"), [(3, 1), (3, 2), (3, 3), (1, 1)])
def test_stuck_disk_fails_readyz_only_if_the_others_commit_without_it(
    monkeypatch, size, stuck, is_idle
):
    has_quorum = stuck <= size // 2
    with InMemoryCluster(size) as cluster:
        enable_ui(cluster)
        first, *others = cluster.members
        for member in cluster.members[:stuck]:
            member.slow_disk(600)
        monkeypatch.setattr(WorkerLoad, "current_job_seconds", 60)
        if not is_idle:
            write = cluster.result_of(cluster.http.put(f"{first.url}/v2/keys/a"))
            cluster.result_of(write.text())
            assert (write.code == 201) == has_quorum
        cluster.advance(3)
        assert not failed_checks(cluster, first)
        cluster.advance(10)
        assert failed_checks(cluster, first) == (["disk"] if has_quorum else [])
        assert not any(failed_checks(cluster, member) for member in others)
        assert not failed_checks(cluster, first, "livez")
        headline = ui_headline(cluster, cluster.members[-1])
        assert "cannot save" in headline
        assert headline.startswith("Writes are failing") != has_quorum


@pytest.mark.slow
def test_leaders_web_ui_reports_followers_that_cannot_reach_each_other(firewall):
    with InMemoryCluster(3) as cluster:
        enable_ui(cluster)
        leader = cluster.wait_for_leader()
        for number, member in enumerate(cluster.members, 1):
            if member is not leader:
                firewall.add(("outbound", f"10.0.0.{number}"))
                restart(cluster, member)
        assert f"the quorum depends on {leader.name}" in ui_headline(cluster, leader)
        firewall.clear()
        cluster.advance(11)
        assert ui_headline(cluster, leader) == "All 3 members are healthy."
