"""
Remembers across restarts how large a store the data disk has sustained.

The cluster compacts its history to fit the peak of each voter. A member that restarts
while another program fills its disk would otherwise report that shortage as its peak,
and the history of all members would be erased.

The file is only a hint. A bad one is ignored, and so is a copy, which may be on a
smaller disk.
"""

from contextlib import suppress

from kvd.base.disk import Disk
from kvd.replica.disk_budget import DiskUsage
from kvd.replica.storage.data_dir import DataDir
from kvd.replica.storage.stamped_file import StampedFile


class DiskPeak:
    """The file ``member/peak``. Methods block, so use the disk thread."""

    def __init__(self, disk: Disk, data: DataDir) -> None:
        self._disk = disk
        self._directory = data.snap_dir
        self._file = StampedFile(disk, f"{data.member_dir}/peak")
        self._stored_bytes: int | None = None

    def update(self, usage: DiskUsage) -> int:
        """Store a peak that has grown by a tenth. Return the stored one, or 0."""
        total_bytes = self._disk.total_bytes(self._directory)
        if not total_bytes:
            return 0  # Nothing would reveal that this disk has shrunk.
        stored = self._read() if self._stored_bytes is None else self._stored_bytes
        if usage.quota_bytes > stored + stored // 10:
            with suppress(OSError):
                self._file.write(b"%d\n" % usage.quota_bytes)
                stored = usage.quota_bytes
        self._stored_bytes = stored
        return min(stored, usage.quota_bytes_for(total_bytes))

    def _read(self) -> int:
        try:
            return max(0, int(self._file.read() or b"0"))
        except OSError, ValueError:
            return 0
