"""Reads what is still intact in a corrupt data directory, without changing it."""

import errno
from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import Final

from kvd.base.disk import Disk, ReadableDisk
from kvd.errors import CorruptionError, StorageError
from kvd.raft.messages import Entry, EntryKind, SnapshotMeta
from kvd.replica.storage.contents import DataDirContents
from kvd.replica.storage.data_dir import (
    DataDir,
    Identity,
    StorageSettings,
    storage_error_from,
)
from kvd.replica.storage.live_view import LiveDataDirView
from kvd.replica.storage.records import (
    SEGMENT_HEADER_BYTES,
    CorruptDataError,
    RaftStateRecord,
    decode_segment_header,
)
from kvd.replica.storage.recovery import NO_SNAPSHOT
from kvd.replica.storage.second_wal import recorded_wal_position
from kvd.replica.storage.segments import Segment, SegmentReader, list_segments
from kvd.replica.storage.snapshots import (
    SnapshotFile,
    check_snapshot_file,
    durable_snapshot_names,
)
from kvd.replica.storage.tail import START, WalPosition, last_synced_position

_BLOCK_BYTES: Final = 4096


def read_intact_data(
    disk: Disk, settings: StorageSettings, *, skip_lost: bool
) -> Generator[str, None, DataDirContents]:
    """
    Salvage the newest intact snapshot and the readable WAL, yielding progress messages.

    The result's ``notes`` describe the corruption and the entries that were left out.

    :param skip_lost: replace lost entries with no-ops instead of stopping at the first.
    :raises StorageError: nothing can be salvaged, or the directory is quarantined.
    """
    data = DataDir(disk, settings)
    view = LiveDataDirView(disk, data)
    try:
        return (yield from _read_intact_data(disk, data, view, skip_lost=skip_lost))
    except BaseException as error:
        view.close()
        if isinstance(error, OSError):
            raise storage_error_from(error) from error
        raise


def _read_intact_data(
    disk: Disk, data: DataDir, view: LiveDataDirView, *, skip_lost: bool
) -> Generator[str, None, DataDirContents]:
    notes: list[str] = []
    files = _ZeroFillingReader(view, notes)
    names = disk.list(data.wal_dir)
    segments = _list_readable_segments(data.wal_dir, names)
    identity = _recover_identity(data, files, segments, notes)
    paths = [
        f"{data.snap_dir}/{name}"
        for name in durable_snapshot_names(disk.list(data.snap_dir))
    ]
    snapshot = yield from _newest_intact_snapshot(files, paths, identity, notes)
    log = _SparseLog(snapshot.meta, notes)
    synced = max(last_synced_position(names), recorded_wal_position(disk, data))
    yield from log.read(files, segments, identity, synced)
    entries = log.salvageable_entries(skip_lost=skip_lost)
    if snapshot is NO_SNAPSHOT and not entries:
        problem = "there is no intact snapshot, and the first log entry is lost"
        problem += "" if skip_lost else "; try --skip-lost-entries"
        details = dict.fromkeys(notes)
        raise StorageError("\n".join([problem, *details]), path=data.member_dir)
    if snapshot is NO_SNAPSHOT and entries[0].kind is EntryKind.NOOP:
        notes.append(
            "the entries that bootstrapped the cluster are lost, so v3 writes that"
            " depend on its feature level will not be applied"
        )
    file = None if snapshot is NO_SNAPSHOT else snapshot
    distinct = tuple(dict.fromkeys(notes))
    return DataDirContents(identity, data.copy_marker, file, entries, distinct, view)


class _ZeroFillingReader:
    """Reads files, replacing each block that fails with ``EIO`` with zeros."""

    def __init__(self, files: ReadableDisk, notes: list[str]) -> None:
        self._files = files
        self._notes = notes

    def size(self, path: str) -> int:
        return self._files.size(path)

    def read(self, path: str, offset: int, size: int) -> bytes:
        try:
            return self._files.read(path, offset, size)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
        end = min(offset + size, self.size(path))
        starts = range(offset - offset % _BLOCK_BYTES, end, _BLOCK_BYTES)
        blocks = b"".join(self._read_block_or_zeros(path, start) for start in starts)
        return blocks[offset - starts.start : end - starts.start]

    def _read_block_or_zeros(self, path: str, start: int) -> bytes:
        try:
            return self._files.read(path, start, _BLOCK_BYTES)
        except OSError as error:
            self._notes.append(f"{path} at offset {start}: {error.strerror}")
            return bytes(_BLOCK_BYTES)


def _list_readable_segments(directory: str, names: list[str]) -> list[Segment]:
    """List the WAL segments, tolerating missing ones and foreign files."""
    segments = []
    for name in names:
        with suppress(StorageError):
            segments += list_segments(directory, [name])
    return segments


def _recover_identity(
    data: DataDir, files: ReadableDisk, segments: list[Segment], notes: list[str]
) -> Identity:
    """
    Read the member and cluster IDs, from a WAL segment if the identity file is corrupt.
    """
    try:
        return data.peek_identity()
    except CorruptionError as error:
        notes.append(str(error))
        for segment in segments:
            with suppress(CorruptDataError):
                start = files.read(segment.path, 0, SEGMENT_HEADER_BYTES)
                header, _ = decode_segment_header(start)
                return Identity(header.member_id, header.cluster_id)
        raise


def _newest_intact_snapshot(
    files: ReadableDisk, paths: list[str], identity: Identity, notes: list[str]
) -> Generator[str, None, SnapshotFile]:
    for path in paths:
        try:
            file = yield from check_snapshot_file(
                files, path, identity, notes, content=True
            )
        except CorruptionError as error:
            notes.append(str(error))
            continue
        if file is not None:
            return file
    return NO_SNAPSHOT


class _SparseLog:
    """The Raft entries salvaged from the WAL, with gaps where it is unreadable."""

    def __init__(self, snapshot: SnapshotMeta, notes: list[str]) -> None:
        self._snapshot = snapshot
        self._notes = notes
        self._entries: dict[int, Entry] = {}
        self._last_index = snapshot.index
        self._commit = snapshot.index
        self._is_after_gap = False
        self._is_end_known = False
        # The indexes of salvaged entries that an unreadable WAL record may have
        # overwritten. Later entries may come from a different leader's log, so salvage
        # normally stops at such an entry.
        self._suspect_indexes: set[int] = set()

    def read(
        self,
        files: ReadableDisk,
        segments: list[Segment],
        identity: Identity,
        synced_position: WalPosition,
    ) -> Iterator[str]:
        """
        Read the WAL segments that follow the snapshot, yielding progress messages.
        """
        end = START
        wanted = self._snapshot.index + 1
        covered = [item.sequence for item in segments if item.first_index <= wanted]
        for segment in segments:
            if covered and segment.sequence < covered[-1]:
                continue
            yield f"reading {segment.path}"
            self._is_after_gap |= segment.sequence != end.sequence + 1
            self._set_last_index(segment.first_index - 1)
            end = WalPosition(segment.sequence, 0)
            try:
                reader = SegmentReader(files, segment, identity, salvage=True)
                for _, save in reader.read_records(last=segment is segments[-1]):
                    self._add_wal_record(save)
                end = WalPosition(segment.sequence, reader.end)
                self._notes.extend(
                    f"{segment.path} at offset {offset}: corrected a flipped bit"
                    for offset in reader.repaired
                )
            except CorruptionError as error:
                self._add_wal_record(error)
        if end < synced_position:
            self._is_end_known = False

    def _add_wal_record(self, save: RaftStateRecord | CorruptionError) -> None:
        if isinstance(save, CorruptionError):
            self._notes.append(str(save))
            self._is_after_gap, self._is_end_known = True, False
            return
        if save.mark is not None and save.mark.resets:
            self._set_last_index(min(self._commit, save.mark.index))
            self._set_last_index(save.mark.index)
        if save.entries:
            self._append_entries(save)
        elif save.next_index:
            self._set_last_index(save.next_index - 1)
        if save.hard_state is not None:
            self._commit = max(self._commit, save.hard_state.commit)

    def _append_entries(self, save: RaftStateRecord) -> None:
        first = save.entries[0]
        self._set_last_index(first.index - 1)
        previous = self._entries.get(first.index - 1)
        if (
            self._is_after_gap
            and previous is not None
            and previous.term != first.term
            and previous.index > self._commit
        ):
            self._suspect_indexes.add(previous.index)
        self._is_after_gap = False
        for entry in save.entries:
            if entry.index > self._snapshot.index:
                self._entries[entry.index] = entry
        self._last_index = save.entries[-1].index

    def _set_last_index(self, index: int) -> None:
        for replaced in range(index + 1, self._last_index + 1):
            self._entries.pop(replaced, None)
            self._suspect_indexes.discard(replaced)
        self._last_index, self._is_end_known = index, True

    def salvageable_entries(self, *, skip_lost: bool) -> tuple[Entry, ...]:
        """
        Return the salvageable Raft entries, and add warnings about the omitted ones.
        """
        entries = tuple(self._consecutive_entries(skip_lost=skip_lost))
        first = self._snapshot.index + len(entries) + 1
        if first <= self._last_index:
            readable = sum(index >= first for index in self._entries)
            self._notes.append(
                f"left out log entries {first} to {self._last_index}, of which"
                f" {readable} are readable"
                + ("; --skip-lost-entries includes those" if readable else "")
            )
        if not self._is_end_known:
            last = max(first - 1, self._last_index)
            self._notes.append(f"left out any log entries after {last}: they are lost")
        elif first > self._last_index and len(entries) == len(self._entries):
            self._notes.append("no log entries were left out")
        return entries

    def _consecutive_entries(self, *, skip_lost: bool) -> Iterator[Entry]:
        previous, term = self._snapshot.index, self._snapshot.term
        for index, entry in sorted(self._entries.items()):
            if entry.term < term:
                # An entry with a lower term than its predecessor is obsolete: the
                # snapshot or a lost WAL record replaced it.
                continue
            if not skip_lost and (
                index > previous + 1 or previous in self._suspect_indexes
            ):
                return
            if index > previous + 1:
                self._notes.append(
                    f"left out log entries {previous + 1} to {index - 1}"
                )
            for lost in range(previous + 1, index):
                yield Entry(lost, entry.term, EntryKind.NOOP, b"")
            yield entry
            previous, term = index, entry.term
