"""Many records: in which order, how many at a time, and how far."""

from __future__ import annotations

from concurrent.futures import Executor, Future

import pytest

from kvd.cli.kvctl.transfer.import_run import NOTES_MAX, ImportRun, ImportStopped
from kvd.cli.kvctl.transfer.record_writer import Outcome
from kvd.client import RequestRejected
from tests.cli.kvctl.transfer.fake_store import v2_record


class AtOnce(Executor):
    """Runs a job when it is handed over."""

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
    return numbered(*(v2_record(f"/{each}", b"") for each in range(count)))


class Puts:
    """Puts what the test says, into another place."""

    def __init__(self, put):
        self.put = put

    def target_key(self, record):
        return b"/new" + record.key


def importing(put, executor=None, *, jobs=2, stop=True, done=lambda _: None, **more):
    return ImportRun(
        Puts(put),
        executor or AtOnce(),
        jobs=jobs,
        stop_at_conflict=stop,
        done=done,
        **more,
    )


def test_every_outcome_is_counted_and_told_step_by_step():
    outcomes = [Outcome.CREATED, Outcome.UNCHANGED, Outcome.CREATED]
    steps = []
    running = importing(
        lambda record: outcomes[int(record.key[1:]) % 3], jobs=1, done=steps.append
    )
    running.run(keys(9))
    assert running.counts == {Outcome.CREATED: 6, Outcome.UNCHANGED: 3}
    assert running.line == 10
    assert steps == [4, 8, 9]


def test_no_more_records_are_handed_over_than_agreed():
    done, ahead = [], []

    def read():
        for number, each in enumerate(keys(100)):
            ahead.append(number - len(done))
            yield each

    importing(lambda record: done.append(record) or Outcome.CREATED, jobs=3).run(read())
    assert len(done) == 100
    assert max(ahead) == 3 * 4 - 1


def test_a_directory_that_expires_is_there_before_what_it_holds():
    order = []
    steps = []
    importing(
        lambda record: order.append(record.key) or Outcome.CREATED,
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
    assert steps == [2, 4]  # each step waits for all before it


def test_a_conflict_ends_it_and_says_how_far_it_came():
    def put(record):
        return Outcome.CONFLICT if record.key == b"/5" else Outcome.CREATED

    running = importing(put)
    with pytest.raises(
        ImportStopped,
        match="line 7: /new/5 already exists with different content; use --overwrite or "
        "--skip",
    ):
        running.run(keys(30))
    assert running.line == 6
    # What was handed over before the outcome was known is done, and counted.
    assert running.counts[Outcome.CREATED] > 5
    assert running.counts[Outcome.CONFLICT] == 1


def test_with_another_policy_a_conflict_is_noted_and_the_rest_goes_on():
    running = importing(lambda _: Outcome.CONFLICT, stop=False)
    running.run(keys(NOTES_MAX + 5))
    assert running.counts == {Outcome.CONFLICT: NOTES_MAX + 5}
    assert len(running.notes) == NOTES_MAX
    assert running.notes[0] == "line 2: /new/0: in conflict"


def test_a_refusal_ends_it_with_the_line():
    def put(record):
        if record.key == b"/3":
            raise RequestRejected(413, "too large")
        return Outcome.CREATED

    running = importing(put)
    with pytest.raises(ImportStopped, match="line 5: /new/3: 413: too large"):
        running.run(keys(30))
    assert running.line == 4


def test_an_interruption_leaves_what_was_not_begun():
    begun = []

    def interrupted():
        yield from keys(9)
        raise KeyboardInterrupt

    running = importing(lambda record: begun.append(record) or Outcome.CREATED, jobs=2)
    with pytest.raises(KeyboardInterrupt):
        running.run(interrupted())
    assert running.line == 9
    assert len(begun) == running.counts[Outcome.CREATED] == 8


class Queued(Future):
    """A job that has not begun; a thread of the executor sees that it is cancelled."""

    def cancel(self):
        return super().cancel() and not self.set_running_or_notify_cancel()


class Interrupted(AtOnce):
    """Ctrl-C comes when some jobs are done, one has not begun and others are not known yet."""

    def submit(self, job, /, *arguments):
        match arguments[0].key:
            case b"/3":
                return Queued()
            case b"/4":
                raise KeyboardInterrupt
        return super().submit(job, *arguments)


def test_an_interruption_counts_what_is_done():
    running = importing(lambda _: Outcome.CREATED, Interrupted())
    with pytest.raises(KeyboardInterrupt):
        running.run(keys(8))
    assert (running.line, running.counts) == (4, {Outcome.CREATED: 3})


def test_an_error_of_the_program_is_not_hidden():
    def put(record):
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        importing(put).run(keys(1))
