"""Restores snapshots for real members, with etcd's tools or with ``kvd restore``."""

import hashlib
import os
import subprocess
import sys
from pathlib import Path

from tests.unit.cli.restore_helpers import DATA

ETCDCTL = ("etcdctl", "snapshot", "restore")
KVD = (sys.executable, "-m", "kvd.cli.restore")
MEMBER_OPTIONS = ("name", "initial-cluster", "initial-advertise-peer-urls")


def write_snapshot(directory: Path) -> Path:
    """Write an etcd snapshot with 34 keys, and return its path."""
    path = directory / "snapshot.db"
    path.write_bytes(DATA + hashlib.sha256(DATA).digest())
    return path


def restore(tool, snapshot, server, *, omit=()) -> None:
    """Run a restore command with a member's options, in its working directory."""
    flags = [
        f"--{name}={server.options[name]}"
        for name in ("data-dir", "wal-dir", *MEMBER_OPTIONS)
        if name in server.options and name not in omit
    ]
    server.location.directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(
        [*tool, snapshot, *flags],
        cwd=server.location.directory,
        env=os.environ | {"ETCDCTL_API": "3"},
        check=True,
    )


def file_digests(directory) -> dict[str, bytes]:
    """Return a digest of each file in a tree, by relative path."""
    return {
        str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).digest()
        for path in Path(directory).rglob("*")
        if path.is_file()
    }
