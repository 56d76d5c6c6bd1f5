"""The manual's ``WhenLeader`` example, on an in-memory cluster."""

import runpy
import signal

import pytest
from twisted.application.service import Service
from twisted.internet.defer import Deferred

from kvd.client import Limits
from kvd.client.recipes import Election
from kvd.testing import InMemoryCluster
from tests.support.pages import ROOT

EXAMPLE = runpy.run_path(str(ROOT / "docs/python/examples/when_leader.py"))
TTL, MARGIN, STOP_SECONDS = 30, 10, 7.5

pytestmark = pytest.mark.filterwarnings("ignore::kvd.testing.LeftoverWarning")


class Work(Service):
    """A service that finishes stopping when ``stopped`` fires, or at once."""

    stopped = None

    def stopService(self):
        super().stopService()
        return self.stopped


class World:
    """Candidates, the services that they started, and the kernel's timer."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.candidates = []
        self.started = []
        self.kill_at = None

    def set_timer(self, _which, seconds):
        self.kill_at = self.cluster.seconds + seconds if seconds else None

    def candidate(self, name, make=Work):
        def make_service(_token):
            self.started.append(make())
            self.started[-1].name = name
            return self.started[-1]

        cluster = self.cluster
        election = Election(cluster.v3_client(), "/e", ttl=TTL, margin_seconds=MARGIN)
        service = EXAMPLE["WhenLeader"](
            cluster.reactor, election, name, make_service, STOP_SECONDS
        )
        self.candidates.append(service)
        service.startService()
        cluster.advance(1)
        return service

    def running(self):
        return [service.name for service in self.started if service.running]

    def kill_members(self):
        for member in self.cluster.members:
            member.kill()


@pytest.fixture
def world(monkeypatch):
    with InMemoryCluster() as cluster:
        world = World(cluster)
        monkeypatch.setattr(signal, "setitimer", world.set_timer)
        yield world
        for candidate in world.candidates:
            if candidate.running:
                cluster.result_of(candidate.stopService())


def test_successor_starts_only_after_a_slow_service_has_stopped(world):
    first = world.candidate("a")
    world.candidate("b")
    assert world.running() == ["a"]
    stopped = world.started[0].stopped = Deferred()
    first.stopService()
    world.cluster.advance(2 * TTL)
    assert len(world.started) == 1
    assert world.kill_at > world.cluster.seconds
    stopped.callback(None)
    world.cluster.advance(1)
    assert world.running() == ["b"]


def test_stopped_candidate_does_not_delay_the_next_one(world):
    first, second = world.candidate("a"), world.candidate("b")
    world.candidate("c")
    world.cluster.result_of(second.stopService())
    world.cluster.result_of(first.stopService())
    world.cluster.advance(1)
    assert world.running() == ["c"]


def test_leader_that_cannot_renew_stops_its_service_and_campaigns_again(world):
    world.candidate("a")
    world.kill_members()
    world.cluster.advance(TTL - MARGIN)
    assert (world.running(), world.kill_at) == ([], None)
    for member in world.cluster.members:
        member.start()
    world.cluster.advance(2 * TTL)
    assert world.running() == ["a"]


def test_service_that_does_not_stop_is_killed_before_leadership_expires(world):
    expires_at = world.cluster.seconds + TTL
    world.candidate("a")
    world.started[0].stopped = Deferred()
    world.kill_members()
    world.cluster.advance(TTL)
    assert world.kill_at < expires_at
    world.started[0].stopped.callback(None)


def test_service_that_fails_to_start_gives_way(world, logged_failures):
    class Broken(Work):
        def startService(self):
            raise OSError("address already in use")

    world.candidate("a", Broken)
    world.candidate("b")
    assert world.running() == ["b"]
    assert len(logged_failures) == 1
    logged_failures.clear()


@pytest.mark.parametrize("name", ["leader", "standby"])
def test_candidate_stops_in_time_while_the_cluster_is_unreachable(world, name):
    candidates = {name: world.candidate(name) for name in ("leader", "standby")}
    world.kill_members()
    start = world.cluster.seconds
    world.cluster.result_of(candidates[name].stopService())
    assert world.cluster.seconds - start < Limits().release_seconds + 0.1
