"""Reads a member's snapshot and WAL without locking or modifying its files."""

import hashlib
from collections.abc import Callable, Generator
from struct import Struct
from typing import Final

import attrs

from kvd.base.disk import Disk
from kvd.errors import StorageError
from kvd.raft.messages import Entry
from kvd.replica.storage.data_dir import (
    DataDir,
    Identity,
    StorageSettings,
    storage_error_from,
)
from kvd.replica.storage.live_view import LiveDataDirView
from kvd.replica.storage.recovery import NO_SNAPSHOT, WalFiles, replay_and_check
from kvd.replica.storage.second_wal import (
    recorded_wal_position,
)
from kvd.replica.storage.snapshots import (
    READ_BYTES_MAX,
    SnapshotFile,
    check_snapshot_file,
    read_snapshot_chunk,
)

ATTEMPTS_MAX: Final = 100
PAUSE_SECONDS: Final = 0.1
# The fields of a Raft entry that the checksum covers: index, term, kind, data length.
_ENTRY_HEADER = Struct("<QQBQ")


@attrs.frozen
class DataDirContents:
    """
    A member's snapshot and all later Raft entries, as read from its data directory.

    Call :meth:`close` to release the files.

    :ivar copy_marker: see :class:`~kvd.replica.storage.data_dir.DataDir`.
    :ivar snapshot: the snapshot file, whose content :meth:`snapshot_chunks` reads.
    :ivar entries: all entries after the snapshot, committed or not. The commit index on
        disk lags by one WAL write, so it may not cover the last acknowledged entries.
    """

    identity: Identity
    copy_marker: Identity | None
    snapshot: SnapshotFile | None
    entries: tuple[Entry, ...]
    notes: tuple[str, ...]
    _view: LiveDataDirView

    @property
    def last_index(self) -> int:
        if self.entries:
            return self.entries[-1].index
        return self.snapshot.meta.index if self.snapshot is not None else 0

    @property
    def last_term(self) -> int:
        """
        The term of the last entry, or of the snapshot if there are no entries after it.
        """
        if self.entries:
            return self.entries[-1].term
        return self.snapshot.meta.term if self.snapshot is not None else 0

    def snapshot_chunks(self) -> Generator[bytes]:
        """
        Yield the snapshot's content in chunks of up to 1 MiB.

        :raises StorageError: the snapshot file cannot be read.
        """
        file = self.snapshot
        if file is None:
            return
        for offset in range(0, file.size, READ_BYTES_MAX):
            yield read_snapshot_chunk(self._view, file, offset, READ_BYTES_MAX)

    def close(self) -> None:
        self._view.close()


class BackupChecksum:
    """
    A SHA-256 hash of a snapshot and the entries after it.

    It excludes the member and cluster IDs, so a member, its backup and a restored copy
    have the same checksum.
    """

    def __init__(self, contents: DataDirContents) -> None:
        self._contents = contents
        self._total = hashlib.sha256()
        file = contents.snapshot or NO_SNAPSHOT
        self._total.update(
            _ENTRY_HEADER.pack(file.meta.index, file.meta.term, 0, file.size)
        )

    def add(self, chunk: bytes) -> None:
        """Hash the next chunk of the snapshot's content."""
        self._total.update(chunk)

    def finish(self) -> str:
        """
        Add the Raft entries to the backup checksum, and return the hex digest.

        Call this after the last snapshot chunk has been added.
        """
        for index, term, kind, data in self._contents.entries:
            self._total.update(_ENTRY_HEADER.pack(index, term, kind, len(data)))
            self._total.update(data)
        return self._total.hexdigest()


def read_contents(
    disk: Disk, settings: StorageSettings, *, pause: Callable[[float], None]
) -> Generator[str, None, DataDirContents]:
    """
    Read the data of a member that may be running, yielding progress messages.

    Concurrent changes by the member can cause transient errors, so the read is retried.
    An error is raised if it occurs twice in a row or on the last attempt.

    :param pause: sleeps for the given number of seconds between attempts.
    :raises StorageError: as for :func:`kvd.replica.storage.recovery.recover`.
    """
    before = ""
    attempts = 0
    while True:
        attempts += 1
        try:
            return (yield from _try_read_contents(disk, settings))
        except StorageError as error:
            if str(error) == before or attempts == ATTEMPTS_MAX:
                raise
            before = str(error)
        pause(PAUSE_SECONDS)


def _try_read_contents(
    disk: Disk, settings: StorageSettings
) -> Generator[str, None, DataDirContents]:
    data = DataDir(disk, settings)
    view = LiveDataDirView(disk, data)
    try:
        identity = data.peek_identity()
        return (yield from _assemble_contents(disk, view, data, identity))
    except BaseException as error:
        view.close()
        if isinstance(error, OSError):
            raise storage_error_from(error) from error
        raise


def _assemble_contents(
    disk: Disk, view: LiveDataDirView, data: DataDir, identity: Identity
) -> Generator[str, None, DataDirContents]:
    # Read this first, because a member that starts now records a later position.
    recorded = recorded_wal_position(disk, data)
    view.open_files()
    notes: list[str] = []
    newest = NO_SNAPSHOT
    for name in view.snapshots:
        path = f"{data.snap_dir}/{name}"
        file = yield from check_snapshot_file(view, path, identity, notes, content=True)
        if file is not None:
            newest = file
            break
    files = WalFiles(
        reader=view,
        names=view.log,
        recorded=recorded,
        writable=None,
        missing_error=StorageError("the WAL is missing", path=data.wal_dir),
        has_next_segment=view.has_next_segment,
    )
    replay, _ = yield from replay_and_check(disk, data, identity, newest, files, notes)
    return DataDirContents(
        identity=identity,
        copy_marker=data.copy_marker,
        snapshot=None if newest is NO_SNAPSHOT else newest,
        entries=tuple(replay.entries),
        notes=tuple(notes),
        view=view,
    )
