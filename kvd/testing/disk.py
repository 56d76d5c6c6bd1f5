"""An in-memory disk that simulates power loss, torn writes and failed fsyncs."""

import errno
from collections.abc import Callable, Iterator
from contextlib import suppress
from random import Random

import attrs

from kvd.replica.storage.tail import SECTOR_BYTES
from kvd.testing.clock import SimulatedCrash
from kvd.testing.files import Inode, SimulatedDirectory, apply_changes

# The chance, in eighths, that a simulated power loss leaves a file at its full length
# with zeros in place of the lost data. Otherwise the file is truncated.
_ZEROS_IN_8 = 1
_FREE_BYTES = 1 << 40
# The typical number of disk operations in one job of the storage thread. A simulated
# crash interrupts the job at a random one of them.
_CALLS_IN_JOB = 4


def _split_path(path: str) -> tuple[str, str]:
    directory, _, name = path.rpartition("/")
    return directory or "/", name


def _round_down_to_sector(offset: int, size: int) -> int:
    """Round the size of a write at ``offset`` down to end at a sector boundary."""
    return max(0, size - (offset + size) % SECTOR_BYTES)


class SimulatedDisk:
    """
    An in-memory implementation of :class:`kvd.base.disk.Disk`.

    Changes are visible immediately, but survive :meth:`power_cut` only once the file or
    directory has been fsynced. A power loss keeps an arbitrary prefix of the other
    bytes and directory operations. A write is torn only at a sector boundary, unless
    the file ends at the tear.

    :ivar boot: the number of restarts. Handles from an earlier boot are invalid.
    :ivar crash_after: the number of mutating calls until the power fails, or -1 for
        never.
    :ivar job: the worker's pending job, which a crash executes partially.
    :ivar job_seconds: the approximate delay before a worker job runs.
    :ivar sync_seconds: the approximate duration of an fsync.
    :ivar syncs: the number of file and directory fsyncs so far.
    :ivar torn: the number of power losses that left a torn write.
    :ivar undone: the number of power losses that undid a directory operation.
    """

    def __init__(self, random: Random) -> None:
        self._random = random
        self._directories: dict[str, SimulatedDirectory] = {"/": SimulatedDirectory()}
        self._dead = False
        self.locked: set[str] = set()
        self.boot = 0
        self.heal()
        self.job: Callable[[], object] | None = None
        self.job_seconds = 0.0002
        self.syncs = 0
        self.torn = 0
        self.undone = 0

    def heal(self) -> None:
        """Clear all active and scheduled disk faults."""
        self.crash_after = -1
        self.sync_seconds = 0.002

    # -- The Disk interface ------------------------------------------------------------

    def create(self, path: str) -> SimulatedFile:
        directory, name = self._resolve_parent(path, changes=True)
        if name in directory.names:
            raise FileExistsError(errno.EEXIST, "exists", path)
        inode = Inode()
        directory.change({name: inode})
        return SimulatedFile(self, inode)

    def append_to(self, path: str) -> SimulatedFile:
        inode = self._find_inode(path)
        inode.seek_to_end()
        return SimulatedFile(self, inode)

    def size(self, path: str) -> int:
        return self._find_inode(path).size

    def read(self, path: str, offset: int, size: int) -> bytes:
        return self.read_from(self._find_inode(path), offset, size)

    def open_for_reading(self, path: str) -> SimulatedOpenFile:
        return SimulatedOpenFile(self, self._find_inode(path))

    def read_from(self, inode: Inode, offset: int, size: int) -> bytes:
        self._raise_if_powered_off()
        return inode.read(offset, size)

    def truncate(self, path: str, size: int) -> None:
        inode = self._find_inode(path, changes=True)
        if size > inode.size:
            raise ValueError("truncate cannot extend a file")
        self._truncate_and_sync(inode, size)

    def drop_cache(self, path: str) -> None:
        inode = self._find_inode(path)
        if inode.unsyncable:
            self._tear_unsynced_data(inode)
        self._mark_durable(inode)

    def rename(self, old: str, new: str) -> None:
        if old in self._directories:
            self._rename_directory(old, new)
            return
        inode = self._find_inode(old, changes=True)
        (old_directory, old_name), (new_directory, new_name) = (
            _split_path(old),
            _split_path(new),
        )
        target = self._find_directory(new_directory, new)
        if old_directory == new_directory:
            target.change({old_name: None, new_name: inode})
        else:
            target.change({new_name: inode})
            self._directories[old_directory].change({old_name: None})

    def _rename_directory(self, old: str, new: str) -> None:
        """Rename a directory. Like creating one, this is immediately durable."""
        self._begin_write_or_crash()
        self._check_directory_empty(new)
        for path in list(self._directories):
            if path == old or path.startswith(old + "/"):
                moved = self._directories.pop(path)
                self._directories[new + path.removeprefix(old)] = moved

    def remove_directory(self, path: str) -> None:
        self._begin_write_or_crash()
        self._check_directory_empty(path)
        del self._directories[path]

    def _check_directory_empty(self, path: str) -> None:
        if path in self._directories and self.list(path):
            raise OSError(errno.ENOTEMPTY, "directory not empty", path)

    def remove(self, path: str) -> None:
        if path in self._directories:
            raise IsADirectoryError(errno.EISDIR, "is a directory", path)
        if self.exists(path):
            directory, name = self._resolve_parent(path, changes=True)
            directory.change({name: None})

    def file_id(self, path: str) -> bytes:
        if path in self._directories:
            return b"%020d" % id(self._directories[path])
        return b"%020d" % id(self._find_inode(path))

    def birth_time_ns(self, path: str) -> int:  # noqa: ARG002 -- times are not simulated
        return 0

    def exists(self, path: str) -> bool:
        self._raise_if_powered_off()
        directory, name = _split_path(path)
        return path in self._directories or (
            directory in self._directories
            and name in self._directories[directory].names
        )

    def list(self, directory: str) -> list[str]:
        self._raise_if_powered_off()
        files = list(self._find_directory(directory, directory).names)
        prefix = directory.rstrip("/") + "/"
        inner = [
            path[len(prefix) :]
            for path in self._directories
            if path != "/"
            and path.startswith(prefix)
            and "/" not in path[len(prefix) :]
        ]
        return sorted(files + inner)

    def make_directory(self, path: str, mode: int = 0o700) -> None:  # noqa: ARG002 -- permissions are not simulated
        self._begin_write_or_crash()
        parts = path.strip("/").split("/")
        for depth in range(1, len(parts) + 1):
            self._directories.setdefault(
                "/" + "/".join(parts[:depth]), SimulatedDirectory()
            )

    def sync_directory(self, path: str) -> None:
        self._raise_if_powered_off()
        directory = self._find_directory(path, path)
        self._begin_write_or_crash()
        self.syncs += 1
        directory.sync()

    def probe(self, directory: str) -> None:
        self._raise_if_powered_off()
        self._find_directory(directory, directory)
        self.syncs += 1

    def lock(self, path: str) -> SimulatedLock:
        self._raise_if_powered_off()
        directory, name = _split_path(path)
        if path in self.locked:
            raise BlockingIOError(errno.EAGAIN, "locked", path)
        parent = self._find_directory(directory, path)
        if name not in parent.names:
            parent.change({name: Inode()})
        self.locked.add(path)
        return SimulatedLock(self, path)

    def free_bytes(self, directory: str) -> int:
        self._raise_if_powered_off()
        self._find_directory(directory, directory)
        return _FREE_BYTES

    def total_bytes(self, directory: str) -> int:  # noqa: ARG002 -- it has no fixed size
        return 0

    def file_system_id(self, directory: str) -> int:  # noqa: ARG002 -- there is only one
        return 0

    # -- Operations on open files ------------------------------------------------------

    def append(self, inode: Inode, data: bytes) -> None:
        self._raise_if_powered_off()
        try:
            self._begin_write_or_crash()
        except SimulatedCrash:
            # The power fails during the write, so only part of it is stored.
            written = self._random.randint(0, len(data))
            if written < min(len(data), inode.preallocated):
                written = _round_down_to_sector(len(inode.data), written)
            inode.append(data[:written])
            raise
        inode.append(data)

    def preallocate(self, inode: Inode, size: int) -> bool:
        """
        Preallocate ``size`` zero bytes in a file.

        If the power fails during the call, only some of them are allocated.
        """
        self._raise_if_powered_off()
        try:
            self._begin_write_or_crash()
        except SimulatedCrash:
            inode.preallocated += self._random.randint(0, size)
            raise
        inode.preallocated += size
        return True

    def truncate_preallocated(self, inode: Inode) -> None:
        self._begin_write_or_crash()
        self._truncate_and_sync(inode, len(inode.data))

    def _truncate_and_sync(self, inode: Inode, size: int) -> None:
        inode.truncate(size)
        self.sync(inode)

    def sync(self, inode: Inode) -> None:
        self._begin_write_or_crash()
        self.syncs += 1
        if not inode.unsyncable:
            self._mark_durable(inode)

    @staticmethod
    def _mark_durable(inode: Inode) -> None:
        inode.synced = len(inode.data)
        inode.synced_size = inode.size

    # -- Crashes -----------------------------------------------------------------------

    def power_cut(self) -> None:
        """
        Lose some or all data that was not fsynced, and invalidate handles and locks.
        """
        self._crash_during_pending_job()
        random = self._random
        undone = False
        for directory in self._directories.values():
            if directory.steps:
                kept = random.randint(0, len(directory.steps))
                undone = undone or kept < len(directory.steps)
                for step in directory.steps[:kept]:
                    apply_changes(directory.durable, step)
                directory.names = dict(directory.durable)
                directory.steps.clear()
        self.undone += undone
        tears = list(map(self._tear_unsynced_data, self._all_inodes()))
        self.torn += any(tears)
        self._reboot()

    def process_exit(self) -> None:
        """
        Simulate a process exit without a power loss, which keeps all written data.

        Data whose fsync failed stays readable from the page cache until
        :meth:`drop_cache`.
        """
        self._crash_during_pending_job()
        self._reboot()

    def _crash_during_pending_job(self) -> None:
        """
        Run the storage worker's pending job, and crash at a random disk operation.
        """
        job, self.job = self.job, None
        if job is not None:
            self.crash_after = self._random.randrange(_CALLS_IN_JOB)
            # Ignore errors from the interrupted storage job, because the process that
            # would receive them has crashed.
            with suppress(Exception, SimulatedCrash):
                job()

    def _reboot(self) -> None:
        self.boot += 1
        self.locked.clear()
        self._dead = False
        self.crash_after = -1

    def _tear_unsynced_data(self, inode: Inode) -> bool:
        """
        Discard a random part of the bytes of a file that were not fsynced.

        :returns: True if this leaves a torn write, with some bytes kept and others
            lost.
        """
        inode.unsyncable = False
        unsynced = len(inode.data) - inode.synced
        if unsynced == 0:
            return False
        choice = self._random.random()
        if choice < 0.25:
            kept = 0
        elif choice < 0.5:
            kept = unsynced
        else:
            kept = self._random.randint(0, unsynced)
        if kept < unsynced and inode.synced_size > inode.synced:
            kept = _round_down_to_sector(inode.synced, kept)
        del inode.data[inode.synced + kept :]
        if inode.preallocated and inode.synced_size == inode.synced:
            # The preallocation was not fsynced either, so it may also be lost.
            inode.preallocated = self._random.choice((0, inode.preallocated))
            if inode.preallocated and kept < unsynced:
                del inode.data[
                    inode.synced + _round_down_to_sector(inode.synced, kept) :
                ]
        elif inode.synced_size > inode.synced:
            # The write went into preallocated space, so the file keeps its length.
            # Earlier sectors can be lost while later ones survive, so replace some with
            # zeros.
            missing = self._random.choice((0, self._random.randint(0, kept)))
            missing = _round_down_to_sector(inode.synced, missing)
            inode.data[inode.synced : inode.synced + missing] = bytes(missing)
            inode.preallocated = max(0, inode.synced_size - len(inode.data))
        elif kept < unsynced and self._random.randrange(8) < _ZEROS_IN_8:
            # The file's new length reached the disk, but its data did not.
            del inode.data[inode.synced + _round_down_to_sector(inode.synced, kept) :]
            inode.data += bytes(inode.synced + unsynced - len(inode.data))
        inode.synced = len(inode.data)
        inode.synced_size = inode.size
        return 0 < kept < unsynced

    def _all_inodes(self) -> Iterator[Inode]:
        for directory in self._directories.values():
            yield from directory.names.values()

    # -- Helpers -----------------------------------------------------------------------

    def _raise_if_powered_off(self) -> None:
        if self._dead:
            raise SimulatedCrash

    def _begin_write_or_crash(self) -> None:
        """
        Count a disk-modifying operation, and raise SimulatedCrash if power fails now.
        """
        self._raise_if_powered_off()
        if self.crash_after >= 0:
            if self.crash_after == 0:
                self._dead = True
                raise SimulatedCrash
            self.crash_after -= 1

    def _find_directory(self, directory: str, path: str) -> SimulatedDirectory:
        found = self._directories.get(directory)
        if found is None:
            raise FileNotFoundError(errno.ENOENT, "no such file or directory", path)
        return found

    def _resolve_parent(
        self, path: str, *, changes: bool = False
    ) -> tuple[SimulatedDirectory, str]:
        self._raise_if_powered_off()
        if changes:
            self._begin_write_or_crash()
        directory, name = _split_path(path)
        return self._find_directory(directory, path), name

    def _find_inode(self, path: str, *, changes: bool = False) -> Inode:
        directory, name = self._resolve_parent(path, changes=changes)
        inode = directory.names.get(name)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "no such file or directory", path)
        return inode


class SimulatedFile:
    """
    A simulated file opened for appending.

    It implements :class:`kvd.base.disk.AppendFile`.
    """

    def __init__(self, disk: SimulatedDisk, inode: Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._boot = disk.boot
        self._open = True

    def append(self, data: bytes) -> None:
        self._get_disk_or_raise_if_closed().append(self._inode, data)

    def preallocate(self, size: int) -> bool:
        return self._get_disk_or_raise_if_closed().preallocate(self._inode, size)

    def truncate_preallocated(self) -> None:
        self._get_disk_or_raise_if_closed().truncate_preallocated(self._inode)

    def sync(self) -> None:
        self._get_disk_or_raise_if_closed().sync(self._inode)

    def close(self) -> None:
        if self._boot == self._disk.boot:
            self._open = False

    def _get_disk_or_raise_if_closed(self) -> SimulatedDisk:
        """Return the disk, or raise if the file is closed or predates a restart."""
        if self._boot != self._disk.boot:
            raise SimulatedCrash
        if not self._open:
            raise ValueError("the file is closed")
        return self._disk


@attrs.define(eq=False, repr=False)
class SimulatedOpenFile:
    """
    A simulated file opened for reading.

    It implements :class:`kvd.base.disk.OpenFile`.
    """

    _disk: SimulatedDisk
    _inode: Inode

    def size(self) -> int:
        return self._inode.size

    def read(self, offset: int, size: int) -> bytes:
        return self._disk.read_from(self._inode, offset, size)

    def close(self) -> None:
        """Do nothing, because the simulated disk does not track open files."""


class SimulatedLock:
    """
    A simulated file lock, which implements :class:`kvd.base.disk.FileLock`.
    """

    def __init__(self, disk: SimulatedDisk, path: str) -> None:
        self._disk = disk
        self._path = path
        self._boot = disk.boot

    def release(self) -> None:
        if self._boot == self._disk.boot:
            self._disk.locked.discard(self._path)
