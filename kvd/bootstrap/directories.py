"""Derives a member's data and WAL directories from its configuration."""

import os

from kvd.config import Config
from kvd.errors import KvdError, StorageError
from kvd.replica.storage.data_dir import StorageSettings


def storage_settings(config: Config) -> StorageSettings:
    """
    Return the storage settings for a configuration.

    Relative directories are resolved against the current working directory.
    """
    return StorageSettings(
        data_dir=os.path.abspath(config.data_dir),
        wal_dir=os.path.abspath(config.wal_dir) if config.wal_dir else "",
        segment_bytes=config.segment_bytes,
        ahead_bytes=config.segment_preallocate_bytes,
        snapshots_keep=config.max_snapshots,
        wals_keep=config.max_wals,
        reserve_bytes=config.disk_reserve_bytes,
    )


def describe_storage_error(config: Config, error: KvdError) -> str:
    """
    Return a message for a storage error that names the option to check.

    The option (``data-dir`` or ``wal-dir``), the path and the reason each appear once.
    """
    settings = storage_settings(config)
    path = error.path if isinstance(error, StorageError) else ""
    directories = [(settings.data_dir, "data-dir")]
    if settings.wal_dir:
        directories.append((settings.wal_dir, "wal-dir"))
    # If data-dir and wal-dir are nested, blame the inner one for a path that is in
    # both.
    for directory, option in sorted(directories, reverse=True):
        if _is_in_directory(path, directory):
            return f"{option}: {error}"
    for directory, option in directories:
        if path and _is_in_directory(directory, path):
            return f"{option} {directory}: {error}"
    return f"data-dir {settings.data_dir}: {error}"


def _is_in_directory(path: str, directory: str) -> bool:
    return path == directory or path.startswith(directory.rstrip("/") + "/")
