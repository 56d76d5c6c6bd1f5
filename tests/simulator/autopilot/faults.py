"""Runs one seed: random faults, and then a check that the cluster recovers."""

from collections import Counter
from random import Random

from tests.simulator.autopilot.cluster import AutopilotCluster, Machine, Volume
from tests.simulator.invariants import Violated

FAULTS = {
    "partition": 3,
    "heal": 4,
    "wrong_dns": 2,
    "kill": 2,
    "stop": 2,
    "power_cut_soon": 3,
    "outage": 1,
    "lose_disk": 3,
    "lose_two_disks": 1,
    "corrupt_wal": 2,
    "old_volume": 3,
    "resize": 2,
    "intruder": 1,
}
"""The name of each fault's method, and its relative frequency."""


class AutopilotTrial:
    """One seed's cluster and its fault injector."""

    def __init__(self, seed: int) -> None:
        self.random = random = Random(f"{seed} faults")
        self.cluster = AutopilotCluster(
            seed,
            size=random.choice((3, 3, 3, 5)),
            uses_dns=random.random() < 0.5,
            wal_dir=random.choice(("", "", "/wal")),
            strict_reconfig_check=random.random() < 0.5,
            dead_member_timeout=random.choice((0, 4000, 3_600_000)),
            snapshot_count=random.choice((20, 100_000)),
            snapshot_catchup_entries=5,
        )
        self.cluster.on_change = self._maybe_interrupt_change
        self._is_calm = False

    def run(self) -> Counter[str]:
        """
        Run the seed, and return how often each event occurred.

        :raises Violated: a safety rule was broken, or the cluster did not recover.
        """
        cluster, random = self.cluster, self.random
        cluster.start(random.choice((cluster.size, cluster.size, 5)))
        if cluster.seed % 3 == 2:
            cluster.counts["read_replica"] += 1
            cluster.replica.start()
        if cluster.uses_dns and random.random() < 0.7:
            self.wrong_dns()
        if random.random() < 0.4:
            cluster.settle(5)
        for _ in range(random.randint(6, 14)):
            (fault,) = random.choices([*FAULTS], [*FAULTS.values()])
            if getattr(self, fault)() is not False:
                cluster.counts[fault] += 1
            cluster.run(
                random.choice((0.02, 0.3, 0.5, 1, 2, 4, 6)) * random.uniform(0.5, 1.5)
            )
        self._recover()
        return cluster.counts

    def _pick(self) -> Machine:
        return self.random.choice(self.cluster.enabled() or self.cluster.machines)

    def _maybe_interrupt_change(self, leader: Machine) -> None:
        """Sometimes kill the leader, or cut off the processes that are joining."""
        if self._is_calm:
            return
        cluster, chance = self.cluster, self.random.random()
        joining = [machine for machine in cluster.enabled() if not machine.parts]
        if chance < 0.15:
            cluster.counts["leader_killed_during_change"] += 1
            cluster.virtual_time.after(self.random.uniform(0, 0.01), leader.kill)
        elif chance < 0.3 and joining:
            cluster.counts["joining_member_isolated"] += 1
            cluster.partition(joining)

    # -- Faults. One that returns False did not occur. ---------------------------------

    def partition(self) -> None:
        cluster = self.cluster
        side = self.random.sample(cluster.machines, 2)[: self.random.randint(1, 2)]
        if cluster.replica.is_enabled and self.random.random() < 0.5:
            side.append(cluster.replica)
        cluster.partition(side)

    def heal(self) -> None:
        self.cluster.partition(())
        for machine in self.cluster.machines:
            machine.dns = None

    def wrong_dns(self) -> bool:
        """Give each machine its own view, with missing and stale records."""
        machines = self.cluster.machines
        views = [
            self.random.sample(machines, self.random.choice((1, 3, 3, 3, 4)))
            for _ in range(2)
        ]
        for machine in machines:
            machine.dns = self.random.choice(
                [v for v in views if machine in v] or [[machine]]
            )
        return self.cluster.uses_dns

    def kill(self) -> None:
        self._pick().kill(loses_power=self.random.random() < 0.5)

    def stop(self) -> None:
        self._pick().stop()

    def power_cut_soon(self) -> None:
        """Fail the power during a disk operation, preferably on a starting member."""
        starting = [m for m in self.cluster.enabled() if not m.is_serving]
        for machine in starting or [self._pick()]:
            machine.disk.crash_after = self.random.randrange(30)

    def outage(self) -> None:
        """Keep a machine down for long enough that a standby takes its vote."""
        machine = self._pick()
        machine.is_enabled = False
        machine.kill()
        self.cluster.run(self.random.uniform(5, 15))
        machine.start()

    def _attach(self, machine: Machine, volume: Volume) -> bool:
        """Attach a volume, unless enough machines to bootstrap would then be empty."""
        cluster = self.cluster
        candidates = cluster.machines if cluster.uses_dns else cluster.machines[:3]
        volumes = [volume if m is machine else m.disk for m in candidates]
        if not volume.member_id() and sum(not v.member_id() for v in volumes) >= 3:
            # With a fixed list, one disk may be lost before any member has started.
            is_early = not any(m.disk.member_id() or m.volumes[1:] for m in candidates)
            if cluster.uses_dns or not is_early:
                return False
        machine.attach(volume)
        if self.random.random() < 0.3:
            volume.crash_after = self.random.randrange(40)
        return True

    def lose_disk(self) -> bool:
        machine = self._pick()
        return self._attach(machine, machine.new_volume())

    def lose_two_disks(self) -> bool:
        pair = self.random.sample(self.cluster.machines[:3], 2)
        lost = [self._attach(machine, machine.new_volume()) for machine in pair]
        return all(lost)

    def corrupt_wal(self) -> bool:
        machine = self._pick()
        if not machine.parts:
            return False
        machine.corrupt_wal()
        if self.random.random() < 0.5:
            machine.disk.crash_after = self.random.randrange(40)
        return True

    def old_volume(self) -> bool:
        detached = [
            (machine, volume)
            for machine in (*self.cluster.machines, self.cluster.replica)
            for volume in machine.volumes
            if volume is not machine.disk
        ]
        return bool(detached) and self._attach(*self.random.choice(detached))

    def resize(self) -> None:
        """Scale between 3 and 5 as a StatefulSet does, with a rolling restart."""
        cluster = self.cluster
        cluster.size = 8 - cluster.size
        for machine in cluster.machines[3:]:
            machine.is_enabled = cluster.size == 5
            if not machine.is_enabled:
                self.random.choice((machine.leave, machine.stop, machine.kill))()
        for machine in reversed(cluster.machines[:3]):
            machine.stop()
            cluster.run(self.random.uniform(0, 2))

    def intruder(self) -> None:
        """Start a host with the name of a member, but with another secret."""
        outsider = self.cluster.outsider
        outsider.secret = b"not the secret of this cluster"
        outsider.options = {"name": self._pick().name}
        outsider.attach(outsider.new_volume())
        outsider.start()

    # -- Recovery ----------------------------------------------------------------------

    def _recover(self) -> None:
        """End all faults. An operator helps only if a quorum's data is missing."""
        cluster = self.cluster
        self._is_calm = True
        self.heal()
        cluster.outsider.is_enabled = False
        cluster.outsider.kill()
        for machine in cluster.hosts:
            machine.disk.heal()
        cluster.run(5)
        cluster.start(cluster.size)
        if not cluster.settle(25):
            if cluster.leader() is None:
                cluster.counts["operator_intervened"] += 1
                self._restore_quorum()
            if not cluster.settle(60):
                raise Violated(f"no recovery; voters: {cluster.voters()}")
        cluster.check_writes()

    def _restore_quorum(self) -> None:
        """Start the voters' machines on their own volumes, or else start over."""
        cluster = self.cluster
        if not cluster.cluster_id:
            for machine in cluster.machines:
                machine.is_enabled = False
                machine.attach(machine.new_volume())
            cluster.start(cluster.size)
            return
        members = {record.member_id for record in cluster.newest.members()}
        if self._has_quorum():
            raise Violated("there is no leader, although a quorum has its data")
        for machine in cluster.machines:
            for volume in machine.volumes:
                own = volume.member_id()
                is_initial = volume.directory_id() in cluster.initial_directories
                is_corrupt = own and own == volume.corrupt_member
                is_unused = not own and is_initial and not self._was_replaced(machine)
                if (own in members and not is_corrupt) or is_unused:
                    machine.attach(volume)
                    machine.start()

    def _was_replaced(self, machine: Machine) -> bool:
        return any(volume.member_id() for volume in machine.volumes)

    def _has_quorum(self) -> bool:
        """
        Return whether most voters are running. They must then elect a leader.

        That must hold both before and after the latest membership change if the only
        members that knew of its commit have lost their data.
        """
        cluster = self.cluster
        running = [machine.parts for machine in cluster.machines if machine.parts]
        if not running:
            return False
        ids = {parts.identity.member_id for parts in running}
        best_informed = max(running, key=lambda parts: parts.node.applied_index)
        for membership in (cluster.newest, best_informed.cluster):
            voters = {it.member_id for it in membership.members() if not it.learner}
            if 2 * len(voters & ids) <= len(voters):
                return False
        return True
