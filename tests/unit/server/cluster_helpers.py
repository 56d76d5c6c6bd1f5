"""An in-memory cluster for tests of faults in a running member's files."""

from kvd.client.v3 import prefix
from kvd.errors import KvdError
from kvd.testing.memory.cluster import InMemoryCluster
from kvd.testing.memory.simulation import MemorySimulation

MEMBER = "/data/member"
SNAP, WAL = f"{MEMBER}/snap", f"{MEMBER}/wal"
VALUE = b"v" * 1000


class Cluster(InMemoryCluster):
    """Three members that have several snapshots and WAL segments each."""

    def __init__(self):
        simulation = MemorySimulation(3, seed=0, iterations_max=100_000)
        for host in simulation.hosts:
            host.options = {
                "snapshot_count": 10,
                "snapshot_catchup_entries": 1,
                "segment_bytes": 3000,
                "max_snapshots": 3,
                "max_wals": 3,
            }
        self._plan = simulation.plan
        self._start_members(simulation)
        self.hosts = dict(zip(self.members, simulation.hosts, strict=True))
        self.problems = simulation.problems
        self.acknowledged = []
        self.write(33)

    def write(self, count):
        client = self.v3_client(self.wait_for_leader())
        for _ in range(count):
            key = b"key %d" % len(self.acknowledged)
            self.result_of(client.put(key, VALUE))
            self.acknowledged.append(key)
        client.close()
        self.settle()

    def follower(self):
        return next(member for member in self.members if not member.is_leader)

    def files(self, member, directory, suffix=""):
        names = self.hosts[member].disk.list(directory)
        return [f"{directory}/{name}" for name in names if name.endswith(suffix)]

    def restart(self, member):
        """Cut the member's power and start it. Return why it refuses to, or ""."""
        member.power_cut()
        member.start()
        try:
            member.wait_until_serving()
        except KvdError as error:
            self.problems.clear()
            member.kill()
            return str(error)
        return ""

    def reconfigure(self, member, **options):
        """Restart a member with changed options."""
        self.hosts[member].options |= options
        member.restart()

    def update_peer_url(self, member, url, auth=None):
        change = {"ID": member.member_id, "peerURLs": [url]}
        client = self.v3_client(member, auth=auth)
        self.result_of(client.call("cluster/member/update", change))
        self.settle()

    def assert_has_every_write(self, member):
        found = self.result_of(self.v3_client(member).range(prefix(b"key ")))
        assert {kv.key: kv.value for kv in found.kvs} == dict.fromkeys(
            self.acknowledged, VALUE
        )
