"""The largest store that a disk has sustained is remembered across restarts."""

import errno

import pytest

from tests.unit.replica.storage.fakes import DATA_DIR, FakeDisk, StorageFixture

PEAK = f"{DATA_DIR}/member/peak"
MIB = 1 << 20


class SharedDisk(FakeDisk):
    """A disk of 600 MiB. Lowering ``capacity`` stands for another program's files."""

    def __init__(self):
        super().__init__()
        self.capacity = self.total = 600 * MIB
        self.birth_time = 1

    def total_bytes(self, directory):
        return self.total

    def birth_time_ns(self, path):
        return self.birth_time


def measure(machine):
    return machine.do(machine.persistence.enforce_budget(0))


@pytest.fixture
def machine():
    """Return storage that has measured its empty disk, which is crowded by now."""
    machine = StorageFixture(SharedDisk()).open()
    assert 90 * MIB < measure(machine).stored_peak_bytes <= 100 * MIB
    machine.disk.capacity = 60 * MIB
    return machine


def test_peak_survives_a_restart_on_a_crowded_disk(machine):
    usage = measure(machine.reopen())
    assert usage.quota_bytes <= 10 * MIB
    assert usage.stored_peak_bytes > 90 * MIB


def test_peak_is_capped_by_a_file_system_that_has_shrunk(machine):
    machine.disk.total = 120 * MIB
    assert measure(machine.reopen()).stored_peak_bytes == 20 * MIB


def test_copy_forgets_the_peak(machine):
    machine.disk.birth_time = 2
    assert measure(machine.reopen()).stored_peak_bytes <= 10 * MIB


@pytest.mark.parametrize("content", [b"", b"1\n", b"1\njunk", b"1\n-5"])
def test_bad_file_is_replaced(machine, content):
    machine.set_bytes(PEAK, content)
    usage = measure(machine.reopen())
    assert usage.stored_peak_bytes == usage.quota_bytes


@pytest.mark.parametrize(("capacity_mib", "is_written"), [(650, False), (670, True)])
def test_peak_is_written_only_after_a_tenth_of_growth(
    machine, capacity_mib, is_written
):
    before = machine.disk.inode(PEAK)
    machine.disk.capacity = machine.disk.total = capacity_mib * MIB
    measure(machine)
    assert (machine.disk.inode(PEAK) is not before) == is_written


def test_failed_write_is_repeated_at_the_next_measurement(machine):
    machine.disk.capacity = machine.disk.total = 1200 * MIB
    machine.disk.failing["create"] = OSError(errno.ENOSPC, "No space left on device")
    assert measure(machine).stored_peak_bytes <= 100 * MIB
    machine.disk.failing.clear()
    assert measure(machine).stored_peak_bytes > 190 * MIB
