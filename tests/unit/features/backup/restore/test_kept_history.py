"""A restore with ``--bump-revision 0`` keeps the changes of its target revision."""

import pytest

from kvd.cli import restore
from kvd.features.backup.archive import schedule
from kvd.features.backup.archive.planner import RecoveryTarget
from kvd.features.backup.restore.load import load_backup
from kvd.features.backup.restore.source import Source
from tests.unit.features.backup.commands_helpers import URL, capture, live
from tests.unit.features.backup.conftest import read_timelines

__all__ = ["live"]  # a fixture


@pytest.fixture
def revision(live):
    """A revision at which the cluster has compacted, and then written a v2 key."""
    revision = live.run(live.v3.put("bad", "1"))
    live.run(live.v3.compact(revision))
    live.run(live.v2.set("/later", "1"))
    live.advance(1.2)
    return revision


def load(revision, keeps_history=True, timeline=""):
    target = RecoveryTarget("revision", revision)
    return load_backup(
        Source(URL, target=target, timeline=timeline, keeps_history=keeps_history)
    )


@pytest.mark.parametrize("later_writes", [0, 1])
def test_only_the_compaction_at_the_target_is_omitted(live, revision, later_writes):
    live.write(later_writes)
    live.advance(1.2)
    kept, exact = load(revision), load(revision, keeps_history=False)
    assert (kept.state.v3.compacted_revision, kept.notes) == (0, ())
    assert exact.state.v3.compacted_revision == revision
    assert kept.state.v2.index == exact.state.v2.index


def test_base_snapshot_with_the_compaction_gets_advice_that_works(
    live, revision, store, monkeypatch
):
    monkeypatch.setattr(schedule, "TIMELINE_LINKS_MAX", 3)
    for _ in range(8):
        live.run(live.v2.set("/later", "2"))
        live.advance(1.1)
    assert read_timelines(store)[-1].start_point.revision == revision
    live.write()
    live.advance(1.2)
    (note,) = load(revision).notes
    assert f"--to-revision {revision - 1}, or an earlier --timeline" in note
    assert load(revision - 1).state.v3.compacted_revision == 0
    v3 = load(revision, timeline=read_timelines(store)[0].name).state.v3
    assert (v3.revision, v3.compacted_revision) == (revision, 0)


def test_age_is_rejected_only_for_several_members(tmp_path):
    def error_of(*flags):
        words = ["missing", "--to-time=1d", f"--data-dir={tmp_path}/d", *flags]
        return capture(lambda streams: restore.main(words, streams))[1]

    members = "--initial-cluster=a=http://a:1,b=http://b:1"
    assert "an age would restore a different state" in error_of(members, "--name=a")
    assert "need an archive" in error_of()
