"""A consistent view of the files of a member that may be running."""

from kvd.base.atomic_file import TEMPORARY
from kvd.base.disk import Disk, OpenFile
from kvd.replica.storage.data_dir import DataDir, storage_error_from
from kvd.replica.storage.segments import list_segments
from kvd.replica.storage.snapshots import durable_snapshot_names


class LiveDataDirView:
    """
    A point-in-time, read-only view of a member's files, taken without its lock.

    Files are kept open, so they stay readable if the member renames or deletes them.
    Each is read only up to the size it had when it was opened.

    Snapshots are listed before the WAL. The listed WAL segments therefore reach back to
    the newest listed snapshot, unless the member took two more snapshots in between.

    :ivar snapshots: the file names of the durable snapshots, newest first.
    :ivar log: the file names in the WAL directory.
    """

    def __init__(self, disk: Disk, data: DataDir) -> None:
        self._disk = disk
        self._open_files: dict[str, tuple[OpenFile, int]] = {}
        self._data = data
        self.snapshots: list[str] = []
        self.log: list[str] = []

    def open_files(self) -> None:
        """
        List the files, and open the newest snapshot and the WAL segments after it.

        :raises StorageError: a file is not a regular file, or has been deleted
            meanwhile.
        """
        data = self._data
        self.snapshots = durable_snapshot_names(self._list_directory(data.snap_dir))
        index = 0
        for name in self.snapshots[:1]:
            index = _snapshot_index(name)
            self._open_file(f"{data.snap_dir}/{name}")
        self.log = self._list_directory(data.wal_dir)
        for segment in reversed(list_segments(data.wal_dir, self.log)):
            self._open_file(segment.path)
            if segment.first_index <= index + 1:
                break

    def has_next_segment(self, path: str) -> bool:
        """
        Return whether the WAL segment that must follow a completed segment exists.

        The directory is listed again, because the running member may have created that
        segment after this view was taken.
        """
        directory, _, name = path.rpartition("/")
        if name + TEMPORARY in self.log:
            return True
        now = self._list_directory(directory)
        return name in now or name + TEMPORARY in now

    def size(self, path: str) -> int:
        _, size = self._open_file(path)
        return size

    def read(self, path: str, offset: int, size: int) -> bytes:
        file, end = self._open_file(path)
        return file.read(offset, min(size, end - offset))

    def close(self) -> None:
        """Close the snapshot and WAL files that this view has opened."""
        while self._open_files:
            _, (file, _) = self._open_files.popitem()
            file.close()

    def _list_directory(self, directory: str) -> list[str]:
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
    """Parse the Raft index from a snapshot's file name, or return 0 if it has none."""
    try:
        return int(name[:16], 16)
    except ValueError:
        return 0
