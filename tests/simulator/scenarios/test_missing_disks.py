"""A member whose disk is not mounted may join a cluster, but starts none."""

from types import SimpleNamespace

import pytest
from twisted.logger import capturedLogs, formatEvent

from kvd.errors import ConfigError
from kvd.features.autopilot.archives import StartupArchives
from kvd.testing.memory.host import MemoryService
from tests.simulator.autopilot.cluster import AutopilotCluster
from tests.unit.bootstrap.growing_cluster import GrowingCluster, wipe

PROBLEM = "/data is not mounted"


@pytest.fixture
def unmounted(monkeypatch):
    """Return the set of hosts whose next start finds its disk missing."""
    hosts = set()

    def create_mount_check(service):
        problem = PROBLEM if service._host in hosts else ""
        return SimpleNamespace(
            why_not_new=lambda: problem,
            has_no_files=lambda: False,  # Leave the decision to the opened storage.
            remember=lambda: None,
        )

    monkeypatch.setattr(MemoryService, "_create_mount_check", create_mount_check)
    return hosts


def test_founder_without_its_disk_joins_but_does_not_bootstrap(unmounted):
    cluster = GrowingCluster()
    unmounted.update(cluster.hosts)
    cluster.grow()
    assert all(host.is_serving for host in cluster.hosts)
    wipe(cluster.first)
    with pytest.raises(ConfigError, match=PROBLEM):
        cluster.start(cluster.first)


@pytest.mark.parametrize("options", [{}, {"restore_from": "file:///archive"}])
def test_autopilot_starts_no_cluster_while_any_disk_is_missing(
    unmounted, options, monkeypatch
):
    monkeypatch.setattr(StartupArchives, "stage", lambda _: pytest.fail("a restore"))
    cluster = AutopilotCluster(size=3)
    machines = cluster.machines[:3]
    unmounted.add(machines[0])
    with capturedLogs() as events:
        for machine in machines:
            machine.options = options
            machine.start()
        cluster.run(5)
    assert not any(machine.is_serving for machine in machines)
    assert sum(f"m1 may have data: {PROBLEM}" in formatEvent(it) for it in events) == 3


def test_autopilot_bootstraps_once_the_disk_is_there_and_admits_one_without(unmounted):
    cluster = AutopilotCluster(size=3)
    first = cluster.machines[0]
    unmounted.add(first)
    cluster.start(3)
    cluster.run(3)
    unmounted.clear()
    first.kill()
    assert cluster.settle()
    unmounted.add(first)
    first.attach(first.new_volume())
    assert cluster.settle()
    assert first.is_serving
