"""Compaction by time and by number of revisions."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import fail, succeed
from twisted.internet.task import Clock

from kvd.config import Config
from kvd.errors import Unavailable, UnavailableReason
from kvd.frontend.v3.kv.auto_compaction import AutoCompaction
from kvd.store.protobuf.messages import Request
from tests.service_context import service_context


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


def test_auto_compaction_is_off_by_default(make):
    clock, member, store = make()
    store.revision = 10**6
    clock.advance(10**6)
    assert member.compactions == []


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
