"""The revision bump exceeds what clients may have seen, and stays small."""

import json
import os
import struct

import pytest

from kvd.bootstrap.disaster_recovery.high_water import HighWaterMark
from kvd.raft.messages import Entry, EntryKind
from kvd.replica.apply.request import NO_REQUEST, EntryRequest, encode_request
from kvd.store.membership.feature_level import REVISION_BUMP
from tests.unit.replica.apply.conftest import NOW, SECOND

DAY = 86_400 * SECOND


def bumped(mark, now_ns=NOW):
    return sum(struct.unpack(">QQ", mark.encode_bump(now_ns, REVISION_BUMP)))


@pytest.mark.parametrize("may_be_older", [False, True])
def test_yesterdays_backup_stays_within_31_bits_and_grows_with_time(
    may_be_older, tmp_path
):
    os.utime(tmp_path, ns=(NOW - DAY, NOW - DAY))
    mark = (
        HighWaterMark.from_file(tmp_path)
        if may_be_older
        else HighWaterMark(time_ns=NOW - DAY)
    )
    assert 10_000 * 86_400 + may_be_older * 10**9 < bumped(mark) < 2**31
    assert bumped(mark, NOW + SECOND) == bumped(mark) + 10_000


@pytest.mark.parametrize("time_ns", [0, NOW + DAY])
def test_backup_of_unknown_age_gets_a_billion_revisions(time_ns):
    assert bumped(HighWaterMark(revision=7, time_ns=time_ns)) == 10**9 + 7


def test_slight_clock_skew_does_not_make_the_age_unknown():
    assert 10**6 < bumped(HighWaterMark(time_ns=NOW + 30 * SECOND)) < 10**7


def test_ancient_backup_of_a_busy_cluster_stays_below_14_digits():
    mark = HighWaterMark(time_ns=NOW - 5000 * DAY, writes_per_second=50_000)
    assert bumped(mark) < 10**13


def test_bump_outruns_a_cluster_that_sustained_a_high_write_rate():
    first, last = (
        Entry(
            1,
            1,
            EntryKind.NORMAL,
            encode_request(EntryRequest("v3", NO_REQUEST, at, b"")),
        )
        for at in (NOW - SECOND, NOW)
    )
    mark = HighWaterMark.from_log([first] * 30_000 + [last])
    assert bumped(mark, NOW + DAY) > 30_000 * 86_400


def test_directory_that_kvd_2_0_restored_but_never_started_keeps_its_mark():
    fields = {"revision": 7, "time_ns": NOW, "may_be_older": True}
    body = json.dumps(fields | {"writes_per_second": 0, "increment": None}).encode()
    request = encode_request(EntryRequest("high-water-mark", NO_REQUEST, NOW, body))
    mark = HighWaterMark.from_log([Entry(1, 1, EntryKind.NORMAL, request)])
    assert bumped(mark) == 7 + 10**9 + 3 * 10**6


def test_mark_in_a_restored_log_is_read_back_unchanged():
    mark = HighWaterMark(revision=7, time_ns=10**18, writes_per_second=3)
    assert HighWaterMark.from_log([mark.as_entry(index=1, term=1)]) == mark
