"""A consistent view of the files of a member that may be running."""

from __future__ import annotations

from kvd.replica.storage.data_dir import TEMPORARY, DataDir, storage_error_from
from kvd.replica.storage.disk import Disk, OpenFile
from kvd.replica.storage.segments import list_segments
from kvd.replica.storage.snapshots import durable_snapshot_names


class LiveView:
    """
    A view of one moment; provides :class:`kvd.replica.storage.disk.ReadableDisk`, without
    the member's lock.

    Files are held open, so that it does not matter when the member renames or removes
    one, and a file ends where it ended when it was first held, however it grows. The
    snapshots are listed before the log: then the log goes back to the newest of them,
    unless the member made two more in between.

    :ivar snapshots: names of durable snapshots, newest first.
    :ivar log: names in the log's folder.
    """

    def __init__(self, disk: Disk, data: DataDir) -> None:
        self._disk = disk
        self._open_files: dict[str, tuple[OpenFile, int]] = {}
        self._data = data
        self.snapshots: list[str] = []
        self.log: list[str] = []

    def open_files(self) -> None:
        """
        List the files, and hold those that are needed if the newest snapshot is good.

        :raises StorageError: a file is missing, perhaps removed meanwhile, or is no regular
            file.
        """
        data = self._data
        self.snapshots = durable_snapshot_names(self._list(data.snap_dir))
        index = 0
        for name in self.snapshots[:1]:
            index = _snapshot_index(name)
            self._open_file(f"{data.snap_dir}/{name}")
        self.log = self._list(data.wal_dir)
        for segment in reversed(list_segments(data.wal_dir, self.log)):
            self._open_file(segment.path)
            if segment.first_index <= index + 1:
                break

    def has_next_segment(self, path: str) -> bool:
        """
        True if the log's next segment, which a seal promises, was there, or is by now: the
        member may have sealed the last one since it was held.
        """
        directory, _, name = path.rpartition("/")
        if name + TEMPORARY in self.log:
            return True
        now = self._list(directory)
        return name in now or name + TEMPORARY in now

    def size(self, path: str) -> int:
        return self._open_file(path)[1]

    def read(self, path: str, offset: int, size: int) -> bytes:
        file, end = self._open_file(path)
        return file.read(offset, min(size, end - offset))

    def close(self) -> None:
        """Release all held files."""
        while self._open_files:
            _, (file, _) = self._open_files.popitem()
            file.close()

    def _list(self, directory: str) -> list[str]:
        try:
            return self._disk.list(directory)
        except OSError as error:
            raise storage_error_from(error, directory) from error

    def _open_file(self, path: str) -> tuple[OpenFile, int]:
        held = self._open_files.get(path)
        if held is None:
            try:
                file = self._disk.open_for_reading(path)
                held = self._open_files[path] = (file, file.size())
            except OSError as error:
                raise storage_error_from(error, path) from error
        return held


def _snapshot_index(name: str) -> int:
    """The index that a snapshot's name says; 0 for another name, and none is lower."""
    try:
        return int(name[:16], 16)
    except ValueError:
        return 0
