"""
Small files that can tell themselves from their copies.

``tar``, ``cp`` and ``rsync`` preserve a file's content, owner and modification time,
but not its birth time. A *stamped* file therefore starts with a line that holds its own
birth time. Inode numbers would not do, because they are reused. Neither would the
change time, because ``chown`` and Kubernetes' ``fsGroup`` update it.

A snapshot of a whole disk keeps birth times, and some file systems have none. Such
copies pass for the original.
"""

from typing import Final

import attrs

from kvd.base.atomic_file import TEMPORARY, atomic_writer
from kvd.base.disk import Disk

_BYTES_MAX: Final = 4096


@attrs.frozen
class StampedFile:
    """A file that holds its own birth time. Methods block, and raise ``OSError``."""

    _disk: Disk
    _path: str

    def write(self, content: bytes = b"") -> None:
        """Atomically replace the file with a new one."""
        with atomic_writer(self._disk, self._path) as write:
            write(self._stamp_of(self._path + TEMPORARY) + content)
        # A Windows share gives a renamed file the birth time of the one it replaces.
        if self.is_copy():
            self.remove()

    def read(self) -> bytes | None:
        """Return the content, or None if the file is missing or may be a copy."""
        if not self._disk.exists(self._path):
            return None
        data = self._disk.read(self._path, 0, _BYTES_MAX)
        stamp = self._stamp_of(self._path)
        return data.removeprefix(stamp) if data.startswith(stamp) else None

    def is_copy(self) -> bool:
        """Return True if the file exists, and another program has created it."""
        return bool(self._disk.birth_time_ns(self._path)) and self.read() is None

    def remove(self) -> None:
        self._disk.remove(self._path)

    def _stamp_of(self, path: str) -> bytes:
        return b"%d\n" % self._disk.birth_time_ns(path)
