"""Calls that are rejected because the member has no leader or is a learner."""

import pytest

from kvd.errors import UnavailableReason
from kvd.frontend.v3.availability import CLOSE_BATCH_MAX, Availability
from kvd.frontend.v3.calls import Caller, Rpc
from kvd.store.mvcc.rpc_errors import (
    NO_LEADER,
    NOT_CAPABLE,
    NOT_SUPPORTED_FOR_LEARNER,
    RequestRejected,
)
from kvd.store.protobuf.messages import (
    METHODS,
    ListChangesRequest,
    PutRequest,
    RangeRequest,
)
from tests.support.garbage import classes_in_cycles
from tests.unit.frontend.v3.harness import ServiceHarness
from tests.unit.frontend.v3.outlet import Outlet

UNARY, STREAM = "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"
LEARNER_METHODS = {
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Snapshot",
}
READ = RangeRequest(key=b"a")
REQUIRES_LEADER = Caller(metadata={"hasleader": b"true"})
INDIFFERENT = Caller(metadata={"hasleader": b"false"})


class Requests:
    """The service's side of a stream."""

    def __init__(self, caller, outlet):
        self.outlet, self.calls = outlet, []

    def on_request(self, request):
        self.calls.append(request)

    def on_half_close(self):
        self.calls.append("half closed")

    def resume(self):
        self.calls.append("resume")

    def stop(self):
        self.calls.append("stop")


class GuardedMethods(ServiceHarness):
    """One unary and one streaming method behind ``Availability``."""

    def __init__(self):
        super().__init__()
        self.is_learner = False
        self.services = []
        self.availability = Availability(self.context, lambda: self.is_learner)
        self.availability.start()
        self.rpcs = self.availability.wrap_rpcs(
            {
                UNARY: Rpc(UNARY, unary=lambda *_: b"served"),
                STREAM: Rpc(STREAM, open_=self._open),
            }
        )

    def _open(self, caller, outlet):
        self.services.append(Requests(caller, outlet))
        return self.services[-1]

    def report_leader(self, leader):
        self.node.leadership.leader_changed(leader)


@pytest.fixture
def guarded():
    return GuardedMethods()


def test_calls_that_require_a_leader_succeed_while_there_is_one(guarded):
    assert guarded.rpcs[UNARY].unary(REQUIRES_LEADER, READ) == b"served"
    outlet = Outlet()
    stream = guarded.rpcs[STREAM].open(REQUIRES_LEADER, outlet)
    assert stream.on_request(READ) is None
    stream.on_half_close()
    stream.resume()
    service = guarded.services[0]
    assert service.outlet.is_blocked is False
    service.outlet.send(b"x")
    service.outlet.end()
    service.outlet.end()  # ignored
    assert (outlet.responses, outlet.ends) == ([b"x"], [None])
    assert service.calls == [READ, "half closed", "resume"]
    assert not guarded.availability._streams


def test_without_a_leader_only_calls_that_require_one_are_rejected(guarded):
    guarded.report_leader(0)
    guarded.clock.advance(0.5)
    guarded.report_leader(0)  # A repeated report does not extend the wait.
    guarded.clock.advance(0.5)
    for call in (
        lambda caller: guarded.rpcs[UNARY].unary(caller, READ),
        lambda caller: guarded.rpcs[STREAM].open(caller, Outlet()),
    ):
        with pytest.raises(RequestRejected) as rejected:
            call(REQUIRES_LEADER)
        assert rejected.value.rejection is NO_LEADER
        call(INDIFFERENT)
        call(Caller())


@pytest.mark.parametrize(("next_leader", "ends"), [(2, []), (0, [NO_LEADER])])
def test_calls_that_require_a_leader_are_accepted_during_a_failover(
    guarded, next_leader, ends
):
    outlet = Outlet()
    guarded.report_leader(0)
    guarded.clock.advance(0.9)
    assert guarded.rpcs[UNARY].unary(REQUIRES_LEADER, READ) == b"served"
    guarded.rpcs[STREAM].open(REQUIRES_LEADER, outlet)
    guarded.report_leader(next_leader)
    guarded.clock.advance(2.2)
    assert outlet.ends == ends


def test_member_that_never_had_a_leader_rejects_calls_that_require_one_at_once():
    harness = ServiceHarness()
    harness.member.lose_leader()
    availability = Availability(harness.context, lambda: False)
    availability.start()
    rpcs = availability.wrap_rpcs({UNARY: echo_path_rpc(UNARY)})
    with pytest.raises(RequestRejected, match="no leader"):
        rpcs[UNARY].unary(REQUIRES_LEADER, READ)


def test_require_leader_stream_closes_after_three_election_timeouts_without_leader(
    guarded,
):
    outlets = [Outlet(), Outlet(), Outlet()]
    stopped = guarded.rpcs[STREAM].open(REQUIRES_LEADER, outlets[0])
    guarded.rpcs[STREAM].open(REQUIRES_LEADER, outlets[1])
    guarded.rpcs[STREAM].open(INDIFFERENT, outlets[2])
    stopped.stop()
    change, clock = guarded.report_leader, guarded.clock
    change(0)
    clock.advance(2.9)
    change(2)
    change(0)
    clock.advance(2.9)
    assert outlets[1].ends == []
    clock.advance(0.2)
    assert [outlet.ends for outlet in outlets] == [[], [NO_LEADER], []]
    assert [service.calls for service in guarded.services] == [
        ["stop"],
        ["stop"],
        [],
    ]
    assert not guarded.availability._streams


def test_leader_loss_closes_open_streams_but_skips_those_rejected_earlier(guarded):
    def reject(_caller, _outlet):
        raise RequestRejected(NOT_CAPABLE)

    opened = guarded.availability.wrap_rpcs({STREAM: Rpc(STREAM, open_=reject)})[
        STREAM
    ].open
    for _ in range(3):
        with pytest.raises(RequestRejected, match="not capable"):
            opened(REQUIRES_LEADER, Outlet())
    outlet = Outlet()
    guarded.rpcs[STREAM].open(REQUIRES_LEADER, outlet)
    guarded.report_leader(0)
    guarded.clock.advance(3)
    assert outlet.ends == [NO_LEADER]


def test_streams_that_require_a_leader_are_closed_in_batches_when_it_is_lost(
    guarded,
):
    outlets = [Outlet() for _ in range(CLOSE_BATCH_MAX + 1)]
    for outlet in outlets:
        guarded.rpcs[STREAM].open(REQUIRES_LEADER, outlet)
    guarded.report_leader(0)
    clock = guarded.clock
    scheduled = []
    call_later, clock.callLater = clock.callLater, lambda *args: scheduled.append(args)
    clock.advance(3)
    assert sum(len(outlet.ends) for outlet in outlets) == CLOSE_BATCH_MAX
    clock.callLater = call_later
    (seconds, end_more, *args), *_ = scheduled
    assert seconds == 0
    end_more(*args)
    assert sum(len(outlet.ends) for outlet in outlets) == CLOSE_BATCH_MAX + 1
    guarded.availability.stop()
    assert guarded.clock.getDelayedCalls() == []


# -- learners --------------------------------------------------------------------------


def echo_path_rpc(path):
    """Return an RPC whose handler returns the method's path."""
    name = path.encode()
    if METHODS[path].client_streams or METHODS[path].server_streams:
        return Rpc(path, open_=lambda _caller, _outlet: name)
    return Rpc(path, unary=lambda _caller, _request: name)


def call(rpc, request=READ):
    return (rpc.unary or rpc.open)(Caller(), request)


@pytest.mark.parametrize("path", METHODS)
def test_learner_serves_only_status_and_snapshot(guarded, path):
    restricted = guarded.availability.wrap_rpcs({path: echo_path_rpc(path)})[path]
    assert call(restricted) == path.encode()
    guarded.is_learner = True
    if path in LEARNER_METHODS:
        assert call(restricted) == path.encode()
        return
    with pytest.raises(RequestRejected) as rejected:
        call(restricted)
    assert rejected.value.rejection == NOT_SUPPORTED_FOR_LEARNER


@pytest.mark.parametrize("kind", [RangeRequest, ListChangesRequest])
def test_learner_serves_serializable_reads(guarded, kind):
    restricted = guarded.availability.wrap_rpcs({UNARY: echo_path_rpc(UNARY)})[UNARY]
    guarded.is_learner = True
    assert call(restricted, kind(serializable=True)) == UNARY.encode()
    for other in (kind(), PutRequest()):
        with pytest.raises(RequestRejected):
            call(restricted, other)


def test_stalled_member_closes_streams_that_require_a_leader(guarded):
    outlet = Outlet()
    guarded.rpcs[STREAM].open(REQUIRES_LEADER, outlet)
    guarded.member.reject_requests(UnavailableReason.DISK_STALLED)
    guarded.report_leader(2)
    guarded.clock.advance(3)
    assert outlet.ends == [NO_LEADER]
    guarded.member.reject_requests(None)
    assert guarded.rpcs[UNARY].unary(REQUIRES_LEADER, READ) == b"served"


@pytest.mark.parametrize("ended_by", ["client", "service", "loss of the leader"])
def test_stream_that_requires_a_leader_leaves_no_reference_cycle(guarded, ended_by):
    def open_and_end() -> None:
        stream = guarded.rpcs[STREAM].open(REQUIRES_LEADER, Outlet())
        service = guarded.services.pop()
        if ended_by == "client":
            stream.stop()
        elif ended_by == "service":
            service.outlet.end()
        else:
            guarded.report_leader(0)
            guarded.clock.advance(60)
        assert not guarded.availability._streams

    assert "Requests" not in classes_in_cycles(open_and_end)


def test_stream_that_ends_while_it_is_opened_is_not_tracked(guarded):
    def open_and_end(caller, outlet):
        outlet.end()
        return Requests(caller, outlet)

    rpcs = guarded.availability.wrap_rpcs({STREAM: Rpc(STREAM, open_=open_and_end)})
    outlet = Outlet()
    rpcs[STREAM].open(REQUIRES_LEADER, outlet)
    assert outlet.ends == [None]
    assert not guarded.availability._streams
