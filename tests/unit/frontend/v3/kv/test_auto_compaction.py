"""Compaction by time and by number of revisions."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from kvd.config import Config
from kvd.errors import Unavailable, UnavailableReason
from kvd.frontend.v3.kv.auto_compaction import AutoCompaction
from kvd.store.membership.feature_level import NEWEST, RESUMABLE_RANGE_WATCHES
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf.messages import CompactionRequest, PutRequest, Request
from tests.support.service_context import service_context

pytestmark = pytest.mark.source_only("uses a fake node")


class Member:
    is_leader = True
    has_quorum = True

    def __init__(self):
        self.compactions = []

    def status(self):
        return self

    def propose(self, machine, body):
        assert machine == "v3"
        if not self.has_quorum:
            timed_out = UnavailableReason.TIMED_OUT
            return fail(Unavailable(timed_out, may_take_effect=True))
        request = Request.FromString(body)
        assert request.requester.is_member, "it needs no user"
        self.compactions.append(request.compaction.revision)
        return succeed(None)


@pytest.fixture
def make():
    started = []

    def make(**options):
        clock, member, store = Clock(), Member(), SimpleNamespace(revision=1)
        compaction = AutoCompaction(service_context(member, store, clock, **options))
        compaction.start()
        started.append(compaction)
        return clock, member, store

    yield make
    for item in started:
        item.stop()


def test_periodic_mode_compacts_old_history_once_per_period(make):
    clock, member, store = make(auto_compaction_retention="10m")
    for _ in range(40):  # one revision a minute
        clock.advance(60)
        store.revision += 1
    assert member.compactions == [1, 10, 20, 30], "nothing in the first period"


def test_periodic_mode_with_long_retention_compacts_hourly(make):
    clock, member, store = make(auto_compaction_retention="2")
    for _ in range(50):  # 6 minutes each
        clock.advance(360)
        store.revision += 1
    assert member.compactions == [1, 10, 20, 30]


def test_revision_mode_retains_the_configured_number_of_revisions(make):
    clock, member, store = make(
        auto_compaction_mode="revision", auto_compaction_retention="100"
    )
    for revision in (50, 150, 150, 170):
        store.revision = revision
        clock.advance(300)
    assert member.compactions == [50, 70], "no revision is compacted twice"


def test_only_the_leader_compacts_and_it_retries_after_a_failure(make):
    clock, member, store = make(
        auto_compaction_mode="revision", auto_compaction_retention="10"
    )
    store.revision = 100
    member.is_leader = False
    clock.advance(300)
    member.is_leader, member.has_quorum = True, False
    clock.advance(300)
    assert member.compactions == []
    member.has_quorum = True
    clock.advance(300)
    assert member.compactions == [90]


def test_failed_periodic_compaction_is_logged_and_retried_soon(make, log_lines):
    clock, member, _ = make(auto_compaction_retention="1h")
    member.has_quorum = False
    clock.pump([360] * 10)
    assert any("automatic compaction failed" in line for line in log_lines)
    member.has_quorum = True
    clock.advance(360)
    assert member.compactions == [1]


class BusyStore:
    """A real store that gets a put of 1 MiB at a time, and that is compacted."""

    def __init__(self, feature_level=NEWEST, **options):
        self.clock, self.member, self.v3 = Clock(), Member(), V3()
        self.v3.set_feature_level(feature_level)
        self.member.propose = lambda _, body: succeed(self.apply(body))
        self.context = service_context(self.member, self.v3, self.clock, **options)
        self.compaction = AutoCompaction(self.context)
        self.compaction.start()

    def apply(self, body):
        return self.v3.apply(index=1, time_ns=0, body=body)

    def write(self, mebibytes, keys=1):
        for number in range(mebibytes):
            put = PutRequest(key=b"%d" % (number % keys), value=bytes(1 << 20))
            self.apply(Request(put=put).SerializeToString())

    def history_mib_after(self, minutes):
        self.clock.pump([60] * minutes)
        return (self.v3.readable_size - self.v3.live_size) >> 20


def test_default_compacts_only_history_that_is_both_old_and_large():
    store = BusyStore()
    store.write(101)
    assert store.history_mib_after(60) == 100
    assert store.compaction.history_seconds == 3600
    store.write(80)
    assert store.history_mib_after(2) == 80
    assert store.history_mib_after(60) == store.history_mib_after(600) == 63


@pytest.mark.slow
def test_default_keeps_as_much_history_as_live_data():
    store = BusyStore()
    store.write(180, keys=80)
    assert store.history_mib_after(120) in {79, 80}


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"auto_compaction_retention": "0"},
        {"auto_compaction_retention": "24h"},
        {"compact_near_quota": False},
        {"feature_level": RESUMABLE_RANGE_WATCHES - 1},
    ],
)
def test_default_history_limit_yields_to_options_and_older_members(options):
    store = BusyStore(**options)
    store.write(81)
    assert store.history_mib_after(180) == 80


@pytest.mark.parametrize(
    ("minutes", "by_quota", "warns"), [(5, 1, True), (15, 1, False), (5, 0, False)]
)
def test_warning_if_the_quota_leaves_under_ten_minutes(minutes, by_quota, warns):
    store = BusyStore()
    for _ in range(20):
        store.write(1)
        store.clock.advance(60)
    compaction = CompactionRequest(revision=store.v3.revision - minutes)
    store.apply(Request(compaction=compaction).SerializeToString())
    store.context.quota.compactions += by_quota
    assert store.compaction.history_seconds == 60 * minutes
    with capturedLogs() as events:
        store.clock.advance(60)
    assert bool(events) is warns


@pytest.mark.parametrize(
    ("mode", "retention", "seconds", "revisions"),
    [
        ("periodic", "0", 0, 0),
        ("periodic", "2", 7200, 0),
        ("periodic", "5m", 300, 0),
        ("revision", "1000", 0, 1000),
        ("revision", "5m", 0, 0),
    ],
)
def test_compaction_options_are_interpreted_as_in_etcd(
    mode, retention, seconds, revisions
):
    config = Config(auto_compaction_mode=mode, auto_compaction_retention=retention)
    assert config.compaction_period_seconds == seconds
    assert config.compaction_revisions == revisions
