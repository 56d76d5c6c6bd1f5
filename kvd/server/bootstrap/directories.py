"""The folders of a member's data, as its configuration names them."""

from __future__ import annotations

import os

from kvd.config import Config
from kvd.errors import KvdError, StorageError
from kvd.replica.storage.data_dir import StorageSettings


def storage_settings(config: Config) -> StorageSettings:
    """
    The storage settings of a configuration; folders are made absolute against the
    present working folder.
    """
    return StorageSettings(
        data_dir=os.path.abspath(config.data_dir),
        wal_dir=os.path.abspath(config.wal_dir) if config.wal_dir else "",
        segment_bytes=config.segment_bytes,
        ahead_bytes=config.segment_preallocate_bytes,
        snapshots_keep=config.max_snapshots,
        wals_keep=config.max_wals,
        floor_bytes=config.disk_reserve_bytes,
    )


def describe_storage_error(config: Config, error: KvdError) -> str:
    """
    Describe why a member cannot use its files: option, path and reason, each once.
    """
    settings = storage_settings(config)
    path = error.path if isinstance(error, StorageError) else ""
    directories = [(settings.data_dir, "data-dir")]
    if settings.wal_dir:
        directories.append((settings.wal_dir, "wal-dir"))
    # The inner one first, should one of them lie in the other.
    for directory, option in sorted(directories, reverse=True):
        if _is_within(path, directory):
            return f"{option}: {error}"
    for directory, option in directories:
        if path and _is_within(directory, path):
            return f"{option} {directory}: {error}"
    return f"data-dir {settings.data_dir}: {error}"


def _is_within(path: str, directory: str) -> bool:
    return path == directory or path.startswith(directory.rstrip("/") + "/")
