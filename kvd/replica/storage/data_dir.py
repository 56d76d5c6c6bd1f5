"""
The data folders of a member: their files, their lock and the member's identity.

::

    <data-dir>/lock                                   held while the member runs
    <data-dir>/member/identity                        ids of member and cluster, as text
    <data-dir>/member/folder                          the id of this data folder
    <data-dir>/member/discovery                       where it registered for discovery, or that it was forced
    <data-dir>/member/quarantine                      why the data must not be used
    <data-dir>/member/snap/<index>-<term>.snap        snapshots
    <data-dir>/member/wal/<sequence>-<index>.wal      the log, or in wal-dir

Files whose names end in ``.tmp`` are unfinished, and ignored.
"""

from __future__ import annotations

from zlib import crc32

import attrs

from kvd.errors import CorruptionError, StorageError, invariant
from kvd.replica.storage.directory_identity import (
    DIRECTORY_IDENTITY_BYTES_MAX,
    DirectoryIdentity,
    decode_directory_identity,
    encode_directory_identity,
)
from kvd.replica.storage.disk import Disk, Lock
from kvd.replica.storage.etcd_files import reject_etcd_files
from kvd.replica.storage.records import FORMAT_VERSION

TEMPORARY = ".tmp"
_IDENTITY_BYTES_MAX = 4096
_LOCK_BYTES_MAX = 64
_BACKUP = b"backup of "


@attrs.frozen
class Identity:
    """The member and cluster ids to which the files belong."""

    member_id: int
    cluster_id: int


@attrs.frozen(kw_only=True)
class StorageSettings:
    """
    The settings of the storage: folders, sizes, and how many files are kept.

    :ivar wal_dir: absolute; empty for a place inside ``data_dir``.
    :ivar segment_bytes: a segment of the log is ended once it is this long.
    :ivar ahead_bytes: space that is allocated at a time ahead of the last record; 0: none.
    :ivar snapshots_keep: number of newest snapshots that are kept, fewer if they are
        large; 0: no limit on the number.
    :ivar wals_keep: segments kept although no longer needed, if there are not more
        than this in all; 0: all.
    :ivar floor_bytes: free space below which only files that are needed are kept; a snapshot
        leaves a quarter of it free, so that the log can go on.
    """

    data_dir: str
    wal_dir: str = ""
    segment_bytes: int = 64 << 20
    ahead_bytes: int = 0
    snapshots_keep: int = 5
    wals_keep: int = 5
    floor_bytes: int = 0


def storage_error_from(error: OSError, path: str = "") -> StorageError:
    """Convert an error of the operating system to one of ours."""
    where = str(error.filename or path)
    why = error.strerror or str(error) or "failed"
    if isinstance(error, PermissionError):
        why += "; it must be owned by the user that kvd runs as (use chown -R)"
    return StorageError(why, path=where)


class DataDir:
    """
    The locked data folders of a member; blocking, for the worker.

    :ivar backup_of: the member whose files these were, if a backup of them lies here;
        known once the identity was read.
    """

    def __init__(self, disk: Disk, settings: StorageSettings) -> None:
        self._disk = disk
        self.data_dir = settings.data_dir
        self.member_dir = f"{settings.data_dir}/member"
        self.snap_dir = f"{self.member_dir}/snap"
        self.wal_dir = settings.wal_dir or f"{self.member_dir}/wal"
        self.identity_path = f"{self.member_dir}/identity"
        self.directory_id_path = f"{self.member_dir}/folder"
        self.discovery_path = f"{self.member_dir}/discovery"
        self.quarantine_path = f"{self.member_dir}/quarantine"
        self._has_separate_wal_dir = bool(settings.wal_dir)
        self._locks: list[Lock] = []
        self.backup_of: Identity | None = None

    @property
    def locked(self) -> bool:
        """True if all folders are locked."""
        return len(self._locks) == 1 + self._has_separate_wal_dir

    def open(self) -> Identity | None:
        """
        Create missing folders, lock them, and read the identity; None if they are
        fresh.

        :raises StorageError: another process has it, or it is not kvd's.
        """
        disk = self._disk
        reject_etcd_files(disk, self.data_dir, self.wal_dir)
        for directory in (self.data_dir, self.wal_dir):
            disk.make_directory(directory)
        self._locks.append(take_lock(disk, self.data_dir))
        if self._has_separate_wal_dir:
            self._locks.append(take_lock(disk, self.wal_dir))
        for directory in (self.member_dir, self.snap_dir):
            disk.make_directory(directory)
        # A start that was killed may have made these folders without syncing their names.
        disk.sync_directory(self.data_dir)
        if disk.exists(self.identity_path):
            return self._read_identity()
        return None

    def peek_identity(self) -> Identity:
        """
        Read the identity without the lock and without creating anything.

        :raises StorageError: there is none, or it is not kvd's, of a newer format, or damaged.
        """
        try:
            reject_etcd_files(self._disk, self.data_dir, self.wal_dir)
            return self._read_identity()
        except OSError as error:
            if isinstance(error, FileNotFoundError):
                raise StorageError(
                    "no member data found", path=self.data_dir
                ) from error
            raise storage_error_from(error, self.identity_path) from error

    def write_identity(
        self, identity: Identity, *, backup_of: Identity | None = None
    ) -> None:
        """
        Write the identity, as the last step of making a member: from now on its log
        must be there.
        """
        exists = self._disk.exists(self.identity_path)
        invariant(not exists, "the data directory is already initialized")
        self._write_identity_file(identity, backup_of)

    def claim(self, identity: Identity) -> None:
        """Turn a backup into a member's own data from now on."""
        self._write_identity_file(identity, None)

    def _write_identity_file(
        self, identity: Identity, backup_of: Identity | None
    ) -> None:
        replace_file(
            self._disk, self.identity_path, encode_identity(identity, backup_of)
        )
        self.backup_of = backup_of

    def read_directory_identity(self) -> DirectoryIdentity | None:
        """Read the id of this folder, and of the founders'; None if it has none yet."""
        if not self._disk.exists(self.directory_id_path):
            return None
        # A name that is seen here may not be durable yet, and others will know the id.
        self._disk.sync_directory(self.member_dir)
        try:
            return decode_directory_identity(
                self._disk.read(self.directory_id_path, 0, DIRECTORY_IDENTITY_BYTES_MAX)
            )
        except ValueError as error:
            raise CorruptionError(str(error), path=self.directory_id_path) from error

    def write_directory_identity(self, directory_identity: DirectoryIdentity) -> None:
        """
        Write the id of this folder: once alone, and again when the founders are known.
        """
        replace_file(
            self._disk,
            self.directory_id_path,
            encode_directory_identity(directory_identity),
        )

    def write_registration(self, location: str) -> None:
        """Note where a new member is about to register for discovery."""
        replace_file(self._disk, self.discovery_path, encode_registration(location))

    def has_registration(self, location: str) -> bool:
        """True if ``location`` is where this member registered last, or was about to."""
        if not self._disk.exists(self.discovery_path):
            return False
        expected = encode_registration(location)
        return self._disk.read(self.discovery_path, 0, len(expected) + 1) == expected

    def quarantine(self, why: str) -> None:
        """Mark the data, so that no later start and no backup uses it."""
        replace_file(self._disk, self.quarantine_path, f"{why}\n".encode())

    def _check_quarantine(self) -> None:
        path = self.quarantine_path
        if self._disk.exists(path):
            data = self._disk.read(path, 0, _IDENTITY_BYTES_MAX)
            raise StorageError(
                f"{data.decode('utf-8', 'replace').strip()}; the other members have "
                "all data, so move data-dir aside and replace this member",
                path=path,
            )

    def release(self) -> None:
        """Release the locks."""
        while self._locks:
            self._locks.pop().release()

    def _read_identity(self) -> Identity:
        self._check_quarantine()
        data = self._disk.read(self.identity_path, 0, _IDENTITY_BYTES_MAX)
        try:
            identity, self.backup_of = decode_identity(data)
        except ValueError as error:
            raise CorruptionError(str(error), path=self.identity_path) from error
        return identity


def replace_file(disk: Disk, path: str, data: bytes) -> None:
    """Write a file in one step: after a failure there is what was there before."""
    temporary = path + TEMPORARY
    if disk.exists(temporary):
        disk.remove(temporary)
    file = disk.create(temporary)
    try:
        file.append(data)
        file.sync()
    finally:
        file.close()
    disk.rename(temporary, path)
    disk.sync_directory(path.rpartition("/")[0])


def remove_files(disk: Disk, directory: str, suffixes: tuple[str, ...]) -> None:
    """Remove the files of a folder whose names end so."""
    for name in disk.list(directory):
        if name.endswith(suffixes):
            disk.remove(f"{directory}/{name}")


def take_lock(disk: Disk, directory: str) -> Lock:
    """
    Lock a folder against every other kvd.

    :raises StorageError: another one uses it.
    """
    path = f"{directory}/lock"
    try:
        return disk.lock(path)
    except BlockingIOError as error:
        data = disk.read(path, 0, _LOCK_BYTES_MAX) if disk.exists(path) else b""
        holder = data.decode("ascii", "replace")
        who = f" (process {holder.strip()})" if holder.strip() else ""
        raise StorageError(
            f"the directory is in use by another kvd{who}", path=path
        ) from error


def encode_registration(location: str) -> bytes:
    """Encode the place of a registration as text; it is compared, never taken apart."""
    return f"kvd {FORMAT_VERSION}\nregistered {location}\n".encode()


def encode_identity(identity: Identity, backup_of: Identity | None = None) -> bytes:
    """Encode an identity as text, so that an operator can read it."""
    lines = (
        f"kvd {FORMAT_VERSION}\n"
        f"member {identity.member_id:x}\n"
        f"cluster {identity.cluster_id:x}\n"
    )
    if backup_of is not None:
        lines += f"backup of {backup_of.member_id:x} {backup_of.cluster_id:x}\n"
    return f"{lines}crc32 {crc32(lines.encode()):08x}\n".encode()


def decode_identity(data: bytes) -> tuple[Identity, Identity | None]:
    """
    Decode what :func:`encode_identity` was given.

    :raises ValueError: for anything else, with what is wrong.
    """
    lines = data.split(b"\n")
    name, _, version = lines[0].partition(b" ")
    if name != b"kvd":
        raise ValueError("this is not a kvd data directory")
    if version != b"%d" % FORMAT_VERSION:
        raise ValueError(
            f"unsupported format version {version.decode('ascii', 'replace')}; this "
            f"kvd reads version {FORMAT_VERSION}"
        )
    backup_of = None
    try:
        member = int(lines[1].removeprefix(b"member "), 16)
        cluster = int(lines[2].removeprefix(b"cluster "), 16)
        if lines[3].startswith(_BACKUP):
            old_member, old_cluster = lines[3].removeprefix(_BACKUP).split(b" ")
            backup_of = Identity(int(old_member, 16), int(old_cluster, 16))
    except (IndexError, ValueError):
        member = cluster = 0
    identity = Identity(member_id=member, cluster_id=cluster)
    if data != encode_identity(identity, backup_of):
        raise ValueError("the member's identity file is corrupt")
    return identity, backup_of
