"""Tests for the when-leader service, with an in-memory member and a fake clock."""

from __future__ import annotations

import os
import socket

import pytest
from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.logger import globalLogPublisher

from kvd.cli.when_leader.program import ServiceFactory
from kvd.cli.when_leader.service import (
    RETRY_SECONDS,
    TOKEN_VARIABLE,
    ElectionSettings,
    WhenLeaderService,
)
from kvd.client.v3 import prefix
from kvd.testing import InMemoryMember
from tests.embedding.test_inprocess import EmbeddedMember

PATH = "/elections/x"


class FakeService(Service):
    """
    The service that the leader runs. If ``slow`` is set, it stops only on ``end()``.
    """

    def __init__(self, candidate):
        self.candidate = candidate
        self.token = int(os.environ[TOKEN_VARIABLE])
        self.stopped = None

    def startService(self):
        super().startService()
        if self.candidate.start_problem is not None:
            raise self.candidate.start_problem
        self.candidate.running.append(self)

    def stopService(self):
        super().stopService()
        if self.candidate.stop_problem is not None:
            raise self.candidate.stop_problem
        self.stopped = Deferred()
        if not self.candidate.slow:
            self.end()
        return self.stopped

    def end(self):
        if self in self.candidate.running:
            self.candidate.running.remove(self)
        self.stopped.callback(None)


class NullWatchdog:
    """A fake watchdog that never fires."""

    def arm(self, seconds):
        pass

    def disarm(self):
        pass


class Candidate:
    """A simulated candidate process, which records when its watchdog would fire."""

    def __init__(self, world, name, **settings):
        self.world = world
        self.running = []
        self.slow = False
        self.start_problem = None
        self.stop_problem = None
        self.until = None
        chosen = {
            "endpoints": ("http://localhost:80",),
            "election": PATH,
            "name": name,
            "ttl": 20,
            "margin_seconds": 4.0,
            **settings,
        }
        self.settings = ElectionSettings(**chosen)
        self.client = world.inside.client(limits=self.settings.limits)
        self.service = WhenLeaderService(
            reactor=world.inside.clock,
            client=self.client,
            settings=self.settings,
            program=ServiceFactory("work", lambda: FakeService(self)),
            guard=self,
        )

    def arm(self, seconds):
        self.until = self.world.inside.clock.seconds() + seconds

    def disarm(self):
        self.until = None

    def start(self):
        self.service.startService()
        self.world.run(0.5)
        return self


class World:
    """An in-memory member and the fake clock that it shares with the candidates."""

    def __init__(self):
        self.inside = EmbeddedMember()
        self.lines = []
        self.cut = False  # True while the member is unreachable

    def run(self, seconds):
        for _ in range(round(seconds / 0.1)):
            self.inside.clock.advance(0.1)
            if not self.cut:
                self.inside.port.settle()
                self.inside.port.settle()
            self._expire()

    def _expire(self):
        now_ns = self.inside.port.wall_time_ns()
        for body in self.inside.port.v2.due_requests(time_ns=now_ns):
            if not self.cut:
                self.inside.member.propose("v2", body)
                self.inside.member.iterate(now_ns=now_ns)

    def log_lines_with(self, text):
        return [line for line in self.lines if text in line]

    def keys(self):
        found = self.inside.port.v2.get(PATH, recursive=True, sorted=True).node
        return [item.key for item in found.nodes or ()]


@pytest.fixture
def world():
    made = World()

    def observe(event):
        if str(event.get("log_namespace", "")).startswith("kvd.cli.when_leader"):
            made.lines.append(event["log_format"].format(**event))

    globalLogPublisher.addObserver(observe)
    yield made
    globalLogPublisher.removeObserver(observe)


def test_only_the_elected_candidate_runs_the_service(world):
    first = Candidate(world, "a").start()
    second = Candidate(world, "b").start()
    assert len(first.running) == 1
    assert second.running == []
    world.run(60)
    assert len(first.running) == 1
    assert second.running == []
    assert world.log_lines_with("current leader: a")
    assert world.log_lines_with("elected leader with fencing token")


def test_candidate_name_defaults_to_host_and_pid(world):
    Candidate(world, "").start()
    Candidate(world, "b").start()
    (*_, line) = world.log_lines_with("current leader: ")
    assert line == f"current leader: {socket.gethostname()}:{os.getpid()}"


def test_leader_stops_its_service_before_successor_starts(world):
    first = Candidate(world, "a").start()
    second = Candidate(world, "b").start()
    first.slow = True
    (work,) = first.running
    stopped = first.service.stopService()
    world.run(30)
    assert not stopped.called
    assert second.running == []
    work.end()
    world.run(0.5)
    assert stopped.called
    (next_work,) = second.running
    assert next_work.token > work.token


def test_leader_is_not_killed_during_a_slow_shutdown_while_it_still_has_leadership(
    world,
):
    first = Candidate(world, "a").start()
    first.slow = True
    (work,) = first.running
    first.service.stopService()
    for _ in range(100):
        world.run(0.3)
        assert first.until > world.inside.clock.seconds()
    work.end()
    world.run(0.5)
    assert first.until is None


def test_leader_that_cannot_renew_its_election_key_stops_before_the_key_expires(world):
    first = Candidate(world, "a").start()
    started = world.inside.clock.seconds()
    world.cut = True
    while first.running:
        world.run(0.1)
    assert world.inside.clock.seconds() - started <= 16.5
    assert first.until is None
    assert world.log_lines_with("lost leadership: the TTL could not be renewed in time")
    world.cut = False
    world.run(30)
    assert len(first.running) == 1, "it campaigns again"


def test_leader_that_is_slow_to_stop_is_killed_before_its_successor_starts(
    world,
):
    first = Candidate(world, "a").start()
    first.slow = True
    second = Candidate(world, "b").start()
    kept = first.client.refresh
    first.client.refresh = lambda *_, **__: Deferred()
    while not second.running:
        ended = first.until
        world.run(0.1)
        assert ended is None or world.inside.clock.seconds() <= 40
    assert first.running, "the service is still running"
    assert first.until <= world.inside.clock.seconds() - 0.5, "the watchdog fired"
    first.client.refresh = kept


def test_kill_timer_is_always_armed_while_the_process_is_the_leader(world):
    first = Candidate(world, "a").start()
    assert world.inside.clock.seconds() < first.until
    assert first.until <= world.inside.clock.seconds() + 3


def test_kill_timer_stays_before_key_expiry_even_after_the_reactor_was_blocked(world):
    clock = world.inside.clock
    created = clock.seconds()
    first = Candidate(world, "a").start()
    first.slow = True
    world.cut = True
    world.run(created + 15.8 - clock.seconds())
    assert first.service.running
    assert first.until <= clock.seconds() + 3
    clock.advance(2.9)  # in one jump, so overdue timers all fire now
    assert world.log_lines_with("lost leadership: ")
    assert first.until <= created + 19, "a quarter of the margin before the key expires"


def test_leader_whose_key_is_deleted_stops_and_campaigns_again(world):
    first = Candidate(world, "a").start()
    (work,) = first.running
    (key,) = world.keys()
    deleted = world.inside.client().delete(key)
    world.run(8)
    assert deleted.called
    assert world.log_lines_with("lost leadership: the key expired or was deleted")
    (again,) = first.running
    assert again is not work
    assert again.token > work.token


def test_a_waiting_candidate_removes_its_key_when_it_stops(world):
    Candidate(world, "a").start()
    second = Candidate(world, "b").start()
    assert len(world.keys()) == 2
    world.cut = True
    stopped = second.service.stopService()
    world.run(1)
    assert not stopped.called
    world.cut = False
    world.run(1)
    assert stopped.called
    assert len(world.keys()) == 1


def test_candidate_stopped_just_as_it_wins_the_election_does_not_start_the_service(
    world,
):
    first = Candidate(world, "a")
    held = Deferred()
    first.service._election.campaign = lambda _: held
    first.start()
    first.service._stopping = True

    class Held:
        def release(self):
            world.lines.append("released")
            return Deferred()

    held.callback(Held())
    world.run(1)
    assert first.running == []
    assert world.log_lines_with("released")


def test_failed_service_start_releases_leadership(world):
    first = Candidate(world, "a")
    first.start_problem = CannotListenError("", 80, OSError("in use"))
    first.start()
    assert world.log_lines_with("cannot start work: Couldn't listen on any:80: in use.")
    assert list(first.service) == []
    second = Candidate(world, "b").start()
    assert len(second.running) == 1
    world.run(RETRY_SECONDS)
    assert len(world.keys()) == 2, "it campaigns again"


def test_service_start_and_stop_exceptions_are_logged(world, logged_failures):
    first = Candidate(world, "a")
    first.start_problem = ZeroDivisionError()
    first.start()
    assert [item.type for item in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()
    first.start_problem = None
    world.run(RETRY_SECONDS + 1)
    (_,) = first.running
    first.stop_problem = ZeroDivisionError()
    stopped = first.service.stopService()
    world.run(1)
    assert stopped.called
    assert [item.type for item in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()
    assert world.keys() == []


def test_system_exit_during_service_start_releases_leadership(world):
    first = Candidate(world, "a")
    first.start_problem = SystemExit("no database")
    first.start()
    assert world.log_lines_with("cannot start work: SystemExit: no database")
    assert first.until is None
    second = Candidate(world, "b").start()
    assert len(second.running) == 1
    first.start_problem = None
    second.service.stopService()
    world.run(RETRY_SECONDS + 1)
    assert len(first.running) == 1, "it campaigned again"


def test_unexpected_error_is_logged_and_campaign_restarts(world, logged_failures):
    first = Candidate(world, "a")
    leader, first.service._election.leader = first.service._election.leader, lambda: 1
    first.start()
    assert [item.type for item in logged_failures] == [TypeError]
    logged_failures.clear()
    first.service._election.leader = leader
    world.run(RETRY_SECONDS + 1)
    assert len(first.running) == 1


def test_repeated_permission_error_is_logged_once(world):
    world.inside.users("ann")
    first = Candidate(world, "a")
    first.client = None
    asks_as = world.inside.client(user="ann", limits=first.settings.limits)
    first.service._client = asks_as
    first.service._election._client = asks_as
    first.start()
    world.run(4 * RETRY_SECONDS)
    assert len(world.log_lines_with("cannot campaign for leadership: ")) == 1
    assert "nsufficient" in world.log_lines_with("cannot campaign for leadership: ")[0]
    stopped = first.service.stopService()
    world.run(0.5)
    assert stopped.called


def test_unreachable_cluster_is_logged_once(world):
    world.cut = True
    first = Candidate(world, "a").start()
    world.run(30)
    (line,) = world.log_lines_with("cannot campaign for leadership: ")
    assert "http://localhost:80: no response within" in line
    world.cut = False
    world.run(RETRY_SECONDS + 1)
    assert len(first.running) == 1


@pytest.fixture
def member():
    with InMemoryMember() as member:
        yield member


def test_election_works_with_v3_api(member):
    started = []

    def candidate(name):
        settings = ElectionSettings(
            endpoints=(member.url,),
            election="boss",
            api="3",
            name=name,
            ttl=20,
            margin_seconds=4.0,
        )
        service = WhenLeaderService(
            reactor=member.reactor,
            client=member.v3_client(),
            settings=settings,
            program=ServiceFactory("work", lambda: started.append(name) or Service()),
            guard=NullWatchdog(),
        )
        service.startService()
        member.advance(1)
        return service

    first, second, third = map(candidate, ("a", "b", "c"))
    reader = member.v3_client()
    member.result_of(second.stopService())
    keys = member.result_of(reader.range(prefix("boss/"))).kvs
    assert sorted(item.text for item in keys) == ["a", "c"]
    member.result_of(first.stopService())
    member.advance(1)
    assert started == ["a", "c"]
    member.result_of(third.stopService())
