"""Files of a running member are deleted, truncated, renamed or corrupted."""

from itertools import product

import pytest
from twisted.logger import capturedLogs, formatEvent

from tests.support.sizes import sized
from tests.unit.server.cluster_helpers import MEMBER, SNAP, WAL, Cluster


@pytest.fixture
def cluster():
    with Cluster() as started:
        yield started


@pytest.fixture
def errors():
    """A function that returns the warnings and errors that have been logged."""
    with capturedLogs() as events:
        yield lambda: "\n".join(
            formatEvent(event)
            for event in events
            if event["log_level"].name not in {"debug", "info"}
        )


# The directory and suffix of each kind of file, and which of those files to damage.
FILES = {
    "lock": ("/data", "lock", slice(None)),
    "identity": (MEMBER, "identity", slice(None)),
    "directory ID": (MEMBER, "folder", slice(None)),
    "old snapshots": (SNAP, ".snap", slice(-1)),
    "newest snapshot": (SNAP, ".snap", slice(-1, None)),
    "all snapshots": (SNAP, ".snap", slice(None)),
    "obsolete segment": (WAL, ".wal", slice(1, 2)),
    "needed segment": (WAL, ".wal", slice(-2, -1)),
    "current segment": (WAL, ".wal", slice(-1, None)),
    "sync marker": (WAL, ".seal.tmp", slice(None)),
}
ACTIONS = {
    "delete": lambda disk, path: disk.remove(path),
    "truncate": lambda disk, path: disk.truncate(path, disk.size(path) // 2),
    "rename": lambda disk, path: disk.rename(path, f"{path}.old"),
}
REPLACED = {"newest snapshot", "all snapshots", "needed segment", "current segment"}


def damage(cluster, member, kind, action):
    """Damage one kind of file, and return the path of the last such file."""
    directory, suffix, which = FILES[kind]
    disk = cluster.hosts[member].disk
    paths = cluster.files(member, directory, suffix)[which]
    for path in paths:
        ACTIONS[action](disk, path)
    disk.sync_directory(directory)
    return paths[-1]


def expected_error(kind, action, path):
    """Return a part of the error of a member that cannot repair the damage, or ""."""
    if action == "rename" and path.startswith(WAL):
        return f"{path}.old: unexpected file in the WAL directory"
    if kind in {"identity", "directory ID"} and action == "truncate":
        return path
    errors = {"identity": "identity file is missing", "directory ID": "member/folder"}
    return errors.get(kind, "")


@pytest.mark.slow
@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("kind", FILES)
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_member_outlives_the_loss_of_any_file(cluster, errors, role, kind, action):
    member = cluster.leader if role == "leader" else cluster.follower()
    path = damage(cluster, member, kind, action)
    cluster.advance(2)
    assert (f"{path}: the file is missing" in errors()) == (kind in REPLACED)
    cluster.write(35)  # All files are due to be purged meanwhile.
    cluster.assert_has_every_write(member)
    error, expected = cluster.restart(member), expected_error(kind, action, path)
    assert expected in error if expected else not error
    for running in cluster.members:
        if running.is_running:
            cluster.assert_has_every_write(running)


@pytest.mark.parametrize("kind", sorted(REPLACED))
def test_idle_cluster_survives_the_same_loss_on_all_members(cluster, kind):
    for member in cluster.members:
        damage(cluster, member, kind, "delete")
    cluster.advance(2)
    for member in cluster.members:
        member.power_cut()
    for member in cluster.members:
        member.start()
    for member in cluster.members:
        member.wait_until_serving()
        cluster.assert_has_every_write(member)


@pytest.mark.parametrize(
    ("action", "kind"),
    [*product(["delete", "truncate"], sorted(REPLACED | {"obsolete segment"}))][
        :: sized(1, small=2)
    ],
)
def test_member_that_dies_before_its_repair_starts_only_with_all_data(
    cluster, kind, action
):
    member = cluster.follower()
    cluster.advance(1)  # for the sync marker
    damage(cluster, member, kind, action)
    error = cluster.restart(member)
    has_all_data = kind in {"newest snapshot", "obsolete segment"}
    assert not error if has_all_data else error.startswith(f"{WAL}/")
    cluster.assert_has_every_write(member if has_all_data else cluster.leader)


@pytest.mark.slow
def test_snapshots_that_etcdctl_backup_renamed_are_purged(cluster):
    member = cluster.follower()
    for path in cluster.files(member, SNAP):
        cluster.hosts[member].disk.rename(path, f"{path}.broken")
    cluster.advance(2)
    cluster.write(35)
    assert cluster.files(member, SNAP) == cluster.files(member, SNAP, ".snap")


@pytest.mark.slow
def test_leader_replaces_a_corrupt_snapshot_that_a_follower_needs(cluster, errors):
    leader, follower = cluster.leader, cluster.follower()
    follower.kill()
    cluster.write(35)
    disk, path = cluster.hosts[leader].disk, cluster.files(leader, SNAP)[-1]
    data = bytearray(disk.read(path, 0, disk.size(path)))
    data[len(data) // 2] ^= 1
    disk.truncate(path, 0)
    disk.append_to(path).append(bytes(data))
    assert not cluster.restart(follower)
    cluster.assert_has_every_write(follower)
    assert f"{path}: checksum mismatch" in errors()
    assert leader.is_leader


@pytest.mark.parametrize("is_received", [False, True])
def test_snapshot_is_written_again_if_its_temporary_file_is_deleted(
    cluster, errors, is_received
):
    member = cluster.follower()
    disk = cluster.hosts[member].disk
    create = disk.create

    def create_and_delete_once(path):
        file = create(path)
        if path.startswith(SNAP):
            disk.remove(path)
            disk.create = create
        return file

    before = cluster.files(member, SNAP)[-1]
    if is_received:
        member.kill()
    disk.create = create_and_delete_once
    cluster.write(35 if is_received else 11)
    member.start()
    cluster.advance(5)
    assert ".tmp: the file is missing or truncated" in errors()
    assert cluster.files(member, SNAP)[-1] > before
    cluster.assert_has_every_write(member)
