"""Members that restore a backup form one cluster, or wait and say why."""

from contextlib import suppress
from itertools import product

import pytest
from twisted.logger import capturedLogs, formatEvent

from kvd.errors import ConfigError, DataLost, ExpectedByPeer
from tests.unit.bootstrap.disaster_recovery.restored_cluster import RestoredCluster
from tests.unit.bootstrap.growing_cluster import listed


@pytest.fixture
def cluster():
    with RestoredCluster() as cluster:
        yield cluster


@pytest.fixture
def log():
    with capturedLogs() as events:
        yield lambda: "\n".join(map(formatEvent, events))


def test_restored_members_serve_once_the_last_one_has_started(cluster, log):
    cluster.restore(*cluster.hosts)
    assert cluster.run(*cluster.others) == []
    assert "m1 at http://10.0.0.1:2380" in log()
    assert "If a host is gone" in log()
    assert cluster.run(cluster.first, seconds=5) == cluster.hosts
    cluster.assert_one_restored_cluster()


def test_restored_member_has_its_bump_as_the_only_uncommitted_entry(cluster):
    """A leader could replicate an earlier entry alone, which would erase a bump."""
    cluster.restore(*cluster.hosts)
    cluster.run(*cluster.hosts, seconds=0.9)
    for host in cluster.hosts:
        status = host.parts.raft.status()
        assert status.last_index == status.commit + 1


@pytest.mark.slow
@pytest.mark.parametrize("has_data", [True, False])
def test_no_member_serves_if_one_has_other_data_or_none(cluster, log, has_data):
    cluster.restore(*cluster.others)
    if has_data:
        cluster.restore(cluster.first, backup=cluster.other_backup)
    assert cluster.run(*cluster.hosts) == []
    assert "cluster ID mismatch" in log()
    assert "has restored different data, is empty" in log()
    cluster.restore(cluster.first)
    assert cluster.run(cluster.first, seconds=5) == cluster.hosts


def test_empty_member_without_initial_cluster_stops_beside_restored_peers(cluster):
    cluster.restore(*cluster.others)
    cluster.first.options = {"initial_cluster": listed(cluster.first)}
    with pytest.raises(ExpectedByPeer, match="restore the same backup here"):
        cluster.run(*cluster.hosts)


@pytest.mark.slow
@pytest.mark.parametrize("is_same_backup", [False, True])
def test_restored_members_wait_for_the_last_old_member(cluster, log, is_same_backup):
    if is_same_backup:
        cluster.restore(*cluster.hosts)
    assert cluster.run(*cluster.hosts, seconds=5) == cluster.hosts
    old_index = cluster.first.parts.v2.index
    cluster.restore(*cluster.others)
    assert cluster.run(*cluster.others) == [cluster.first]
    assert ("has already started without this data" in log()) == is_same_backup
    assert "but this member has no data" not in log()
    cluster.restore(cluster.first)
    assert cluster.run(cluster.first, seconds=6) == cluster.hosts
    assert cluster.first.parts.v2.index > old_index + 1000
    cluster.assert_one_restored_cluster()


@pytest.mark.slow
def test_force_new_cluster_starts_a_restored_member_whose_peer_is_gone(cluster):
    first, second, _ = cluster.hosts
    cluster.restore(first, second)
    cluster.run(first, second, seconds=2)
    cluster.force_first()
    assert cluster.run(seconds=3) == [first]
    second.kill()
    cluster.grow()
    cluster.assert_one_restored_cluster()


def test_member_that_is_restored_with_peers_needs_a_peer_port(cluster):
    cluster.restore(cluster.first)
    with pytest.raises(ConfigError, match="listen-peer-urls: must be set"):
        cluster.start(cluster.first, listen_peer_urls=())


@pytest.mark.parametrize(
    "options",
    [{}, {"initial_cluster": (), "discovery_srv": "example.com"}],
    ids=["listed peers", "discovery"],
)
def test_member_with_peers_does_not_start_on_a_restore_without_flags(cluster, options):
    cluster.restore(cluster.first, is_alone=True, has_flag=False)
    for _ in range(2):
        with pytest.raises(ConfigError, match="with --only-member"):
            cluster.start(cluster.first, **options)


@pytest.mark.parametrize("is_forced", [False, True])
def test_restore_without_flags_starts_without_peers_or_with_force(cluster, is_forced):
    first = cluster.first
    cluster.restore(first, is_alone=True, has_flag=False)
    peers = listed(*cluster.hosts) if is_forced else listed(first)
    cluster.start(first, initial_cluster=peers, force_new_cluster=is_forced)
    assert cluster.result_of(cluster.at(first).get("/old")).node.value == "value"


def test_members_that_were_each_restored_alone_wait_for_each_other(cluster, log):
    cluster.restore(*cluster.hosts, is_alone=True)
    assert cluster.run(*cluster.hosts, seconds=5) == []
    assert "members of another cluster (m2 and m3)" in log()


@pytest.mark.slow
def test_member_restored_alone_waits_beside_one_that_already_serves(cluster):
    cluster.restore(*cluster.hosts, is_alone=True)
    assert cluster.run(cluster.first, seconds=5) == [cluster.first]
    assert cluster.run(cluster.others[0], seconds=5) == [cluster.first]
    cluster.others[0].kill()
    cluster.grow()
    cluster.assert_one_restored_cluster()


def test_member_restored_alone_ignores_empty_peers(cluster):
    cluster.run(*cluster.others, seconds=5)
    cluster.restore(cluster.first, is_alone=True)
    assert cluster.first in cluster.run(cluster.first, seconds=5)


@pytest.mark.parametrize(
    ("peers", "is_forced"),
    [*product(["old", "restored together"], [False, True])],
)
def test_member_restored_alone_waits_for_peers_with_data(cluster, peers, is_forced):
    first = cluster.first
    if peers == "old":
        cluster.run(*cluster.hosts, seconds=5)
    else:
        cluster.restore(*cluster.others)
    cluster.restore(first, is_alone=True)
    cluster.run(*cluster.others, seconds=1)
    assert first not in cluster.run(first, seconds=5)
    if is_forced:
        cluster.force_first()
    else:
        for host in cluster.others:
            host.kill()
        first.kill()
    assert first in cluster.run(first, seconds=5)


@pytest.mark.parametrize("silence", ["restart", "partition"])
def test_silence_does_not_release_a_member_that_has_seen_another_cluster(
    cluster, silence
):
    serving, waiting, _ = cluster.hosts
    cluster.restore(serving, waiting, is_alone=True)
    assert cluster.run(serving, seconds=5) == [serving]
    assert cluster.run(waiting, seconds=2) == [serving]
    if silence == "restart":
        serving.kill()
    else:
        cluster.members[0].isolate()
    assert waiting not in cluster.run(seconds=30)
    cluster.heal()
    assert cluster.run(serving, seconds=5) == [serving]


@pytest.mark.slow
def test_old_members_cannot_hold_back_a_restored_member_that_has_run(cluster):
    cluster.run(*cluster.hosts, seconds=5)
    for host in cluster.others:
        host.kill()
    cluster.restore(cluster.first, is_alone=True)
    assert cluster.run(cluster.first, seconds=5) == [cluster.first]
    cluster.first.kill()
    cluster.run(*cluster.others, seconds=5)
    assert cluster.first in cluster.run(cluster.first, seconds=5)


def test_member_restored_alone_ignores_an_old_read_replica(cluster):
    cluster.restore(cluster.first, is_alone=True)
    cluster.run(cluster.first, seconds=5)
    cluster.add_learner(cluster.others[0], read_replica=True)
    cluster.restore(cluster.first, is_alone=True)
    assert cluster.first in cluster.run(cluster.first, seconds=5)


def test_member_restored_alone_knows_a_read_replica_by_its_peer_url(cluster):
    first, replica, _ = cluster.hosts
    cluster.restore(first, is_alone=True)
    cluster.run(first, seconds=5)
    cluster.add_learner(replica, read_replica=True)
    cluster.restore(first, is_alone=True)
    ((_, urls),) = listed(replica)
    first.options = {"initial_cluster": (*listed(first), ("renamed", urls))}
    assert first in cluster.run(first, seconds=5)


def test_member_restored_alone_does_not_wait_for_itself_under_another_name(cluster):
    first = cluster.first
    cluster.restore(first, is_alone=True)
    ((_, urls),) = listed(first)
    first.options = {"initial_cluster": (("former-name", urls),)}
    assert cluster.run(first, seconds=5) == [first]


def test_member_restored_alone_waits_for_a_voter_that_has_a_read_replica(cluster):
    voter, replica, restored = cluster.hosts
    cluster.restore(voter, is_alone=True)
    cluster.run(voter, seconds=5)
    cluster.add_learner(replica, read_replica=True)
    cluster.restore(restored, is_alone=True)
    assert cluster.run(restored, seconds=5) == [voter, replica]


def test_no_member_joins_from_restored_members_that_are_waiting(cluster):
    cluster.restore(*cluster.others)
    cluster.run(*cluster.others, seconds=1)
    with pytest.raises(ConfigError, match="empty member list"):
        cluster.join(cluster.first, cluster.hosts)


def test_autopilot_reports_that_a_restored_peer_is_waiting(cluster, log):
    cluster.restore(cluster.first)
    for host in cluster.hosts:
        host.disk.create("/secret").append(b"0123456789abcdef" * 4)
        host.options = {"autopilot": True, "autopilot_secret_file": "/secret"}
    assert cluster.run(*cluster.hosts, seconds=3) == []
    assert "the peer was restored from a backup" in log()
    assert "does not run autopilot" not in log()


@pytest.mark.slow
def test_directory_of_an_earlier_restore_cannot_stop_the_new_members(cluster):
    """Both restores have the same member and cluster IDs."""
    cluster.restore(*cluster.hosts)
    cluster.run(*cluster.hosts, seconds=5)
    earlier = cluster.first.disk
    cluster.restore(*cluster.hosts)
    cluster.run(*cluster.hosts, seconds=5)
    cluster.first.kill()
    cluster.first.disk = earlier
    with suppress(DataLost):
        cluster.run(cluster.first)
    assert cluster.run() == cluster.others
