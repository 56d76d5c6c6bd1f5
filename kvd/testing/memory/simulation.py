"""The shared state of an in-memory test: members, network and virtual time."""

from collections.abc import Callable
from itertools import chain

from kvd.testing.clock import MachineClock, VirtualTime
from kvd.testing.memory.errors import WaitTimeout
from kvd.testing.memory.event_runner import EventRunner, describe_delayed_calls
from kvd.testing.memory.fault_plan import FaultPlan
from kvd.testing.memory.host import EPOCH_NS, Host
from kvd.testing.memory.net import LOCALHOST, MemoryNetwork, MemoryReactor
from kvd.testing.memory.site import MemorySite, PendingRequest
from kvd.testing.pipes import HOP_SECONDS, OrderedLink

MEMBERS_MAX = 9
_SHOWN_MAX = 8
# The extra virtual time that the leader gets to delete expired keys after a test has
# advanced the clock. It checks for them twice a second.
_EXPIRY_SECONDS_MAX = 1.0
_SETTLE_SECONDS_MAX = 1.0


class MemorySimulation:
    """
    The hosts, network and virtual time of an in-memory cluster.

    :ivar reactor: the reactor of the application under test.
    :ivar problems: the fatal errors that have stopped members, oldest first.
    """

    def __init__(self, members: int, *, seed: int, iterations_max: int) -> None:
        if not 1 <= members <= MEMBERS_MAX:
            raise ValueError(
                f"an in-memory cluster must have 1 to {MEMBERS_MAX} members"
            )
        if iterations_max < 1:
            raise ValueError("iterations_max must be at least 1")
        self.virtual_time = VirtualTime()
        self.plan = FaultPlan()
        self.net = MemoryNetwork(self.virtual_time)
        self.problems: list[BaseException] = []
        self.reactor = MemoryReactor(
            self.virtual_time,
            MachineClock(self.virtual_time, epoch_ns=EPOCH_NS),
            self.net,
        )
        self.hosts = [Host(self, number, seed=seed) for number in range(1, members + 1)]
        self._runner = EventRunner(
            self.virtual_time,
            iterations_max=iterations_max,
            after_each=self._raise_fatal_error,
        )

    def leader(self) -> Host | None:
        """Return the host of the leader with the highest term, or None."""
        terms = {
            host: parts.raft.term
            for host in self.hosts
            if (parts := host.parts) is not None and parts.node.is_leader
        }
        return max(terms, key=lambda host: terms[host], default=None)

    def client_link(self, host: Host) -> OrderedLink:
        """Return the link between a member and its clients."""
        return self.net.link_between(LOCALHOST, host.address)

    def peer_links(self, host: Host) -> dict[Host, OrderedLink]:
        """Return the links from a member to each of its peers."""
        return {
            other: self.net.link_between(host.address, other.address)
            for other in self.hosts
            if other is not host
        }

    # -- time -----------------------------------------------------------------------

    def _raise_fatal_error(self) -> None:
        if self.problems:
            raise self.problems[0]

    def run_while(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Advance virtual time while a condition holds, for at most ``seconds``."""
        return self._runner.run_while(condition, self.virtual_time.now + seconds)

    def advance_time(self, seconds: float) -> None:
        """
        Advance virtual time, then finish the key expiry and other work that is due.
        """
        has_keys_to_expire = self._make_pending_expiry_check(seconds)
        self.run_while(lambda: True, seconds + 1e-6)
        self.run_while(has_keys_to_expire, _EXPIRY_SECONDS_MAX)
        self.run_while(self.virtual_time.has_work_in_flight, _SETTLE_SECONDS_MAX)

    def _make_pending_expiry_check(self, seconds: float) -> Callable[[], bool]:
        until = self.virtual_time.now + seconds

        def has_keys_to_expire() -> bool:
            leader = self.leader()
            if (
                leader is None
                or leader.parts is None
                or not leader.is_running_and_not_paused
            ):
                return False
            late_ns = int((self.virtual_time.now - until) * 1_000_000_000)
            then_ns = leader.clock.wall_time_ns() - late_ns
            return bool(leader.parts.v2.due_requests(time_ns=then_ns))

        return has_keys_to_expire

    def let_clients_notice_exit(self) -> None:
        """
        Advance virtual time briefly, so that clients notice a member's exit.

        This does nothing if it is called from inside the running simulation.
        """
        if not self._runner.is_running:
            self.run_while(lambda: True, 2 * HOP_SECONDS)

    def run_until(
        self, for_what: str, condition: Callable[[], bool], seconds: float
    ) -> None:
        """
        Advance virtual time until a condition holds.

        :raises WaitTimeout: the condition is still false after ``seconds``.
        """
        if not self.run_while(lambda: not condition(), seconds):
            raise WaitTimeout(
                f"waited {seconds:g} s of virtual time for {for_what}; "
                f"{self.describe_state()}"
            )

    def pending_requests(self) -> list[PendingRequest]:
        """Return the requests that are waiting for a response, oldest first."""
        sites = [host.parts.site for host in self.hosts if host.parts is not None]
        pending = (
            site.pending_requests() for site in sites if isinstance(site, MemorySite)
        )
        return sorted(chain.from_iterable(pending))

    # -- Diagnostics -------------------------------------------------------------------

    def describe_state(self) -> str:
        """
        Describe the pending requests, timers, faults and members for a timeout error.
        """
        now = self.virtual_time.now
        requests = [
            f"{it}, for {now - it.start_seconds:.3g} s"
            for it in self.pending_requests()
        ]
        lines = [
            _format_list("requests in flight", requests),
            _format_list("undelivered", self._describe_undelivered_packets()),
            _format_list("pending timers", describe_delayed_calls(self.reactor)),
            _format_list("injected faults", [str(item) for item in self.plan.planned]),
        ]
        leader = self.leader()
        leads = leader.name if leader is not None else "none"
        states = [
            f"{host.name} {state}"
            for host in self.hosts
            if (state := self._describe_host(host))
        ]
        lines.append(", ".join([f"leader: {leads}", *states]))
        return "; ".join(item for item in lines if item)

    def _describe_undelivered_packets(self) -> list[str]:
        return [
            f"{held} packets between the clients and {host.name}"
            for host in self.hosts
            if (held := self.client_link(host).held_back_count)
        ]

    def _describe_host(self, host: Host) -> str:
        if host.process is None:
            return "is down"
        words = []
        if not host.is_running_and_not_paused:
            words.append("is paused")
        cut = [other.name for other, link in self.peer_links(host).items() if link.cut]
        if cut:
            words.append(f"is partitioned from {' and '.join(cut)}")
        if self.client_link(host).cut:
            words.append("is unreachable for clients")
        if not host.is_serving:
            words.append("is not serving yet")
        return " and ".join(words)


def _format_list(title: str, what: list[str]) -> str:
    if not what:
        return ""
    more = [f"and {len(what) - _SHOWN_MAX} more"] if len(what) > _SHOWN_MAX else []
    return f"{title}: {', '.join([*what[:_SHOWN_MAX], *more])}"
