"""The finding about continuous backup in ``kvctl check`` and the web UI."""

import pytest

from kvd.health.backup import check_backup
from kvd.health.findings import Level
from kvd.health.member import Member
from kvd.health.observations import Observation


def observed(state, lag, *, restorable=60, failing=0):
    metrics = {("etcd_server_is_learner", ()): state == "learner"}
    if lag is not None:
        metrics["kvd_backup_lag_seconds", ()] = lag
        metrics["kvd_backup_last_success_timestamp_seconds", ()] = restorable
        metrics["kvd_backup_failing", ()] = failing
    return Observation(member=Member("1"), at_seconds=0, state=state, metrics=metrics)


@pytest.mark.parametrize(
    ("leader", "follower", "levels"),
    [
        (None, None, []),
        (1, 0, [Level.OK]),
        (11, 0, [Level.WARNING]),
        (61, 0, [Level.PROBLEM]),
        (1, None, [Level.OK, Level.WARNING]),
        (None, 0, [Level.WARNING]),
    ],
)
def test_backup_check_reports_a_lagging_backup_or_missing_backup_configuration(
    leader, follower, levels
):
    members = [observed("leader", leader), observed("follower", follower)]
    assert [finding.level for finding in check_backup(members)] == levels


def test_backup_check_says_that_an_archive_of_another_history_may_have_other_writes():
    leader = observed("leader", 0, failing=1)
    leader.metrics["kvd_backup_not_owner", ()] = 1
    (finding,) = check_backup([leader])
    assert finding.level is Level.PROBLEM
    assert "may have acknowledged writes that this cluster lacks" in finding.message
    assert "Disk snapshots" in finding.advice


def test_learner_needs_no_backup_url():
    members = [observed("leader", 1), observed("learner", None)]
    assert [finding.level for finding in check_backup(members)] == [Level.OK]


@pytest.mark.parametrize(
    ("state", "restorable", "failing", "level"),
    [
        ("leader", 0, 0, Level.WARNING),
        ("leader", 0, 1, Level.PROBLEM),
        ("leader", 60, 1, Level.WARNING),
        ("follower", 60, 1, Level.WARNING),
    ],
)
def test_backup_without_lag_is_not_ok_if_it_is_unverified_or_failing(
    state, restorable, failing, level
):
    member = observed(state, 0, restorable=restorable, failing=failing)
    assert [finding.level for finding in check_backup([member])] == [level]


def test_failing_retention_is_a_warning_beside_a_restorable_backup():
    leader = observed("leader", 0)
    leader.metrics["kvd_backup_retention_failing", ()] = 1
    restorable, retention = check_backup([leader])
    assert (restorable.level, retention.level) == (Level.OK, Level.WARNING)
    assert "cannot delete expired backups" in retention.message
