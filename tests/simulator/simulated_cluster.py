"""A simulated cluster: its machines and its network, in one virtual time."""

from random import Random
from typing import ClassVar

from kvd.config import Config
from kvd.testing.clock import VirtualTime
from tests.simulator.network import Network
from tests.simulator.simulated_member import (
    Factories,
    Machine,
    Run,
    Tuning,
    client_url_of,
    record_of,
)

BCRYPT_COST = 4  # the minimum cost


class SimulatedCluster:
    """
    Complete members in one virtual time, with all randomness derived from the seed.

    :ivar problems: the unexpected member failures, oldest first.
    """

    machine_type: ClassVar[type[Machine]] = Machine
    run_type: ClassVar[type[Run]] = Run

    def __init__(
        self,
        seed: str,
        members: int,
        *,
        tuning: Tuning | None = None,
        factories: Factories | None = None,
    ) -> None:
        self.seed = seed
        self.tuning = tuning or Tuning()
        self.factories = factories or Factories()
        self.virtual_time = VirtualTime()
        self.network = Network(self.virtual_time, Random(f"{seed} network"))
        self.problems: list[BaseException] = []
        self.machines: dict[int, Machine] = {}
        for member_id in range(1, members + 1):
            self.add_machine(member_id)

    def add_machine(self, member_id: int) -> Machine:
        """Add a machine, on which no member runs yet."""
        machine = self.machine_type(member_id, self)
        self.machines[member_id] = machine
        self.network.member_ids.add(member_id)
        return machine

    def config(self, machine: Machine) -> Config:
        """The configuration for the next start of a machine's member."""
        known = {
            record.name: record.peer_urls for record in map(record_of, self.machines)
        }
        name = record_of(machine.member_id).name
        return Config(
            name=name,
            advertise_client_urls=(client_url_of(name),),
            initial_cluster=tuple(known.items()),
            initial_advertise_peer_urls=known[name],
            bcrypt_cost=BCRYPT_COST,
        )

    # -- Starting and stopping members -------------------------------------------------

    def start(self, machine: Machine) -> None:
        """Start a member, unless it is already running."""
        if machine.run is None:
            machine.run = self.run_type(machine, self, self.config(machine))
            machine.run.start()

    def start_all(self) -> None:
        """Start all members at once."""
        for machine in self.machines.values():
            self.start(machine)

    def kill(self, machine: Machine) -> None:
        """Kill a member's process without a power loss."""
        if machine.run is not None:
            machine.run.end()
            self.network.sockets_closed(machine.member_id)
        machine.disk.process_exit()

    def power_cut(self, machine: Machine) -> None:
        """Cut a machine's power: un-synced data may be lost."""
        if machine.run is not None:
            machine.run.end()
        machine.disk.power_cut()

    def serving(self) -> list[Run]:
        """Return the members that are running and ready for clients."""
        return [
            machine.run
            for machine in self.machines.values()
            if machine.run is not None and machine.run.ready
        ]

    def leader(self) -> Run | None:
        """The leader; the one with the highest term, if there are several."""
        leaders = [run for run in self.serving() if run.node.is_leader]
        return max(leaders, key=lambda run: run.raft.term, default=None)

    # -- Callbacks from members --------------------------------------------------------

    def ready(self, run: Run) -> None:
        """Handle a member that has finished starting. Subclasses override this."""

    def crashed(self, run: Run) -> None:
        """Cut the power of a member that reached its scheduled crash point."""
        self.power_cut(run.machine)

    def failed(self, run: Run, error: BaseException | None) -> None:
        """Record a member's fatal error, unless its process has already exited."""
        if error is not None and run.process.alive:
            self.problems.append(error)

    def left(self, run: Run, reason: str) -> None:
        """End the process of a member that was removed from its cluster."""
        run.process.after(0, self.kill, run.machine)
