"""An in-memory network on a fake clock, with TCP-like buffering and failures."""

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from zope.interface import implementer

from kvd.base.after_reading import AfterReading
from kvd.errors import InsufficientDiskSpace, StorageError
from kvd.raft.messages import (
    ConfigChange,
    ConfigChangeKind,
    Configuration,
    SnapshotMeta,
)
from kvd.replica.transport.settings import PeerIdentity, PeerSettings
from kvd.replica.transport.transport import AmpTransport
from kvd.store.membership.cluster_info import ClusterInfo
from kvd.store.membership.codec import encode_publish_request, encode_record
from kvd.store.membership.directory_ids import DirectoryIds, InitialMembers
from kvd.store.membership.history import History
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord

BUFFER_BYTES = 64 << 10
VERSION = "3.4.0"
FEATURE_LEVEL = 1


class Stream:
    """One end of an in-memory connection, acting as a Twisted transport."""

    disconnecting = False

    def __init__(self, clock, host, peer):
        self.clock = clock
        self.host, self.peer = host, peer
        self.other = None
        self.protocol = None
        self.buffer = bytearray()
        self.buffer_max_seen = 0
        self.written = bytearray()
        self.producer = None
        self.paused = False
        self.reading = True  # Set to False to simulate a peer that does not read.
        self.cut = False  # Simulates a partition: no data, FIN or RST gets through.
        self.lost = False
        self.scheduled = False

    def getPeer(self):
        return self.peer

    def getHost(self):
        return self.host

    def setTcpNoDelay(self, enabled):
        pass

    def setTcpKeepAlive(self, enabled):
        pass

    def write(self, data):
        if self.lost or self.disconnecting:
            return
        self.buffer += data
        self.buffer_max_seen = max(self.buffer_max_seen, len(self.buffer))
        self.written += data
        full = len(self.buffer) > BUFFER_BYTES
        if full and self.producer is not None and not self.paused:
            self.paused = True
            self.producer.pauseProducing()
        self._schedule()

    def registerProducer(self, producer, streaming):
        assert streaming and self.producer is None
        self.producer = producer

    def unregisterProducer(self):
        self.producer = None

    def loseConnection(self):
        self.disconnecting = True
        self._schedule()

    def abortConnection(self):
        if self.lost:
            return
        self.buffer.clear()
        self.disconnecting = True
        self._end(
            Failure(error.ConnectionLost("aborted")),
            Failure(error.ConnectionLost("reset")),
        )

    def _schedule(self):
        if not self.scheduled and not self.lost:
            self.scheduled = True
            self.clock.callLater(0, self._move)

    def _move(self):
        self.scheduled = False
        if self.lost or self.cut or not self.other.reading:
            return
        data = bytes(self.buffer[:BUFFER_BYTES])
        del self.buffer[:BUFFER_BYTES]
        if data and not self.other.lost:
            self.other.protocol.dataReceived(data)
        if self.lost:
            return
        if self.buffer:
            self._schedule()
        elif self.producer is not None and self.paused:
            self.paused = False
            self.producer.resumeProducing()
        elif self.disconnecting:
            done = Failure(error.ConnectionDone())
            self._end(done, done)

    def read_again(self):
        self.reading = True
        self.other._schedule()

    def _end(self, here, there):
        self.lost = True
        self.clock.callLater(0, self.protocol.connectionLost, here)
        other = self.other
        if not other.lost and not self.cut:
            other.lost = True
            self.clock.callLater(0, other.protocol.connectionLost, there)


class Network:
    """Connects clients to the protocol factories that listen at each URL."""

    def __init__(self, clock):
        self.clock = clock
        self.listening = {}
        self.unreachable = set()
        self.attempts = []
        self.connections = []  # (url, client stream, server stream)
        self.ports = 40000

    def endpoint(self, url):
        if "://" not in url:
            raise ValueError("not a URL")
        return Endpoint(self, url)

    def connect(self, factory, url):
        server_factory = self.listening[url]
        self.ports += 1
        near = IPv4Address("TCP", "10.0.0.1", self.ports)
        far = IPv4Address("TCP", "10.0.0.2", 2380)
        client, server = Stream(self.clock, near, far), Stream(self.clock, far, near)
        client.other, server.other = server, client
        server.protocol = server_factory.buildProtocol(near)
        client.protocol = factory.buildProtocol(far)
        if server.protocol is None:
            return fail(error.ConnectionRefusedError())
        self.connections.append((url, client, server))
        server.protocol.makeConnection(server)
        client.protocol.makeConnection(client)
        return succeed(client.protocol)


@implementer(IStreamClientEndpoint)
class Endpoint:
    def __init__(self, network, url):
        self.network, self.url = network, url

    def connect(self, protocolFactory):
        self.network.attempts.append((self.network.clock.seconds(), self.url))
        if self.url in self.network.unreachable:
            # Like Twisted's endpoints, fail with a different error than CancelledError.
            address = IPv4Address("TCP", "10.0.0.2", 2380)
            return Deferred(
                lambda attempt: attempt.errback(error.ConnectingCancelledError(address))
            )
        if self.url not in self.network.listening:
            return fail(error.ConnectionRefusedError())
        return self.network.connect(protocolFactory, self.url)


class Events:
    """Records the events that a transport reports to its node."""

    def __init__(self):
        self.messages = []
        self.unreachable_ids = []
        self.down_ids = []
        self.snapshots = []
        self.removals = []
        self.bootstrapped_reports = []

    def message_received(self, message):
        self.messages.append(message)

    def peer_down(self, member_id):
        self.down_ids.append(member_id)

    def peer_unreachable(self, member_id):
        self.unreachable_ids.append(member_id)

    def snapshot_sent(self, member_id, *, ok):
        self.snapshots.append((member_id, ok))

    def removal_reported(self, member_id, reason):
        self.removals.append((member_id, reason))

    def data_loss_reported(self, reason):
        self.bootstrapped_reports.append(reason)


class Writer:
    def __init__(self, disk, meta):
        self.disk, self.meta = disk, meta
        self.content = bytearray()
        self.pending = 0
        self.state = "open"

    def write(self, chunk):
        assert self.state == "open"
        assert not self.pending, "only one write at a time"
        self.pending += 1
        self.disk.writes.append(len(chunk))

        def written():
            self.content += chunk

        def ended(result):
            self.pending -= 1
            return result

        return self.disk.later(written).addBoth(ended)

    def commit(self):
        assert self.state == "open" and not self.pending
        self.state = "committing"

        def committed():
            self.state = "committed"

        return self.disk.later(committed)

    def abort(self):
        assert not self.pending

        def aborted():
            self.state = "aborted"

        return self.disk.later(aborted, may_fail=False)


class Reader:
    def __init__(self, disk, meta, content):
        self.disk, self.meta, self.content = disk, meta, content
        self.size = len(content)
        self.position = 0
        self.closed = False

    def read(self, size):
        def read():
            data = self.content[self.position : self.position + size]
            self.position += len(data)
            return data

        return self.disk.later(read)

    def close(self):
        self.closed = True


class Disk:
    """The part of Persistence that the transport uses."""

    def __init__(self, clock):
        self.clock = clock
        self.delay_seconds = 0.001
        self.snapshot = None  # (meta, content)
        self.writers, self.readers, self.writes = [], [], []
        self.broken = False
        self.full = False

    def later(self, act, may_fail=True):
        done = Deferred()

        def now():
            if self.broken and may_fail:
                done.errback(StorageError("broken"))
            elif self.full and may_fail:
                done.errback(InsufficientDiskSpace("7 bytes are free"))
            else:
                done.callback(act())

        self.clock.callLater(self.delay_seconds, now)
        return done

    def open_snapshot(self):
        def opened():
            if self.snapshot is None:
                raise StorageError("no snapshot file was found")
            self.readers.append(Reader(self, *self.snapshot))
            return self.readers[-1]

        done = Deferred()

        def now():
            try:
                done.callback(opened())
            except StorageError as problem:
                done.errback(problem)

        self.clock.callLater(self.delay_seconds, now)
        return done

    def receive_snapshot(self, meta, size):
        ended = {"committed", "aborted", "forgotten"}
        assert all(item.state in ended for item in self.writers)
        self.writers.append(Writer(self, meta))
        return self.writers[-1]

    def discard_received_snapshot(self, meta):
        def forgotten():
            self.writers[-1].state = "forgotten"

        assert self.writers[-1].meta == meta
        return self.later(forgotten, may_fail=False)


def directory_id_of(member_id):
    """Return the data directory ID that a member has in these tests."""
    return 0xF0 + member_id


META = SnapshotMeta(500, 7, Configuration(frozenset({1, 2, 3}), frozenset({4})))


class Member:
    """An ``AmpTransport`` with a fake disk, cluster state and event recorder."""

    def __init__(self, network, member_id, cluster_id=0xC1, settings=None, random=None):
        self.network = network
        self.member_id = member_id
        self.url = f"http://m{member_id}:2380"
        self.disk = Disk(network.clock)
        self.removed_ids = set()
        self.is_removal_established = True
        self.initial_members = {}  # The directory IDs of the initial members.
        # Holds the members that have published their records.
        self._cluster = ClusterMachine()
        self.records = ()
        self.applied = 0
        self.leader = 99
        self.history = History()
        self.events = Events()
        self._add(member_id)
        self.transport = AmpTransport(
            connect=network.endpoint,
            clock=network.clock,
            after_reading=AfterReading(network.clock),
            random=random or (lambda: 0.5),
            identity=PeerIdentity(member_id, cluster_id, directory_id_of(member_id)),
            persistence=self.disk,
            is_removed=self.removed_ids.__contains__,
            is_removal_established=lambda: self.is_removal_established,
            directory_ids=DirectoryIds(
                initial_members=InitialMembers(self.initial_members, FEATURE_LEVEL),
                has_started=True,
                own_id=member_id,
                cluster=self._cluster,
            ),
            may_lead=lambda other: self.leader in {0, other},
            cluster_info=lambda: ClusterInfo(
                cluster_id, VERSION, self.records, self.applied, FEATURE_LEVEL
            ),
            history=lambda: self.history,
            name_of=self._cluster.name_of,
            settings=settings or PeerSettings(),
        )
        self.transport.set_event_receiver(self.events)
        network.listening[self.url] = self.transport.factory

    def _add(self, member_id):
        record = MemberRecord(member_id, "", (f"http://m{member_id}:2380",), ())
        change = ConfigChange(
            ConfigChangeKind.ADD_VOTER, member_id, encode_record(record)
        )
        self._cluster.change(change)

    def apply_publish(self, member_id, directory_id):
        """Apply the record in which a member publishes its data directory ID."""
        urls = (f"http://m{member_id}:2379",)
        self._add(member_id)
        body = encode_publish_request(member_id, f"m{member_id}", urls, directory_id)
        self._cluster.apply(index=1, time_ns=0, body=body)

    def directory_id_of(self, member_id):
        """Return the directory ID that this member has on record for another."""
        return self.transport._directory_ids.id_of(member_id)

    def set_known_peers(self, *members):
        self.transport.set_peers({item.member_id: (item.url,) for item in members})
        return self

    @property
    def messages(self):
        return self.events.messages


class TransportCluster:
    """A set of members on an in-memory network with one fake clock."""

    def __init__(self, count=2, settings=None):
        self.clock = Clock()
        self.network = Network(self.clock)
        self.members = [
            Member(self.network, number, settings=settings)
            for number in range(1, count + 1)
        ]

    def start(self):
        for member in self.members:
            member.set_known_peers(*self.members)
            member.transport.start()
        self.run(0.01)
        return self

    def run(self, seconds):
        """
        Advance the clock by ``seconds``, running each delayed call at its own time.
        """
        end = self.clock.seconds() + seconds
        while True:
            calls = self.clock.getDelayedCalls()
            due = min((call.getTime() for call in calls), default=None)
            if due is None or due > end:
                break
            self.clock.advance(max(0.0, due - self.clock.seconds()))
        self.clock.advance(max(0.0, end - self.clock.seconds()))

    def streams(self, sender, receiver):
        """
        Return both ends of each connection from ``sender`` to ``receiver``, oldest
        first.
        """
        return [
            (client, server)
            for url, client, server in self.network.connections
            if url == receiver.url
            and getattr(client.protocol, "_identity", None) is not None
            and client.protocol._identity.member_id == sender.member_id
        ]
