"""Simulated hosts that run the real kvd service on an in-memory disk and network."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Protocol

import attrs
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.python.failure import Failure

from kvd.base.process.host import Embedded
from kvd.base.process.stalls import StallWatchdog
from kvd.config import Config
from kvd.frontend.passwords.checks import LowPriorityThreads
from kvd.server.components import Components, Environment
from kvd.server.service import KvdService
from kvd.testing.clock import MachineClock, VirtualTime
from kvd.testing.disk import SimulatedDisk
from kvd.testing.memory.fault_plan import FaultPlan
from kvd.testing.memory.net import MemoryNetwork, MemoryReactor
from kvd.testing.memory.site import MemorySite
from kvd.testing.worker import SimulatedWorker

EPOCH_NS = 1_700_000_000 * 1_000_000_000
_CLIENT_PORT = 2379
_PEER_PORT = 2380
_HOUR = 3600.0
_BCRYPT_COST = 4  # The lowest bcrypt cost, which keeps password hashing fast in tests.
# The longest heartbeat interval that the default election timeout allows.
_HEARTBEAT_MS = 200


class _ReactorBackedThreadPool(LowPriorityThreads):
    """A thread pool replacement that runs each call in a later reactor iteration."""

    def run[T](self, call: Callable[[], T]) -> Deferred[T]:
        done: Deferred[T] = Deferred()
        self._reactor.callLater(0, lambda: maybeDeferred(call).addBoth(done.callback))
        return done


class MemoryService(KvdService):
    """
    The real kvd service, adapted to run on a simulated host for one process lifetime.
    """

    def __init__(self, host: Host, reactor: MemoryReactor, config: Config) -> None:
        super().__init__(
            reactor=reactor,
            config=config,
            process=Embedded(lambda _: host.kill()),
            disk=host.disk,
            worker=SimulatedWorker(reactor, host.disk, host.random),
        )
        # Disable the watchdog for reactor stalls, because computation takes no virtual
        # time.
        self._watchdog = StallWatchdog(
            clock=reactor, interval_seconds=_HOUR, limit_seconds=_HOUR
        )
        self._host = host
        if len(host.simulation.hosts) == 1:  # There is no peer to listen for.
            self._bootstrap = attrs.evolve(
                self._bootstrap, listening_seconds=lambda _: 0.0
            )

    @property
    def parts(self) -> Components | None:
        """The member's components, or None until it has loaded its data."""
        return self._components

    async def _release_data(self) -> None:
        """Keep the data, so that a test can inspect the parts of a stopped member."""

    def _environment(self) -> Environment:
        random = self._host.random
        return attrs.evolve(
            super()._environment(),
            wall_time_ns=self._host.clock.wall_time_ns,
            randbelow=random.randrange,
            random=random.random,
            secret=random.randbytes(32),
            threads=_ReactorBackedThreadPool,
            client_port=partial(MemorySite, self._host.simulation.plan),
        )

    def _on_fatal_error(self, error: BaseException) -> None:
        self._host.simulation.problems.append(error)
        super()._on_fatal_error(error)

    def _start_failed(self, failure: Failure) -> None:
        is_stopped = self._stopping and isinstance(failure.value, CancelledError)
        if failure.value is not None and not is_stopped:
            self._host.simulation.problems.append(failure.value)
        super()._start_failed(failure)


class SharedState(Protocol):
    """What the hosts of a cluster share. ``MemorySimulation`` implements it."""

    virtual_time: VirtualTime
    net: MemoryNetwork
    plan: FaultPlan
    hosts: list[Host]
    problems: list[BaseException]


class Host:
    """
    A member's simulated host, whose disk, clock and address survive restarts.

    :ivar service: the running member, or None if it is down.
    :ivar is_isolated: True if a test has partitioned the host from the other members.
    :ivar options: ``Config`` fields to override at the next start.
    """

    def __init__(self, simulation: SharedState, number: int, *, seed: int) -> None:
        self.simulation = simulation
        self.name = f"m{number}"
        self.address = f"10.0.0.{number}"
        self.disk = SimulatedDisk(Random(f"{seed} disk of {number}"))
        self.random = Random(f"{seed} member {number}")
        self.clock = MachineClock(simulation.virtual_time, epoch_ns=EPOCH_NS)
        self.service: MemoryService | None = None
        self.is_isolated = False
        self.options: dict[str, Any] = {}  # Each field has its own type.
        simulation.net.add_host(self.name, self.address)

    @property
    def url(self) -> str:
        """The member's advertised client URL."""
        return f"http://{self.name}:{_CLIENT_PORT}"

    @property
    def peer_url(self) -> str:
        """The peer URL of the member."""
        return f"http://{self.address}:{_PEER_PORT}"

    @property
    def process(self) -> MemoryReactor | None:
        """The member's simulated process, or None if it is down."""
        return None if self.service is None else self.service.reactor

    @property
    def parts(self) -> Components | None:
        """
        The member's components, or None unless it is running and has loaded its data.
        """
        return None if self.service is None else self.service.parts

    @property
    def is_running_and_not_paused(self) -> bool:
        """True if the member's process is running and not paused."""
        return self.process is not None and self.process.is_running

    @property
    def is_serving(self) -> bool:
        """
        True if the member serves clients, which it does once it has seen a leader.
        """
        return self.parts is not None and self.parts.site.is_open

    def start(self) -> None:
        """Start the member, unless it is already running."""
        if self.service is not None:
            return
        simulation = self.simulation
        config = Config(
            name=self.name,
            data_dir="/data",
            listen_client_urls=(f"http://{self.address}:{_CLIENT_PORT}",),
            advertise_client_urls=(self.url,),
            listen_peer_urls=(self.peer_url,),
            initial_advertise_peer_urls=(self.peer_url,),
            initial_cluster=tuple(
                (host.name, (host.peer_url,)) for host in simulation.hosts
            ),
            heartbeat_interval=_HEARTBEAT_MS,
            segment_bytes=1 << 20,
            segment_preallocate_bytes=1 << 10,
            bcrypt_cost=_BCRYPT_COST,
            ui="off",
        )
        config = attrs.evolve(config, **self.options)
        process = MemoryReactor(
            simulation.virtual_time, self.clock, simulation.net, self.address
        )
        self.service = MemoryService(self, process, config)
        process.after(0, self.service.startService)

    def kill(self, *, loses_power: bool = False) -> None:
        """Kill the process. With ``loses_power``, unsynced data may be lost too."""
        if self.process is not None:
            self.process.end()
            self.service = None
        if loses_power:
            self.disk.power_cut()
        else:
            self.disk.process_exit()
