"""
The proxy's data directory, which stores the members' peer URLs across restarts.

::

    <data-dir>/lock             locked while the proxy runs, as by a member
    <data-dir>/proxy/cluster    {"PeerURLs":["http://10.0.0.1:2380",...]}, as in etcd
"""

from kvd.base.atomic_file import replace_file
from kvd.base.disk import Disk, FileLock
from kvd.errors import StorageError
from kvd.replica.storage.data_dir import storage_error_from, take_lock
from kvd.replica.storage.etcd_files import reject_etcd_files
from kvd.server.proxy.documents import BYTES_MAX, decode_peer_urls, encode_peer_urls


class ProxyDataDir:
    """
    Locks, reads and writes a proxy's data directory.

    The methods block, so call them in the worker thread.
    """

    def __init__(self, disk: Disk, data_dir: str) -> None:
        self._disk = disk
        self._data_dir = data_dir
        self._proxy_dir = f"{data_dir}/proxy"
        self._path = f"{self._proxy_dir}/cluster"
        self._lock: FileLock | None = None

    def open(self) -> tuple[str, ...]:
        """
        Create and lock the data directory, and return the saved peer URLs, if any.

        :raises StorageError: the directory is locked by another process, belongs to an
            etcd member, or cannot be read.
        """
        try:
            return self._open()
        except OSError as error:
            self.release()
            raise storage_error_from(error, self._path) from error
        except StorageError:
            self.release()
            raise

    def _open(self) -> tuple[str, ...]:
        disk = self._disk
        reject_etcd_files(disk, self._data_dir)
        disk.make_directory(self._data_dir)
        self._lock = take_lock(disk, self._data_dir)
        disk.make_directory(self._proxy_dir)
        if not disk.exists(self._path):
            return ()
        data = disk.read(self._path, 0, BYTES_MAX + 1)
        try:
            return decode_peer_urls(data)
        except ValueError as error:
            raise StorageError(
                f"{error}; delete this file to make the proxy start from its "
                "configured peer URLs",
                path=self._path,
            ) from error

    def write(self, peer_urls: tuple[str, ...]) -> None:
        """
        Replace the saved peer URLs atomically.

        :raises StorageError: the write failed, and the previous URLs remain.
        """
        try:
            replace_file(self._disk, self._path, encode_peer_urls(peer_urls))
        except OSError as error:
            raise storage_error_from(error, self._path) from error

    def release(self) -> None:
        """Release the lock on the data directory."""
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.release()
