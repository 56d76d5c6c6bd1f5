"""Reports what a data directory holds, without opening its storage."""

import os
from pathlib import Path
from typing import Final

import attrs

from kvd.base.disk import RealDisk
from kvd.errors import StorageError
from kvd.replica.storage.data_dir import DataDir, StorageSettings
from kvd.replica.storage.etcd_files import DATABASE, is_unconverted, reject_etcd_files
lazy from kvd.features.backup.restore import etcdutl_output

IDENTITY_FILE: Final = "member/identity"
PROXY_DIRECTORY: Final = "proxy"


@attrs.frozen
class DirectoryInspector:
    """
    Reads data directories. It changes nothing.

    :param run_dir: the directory to which paths are relative.
    """

    _run_dir: str = ""

    def is_new(self, data_dir: str) -> bool:
        """Return whether a data directory holds no member yet."""
        if os.path.exists(self._join(data_dir, IDENTITY_FILE)):
            return False
        try:
            reject_etcd_files(RealDisk(), os.path.abspath(self._join(data_dir)))
        except StorageError:
            # The directory has etcd's files. That error is reported later, when it is
            # opened.
            return False
        except PermissionError:
            # Only etcd's own user can look inside its directory.
            return not os.path.isdir(self._join(data_dir))
        except OSError:
            pass
        return True

    def is_proxy(self, data_dir: str) -> bool:
        """Return whether a data directory belongs to a proxy."""
        return os.path.exists(self._join(data_dir, PROXY_DIRECTORY))

    def is_usable(self, data_dir: str, wal_dir: str) -> bool:
        """Return whether a directory has kvd's data, or data that a start converts."""
        disk = RealDisk()
        data_dir = os.path.abspath(self._join(data_dir))
        wal_dir = wal_dir and os.path.abspath(self._join(wal_dir))
        data = DataDir(disk, StorageSettings(data_dir=data_dir, wal_dir=wal_dir))
        try:
            if not is_unconverted(disk, data_dir):
                return disk.exists(data.identity_path)
            if disk.exists(f"{data_dir}/{DATABASE}"):
                etcdutl_output.read_restored_cluster(disk, data)
        except OSError, StorageError:
            return False
        return True

    def is_unused_restore(self, data_dir: str, wal_dir: str) -> bool:
        """Return whether etcd's tools restored a directory, and no member ran on it."""
        is_converted = os.path.exists(self._join(data_dir, IDENTITY_FILE))
        return not is_converted and self.is_usable(data_dir, wal_dir)

    def is_newer(self, directory: str, data_dir: str, wal_dir: str) -> bool:
        """Return whether a directory was put in place after a member's last write."""
        member = self._join(data_dir, "member")
        wal = self._join(wal_dir) if wal_dir else os.path.join(member, "wal")
        try:
            files = [*Path(member).iterdir(), *Path(wal).iterdir()]
            used_ns = max(file.stat().st_mtime_ns for file in files)
            return os.stat(self._join(directory)).st_ctime_ns > used_ns
        except OSError, ValueError:
            return False

    def _join(self, *parts: str) -> str:
        return os.path.join(self._run_dir, *parts)
