"""One member in memory, and the faults that a test can cause in it."""

from __future__ import annotations

from typing import TypeVar

from kvd.deprecation import renamed
from kvd.testing.memory.fault_plan import Faults
from kvd.testing.memory.host import Host
from kvd.testing.memory.world import World
from kvd.v2.history import EventHistory

T = TypeVar("T")


@renamed(cut_off="isolate")
class Member(Faults):
    """
    A whole member: the service is the real one, its clock, disk and network are simulated.

    Methods let no time pass, unless they say so.

    :ivar name: such as ``m1``.
    :ivar url: its client URL, which the reactor in memory can reach.

    .. versionadded:: 1.0
    """

    def __init__(self, world: World, host: Host) -> None:
        self._world = world
        self._plan = world.plan
        self._host = host
        self.name = self._faulty = host.name
        self.url = host.url

    def __repr__(self) -> str:
        return f"<member {self.name}>"

    # -- what it is -----------------------------------------------------------------

    @property
    def member_id(self) -> int:
        """
        The id by which its cluster knows it.

        :raises RuntimeError: it is down.
        """
        return self._running(self._host.parts).node.member_id

    @property
    def is_running(self) -> bool:
        """True if its process runs."""
        return self._host.process is not None

    @property
    def is_serving(self) -> bool:
        """True if it answers clients: it runs, and has had a leader since it began."""
        return self._host.is_serving

    @property
    def is_leader(self) -> bool:
        """
        True if it takes itself for the leader; one that was cut off may be wrong for a
        while.
        """
        parts = self._host.parts
        return parts is not None and parts.node.is_leader

    @property
    def etcd_index(self) -> int:
        """
        The member's etcd index; one that lags has a smaller one than the others.

        :raises RuntimeError: it is down.
        """
        return self._running(self._host.parts).v2.index

    def _running(self, part: T | None) -> T:
        """:raises RuntimeError: it is down, and has no such part."""
        if part is None:
            raise RuntimeError(f"member {self.name} is not running")
        return part

    # -- its process ----------------------------------------------------------------

    def kill(self) -> None:
        """
        Kill its process, as SIGKILL does; what it has written is still there.

        A millisecond passes, in which its clients lose their connections.
        """
        self._host.end()
        self._world.let_know()

    def power_cut(self) -> None:
        """
        Cut its power: as kill, and of what no sync has covered some is lost, maybe a
        part.
        """
        self._host.end(loses_power=True)
        self._world.let_know()

    def stop(self, seconds: float = 30.0) -> None:
        """
        Stop it, as SIGTERM does: leadership is handed over, what is under way answered;
        time passes.

        :raises WaitTimeout: it did not end within so many virtual seconds.
        """
        service = self._host.service
        if service is None:
            return
        stopping = service.stopService()
        self._world.wait(
            f"{self.name} to stop",
            lambda: stopping.called or not self.is_running,
            seconds,
        )
        self.kill()

    def start(self) -> None:
        """Start it again on its disk; :meth:`wait_until_serving` follows."""
        self._host.start()

    def restart(self) -> None:
        """Kill it, start it, and let time pass until it serves."""
        self.kill()
        self.start()
        self.wait_until_serving()

    def wait_until_serving(self, seconds: float = 30.0) -> None:
        """
        Let time pass until it does.

        :raises WaitTimeout: it has not within so many virtual seconds.
        """
        self._world.wait(
            f"{self.name} to start serving", lambda: self.is_serving, seconds
        )

    def pause(self) -> None:
        """Pause its process, as SIGSTOP does; its connections stay."""
        self._running(self._host.process).pause()

    def resume(self) -> None:
        """
        Resume its process, as SIGCONT does: everything that came due meanwhile happens.
        """
        self._running(self._host.process).resume()

    # -- its network, disk and history --------------------------------------------------

    def isolate(self, *, members: bool = True, clients: bool = False) -> None:
        """
        Cut the network between it and the other members, until :meth:`heal`.

        :param members: the others of its cluster.
        :param clients: its clients, too; their connections stay open, and are silent.
        """
        if members:
            self._host.is_cut_off = True
            for line in self._world.peer_lines(self._host).values():
                line.cut = True
        if clients:
            self._world.clients_line(self._host).cut = True

    def heal(self) -> None:
        """
        Repair its network and its disk, and resume its process.

        One that is down stays down. What is cut off itself stays cut off from it.
        """
        self._host.is_cut_off = False
        for other, line in self._world.peer_lines(self._host).items():
            if not other.is_cut_off:
                line.heal()
        self._world.clients_line(self._host).heal()
        self._host.disk.heal()
        if self._host.process is not None:
            self._host.process.resume()

    @renamed(sync_seconds="fsync_seconds")
    def slow_disk(self, fsync_seconds: float) -> None:
        """Slow its disk down: each sync takes about so long, from now on."""
        if fsync_seconds < 0:
            raise ValueError(f"fsync_seconds must not be negative, got {fsync_seconds}")
        self._host.disk.sync_seconds = fsync_seconds

    def clear_history(self) -> None:
        """
        Forget all events, as after a thousand others.

        Watches from an older index get an error. After a restart the member has those
        events again that are in its log.
        """
        store = self._running(self._host.parts).v2._store  # noqa: SLF001 -- nothing else needs a way to it
        store.history = EventHistory(store.history.events_max)
