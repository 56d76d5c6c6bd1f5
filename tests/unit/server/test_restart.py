"""Whole members restart on corrupt snapshots, and on disks that lower their quota."""

import pytest

from kvd.errors import CorruptionError
from kvd.testing import InMemoryCluster

SNAP = "/data/member/snap"
MIB = 1 << 20


def flip_a_bit(disk, path):
    disk._find_inode(path).data[disk.size(path) // 2] ^= 1


DAMAGE = {
    "empty": lambda disk, path: disk.truncate(path, 0),
    "truncated": lambda disk, path: disk.truncate(path, disk.size(path) - 1),
    "flipped bit": flip_a_bit,
}


@pytest.fixture
def cluster():
    """A stopped member with several snapshots, whose WAL no longer starts at 1."""
    with InMemoryCluster(1) as cluster:
        member = cluster.wait_for_leader()
        member._host.options = {"snapshot_count": 10, "segment_bytes": 1024}
        member.restart()
        client = cluster.v3_client()
        for number in range(60):
            cluster.result_of(client.put(f"k{number}", "v" * 500))
            cluster.advance(0.1)
        member.stop()
        yield cluster


@pytest.mark.parametrize("damage", DAMAGE)
def test_member_serves_all_data_without_its_corrupt_newest_snapshot(cluster, damage):
    (member,) = cluster.members
    disk = member._host.disk
    newest = disk.list(SNAP)[-1]
    DAMAGE[damage](disk, f"{SNAP}/{newest}")
    member.start()
    member.wait_until_serving()
    client = cluster.v3_client()
    for number in range(60):
        assert cluster.result_of(client.get(f"k{number}")).value == b"v" * 500
    assert f"{newest}.damaged" in disk.list(SNAP)


@pytest.mark.parametrize("damage", DAMAGE)
def test_member_serves_nothing_if_all_its_snapshots_are_corrupt(cluster, damage):
    """A full disk once left etcd with only empty snapshots (etcd issue 5518)."""
    (member,) = cluster.members
    disk = member._host.disk
    for name in disk.list(SNAP):
        DAMAGE[damage](disk, f"{SNAP}/{name}")
    member.start()
    with pytest.raises(CorruptionError):
        member.wait_until_serving()
    assert member._host.parts is None


@pytest.mark.slow
def test_rolling_restart_onto_a_quota_below_the_live_data_fails_no_write():
    """An upgrade from 26.12.0, which ignored the disk, lowers the quota in this way."""
    with InMemoryCluster(3) as cluster:
        cluster.wait_for_leader()
        client = cluster.v3_client()

        def overwrite(keys):
            for number in range(keys):
                cluster.result_of(client.put(f"k{number}", bytes(MIB)))

        overwrite(10)
        for member in cluster.members:
            member._host.disk.free_bytes = lambda _: 100 * MIB
            member._host.options = {"disk_reserve_bytes": 50 * MIB}
            member.restart()
            cluster.advance(3)
            overwrite(4)
        for member in cluster.members:
            parts = member._host.parts
            assert parts.node.disk_space.usage.quota_bytes < parts.v3.live_size
            assert not parts.v3.alarms
