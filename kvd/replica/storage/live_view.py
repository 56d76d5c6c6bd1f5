"""A consistent view of the files of a member that may be running."""

from __future__ import annotations

from kvd.replica.storage.data_dir import TEMPORARY, DataDir, refused
from kvd.replica.storage.disk import Disk, HeldFile
from kvd.replica.storage.segments import list_segments
from kvd.replica.storage.snapshots import durable_names


class View:
    """
    A view of one moment; provides :class:`kvd.replica.storage.disk.Readable`, without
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
        self._held: dict[str, tuple[HeldFile, int]] = {}
        self._data = data
        self.snapshots: list[str] = []
        self.log: list[str] = []

    def take(self) -> None:
        """
        List the files, and hold those that are needed if the newest snapshot is good.

        :raises StorageError: a file is missing, perhaps removed meanwhile, or is no regular
            file.
        """
        data = self._data
        self.snapshots = durable_names(self._list(data.snap_folder))
        index = 0
        for name in self.snapshots[:1]:
            index = _index_of(name)
            self._file(f"{data.snap_folder}/{name}")
        self.log = self._list(data.wal_folder)
        for segment in reversed(list_segments(data.wal_folder, self.log)):
            self._file(segment.path)
            if segment.first_index <= index + 1:
                break

    def has_promised(self, path: str) -> bool:
        """
        True if the log's next segment, which a seal promises, was there, or is by now: the
        member may have sealed the last one since it was held.
        """
        folder, _, name = path.rpartition("/")
        if name + TEMPORARY in self.log:
            return True
        now = self._list(folder)
        return name in now or name + TEMPORARY in now

    def size(self, path: str) -> int:
        return self._file(path)[1]

    def read(self, path: str, offset: int, size: int) -> bytes:
        file, end = self._file(path)
        return file.read(offset, min(size, end - offset))

    def close(self) -> None:
        """Release all held files."""
        while self._held:
            _, (file, _) = self._held.popitem()
            file.close()

    def _list(self, folder: str) -> list[str]:
        try:
            return self._disk.list(folder)
        except OSError as error:
            raise refused(error, folder) from error

    def _file(self, path: str) -> tuple[HeldFile, int]:
        held = self._held.get(path)
        if held is None:
            try:
                file = self._disk.hold(path)
                held = self._held[path] = (file, file.size())
            except OSError as error:
                raise refused(error, path) from error
        return held


def _index_of(name: str) -> int:
    """The index that a snapshot's name says; 0 for another name, and none is lower."""
    try:
        return int(name[:16], 16)
    except ValueError:
        return 0
