"""Simulated disks with I/O errors, limited capacity and bit flips."""

import errno
from random import Random

from kvd.testing.disk import SimulatedDisk, SimulatedFile
from kvd.testing.files import Inode, SimulatedDirectory
from kvd.testing.worker import SimulatedWorker

_TAIL_BYTES = 80  # about one record, and less than a segment header
_THAW_POLL_SECONDS = 0.05


class FaultyDisk(SimulatedDisk):
    """
    A simulated disk with the faults that the fault injector can cause.

    :ivar capacity: the size in bytes. A write beyond it is truncated and fails with
        ENOSPC.
    :ivar separate: "wal" or "data" to put those files on a second file system, which
        ``capacity`` and ``used`` do not cover.
    :ivar separate_capacity: the size of that file system in bytes.
    :ivar crash_in_directory: whether the power fails before the next directory change
        is durable.
    :ivar failing_syncs: how many of the next file fsyncs fail with EIO.
    :ivar failing_reads: how many of the next reads fail with EIO.
    :ivar flips: the file, offset and mask of each flipped bit that was not repaired.
    :ivar has_birth_times: whether files can be told from their copies.
    :ivar is_frozen: whether storage jobs wait until the disk is healed.
    """

    def __init__(self, random: Random) -> None:
        super().__init__(random)
        self.flips: list[tuple[Inode, int, int]] = []
        self.separate = ""
        self.separate_capacity = 1 << 40
        self.is_frozen = False
        self.has_birth_times = False
        # By the inode's id(). Each value holds its inode, so that no id() is reused.
        self._births: dict[int, tuple[int, Inode]] = {}

    def birth_time_ns(self, path: str) -> int:
        if not (self.has_birth_times and self.exists(path)):
            return 0
        inode = self._find_inode(path)
        if id(inode) not in self._births:
            self._births[id(inode)] = self._random.randrange(1, 1 << 62), inode
        return self._births[id(inode)][0]

    def replace_files_by_copies(self) -> None:
        """Give all files new birth times, as a move to another disk does."""
        self._births.clear()

    def freeze(self) -> None:
        """Make the job in progress, and all later ones, wait."""
        self.is_frozen = True

    def flip_bit(self, random: Random) -> bool:
        """Flip a durable bit, often near the end of the WAL; False if there is none."""
        files = {
            f"{path}/{name}": inode
            for path, directory in self._directories.items()
            for name, inode in directory.names.items()
            if inode.synced
        }
        segments = [path for path in files if path.endswith(".wal")]
        if not segments:
            return False
        if random.random() < 0.5:
            inode = files[max(segments)]
            offset = inode.synced - 1 - random.randrange(_TAIL_BYTES)
        else:
            inode = files[random.choice(sorted(files))]
            offset = random.randrange(inode.synced)
        mask = 1 << random.randrange(8)
        inode.data[offset] ^= mask
        self.flips.append((inode, offset, mask))
        return True

    def repair(self) -> None:
        """Undo all bit flips, as if the files were restored from a mirror."""
        while self.flips:
            inode, offset, mask = self.flips.pop()
            inode.data[offset] ^= mask

    def _truncate_and_sync(self, inode: Inode, size: int) -> None:
        self.flips = [
            flip for flip in self.flips if flip[0] is not inode or flip[1] < size
        ]
        super()._truncate_and_sync(inode, size)

    def heal(self) -> None:
        super().heal()
        self.is_frozen = False
        self.capacity = 1 << 40
        self.crash_in_directory = False
        self.failing_syncs = self.failing_reads = 0

    @property
    def used(self) -> int:
        """The total size of the files on the first file system in bytes."""
        return sum(inode.size for inode in self._inodes_on(0))

    def file_system_id(self, directory: str) -> int:
        return int(self.separate == ("wal" if directory.endswith("/wal") else "data"))

    def _inodes_on(self, file_system: int) -> list[Inode]:
        return [
            inode
            for path, directory in self._directories.items()
            if self.file_system_id(path) == file_system
            for inode in directory.names.values()
        ]

    def _free_on(self, file_system: int) -> int:
        capacity = self.separate_capacity if file_system else self.capacity
        return max(0, capacity - sum(it.size for it in self._inodes_on(file_system)))

    def _free_for(self, inode: Inode) -> int:
        others = self._inodes_on(1) if self.separate else []
        return self._free_on(any(it is inode for it in others))

    def _reboot(self) -> None:
        super()._reboot()
        self.crash_in_directory = False

    def create(self, path: str) -> SimulatedFile:
        file_system = self.file_system_id(path.rpartition("/")[0])
        if not self.exists(path) and not self._free_on(file_system):
            raise OSError(errno.ENOSPC, "no space left on device", path)
        return super().create(path)

    def free_bytes(self, directory: str) -> int:
        super().free_bytes(directory)
        return self._free_on(self.file_system_id(directory))

    def append(self, inode: Inode, data: bytes) -> None:
        free_bytes = self._free_for(inode) + inode.preallocated
        super().append(inode, data[:free_bytes])
        if len(data) > free_bytes:
            raise OSError(errno.ENOSPC, "no space left on device")

    def preallocate(self, inode: Inode, size: int) -> bool:
        if size > self._free_for(inode):
            self._begin_write_or_crash()
            return False
        return super().preallocate(inode, size)

    def read_from(self, inode: Inode, offset: int, size: int) -> bytes:
        self._raise_if_powered_off()
        if self.failing_reads > 0:
            self.failing_reads -= 1
            raise OSError(errno.EIO, "input/output error")
        return super().read_from(inode, offset, size)

    def sync(self, inode: Inode) -> None:
        if self.failing_syncs > 0:
            self._begin_write_or_crash()
            self.syncs += 1
            self.failing_syncs -= 1
            inode.unsyncable = True
            raise OSError(errno.EIO, "input/output error")
        super().sync(inode)

    def sync_directory(self, path: str) -> None:
        self._raise_if_powered_off()
        if self.crash_in_directory and self._find_directory(path, path).steps:
            self.crash_after = 0
        super().sync_directory(path)


class FreezableWorker(SimulatedWorker):
    """A storage thread that hangs while its ``FaultyDisk`` is frozen."""

    def _run(self) -> None:
        if self._disk.is_frozen:
            self._process.after(_THAW_POLL_SECONDS, self._run)
        else:
            super()._run()


def copy_disk(disk: SimulatedDisk, other: SimulatedDisk) -> None:
    """Copy all files from ``other`` to ``disk``, and mark them as durable."""
    for path, directory in other._directories.items():
        mine = disk._directories[path] = SimulatedDirectory()
        for name, inode in directory.names.items():
            mine.names[name] = Inode(
                bytearray(inode.data), inode.preallocated, len(inode.data), inode.size
            )
        mine.durable = dict(mine.names)
    disk._reboot()
