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


class Deployment:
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
def deployment(monkeypatch):
    with InMemoryCluster() as cluster:
        deployment = Deployment(cluster)
        monkeypatch.setattr(signal, "setitimer", deployment.set_timer)
        yield deployment
        for candidate in deployment.candidates:
            if candidate.running:
                cluster.result_of(candidate.stopService())


@pytest.mark.slow
def test_successor_starts_only_after_a_slow_service_has_stopped(deployment):
    first = deployment.candidate("a")
    deployment.candidate("b")
    assert deployment.running() == ["a"]
    stopped = deployment.started[0].stopped = Deferred()
    first.stopService()
    deployment.cluster.advance(2 * TTL)
    assert len(deployment.started) == 1
    assert deployment.kill_at > deployment.cluster.seconds
    stopped.callback(None)
    deployment.cluster.advance(1)
    assert deployment.running() == ["b"]


def test_stopped_candidate_does_not_delay_the_next_one(deployment):
    first, second = deployment.candidate("a"), deployment.candidate("b")
    deployment.candidate("c")
    deployment.cluster.result_of(second.stopService())
    deployment.cluster.result_of(first.stopService())
    deployment.cluster.advance(1)
    assert deployment.running() == ["c"]


@pytest.mark.slow
def test_leader_that_cannot_renew_stops_its_service_and_campaigns_again(deployment):
    deployment.candidate("a")
    deployment.kill_members()
    deployment.cluster.advance(TTL - MARGIN)
    assert (deployment.running(), deployment.kill_at) == ([], None)
    for member in deployment.cluster.members:
        member.start()
    deployment.cluster.advance(2 * TTL)
    assert deployment.running() == ["a"]


def test_service_that_does_not_stop_is_killed_before_leadership_expires(deployment):
    expires_at = deployment.cluster.seconds + TTL
    deployment.candidate("a")
    deployment.started[0].stopped = Deferred()
    deployment.kill_members()
    deployment.cluster.advance(TTL)
    assert deployment.kill_at < expires_at
    deployment.started[0].stopped.callback(None)


def test_service_that_fails_to_start_gives_way(deployment, logged_failures):
    class Broken(Work):
        def startService(self):
            raise OSError("address already in use")

    deployment.candidate("a", Broken)
    deployment.candidate("b")
    assert deployment.running() == ["b"]
    assert len(logged_failures) == 1
    logged_failures.clear()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["leader", "standby"])
def test_candidate_stops_in_time_while_the_cluster_is_unreachable(deployment, name):
    candidates = {name: deployment.candidate(name) for name in ("leader", "standby")}
    deployment.kill_members()
    start = deployment.cluster.seconds
    deployment.cluster.result_of(candidates[name].stopService())
    assert deployment.cluster.seconds - start < Limits().release_seconds + 0.1
