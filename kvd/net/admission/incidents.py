"""
The ways in which a member delays, cancels or rejects a client, and their log.

Requests are rejected in many places, for several APIs and transports. Every error
passes one of a few points on its way to the client, however. Those points record the
:class:`~kvd.errors.Incident` that the error carries, so no handler has to report it.
"""

from typing import Final, NamedTuple

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvd.errors import Incident

_log: Final = Logger(__name__)

LOG_PERIOD_SECONDS: Final = 60.0
"""The log names a client once in this period for each cause."""
NAMED_CLIENTS_MAX: Final = 10
"""The number of clients that the log names in one period for each cause."""


class Cause(NamedTuple):
    """
    A reason for which a client was delayed, canceled or rejected.

    :ivar event: the label of ``kvd_admission_events_total``.
    :ivar limit: the limit that was reached, usually an option. It is empty if the
        operator need not act on a single occurrence.
    :ivar message: the log message. It quotes nothing that the client has sent.
    """

    event: str
    limit: str
    message: str


def _rejected(limit: str, advice: str) -> Cause:
    message = f"rejecting requests of {{principal}} at {limit}; {advice}"
    return Cause("rejected", limit, message)


def _denied(reason: str) -> Cause:
    return Cause("denied", "", f"denying requests of {{principal}}: {reason}")


_INTERVENTIONS: Final = (
    Cause(
        "throttled",
        "",
        "throttling {principal}: it waits for memory or for the Raft log",
    ),
    Cause(
        "stream-limited",
        "max-concurrent-streams",
        "a connection of {principal} has reached max-concurrent-streams, so its "
        "further requests wait; raise that option, or use more connections",
    ),
    Cause("stalled", "", "canceling requests of {principal} that make no progress"),
    Cause(
        "shed",
        "client-memory-bytes",
        "shedding requests of {principal} to stay within client-memory-bytes",
    ),
    Cause(
        "disconnected",
        "memory-limit-bytes",
        "closing connections of {principal}, because this member has almost reached "
        "its memory limit; raise the limit, or lower connections-max",
    ),
)
CAUSE_BY_EVENT: Final = {cause.event: cause for cause in _INTERVENTIONS}
"""What admission control does by itself, without an error of a handler."""
EVENTS: Final = (*CAUSE_BY_EVENT, "rejected", "denied", "ignored-field")
"""The labels of ``kvd_admission_events_total``."""

_SEND_LESS: Final = "send less at a time, or raise the limit"
CAUSE_BY_INCIDENT: Final = {
    Incident.WAITING_REQUESTS: _rejected(
        "a limit on waiting requests",
        "see proposals-pending-max, outbox-bytes-max and auth-checks-waiting-max, and "
        "check that the cluster has a leader and that its disks keep up",
    ),
    Incident.WATCHERS: _rejected(
        "watchers-max",
        "look for a leak, or raise the limit; in the v3 API, one address gets at most "
        "half of what the others leave",
    ),
    Incident.CONNECTIONS: _rejected(
        "connections-max", "look for a connection leak, or raise the limit"
    ),
    Incident.HANDSHAKES: _rejected(
        "tls-handshakes-max", "reuse connections, or raise the limit"
    ),
    Incident.QUOTA: _rejected(
        "the limit on data, leases or disk space", "kvctl check says which"
    ),
    Incident.DISK_RESERVE: _rejected("disk-reserve-bytes", "free up disk space"),
    Incident.TXN_OPS: _rejected("max-txn-ops", _SEND_LESS),
    Incident.LEARNERS: _rejected("max-learners", "promote or remove a learner"),
    Incident.DOWNLOADS: _rejected(
        "the limit on downloads", "take one backup at a time"
    ),
    Incident.REQUEST_SIZE: _rejected("max-request-bytes", _SEND_LESS),
    Incident.V2_REQUEST_SIZE: _rejected("max-v2-request-bytes", _SEND_LESS),
    Incident.FIXED_SIZE: _rejected(
        "a fixed limit on request size", "send less at a time"
    ),
    Incident.PATH_DEPTH: _rejected("path-depth-max", "use shorter keys"),
    Incident.PATH_BYTES: _rejected("path-bytes-max", "use shorter keys"),
    Incident.IGNORED_FIELD: Cause(
        "ignored-field",
        "",
        "rejecting writes of {principal} that have an unknown or misplaced field; the "
        "response explains it; fix the client, or set ignore-unknown-fields",
    ),
    Incident.WRONG_PASSWORD: _denied("wrong user name or password"),
    Incident.NO_PERMISSION: _denied("no permission"),
    Incident.CREDENTIALS: _denied("wrong password, or no permission"),
}
"""What the errors of handlers report."""


class IncidentLog:
    """
    Names the affected clients in the server log, at a bounded rate.

    Each cause has its own allowance, so that a flood of wrong passwords from many
    addresses does not hide the one client that leaks watches.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock: Final = clock
        self._named: Final[dict[str, set[str]]] = {}  # by message, in this period
        self._period_ends_at = 0.0

    def add(self, client: str, cause: Cause) -> None:
        """Log an incident, unless this period has had its like or too many others."""
        now = self._clock.seconds()
        if now >= self._period_ends_at:
            self._period_ends_at = now + LOG_PERIOD_SECONDS
            self._named.clear()
        named = self._named.setdefault(cause.message, set())
        if client in named or len(named) >= NAMED_CLIENTS_MAX:
            return
        named.add(client)
        message = cause.message
        if len(named) == NAMED_CLIENTS_MAX:
            message += " (further such clients are not logged for up to a minute)"
        _log.warn(message, principal=client)
