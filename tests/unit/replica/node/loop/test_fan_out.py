"""The pause after a delivery to many v3 watchers, which merges the next events."""

import pytest

from kvd.replica.node.loop.fan_out import (
    FAN_OUT_ENTRIES_MAX,
    FAN_OUT_SECONDS_MAX,
    FAN_OUT_SECONDS_PER_ENTRY,
    FAN_OUT_WATCHERS_MIN,
)
from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.watchers import CALLBACKS_MAX
from kvd.store.protobuf import messages as pb
from kvd.store.v2.commands import Command, Op, encode_command
from tests.support.watch_listener import Listener
from tests.unit.replica.node.fakes import SYNC_SECONDS, FakeCluster

MANY = CALLBACKS_MAX + 1


class FanOut:
    """A member with watchers of one key, and the responses that the first one gets."""

    def __init__(self, watchers):
        v3 = V3()
        self.cluster = FakeCluster(1)
        self.member = self.cluster[1]
        self.member.more_machines = [v3]
        self.cluster.start().run(1.0)
        self.responses = []  # the number of events in each
        self.delays = []  # the time from each write's result to its event
        self._applied_at = []
        v3.watchers.watch(
            interval(b"a", b""), position=2, listener=Listener(self._record)
        )
        for _ in range(watchers - 1):
            v3.watchers.watch(interval(b"a", b""), position=2, listener=Listener())

    def _record(self, changes, _revision):
        self.responses.append(len(changes))
        now = self.cluster.clock.seconds()
        self.delays += [now - self._applied_at.pop(0) for _ in changes]
        return True

    def put(self, count=1):
        """Write the key ``count`` times at once, and run until that is acknowledged."""
        body = pb.Request(put=pb.PutRequest(key=b"a")).SerializeToString()
        for _ in range(count):
            written = self.member.node.propose("v3", body)
            written.addCallback(
                lambda _: self._applied_at.append(self.cluster.clock.seconds())
            )
        while not written.called:
            self.cluster.step()


@pytest.mark.parametrize("watchers", [FAN_OUT_WATCHERS_MIN, MANY])
def test_rapid_writes_to_a_key_with_many_watchers_are_merged_with_bounded_delay(
    watchers,
):
    fan_out = FanOut(watchers)
    started_at = fan_out.cluster.clock.seconds()
    for _ in range(200):
        fan_out.put()
    assert fan_out.cluster.clock.seconds() - started_at < 201 * SYNC_SECONDS
    fan_out.cluster.run(FAN_OUT_SECONDS_MAX)
    assert sum(fan_out.responses) == 200
    assert len(fan_out.responses) < 20
    assert max(fan_out.delays) <= FAN_OUT_SECONDS_MAX + 1e-9


@pytest.mark.parametrize(
    ("watchers", "gap"),
    [(FAN_OUT_WATCHERS_MIN - 1, 0), (MANY, FAN_OUT_SECONDS_PER_ENTRY)],
)
def test_watch_events_are_not_delayed_with_few_watchers_or_infrequent_writes(
    watchers, gap
):
    fan_out = FanOut(watchers)
    for _ in range(20):
        fan_out.put()
        fan_out.cluster.run(gap)
    assert fan_out.delays == [0] * 20


def test_watch_events_are_delivered_promptly_again_after_a_burst_of_writes():
    fan_out = FanOut(MANY)
    fan_out.put(40)
    for _ in range(20):
        fan_out.put()
        fan_out.cluster.run(0.005)
    assert fan_out.delays[-10:] == [0] * 10


def test_pause_after_a_large_watch_fan_out_ends_once_many_entries_are_applied():
    fan_out = FanOut(MANY)
    fan_out.put(20)
    fan_out.put(FAN_OUT_ENTRIES_MAX - 1)
    assert fan_out.responses == [20]
    fan_out.put()
    assert fan_out.responses == [20, FAN_OUT_ENTRIES_MAX]


def test_pause_after_a_large_watch_fan_out_does_not_hold_back_v2_events():
    fan_out, events = FanOut(MANY), []
    how = {"recursive": False, "stream": True, "since": 0}
    fan_out.member.v2.watch("/a", callback=events.append, **how)
    fan_out.put(20)
    fan_out.member.node.propose("v2", encode_command(Command(Op.SET, "/a", "")))
    fan_out.put()
    assert (len(events), fan_out.responses) == (1, [20])


def test_stopping_a_member_cancels_the_pause_after_a_large_watch_fan_out():
    fan_out = FanOut(MANY)
    fan_out.put(20)
    fan_out.put()
    fan_out.member.stop()
    assert fan_out.cluster.clock.getDelayedCalls() == []
