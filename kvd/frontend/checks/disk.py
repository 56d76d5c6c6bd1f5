"""Measures how fast a disk makes writes durable, and names its file system."""

from __future__ import annotations

import contextlib
import os
import secrets
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kvd.frontend.checks.findings import Finding, findings_about
from kvd.frontend.checks.observations import Observation, format_bytes

ok, warning, problem = findings_about("disk")
PROBE_BYTES: Final = 4096
PROBE_WRITES: Final = 100
PROBE_SECONDS: Final = 5.0
SLOW_SECONDS: Final = 0.010  # etcd's own bound for the slowest of a hundred
BAD_SECONDS: Final = 0.100  # a heartbeat interval of the default configuration
LOW_SPACE_BYTES: Final = 256 << 20
_FSYNC: Final = "etcd_disk_wal_fsync_duration_seconds_bucket"
_MEMORY: Final = frozenset({"tmpfs", "ramfs"})
_NETWORK: Final = frozenset({"nfs", "nfs4", "cifs", "smb3", "9p", "fuse.sshfs"})


def measure_fsync_latency(directory: str, clock: Callable[[], float]) -> list[float]:
    """
    Write and sync a small file of our own a hundred times, for five seconds at most; returns
    the duration of each write and its sync.

    Its name ends in ``.tmp``, which a member leaves alone; it is removed afterwards.

    :raises OSError: the folder cannot be written to.
    """
    path = os.path.join(directory, f"kvctl-check-{secrets.token_hex(8)}.tmp")
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    file = os.open(path, flags, 0o600)
    try:
        taken: list[float] = []
        start = clock()
        data = bytes(PROBE_BYTES)
        while len(taken) < PROBE_WRITES:
            before = clock()
            if taken and before - start >= PROBE_SECONDS:
                break
            os.write(file, data)
            os.fdatasync(file)
            taken.append(clock() - before)
        return taken
    finally:
        os.close(file)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)


def check_fsync_latency(directory: str, seconds: Sequence[float]) -> Finding:
    """Judge the disk under a folder by the durations of some writes."""
    slow = sorted(seconds)[-1 - len(seconds) // PROBE_WRITES]
    return _latency_finding(
        f"{directory}: p99 write and fsync latency is {_format_ms(slow)} ({len(seconds)} "
        "samples)",
        slow,
    )


def check_data_dir(directory: str, mounts: str, free_bytes: int) -> Iterator[Finding]:
    """
    Measure and judge the disk under a data folder.

    :param directory: absolute, without symbolic links.
    :param mounts: the text of ``/proc/self/mounts``.
    """
    kind = file_system_type(directory, mounts)
    if kind in _MEMORY:
        yield problem(
            f"{directory} is on {kind}, in memory: all data is lost when the machine "
            "stops",
            "put data-dir on a persistent disk",
        )
    elif kind in _NETWORK:
        yield warning(
            f"{directory} is on {kind}, a network file system",
            "put data-dir on a local disk",
        )
    if free_bytes < LOW_SPACE_BYTES:
        yield warning(
            f"{directory} has only {format_bytes(free_bytes)} free",
            "free up disk space",
        )


def file_system_type(directory: str, mounts: str) -> str:
    """The type of file system that a folder is on; empty if that is unknown."""
    found, longest = "", -1
    for line in mounts.splitlines():
        fields = line.split(" ")
        if len(fields) < 3:
            continue
        mount_point = fields[1].encode("utf-8").decode("unicode_escape")
        inside = directory == mount_point or directory.startswith(
            mount_point.rstrip("/") + "/"
        )
        if inside and len(mount_point) >= longest:  # the later of two hides the other
            found, longest = fields[2], len(mount_point)
    return found


def check_members_disks(observations: Sequence[Observation]) -> Iterator[Finding]:
    """
    Judge the members' disks by the syncs that they have measured since their start.
    """
    for observation in observations:
        name = observation.member.shown
        buckets = observation.by_label(
            _FSYNC, "le"
        )  # numbers of syncs, by their longest time
        count = max(buckets.values(), default=0)
        if count >= PROBE_WRITES:
            wanted = count * 99 / 100
            slow = min(float(to) for to, got in buckets.items() if got >= wanted)
            bound = "" if slow == float("inf") else "at most "
            message = f"{name}: p99 WAL fsync latency is {bound}{_format_ms(slow)}"
            yield _latency_finding(message, slow)
        elif count:
            yield ok(f"{name}: too few WAL fsyncs so far to measure their latency")


def _latency_finding(seen: str, seconds: float) -> Finding:
    if seconds > BAD_SECONDS:
        return problem(
            seen,
            "move data-dir or wal-dir to a faster disk; every write waits for fsync, "
            "and a slow disk can trigger leader elections",
        )
    # Buckets double, so the one that holds 10 ms ends at 16 ms.
    if seconds > 1.6 * SLOW_SECONDS:
        return warning(
            seen, "use a faster or dedicated disk; every write waits for fsync"
        )
    return ok(seen)


def _format_ms(seconds: float) -> str:
    return "more than 8 s" if seconds == float("inf") else f"{seconds * 1000:.1f} ms"
