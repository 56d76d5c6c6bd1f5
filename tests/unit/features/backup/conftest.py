"""In-memory clusters that back up to an in-memory archive."""

from functools import partial

import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import deferLater

from kvd.config import Config
from kvd.errors import ArchiveCorrupt, ArchiveUnreachable
from kvd.features.backup.archive import timelines
from kvd.features.backup.archive.planner import LATEST
from kvd.features.backup.archive.replay import restore
from kvd.server import components
from kvd.store.state_machine import run_to_completion
from kvd.testing import InMemoryCluster
from kvd.testing.memory import host


class MemoryStore:
    """
    An ``ObjectStore`` that fails on request, and checks that objects are immutable.

    :ivar fault: ``down``, ``unreadable``, or ``timeout`` to store objects but report a
        failure.
    :ivar lingering: directories that are listed even without objects, as MinIO does
        in a bucket with versioning.
    """

    def __init__(self):
        self.objects = {}
        self.fault = ""
        self.lingering = set()

    def _check(self, *faults):
        if self.fault in faults:
            raise ArchiveUnreachable(self.fault)

    def list_directories(self):
        self._check("down")
        return list({directory for directory, _ in self.objects} | self.lingering)

    def list_objects(self, directory, after="", limit=None):
        self._check("down")
        names = sorted(name for parent, name in self.objects if parent == directory)
        return [name for name in names if name > after][:limit]

    def get(self, directory, name):
        self._check("down", "unreadable")
        if (directory, name) not in self.objects:
            raise ArchiveCorrupt(f"{name} is missing")
        return self.objects[directory, name]

    def put(self, directory, name, data):
        self._check("down")
        assert self.objects.setdefault((directory, name), data) == data
        self._check("timeout")

    def delete(self, directory, names):
        for name in names:
            self.objects.pop((directory, name), None)

    def recover(self, target=LATEST, timeline=""):
        return restore(self, target, timeline).state


def read_timelines(store):
    return list(timelines.read_timelines(store))


def checksum(holder):
    return run_to_completion(holder.applier.checksum())


class BackedUp:
    """A cluster with continuous backup, and the means to look inside it."""

    def __init__(self, members, seed):
        self.cluster = InMemoryCluster(members, seed=seed)
        self.v2, self.v3 = self.cluster.client(), self.cluster.v3_client()
        self.run, self.advance = self.cluster.result_of, self.cluster.advance
        self.advance(1)

    @property
    def leader(self):
        """The leader's components."""
        return self.cluster.wait_for_leader()._host.parts

    def now(self):
        return self.leader.environment.wall_time_ns()

    def shift_clock(self, seconds):
        for member in self.cluster.members:
            member._host.clock._epoch_ns += seconds * 10**9

    def take_over(self, member=0):
        url = f"{self.cluster.endpoints[member]}/backup/take-over"
        return self.run(self.cluster.http.post(url)).code

    def write(self, count=1, value="v"):
        for number in range(count):
            self.run(self.v3.put(f"key{number}", value))
            self.run(self.v2.set(f"/key{number}", value))


@pytest.fixture
def store():
    return MemoryStore()


@pytest.fixture
def latency():
    """The seconds that a job takes, by thread name."""
    return {"kvd-backup-log": 0.01, "kvd-backup-base": 0.01}


@pytest.fixture
def start(monkeypatch, store, latency):
    """Start a cluster that backs up to ``store``. Options are fields of ``Config``."""

    class Worker:
        def __init__(self, reactor, *, name):
            self.call = lambda job: deferLater(reactor, latency[name], job)
            self.stop = lambda: succeed(None)

    monkeypatch.setattr(components, "ThreadWorker", Worker)
    monkeypatch.setattr("kvd.server.components.open_store", lambda _: store)

    def start(members=1, *, seed=0, **options):
        config = partial(Config, **{"backup_url": "file:///unused", **options})
        monkeypatch.setattr(host, "Config", config)
        return BackedUp(members, seed)

    return start
