"""Open files and locks of a simulated disk."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs

from kvd.testing.clock import SimulatedCrash
from kvd.testing.files import Inode

if TYPE_CHECKING:
    from kvd.testing.disk import SimulatedDisk


class SimulatedFile:
    """
    A simulated file opened for appending.

    It implements :class:`kvd.replica.storage.disk.AppendFile`.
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

    It implements :class:`kvd.replica.storage.disk.OpenFile`.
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
    A simulated file lock, which implements :class:`kvd.replica.storage.disk.FileLock`.
    """

    def __init__(self, disk: SimulatedDisk, path: str) -> None:
        self._disk = disk
        self._path = path
        self._boot = disk.boot

    def release(self) -> None:
        if self._boot == self._disk.boot:
            self._disk.locked.discard(self._path)
