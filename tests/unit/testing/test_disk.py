"""The simulated disk: what survives a power cut and what does not."""

import errno
from random import Random

import pytest

from kvd.replica.storage.tail import SECTOR_BYTES
from kvd.testing.clock import SimulatedCrash
from tests.simulator.disks import FaultyDisk, copy_disk


@pytest.fixture
def disk():
    disk = FaultyDisk(Random(1))
    disk.make_directory("/d")
    return disk


def content(disk, path):
    return disk.read(path, 0, 1 << 20)


def sectors(text):
    """Return one full sector for each byte of the text."""
    return b"".join(bytes([byte]) * SECTOR_BYTES for byte in text)


def fresh(seed):
    disk = FaultyDisk(Random(seed))
    disk.make_directory("/d")
    return disk


def test_written_data_is_readable_before_fsync(disk):
    file = disk.create("/d/a")
    file.append(b"hello")
    assert content(disk, "/d/a") == b"hello"
    assert disk.read("/d/a", 1, 2) == b"el"
    assert disk.size("/d/a") == 5
    assert disk.list("/d") == ["a"]
    assert disk.exists("/d/a")
    assert disk.exists("/d")
    assert not disk.exists("/d/b")
    with pytest.raises(FileExistsError):
        disk.create("/d/a")
    with pytest.raises(FileNotFoundError):
        disk.append_to("/d/b")
    with pytest.raises(FileNotFoundError):
        disk.create("/nowhere/b")


def test_fsynced_data_in_an_fsynced_directory_survives_every_power_loss():
    for seed in range(50):
        disk = fresh(seed)
        file = disk.create("/d/a")
        file.append(b"kept")
        file.sync()
        disk.sync_directory("/d")
        file.append(b"perhaps")
        disk.power_cut()
        assert content(disk, "/d/a").startswith(b"kept")


def test_power_loss_keeps_a_random_prefix_of_unsynced_data_and_may_pad_with_zeros():
    ends = set()
    zeros = 0
    for seed in range(400):
        disk = fresh(seed)
        file = disk.create("/d/a")
        disk.sync_directory("/d")
        file.append(b"abcdefgh")
        disk.power_cut()
        left = content(disk, "/d/a")
        end = len(left.rstrip(b"\0"))
        assert left[:end] == b"abcdefgh"[:end]
        zeros += len(left) > end
        ends.add(end)
    assert ends == set(range(9))
    assert 0 < zeros < 100


def test_allocated_space_reads_as_zeros_until_it_is_written(disk):
    file = disk.create("/d/a")
    file.append(b"one")
    assert file.preallocate(10)
    assert content(disk, "/d/a") == b"one" + bytes(10)
    assert disk.read("/d/a", 2, 3) == b"e\0\0"
    file.append(b"two")
    assert content(disk, "/d/a") == b"onetwo" + bytes(7)
    assert disk.used == disk.size("/d/a") == 13
    disk.append_to("/d/a").append(b"three")
    assert content(disk, "/d/a") == b"onetwo" + bytes(7) + b"three"
    disk.truncate("/d/a", 8)
    assert content(disk, "/d/a") == b"onetwo" + bytes(2)


def test_preallocated_space_stays_writable_when_the_disk_is_full(disk):
    disk.capacity = 10
    file = disk.create("/d/a")
    assert file.preallocate(8)
    assert not file.preallocate(3)
    file.append(b"12345678")
    with pytest.raises(OSError, match="no space left"):
        file.append(b"abc")
    assert content(disk, "/d/a") == b"12345678ab"
    assert disk.used == 10


def test_power_loss_may_zero_unsynced_sectors_of_a_preallocated_file():
    seen = set()
    for seed in range(400):
        disk = fresh(seed)
        file = disk.create("/d/a")
        disk.sync_directory("/d")
        assert file.preallocate(10 * SECTOR_BYTES)
        file.sync()
        file.append(sectors(b"abc"))
        disk.power_cut()
        seen.add(content(disk, "/d/a"))
    texts = (b"abc", b"ab", b"a", b"", b"\0bc", b"\0\0c", b"\0b")
    assert seen == {sectors(text.ljust(10, b"\0")) for text in texts}


def test_power_loss_may_undo_an_unsynced_preallocation():
    sizes = set()
    for seed in range(100):
        disk = fresh(seed)
        file = disk.create("/d/a")
        disk.sync_directory("/d")
        file.preallocate(10)
        file.append(b"abc")
        disk.power_cut()
        assert b"abc".startswith(content(disk, "/d/a").rstrip(b"\0"))
        sizes.add(disk.size("/d/a"))
    assert sizes == {0, 1, 2, 3, 7, 10}


def test_trimming_a_file_frees_its_unused_preallocated_space(disk):
    file = disk.create("/d/a")
    file.preallocate(10)
    file.append(b"abc")
    file.truncate_preallocated()
    assert content(disk, "/d/a") == b"abc"
    assert disk.used == 3


def test_power_loss_during_preallocation_may_keep_any_part_of_the_allocated_space():
    sizes = set()
    for seed in range(100):
        disk = fresh(seed)
        file = disk.create("/d/a")
        disk.sync_directory("/d")
        disk.crash_after = 0
        with pytest.raises(SimulatedCrash):
            file.preallocate(5)
        disk.power_cut()
        sizes.add(disk.size("/d/a"))
        assert not any(content(disk, "/d/a"))
    assert sizes == set(range(6))


def test_unsynced_directory_entry_may_be_lost():
    seen = set()
    for seed in range(40):
        disk = fresh(seed)
        file = disk.create("/d/a")
        file.append(b"x")
        file.sync()
        disk.power_cut()
        seen.add(disk.exists("/d/a"))
    assert seen == {True, False}


def test_rename_is_atomic_across_a_power_loss():
    seen = set()
    for seed in range(40):
        disk = fresh(seed)
        for name in ("a", "b"):
            file = disk.create("/d/" + name)
            file.append(name.encode())
            file.sync()
        disk.sync_directory("/d")
        disk.rename("/d/a", "/d/b")
        assert content(disk, "/d/b") == b"a"
        disk.power_cut()
        names = tuple(disk.list("/d"))
        if names == ("b",):
            assert content(disk, "/d/b") == b"a"
        else:
            assert names == ("a", "b")
            assert content(disk, "/d/b") == b"b"
        seen.add(names)
    assert len(seen) == 2


def test_unsynced_removal_may_be_undone_by_a_power_loss():
    seen = set()
    for seed in range(40):
        disk = fresh(seed)
        disk.create("/d/a").sync()
        disk.sync_directory("/d")
        disk.remove("/d/a")
        assert not disk.exists("/d/a")
        disk.power_cut()
        seen.add(disk.exists("/d/a"))
    assert seen == {True, False}


def test_power_loss_keeps_a_prefix_of_directory_operations():
    for seed in range(60):
        disk = fresh(seed)
        for name in "abc":
            disk.create("/d/" + name)
        disk.power_cut()
        assert disk.list("/d") == list("abc")[: len(disk.list("/d"))]


def test_process_exit_without_power_loss_keeps_written_data(disk):
    file = disk.create("/d/a")
    file.append(b"x")
    disk.process_exit()
    assert content(disk, "/d/a") == b"x"
    with pytest.raises(SimulatedCrash):
        file.append(b"y")


def test_fsync_after_a_failed_fsync_falsely_reports_success():
    lost = 0
    for seed in range(40):
        disk = fresh(seed)
        file = disk.create("/d/a")
        disk.sync_directory("/d")
        file.append(b"abcd")
        disk.failing_syncs = 1
        with pytest.raises(OSError, match="input/output") as caught:
            file.sync()
        assert caught.value.errno == errno.EIO
        file.sync()
        disk.process_exit()
        assert content(disk, "/d/a") == b"abcd"
        disk.drop_cache("/d/a")
        lost += content(disk, "/d/a") != b"abcd"
        assert disk.used == disk.size("/d/a")
    assert lost > 10


def test_full_disk_writes_partially_and_raises_enospc(disk):
    file = disk.create("/d/a")
    disk.capacity = 3
    with pytest.raises(OSError, match="no space") as caught:
        file.append(b"abcd")
    assert caught.value.errno == errno.ENOSPC
    assert content(disk, "/d/a") == b"abc"
    assert disk.free_bytes("/d") == 0
    with pytest.raises(OSError, match="no space"):
        disk.create("/d/b")
    disk.remove("/d/a")
    assert disk.free_bytes("/d") == 3


def test_used_disk_space_stays_correct_across_renames_truncation_and_restarts(disk):
    for name in ("a", "b"):
        file = disk.create("/d/" + name)
        file.append(b"abcd")
        file.sync()
    assert disk.used == 8
    disk.rename("/d/a", "/d/b")
    assert disk.used == 4
    disk.truncate("/d/b", 1)
    assert disk.used == 1
    disk.sync_directory("/d")
    disk.power_cut()
    assert disk.used == 1
    with pytest.raises(ValueError, match="cannot extend"):
        disk.truncate("/d/b", 9)


def test_power_failure_can_be_injected_at_any_call_that_modifies_the_disk():
    for calls in range(4):
        disk = fresh(calls)
        disk.crash_after = calls
        done = []
        with pytest.raises(SimulatedCrash):
            for step in (
                lambda: disk.create("/d/a"),
                lambda: disk.append_to("/d/a").append(b"0123456789"),
                lambda: disk.append_to("/d/a").sync(),
                lambda: disk.sync_directory("/d"),
            ):
                step()
                done.append(step)
        assert len(done) == calls
        with pytest.raises(SimulatedCrash):
            disk.list("/d")
        disk.power_cut()
        disk.list("/d")


def test_directory_lock_is_held_until_released_or_its_process_exits(disk):
    lock = disk.lock("/d/lock")
    with pytest.raises(BlockingIOError):
        disk.lock("/d/lock")
    lock.release()
    disk.lock("/d/lock")
    disk.process_exit()
    disk.lock("/d/lock")
    lock.release()
    with pytest.raises(BlockingIOError):
        disk.lock("/d/lock")


def test_injected_read_error_fails_one_read(disk):
    disk.create("/d/a")
    disk.failing_reads = 1
    with pytest.raises(OSError, match="input/output"):
        disk.read("/d/a", 0, 1)
    assert disk.read("/d/a", 0, 1) == b""


def test_nested_directories_are_listed(disk):
    disk.make_directory("/d/e/f")
    disk.make_directory("/d/e")
    assert disk.list("/d") == ["e"]
    assert disk.list("/d/e") == ["f"]


def test_closed_file_rejects_writes(disk):
    file = disk.create("/d/a")
    file.close()
    with pytest.raises(ValueError, match="closed"):
        file.append(b"x")


def test_open_file_stays_readable_after_removal(disk):
    file = disk.create("/d/a")
    file.append(b"hello")
    held = disk.open_for_reading("/d/a")
    disk.remove("/d/a")
    assert held.size() == 5
    assert held.read(1, 3) == b"ell"
    disk.failing_reads = 1
    with pytest.raises(OSError, match="input/output error"):
        held.read(0, 1)
    held.close()
    with pytest.raises(FileNotFoundError):
        disk.open_for_reading("/d/a")


def test_directory_is_renamed_with_its_contents(disk):
    disk.make_directory("/d/inner")
    disk.create("/d/inner/a").append(b"hello")
    disk.make_directory("/e")
    disk.rename("/d", "/e")
    assert content(disk, "/e/inner/a") == b"hello"
    assert not disk.exists("/d")
    disk.make_directory("/f/g")
    for act in (lambda: disk.rename("/e", "/f"), lambda: disk.remove_directory("/f")):
        with pytest.raises(OSError, match="directory not empty"):
            act()
    disk.remove_directory("/f/g")
    assert disk.list("/f") == []


def test_disk_copy_keeps_unsynced_data_and_is_independent_of_the_original():
    one, other = FaultyDisk(Random(1)), FaultyDisk(Random(2))
    one.make_directory("/d")
    one.create("/d/f").append(b"not synced")
    copy_disk(other, one)
    other.power_cut()
    assert other.read("/d/f", 0, 99) == b"not synced"
    assert other.used == len(b"not synced")
    other.append_to("/d/f").append(b", and more")
    assert one.size("/d/f") == len(b"not synced")


def test_power_can_fail_before_a_directory_fsync():
    found = set()
    for seed in range(20):
        disk = FaultyDisk(Random(seed))
        disk.make_directory("/d")
        disk.crash_in_directory = True
        disk.sync_directory("/d")  # nothing has changed
        disk.create("/d/f")
        with pytest.raises(SimulatedCrash):
            disk.sync_directory("/d")
        disk.power_cut()
        found.add(disk.exists("/d/f"))
    assert found == {False, True}
