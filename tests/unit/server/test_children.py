"""Tests for an application's services as children of a member, and for early stops."""

from itertools import count

import attrs
import pytest
from twisted.application.internet import TCPServer
from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.protocol import Factory
from twisted.internet.task import deferLater

from kvd.client.recipes import Lock
from kvd.client.v3 import prefix
from kvd.embedding import v3_client
from tests.unit.server.harness import (
    CONFIG,
    THREE,
    MemberHarness,
    Reactor,
    recording_log,
)


@pytest.fixture
def harness():
    yield from recording_log(MemberHarness(), "kvd.server")


class Job(Service):
    """A child that records its calls, and runs ``cleanup`` when it is stopped."""

    def __init__(self, member, name="job", calls=None, cleanup=lambda: None):
        self.name, self.cleanup = name, cleanup
        self.calls = [] if calls is None else calls
        self.setServiceParent(member)

    def startService(self):
        self.calls.append(f"start {self.name}")

    def stopService(self):
        self.calls.append(f"stop {self.name}")
        return self.cleanup()


def outcome(harness, deferred):
    results = []
    deferred.addCallbacks(results.append, lambda failure: results.append(failure.value))
    harness.run(1)
    (result,) = results
    return result


def test_child_starts_once_the_member_serves_and_before_serving_fires(harness):
    member = harness.start()
    job = Job(member)
    assert job.calls == []
    seen = member.serving.addCallback(lambda _: list(job.calls))
    assert outcome(harness, seen) == ["start job"]
    assert Job(member, "late").calls == ["start late"]
    assert member.getServiceNamed("job") is job
    harness.stop()


def test_child_of_a_member_without_a_quorum_is_neither_started_nor_stopped(harness):
    member = harness.start(THREE)
    kept, removed = Job(member), Job(member, "removed")
    harness.run()
    removed.disownServiceParent()
    harness.stop()
    assert kept.calls == removed.calls == Job(member, "late").calls == []


@pytest.mark.parametrize("is_removed", [False, True])
def test_port_of_a_child_that_never_started_is_closed(harness, is_removed):
    member, group = harness.start(THREE), MultiService()
    TCPServer(8080, Factory(), reactor=harness.reactor).setServiceParent(group)
    job = Job(group)
    group.setServiceParent(member)
    port = harness.reactor.ports["", 8080]
    if is_removed:
        group.disownServiceParent()
    harness.stop()
    assert port.closed
    assert job.calls == []


def test_removed_child_is_stopped_only_once(harness):
    job = Job(harness.start())
    harness.run()
    job.disownServiceParent()
    harness.stop()
    assert job.calls == ["start job", "stop job"]


def test_children_stop_one_by_one_while_the_member_still_serves(harness):
    member, calls = harness.start(), []
    client = v3_client(member)

    async def save():
        await deferLater(harness.reactor, 2)
        await client.put("/state", "1")
        calls.append("saved")

    Job(member, "a", calls, save)
    Job(member, "b", calls, save)
    harness.run()
    harness.stop()
    assert calls == ["start a", "start b", "stop b", "saved", "stop a", "saved"]


def test_lock_released_by_a_later_shutdown_trigger_is_free_after_a_restart(harness):
    member = harness.start()
    held = outcome(harness, Lock(v3_client(member), "/lock").acquire())
    member.stopService()
    held.release()
    harness.stop()
    again = outcome(harness, Lock(v3_client(harness.start()), "/lock").acquire())
    assert again.is_held
    again.release()
    harness.stop()


@pytest.mark.slow
def test_shutdown_triggers_release_more_locks_than_a_client_sends_at_once(harness):
    member = harness.start()
    client = v3_client(member)
    locks = [Lock(client, f"/{number}").acquire() for number in range(70)]
    all_held = outcome(harness, gatherResults(locks))
    member.stopService()
    for held in all_held:
        held.release()
    harness.stop()
    assert not outcome(harness, v3_client(harness.start()).range(prefix("/"))).kvs
    harness.stop()


@pytest.mark.parametrize(("is_polling", "seconds"), [(False, 0.1), (True, 2.5)])
def test_stop_waits_for_no_watch_and_not_long_for_a_busy_client(
    harness, is_polling, seconds
):
    member = harness.start()
    client = v3_client(member)
    watch = client.watch("/a")
    watch.next().addErrback(lambda _: None)
    harness.run(1)
    member.stopService()
    for _ in range(round(seconds / 0.008)):
        if is_polling:
            client.get("/a").addErrback(lambda _: None)
        harness.reactor.advance(0.008)
    assert not member.running
    watch.close()


def test_child_that_hangs_or_fails_to_stop_skips_no_other(harness, logged_failures):
    member = harness.start(child_stop_seconds=3)
    first, cleanup = Job(member), Deferred()
    Job(member, "hung", cleanup=lambda: cleanup)
    Job(member, "broken", cleanup=lambda: 1 / 0)
    harness.run()
    harness.stop()
    assert first.calls == ["start job", "stop job"]
    assert not cleanup.called
    harness.line(level="warn", text="the service hung did not stop within 3 s")
    assert logged_failures.pop().check(ZeroDivisionError)


def test_child_that_fails_to_start_stops_the_member(harness, logged_failures):
    member = harness.start()
    first, broken, last = (Job(member, name) for name in "abc")
    broken.startService = lambda: 1 / 0
    assert "ZeroDivisionError" in str(outcome(harness, member.serving))
    assert (first.calls, last.calls) == (["start a", "stop a"], [])
    assert harness.process.output[-1] == 1
    assert not member.running
    assert logged_failures.pop().check(ZeroDivisionError)


def test_failed_member_leaves_raft_without_waiting_for_its_children(harness):
    member = harness.start()
    Job(member, cleanup=lambda: deferLater(harness.reactor, 5))
    harness.run()
    member._on_fatal_error(RuntimeError("planted"))
    harness.run(0.1)
    assert member.running
    assert member._components.node.driver.stopped
    harness.stop()


def test_serving_on_exit_and_rejected_requests_all_give_the_reason(harness):
    reactor = Reactor()
    reactor.taken.add(2379)
    member = harness.start(reactor=reactor)
    reason = str(outcome(harness, member.serving))
    assert "Address already in use" in reason
    assert harness.process.output[-1].reason == reason
    request = v3_client(member).get("/a").addErrback(lambda failure: str(failure.value))
    harness.run(12)
    assert reason in request.result


@pytest.mark.parametrize(
    "config",
    [CONFIG, THREE, attrs.evolve(THREE, initial_cluster_state="existing")],
    ids=["alone", "bootstrapping", "joining"],
)
def test_member_stopped_after_any_step_of_its_start_leaves_no_timer_or_port(config):
    for steps in count():
        harness = MemberHarness(config)
        member = harness.start()
        for _ in range(steps):
            harness.run_next_call()
        is_waiting = harness.reactor.seconds() > 0
        harness.stop()
        assert not member.running
        assert harness.reactor.getDelayedCalls() == [], steps
        assert all(port.closed for port in harness.reactor.ports.values())
        assert harness.worker.stopped
        if is_waiting:
            break
    assert steps >= 2
