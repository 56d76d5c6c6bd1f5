"""The process of a running member runs out of file descriptors."""

import errno
import os
import re
from contextlib import contextmanager, nullcontext
from functools import partial

import pytest

from kvd.base.process import allocator
from kvd.errors import StorageError
from kvd.features.ui.static_files import load_static_files
from tests.unit.server.cluster_helpers import SNAP, WAL, Cluster

# The methods of RealDisk that open a file or a directory.
RUNNING = ("create", "append_to", "read", "sync_directory", "probe", "truncate")
STARTING = ("list", "lock", "make_directory", "drop_cache")
ALL = (*RUNNING, *STARTING, "open_for_reading")
DAMAGE = re.compile(r"missing|corrupt|is lost|damaged|quarantine")


class Shortage:
    """Makes some methods of a disk fail inside a ``with`` block."""

    def __init__(self, disk, calls):
        self.disk, self.calls, self.failed = disk, calls, set()

    def __enter__(self):
        for call in self.calls:
            setattr(self.disk, call, partial(self.fail, call))
        return self

    def __exit__(self, *_):
        for call in self.calls:
            delattr(self.disk, call)

    def fail(self, call, path, *_, **__):
        self.failed.add(call)
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE), path)


@pytest.fixture
def cluster(log_lines):
    with Cluster() as started:
        yield started
    assert not list(filter(DAMAGE.search, log_lines))


def fill_disk_for_one_write(disk):
    def append(*_):
        del disk.append
        raise OSError(errno.ENOSPC, "no space left on device")

    disk.append = append


@contextmanager
def stops_with_advice(cluster):
    with pytest.raises(StorageError, match="ulimit -n"):
        yield
    cluster.problems.clear()


def assert_recovers(cluster, member):
    assert not cluster.restart(member)
    cluster.assert_has_every_write(member)


@pytest.mark.parametrize("call", RUNNING)
def test_member_continues_or_names_the_limit_if_one_kind_of_call_fails(cluster, call):
    member = cluster.follower()
    disk = cluster.hosts[member].disk
    is_fatal = call in {"append_to", "truncate"}  # The WAL cannot wait for long.
    outcome = stops_with_advice(cluster) if is_fatal else nullcontext()
    with outcome, Shortage(disk, [call]) as shortage:
        if call == "truncate":
            fill_disk_for_one_write(disk)
        cluster.write(15)
        cluster.advance(12 if is_fatal or call == "probe" else 2)
        cluster.assert_has_every_write(member)
    assert shortage.failed
    cluster.write(1)  # This repeats a write that the stop has interrupted.
    assert_recovers(cluster, member)


@pytest.mark.parametrize("call", ["append_to", "truncate"])
def test_wal_write_outlasts_a_brief_shortage(cluster, call):
    member = cluster.follower()
    disk = cluster.hosts[member].disk
    with Shortage(disk, [call]) as shortage:
        if call == "truncate":
            fill_disk_for_one_write(disk)
        cluster.write(5)
        cluster.advance(3)
    assert shortage.failed
    cluster.advance(2)
    cluster.assert_has_every_write(member)
    assert_recovers(cluster, member)


@pytest.mark.parametrize("call", [*STARTING, "read"])
def test_member_that_cannot_start_names_the_limit(cluster, call):
    member = cluster.follower()
    with Shortage(cluster.hosts[member].disk, [call]):
        assert "ulimit -n" in cluster.restart(member)
    assert_recovers(cluster, member)


@pytest.mark.slow
def test_leader_without_any_descriptor_serves_and_catches_up_later(cluster):
    leader = cluster.leader
    before = cluster.files(leader, SNAP) + cluster.files(leader, WAL, ".wal")
    with Shortage(cluster.hosts[leader].disk, ALL):
        cluster.write(15)
        cluster.advance(2)
    cluster.advance(3)
    cluster.write(45)
    assert leader.is_leader
    assert not any(map(cluster.hosts[leader].disk.exists, before))
    assert_recovers(cluster, leader)


@pytest.mark.parametrize(
    ("side", "call"),
    [
        ("sender", "read"),
        ("receiver", "create"),
        ("receiver", "sync_directory"),
        ("receiver", "read"),
    ],
)
def test_snapshot_reaches_a_follower_after_a_shortage(cluster, side, call):
    leader, follower = cluster.leader, cluster.follower()
    follower.kill()
    cluster.write(35)
    follower.isolate()
    follower.start()
    cluster.advance(0.5)
    member = leader if side == "sender" else follower
    is_fatal = (side, call) == ("receiver", "read")  # Raft has accepted the snapshot.
    outcome = stops_with_advice(cluster) if is_fatal else nullcontext()
    with outcome, Shortage(cluster.hosts[member].disk, [call]):
        follower.heal()
        cluster.advance(5)
        assert not follower.is_serving
    if is_fatal:
        follower.restart()
    follower.wait_until_serving()
    cluster.assert_has_every_write(follower)


def test_peak_memory_is_not_taken_for_the_current_size_in_a_shortage():
    with Shortage(allocator, ["open"]):
        assert allocator.resident_bytes() == 0


def test_web_ui_does_not_take_an_unreadable_directory_for_an_empty_one(monkeypatch):
    def fail(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", fail)
        patch.setattr(os, "scandir", fail)
        with pytest.raises(OSError, match="Too many open files"):
            load_static_files.__wrapped__()
