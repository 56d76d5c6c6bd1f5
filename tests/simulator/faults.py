"""The fault injector (nemesis) of a simulated cluster, and its faults."""

from collections.abc import Callable, Iterable, Sequence
from itertools import permutations, product
from random import Random

from tests.simulator.cluster import CheckedCluster
from tests.simulator.member import OperatedMachine
from tests.simulator.network import Link
from tests.simulator.operators import Operator
from tests.simulator.triggers import TRIGGERS, ArmedTriggers

Undo = Callable[[], None]

TARGETED = (
    "kill",
    "power_cut",
    "stop",
    "pause",
    "partition",
    "one_way_cut",
    "transfer",
    "slow_disk",
)
"""The faults that can be injected when a member reaches a trigger state."""

AIMED_SECONDS_MAX = 0.02

FORCED_SECONDS_MAX = 5.0

TRIES, TRY_SECONDS = 5, 0.15
"""How often, and at what interval, to retry a fault that is not yet possible."""

LONG_FAULTS = ("partition", "one_way_cut")
LONG_SHARE, LONG_FACTOR = 0.2, 5.0
"""This share of partitions lasts this much longer, to outlast request timeouts."""


def no_undo() -> None:
    """Do nothing. Returned by faults that need no undo action."""


class Nemesis:
    """
    Injects random, overlapping faults, and reverts each one after a while.

    Each ``fault_<name>`` method returns an undo function, or None if the fault is
    currently impossible. A fault that only arms a later failure, such as a power loss
    during a write, is counted when that failure occurs.
    """

    def __init__(
        self,
        cluster: CheckedCluster,
        random: Random,
        *,
        names: Sequence[str],
        pause_seconds: float,
        forced: str = "",
    ) -> None:
        self._cluster = cluster
        self._random = random
        self._names = names
        self._pause_seconds = pause_seconds
        self._forced = forced
        self.operator = Operator(cluster, random)
        self._armed = ArmedTriggers(cluster, self._on_trigger)
        self._targeted = tuple(name for name in TARGETED if name in names) or TARGETED
        self._target: OperatedMachine | None = None
        self.stopped = False

    def start(self) -> None:
        self._wait()
        if "frozen_disk" in self._names:
            # One freeze is certain, so that it often overlaps the other faults.
            self._cluster.virtual_time.after(4 * self._random.random(), self._freeze)
        if self._forced:
            seconds = FORCED_SECONDS_MAX * self._random.random()
            self._cluster.virtual_time.after(seconds, self._force)

    def _freeze(self) -> None:
        if not self.stopped:
            self.inject("frozen_disk")

    def _force(self) -> None:
        """Force a new cluster once, as soon as it is possible."""
        if not self.stopped and not self.inject(self._forced):
            self._cluster.virtual_time.after(TRY_SECONDS, self._force)

    def stop(self) -> None:
        self.stopped = self.operator.stopped = True
        self._armed.clear()

    def _wait(self) -> None:
        seconds = 0.05 + self._random.expovariate(1 / self._pause_seconds)
        self._cluster.virtual_time.after(seconds, self._inject_random)

    def _inject_random(self) -> None:
        if self._names and not self.stopped:
            self._try(self._random.choice(self._names), TRIES)

    def _try(self, name: str, tries: int) -> None:
        """Inject a fault, and retry shortly if it is currently impossible."""
        if self.stopped:
            return
        if self.inject(name) or tries == 1:
            self._wait()
        else:
            self._cluster.virtual_time.after(TRY_SECONDS, self._try, name, tries - 1)

    def inject(self, name: str) -> bool:
        """Cause one fault of this kind; False if it is not possible now."""
        if name in TRIGGERS:
            # Arm the trigger, so that a fault follows when a member reaches this state.
            self._armed.add(name)
            cause = TRIGGERS[name].cause
            return not cause or self.inject(cause)
        undo: Undo | None = getattr(self, f"fault_{name}")()
        if undo is None:
            return False
        self._cluster.note(f"fault {name}")
        self._cluster.counts[name] += 1
        if undo is not no_undo:
            seconds = 0.2 + 2.5 * self._random.random()
            if name in LONG_FAULTS and self._random.random() < LONG_SHARE:
                seconds *= LONG_FACTOR
            self._cluster.virtual_time.after(seconds, self._undo, undo)
        return True

    def _undo(self, undo: Undo) -> None:
        if not self.stopped:  # stopping has already reverted all faults
            undo()

    # -- Targeted faults ---------------------------------------------------------------

    def _on_trigger(self, state: str, machine: OperatedMachine) -> None:
        """Inject one or two faults within milliseconds, usually on this machine."""
        self._cluster.counts[state] += 1
        count = min(len(self._targeted), self._random.choice((1, 1, 2)))
        for name in self._random.sample(self._targeted, count):
            seconds = AIMED_SECONDS_MAX * 10 ** (-3 * self._random.random())
            target = machine if self._random.random() < 0.75 else self._machine()
            self._cluster.virtual_time.after(seconds, self._inject_at, target, name)

    def _inject_at(self, target: OperatedMachine | None, name: str) -> None:
        if not self.stopped:
            self._target = target
            self.inject(name)
            self._target = None

    # -- Choosing targets --------------------------------------------------------------

    def _machine(self) -> OperatedMachine | None:
        if self._target is not None:
            return self._target if self._target.up else None
        up = [machine for machine in self._cluster.machines.values() if machine.up]
        return self._random.choice(up) if up else None

    def _pick_leader_or_random(self) -> OperatedMachine | None:
        leader = self._cluster.leader()
        if self._target is None and leader is not None and self._random.random() < 0.5:
            return leader.machine
        return self._machine()

    def _ids(self) -> list[int]:
        ids = list(self._cluster.machines)
        self._random.shuffle(ids)
        if self._target is not None:
            ids.remove(self._target.member_id)
            ids.insert(0, self._target.member_id)
        return ids

    # -- the network ----------------------------------------------------------

    def _impair_links(
        self, pairs: Iterable[tuple[int, int]], change: Callable[[Link], object]
    ) -> Undo | None:
        """Impair the given one-way links, and return a function that heals them."""
        links = [self._cluster.network.link(*pair) for pair in pairs]
        if not links:
            return None
        for link in links:
            change(link)

        def undo() -> None:
            for link in links:
                link.heal()

        return undo

    def _isolate(self, group: Sequence[int], others: Sequence[int]) -> Undo | None:
        both = [*product(group, others), *product(others, group)]
        return self._impair_links(both, Link.break_off)

    def fault_partition(self) -> Undo | None:
        ids = self._ids()
        cut = 1
        if self._target is None and len(ids) > 1:
            cut = self._random.randint(1, len(ids) - 1)
        return self._isolate(ids[:cut], ids[cut:])

    def fault_one_way_cut(self) -> Undo | None:
        one, *others = self._ids()
        incoming = self._random.random() < 0.5
        return self._impair_links(
            product(others, [one]) if incoming else product([one], others),
            Link.break_off,
        )

    def fault_ring(self) -> Undo | None:
        """Partition the network into a ring, where members reach only two neighbors."""
        ids = self._ids()
        far = {
            (one, other)
            for place, one in enumerate(ids)
            for other in ids[place + 2 : place + len(ids) - 1]
        }
        return self._impair_links(
            sorted(far | {pair[::-1] for pair in far}), Link.break_off
        )

    def fault_bridge(self) -> Undo | None:
        """Cut the network into two halves that only one member connects."""
        ids = self._ids()
        half = len(ids) // 2
        return self._isolate(ids[1 : half + 1], ids[half + 1 :])

    def fault_drop(self) -> Undo | None:
        share = self._random.choice((0.05, 0.2, 0.5))

        def change(link: Link) -> None:
            link.drop = share

        return self._impair_links(permutations(self._ids(), 2), change)

    def fault_repeat(self) -> Undo | None:
        def change(link: Link) -> None:
            link.repeat = 0.3

        return self._impair_links(permutations(self._ids(), 2), change)

    def fault_delay(self) -> Undo | None:
        seconds = self._random.choice((0.02, 0.1, 0.4))

        def change(link: Link) -> None:
            link.seconds = link.jitter = seconds

        return self._impair_links(permutations(self._ids(), 2), change)

    def fault_reorder(self) -> Undo | None:
        def change(link: Link) -> None:
            link.swap, link.jitter = 0.3, 0.02

        return self._impair_links(permutations(self._ids(), 2), change)

    def fault_late_forwards(self) -> Undo | None:
        """Delay and duplicate forwarded proposals, so that they outlive their term."""

        def change(link: Link) -> None:
            link.forward_seconds = 2.0

        return self._impair_links(permutations(self._ids(), 2), change)

    def fault_false_alarm(self) -> Undo | None:
        """Report a running leader as down. A majority of such reports deposes it."""
        leader = self._cluster.leader()
        if leader is None:
            return None
        for run in self._cluster.serving():
            if run is not leader and self._random.random() < 0.8:
                run.transport.report_down(leader.member_id)
        return no_undo

    # -- processes and machines -----------------------------------------------

    def fault_power_cut(self) -> Undo | None:
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        self._cluster.power_cut(machine)
        return no_undo

    def fault_kill(self) -> Undo | None:
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        self._cluster.kill(machine)
        return no_undo

    def fault_stop(self) -> Undo | None:
        """Shut a member down gracefully, as SIGTERM does."""
        machine = self._pick_leader_or_random()
        run = machine.run if machine is not None else None
        if run is None or not run.ready:
            return None
        run.process.after(0, self._cluster.stop, run)
        return no_undo

    def fault_power_cut_all(self) -> Undo | None:
        for machine in self._cluster.machines.values():
            if machine.up:
                self._cluster.power_cut(machine)
        return no_undo

    def fault_crash_soon(self) -> Undo | None:
        """Cut the power during one of the next writes or the next directory change."""
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        if self._random.random() < 0.5:
            machine.disk.crash_after = self._random.randrange(12)
        else:
            machine.disk.crash_in_directory = True
        return no_undo

    def fault_pause(self) -> Undo | None:
        machine = self._pick_leader_or_random()
        run = machine.run if machine is not None else None
        if run is None:
            return None
        return run.pause()

    # -- disks ----------------------------------------------------------------

    def fault_slow_disk(self) -> Undo | None:
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        disk = machine.disk
        disk.sync_seconds = self._random.choice((0.05, 0.3, 1.0))

        def undo() -> None:
            disk.sync_seconds = 0.002

        return undo

    def fault_frozen_disk(self) -> Undo | None:
        """Freeze a disk. The power often fails first, with applied entries unsaved."""
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        disk = machine.disk
        disk.freeze()
        ending = self._random.choice(("thaw", "thaw", "power_cut", "power_cut_all"))

        def undo() -> None:
            run = machine.run
            if ending != "thaw" and run is not None and run.ready:
                is_ahead = run.raft.applied_index > run.core.log.stable
                self._cluster.counts["applied_entries_lost"] += is_ahead
                self._inject_at(machine, ending)
            disk.is_frozen = False

        return undo

    def fault_sync_error(self) -> Undo | None:
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        machine.storage_may_fail = True
        machine.disk.failing_syncs = 1
        return no_undo

    def fault_read_error(self) -> Undo | None:
        """
        Make a file unreadable: the member cannot start, or cannot send its snapshot.
        """
        machine = self._machine()
        if machine is None:
            return None
        machine.storage_may_fail = True
        machine.disk.failing_reads = 1
        if self._random.random() < 0.7:
            self._cluster.kill(machine)
        return no_undo

    def fault_bit_flip(self) -> Undo | None:
        """Crash a member and flip a bit in one of its files before it restarts."""
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        self._random.choice((self._cluster.kill, self._cluster.power_cut))(machine)
        return no_undo if machine.disk.flip_bit(self._random) else None

    def fault_move_files(self) -> Undo | None:
        """Kill a member, and restart it on a complete copy of its files."""
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        self._cluster.kill(machine)
        machine.disk.replace_files_by_copies()
        return no_undo

    def fault_disk_full(self) -> Undo | None:
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        disk = machine.disk
        disk.capacity = disk.used + self._random.randrange(2000)

        def undo() -> None:
            disk.capacity = 1 << 40

        return undo

    def fault_low_space(self) -> Undo | None:
        """Reduce a disk's free space to just below the reserve, without filling it."""
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        disk = machine.disk
        disk.capacity = disk.used + self._cluster.tuning.disk_reserve_bytes - 1

        def undo() -> None:
            disk.capacity = 1 << 40

        return undo

    # -- clocks ---------------------------------------------------------------

    def fault_clock_skew(self) -> Undo | None:
        machine = self._machine()
        if machine is None:
            return None
        clock = machine.clock
        clock.set_rate(self._random.choice((0.5, 0.8, 1.25, 2.0)))

        def undo() -> None:
            clock.set_rate(1.0)

        return undo

    def fault_clock_step(self) -> Undo | None:
        machine = self._pick_leader_or_random()
        if machine is None:
            return None
        machine.clock.step_wall(self._random.choice((-3.0, -1.0, 1.0, 3.0)))
        return no_undo

    # -- Operator actions --------------------------------------------------------------

    def fault_transfer(self) -> Undo | None:
        return no_undo if self.operator.transfer() else None

    def fault_reconfigure(self) -> Undo | None:
        return no_undo if self.operator.reconfigure() else None

    def fault_remove_leader(self) -> Undo | None:
        return no_undo if self.operator.remove_leader() else None

    def fault_add_member(self) -> Undo | None:
        return no_undo if self.operator.add_member() else None

    def fault_replace(self) -> Undo | None:
        return no_undo if self.operator.replace() else None

    def fault_lost_disk(self) -> Undo | None:
        return no_undo if self.operator.lose_disk() else None

    def fault_force_survivor(self) -> Undo | None:
        return no_undo if self.operator.force_survivor() else None

    def fault_force_by_mistake(self) -> Undo | None:
        return no_undo if self.operator.force_by_mistake() else None

    def fault_force_backup(self) -> Undo | None:
        return no_undo if self.operator.force_backup() else None

    def fault_restore_everywhere(self) -> Undo | None:
        return no_undo if self.operator.restore_everywhere() else None

    def fault_restore_copies(self) -> Undo | None:
        return no_undo if self.operator.restore_copies() else None

    def fault_restore_majority(self) -> Undo | None:
        return no_undo if self.operator.restore_majority() else None


FORCED = ("force_survivor", "force_by_mistake", "force_backup", "restore_everywhere")
"""The faults that create a second cluster, which occur at most once per simulation."""

GOING_BACK = "restore_majority"
"""The fault that forks a cluster without a revision bump. It replaces ``FORCED``."""

COPIED = "restore_copies"
"""The fault that puts older files of all members back. It replaces ``FORCED`` too."""

MOVED = "move_files"
"""A fault that only the seeds with ``COPIED`` have, since their disks notice copies."""

FAILOVER_FAULTS = ("false_alarm", "late_forwards")
"""Faults that a third of the seeds have in addition to those that they draw."""

STALL_FAULTS = ("frozen_disk",)
"""Faults that three seeds in seven have in addition to those that they draw."""

NAMES = tuple(
    name.removeprefix("fault_")
    for name in vars(Nemesis)
    if name.startswith("fault_")
    and name.removeprefix("fault_")
    not in {*FORCED, GOING_BACK, COPIED, MOVED, *FAILOVER_FAULTS, *STALL_FAULTS}
)

SINGLE_MEMBER_FAULTS = tuple(
    name
    for name in NAMES
    if name
    not in {
        "partition",
        "one_way_cut",
        "ring",
        "bridge",
        "drop",
        "repeat",
        "delay",
        "reorder",
        "transfer",
        "replace",
        "lost_disk",
    }
)
"""The faults that apply to a single-member cluster."""

SINGLE_MEMBER_FORCED = ("force_backup",)
