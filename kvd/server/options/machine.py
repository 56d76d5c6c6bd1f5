"""Loads the configuration with this machine's files, addresses and memory limit."""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from kvd.base.disk import RealDisk
from kvd.base.process.cgroup import usable_memory_bytes
from kvd.config.setting import FILE_BYTES_MAX
from kvd.errors import StorageError
from kvd.replica.storage.data_dir import DataDir, StorageSettings
from kvd.replica.storage.etcd_files import DATABASE, is_unconverted, reject_etcd_files
from kvd.server.options.load import Loaded, load, load_directories

IDENTITY_FILE: Final = "member/identity"
PROXY_DIRECTORY: Final = "proxy"
# A documentation address (RFC 5737), used only to look up the default route.
_ROUTE_PROBE_ADDRESS: Final = ("203.0.113.1", 9)


def load_on_this_machine(
    *,
    flags: Sequence[tuple[str, str]],
    environ: Mapping[str, str],
    is_embedded: bool = False,
    run_dir: str = "",
) -> Loaded:
    """
    Call :func:`load`, which does no I/O itself, with the real machine's facts.

    :param run_dir: the directory that the process will change to before it starts.
    """
    return load(
        flags=flags,
        environ=environ,
        read_file=_read_file,
        is_new=lambda path: _is_new_member(os.path.join(run_dir, path)),
        is_proxy=lambda path: _is_proxy(os.path.join(run_dir, path)),
        is_usable=partial(_is_usable, run_dir),
        is_unused_restore=partial(_is_unused_restore, run_dir),
        default_host=_default_route_address,
        memory_limit_bytes=usable_memory_bytes(),
        expand_path=lambda path: _expand_home(path, run_dir),
        is_embedded=is_embedded,
    )


def directories_on_this_machine(
    path: str, *, flags: Sequence[tuple[str, str]], environ: Mapping[str, str]
) -> tuple[str, str]:
    """Call :func:`load_directories` with the real machine's files."""
    return load_directories(
        path,
        flags=flags,
        environ=environ,
        read_file=_read_file,
        is_new=_is_new_member,
        is_usable=partial(_is_usable, ""),
        expand_path=lambda path: _expand_home(path, ""),
    )


def _expand_home(path: str, run_dir: str) -> str:
    """Expand ``~``, unless an earlier release has created a directory of that name."""
    exists = os.path.lexists(os.path.join(run_dir, path))
    return path if exists else os.path.expanduser(path)


def _read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read(FILE_BYTES_MAX + 1)


def _default_route_address() -> str:
    """Return the local address of the default route, without sending any packets."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(_ROUTE_PROBE_ADDRESS)
        except OSError:
            return ""
        return str(probe.getsockname()[0])


def _is_new_member(data_dir: str) -> bool:
    if os.path.exists(os.path.join(data_dir, IDENTITY_FILE)):
        return False
    try:
        reject_etcd_files(RealDisk(), os.path.abspath(data_dir))
    except StorageError:
        # The directory has etcd's files. That error is reported later, when it is
        # opened.
        return False
    except PermissionError:
        # Only etcd's own user can look inside its directory.
        return not os.path.isdir(data_dir)
    except OSError:
        pass
    return True


def _is_usable(run_dir: str, data_dir: str, wal_dir: str) -> bool:
    """Return whether a directory has kvd's data, or data that a start converts."""
    disk = RealDisk()
    data_dir = os.path.abspath(os.path.join(run_dir, data_dir))
    wal_dir = wal_dir and os.path.abspath(os.path.join(run_dir, wal_dir))
    data = DataDir(disk, StorageSettings(data_dir=data_dir, wal_dir=wal_dir))
    try:
        if not is_unconverted(disk, data_dir):
            return disk.exists(data.identity_path)
        if disk.exists(f"{data_dir}/{DATABASE}"):
            from kvd.features.backup.restore import (  # noqa: PLC0415 -- optional
                etcdutl_output,
            )

            etcdutl_output.read_restored_cluster(disk, data)
    except (OSError, StorageError):
        return False
    return True


def _is_unused_restore(run_dir: str, data_dir: str, wal_dir: str) -> bool:
    is_converted = os.path.exists(os.path.join(run_dir, data_dir, IDENTITY_FILE))
    return not is_converted and _is_usable(run_dir, data_dir, wal_dir)


def _is_proxy(data_dir: str) -> bool:
    return os.path.exists(os.path.join(data_dir, PROXY_DIRECTORY))
