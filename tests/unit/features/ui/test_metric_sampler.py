"""Tests for a member's once-a-second metric sampling and incident recording."""

from math import isnan
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from kvd.base.histogram import Histogram, Peak
from kvd.features.ui.metric_rings import SampledMetric, SampleWindow
from kvd.features.ui.metric_sampler import MetricSampler
from kvd.raft.messages import Configuration, RaftRole
from kvd.store.membership.members import MemberRecord

NOON = 1_766_188_800


class FakeSampledMember:
    """A fake leader with two followers, whose state the test sets directly."""

    member_id = 1

    def __init__(self):
        self.clock = Clock()
        self.written, self.sync, self.lag = 0, Peak(), Peak()
        self.lags = {2: 0, 3: 0}
        self.connected = frozenset({2, 3})
        self.role, self.leader = RaftRole.LEADER, 1
        self.disk_space = SimpleNamespace(free_bytes=9)
        self.snapshots = SimpleNamespace(newest=None, newest_bytes=14)
        self.learners = frozenset({3})
        self.voters = frozenset({1, 2})
        self.unstarted = frozenset()
        self.is_ready = True
        self.callbacks = []
        self.v2, self.v3 = self, SimpleNamespace(revision=0)
        self.latencies = [Histogram((1.0,)), Histogram((1.0,))]
        self.sampler = MetricSampler(
            self, lambda: self.sync, self.lag, lambda: self.latencies
        )
        self.sampler.start()

    @property
    def node(self):
        return self

    @property
    def index(self):
        return self.written

    @property
    def now_ms(self):
        return int((NOON + self.clock.seconds()) * 1000)

    # The fake also plays these components.
    leadership = cluster = property(lambda self: self)

    def members(self):
        return [
            MemberRecord(
                item,
                "",
                (),
                () if item in self.unstarted else ("http://m:1",),
                learner=item in self.learners,
            )
            for item in sorted(self.voters | self.learners)
        ]

    def on_leader_changed(self, callback):
        self.callbacks.append(callback)

    def status(self):
        progress = [
            SimpleNamespace(member_id=item, match=1000 - lag, state="replicate")
            for item, lag in self.lags.items()
        ]
        return SimpleNamespace(
            leader=self.leader,
            is_leader=self.role is RaftRole.LEADER,
            connected=self.connected,
            out_of_space=False,
            ready_to_serve=self.is_ready,
            raft=SimpleNamespace(
                role=self.role,
                term=7,
                last_index=1000,
                configuration=Configuration(self.voters, self.learners),
                progress=progress,
            ),
        )

    def run(self, seconds=1):
        for _ in range(seconds):
            self.clock.advance(1)

    def sample(self, metric):
        """Return the newest sampled value of a metric."""
        second = NOON + int(self.clock.seconds())
        read = self.sampler.rings.read(SampleWindow(1, second, 1))
        return read.values_of(metric)[0]

    def notes(self):
        return [
            (note.incident.value, note.member_id, note.number)
            for note in self.sampler.history.incidents
            if note.incident.value != "elected"
        ]


@pytest.fixture
def sampled():
    return FakeSampledMember()


def test_sample_contains_write_rate_fsync_time_reactor_lag_and_follower_lag(sampled):
    sampled.run()
    assert isnan(sampled.sample(SampledMetric.WRITES))  # no baseline yet
    assert isnan(sampled.sample(SampledMetric.SYNC_MS))
    sampled.written, sampled.lags[3] = 34, 5
    sampled.sync.observe(0.25)
    sampled.lag.observe(0.5)
    sampled.run()
    assert [*map(sampled.sample, SampledMetric)][:6] == [34, 250, 500, 5, 3, 1]


def test_sample_has_the_request_count_and_mean_latency_of_its_second(sampled):
    sampled.latencies[0].observe(9.0)
    sampled.run()
    sampled.latencies[0].observe(0.25)
    sampled.latencies[1].observe(0.75)
    sampled.run()
    assert sampled.sample(SampledMetric.REQUESTS) == 2
    assert sampled.sample(SampledMetric.REQUEST_MS) == 500
    sampled.run()
    assert sampled.sample(SampledMetric.REQUESTS) == 0
    assert isnan(sampled.sample(SampledMetric.REQUEST_MS))


def test_write_rate_is_unknown_if_the_write_counter_goes_backward(sampled):
    sampled.written = 100
    sampled.run()
    sampled.written = 50
    sampled.run()
    assert isnan(sampled.sample(SampledMetric.WRITES))


def test_timer_jitter_leaves_no_gap_between_samples(sampled):
    sampled.clock.advance(1.999)
    sampled.run(3)  # at 2.999, 3.999, 4.999 by the clock
    sampled.clock.advance(0.002)
    sampled.run(2)
    read = sampled.sampler.rings.read(SampleWindow(1, NOON + 2, 4))
    assert list(read.values_of(SampledMetric.LEADS)) == [1] * 4


def test_follower_reconnecting_and_catching_up_are_recorded_as_incidents(sampled):
    sampled.run()
    sampled.connected = frozenset({2})
    sampled.lags[3] = 412
    sampled.run(5)
    sampled.connected = frozenset({2, 3})
    sampled.run()
    assert sampled.notes() == [("back", 3, 412)]
    sampled.lags[3] = 2
    sampled.run(3)
    assert sampled.notes()[1:] == [("caught-up", 3, 0)]


def test_follower_with_unknown_match_index_is_not_counted_as_lagging(sampled):
    sampled.lags = {2: 3, 3: 1000}
    sampled.run()
    assert sampled.sample(SampledMetric.BEHIND) == 3


def test_disconnected_follower_is_not_counted_as_the_slowest(sampled):
    sampled.lags = {2: 3, 3: 500}
    sampled.connected = frozenset({2})
    sampled.run()
    assert sampled.sample(SampledMetric.BEHIND) == 3


def test_removal_is_recorded_even_if_it_leaves_no_leader(sampled):
    sampled.run()
    sampled.role, sampled.leader, sampled.voters = RaftRole.FOLLOWER, 0, frozenset({1})
    sampled.run(2)
    assert sampled.notes() == [("removed", 2, 0)]


def test_membership_changes_are_not_recorded_during_log_replay(sampled):
    sampled.is_ready = False
    sampled.run()
    sampled.learners = frozenset({4})
    sampled.run()
    sampled.is_ready = True
    sampled.run(2)
    assert sampled.notes() == []


def test_membership_changes_are_recorded_as_events(sampled):
    sampled.run()
    sampled.voters, sampled.learners = frozenset({1, 3}), frozenset({2, 4})
    sampled.unstarted = frozenset({4})
    sampled.run(2)
    assert sampled.notes() == [("added", 4, 0), ("demoted", 2, 0), ("promoted", 3, 0)]
    sampled.unstarted = frozenset()
    sampled.run(2)
    assert sampled.notes()[3:] == [("joined", 4, 0)]


def test_each_snapshot_is_recorded_once(sampled):
    sampled.run()
    for index in (10, 10, 20):
        sampled.snapshots.newest = SimpleNamespace(index=index)
        sampled.run()
    assert sampled.notes() == [("snapshot", 1, 14)] * 2


def test_leader_change_is_recorded_immediately(sampled):
    sampled.run()
    sampled.clock.advance(0.4)
    sampled.role, sampled.leader = RaftRole.FOLLOWER, 2
    sampled.callbacks[0](2)
    (span,) = (
        item
        for item in sampled.sampler.history.state_intervals
        if item.member_id == 2 and item.term
    )
    assert span.begin == NOON * 1000 + 1400


def test_stopped_sampler_leaves_no_timers(sampled):
    sampled.sampler.stop()
    sampled.sampler.stop()
    assert not sampled.clock.getDelayedCalls()
