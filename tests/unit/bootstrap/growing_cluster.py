"""An in-memory cluster that starts with one member, and that a test grows."""

from random import Random

from kvd.features.backup.directory.data_dir_copy import create_data_dir_from_snapshot
from kvd.raft.messages import SnapshotMeta
from kvd.replica.storage.data_dir import Identity, StorageSettings
from kvd.testing import InMemoryCluster
from kvd.testing.disk import SimulatedDisk
from kvd.testing.memory.member import Member
from kvd.testing.memory.simulation import MemorySimulation


def listed(*hosts):
    return tuple((host.name, (host.peer_url,)) for host in hosts)


def wipe(host):
    """Kill a member, and give it an empty disk. Return the old one."""
    host.kill()
    old, host.disk = host.disk, SimulatedDisk(Random(0))
    return old


class GrowingCluster(InMemoryCluster):
    """Three hosts, of which the first runs a single-member cluster with one key."""

    def __init__(self):
        self._simulation = MemorySimulation(3, seed=0, iterations_max=100_000)
        self._clients, self._closed = [], False
        self.hosts = self._simulation.hosts
        self.members = tuple(Member(self._simulation, host) for host in self.hosts)
        self.first, *self.others = self.hosts
        self.first.options = {"initial_cluster": listed(self.first)}
        self.start(self.first)
        self.result_of(self.at(self.first).set("/old", "value"))

    def at(self, host):
        return self.client(self.members[self.hosts.index(host)])

    def start(self, host, **options):
        """Restart a member with more options. Raise the error that stops it, if any."""
        usual, host.options = host.options, host.options | options
        try:
            self.members[self.hosts.index(host)].restart()
        finally:
            host.options = usual
            self._simulation.problems.clear()

    def join(self, host, members, **options):
        wipe(host)
        existing = {"initial_cluster_state": "existing"}
        self.start(host, initial_cluster=listed(*members), **existing, **options)
        self.advance(6)

    def grow(self):
        for size, host in enumerate(self.others, 2):
            self.result_of(self.at(self.first).members.add([host.peer_url]))
            self.join(host, self.hosts[:size])

    def add_learner(self, host, **options):
        request = {"peerURLs": [host.peer_url], "isLearner": True}
        url = f"{self.first.url}/v3/cluster/member/add"
        assert self.result_of(self.http.post(url, json=request)).code == 200
        self.join(host, [self.first, host], **options)

    def remove_first(self):
        member_id = f"{self.first.parts.node.member_id:x}"
        wipe(self.first)
        self.advance(6)
        self.result_of(self.at(self.others[0]).members.remove(member_id))
        self.advance(1)

    def restore_first(self):
        parts = self.first.parts
        meta = SnapshotMeta(parts.raft.applied_index, 1, parts.raft.configuration)
        chunks = list(parts.applier.snapshot())
        wipe(self.first)
        create_data_dir_from_snapshot(
            self.first.disk,
            StorageSettings(data_dir="/data"),
            meta=meta,
            chunks=chunks,
            identity=Identity(7, 8),
            random_bytes=Random(0).randbytes,
            is_only_member=True,
        )
        self.start(self.first)

    def force_first(self):
        self.start(self.first, force_new_cluster=True)

    def assert_first_keeps_serving(self):
        self.advance(10)
        client = self.at(self.first)
        self.result_of(client.compare_and_swap("/old", "value", prev_value="value"))
