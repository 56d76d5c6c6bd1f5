"""The disk budget and the snapshot decision, as functions of values."""

from functools import partial

import pytest

from kvd.replica.disk_budget import (
    DiskUsage,
    SnapshotDecision,
    decide_snapshot,
    is_log_long,
)

MIB = 1 << 20
SKIP, TAKE, WAIT = SnapshotDecision


def disk(free, wal_free=None, **mib):
    return DiskUsage(
        reserve_bytes=64 * MIB,
        data_free_bytes=free * MIB,
        wal_free_bytes=(wal_free or free) * MIB,
        is_shared=wal_free is None,
        **{f"{name}_bytes": size * MIB for name, size in mib.items()},
    )


@pytest.mark.parametrize("usage", [disk(512), disk(212, snapshot=100, wal=200)])
def test_budget_does_not_depend_on_how_much_of_it_is_used(usage):
    assert usage.quota_bytes == 64 * MIB
    assert (usage.wal_budget_bytes, usage.segment_bytes) == (128 * MIB, 8 * MIB)


def test_small_wal_disk_leaves_the_quota_alone():
    usage = disk(512, wal_free=100, wal=28)
    assert (usage.quota_bytes, usage.wal_budget_bytes) == (64 * MIB, 32 * MIB)


@pytest.mark.parametrize(
    ("newest", "store", "limit"),
    [(0, 500, 32), (400, 400, 200), (400, 600, 300), (400, 5000, 400), (400, 100, 50)],
    ids=["first", "steady", "growing", "outgrows its log", "shrunk"],
)
def test_log_may_reach_half_the_store_but_not_exceed_the_snapshot(newest, store, limit):
    sizes = {"bytes_max": 32, "newest_bytes": newest, "store_bytes": store}
    is_long = partial(is_log_long, 1, entries_max=10, is_idle=False, **sizes)
    assert (is_long(limit), is_long(limit + 1)) == (False, True)


CASES = {
    "nothing to do": (50, disk(512), "", SKIP),
    "long log": (50, disk(512), "wanted", TAKE),
    "WAL within a third": (50, disk(470, wal=42, applied_wal=42), "", SKIP),
    "WAL over a third": (50, disk(469, wal=43, applied_wal=43), "", TAKE),
    "small WAL disk": (500, disk(9000, 117, wal=11, applied_wal=11), "", TAKE),
    "halved": (20, disk(512, newest=50), "", TAKE),
    "halved, and still shrinking": (20, disk(512, newest=50), "shrinking", SKIP),
    "would keep the reserve": (50, disk(100), "wanted", WAIT),
    "obsolete files make way": (50, disk(100, obsolete=14), "wanted", TAKE),
    "borrows the reserve": (50, disk(100, newest=50, applied_wal=5), "wanted", TAKE),
    "follower needs the reserve": (50, disk(100), "awaited", TAKE),
    "too large for a follower": (85, disk(100), "awaited", WAIT),
    "low, frees nothing": (20, disk(60, newest=20), "wanted", SKIP),
    "low, frees space": (20, disk(60, newest=30), "", TAKE),
    "low, still shrinking": (20, disk(60, newest=30), "shrinking", SKIP),
    "too low to wait": (10, disk(30, newest=30), "shrinking", TAKE),
    "low, does not fit": (45, disk(60, newest=90), "", WAIT),
    "frees only the other disk": (20, disk(50, 60, applied_wal=90), "", SKIP),
}


@pytest.mark.parametrize("case", CASES)
def test_snapshot_decision(case):
    mib, usage, flag, expected = CASES[case]
    flags = {f"is_{it}": it == flag for it in ("wanted", "awaited", "shrinking")}
    assert decide_snapshot(mib * MIB, usage, **flags) is expected
