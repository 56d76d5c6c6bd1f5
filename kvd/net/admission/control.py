"""
Admission control: identifies a member's clients and limits their CPU and memory use.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.net.admission.apply_budget import ApplyTimeBudget
from kvd.net.admission.backpressure import Backpressure
from kvd.net.admission.deadlines import Deadlines
from kvd.net.admission.memory_ledger import MemoryLedger
from kvd.net.admission.principals import FairShareNode, Flow, Principal, client_network
from kvd.net.admission.scheduler import Scheduler
from kvd.net.admission.slow_requests import SlowRequestLog

_log: Final = Logger(__name__)

SHED: Final = (
    "etcdserver: request canceled to stay within client-memory-bytes; this client was "
    "stalled or using the most memory"
)
"""The error message for a request that is canceled (shed) to free memory."""

# All unauthenticated clients together get a quarter of one user's CPU share.
_UNAUTHENTICATED_CPU_COST_FACTOR: Final = 4.0
_IDLE_PRINCIPALS_MAX: Final = 1024
_NAME_LENGTH_MAX: Final = 256
_LOG_SECONDS: Final = 1.0  # minimum seconds between log messages
_MESSAGES: Final = {
    "throttled": "throttling {principal}: it waits for memory or for the Raft log",
    "stream-limited": (
        "a connection of {principal} has reached max-concurrent-streams, so its "
        "further requests wait; raise that option, or use more connections"
    ),
    "stalled": "canceling requests of {principal} that make no progress",
    "shed": "shedding requests of {principal} to stay within client-memory-bytes",
    "disconnected": (
        "closing connections of {principal}, because this member has almost reached "
        "its memory limit; raise the limit, or lower connections-max"
    ),
}
EVENTS: Final = tuple(_MESSAGES)
"""
The ways in which admission control can limit a client. Each is counted and logged.
"""


class AdmissionControl:
    """
    Assigns each connection to a client identity, and reports throttled clients.

    CPU time and memory use are counted against that identity (a *principal*).

    :param cost_seconds: the clock that measures work; by default that of ``clock``.
    :ivar events: how often each of ``EVENTS`` has occurred.
    :ivar user_of_token: returns the user of a valid v3 token, or else "".
    """

    def __init__(
        self,
        clock: IReactorTime,
        after_reading: AfterReading,
        config: Config,
        cost_seconds: Callable[[], float] | None = None,
    ) -> None:
        self.clock: Final = clock
        self.after_reading: Final = after_reading
        self.scheduler: Final = Scheduler(
            clock, after_reading, cost_seconds or clock.seconds
        )
        self.ledger: Final = MemoryLedger(
            clock,
            self.scheduler,
            budget_bytes=config.client_memory_bytes,
            progress_seconds=config.body_timeout / 1000,
            report=self.record_event,
        )
        self.backpressure: Final = Backpressure(self.scheduler, self.ledger)
        self.apply_budget: Final = ApplyTimeBudget(self.scheduler, self.record_event)
        self.slow_requests: Final = SlowRequestLog(
            self.scheduler, config.warning_unary_request_duration
        )
        self.deadlines: Final = Deadlines(clock)
        self.events: Final[Counter[str]] = Counter()
        self.user_of_token: Callable[[bytes], str] = lambda _token: ""
        self._unauthenticated: Final = FairShareNode(
            self.scheduler.root, _UNAUTHENTICATED_CPU_COST_FACTOR
        )
        self._principals: dict[str, Principal] = {}
        self._prune_at = _IDLE_PRINCIPALS_MAX
        self._logged: set[tuple[str, str]] = set()
        self._logged_at = -_LOG_SECONDS

    @property
    def principals(self) -> list[Principal]:
        """
        The tracked users and client addresses: all connected ones, and some recent
        ones.
        """
        return list(self._principals.values())

    def track_connection(
        self,
        address: str,
        names: tuple[str, ...] = (),
        *,
        is_auth_enabled: bool = False,
    ) -> Flow:
        """
        Start tracking a new connection's CPU time and memory, and return its
        :class:`Flow`.

        :param names: the names in the client's verified certificate.
        :param is_auth_enabled: whether authentication is enabled. A client without a
            certificate then has low priority until it authenticates.
        """
        root = self.scheduler.root
        if any(names):
            return Flow(
                self._get_or_create_principal(f"user {names[0]}", root), address
            )
        if is_auth_enabled:
            name = f"unauthenticated {client_network(address)}"
            return Flow(
                self._get_or_create_principal(name, self._unauthenticated), address
            )
        return Flow(
            self._get_or_create_principal(f"address {client_network(address)}", root),
            address,
        )

    def attribute_to_user(self, flow: Flow | None, user: str) -> None:
        """Attribute a connection's resource use to the user who authenticated on it."""
        if flow is not None and user and flow.user != user:
            flow.user = user
            flow.move_to_principal(
                self._get_or_create_principal(f"user {user}", self.scheduler.root)
            )

    def attribute_to_token(self, flow: Flow, token: bytes) -> None:
        """
        Identify a new connection's user before its first request has arrived in full.

        A large body then does not wait behind those of unauthenticated clients.
        """
        if token and not flow.user and (user := self.user_of_token(token)):
            self.attribute_to_user(flow, user)

    def _get_or_create_principal(self, name: str, parent: FairShareNode) -> Principal:
        name = name[:_NAME_LENGTH_MAX]
        principal = self._principals.get(name)
        if principal is None:
            if len(self._principals) >= self._prune_at:
                self._prune_idle_principals()
            principal = self._principals[name] = Principal(parent, name)
        return principal

    def _prune_idle_principals(self) -> None:
        """
        Forget the users and addresses that have no connections and hold no memory.
        """
        self._principals = {
            name: principal
            for name, principal in self._principals.items()
            if principal.flows or principal.reserved_bytes
        }
        self._logged = {
            (name, event) for name, event in self._logged if name in self._principals
        }
        self._prune_at = len(self._principals) + _IDLE_PRINCIPALS_MAX

    def record_event(self, principal: Principal, event: str) -> None:
        """
        Count a throttling or cancellation event, and log it once per client and kind.
        """
        self.events[event] += 1
        if event in {"stalled", "shed", "disconnected"}:
            principal.shed += 1
        else:
            principal.throttled += 1
        now, entry = self.clock.seconds(), (principal.name, event)
        if entry not in self._logged and now - self._logged_at >= _LOG_SECONDS:
            self._logged.add(entry)
            self._logged_at = now
            _log.warn(_MESSAGES[event], principal=principal.name)
