"""A member of an in-memory cluster, with methods to kill, pause and partition it."""

from kvd.store.v2.history import EventHistory
from kvd.testing.memory.fault_plan import Faults
from kvd.testing.memory.host import Host
from kvd.testing.memory.net import MemoryReactor
from kvd.testing.memory.simulation import MemorySimulation


class Member(Faults):
    """
    A real kvd service that runs on a simulated clock, disk and network.

    Methods do not advance virtual time unless their documentation says so.

    :ivar name: the member's name, such as ``m1``.
    :ivar url: its client URL, which is reachable through the in-memory reactor.
    """

    def __init__(self, simulation: MemorySimulation, host: Host) -> None:
        self._simulation = simulation
        self._plan = simulation.plan
        self._host = host
        self.name = self._target_member = host.name
        self.url = host.url

    def __repr__(self) -> str:
        return f"<member {self.name}>"

    @property
    def reactor(self) -> MemoryReactor:
        """The reactor for the application under test, which all members share."""
        return self._simulation.reactor

    # -- State -------------------------------------------------------------------------

    @property
    def member_id(self) -> int:
        """
        The member's ID in the cluster.

        :raises RuntimeError: the member is not running.
        """
        return self._require_running(self._host.parts).node.member_id

    @property
    def is_running(self) -> bool:
        """True if the member is running."""
        return self._host.process is not None

    @property
    def is_serving(self) -> bool:
        """True if the member is running and has had a leader since it started."""
        return self._host.is_serving

    @property
    def is_leader(self) -> bool:
        """
        True if the member believes that it is the leader.

        A partitioned member can be wrong about this for a short time.
        """
        parts = self._host.parts
        return parts is not None and parts.node.is_leader

    @property
    def etcd_index(self) -> int:
        """
        The member's etcd index, which is lower than the leader's if it is lagging.

        :raises RuntimeError: the member is not running.
        """
        return self._require_running(self._host.parts).v2.index

    def _require_running[T](self, part: T | None) -> T:
        """Return a component of the member, or raise RuntimeError if it is down."""
        if part is None:
            raise RuntimeError(f"member {self.name} is not running")
        return part

    # -- Process faults ----------------------------------------------------------------

    def kill(self) -> None:
        """
        Kill the member, like SIGKILL. Data that it has written is preserved.

        One virtual millisecond passes, during which its clients are disconnected.
        """
        self._host.kill()
        self._simulation.let_clients_notice_exit()

    def power_cut(self) -> None:
        """Kill the member, and lose some or all writes that were not fsynced."""
        self._host.kill(loses_power=True)
        self._simulation.let_clients_notice_exit()

    def stop(self, seconds: float = 30.0) -> None:
        """
        Stop the member cleanly, like SIGTERM, and run until it has exited.

        The member transfers its leadership and finishes in-flight requests.

        :raises WaitTimeout: it has not exited after ``seconds`` of virtual time.
        """
        service = self._host.service
        if service is None:
            return
        stopping = service.stopService()
        self._simulation.run_until(
            f"{self.name} to stop",
            lambda: stopping.called or not self.is_running,
            seconds,
        )
        self.kill()

    def start(self) -> None:
        """Start the member from its disk. See also :meth:`wait_until_serving`."""
        self._host.start()

    def restart(self) -> None:
        """Kill and start the member, and run until it is serving."""
        self.kill()
        self.start()
        self.wait_until_serving()

    def wait_until_serving(self, seconds: float = 30.0) -> None:
        """
        Run until the member is serving.

        :raises WaitTimeout: it is not serving after ``seconds`` of virtual time.
        """
        self._simulation.run_until(
            f"{self.name} to start serving", lambda: self.is_serving, seconds
        )

    def pause(self) -> None:
        """Suspend the member, like SIGSTOP. Its connections stay open."""
        self._require_running(self._host.process).pause()

    def resume(self) -> None:
        """Resume the member, like SIGCONT. Overdue timers fire immediately."""
        self._require_running(self._host.process).resume()

    # -- Network, disk and history faults ----------------------------------------------

    def isolate(self, *, members: bool = True, clients: bool = False) -> None:
        """
        Partition the member from the network until :meth:`heal` is called.

        Without its peers, it still serves stale local reads, but not linearizable reads
        or writes.

        :param members: partition it from the other members.
        :param clients: partition it from its clients. Their connections stay open but
            carry no data.
        """
        if members:
            self._host.is_isolated = True
            for link in self._simulation.peer_links(self._host).values():
                link.cut = True
        if clients:
            self._simulation.client_link(self._host).cut = True

    def heal(self) -> None:
        """
        Repair the member's network and disk, and resume it if it is paused.

        This does not restart a stopped member, or reconnect other members that are
        isolated.
        """
        self._host.is_isolated = False
        for other, link in self._simulation.peer_links(self._host).items():
            if not other.is_isolated:
                link.heal()
        self._simulation.client_link(self._host).heal()
        self._host.disk.heal()
        if self._host.process is not None:
            self._host.process.resume()

    def slow_disk(self, fsync_seconds: float) -> None:
        """Make each later fsync take about the given time."""
        if fsync_seconds < 0:
            raise ValueError(f"fsync_seconds must not be negative, got {fsync_seconds}")
        self._host.disk.sync_seconds = fsync_seconds

    def clear_history(self) -> None:
        """
        Discard the member's v2 event history. Watches from an older index then fail.

        A restart restores the events that are still in the member's WAL.
        """
        store = self._require_running(self._host.parts).v2._store  # noqa: SLF001 -- only tests need this access
        store.history = EventHistory(store.history.events_max)
