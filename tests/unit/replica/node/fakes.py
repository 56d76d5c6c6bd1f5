"""An in-memory disk, network and cluster for node tests, driven by a fake clock."""

from collections.abc import Callable

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvd.base.after_reading import AfterReading
from kvd.bootstrap.identity import bootstrap_log
from kvd.config import Config
from kvd.errors import InsufficientDiskSpace, PeerError, StorageError
from kvd.net.admission.control import AdmissionControl
from kvd.raft.codec import decode_message, encode_message
from kvd.raft.core import Raft
from kvd.raft.messages import HardState, InstallSnapshot, RaftConfig, SnapshotMeta
from kvd.replica.apply.applier import Applier
from kvd.replica.disk_budget import DiskUsage
from kvd.replica.node.context import NodeContext
from kvd.replica.node.node import Node
from kvd.replica.node.settings import NodeSettings
from kvd.store.membership.feature_level import NEWEST
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord
from kvd.store.v2.machine import V2
from tests.support import clock_steps

CLUSTER = 0xC
SYNC_SECONDS = 0.001


class MemoryWriter:
    def __init__(self, disk: MemoryDisk, meta: SnapshotMeta, done: Callable) -> None:
        self.disk, self.meta, self.done = disk, meta, done
        self.chunks: list[bytes] = []

    def write(self, chunk):
        self.chunks.append(chunk)
        return self.disk.later(None, self.disk.write_seconds).addCallback(self._written)

    def _written(self, _):
        if not self.disk.free or self.disk.quota:
            raise InsufficientDiskSpace("Disk quota exceeded")

    def commit(self):
        self.done(self.meta, b"".join(self.chunks))
        return self.disk.later(None)

    def abort(self):
        self.disk.aborted += 1
        return self.disk.later(None)


class MemoryReader:
    def __init__(self, disk: MemoryDisk, meta: SnapshotMeta, content: bytes) -> None:
        self.disk, self.meta, self.size = disk, meta, len(content)
        self.left = content
        self.closed = False

    def read(self, size):
        chunk, self.left = self.left[:size], self.left[size:]
        return self.disk.later(chunk)

    def close(self):
        self.closed = True


class MemoryDisk:
    """An in-memory ``Persistence`` whose data survives a member's restart."""

    repair_index = 0

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.hard_state = HardState()
        self.entries: dict[int, object] = {}
        self.snapshot: tuple[SnapshotMeta, bytes] | None = None
        self.received: dict[int, tuple[SnapshotMeta, bytes]] = {}
        self.free = 1 << 40
        self.reserve_bytes = 0
        self.applied_wal_bytes = 0
        self.quota = False
        self.is_wal_corrupt = False
        self.writers = 0
        self.sync_seconds = SYNC_SECONDS
        self.write_seconds = 0.0
        self.broken: StorageError | None = None
        self.saves = 0
        self.sealed_saves = 0
        self.aborted = 0
        self.compacted: list[int] = []

    def later(self, value, seconds: float = 0.0) -> Deferred:
        deferred: Deferred = Deferred()
        if self.broken:
            self.clock.callLater(seconds, deferred.errback, self.broken)
        else:
            self.clock.callLater(seconds, deferred.callback, value)
        return deferred

    def save_with_callback(self, saved, hard_state, entries, snapshot):
        def durable() -> None:
            if self.broken:
                saved(Failure(self.broken))
                return
            if snapshot is not None:
                self.snapshot = self.received.pop(snapshot.index)
                self.entries = {}
            if entries:
                for index in [i for i in self.entries if i >= entries[0].index]:
                    del self.entries[index]
                self.entries.update((entry.index, entry) for entry in entries)
            if hard_state is not None:
                self.hard_state = hard_state
            self.saves += 1
            saved(None)

        self.clock.callLater(self.sync_seconds, durable)

    def measure_entries(self, first, last):
        indexes = range(first, last + 1)
        return self.later(sum(len(self.entries[index].data) for index in indexes))

    def read_entries(self, first, last):
        if self.is_wal_corrupt:
            return self.later(Failure(StorageError("corrupt WAL record")))
        if first <= max(self.compacted, default=0):
            return self.later([])
        return self.later([self.entries[i] for i in range(first, last + 1)[:10]])

    def _made(self, meta, content):
        self.snapshot = (meta, content)

    def _received(self, meta, content):
        self.received[meta.index] = (meta, content)

    def write_sync_marker(self):
        self.sealed_saves = self.saves
        return succeed(None)

    def probe_disk(self):
        return succeed(None)

    def create_snapshot(self, meta, size):
        self.writers += 1
        return MemoryWriter(self, meta, self._made)

    def receive_snapshot(self, meta, size):
        return MemoryWriter(self, meta, self._received)

    def discard_received_snapshot(self, meta):
        self.received.pop(meta.index, None)
        return self.later(None)

    def open_snapshot(self):
        if self.snapshot is None:
            return self.later(None)
        return self.later(MemoryReader(self, *self.snapshot))

    def compact(self, index):
        self.compacted.append(index)
        return self.later(None)

    def quarantine(self, why):
        self.quarantined = why
        return self.later(None)

    def enforce_budget(self, applied_index, on_deleted):
        usage = DiskUsage(
            reserve_bytes=self.reserve_bytes,
            data_free_bytes=self.free,
            wal_free_bytes=self.free,
            newest_index=self.snapshot[0].index if self.snapshot else 0,
            applied_wal_bytes=self.applied_wal_bytes,
        )
        return self.later(usage)


class Network:
    """
    Delivers encoded Raft messages with a delay. Links can be cut in one direction.
    """

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.members: dict[int, FakeMember] = {}
        self.cut: set[tuple[int, int]] = set()
        self.lost: Callable[[object], bool] = lambda message: False

    def deliver(self, message) -> None:
        target = self.members.get(message.to)
        if target is None or (message.sender, message.to) in self.cut:
            return
        if self.lost(message):
            return
        copy = decode_message(encode_message(message))
        self.clock.callLater(0.0005, self._arrive, target, copy)

    def submit(self, sender: int, to: int, kind: bytes, body: bytes) -> Deferred:
        """Deliver an RPC and its response with a delay, or fail it if a link is cut."""
        response: Deferred = Deferred()
        target = self.members.get(to)

        def passes(*, back: bool) -> bool:
            return (
                target is not None
                and target.running
                and ((to, sender) if back else (sender, to)) not in (self.cut)
            )

        def arrive() -> None:
            if passes(back=False):
                target.node.peer_events.rpc_received(kind, body).addBoth(leave)
            else:
                leave(PeerError("lost"))

        def leave(result) -> None:
            if isinstance(result, Failure):
                result = PeerError(result.getErrorMessage())
            elif not passes(back=True):
                result = PeerError("lost")
            fire = (
                response.errback if isinstance(result, PeerError) else response.callback
            )
            self.clock.callLater(0.0005, fire, result)

        self.clock.callLater(0.0005, arrive)
        return response

    def _arrive(self, target: FakeMember, message) -> None:
        if not target.running:
            if isinstance(message, InstallSnapshot):
                source = self.members[message.sender]
                source.node.peer_events.snapshot_sent(target.member_id, ok=False)
            return
        if isinstance(message, InstallSnapshot):
            source = self.members[message.sender]
            meta, content = source.disk.snapshot
            target.disk.received[meta.index] = (meta, content)
            message = message._replace(meta=meta)
            source.node.peer_events.snapshot_sent(target.member_id, ok=True)
        target.node.peer_events.message_received(message)


class FakeTransport:
    """One member's ``Transport`` on the in-memory network."""

    def __init__(self, network: Network, member_id: int) -> None:
        self.network, self.member_id = network, member_id
        self.peers: dict[int, tuple[str, ...]] = {}
        self.congested: set[int] = set()
        self.discards = 0
        self.undialable: set[int] = set()  # peers that only connect to this member

    def send(self, messages):
        for message in messages:
            self.network.deliver(message)

    def flush(self):
        pass

    def call_member(self, member_id, kind, body):
        return self.network.submit(self.member_id, member_id, kind, body)

    def set_peers(self, peer_urls):
        self.peers = peer_urls

    def discard_lost_messages(self):
        self.discards += 1

    def compare_histories(self):
        pass

    def differing_members(self):
        return {}

    def is_congested(self, member_id):
        return member_id in self.congested

    def connected_peers(self):
        return self.inbound_peers() - self.undialable

    def inbound_peers(self):
        return frozenset(
            other
            for other in self.peers
            if other in self.network.members
            and self.network.members[other].running
            and (self.member_id, other) not in self.network.cut
        )


class FakeMember:
    """A member that can be stopped and restarted on the same in-memory disk."""

    def __init__(self, cluster: FakeCluster, member_id: int, **settings) -> None:
        self.owner, self.member_id = cluster, member_id
        self.disk = MemoryDisk(cluster.clock)
        self.settings = settings
        self.feature_level_max = NEWEST
        self.more_machines = []
        self.running = False
        self.remotes = ()  # The member list that a joining member received.
        self.fatal: list[BaseException] = []
        self.removed: list[str] = []

    def start(self) -> FakeMember:
        cluster, disk = self.owner, self.disk
        self.v2 = V2()
        self.cluster = ClusterMachine(feature_level_max=self.feature_level_max)
        self.applier = Applier(
            [self.v2, self.cluster, *self.more_machines], self.cluster
        )
        snapshot = disk.snapshot[0] if disk.snapshot else None
        first = snapshot.index + 1 if snapshot else 1
        raft = Raft(
            RaftConfig(self.member_id),
            hard_state=disk.hard_state,
            snapshot=snapshot,
            entries=[disk.entries[i] for i in sorted(disk.entries) if i >= first],
            randbelow=lambda n: (self.member_id * 3 + cluster.draw()) % n,
        )
        self.link = FakeTransport(cluster.network, self.member_id)
        after_reading = AfterReading(cluster.clock)
        self.admission = AdmissionControl(cluster.clock, after_reading, Config())
        self.disk.reserve_bytes = self.settings.get("disk_reserve_bytes", 64 << 20)
        context = NodeContext(
            settings=NodeSettings(
                member_id=self.member_id,
                cluster_id=CLUSTER,
                name=f"m{self.member_id}",
                client_urls=(f"http://client-{self.member_id}:2379",),
                cluster_version="3.4.0",
                # Make small snapshots take several iterations, so that tests can
                # interleave with them.
                **{"snapshot_write_bytes": 0, **self.settings},
            ),
            raft=raft,
            applier=self.applier,
            cluster=self.cluster,
            persistence=disk,
            transport=self.link,
            clock=cluster.clock,
            after_reading=after_reading,
            admission=self.admission,
            wall_time_ns=lambda: int((1_700_000_000 + cluster.clock.seconds()) * 1e9),
        )
        self.node = Node(
            context,
            snapshot=snapshot,
            remotes=self.remotes,
            sequence_start=int(cluster.clock.seconds() * 1e9),
            on_fatal=self.fatal.append,
            on_removed=self.removed.append,
        )
        self.running = True
        self.node.start()
        return self

    def stop(self) -> None:
        self.running = False
        self.node.stop()


class FakeCluster:
    """A cluster of in-memory members that share one fake clock."""

    def __init__(self, count: int, *, founded_level: int = NEWEST, **settings) -> None:
        self.clock = Clock()
        self.network = Network(self.clock)
        self._draws = 0
        records = [
            MemberRecord(
                m, "", (f"http://peer-{m}:2380",), (), feature_level=founded_level
            )
            for m in range(1, count + 1)
        ]
        hard_state, entries = bootstrap_log(records)
        for record in records:
            one = FakeMember(self, record.member_id, **settings)
            one.disk.hard_state = hard_state
            one.disk.entries = {entry.index: entry for entry in entries}
            self.network.members[record.member_id] = one

    def draw(self) -> int:
        self._draws += 1
        return self._draws * 7

    def __getitem__(self, member_id: int) -> FakeMember:
        return self.network.members[member_id]

    def all(self) -> list[FakeMember]:
        return list(self.network.members.values())

    def start(self) -> FakeCluster:
        for one in self.all():
            one.start()
        self.run_until(lambda: all(o.node.status().ready_to_serve for o in self.all()))
        return self

    @property
    def leader(self) -> FakeMember:
        leaders = [o for o in self.all() if o.running and o.node.is_leader]
        return max(leaders, key=lambda one: one.node.status().raft.term)

    @property
    def followers(self) -> list[FakeMember]:
        leader = self.leader
        return [o for o in self.all() if o.running and o is not leader]

    def step(self) -> None:
        """
        Run only the next delayed call, unlike ``advance``, which runs all that are due.
        """
        clock_steps.run_next_call(self.clock)

    def run(self, seconds: float) -> None:
        """
        Advance the clock by ``seconds``, running each delayed call at its own time.
        """
        end = self.clock.seconds() + seconds
        while True:
            calls = self.clock.getDelayedCalls()
            if not calls:
                break
            due = min(call.getTime() for call in calls)
            if due > end:
                break
            self.clock.advance(max(0.0, due - self.clock.seconds()))
        self.clock.advance(max(0.0, end - self.clock.seconds()))

    def run_until(self, condition: Callable[[], bool], seconds: float = 30.0) -> None:
        end = self.clock.seconds() + seconds
        while not condition():
            assert self.clock.seconds() < end, "timed out waiting for the condition"
            self.run(0.01)

    def result(self, deferred: Deferred, seconds: float = 30.0):
        """Run until a Deferred fires, and return its result or exception."""
        got: list = []
        deferred.addCallbacks(got.append, lambda failure: got.append(failure.value))
        self.run_until(lambda: bool(got), seconds)
        return got[0]


def report_free_space(guard, free_bytes: int) -> None:
    """Give a ``DiskSpaceGuard`` a measurement."""
    usage = DiskUsage(
        reserve_bytes=guard._reserve_bytes,
        data_free_bytes=free_bytes,
        wal_free_bytes=free_bytes,
    )
    guard.record_usage(usage, 0)
