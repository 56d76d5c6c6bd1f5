"""
Keeps a member whose disk is not mounted from serving what lies under the mount point.

An empty data directory cannot say whether a disk should cover it, so the evidence must
come from elsewhere. A mount point is *expected* if ``/etc/fstab`` lists it, or if this
user has run a member under it. The latter is recorded in a *note*: an empty file in
``~/.local/state/kvd/mounts``, which is named after the mount point and, because hosts
may share a home, after the machine. A note that names no machine counts on all of them.

While an expected mount is missing, a member neither bootstraps nor restores a cluster.
It may still join one. It also rejects data that has not changed since a member last
started on the mounted disk, such as the original of a move onto that disk.

A note says nothing about a member, a device or the data. A replaced disk, another
directory and ``rm -r`` therefore need no further step. Any error only disables the
check.
"""

import hashlib
import os
import pwd
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import attrs

from kvd.base.mount_table import MOUNTINFO, find_listed, find_mount
from kvd.errors import ConfigError


@attrs.frozen
class MountCheck:
    """
    Compares a data directory's mount with the expected ones. Methods block.

    :param data_dir: an absolute path, which need not exist.
    :param notes: the directory of the notes, or None to neither read nor write any.
    """

    _data_dir: str
    _notes: Path | None
    _fstab: str = "/etc/fstab"
    _mountinfo: str = MOUNTINFO
    _machine_id_file: str = "/etc/machine-id"

    def why_not_new(self) -> str:
        """
        Return why an empty directory must not start a new cluster, or "" if it may.

        Call this before the directory is opened. The disk may be mounted at any time,
        and the result must describe the files that the member has found.

        :raises ConfigError: the directory holds data that the missing disk has hidden.
        """
        uncovered = self._directories_below_mount()
        noted = {point: note for point in uncovered if (note := self._find_note(point))}
        for point, note in noted.items():
            self._reject_hidden_data(point, note)
        listed = find_listed(uncovered, self._fstab, self._mountinfo)
        ways_out = {
            point: [f"remove {listed[point]} from {self._fstab}"]
            for point in sorted(listed)
        }
        for point, note in noted.items():
            ways_out.setdefault(point, []).append(f"delete {note}")
        for point, steps in ways_out.items():
            return (
                f"data-dir: {self._data_dir} is empty, and {point} is not mounted; "
                "mount it, and start this member again. To start a new, empty cluster "
                f"without that disk, {' and '.join(steps)}"
            )
        return ""

    def has_no_files(self) -> bool:
        """Return whether the data directory is missing or has no entries at all."""
        try:
            return not os.listdir(self._data_dir)
        except OSError as error:
            return isinstance(error, FileNotFoundError)

    def remember(self) -> None:
        """Write the note for a running member's mount, if it can outlast that mount."""
        mount = find_mount(self._data_dir, self._mountinfo)
        if self._notes is None or mount is None or not mount.is_durable:
            return
        with suppress(OSError):
            others = [find_mount(path, self._mountinfo) for path in ("/", self._notes)]
            if all(other is None or other.device != mount.device for other in others):
                self._notes.mkdir(mode=0o700, parents=True, exist_ok=True)
                own, *general = self._note_paths(mount.point)
                own.touch(0o600)
                for note in general:
                    note.unlink(missing_ok=True)

    def _reject_hidden_data(self, point: Path, note: Path) -> None:
        # Each start changes this directory, and so does copying or restoring it.
        member = Path(self._data_dir, "member")
        with suppress(OSError):
            is_older = member.stat().st_ctime_ns < note.stat().st_mtime_ns
            if is_older and (member / "identity").exists():
                raise ConfigError(
                    f"data-dir: {point} is not mounted, and the data in "
                    f"{self._data_dir} is from before a member last ran on that disk; "
                    "mount it, and start this member again. To use this older data "
                    f"instead, delete {note}"
                )

    def _find_note(self, point: Path) -> Path | None:
        return next(filter(os.path.exists, self._note_paths(point)), None)

    def _note_paths(self, point: Path) -> list[Path]:
        """Return the paths of the notes for a mount point, this machine's first."""
        if self._notes is None:
            return []
        name = quote(os.fsencode(point), safe="")
        machine = self._machine_name()
        names = [f"{name}@{machine}", name] if machine else [name]
        return [self._notes / name for name in names]

    def _machine_name(self) -> str:
        """Return a hash of the machine ID, or "" if there is none that lasts."""
        # If /etc is read-only, systemd mounts /run/machine-id, which each boot changes.
        mount = find_mount(self._machine_id_file, self._mountinfo)
        if mount and not mount.is_durable and mount.root == Path("/machine-id"):
            return ""
        try:
            machine_id = Path(self._machine_id_file).read_bytes().strip()
        except OSError:
            return ""
        # machine-id(5) says not to reveal the ID itself.
        digest = hashlib.sha256(b"kvd" + machine_id).hexdigest()
        return digest[:12] if machine_id else ""

    def _directories_below_mount(self) -> list[Path]:
        """Return the directories at which another mount would cover the data."""
        mount = find_mount(self._data_dir, self._mountinfo)
        points = _self_and_parents(self._data_dir)
        return points[: points.index(mount.point)] if mount else []


def find_notes_directory() -> Path | None:
    """Return the effective user's directory of notes, or None if there is no home."""
    user = os.geteuid()
    # sudo and twistd --uid keep the variables of another user.
    homes = [os.environ.get("HOME", "")]
    with suppress(KeyError):
        homes.append(pwd.getpwuid(user).pw_dir)
    states = [os.path.join(home, ".local/state") for home in homes]
    for state in (os.environ.get("XDG_STATE_HOME", ""), *states):
        if os.path.isabs(state) and _owner_of(state) == user:
            return Path(state, "kvd/mounts")
    return None


def _owner_of(path: str) -> int | None:
    """Return the owner of a path or its nearest parent, unless that is ``/``."""
    for directory in _self_and_parents(path)[:-1]:
        with suppress(OSError):
            return directory.stat().st_uid
    return None


def _self_and_parents(path: str) -> list[Path]:
    real = Path(os.path.realpath(path))
    return [real, *real.parents]
