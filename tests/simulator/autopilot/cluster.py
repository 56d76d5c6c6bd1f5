"""
Complete members with autopilot on simulated machines, and checks of its safety rules.

Each member is a real ``KvdService``, including its peer port and its AMP transport. The
rules are numbered as in ``docs/design/autopilot.rst``.
"""

import copy
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import combinations
from random import Random

from twisted.internet.address import IPv4Address
from twisted.internet.defer import CancelledError

from kvd.base.process.exit_status import ExitStatus
from kvd.config import Config
from kvd.errors import Quarantined, RequestError
from kvd.raft.messages import ConfigChangeKind
from kvd.raft.quorum import majority
from kvd.replica.storage.data_dir import decode_identity
from kvd.replica.storage.directory_identity import decode_directory_identity
from kvd.replica.storage.set_aside import COPIES_MAX
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.testing.disk import SimulatedDisk
from kvd.testing.memory.host import Host, MemoryService
from kvd.testing.memory.net import MemoryReactor
from kvd.testing.memory.simulation import MemorySimulation
from kvd.testing.worker import SimulatedWorker
from tests.simulator.invariants import Violated
from tests.support.slots import replace_method

SECRET = b"0123456789abcdef"
SAMPLE_SECONDS = 0.2
# The leader takes up to two election timeouts to notice that a member is unreachable.
NOTICE_SECONDS = 2.5


class Volume(SimulatedDisk):
    """A disk that can be detached from its machine and inspected."""

    def __init__(self, random: Random, secret: bytes) -> None:
        super().__init__(random)
        self.corrupt_member = 0
        self.copies_seen: set[str] = set()
        self.used_at = 0.0  # when a member last ran on it
        self.member_ids: list[int] = []  # all members that have run on it, in order
        file = self.create("/secret")
        file.append(secret)
        file.sync()
        self.sync_directory("/")

    def __getstate__(self):
        """Leave a pending job out of a copy, since it refers to the whole member."""
        return vars(self) | {"job": None}

    def _decode(self, path, decode):
        with suppress(FileNotFoundError, ValueError):
            return decode(self.read(path, 0, 4096))

    def member_id(self, directory="/data/member") -> int:
        """Return the member ID in an identity file, or 0 if there is none."""
        found = self._decode(f"{directory}/identity", decode_identity)
        return found[0].member_id if found else 0

    def directory_id(self) -> int:
        found = self._decode("/data/member/folder", decode_directory_identity)
        return found.directory_id if found else 0

    def copies(self) -> list[str]:
        parent = "/data/set-aside"
        names = self.list(parent) if self.exists(parent) else []
        return [f"{parent}/{name}" for name in names]

    def corrupted(self, wal_dir: str) -> Volume:
        """Return a copy in which the header of each WAL segment is corrupt."""
        volume = copy.deepcopy(self)
        volume.corrupt_member = self.member_id()
        for name in volume.list(wal_dir):
            if name.endswith(".wal"):
                volume._find_inode(f"{wal_dir}/{name}").data[12] ^= 0xFF
        return volume


class Service(MemoryService):
    def _create_worker(self):
        return SimulatedWorker(self.reactor, self._host.disk, self._host.random)

    def _create_components(self, recovered):
        parts = super()._create_components(recovered)
        self._host.cluster.on_member_started(self._host, parts)
        return parts

    def _start_failed(self, failure):
        if not (self._stopping and failure.check(CancelledError)):
            super()._start_failed(failure)

    def _on_fatal_error(self, error):
        if isinstance(error, Quarantined):
            self._host.cluster.counts["removed_member_restarted"] += 1
            self._fail(ExitStatus(1))
        else:
            super()._on_fatal_error(error)


class Machine(Host):
    """
    A machine whose supervisor restarts kvd while ``is_enabled`` is set.

    :ivar volumes: all volumes that were ever attached.
    :ivar dns: the machines that the name ``kvd`` resolves to here, or None for those
        that are enabled.
    :ivar options: replaces the cluster's options on this machine.
    """

    def __init__(self, cluster: AutopilotCluster, number: int) -> None:
        super().__init__(cluster, number, seed=cluster.seed)
        self.cluster = cluster
        self.secret = SECRET
        self.volumes: list[Volume] = []
        self.dns: list[Machine] | None = None
        self.options: dict[str, object] = {}
        self.is_enabled = False
        self.attach(self.new_volume())

    def new_volume(self) -> Volume:
        return Volume(Random(self.random.random()), self.secret)

    def attach(self, volume: Volume) -> None:
        """Cut the power, and replace the machine's volume."""
        self.kill(loses_power=True)
        self.disk = volume
        if volume not in self.volumes:
            self.volumes.append(volume)

    def corrupt_wal(self) -> None:
        """Replace the volume with a corrupt copy, and keep the original."""
        self.kill(loses_power=True)
        self.attach(self.disk.corrupted(self.cluster.wal_dir or "/data/member/wal"))

    def start(self) -> None:
        self.is_enabled = True
        if self.service is not None:
            return
        cluster = self.cluster
        options = {
            "name": self.name,
            "data_dir": "/data",
            "wal_dir": cluster.wal_dir,
            "listen_client_urls": (f"http://{self.address}:2379",),
            "advertise_client_urls": (self.url,),
            "listen_peer_urls": (self.peer_url,),
            "initial_advertise_peer_urls": (self.peer_url,),
            "heartbeat_interval": 200,
            "segment_bytes": 1 << 20,
            "segment_preallocate_bytes": 1 << 10,
            "ui": "off",
            "autopilot": True,
            "autopilot_secret_file": "/secret",
        }
        config = Config(**options | cluster.options() | self.options)
        process = MemoryReactor(
            cluster.virtual_time, self.clock, cluster.net, self.address
        )
        process._crashed = self._on_power_failure
        process.installNameResolver(self)
        self.service = Service(self, process, config)
        process.after(0, self.service.startService)

    def _on_power_failure(self) -> None:
        self.cluster.counts["power_cut_at_write"] += 1
        self.kill(loses_power=True)

    def stop(self) -> None:
        """Stop the member cleanly, like SIGTERM."""
        service = self.service
        if service is not None:
            service.reactor.after(
                0, lambda: service.stopService().addCallback(lambda _: self.kill())
            )

    def leave(self) -> None:
        """Stop the member for good, as the Helm chart does with a surplus pod."""
        self.is_enabled = False
        if self.parts and self.disk.crash_after < 0:
            with suppress(FileExistsError):
                self.disk.create("/data/leave").close()
        self.stop()

    def resolveHostName(self, receiver, name, *_):
        for machine in self.cluster.enabled() if self.dns is None else self.dns:
            receiver.addressResolved(IPv4Address("TCP", machine.address, 0))
        receiver.resolutionComplete()


class AutopilotCluster(MemorySimulation):
    """
    Five machines, an outsider that is in no peer list, a read replica and a writer.

    :param uses_dns: whether peers come from DNS rather than ``initial-cluster``.
    :ivar size: the ``cluster-size`` with which members start from now on.
    :ivar newest: the membership state machine with the highest applied index so far.
    :ivar on_change: called with a leader's machine when it proposes a change.
    """

    def __init__(self, seed=0, *, size=3, uses_dns=False, wal_dir="", **more) -> None:
        super().__init__(1, seed=seed, iterations_max=1_000_000)
        self.seed, self.size, self.uses_dns = seed, size, uses_dns
        self.wal_dir, self._more = wal_dir, more
        self.counts: Counter[str] = Counter()
        self.hosts = [Machine(self, number) for number in range(1, 8)]
        *self.machines, self.outsider, self.replica = self.hosts
        # A read replica's cluster-size must not raise the number of voters.
        self.replica.options = {"read_replica": True, "cluster_size": 9}
        self.cluster_id = 0
        self.initial_directories: set[int] = set()
        self.newest, self._newest_index = None, -1
        self.acknowledged: list[str] = []
        self.on_change: Callable[[Machine], None] = lambda _: None
        self._random = Random(f"{seed} client")
        self.directory_ids: dict[int, int] = {}
        self._leader_seen_at = -1e9
        # When two members, by ID, last could and could not reach each other.
        self._reachable_at: dict[frozenset[int], float] = {}
        self._unreachable_at: dict[frozenset[int], float] = {}
        self._sample()

    def options(self) -> dict[str, object]:
        listed = [] if self.uses_dns else self.machines[: self.size]
        return {
            "cluster_size": self.size,
            "initial_cluster": tuple((m.name, (m.peer_url,)) for m in listed),
            "autopilot_peers": ("http://kvd:2380",) if self.uses_dns else (),
        } | self._more

    def enabled(self) -> list[Machine]:
        return [m for m in (*self.machines, self.replica) if m.is_enabled]

    def start(self, count: int) -> list[Machine]:
        for machine in self.machines[:count]:
            machine.start()
        return self.machines[:count]

    def run(self, seconds: float) -> None:
        self.run_while(lambda: True, seconds)

    def partition(self, side) -> None:
        """Cut the links between some machines and the rest, and repair all others."""
        for one, other in combinations(self.hosts, 2):
            line = self.net.link_between(one.address, other.address)
            if (one in side) != (other in side):
                line.cut = True
            else:
                line.heal()

    def voters(self) -> list[str]:
        members = self.newest.members() if self.newest else ()
        return sorted(record.name for record in members if not record.learner)

    def is_settled(self) -> bool:
        """Return whether the right members vote, and all enabled machines serve."""
        enabled = self.enabled()
        if self.leader() is None or not all(machine.is_serving for machine in enabled):
            return False
        members = {record.member_id: record for record in self.newest.members()}
        running = {machine.parts.identity.member_id for machine in enabled}
        voters = {id_ for id_, record in members.items() if not record.learner}
        return voters <= running <= members.keys() and len(voters) == self.size

    def settle(self, seconds: float = 60.0) -> bool:
        """Run until :meth:`is_settled`. Return False if that takes too long."""
        deadline = self.virtual_time.now + seconds
        while not self.is_settled() and self.virtual_time.now < deadline:
            self.run(SAMPLE_SECONDS)
        return self.is_settled()

    def check_writes(self) -> None:
        """Check that a write succeeds, and that all members have all earlier ones."""
        count = len(self.acknowledged)
        if not self.run_while(lambda: len(self.acknowledged) == count, 20):
            raise Violated("no write succeeds")
        expected = list(self.acknowledged)
        self.run(3)
        for machine in self.enabled():
            for key in expected if machine.is_serving else ():
                try:
                    machine.parts.v2.get(key, recursive=False, sorted=False)
                except RequestError:
                    raise Violated(f"{machine.name} has lost {key}") from None

    # -- Checks ------------------------------------------------------------------------

    def on_member_started(self, machine: Machine, parts) -> None:
        identity, directory_id = parts.identity, parts.directory.directory_id
        if self.newest is None:  # The member may not live until the next sample.
            self.newest = parts.cluster
        self.cluster_id = self.cluster_id or identity.cluster_id
        if identity.cluster_id != self.cluster_id:
            raise Violated(f"rules 1 and 2: {machine.name} is in a second cluster")
        known = self.directory_ids.setdefault(identity.member_id, directory_id)
        if known != directory_id:
            raise Violated(f"rule 3: {machine.name} reuses an ID without its data")
        if machine.secret != SECRET:
            raise Violated("rule 7: a host without the secret has joined")
        self.initial_directories |= {
            *parts.directory.initial_members.directory_ids.values()
        }
        if identity.member_id not in machine.disk.member_ids:
            machine.disk.member_ids.append(identity.member_id)
        propose = parts.raft.propose_config_change

        def checked(change):
            rejection = propose(change)
            if rejection is None:
                self._check_change(parts, change)
                self.on_change(machine)
            return rejection

        replace_method(parts.raft, "propose_config_change", checked)

    def _check_change(self, leader, change) -> None:
        own, now = leader.identity.member_id, self.virtual_time.now
        target = leader.cluster.member(change.member_id)
        if target is None or change.kind is ConfigChangeKind.ADD_VOTER:
            self.counts["added" if target is None else "promoted"] += 1
            return
        self._record_reachability()
        is_removal = change.kind is ConfigChangeKind.REMOVE
        self.counts["removed" if is_removal else "demoted"] += 1
        # Reconnecting after a partition takes a few seconds, because of the backoff.
        link = frozenset((own, target.member_id))
        if is_removal and now - self._unreachable_at.get(link, now) > 8:
            self.problems.append(Violated(f"rule 4: {target.name} was responding"))
        is_demotion = not (is_removal or target.is_stopping)
        sizes = [it.cluster_size for it in leader.cluster.members() if it.cluster_size]
        if is_demotion and len(leader.raft.configuration.voters) <= min(sizes):
            self.problems.append(Violated(f"rule 5: {target.name} is not surplus"))
        rest = leader.raft.configuration.voters - {target.member_id}
        reachable = [
            voter
            for voter in rest
            if voter == own
            or now - self._reachable_at.get(frozenset((own, voter)), -1e9)
            <= NOTICE_SECONDS
        ]
        if not target.learner and len(reachable) < majority(len(rest)):
            self.problems.append(Violated(f"rule 5: a quorum needs {target.name}"))

    def _check_volume(self, machine: Machine) -> None:
        volume = machine.disk
        copies = volume.copies()
        kept = {volume.member_id(path) for path in ("/data/member", *copies)}
        if not kept.issuperset(volume.member_ids[-COPIES_MAX:]):
            raise Violated(f"rule 6: {machine.name} has deleted data")
        if not volume.copies_seen.issuperset(copies):
            volume.copies_seen.update(copies)
            self.counts["set_aside"] += 1
            if self._leader_seen_at < volume.used_at + NOTICE_SECONDS:
                raise Violated(f"rule 6: {machine.name} gave up data without a quorum")

    def _record_reachability(self) -> dict[int, Machine]:
        """Record who can reach whom now. Return the running members by ID."""
        now = self.virtual_time.now
        running = {m.parts.identity.member_id: m for m in self.hosts if m.parts}
        for one, other in combinations(self.directory_ids, 2):
            is_reachable = {one, other} <= running.keys() and not self.net.link_between(
                running[one].address, running[other].address
            ).cut
            times = self._reachable_at if is_reachable else self._unreachable_at
            times[frozenset((one, other))] = now
            self._unreachable_at.setdefault(frozenset((one, other)), now)
        return running

    def _sample(self) -> None:
        """Check the volumes, record who can reach whom, and supervise and write."""
        now = self.virtual_time.now
        self.virtual_time.after(SAMPLE_SECONDS, self._sample)
        running = self._record_reachability()
        for machine in running.values():
            machine.disk.used_at = now
            voters = machine.parts.raft.configuration.voters
            if not voters.isdisjoint(self.replica.disk.member_ids):
                raise Violated("rule 8: the read replica votes")
            if machine.parts.node.is_leader:
                self._leader_seen_at = now
            if machine.parts.node.applied_index > self._newest_index:
                self._newest_index = machine.parts.node.applied_index
                self.newest = machine.parts.cluster
        for machine in self.hosts:
            self._check_volume(machine)
            if machine.is_enabled and self._random.random() < 0.3:
                machine.start()
        serving = [machine for machine in self.hosts if machine.is_serving]
        if serving and self._random.random() < 0.4:
            self._write(self._random.choice(serving))

    def _write(self, machine: Machine) -> None:
        self.counts["writes"] += 1
        key = f"/1/{self.counts['writes']}"
        command = encode_command(Command(Op.SET, key, value="x"))
        node = machine.parts.node
        machine.process.after(
            0,
            lambda: node.propose("v2", command).addCallbacks(
                lambda _: self.acknowledged.append(key), lambda _: None
            ),
        )
