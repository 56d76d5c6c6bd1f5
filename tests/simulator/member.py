"""
A member that is judged after each of its turns, on a machine that operators change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import TYPE_CHECKING

import attrs

from kvd.config import Config
from kvd.frontend.v3.authorization import Tokens
from kvd.frontend.v3.calls import Rpcs
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.garbage_collector import GarbageCollector
from kvd.raft.messages import Configuration
from kvd.raft.state import State
from kvd.replica.node.interfaces import Persistence
from kvd.replica.storage.backup import back_up
from kvd.replica.storage.data_dir import Identity, StorageSettings
from kvd.replica.storage.open import OpenedStorage
from kvd.replica.transport.commands import ConnectionPurpose, RejectionCode
from kvd.replica.transport.inbound_connection import HelloFields
from kvd.replica.transport.listener import PeerListener
from kvd.replica.transport.settings import PeerIdentity, PeerSettings
from kvd.replica.transport.snapshot_receiver import SnapshotReceiver
from kvd.server.bootstrap.identity import InitialLog
from kvd.server.bootstrap.start import Bootstrap
from kvd.server.v3_api import V3Api
from kvd.store.membership.cluster_info import ClusterInfo
from kvd.store.membership.directory_ids import UNKNOWN, DirectoryIds
from kvd.store.membership.members import MemberRecord
from kvd.store.state_machine import StateMachine
from kvd.testing.clock import Timer
from tests.simulator import simulated_member
from tests.simulator.disks import FaultyDisk, take_over
from tests.simulator.ledger import NEW, Ledger
from tests.simulator.network import SimulatedTransport
from tests.simulator.observed import ObservedApplier, ObservedPersistence
from tests.simulator.peerport import PeerPort
from tests.simulator.simulated_member import (
    DATA_FOLDER,
    Machine,
    Run,
    member_id_at,
    name_of,
    record_of,
)
from tests.simulator.transport import DialingTransport

if TYPE_CHECKING:
    from tests.simulator.cluster import JudgedCluster

UNTAKEN_LOOKS = 2
"""
Looks, one in a second, after which a compaction waits no longer for clients of watchers that take
nothing. A look that a skewed clock makes late may come just before the next.
"""

TOKEN_SECONDS = 1
"""Seconds after which tokens of the v3 API end."""

BACKUP_FOLDER = "/backup"
WRONG = 255  # a network in which no member is


@attrs.frozen(kw_only=True)
class Parts(simulated_member.Parts):
    """The same as in memory, but that the network asks who somebody is."""

    transport: Callable[..., SimulatedTransport] = DialingTransport


class OperatedMachine(Machine):
    """
    A machine that moves, and gets new disks and other releases.

    :ivar addresses: the peer URLs at which it listens; other members may have old ones.
    :ivar founders: the records of all founding members; empty for one that joins.
    :ivar disks: how many it has had; it may begin again with the first one alone.
    :ivar has_lost_its_data: it was known to its cluster, and may not take part again.
    :ivar forced: it is to be the only member from its next start on.
    :ivar image: the disk that each new one of it is a copy of; None: they are empty.
    :ivar options: of its last start, until they are refused.
    :ivar refusals: how often its cluster refused it.
    :ivar removed: it is no member any more, or was destroyed: it stays as it is.
    :ivar storage_may_fail: a fault of the disk was planted: a StorageError is right.
    """

    def __init__(self, member_id: int, cluster: JudgedCluster) -> None:
        super().__init__(member_id, cluster)
        self.addresses = set(record_of(member_id).peer_urls)
        self.founders: tuple[MemberRecord, ...] = ()
        self._seed = cluster.seed
        self._make_disk = cluster.parts.disk
        self.image: FaultyDisk | None = None
        self.options: Config | None = None
        self.disks = 1
        self.has_lost_its_data = False
        self.restart: Timer | None = None
        self.refusals = 0
        self.runs = 0
        self.forced = False
        self.removed = False
        self.storage_may_fail = False

    def renew_disk(self) -> None:
        """Replace the disk by a new one."""
        self.disks += 1
        seed = f"{self._seed} disk {self.disks} of {self.member_id}"
        self.disk = self._make_disk(Random(seed))
        if self.image is not None:
            take_over(self.disk, self.image)

    def restore_backup(self, other: FaultyDisk) -> None:
        """Restore a backup of another disk, for a member of a new cluster."""
        take_over(self.disk, other)
        self.data_dir = BACKUP_FOLDER
        steps = back_up(
            self.disk,
            member=StorageSettings(data_dir=DATA_FOLDER),
            backup=StorageSettings(data_dir=BACKUP_FOLDER),
            identity=Identity(self.member_id, self.member_id),
            random_bytes=self.random.randbytes,
            pause=lambda _: None,
        )
        for _ in steps:
            pass

    def _calls(self, member_id: int) -> str:
        """The name of a member in this one's configuration: each calls others as it likes."""
        own = member_id == self.member_id
        return name_of(member_id) + ("" if own else f"-of-{self.member_id}")

    def config(self, members: Sequence[MemberRecord]) -> Config:
        """
        The configuration for the next start, as an operator writes it.

        One that joins keeps its options until they are refused, whatever happens to the cluster;
        ``force-new-cluster`` is for one start.

        :param members: of the cluster that it is to join, as far as they are known.
        """
        kept = self.options
        if kept is not None and not (
            self.founders or self.forced or kept.force_new_cluster
        ):
            return kept
        name = name_of(self.member_id)
        known = {
            self._calls(record.member_id): record.peer_urls
            for record in (self.founders or members)
        }
        if self.addresses.isdisjoint(known.get(name, ())):
            known[name] = record_of(self.member_id).peer_urls
        self.options = Config(
            name=name,
            advertise_client_urls=(f"http://client-{self.member_id}:2379",),
            initial_cluster=tuple(known.items())[:: 1 if self.member_id % 2 else -1],
            initial_cluster_state="new" if self.founders else "existing",
            initial_advertise_peer_urls=known[name],
            force_new_cluster=self.forced,
        )
        return self.options


class JudgedRun(Run):
    """A life of a member that shows the invariants what it applies and saves."""

    rpcs: Rpcs
    tokens: Tokens
    ledger: Ledger

    def __init__(
        self, machine: OperatedMachine, owner: JudgedCluster, config: Config
    ) -> None:
        super().__init__(machine, owner, config)
        machine.runs += 1
        self.number = machine.runs
        self.invariants = owner.invariants
        self.invariants.started(self.member_id)
        self.restored_index = 0
        self.has_joined = False  # in a run before this one
        self.told_of: set[int] = set()  # the members, when it joined
        self._compared = 0
        self._port = PeerPort(
            self._network_samples,
            self.process,
            ports=owner.ports,
            member_id=self.member_id,
            addresses=lambda: machine.addresses,
        )
        self.ended.append(self._port.close)

    # -- beginning ------------------------------------------------------------

    def opened(self, opened: OpenedStorage) -> OpenedStorage:
        found = opened.recovered
        self.has_joined = found.identity is not None
        self.invariants.logs[self.member_id].recovered(
            found.hard_state, found.snapshot, found.entries
        )
        self._read_folder = opened.persistence.folder
        opened = super().opened(opened)
        return attrs.evolve(
            opened, persistence=ObservedPersistence(opened.persistence, self)
        )

    async def begin(self, opened: OpenedStorage) -> tuple[Identity, InitialLog]:
        """Begin as the service does, with questions to other members."""
        self._beginning = Bootstrap(
            config=self.config,
            reactor=self.process,
            connect=self._port.connect,
            peer_ports=self._port,
            wall_time_ns=self.machine.clock.wall_time_ns,
            member_id_of=member_id_at,
            feature_level_max=self.machine.feature_level_max,
        )
        begun = await self._beginning.begin(opened, read_seconds=0.0)
        self.told_of = {record.member_id for record in begun[1].remotes}
        self._folder = await self._read_folder()
        self.directory_id = self._folder.directory_id
        return begun

    def applier(self, machines: list[StateMachine]) -> ObservedApplier:
        self.owner.assembled(self)
        self.ledger = Ledger()
        if self.machine.feature_level_max >= NEW:
            machines.append(self.ledger)
        return ObservedApplier(super().applier(machines), self, 0)

    def _assemble(
        self, persistence: Persistence, identity: Identity, log: InitialLog
    ) -> None:
        super()._assemble(persistence, identity, log)
        self.rpcs = self._v3_services()
        self._identity = PeerIdentity(
            identity.member_id, identity.cluster_id, self.directory_id
        )
        self._directories = DirectoryIds(
            founders=self._folder.founders,
            begun=True,
            own_id=identity.member_id,
            cluster=self.cluster,
        )
        self._listener = self._receive(log, persistence)
        self._port.accept(self._listener.factory)
        self._beginning.finish()

    def _v3_services(self) -> Rpcs:
        """The services of v3 that clients of the simulation use."""
        context = ServiceContext(
            config=attrs.evolve(
                self.config,
                auth_token_ttl=TOKEN_SECONDS,
                watchers_max=100,
                watch_progress_notify_interval=300,
            ),
            member=self.node,
            store=self.v3,
            clock=self.process,
            after_reading=self.after_reading,
            wall_time_ns=self.machine.clock.wall_time_ns,
            randbelow=self.machine.random.randrange,
        )
        api = V3Api(
            context=context,
            cluster=self.cluster,
            users=self.auth,
            prove=None,
            checks=None,
            secret=b"",
        )
        self.tokens = api.tokens
        GarbageCollector(context, untaken_looks=UNTAKEN_LOOKS).start()
        return api.authorization.protect(api.key_rpcs())

    def _receive(self, log: InitialLog, persistence: Persistence) -> PeerListener:
        """Answer requests of other members."""
        raft, cluster, identity = self.raft, self.cluster, self._identity
        settings = PeerSettings()

        def facts() -> ClusterInfo:
            known = raft.applied_index >= log.hard_state.commit
            return ClusterInfo(
                identity.cluster_id,
                cluster.version,
                cluster.members() if known else (),
                feature_level=cluster.feature_level,
            )

        reception = PeerListener(
            clock=self.process,
            settings=settings,
            identity=identity,
            snapshot_receiver=SnapshotReceiver(
                persistence=persistence,
                delivered=lambda _: None,
                clock=self.process,
                settings=settings,
            ),
            peers=self.transport.peers,
            is_removed=lambda member_id: member_id in cluster.removed,
            may_go=lambda: raft.is_established,
            folders=self._directories,
            may_lead=raft.may_be_led_by,
            facts=facts,
            deliver=lambda _: None,
        )
        reception.start()
        return reception

    # -- what the network asks ------------------------------------------------

    @property
    def addresses(self) -> set[str]:
        return self.machine.addresses

    def introduction(self, member_id: int) -> HelloFields:
        """The hello that this member sends first on a connection to another one."""
        own = self._identity
        return HelloFields(
            cluster_id=own.cluster_id,
            member_id=own.member_id,
            expected=member_id,
            purpose=ConnectionPurpose.MESSAGES,
            directory_id=own.directory_id,
            expected_directory_id=self._directories.of(member_id),
        )

    def admits(self, hello: HelloFields) -> bool:
        """
        True if the peer port would take such a connection; a removed member's is taken,
        so that it learns of its removal.
        """
        if hello.expected_directory_id not in {UNKNOWN, self._identity.directory_id}:
            return False
        problem = self._listener.check_hello(hello)
        return problem is None or problem.refusal is RejectionCode.REMOVED

    def disowns(self, hello: HelloFields) -> str:
        """The reason to refuse a member that took part before with another folder."""
        problem = self._listener.check_hello(hello)
        if problem is None or problem.refusal is not RejectionCode.BOOTSTRAPPED:
            return ""
        return problem.reason

    # -- in the middle --------------------------------------------------------

    @property
    def core(self) -> State:
        """The core's state; for checks alone."""
        return self.raft

    @property
    def receives_snapshot(self) -> bool:
        streams = self._network_samples._streams.items()
        return any(to == self.member_id and not each.ended for (_, to), each in streams)

    def turned(self) -> None:
        if self.ready:
            raft = self.raft
            self.invariants.turned(
                self.member_id,
                term=raft.term,
                role=raft.role,
                commit=raft.commit,
                term_at=self.core.log.term,
            )
            compared = self.node.comparison.index
            if compared != self._compared:
                self._compared = compared
                self.owner.happened("states_compared")
        self.owner.turned(self)

    def membership(self) -> Configuration:
        """The membership as the cluster machine has it; the core must agree."""
        members = self.cluster.members()
        return Configuration(
            voters=frozenset(m.member_id for m in members if not m.learner),
            learners=frozenset(m.member_id for m in members if m.learner),
        )
