"""Replays the WAL to recover the hard state and the entries after a snapshot."""

from collections.abc import Generator, Iterator, Sequence
from itertools import pairwise
from typing import Final

from kvd.base.atomic_file import TEMPORARY
from kvd.base.disk import Disk, ReadableDisk
from kvd.errors import CorruptionError, InvariantViolated
from kvd.raft.messages import Entry, HardState
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.log_state import LogState
from kvd.replica.storage.records import RaftStateRecord, SegmentHeader
from kvd.replica.storage.segments import Segment, SegmentReader, segment_name
from kvd.replica.storage.tail import WalPosition
from kvd.replica.storage.wal_index import WalIndex

PROGRESS_BYTES = 32 << 20
UNREADABLE: Final = -2
"""A placeholder for the term of an entry that was in a corrupt WAL record."""


class WalReplay:
    """
    Reads the hard state and the entries after a snapshot from the WAL segments.

    A corrupt record might have held a hard state, and entries that extend or replace
    the log. It is skipped only if later records prove that neither is needed
    (``docs/design/disk-format.rst``, Corrupt records that are not needed).

    :param synced_position: the WAL was durable up to this position, and must reach it.
    :param writable: the disk on which to complete an interrupted segment rotation. With
        None, nothing is modified and the log ends at the seal record.
    :ivar entries: the entries after the snapshot.
    :ivar term_at_snapshot: the WAL's term at the snapshot's index, -1 if the WAL has no
        such entry, or ``UNREADABLE``.
    :ivar skipped: the corrupt records that were skipped.
    :ivar torn_at: the offset of a torn record in the last segment, or -1.
    :ivar size: the offset at which the records of the last segment end.
    :ivar is_old: whether the last segment has a format that is no longer written.
    :ivar next_segment_path: the segment that must follow a final seal record, or empty.
    """

    def __init__(
        self,
        disk: ReadableDisk,
        directory: str,
        identity: Identity,
        segments: Sequence[Segment],
        *,
        snapshot_index: int,
        synced_position: WalPosition,
        writable: Disk | None,
    ) -> None:
        self._synced_position = synced_position
        self._disk = disk
        self._directory = directory
        self._identity = identity
        self._snapshot_index = snapshot_index
        self._writable = writable
        self._read_bytes = 0
        self.segments = list(segments)
        self.entries: list[Entry] = []
        self.index = WalIndex()
        self.skipped: list[CorruptionError] = []
        # A corrupt WAL record may have held a hard state, entries or both. These two
        # hold the error for such a record until a later record makes that kind of data
        # obsolete. Replay fails if either is still set at the end.
        self._lost_hard_state: CorruptionError | None = None
        self._lost_entries: CorruptionError | None = None
        self._is_chain_known = False
        self.term_at_snapshot = -1
        self.torn_at = -1
        self.is_old = False
        self.next_segment_path = ""
        self.chain = 0
        self.salt = 0
        self.size = 0
        self.state = LogState(HardState(), last_index=0, last_term=0)

    def run(self) -> Iterator[str]:
        """Replay the needed WAL segments, yielding a progress message every 32 MiB."""
        position = self._first_needed_segment()
        for segment in self.segments[:position]:
            # This segment is skipped, because the snapshot covers all of its entries.
            segment.max_index = self._snapshot_index
        for previous, segment in pairwise(self.segments[position:]):
            if segment.sequence != previous.sequence + 1:
                raise CorruptionError(
                    f"the previous WAL segment, {previous.sequence + 1:x}, is missing",
                    path=segment.path,
                )
        first = True
        while position < len(self.segments):
            last = position == len(self.segments) - 1
            sealed = yield from self._read_segment(self.segments[position], first, last)
            if sealed and last:
                self._complete_segment_rotation(self._writable)
            first = False
            position += 1
        if lost := self._lost_entries or self._lost_hard_state:
            raise lost
        end = self.segments[-1]
        if WalPosition(end.sequence, self.size) < self._synced_position:
            sequence, offset = self._synced_position
            raise CorruptionError(
                "the WAL is corrupt or truncated here; it was durable up to offset"
                f" {offset} of segment {sequence:x}",
                path=end.path,
                offset=self.size,
            )

    def _first_needed_segment(self) -> int:
        wanted = self._snapshot_index + 1
        for position in range(len(self.segments) - 1, -1, -1):
            if self.segments[position].first_index <= wanted:
                return position
        oldest = self.segments[0]
        raise CorruptionError(
            f"entries are missing: the WAL starts at index {oldest.first_index}, but "
            f"the newest readable snapshot ends at index {self._snapshot_index}; a "
            "newer snapshot or an older WAL segment is corrupt or missing",
            path=oldest.path,
        )

    def _read_segment(
        self, segment: Segment, first: bool, last: bool
    ) -> Generator[str, None, bool]:
        reader = SegmentReader(
            self._disk, segment, self._identity, may_shrink=self._writable is None
        )
        header = reader.header
        if first:
            self.state = LogState(
                header.hard_state,
                last_index=header.first_index - 1,
                last_term=header.last_term,
            )
            if header.first_index == self._snapshot_index + 1:
                self.term_at_snapshot = header.last_term
        elif not self._continues_previous_segment(header):
            raise self._lost_entries or reader.window.corruption_error(
                "this WAL segment does not continue the previous one", 0
            )
        next_progress = PROGRESS_BYTES
        for offset, save in reader.read_records(last=last):
            if isinstance(save, CorruptionError):
                self.skipped.append(save)
                self._lost_hard_state = self._lost_hard_state or save
                self._lost_entries = self._lost_entries or save
                segment.max_index = max(segment.max_index, self._snapshot_index)
                continue
            try:
                self._replay_record(save)
            except InvariantViolated as error:
                raise reader.window.corruption_error(str(error), offset) from error
            self._collect_entries(save)
            self.index.add(save, segment.path, reader.salt, offset, reader.end)
            if save.entries:
                segment.max_index = max(segment.max_index, save.entries[-1].index)
            if offset >= next_progress:
                next_progress = offset + PROGRESS_BYTES
                yield self._progress_message(offset)
        self._read_bytes += reader.end
        self.chain, self.salt, self.size = reader.chain, reader.salt, reader.end
        self._is_chain_known = reader.sealed
        self.is_old = not header.random
        if reader.torn:
            self.torn_at = reader.end
        return reader.sealed

    def _continues_previous_segment(self, header: SegmentHeader) -> bool:
        """
        Return whether a WAL segment's header follows on from the segments replayed so
        far.

        If so, the hard state in the header is adopted, and corrupt records that were
        skipped in earlier segments no longer matter.
        """
        state = self.state
        if header.first_index != state.last_index + 1 or (
            self._is_chain_known and header.previous != self.chain
        ):
            return False
        if self._lost_entries and header.last_term != state.last_term:
            return False
        state.hard_state = header.hard_state
        self._lost_entries = self._lost_hard_state = None
        return True

    def _replay_record(self, save: RaftStateRecord) -> None:
        if save.hard_state is not None:
            self._lost_hard_state = None
        if self._lost_entries is not None:
            if self._supersedes_lost_entries(save):
                self._lost_entries = None
            elif save.entries:
                raise self._lost_entries
        is_complete = self._lost_entries is None and self._lost_hard_state is None
        self.state.apply_record(save, is_complete=is_complete)

    def _supersedes_lost_entries(self, save: RaftStateRecord) -> bool:
        """
        Return whether a WAL record makes the entries of an earlier corrupt record
        obsolete.

        If the record overwrites the Raft log from the snapshot's index or earlier, this
        also discards the entries collected so far.
        """
        state, base = self.state, self._snapshot_index
        if save.mark is not None and save.mark.resets:
            return True
        next_index = save.entries[0].index if save.entries else save.next_index
        if 0 < next_index <= base + 1:
            # This WAL record overwrites every entry after the snapshot, so the entries
            # collected so far are obsolete.
            state.last_index, state.last_term = next_index - 1, 0
            self.entries.clear()
            self.term_at_snapshot = UNREADABLE if next_index > base else -1
            return True
        # If this WAL record's first entry directly follows the last readable entry and
        # has the same term, both are from one leader. The skipped corrupt record
        # between them then cannot have replaced earlier entries (Log Matching, Raft
        # paper 5.3).
        return (
            bool(save.entries)
            and next_index == state.last_index + 1
            and save.entries[0].term == state.last_term
        )

    def _progress_message(self, offset: int) -> str:
        mebibytes = (self._read_bytes + offset) >> 20
        return f"read {mebibytes} MiB of the WAL, up to index {self.state.last_index}"

    def _collect_entries(self, save: RaftStateRecord) -> None:
        base = self._snapshot_index
        if save.mark is not None and save.mark.resets:
            self.entries.clear()
            self.term_at_snapshot = save.mark.term if save.mark.index == base else -1
        if not save.entries:
            return
        first = save.entries[0].index
        if first > base:
            del self.entries[first - base - 1 :]
            self.entries.extend(save.entries)
            return
        self.entries.clear()
        self.term_at_snapshot = -1
        if save.entries[-1].index >= base:
            self.term_at_snapshot = save.entries[base - first].term
            self.entries.extend(save.entries[base - first + 1 :])

    def _complete_segment_rotation(self, disk: Disk | None) -> None:
        """
        Complete an interrupted WAL rotation by renaming the temporary next segment.

        This is called when the last segment ends with its end-of-segment record, which
        is written only after the next segment has been created.
        """
        sealed = self.segments[-1]
        sequence, first_index = sealed.sequence + 1, self.state.last_index + 1
        path = f"{self._directory}/{segment_name(sequence, first_index)}"
        if disk is None:
            self.next_segment_path = path
            return
        if not disk.exists(path + TEMPORARY):
            raise CorruptionError("this WAL segment is missing", path=path)
        # Fsync the previous WAL segment first, because its end-of-segment record may so
        # far exist only in the page cache.
        file = disk.append_to(sealed.path)
        file.sync()
        file.close()
        disk.rename(path + TEMPORARY, path)
        disk.sync_directory(self._directory)
        self.segments.append(Segment(sequence, first_index, path))
