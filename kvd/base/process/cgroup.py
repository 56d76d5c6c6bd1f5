"""Finds the memory limit that a container runtime or systemd has set for a process."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

# cgroup v1 reports a missing limit as a number just below 2**63.
_UNLIMITED_BYTES: Final = 1 << 62


def usable_memory_bytes() -> int:
    """Return the physical memory, or this process's memory limit if that is lower."""
    physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return min(memory_limit_bytes() or physical, physical)


def memory_limit_bytes(root: Path = Path("/")) -> int:
    """
    Return the lowest memory limit of this process's cgroup and its ancestors.

    ``memory.high`` counts as a limit, because the kernel stalls a process above it. The
    files are described in Linux's ``cgroups(7)`` manual page and cgroup v2 guide.

    :param root: the directory that contains ``proc`` and ``sys``.
    :return: the limit in bytes, or 0 if there is none or the system has no cgroups.
    """
    limits = []
    with suppress(OSError):
        for path in _limit_files(root):
            with suppress(OSError, ValueError):  # cgroup v2 says "max" for no limit.
                limits.append(int(path.read_text()))
    return min((limit for limit in limits if limit < _UNLIMITED_BYTES), default=0)


def _limit_files(root: Path) -> Iterator[Path]:
    """
    Yield the files that may hold a memory limit for this process.

    A container without a cgroup namespace sees the host's path of its cgroup, but has
    that cgroup mounted at the top. Including all ancestors covers that case too.
    """
    mount = root / "sys/fs/cgroup"
    for line in (root / "proc/self/cgroup").read_text(errors="replace").splitlines():
        _, controllers, name = line.split(":", 2)
        own = Path(name.lstrip("/"))
        for group in (own, *own.parents):
            if not controllers:
                yield mount / group / "memory.max"
                yield mount / group / "memory.high"
            elif "memory" in controllers.split(","):
                yield mount / "memory" / group / "memory.limit_in_bytes"
