"""
Imports keys concurrently, and counts how many were written, skipped or in conflict.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import FIRST_EXCEPTION, CancelledError, Executor, Future, wait
from typing import Final

import attrs

from kvd.cli.kvctl.errors import ErrorResponse, KeysApiError
from kvd.cli.kvctl.move.record_writer import ImportOutcome, RecordWriter
from kvd.cli.kvctl.move.records import Record

# A position in a (number, record) pair.
_RECORD: Final = 1

NOTES_MAX: Final = 20
# The number of records per thread that are submitted to the thread pool at once.
_QUEUED_PER_JOB: Final = 4


class ImportStopped(Exception):
    """
    A rejected or conflicting record stopped the import. The message identifies it.
    """


@attrs.define
class ImportRun:
    """
    Submits records to an executor in groups, and counts their outcomes.

    :param writer: called from the executor's threads.
    :param jobs: number of threads in the executor.
    :param stop_at_conflict: True to stop at the first conflict.
    :param done: called with the number of completed records, in the thread that calls
        ``run``.
    :param ordered: True to write a key only after all older keys that precede it.
    :ivar line: the last completed line that has no incomplete record before it.
    :ivar notes: messages about the first ``NOTES_MAX`` conflicting or omitted records.
    """

    _writer: RecordWriter
    _executor: Executor
    _jobs: int = attrs.field(kw_only=True)
    _stop_at_conflict: bool = attrs.field(kw_only=True)
    _done: Callable[[int], object] = attrs.field(kw_only=True)
    _ordered: bool = attrs.field(default=False, kw_only=True)
    counts: Counter[ImportOutcome] = attrs.field(factory=Counter, init=False)
    line: int = attrs.field(default=1, init=False)
    notes: list[str] = attrs.field(factory=list, init=False)

    def run(self, records: Iterable[tuple[int, Record]]) -> None:
        """
        Import all records. Writes in flight are always awaited, even after an error.

        :param records: pairs of line number and record.
        :raises ImportStopped: if a record is rejected or conflicts with an existing
            key.
        :raises ClusterError: if no endpoint responds.
        """
        group: list[tuple[int, Record]] = []
        for number, record in records:
            created = record.revisions.created
            if (
                self._ordered
                and group
                and group[-1][_RECORD].revisions.created != created
            ):
                self._write_group(group)
                group = []
            group.append((number, record))
            # A directory with a TTL must be created before the keys inside it.
            is_expiring_directory = record.key.endswith(b"/") and record.ttl is not None
            if is_expiring_directory or len(group) == self._jobs * _QUEUED_PER_JOB:
                self._write_group(group)
                group = []
        self._write_group(group)

    def _write_group(self, group: Sequence[tuple[int, Record]]) -> None:
        put, futures = self._writer.put, list[Future[ImportOutcome]]()
        try:
            for _, record in group:
                futures.append(self._executor.submit(put, record))
            wait(futures, return_when=FIRST_EXCEPTION)
        finally:
            for future in futures:
                future.cancel()
            wait(futures)
            end = self._count_outcomes(group, futures)
            self._done(self.counts.total())
        if end is not None:
            raise end

    def _count_outcomes(
        self,
        group: Sequence[tuple[int, Record]],
        futures: Sequence[Future[ImportOutcome]],
    ) -> BaseException | None:
        """
        Count the results of one group of writes, and return any error that stops the
        import.
        """
        end: BaseException | None = None
        for (number, record), future in zip(group, futures, strict=False):
            key = self._writer.target_key(record).decode(errors="surrogateescape")
            location = f"line {number}: {key}"
            error = CancelledError() if future.cancelled() else future.exception()
            if isinstance(error, KeysApiError | ErrorResponse):
                error = ImportStopped(f"{location}: {error}")
            elif error is None:
                outcome = future.result()
                self.counts[outcome] += 1
                if self._stop_at_conflict and outcome is ImportOutcome.CONFLICT:
                    error = ImportStopped(
                        f"{location} already exists with different content; use "
                        "--overwrite or --skip"
                    )
                elif outcome in {ImportOutcome.CONFLICT, ImportOutcome.LEFT_OUT}:
                    self.notes.append(f"{location}: {outcome.value}")
                    del self.notes[NOTES_MAX:]
            end = end or error
            if end is None:
                self.line = number
        return end
