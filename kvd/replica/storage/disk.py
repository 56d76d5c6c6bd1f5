"""
The interface of a disk, and the real one, the only code that opens files.

All calls block and run on the worker's thread. A failure is an ``OSError``.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol


class AppendFile(Protocol):
    """A file open for appending, and nothing else."""

    def append(self, data: bytes) -> None:
        """
        Write all data (short writes and EINTR are continued) behind what was appended
        before; the first behind what the file had when it was opened.
        """

    def allocate(self, size: int) -> bool:
        """
        Make the file longer by ``size`` bytes of zeros, into which is appended from now
        on; durable with the next sync. After a power cut there are zeros, or what was
        appended, or the file is shorter. False if the file system cannot, has no room,
        or is not known to sync what is appended there: then the file is as long as
        before.
        """

    def trim(self) -> None:
        """Cut the file behind what was appended, and sync it."""

    def sync(self) -> None:
        """Call fdatasync: appended data survives a power cut."""

    def close(self) -> None: ...


class OpenFile(Protocol):
    """A file held open for reading: it can be read when its name is gone, too."""

    def size(self) -> int: ...

    def read(self, offset: int, size: int) -> bytes:
        """
        Read at most ``size`` bytes from ``offset``; fewer only at the end of file.
        """

    def close(self) -> None: ...


class Lock(Protocol):
    def release(self) -> None: ...


class ReadableDisk(Protocol):
    """The part of a disk that readers need."""

    def size(self, path: str) -> int: ...

    def read(self, path: str, offset: int, size: int) -> bytes:
        """
        Read at most ``size`` bytes from ``offset``; fewer only at the end of file.
        """


class Disk(ReadableDisk, Protocol):
    """A disk; paths are absolute strings, folders are not followed by a slash."""

    def create(self, path: str) -> AppendFile:
        """Create a new file; FileExistsError if there is one."""

    def append_to(self, path: str) -> AppendFile:
        """Open an existing file, positioned at its end."""

    def open_for_reading(self, path: str) -> OpenFile:
        """
        Open an existing file for reading; OSError if it is a symbolic link, or no
        regular file.
        """

    def truncate(self, path: str, size: int) -> None:
        """Cut to ``size`` bytes and sync the file."""

    def drop_cache(self, path: str) -> None:
        """
        Sync a file, and drop what memory holds of it, so that the disk itself is read.

        After a failed sync memory still shows what never arrived, to a new process, too,
        and the next sync says that all is well.
        """

    def rename(self, old: str, new: str) -> None:
        """
        Replace ``new`` if it exists; durable only after ``sync_directory``. A folder
        replaces an empty one only.
        """

    def remove(self, path: str) -> None: ...

    def exists(self, path: str) -> bool: ...

    def list(self, directory: str) -> list[str]:
        """The names in a folder, sorted."""

    def make_directory(self, path: str, mode: int = 0o700) -> None:
        """
        Create a folder with its parents, each synced, and then its name; no error if it
        exists.
        """

    def remove_directory(self, path: str) -> None:
        """Remove an empty folder."""

    def sync_directory(self, path: str) -> None: ...

    def lock(self, path: str) -> Lock:
        """
        Take an exclusive lock, held until released; BlockingIOError if it is taken.
        """

    def free_bytes(self, directory: str) -> int: ...


DISK_FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT})

_ZEROS_MAX: Final = 1 << 20  # written at one time

# Errors of posix_fallocate that mean: there is no room, or the file system cannot do it.
_NOT_ALLOCATED: Final = frozenset(
    {
        errno.ENOSPC,
        errno.EDQUOT,
        errno.EFBIG,
        errno.EBADF,  # see _fallocate
        errno.EOPNOTSUPP,
        errno.ENOSYS,
        errno.EINVAL,
        errno.ENODEV,
    }
)


class _AddPathToErrors:
    """Adds the path of a file to the errors of what is done with it."""

    def __init__(self, path: str) -> None:
        self._path = path

    def __enter__(self) -> None: ...

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        if isinstance(error, OSError):
            error.filename = self._path


class _RealFile:
    """
    Provides :class:`AppendFile` and :class:`OpenFile`.

    The descriptor's own offset is where the next bytes go: with ``O_APPEND`` they would
    go behind what is allocated.
    """

    def __init__(self, descriptor: int, path: str, sysfs_dir: str) -> None:
        self._descriptor = descriptor
        self._add_path_to_errors = _AddPathToErrors(path)
        self._sysfs_dir = sysfs_dir

    def append(self, data: bytes) -> None:
        # A signal does not interrupt os.write (PEP 475); a short write is continued.
        try:
            written = os.write(self._descriptor, data)
            if written != len(data):
                rest = memoryview(data)[written:]
                while rest:
                    # Not within the slice: native code would evaluate that twice.
                    written = os.write(self._descriptor, rest)
                    rest = rest[written:]
        except OSError:
            with (
                self._add_path_to_errors
            ):  # only here: each write to the log would pay for it
                raise

    def allocate(self, size: int) -> bool:
        with self._add_path_to_errors:
            status = os.fstat(self._descriptor)
            allocate = _choose_allocator(self._sysfs_dir, status.st_dev)
            if allocate is None:
                return False
            end = status.st_size
            try:
                allocate(self._descriptor, end, size)
            except OSError as error:
                if error.errno not in _NOT_ALLOCATED:
                    raise
                # A full disk may have allocated a part: give it back to other files.
                os.ftruncate(self._descriptor, end)
                return False
        return True

    def trim(self) -> None:
        with self._add_path_to_errors:
            os.ftruncate(self._descriptor, os.lseek(self._descriptor, 0, os.SEEK_CUR))
            os.fsync(self._descriptor)

    def sync(self) -> None:
        try:
            os.fdatasync(self._descriptor)
        except OSError:
            with self._add_path_to_errors:
                raise

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def read(self, offset: int, size: int) -> bytes:
        with self._add_path_to_errors:
            return _read(self._descriptor, offset, size)

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


class _RealLock:
    """Provides :class:`Lock`; the kernel lets go when the process ends, too."""

    def __init__(self) -> None:
        self._descriptors: list[int] = []

    def take(self, path: str, flags: int) -> int:
        """Lock a file or folder until :meth:`release`; returns its descriptor."""
        descriptor = os.open(path, flags | os.O_CLOEXEC, 0o600)
        self._descriptors.append(descriptor)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return descriptor

    def release(self) -> None:
        while self._descriptors:
            os.close(self._descriptors.pop())


class RealDisk:
    """
    Provides :class:`Disk` on the operating system's files.

    :param sysfs_dir: the folder in which Linux describes its devices and file systems.
    """

    def __init__(self, sysfs_dir: str = "/sys") -> None:
        self._sysfs_dir = sysfs_dir

    def create(self, path: str) -> AppendFile:
        return self._append_file(path, os.O_CREAT | os.O_EXCL)

    def append_to(self, path: str) -> AppendFile:
        return self._append_file(path, 0)

    def size(self, path: str) -> int:
        return os.stat(path).st_size

    def read(self, path: str, offset: int, size: int) -> bytes:
        with _open_descriptor(path, os.O_RDONLY) as descriptor:
            return _read(descriptor, offset, size)

    def open_for_reading(self, path: str) -> OpenFile:
        # Without O_NONBLOCK, opening a pipe would wait for its writer.
        flags = os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
        try:
            descriptor = os.open(path, flags)
        except OSError as error:
            if error.errno == errno.ELOOP:
                raise OSError(
                    errno.ELOOP, "expected a regular file, found a symbolic link", path
                ) from None
            raise
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            raise OSError(errno.EINVAL, "not a regular file", path)
        return _RealFile(descriptor, path, self._sysfs_dir)

    def truncate(self, path: str, size: int) -> None:
        with _open_descriptor(path, os.O_WRONLY) as descriptor:
            os.ftruncate(descriptor, size)
            os.fsync(descriptor)

    def drop_cache(self, path: str) -> None:
        with _open_descriptor(path, os.O_WRONLY) as descriptor:
            os.fdatasync(descriptor)
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new)

    def remove(self, path: str) -> None:
        os.unlink(path)

    def exists(self, path: str) -> bool:
        # os.path.exists is also false where only the permission to look is missing.
        try:
            os.stat(path)
        except FileNotFoundError:
            return False
        return True

    def list(self, directory: str) -> list[str]:
        return sorted(os.listdir(directory))

    def make_directory(self, path: str, mode: int = 0o700) -> None:
        missing = []
        while not os.path.isdir(path):
            missing.append(path)
            path = os.path.dirname(path)
        for directory in reversed(missing):
            os.mkdir(directory, mode)
            # Without a journal the name alone would be durable, and lead to nothing.
            self.sync_directory(directory)
            self.sync_directory(os.path.dirname(directory))

    def remove_directory(self, path: str) -> None:
        os.rmdir(path)

    def sync_directory(self, path: str) -> None:
        with _open_descriptor(path, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
            os.fsync(descriptor)

    def lock(self, path: str) -> Lock:
        lock = _RealLock()
        try:
            # Lock the folder, too: an operator may take the lock file for stale and remove it.
            try:
                lock.take(os.path.dirname(path), os.O_RDONLY | os.O_DIRECTORY)
            except BlockingIOError:
                raise
            except OSError:
                pass  # a network file system, as a rule: it locks files alone
            descriptor = lock.take(path, os.O_RDWR | os.O_CREAT)
            os.ftruncate(descriptor, 0)
            os.write(descriptor, b"%d\n" % os.getpid())
        except OSError as error:
            lock.release()
            error.filename = path
            raise
        return lock

    def free_bytes(self, directory: str) -> int:
        found = os.statvfs(directory)
        return found.f_bavail * found.f_frsize

    def _append_file(self, path: str, flags: int) -> AppendFile:
        flags |= os.O_WRONLY | os.O_CLOEXEC
        descriptor = os.open(path, flags, 0o600)
        os.lseek(descriptor, 0, os.SEEK_END)
        return _RealFile(descriptor, path, self._sysfs_dir)


@contextmanager
def _open_descriptor(path: str, flags: int) -> Iterator[int]:
    """Open a file or a folder for one use; an error of that names it."""
    descriptor = os.open(path, flags | os.O_CLOEXEC)
    try:
        with _AddPathToErrors(path):
            yield descriptor
    finally:
        os.close(descriptor)


def _choose_allocator(
    sysfs_dir: str, device: int
) -> Callable[[int, int, int], None] | None:
    """
    Find a way to allocate space such that fdatasync keeps what is written into it later.

    On XFS, and on ext4 with a journal, space may just be reserved. On ext4 without a journal
    fdatasync of many kernels (6.1.176 is one) leaves out the inode, which after a power cut
    still says that nothing was written there: so zeros are written first. None for other
    file systems, of which this is not known.
    """
    number = f"{os.major(device)}:{os.minor(device)}"
    name = os.path.basename(os.path.realpath(f"{sysfs_dir}/dev/block/{number}"))
    try:
        with open(f"{sysfs_dir}/fs/ext4/{name}/journal_task") as file:
            return _write_zeros if file.read().strip() == "<none>" else _fallocate
    except OSError:
        return _fallocate if os.path.exists(f"{sysfs_dir}/fs/xfs/{name}") else None


def _write_zeros(descriptor: int, offset: int, size: int) -> None:
    """Write zeros, and make them durable with the inode, which no later sync needs then."""
    end = offset + size
    while offset < end:
        offset += os.pwrite(descriptor, bytes(min(end - offset, _ZEROS_MAX)), offset)
    os.fsync(descriptor)


def _fallocate(descriptor: int, offset: int, size: int) -> None:
    """
    Call posix_fallocate, but not glibc's imitation of it.

    Where a file system cannot allocate, glibc writes into each block instead, which is
    slow, and may leave anything there after a power cut. It refuses to with ``O_APPEND``.
    """
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
    fcntl.fcntl(descriptor, fcntl.F_SETFL, flags | os.O_APPEND)
    try:
        os.posix_fallocate(descriptor, offset, size)
    finally:
        fcntl.fcntl(descriptor, fcntl.F_SETFL, flags)


def _read(descriptor: int, offset: int, size: int) -> bytes:
    chunks = []
    while size > 0:
        chunk = os.pread(descriptor, size, offset)
        if not chunk:
            break
        chunks.append(chunk)
        offset += len(chunk)
        size -= len(chunk)
    return chunks[0] if len(chunks) == 1 else b"".join(chunks)
