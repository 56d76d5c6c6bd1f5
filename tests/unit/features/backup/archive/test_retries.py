"""Only a missing or corrupt object makes a restore name an earlier point."""

import pytest

from kvd.errors import ArchiveCorrupt, ArchiveError, ArchiveUnreachable, UpgradeRequired
from kvd.features.backup.archive import replay, schedule
from kvd.features.backup.archive.retries import OUTAGE_SECONDS_MAX, RetryingStore
from kvd.features.backup.archive.timelines import timeline_names
from tests.unit.features.backup.conftest import checksum


class Restore:
    """Restores in virtual time, while ``fault(name)`` decides about each download."""

    def __init__(self, store, fault):
        self.now, self.lines, get = 0.0, [], store.get
        store.get = lambda directory, name: fault(name) or get(directory, name)
        self.store = RetryingStore(
            store, self.lines.append, lambda: self.now, self.sleep
        )

    def sleep(self, seconds):
        self.now += seconds

    def run(self):
        return self.store.confirm_corruption(lambda: replay.restore(self.store))


@pytest.fixture
def live(start):
    live = start()
    live.write()
    live.advance(1.2)
    return live


def fail(error):
    raise error


@pytest.mark.parametrize("suffix", [".base", ".part", ".log"])
def test_restore_waits_out_an_outage_and_says_so(live, store, suffix):
    def fault(name):
        return (
            name.endswith(suffix)
            and restore.now < 100
            and fail(ArchiveUnreachable("503"))
        )

    restore = Restore(store, fault)
    assert checksum(restore.run().state) == checksum(live.leader)
    assert 5 < len(restore.lines) < 10
    assert (
        restore.lines[0] == "the archive is unreachable; retrying for up to 300 s: 503"
    )


@pytest.mark.parametrize(
    ("error", "waits"),
    [
        (ArchiveUnreachable("503"), True),
        (ArchiveError("AccessDenied"), False),
        (UpgradeRequired(needed=99, known=1), False),
    ],
)
def test_lasting_error_that_is_not_corruption_names_no_earlier_point(
    live, store, error, waits
):
    restore = Restore(store, lambda name: name.endswith(".log") and fail(error))
    with pytest.raises(type(error)) as caught:
        restore.run()
    assert "last point" not in str(caught.value)
    assert (restore.now >= OUTAGE_SECONDS_MAX) == waits


@pytest.mark.parametrize("suffix", [".base", ".part", ".log"])
def test_response_that_was_garbled_once_is_downloaded_again(live, store, suffix):
    restore = Restore(
        store, lambda name: name.endswith(suffix) and not restore.now and b"<html>"
    )
    assert checksum(restore.run().state) == checksum(live.leader)


def test_object_that_is_corrupt_twice_is_reported_with_the_last_good_point(live, store):
    restore = Restore(store, lambda name: name.endswith(".log") and b"?")
    with pytest.raises(ArchiveCorrupt, match="the last point that can be restored"):
        restore.run()


def test_corruption_that_keeps_moving_is_blamed_on_the_store(live, store):
    restore = Restore(store, lambda _: fail(ArchiveCorrupt(f"at {restore.now}")))
    with pytest.raises(ArchiveUnreachable, match="different data each time"):
        restore.run()


def test_restore_reports_the_progress_of_each_step(live, store):
    steps = []
    replay.restore(store, progress=lambda *step: steps.append(step))
    assert steps[1] == (1, 1, "loading the base snapshot")
    assert steps[-1] == (2, 2, "replaying the log")


@pytest.mark.parametrize("seconds", [0, 3])
def test_store_that_briefly_lists_nothing_does_not_hide_the_newest_timeline(
    live, store, monkeypatch, seconds
):
    with monkeypatch.context() as patch:
        patch.setattr(schedule, "TIMELINE_SECONDS_MAX", 2)
        live.advance(2)
    live.advance(2)
    live.write(value="only in the newest timeline")
    live.advance(1.2)
    restore, (_, *_, newest) = Restore(store, lambda _: None), timeline_names(store)
    list_objects, list_directories = store.list_objects, store.list_directories
    back_at = []

    def is_away():
        return back_at and restore.now < back_at[0]

    def vanish_once(directory, *arguments):
        if directory == newest and not back_at:
            back_at.append(restore.now + seconds)
            return []
        is_hidden = directory == newest and is_away()
        return [] if is_hidden else list_objects(directory, *arguments)

    store.list_objects = vanish_once
    store.list_directories = lambda: [] if is_away() else list_directories()
    assert checksum(restore.run().state) == checksum(live.leader)
