"""Tests for a member's once-a-second metric sampling and incident recording."""

from math import isnan
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from kvd.base.histogram import Histogram, Peak
from kvd.features.ui.metric_rings import SampledMetric, SampleWindow
from kvd.features.ui.metric_sampler import MetricSampler
from kvd.raft.messages import Configuration, RaftRole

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
        self.noted = []
        self.callbacks = []
        self.v2, self.v3 = self, SimpleNamespace(revision=0)
        self.latencies = [Histogram((1.0,)), Histogram((1.0,))]
        self.sampler = MetricSampler(
            self, self, lambda: self.sync, self.lag, lambda: self.latencies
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

    # The fake also plays the leadership tracker and the timeline.
    leadership = property(lambda self: self)

    def note(self, incident, number=0, *, about=0):
        self.noted.append((incident.value, about or self.member_id, number))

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
        return [note for note in self.noted if note[0] != "elected"]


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


def test_each_snapshot_is_recorded_once(sampled):
    sampled.run()
    for index in (10, 10, 20):
        sampled.snapshots.newest = SimpleNamespace(index=index)
        sampled.run()
    assert sampled.notes() == [("snapshot", 1, 14)] * 2


def test_election_is_recorded_once_by_the_leader(sampled):
    sampled.callbacks[0](1)
    sampled.run(3)
    assert sampled.noted == [("elected", 1, 7)]


@pytest.mark.parametrize(
    ("peak", "seconds", "after_loss", "notes"),
    [
        ("sync", 1.9, -2, [("slow-fsync", 1, 1900)]),
        ("lag", 9, 8, [("stall", 1, 9000)]),
        ("sync", 0.1, 2, []),
        ("sync", 1.9, -30, []),
        ("sync", 1.9, 30, []),
    ],
)
def test_lost_leadership_is_attributed_to_a_slow_fsync_or_a_stall_near_it(
    sampled, peak, seconds, after_loss, notes
):
    for second in range(-40, 40):
        if second == 0:
            sampled.role, sampled.leader = RaftRole.FOLLOWER, 2
            sampled.callbacks[0](2)
        if second == after_loss:
            getattr(sampled, peak).observe(seconds)
        sampled.run()
    assert sampled.notes() == notes


def test_stopped_sampler_leaves_no_timers(sampled):
    sampled.sampler.stop()
    sampled.sampler.stop()
    assert not sampled.clock.getDelayedCalls()
