"""Mutation tests for the storage quota, which ordinary seeds must detect."""

from itertools import count

import pytest

from kvd.errors import Unavailable, UnavailableReason
from kvd.frontend.space.alarm import NoSpaceAlarm
from kvd.frontend.space.quota import Quota
from kvd.replica.node.snapshots import Snapshotter
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.store import WatcherRetention
from kvd.store.mvcc.watch_hub import WatchHub
from kvd.store.mvcc.watchers import NEVER
from tests.simulator.scenarios.mutants_helpers import expect, expect_in_ordinary_seeds

PREVIOUS_SNAPSHOT_BYTES = property(lambda snapshotter: snapshotter.newest_bytes)


@pytest.mark.parametrize(
    ("owner", "name", "mutant", "problem"),
    [
        (Quota, "_compact_if_due", lambda _: None, "quota: "),
        (V3, "oldest_revision_within", lambda v3, _: v3.revision, "keeps"),
        (Quota, "admit", lambda *_: None, "keeps"),
        (NoSpaceAlarm, "clear_if_resolved", lambda *_: None, "alarms to clear"),
        (Snapshotter, "_would_free_low_disk", lambda *_: False, "frees a low disk"),
        (Snapshotter, "next_bytes", PREVIOUS_SNAPSHOT_BYTES, "frees a low disk"),
    ],
    ids=[
        "no compaction",
        "no history kept",
        "no quota",
        "alarm stays",
        "no snapshot on a low disk",
        "stale snapshot size",
    ],
)
def test_simulator_finds_quota_bug(monkeypatch, owner, name, mutant, problem):
    monkeypatch.setattr(owner, name, mutant)
    expect_in_ordinary_seeds(problem, lambda plan: plan.has_quota)


def test_simulator_finds_writes_that_time_out_although_they_fit(monkeypatch):
    admit, writes = Quota.admit, count()

    def fail_every_fourth(self, cost):
        if cost and next(writes) % 4 == 0:
            raise Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=False)
        return admit(self, cost)

    monkeypatch.setattr(Quota, "admit", fail_every_fourth)
    expect_in_ordinary_seeds("quota: Put failed", lambda plan: plan.has_quota)


def test_simulator_finds_quota_that_cancels_watchers_while_no_write_waits(monkeypatch):
    retention = WatchHub.retention
    monkeypatch.setattr(
        WatchHub,
        "retention",
        lambda hub: WatcherRetention(retention(hub).first_unsent_revision, NEVER, 0),
    )
    expect(
        "told that it is behind", members=1, faults=("drop",), v3=True, has_quota=True
    )
