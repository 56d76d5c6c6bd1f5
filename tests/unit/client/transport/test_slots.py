"""Tests that a backlog of calls with timeouts clears, and starves no other call."""

from collections import Counter
from itertools import cycle

import pytest
from twisted.internet.defer import CancelledError, DeferredList
from twisted.internet.defer import TimeoutError as DeferredTimeout

from kvd.client import Closed, Limits, v2, v3
from tests.unit.client.cluster import A, FakeCluster, event, result

SLOTS = 4
TICK_SECONDS = 0.02
TICKS_PER_SECOND = 50
# A request takes one tick of the member's time, and a handshake this many more.
HANDSHAKE_TICKS = 10


class SlowMember(FakeCluster):
    """A member that does one thing at a time, and for which connecting is expensive."""

    def __init__(self, kind):
        super().__init__()
        self.client = kind(self.clock, A, http=self, limits=Limits(pending_max=SLOTS))
        self.outcomes = Counter()
        self.is_paused = False
        self._idle_connections = SLOTS
        self._ticks_left = []

    def request(self, *arguments, **options):
        pending = super().request(*arguments, **options)
        is_connected = self._idle_connections > 0
        self._idle_connections -= is_connected
        self._ticks_left.append([self.last, 1 if is_connected else HANDSHAKE_TICKS])
        return pending

    def _work(self):
        # The member is generous: it spends no more time on a closed connection.
        self._ticks_left = [it for it in self._ticks_left if not it[0].cancelled]
        if self._ticks_left and not self.is_paused:
            request, ticks = self._ticks_left.pop(0)
            if ticks > 1:
                self._ticks_left.append([request, ticks - 1])
            else:
                self._idle_connections += 1
                request.reply_with(200, {**event(), "header": {"revision": "1"}})

    def run(self, seconds, timeouts, ticks_per_call=3):
        """Start calls at a steady rate, and return the outcomes during that time."""
        self.outcomes.clear()
        timeouts = cycle(timeouts)
        for tick in range(seconds * TICKS_PER_SECOND):
            if tick % ticks_per_call == 0:
                call = self.client.get("/k").addTimeout(next(timeouts), self.clock)
                call.addCallbacks(self._on_success, self._on_timeout)
            self._work()
            self.clock.advance(TICK_SECONDS)
        return self.outcomes

    def pause(self, seconds, timeouts, **options):
        self.is_paused = True
        self.run(seconds, timeouts, **options)
        self.is_paused = False

    def _on_success(self, _):
        self.outcomes["ok"] += 1

    def _on_timeout(self, failure):
        failure.trap(DeferredTimeout)
        self.outcomes["timeout"] += 1


@pytest.mark.parametrize("timeouts", [[2], [1, 2, 3]], ids=["equal", "mixed"])
@pytest.mark.parametrize("kind", [v2.Client, v3.Client], ids=["v2", "v3"])
def test_calls_with_timeouts_recover_after_a_pause(kind, timeouts):
    member = SlowMember(kind)
    member.pause(4, timeouts)
    member.run(8, timeouts)
    assert set(member.run(2, timeouts)) == {"ok"}


def test_call_without_a_timeout_is_served_during_an_endless_overload():
    member = SlowMember(v3.Client)
    member.pause(3, [2], ticks_per_call=1)
    for _ in range(3):
        patient = member.client.get("/k")
        assert member.run(4, [2], ticks_per_call=1)["timeout"]
        assert result(patient) is None


class Queue:
    """A client with one slot, whose calls are named after their keys."""

    def __init__(self, cluster):
        self._cluster = cluster
        self.client = cluster.client(A, limits=Limits(pending_max=1))
        self.calls = {}

    def start(self, names):
        for name in names:
            self.calls[name] = self.client.get(name)
            self.calls[name].addErrback(lambda failure: failure.trap(CancelledError))

    def respond(self):
        """Complete the request in flight, and return the name of the next one."""
        self._cluster.last.reply_with(200, event())
        return self.in_flight

    @property
    def in_flight(self):
        return self._cluster.last.target.removeprefix("/v2/keys/")[0]


def cancel_after(cluster, *, queued_seconds, sent_seconds):
    """Cancel a request in flight, while ``c`` to ``f`` are queued."""
    queue = Queue(cluster)
    queue.start("ab")
    cluster.clock.advance(queued_seconds)
    queue.respond()
    queue.start("cdef")
    cluster.clock.advance(sent_seconds)
    queue.calls["b"].cancel()
    return queue


def test_order_is_kept_if_a_canceled_request_had_most_of_its_time_in_flight(cluster):
    queue = cancel_after(cluster, queued_seconds=1, sent_seconds=2)
    assert [queue.in_flight, queue.respond()] == ["c", "d"]


def test_newest_goes_first_for_a_while_after_a_request_was_sent_too_late(cluster):
    queue = cancel_after(cluster, queued_seconds=2, sent_seconds=0.1)
    assert [queue.in_flight, queue.respond()] == ["f", "e"]
    cluster.clock.advance(2.2)
    assert queue.respond() == "c"


@pytest.mark.parametrize(("seconds", "expected"), [(0.2, "c"), (1, "b")])
def test_request_goes_first_once_it_has_clearly_outlived_the_canceled_one(
    cluster, seconds, expected
):
    queue = Queue(cluster)
    queue.start("xab")
    cluster.clock.advance(2)
    queue.respond()
    queue.start("cd")
    queue.calls["a"].cancel()
    cluster.clock.advance(seconds)
    assert [queue.in_flight, queue.respond()] == ["d", expected]


def test_short_timeout_does_not_make_the_queue_forget_a_long_one(cluster):
    queue = Queue(cluster)
    queue.start("xa")
    cluster.clock.advance(1)
    queue.start("b")
    cluster.clock.advance(1)
    queue.respond()
    queue.start("cd")
    cluster.clock.advance(0.1)
    queue.calls["a"].cancel()
    queue.calls["d"].cancel()
    assert queue.in_flight == "c"


def test_burst_that_times_out_together_is_not_sent_one_by_one(cluster):
    client = cluster.client(A, limits=Limits(pending_max=SLOTS))
    calls = [client.get("/k").addTimeout(1, cluster.clock) for _ in range(100)]
    DeferredList(calls, consumeErrors=True)
    cluster.clock.advance(1)
    assert len(cluster.requests) == 3 * SLOTS


def test_long_queue_of_a_closed_client_does_not_overflow_the_stack(cluster):
    client = cluster.client(A, limits=Limits(pending_max=1))
    _, *queued = (client.get("/k") for _ in range(1000))
    client.close()
    cluster.last.reply_with(200, event())
    for call in queued:
        with pytest.raises(Closed):
            result(call)
