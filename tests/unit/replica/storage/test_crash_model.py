"""Random storage operations with injected crashes, checked against a simple model."""

import errno

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvd.errors import KvdError
from kvd.replica.storage.log_state import LogState
from kvd.replica.storage.replay import WalReplay
from kvd.replica.storage.wal import Wal
from tests.support.internal_sizes import with_drawn_sizes
from tests.unit.replica.storage.crash_model import RandomWorkload
from tests.unit.replica.storage.fakes import (
    IDENTITY,
    FakeDisk,
    FakeFile,
    PowerCut,
    StorageFixture,
    seeded,
)

pytestmark = pytest.mark.source_only("patches compiled code")


def run_with_power_failures(seed, steps, cut_at):
    random = seeded(seed)
    machine = StorageFixture(
        segment_bytes=random.choice([1, 300, 1 << 20]),
        ahead_bytes=random.choice([0, 100, 1000]),
        large_record_bytes=seeded(seed + 1).choice([50, 100, 1 << 20]),
        snapshots_keep=random.choice([0, 1, 2]),
        wals_keep=random.choice([0, 1, 2]),
        reserve_bytes=1000,
    ).open()
    workload = RandomWorkload(random, machine)
    machine.disk.cut_at = cut_at
    for _ in range(steps):
        try:
            workload.step()
        except PowerCut:
            if random.randrange(2):
                machine.disk.power_cut(random)
            else:
                machine.disk.restart()
            # The power may fail again during recovery.
            machine.disk.cut_at = random.randrange(20) if random.randrange(2) else -1
            try:
                machine.open()
            except PowerCut:
                machine.disk.power_cut(random)
                machine.open()
            assert machine.recovered.identity == IDENTITY
            workload.check()
            machine.disk.cut_at = random.randrange(60)
    machine.disk.restart()
    machine.open()
    workload.check()
    newest = machine.recovered.snapshot
    if newest is not None:
        meta, content = machine.read_snapshot()
        assert meta == newest
        assert content in {b"own %d" % meta.index, b"received %d" % meta.index}
    return workload


@settings(
    max_examples=150,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
@given(
    seed=st.integers(0, 1 << 32),
    steps=st.integers(1, 40),
    cut_at=st.integers(0, 120),
)
@pytest.mark.slow
@with_drawn_sizes
def test_acknowledged_writes_survive_a_power_failure_at_any_file_system_call(
    seed, steps, cut_at
):
    run_with_power_failures(seed, steps, cut_at)


class FaultInjector:
    """Randomly fills up the disk, fails its calls or cuts its power."""

    CALLS = (
        "append",
        "sync",
        "rename",
        "sync_directory",
        "create",
        "remove",
        "truncate",
        "allocate",
        "trim",
    )

    def __init__(self, disk, random):
        self.disk = disk
        self.random = random

    @property
    def is_healthy(self):
        return not self.disk.failing and self.disk.capacity == 1 << 40

    def inject_fault(self):
        disk, random = self.disk, self.random
        choice = random.randrange(3)
        if choice == 0:
            disk.cut_at = random.randrange(60)
        elif choice == 1:
            disk.capacity = disk.used + random.randrange(1500)
        else:
            error = OSError(errno.EIO, "Input/output error")
            disk.failing = {random.choice(self.CALLS): error}

    def clear_faults(self):
        self.disk.capacity = 1 << 40
        if self.random.randrange(2):
            self.disk.power_cut(self.random)
        else:
            self.disk.restart()

    def survived(self, action):
        """Return whether ``action`` completed. An error on a healthy disk is raised."""
        try:
            action()
        except PowerCut:
            return False
        except KvdError, OSError:
            if self.is_healthy:
                raise
            return False
        return True


def run_with_disk_faults(seed, steps):
    random = seeded(seed)
    machine = StorageFixture(
        segment_bytes=random.choice([1, 300, 1 << 20]),
        ahead_bytes=random.choice([0, 100, 1000]),
        large_record_bytes=seeded(seed + 1).choice([50, 100, 1 << 20]),
        snapshots_keep=random.choice([0, 1, 2]),
        wals_keep=random.choice([0, 1, 2]),
        reserve_bytes=random.choice([0, 200]),
    ).open()
    workload = RandomWorkload(random, machine)
    injector = FaultInjector(machine.disk, random)
    for _ in range(steps):
        if random.randrange(5) == 0:
            injector.inject_fault()
        if injector.survived(workload.step):
            continue
        injector.clear_faults()
        for _ in range(3):
            injector.inject_fault()
            if injector.survived(machine.open):
                break
            injector.clear_faults()
        else:
            machine.open()
        workload.check()


@settings(
    max_examples=150,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
@given(seed=st.integers(0, 1 << 32), steps=st.integers(1, 40))
@pytest.mark.slow
@with_drawn_sizes
def test_acknowledged_writes_survive_random_disk_faults(seed, steps):
    run_with_disk_faults(seed, steps)


def no_sync(self):
    """A planted bug that skips the fsync of a file."""
    self.disk.called("sync", self.path)


def resume_unsynced(self, *arguments):
    """A planted bug that resumes the WAL without first fsyncing it."""
    sync, FakeFile.sync = FakeFile.sync, no_sync
    try:
        resume(self, *arguments)
    finally:
        FakeFile.sync = sync


def adopt_unsynced(self, disk):
    sync, FakeFile.sync = FakeFile.sync, no_sync
    try:
        adopt(self, disk)
    finally:
        FakeFile.sync = sync


def cut_unsynced(self):
    """A planted bug that renames the next segment before the seal is durable."""
    sync, FakeFile.sync = FakeFile.sync, no_sync
    try:
        cut(self)
    finally:
        FakeFile.sync = sync


def skip_directory_sync(self, path):
    self.called("sync_directory", path)


def replay_nothing_replaced(self, save):
    """A planted bug that keeps overwritten entries during replay."""
    self.entries.extend(e for e in save.entries if e.index > self._snapshot_index)


def forget_the_vote(self, new):
    self.hard_state = new._replace(vote=0)


resume, adopt, cut = (
    Wal.reopen_after_replay,
    WalReplay._complete_segment_rotation,
    Wal.cut,
)

PLANTED = [
    (Wal, "reopen_after_replay", resume_unsynced),
    (WalReplay, "_complete_segment_rotation", adopt_unsynced),
    (Wal, "cut", cut_unsynced),
    (FakeFile, "sync", no_sync),
    (FakeDisk, "sync_directory", skip_directory_sync),
    (WalReplay, "_collect_entries", replay_nothing_replaced),
    (LogState, "_apply_hard_state", forget_the_vote),
]


@pytest.mark.parametrize(
    ("owner", "name", "bug"), PLANTED, ids=[bug.__name__ for _, _, bug in PLANTED]
)
def test_simulated_crash_test_catches_a_planted_storage_bug(
    monkeypatch, owner, name, bug
):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises((AssertionError, KvdError, OSError)):
        # The first two seeds expose the rarest bugs, until the workload changes.
        for seed in (309, 557, *range(270, 870)):
            run_with_power_failures(seed, 20, seed % 100)
