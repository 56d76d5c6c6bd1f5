"""The decisions of continuous backup, without a cluster or an archive."""

from itertools import count

import pytest

from kvd.features.backup.archive import schedule as limits
from kvd.features.backup.archive.schedule import (
    Schedule,
    Step,
    Task,
    TimelineState,
    UploadCursor,
    next_step,
    verdict,
)
from kvd.features.backup.archive.timelines import (
    BackupTimeline,
    HashChainLink,
    TimelineName,
)
from tests.unit.features.backup.archive.planner_helpers import at

NOW = 1000
DAY = 86_400


def timeline(*seconds, generation=1, nonce=0):
    name = str(TimelineName(generation, 0, 1, nonce))
    chain = tuple(HashChainLink(at(second), "", "") for second in seconds)
    return BackupTimeline(name, chain, at(max(seconds, default=0)), 1)


def cursor(**fields):
    own = timeline(0)
    return UploadCursor(own.name, own.chain[-1], **fields)


def seconds_until(is_due):
    return next(seconds for seconds in count() if is_due(NOW + seconds))


@pytest.mark.parametrize(
    ("current", "is_verification_due", "age", "retention", "expected"),
    [
        (None, True, 0, 0, Step.START_TIMELINE),
        (cursor(), False, 0, 0, Step.WAIT),
        (cursor(), True, 0, 0, Step.VERIFY),
        (cursor(), True, DAY, 0, Step.VERIFY),
        (cursor(is_broken=True), True, 0, 0, Step.START_TIMELINE),
        (cursor(links=9_999), False, 0, 0, Step.WAIT),
        (cursor(links=10_000), False, 0, 0, Step.START_TIMELINE),
        (cursor(bytes_left=0), False, 0, 0, Step.WAIT),
        (cursor(bytes_left=-1), False, 0, 0, Step.START_TIMELINE),
        (cursor(), False, DAY - 1, 0, Step.WAIT),
        (cursor(), False, DAY, 7 * DAY, Step.START_TIMELINE),
        (cursor(), False, 49, 100, Step.WAIT),
        (cursor(), False, 50, 100, Step.START_TIMELINE),
    ],
)
def test_next_step_verifies_a_timeline_or_replaces_it_at_its_limits(
    current, is_verification_due, age, retention, expected
):
    schedule = Schedule()
    if not is_verification_due:
        schedule.verification_finished(NOW, links=1)
    step = next_step(
        schedule, current, NOW, elapsed_ms=age * 1000, retention_seconds=retention
    )
    assert step is expected


@pytest.mark.parametrize(
    ("own", "other", "is_foreign", "expected"),
    [
        (timeline(0, 5), None, False, TimelineState.COMPLETE),
        (timeline(0, 5, 6), None, False, TimelineState.COMPLETE),
        (timeline(0, 5), timeline(5, nonce=1), False, TimelineState.COMPLETE),
        (timeline(), None, False, TimelineState.INCOMPLETE),
        (timeline(0, 4), None, False, TimelineState.INCOMPLETE),
        (timeline(0, 4), timeline(9, nonce=1), True, TimelineState.INCOMPLETE),
        (timeline(0, 5, 9), None, True, TimelineState.OTHER_WRITER),
        (timeline(0, 5), timeline(9, nonce=1), True, TimelineState.OUTRANKED),
        (timeline(0, 5), timeline(5, generation=2), False, TimelineState.OUTRANKED),
    ],
)
def test_verdict_on_a_timeline_follows_from_what_a_restore_would_choose(
    own, other, is_foreign, expected
):
    assert verdict(own, other or own, at(5), is_foreign=is_foreign) is expected


@pytest.mark.parametrize(
    ("position", "expected"),
    [
        (at(59, index=0), True),
        (at(60, index=0), False),
        (at(1, index=1), False),
        (at(1, index=0)._replace(time_ns=at(3600).time_ns), False),
    ],
    ids=["idle", "heartbeat", "entry", "clock jump"],
)
def test_timeline_is_up_to_date_until_an_entry_heartbeat_or_clock_jump(
    position, expected
):
    assert cursor().is_up_to_date(position) is expected


@pytest.mark.parametrize(
    ("event", "deadline", "seconds"),
    [
        (Schedule.started, "is_download_due", DAY / 2),
        (Schedule.timeline_downloaded, "is_download_due", DAY),
        (Schedule.sync_started, "is_sync_overdue", limits.OVERDUE_SECONDS + 1),
        (Schedule.claim_checked, "is_claim_check_due", limits.CLAIM_SECONDS),
        (Schedule.claim_acquired, "is_pruning_due", limits.PRUNE_SECONDS),
        (Schedule.claim_doubted, "is_verification_due", limits.UPLOAD_SECONDS),
        (Schedule.verification_started, "is_verification_due", limits.RETRY_SECONDS),
        (Schedule.pruning_started, "is_pruning_due", limits.PRUNE_SECONDS),
        (Schedule.pruning_failed, "is_pruning_due", 10 * limits.PRUNE_SECONDS),
    ],
)
def test_backup_event_sets_its_deadline(event, deadline, seconds):
    schedule = Schedule()
    event(schedule, NOW)
    assert seconds_until(getattr(schedule, deadline)) == seconds


@pytest.mark.parametrize(("links", "seconds"), [(1, 10), (50, 50), (10_000, 300)])
def test_longer_timeline_is_verified_less_often(links, seconds):
    schedule = Schedule()
    schedule.verification_finished(NOW, links)
    assert seconds_until(schedule.is_verification_due) == seconds


def test_new_claim_is_verified_at_once_even_if_the_task_was_paused():
    schedule = Schedule()
    schedule.verification_finished(NOW, links=1)
    schedule.shared_archive_checked(NOW)
    assert not schedule.managing.is_due(NOW)
    schedule.claim_acquired(NOW)
    assert schedule.managing.is_due(NOW)
    assert schedule.is_verification_due(NOW)


def test_doubted_claim_is_checked_at_once():
    schedule = Schedule()
    schedule.claim_checked(NOW)
    schedule.claim_doubted(NOW)
    assert schedule.is_claim_check_due(NOW)


def test_base_snapshot_retries_back_off_only_while_they_leave_whole_snapshots():
    schedule = Schedule()

    def fail(may_be_complete):
        schedule.base_failed(NOW, may_be_complete=may_be_complete)
        return seconds_until(schedule.managing.is_due)

    assert [fail(it) for it in (False, False, True, True, False)] == [5, 5, 5, 10, 20]
    assert max(fail(True) for _ in range(12)) == limits.BASE_RETRY_SECONDS_MAX
    schedule.base_uploaded()
    assert fail(True) == 5


@pytest.mark.parametrize(
    ("earlier_error", "paused_seconds", "seconds"),
    [("", 0, 0), ("503", 0, limits.RETRY_SECONDS), ("503", 40, 40)],
)
def test_backup_task_pauses_from_its_second_failure_in_a_row(
    earlier_error, paused_seconds, seconds
):
    task = Task(earlier_error)
    task.pause_until(NOW + paused_seconds)
    task.back_off(NOW)
    assert seconds_until(task.is_due) == seconds
