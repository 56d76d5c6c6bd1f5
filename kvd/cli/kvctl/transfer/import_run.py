"""One run of an import: writes a limited number of records at a time, and counts them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import FIRST_EXCEPTION, CancelledError, Executor, Future, wait
from typing import Final

import attrs

from kvd.cli.kvctl.transfer.record_writer import Outcome, RecordWriter
from kvd.cli.kvctl.transfer.records import Record
from kvd.client import ClientError

NOTES_MAX: Final = 20
_QUEUED_PER_JOB: Final = 4  # records handed over for each job that can run


class ImportStopped(Exception):
    """A record ends the import; the text says which, and why."""


@attrs.define
class ImportRun:
    """
    Hands records to an executor, a group at a time, and counts their outcomes.

    :param writer: called by the executor's threads.
    :param jobs: number of threads of the executor.
    :param stop_at_conflict: the first one ends it.
    :param done: called with the number of records that are done, by the thread that calls ``run``.
    :param ordered: True if a key is written only after all older keys before it.
    :ivar line: the last line that is done, along with all that were given before it.
    :ivar notes: notes on records that are not as they should be; the first ``NOTES_MAX``.
    """

    _writer: RecordWriter
    _executor: Executor
    _jobs: int = attrs.field(kw_only=True)
    _stop_at_conflict: bool = attrs.field(kw_only=True)
    _done: Callable[[int], object] = attrs.field(kw_only=True)
    _ordered: bool = attrs.field(default=False, kw_only=True)
    counts: Counter[Outcome] = attrs.field(factory=Counter, init=False)
    line: int = attrs.field(default=1, init=False)
    notes: list[str] = attrs.field(factory=list, init=False)

    def run(self, records: Iterable[tuple[int, Record]]) -> None:
        """
        Import all records. What was begun is waited for, whatever happens.

        :param records: records with their line numbers.
        :raises Stopped: the cluster refused one, or one is in conflict.
        :raises ClusterError: no endpoint answered.
        """
        group: list[tuple[int, Record]] = []
        for number, record in records:
            if (
                self._ordered
                and group
                and group[-1][1].revisions.created != record.revisions.created
            ):
                self._write_group(group)
                group = []
            group.append((number, record))
            # What a directory with a time to live holds must not come before it.
            is_expiring_directory = record.key.endswith(b"/") and record.ttl is not None
            if is_expiring_directory or len(group) == self._jobs * _QUEUED_PER_JOB:
                self._write_group(group)
                group = []
        self._write_group(group)

    def _write_group(self, group: Sequence[tuple[int, Record]]) -> None:
        put, futures = self._writer.put, list[Future[Outcome]]()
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
        self, group: Sequence[tuple[int, Record]], futures: Sequence[Future[Outcome]]
    ) -> BaseException | None:
        """Count the outcomes of a group; return why the import ends, None: it goes on."""
        end: BaseException | None = None
        for (number, record), future in zip(group, futures, strict=False):
            key = self._writer.target_key(record).decode(errors="surrogateescape")
            location = f"line {number}: {key}"
            error = CancelledError() if future.cancelled() else future.exception()
            if isinstance(error, ClientError):
                error = ImportStopped(f"{location}: {error}")
            elif error is None:
                outcome = future.result()
                self.counts[outcome] += 1
                if self._stop_at_conflict and outcome is Outcome.CONFLICT:
                    error = ImportStopped(
                        f"{location} already exists with different content; use "
                        "--overwrite or --skip"
                    )
                elif outcome in {Outcome.CONFLICT, Outcome.LEFT_OUT}:
                    self.notes = [*self.notes, f"{location}: {outcome.value}"][
                        :NOTES_MAX
                    ]
            end = end or error
            if end is None:
                self.line = number
        return end
