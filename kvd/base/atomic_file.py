"""
Replaces a file atomically and durably.

::

    create a temporary file (mode 0600) - write - fsync - rename - fsync the directory

After a failure or a power loss, the path has its complete old or new content. The WAL
and snapshots use the same steps, but spread them over several jobs of the disk thread.
"""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Final

from kvd.base.disk import AppendFile, Disk

TEMPORARY: Final = ".tmp"
"""The suffix of a file that is still being written, and that readers must ignore."""

_BUFFER_BYTES: Final = 64 << 10
# Some network file systems cannot fsync a directory, and a directory that is only
# writable cannot be opened. No other call would make the rename durable there.
_CANNOT_SYNC_DIRECTORY: Final = frozenset({errno.EINVAL, errno.ENOTSUP, errno.EACCES})


def replace_file(disk: Disk, path: str, data: bytes) -> None:
    """Replace or create a file with ``data``. See :func:`atomic_writer`."""
    with atomic_writer(disk, path) as write:
        write(data)


@contextmanager
def atomic_writer(
    disk: Disk,
    path: str,
    *,
    is_shared: bool = False,
    temporary_name: str = "",
    before_rename: Callable[[str], None] | None = None,
) -> Iterator[Callable[[bytes], None]]:
    """
    Yield a function that appends to a new file, which replaces ``path`` on success.

    Only its owner can read the new file. If the block raises, the file is removed.

    :param is_shared: whether other writers may use the directory. The temporary file
        then gets a random name. Otherwise it is ``path`` with ``.tmp`` appended, so
        that the next write removes what a crash has left.
    :param temporary_name: an unused name for the temporary file, instead of those.
    :param before_rename: called with the path of the complete temporary file. If it
        raises, the file is removed.
    :raises OSError: the new content may not be durable.
    """
    directory = os.path.dirname(path) or os.curdir
    if is_shared or temporary_name:
        name = temporary_name or f"tmp{os.urandom(8).hex()}{TEMPORARY}"
        temporary = os.path.join(directory, name)
    else:
        temporary = path + TEMPORARY
        # Never reuse the file, which may be a link or be readable by others.
        if disk.exists(temporary):
            disk.remove(temporary)
    try:
        # A signal can interrupt this call after the file has been created.
        with closing(disk.create(temporary)) as file:
            buffer = _WriteBuffer(file)
            yield buffer.write
            buffer.flush()
            file.sync()
        if before_rename is not None:
            before_rename(temporary)
        disk.rename(temporary, path)
    except BaseException:
        with suppress(OSError):
            disk.remove(temporary)
        raise
    try:
        disk.sync_directory(directory)
    except OSError as error:
        if error.errno not in _CANNOT_SYNC_DIRECTORY:
            raise


class _WriteBuffer:
    """Combines small writes, such as the lines of an export, into one system call."""

    def __init__(self, file: AppendFile) -> None:
        self._file = file
        self._chunks: list[bytes] = []
        self._bytes = 0

    def write(self, data: bytes) -> None:
        self._chunks.append(data)
        self._bytes += len(data)
        if self._bytes >= _BUFFER_BYTES:
            self.flush()

    def flush(self) -> None:
        if self._bytes:
            self._file.append(b"".join(self._chunks))
        self._chunks, self._bytes = [], 0
