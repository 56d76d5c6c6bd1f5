"""Reads a member's snapshot and log without its lock and without changing a byte."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Generator
from struct import Struct
from typing import Final

import attrs

from kvd.errors import StorageError
from kvd.raft.messages import Entry
from kvd.replica.storage.data_dir import DataDir, Identity, StorageSettings
from kvd.replica.storage.disk import Disk
from kvd.replica.storage.live_view import View
from kvd.replica.storage.recovery import NOTHING, reconcile
from kvd.replica.storage.replay import Replay
from kvd.replica.storage.segments import list_segments
from kvd.replica.storage.snapshots import (
    READ_BYTES_MAX,
    SnapshotFile,
    examine,
    read_piece,
)
from kvd.replica.storage.tail import sealed_position

ATTEMPTS_MAX: Final = 100
PAUSE_SECONDS: Final = 0.1
_PLACE = Struct("<QQBQ")  # index, term, kind, length of the data


@attrs.frozen
class Contents:
    """
    A snapshot and the whole log after it; :meth:`close` when done with them.

    :ivar snapshot: the snapshot, whose content :meth:`pieces` reads.
    :ivar entries: all entries after the snapshot, committed or not. A commit index reaches
        the disk only with the next save, so that the disk does not tell which entries were
        acknowledged last.
    """

    identity: Identity
    backup_of: Identity | None
    snapshot: SnapshotFile | None
    entries: tuple[Entry, ...]
    notes: tuple[str, ...]
    _view: View

    @property
    def last_index(self) -> int:
        if self.entries:
            return self.entries[-1].index
        return self.snapshot.meta.index if self.snapshot is not None else 0

    @property
    def last_term(self) -> int:
        """Term of the entry or snapshot at the last index."""
        if self.entries:
            return self.entries[-1].term
        return self.snapshot.meta.term if self.snapshot is not None else 0

    def pieces(self) -> Generator[bytes, None, None]:
        """
        Yield the snapshot's content.

        :raises StorageError: it cannot be read.
        """
        file = self.snapshot
        if file is None:
            return
        for offset in range(0, file.size, READ_BYTES_MAX):
            yield read_piece(self._view, file, offset, READ_BYTES_MAX)

    def close(self) -> None:
        self._view.close()


class Checksum:
    """
    SHA-256 over a snapshot and the entries after it, without any identity: equal for a
    member, its backup, and what is restored from that.
    """

    def __init__(self, contents: Contents) -> None:
        self._contents = contents
        self._total = hashlib.sha256()
        file = contents.snapshot or NOTHING
        self._total.update(_PLACE.pack(file.meta.index, file.meta.term, 0, file.size))

    def add(self, piece: bytes) -> None:
        """Add the next piece of the snapshot's content."""
        self._total.update(piece)

    def finish(self) -> str:
        """The checksum in hexadecimal, once every piece was added."""
        for index, term, kind, data in self._contents.entries:
            self._total.update(_PLACE.pack(index, term, kind, len(data)))
            self._total.update(data)
        return self._total.hexdigest()


def read_contents(
    disk: Disk, settings: StorageSettings, *, pause: Callable[[float], None]
) -> Generator[str, None, Contents]:
    """
    Read a member's folders while it may be at work; yields lines of progress.

    An error that only comes of a change by the running member is gone at the next
    attempt. One that comes twice in the same way, or at the last attempt, is raised.

    :param pause: waits for the given number of seconds, between two attempts.
    :raises StorageError: as :func:`kvd.replica.storage.recovery.recover` does.
    """
    before = ""
    attempts = 0
    while True:
        attempts += 1
        try:
            return (yield from _read(disk, settings))
        except StorageError as error:
            if str(error) == before or attempts == ATTEMPTS_MAX:
                raise
            before = str(error)
        pause(PAUSE_SECONDS)


def _read(disk: Disk, settings: StorageSettings) -> Generator[str, None, Contents]:
    data = DataDir(disk, settings)
    view = View(disk, data)
    try:
        identity = data.identity_there()
        view.take()
        return (yield from _put_together(view, data, identity))
    except BaseException:
        view.close()
        raise


def _put_together(
    view: View, data: DataDir, identity: Identity
) -> Generator[str, None, Contents]:
    notes: list[str] = []
    newest = NOTHING
    for name in view.snapshots:
        path = f"{data.snap_folder}/{name}"
        file = yield from examine(view, path, identity, notes, content=True)
        if file is not None:
            newest = file
            break
    segments = list_segments(data.wal_folder, view.log)
    if not segments:
        raise StorageError("the WAL is missing", path=data.wal_folder)
    replay = Replay(
        view,
        data.wal_folder,
        identity,
        segments,
        snapshot_index=newest.meta.index,
        tail_seal=sealed_position(view.log),
        writable=None,
    )
    yield from replay.run()
    if replay.promised and not view.has_promised(replay.promised):
        raise StorageError("this WAL segment is missing", path=replay.promised)
    reconcile(newest, replay, data.snap_folder, notes)
    return Contents(
        identity=identity,
        backup_of=data.backup_of,
        snapshot=None if newest is NOTHING else newest,
        entries=tuple(replay.entries),
        notes=tuple(notes),
        view=view,
    )
