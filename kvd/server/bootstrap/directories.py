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
        data_folder=os.path.abspath(config.data_dir),
        wal_folder=os.path.abspath(config.wal_dir) if config.wal_dir else "",
        segment_bytes=config.segment_bytes,
        ahead_bytes=config.segment_preallocate_bytes,
        snapshots_keep=config.max_snapshots,
        wals_keep=config.max_wals,
        floor_bytes=config.disk_reserve_bytes,
    )


def folder_problem(config: Config, error: KvdError) -> str:
    """
    Describe why a member cannot use its files: option, path and reason, each once.
    """
    settings = storage_settings(config)
    path = error.path if isinstance(error, StorageError) else ""
    folders = [(settings.data_folder, "data-dir")]
    if settings.wal_folder:
        folders.append((settings.wal_folder, "wal-dir"))
    # The inner one first, should one of them lie in the other.
    for folder, option in sorted(folders, reverse=True):
        if _within(path, folder):
            return f"{option}: {error}"
    for folder, option in folders:
        if path and _within(folder, path):
            return f"{option} {folder}: {error}"
    return f"data-dir {settings.data_folder}: {error}"


def _within(path: str, folder: str) -> bool:
    return path == folder or path.startswith(folder.rstrip("/") + "/")
