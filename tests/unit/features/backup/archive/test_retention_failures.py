"""A leader reports that it cannot delete expired backups, for as long as it cannot."""

import pytest

from kvd.errors import ArchiveError, ArchiveUnreachable
from kvd.features.backup.archive import schedule

RETRY_SECONDS = 10


@pytest.fixture
def live(start, monkeypatch):
    monkeypatch.setattr(schedule, "PRUNE_SECONDS", RETRY_SECONDS / 10)
    return start(backup_retention=8_000)


def is_reported(live):
    return live.leader.uploader.metrics()["kvd_backup_retention_failing"]


def fail_deletions(live, store, error):
    """Raise ``error`` instead of deleting, or do nothing, until the first failure."""

    def delete(directory, names):
        if error:
            raise error

    store.delete = delete
    for _ in range(30):
        assert not is_reported(live)
        live.advance(1)
        if live.leader.uploader.failures:
            return
    pytest.fail("no deletion has failed")


@pytest.mark.parametrize("error", [ArchiveError("AccessDenied"), None])
def test_denied_or_ignored_deletion_is_reported_until_one_succeeds(live, store, error):
    fail_deletions(live, store, error)
    assert is_reported(live)
    assert not live.leader.uploader.is_failing
    del store.delete
    live.advance(RETRY_SECONDS + 1)
    assert not is_reported(live)


def test_unreachable_store_is_reported_only_if_the_next_attempt_fails_too(live, store):
    fail_deletions(live, store, ArchiveUnreachable("503"))
    assert not is_reported(live)
    live.advance(RETRY_SECONDS + 1)
    assert is_reported(live)
