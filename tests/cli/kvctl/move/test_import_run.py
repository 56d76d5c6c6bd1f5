"""Tests for the ordering, concurrency and progress of an import."""

from __future__ import annotations

from concurrent.futures import Executor, Future

import pytest

from kvd.cli.kvctl.errors import ErrorResponse
from kvd.cli.kvctl.move.import_run import NOTES_MAX, ImportRun, ImportStopped
from kvd.cli.kvctl.move.record_writer import ImportOutcome
from tests.cli.kvctl.move.fake_store import v2_record


class SynchronousExecutor(Executor):
    """An executor that runs each job synchronously on submission."""

    def submit(self, job, /, *arguments):
        future = Future()
        try:
            future.set_result(job(*arguments))
        except BaseException as error:
            future.set_exception(error)
        return future


def numbered(*records):
    return list(enumerate(records, start=2))


def keys(count):
    return numbered(*(v2_record(f"/{item}", b"") for item in range(count)))


class FakeWriter:
    """
    A fake record writer that calls the given function and prefixes keys with /new.
    """

    def __init__(self, put):
        self.put = put

    def target_key(self, record):
        return b"/new" + record.key


def make_import_run(
    put, executor=None, *, jobs=2, stop=True, done=lambda _: None, **more
):
    return ImportRun(
        FakeWriter(put),
        executor or SynchronousExecutor(),
        jobs=jobs,
        stop_at_conflict=stop,
        done=done,
        **more,
    )


def test_import_counts_outcomes_and_reports_progress_after_each_batch_of_records():
    outcomes = [ImportOutcome.CREATED, ImportOutcome.UNCHANGED, ImportOutcome.CREATED]
    steps = []
    import_run = make_import_run(
        lambda record: outcomes[int(record.key[1:]) % 3], jobs=1, done=steps.append
    )
    import_run.run(keys(9))
    assert import_run.counts == {ImportOutcome.CREATED: 6, ImportOutcome.UNCHANGED: 3}
    assert import_run.line == 10
    assert steps == [4, 8, 9]


def test_import_reads_only_a_few_records_per_thread_ahead_of_its_writes():
    done, ahead = [], []

    def read():
        for number, item in enumerate(keys(100)):
            ahead.append(number - len(done))
            yield item

    make_import_run(
        lambda record: done.append(record) or ImportOutcome.CREATED, jobs=3
    ).run(read())
    assert len(done) == 100
    assert max(ahead) == 3 * 4 - 1


def test_directory_with_ttl_is_written_before_its_contents():
    order = []
    steps = []
    make_import_run(
        lambda record: order.append(record.key) or ImportOutcome.CREATED,
        jobs=50,
        done=lambda _: steps.append(len(order)),
    ).run(
        numbered(
            v2_record("/a", b""),
            v2_record("/d", ttl=5),
            v2_record("/d/x", b""),
            v2_record("/e"),
        )
    )
    assert order == [b"/a", b"/d/", b"/d/x", b"/e/"]
    assert steps == [2, 4]  # each group waits for the previous one


def test_conflict_stops_import_and_records_last_completed_line():
    def put(record):
        return ImportOutcome.CONFLICT if record.key == b"/5" else ImportOutcome.CREATED

    import_run = make_import_run(put)
    with pytest.raises(
        ImportStopped,
        match="line 7: /new/5 already exists with different content; use --overwrite "
        "or "
        "--skip",
    ):
        import_run.run(keys(30))
    assert import_run.line == 6
    # Records submitted before the conflict was known are completed and counted.
    assert import_run.counts[ImportOutcome.CREATED] > 5
    assert import_run.counts[ImportOutcome.CONFLICT] == 1


def test_import_without_stop_at_conflict_counts_conflicts_and_lists_the_first_few():
    import_run = make_import_run(lambda _: ImportOutcome.CONFLICT, stop=False)
    import_run.run(keys(NOTES_MAX + 5))
    assert import_run.counts == {ImportOutcome.CONFLICT: NOTES_MAX + 5}
    assert len(import_run.notes) == NOTES_MAX
    assert import_run.notes[0] == "line 2: /new/0: in conflict"


def test_rejected_record_stops_import_with_line_number():
    def put(record):
        if record.key == b"/3":
            raise ErrorResponse("413: too large", 413)
        return ImportOutcome.CREATED

    import_run = make_import_run(put)
    with pytest.raises(ImportStopped, match="line 5: /new/3: 413: too large"):
        import_run.run(keys(30))
    assert import_run.line == 4


def test_ctrl_c_skips_records_that_were_not_yet_submitted():
    started = []

    def interrupted():
        yield from keys(9)
        raise KeyboardInterrupt

    import_run = make_import_run(
        lambda record: started.append(record) or ImportOutcome.CREATED, jobs=2
    )
    with pytest.raises(KeyboardInterrupt):
        import_run.run(interrupted())
    assert import_run.line == 9
    assert len(started) == import_run.counts[ImportOutcome.CREATED] == 8


class QueuedFuture(Future):
    """A queued job whose cancellation is acknowledged as a worker thread would."""

    def cancel(self):
        return super().cancel() and not self.set_running_or_notify_cancel()


class InterruptedExecutor(SynchronousExecutor):
    """An executor that raises KeyboardInterrupt with some jobs done and one queued."""

    def submit(self, job, /, *arguments):
        match arguments[0].key:
            case b"/3":
                return QueuedFuture()
            case b"/4":
                raise KeyboardInterrupt
        return super().submit(job, *arguments)


def test_interrupted_import_still_counts_its_completed_records():
    import_run = make_import_run(lambda _: ImportOutcome.CREATED, InterruptedExecutor())
    with pytest.raises(KeyboardInterrupt):
        import_run.run(keys(8))
    assert (import_run.line, import_run.counts) == (4, {ImportOutcome.CREATED: 3})


def test_unexpected_exception_propagates():
    def put(record):
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        make_import_run(put).run(keys(1))
