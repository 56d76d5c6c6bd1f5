"""In-memory hosts on which a test restores backups, and then starts members."""

from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Protocol

from kvd.bootstrap.disaster_recovery.high_water import HighWaterMark
from kvd.features.backup.archive.replay import ReplayedState
from kvd.features.backup.restore.load import LoadedBackup, create_data_dir
from kvd.features.backup.restore.new_cluster import NewCluster
from kvd.replica.storage.data_dir import StorageSettings
from tests.unit.bootstrap.growing_cluster import GrowingCluster, listed, wipe

SETTINGS = StorageSettings(data_dir="/data")


class RestoredCluster(GrowingCluster):
    """Three empty hosts that list each other, and two backups of a lost cluster."""

    def __init__(self):
        super().__init__()
        self.backup = list(self.first.parts.applier.snapshot())
        self.result_of(self.at(self.first).set("/old", "other"))
        self.other_backup = list(self.first.parts.applier.snapshot())
        wipe(self.first)
        self.first.options = {}

    def restore(self, *hosts, backup=None, is_alone=False, has_flag=True):
        """Replace the data of the hosts, and leave them stopped."""
        for host in hosts:
            wipe(host)
            state = ReplayedState()
            state.load_snapshot(backup or self.backup)
            members = {} if is_alone else dict(listed(*self.hosts))
            create_data_dir(
                LoadedBackup(state, HighWaterMark(), "a test"),
                SETTINGS,
                cluster=NewCluster.from_token(host.name, members, "token"),
                is_only_member=is_alone and has_flag,
                disk=host.disk,
            )

    def run(self, *hosts, seconds=12):
        """Start the hosts, and return all that serve clients after some time."""
        for host in hosts:
            host.start()
        try:
            self.advance(seconds)
        finally:
            self._simulation.problems.clear()
        return [host for host in self.hosts if host.is_serving]

    def send_to_peer_port(self, host, data):
        endpoint = TCP4ClientEndpoint(self.reactor, host.address, 2380)
        connection = self.result_of(connectProtocol(endpoint, Protocol()))
        connection.transport.write(data)

    def assert_one_restored_cluster(self):
        swap = self.at(self.first).compare_and_swap("/old", "new", prev_value="value")
        assert self.result_of(swap).node.modified_index > 1_000_000
        for host in self.hosts:
            found = self.result_of(self.at(host).get("/old", quorum=True))
            assert found.node.value == "new"
