"""
Runs a member on real file systems on loop devices (``make file-systems``).

This needs root, xfsprogs and btrfs-progs.
"""

import errno
import fcntl
import itertools
import os
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from random import Random

import pytest

from kvd.base.disk import RealDisk
from kvd.client import ClientError
from kvd.client.sync import Client
from kvd.client.v3 import prefix
from tests.support.file_systems import (
    JOURNALED_EXT4,
    PLAIN_EXT4,
    count_flushes,
    format_image,
    mounted,
)
from tests.support.polling import until
from tests.support.servers import Implementation, kill_all, single_member, start_all

IMAGE_BYTES = 768 << 20
SECTOR_BYTES = 512
# This stops ext4 or XFS at once, without writing its cached data or its journal.
FS_IOC_SHUTDOWN, NOLOGFLUSH = 0x8004587D, struct.pack("I", 2)

journaled = pytest.mark.parametrize("kind", [JOURNALED_EXT4, "xfs"])


class Machine:
    """
    A member with a disk of its own.

    :ivar acknowledged: the keys and values whose writes have succeeded.
    """

    def __init__(self, directory, kind):
        self._image, self.disk = directory / "image", directory / "disk"
        self._image.touch()
        os.truncate(self._image, IMAGE_BYTES)
        format_image(self._image, kind)
        options = {"data-dir": str(self.disk / "data")}
        self.member = single_member(Implementation.KVD, directory / "member", **options)
        self.acknowledged = {}
        self._keys = (b"%08d" % number for number in itertools.count())

    def mounted(self):
        return mounted(self._image, self.disk)

    @contextmanager
    def running(self):
        """Start the member, check its data, and kill it after the block."""
        with self.mounted(), Client(self.member.url) as self._client:
            try:
                start_all([self.member])
                found = {kv.key: kv.value for kv in self._client.scan(prefix(""))}
                lost = self.acknowledged.items() - found.items()
                assert not [key for key, _ in lost]
                yield
            finally:
                kill_all([self.member])

    def put(self, size):
        key, value = next(self._keys), os.urandom(size)
        self._client.put(key, value)
        self.acknowledged[key] = value

    def write_until_error(self, random):
        with suppress(ClientError):
            while True:
                self.put(random.choice([256, 1500, 5000, 16384, 50_000]))

    def cut_power(self):
        descriptor = os.open(self.disk, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, NOLOGFLUSH)
        finally:
            os.close(descriptor)
        kill_all([self.member])

    def fill_disk(self, free_bytes):
        filler = self.disk / "filler"
        with filler.open("wb") as file:
            for step in 16 << 20, 64 << 10, 4096:
                with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
                    while True:
                        os.posix_fallocate(file.fileno(), filler.stat().st_size, step)
            file.truncate(filler.stat().st_size - free_bytes)
            os.fsync(file)
        return filler

    @property
    def last_segment(self):
        return max(self.disk.glob("data/member/wal/*.wal"))


@pytest.fixture
def machine(tmp_path, kind):
    yield Machine(tmp_path, kind)
    (tmp_path / "image").unlink()


@pytest.mark.parametrize("size", [256, 1500, 5000, 16384])
@pytest.mark.parametrize("kind", [JOURNALED_EXT4, PLAIN_EXT4, "xfs"])
def test_put_takes_one_flush(machine, kind, size):
    puts = 2000
    with machine.running():
        before = count_flushes(machine.disk)
        for _ in range(puts):
            machine.put(size)
        flushes = (count_flushes(machine.disk) - before) / puts
    print(f"{kind}, {size} bytes: {flushes:.3f} flushes per put")
    assert 1 <= flushes <= 1.05


@pytest.mark.parametrize("kind", ["btrfs"])
def test_copy_on_write_file_system_gets_no_zeros(machine):
    with machine.running():
        machine.put(5000)
        assert machine.last_segment.stat().st_size < 16 << 10


@journaled
def test_power_failure_loses_no_acknowledged_write(machine):
    random = Random(0)
    for _ in range(10):
        with machine.running(), ThreadPoolExecutor() as pool:
            machine.put(1)
            writers = [pool.submit(machine.write_until_error, random) for _ in range(2)]
            time.sleep(random.uniform(0.05, 0.4))
            machine.cut_power()
            for writer in writers:
                writer.result()
    with machine.running():
        machine.put(1)


@journaled
@pytest.mark.parametrize("lost", [slice(1), slice(3, 5), slice(4, None)])
def test_torn_write_loses_no_acknowledged_write(machine, lost):
    """Add some sectors of the last write to the files as they were before it."""
    with machine.running():
        for _ in range(300):
            machine.put(5000)
        segment = machine.last_segment
        before = {it: it.read_bytes() for it in segment.parent.iterdir()}
        machine.put(5000)
        machine.acknowledged.popitem()
        old, new = before[segment], bytearray(segment.read_bytes())
        machine.cut_power()
    sectors = (slice(at, at + SECTOR_BYTES) for at in range(0, len(old), SECTOR_BYTES))
    for sector in [it for it in sectors if old[it] != new[it]][lost]:
        new[sector] = old[sector]
    with machine.mounted():
        for path, content in (before | {segment: new}).items():
            path.write_bytes(content)
    with machine.running():
        machine.member.wait_for_log("torn")
        machine.put(1)


@journaled
@pytest.mark.parametrize("free_bytes", [0, 512 << 10])
def test_full_disk_loses_no_acknowledged_write(machine, free_bytes):
    def accepts_writes():
        with suppress(ClientError):
            machine.put(5000)
            return True

    with machine.running():
        machine.put(5000)
        filler = machine.fill_disk(free_bytes)
        machine.write_until_error(Random(0))
        filler.unlink()
        until(accepts_writes)
        machine.cut_power()
    with machine.running():
        machine.put(1)


@journaled
def test_zeros_that_do_not_fit_leave_the_space_to_the_records(machine):
    with machine.mounted():
        with closing(RealDisk().create(str(machine.disk / "wal"))) as file:
            assert file.preallocate(4096)
            machine.fill_disk(768 << 10)
            assert not file.preallocate(4 << 20)
            for _ in range(50):
                file.append(b"x" * 5000)
                file.sync()
        assert (machine.disk / "wal").read_bytes() == b"x" * 250_000
