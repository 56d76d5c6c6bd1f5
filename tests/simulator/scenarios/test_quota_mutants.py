"""Mutation tests for the storage quota, which ordinary seeds must detect."""

from itertools import count, islice

import pytest

from kvd.frontend.space.alarm import NoSpaceAlarm
from kvd.frontend.space.quota import Quota
from kvd.replica.node.snapshots import Snapshotter
from kvd.store.mvcc.machine import V3
from tests.simulator.simulation import plan_of, simulate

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
    seeds = islice((seed for seed in count() if plan_of(seed).has_quota), 6)
    found = next(filter(None, (simulate(seed).problem for seed in seeds)), "")
    assert problem in found
