"""Whole members go back to older copies of their disks, and meet those that did not."""

import copy

import pytest
from twisted.logger import capturedLogs, formatEvent

from kvd.errors import Unavailable
from kvd.replica.history import REMEMBERED_SECONDS
from kvd.testing import InMemoryCluster
from tests.unit.bootstrap.growing_cluster import GrowingCluster

FREQUENT_SNAPSHOTS = {"snapshot_count": 5, "snapshot_catchup_entries": 1}


def hosts_of(cluster):
    return [member._host for member in cluster.members]


def write(cluster, host, value, count=1):
    client = cluster.client(cluster.members[hosts_of(cluster).index(host)])
    for _ in range(count):
        cluster.result_of(client.set("/owner", value))


def owner(host):
    return host.parts.v2.get("/owner", recursive=False, sorted=False).node.value


def go_back(cluster, restored, *, elections=0):
    """Write on all members, and leave the hosts with the disks that they had before."""
    write(cluster, restored[0], "night")
    cluster.advance(1)
    copies = [copy.deepcopy(host.disk) for host in restored]
    for _ in range(elections):
        cluster.wait_for_leader().restart()
    write(cluster, restored[0], "day", count=20)
    cluster.advance(1)
    for host, disk in zip(restored, copies, strict=True):
        host.kill()
        host.disk = disk
        disk.power_cut()


def start(cluster, hosts, seconds=5):
    for host in hosts:
        host.start()
    cluster.advance(seconds)


def assert_apart(cluster, restored, survivors):
    write(cluster, restored[0], "later")
    for host in survivors:
        assert owner(host) == "day"
        read = host.parts.node.read_index()
        with pytest.raises(Unavailable):
            cluster.result_of(read)
    for ones, others in ((restored, survivors), (survivors, restored)):
        for host in ones:
            samples = host.parts.metrics_page.values({"kvd_history_differs"})
            names = {dict(labels)["name"] for _, labels in samples}
            assert names == {other.name for other in others}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "elections", "writes", "options"),
    [
        pytest.param(3, 1, 40, {}, id="same term"),
        pytest.param(3, 3, 2, {}, id="higher term"),
        pytest.param(3, 0, 2, {}, id="lower term"),
        pytest.param(3, 0, 60, FREQUENT_SNAPSHOTS, id="snapshots"),
        pytest.param(5, 1, 40, {}, id="three of five"),
    ],
)
def test_survivors_keep_their_data_and_the_majority_keeps_serving(
    size, elections, writes, options
):
    with InMemoryCluster(size) as cluster, capturedLogs() as events:
        hosts = hosts_of(cluster)
        for member in cluster.members if options else ():
            member._host.options = options
            member.restart()
        restored, survivors = hosts[: size // 2 + 1], hosts[size // 2 + 1 :]
        go_back(cluster, restored, elections=elections)
        for host in survivors:
            host.kill()
        start(cluster, restored)
        write(cluster, restored[0], "restored", count=writes)
        del events[:]
        start(cluster, survivors, seconds=25)
        assert_apart(cluster, restored, survivors)
    log = "\n".join(map(formatEvent, events))
    assert "the history differs between" in log
    assert "no quorum" not in log  # That message advises force-new-cluster.


def test_survivor_that_follows_the_first_leader_after_the_restore_serves_no_read():
    """It is connected before the histories differ, and the leader's log is shorter."""
    with InMemoryCluster(3) as cluster:
        *restored, survivor = hosts_of(cluster)
        go_back(cluster, restored)
        survivor.kill()
        survivor.options = {"election_timeout": 50_000}  # It must not win.
        start(cluster, [survivor, *restored], seconds=0.5)
        reads = []
        for _ in range(300):
            survivor.parts.node.read_index().addCallbacks(reads.append, lambda _: None)
            cluster.advance(0.01)
        assert reads == []
        assert any(host.parts.node.is_leader for host in restored)
        assert owner(survivor) == "day"


@pytest.mark.parametrize("is_read_replica", [False, True])
def test_learner_stays_apart_from_a_sole_voter_that_went_back(is_read_replica):
    with GrowingCluster() as cluster:
        voter, learner, _ = cluster.hosts
        cluster.add_learner(learner, read_replica=is_read_replica)
        go_back(cluster, [voter])
        start(cluster, [voter])
        write(cluster, voter, "restored", count=40)
        assert_apart(cluster, [voter], [learner])


def test_former_leader_that_went_back_alone_catches_up_without_a_verdict():
    with InMemoryCluster(3) as cluster:
        hosts = hosts_of(cluster)
        leader = cluster.wait_for_leader()._host
        go_back(cluster, [leader])
        cluster.advance(5)
        start(cluster, [leader])
        assert owner(leader) == "day"
        assert not any(host.parts.transport.differing_members() for host in hosts)


def test_stopped_survivor_is_no_longer_reported():
    with InMemoryCluster(3) as cluster:
        *restored, survivor = hosts_of(cluster)
        go_back(cluster, restored)
        survivor.kill()
        start(cluster, restored)
        start(cluster, [survivor])
        assert restored[0].parts.transport.differing_members()
        survivor.kill()
        cluster.advance(REMEMBERED_SECONDS)
        assert not restored[0].parts.transport.differing_members()
