"""
The ways in which a member delays, cancels or rejects a client, and their log.

Requests are rejected in many places, for several APIs and transports. Every error
passes one of a few points on its way to the client, however. Those points recognize a
limit by the text of its error, as clients do, so that no handler has to report it.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

_log: Final = Logger(__name__)

LOG_PERIOD_SECONDS: Final = 60.0
"""The log names a client once in this period for each cause."""
NAMED_CLIENTS_MAX: Final = 10
"""The number of clients that the log names in one period for each cause."""
ERROR_CHARACTERS_MAX: Final = 256
"""Only the start of an error is examined, because the rest can quote a long key."""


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
EVENTS: Final = (*CAUSE_BY_EVENT, "rejected", "denied")
"""The labels of ``kvd_admission_events_total``."""

_SEND_LESS: Final = "send less at a time, or raise the limit"
_REQUEST_SIZE: Final = _rejected("max-request-bytes", _SEND_LESS)
_V2_REQUEST_SIZE: Final = _rejected("max-v2-request-bytes", _SEND_LESS)
_FIXED_SIZE: Final = _rejected("a fixed limit on request size", "send less at a time")
_WRONG_PASSWORD: Final = _denied("wrong user name or password")
_CREDENTIALS: Final = _denied("wrong password, or no permission")

# What the APIs put before the message of an error.
_WRAPPING: Final = re.compile(
    r'(?:\{"errorCode":\d{1,3},"message":"[^"]{0,80}","cause":"'  # v2 keys
    r'|\{"code":"[^"]{0,80}","error":"'  # the web UI
    r'|\{"message":"'  # other v2 requests
    r"|rpc error: code = \w{1,40} desc = )?"  # v3 watches
    r"(?:etcdserver: |grpc: )?(?:mvcc: )?"
)
# How the messages start. Later parts can quote a client, who must not be able to forge
# an alert. A v2 error may start with a key, but that starts with a slash.
_CAUSE_BY_ERROR: Final = {
    "too many requests": _rejected(
        "a limit on waiting requests",
        "see proposals-pending-max, outbox-bytes-max and auth-checks-waiting-max, and "
        "check that the cluster has a leader and that its disks keep up",
    ),
    "too many watchers": _rejected(
        "watchers-max",
        "look for a leak, or raise the limit; in the v3 API, one address gets at most "
        "half of what the others leave",
    ),
    "too many connections": _rejected(
        "connections-max", "look for a connection leak, or raise the limit"
    ),
    "too many concurrent handshakes": _rejected(
        "tls-handshakes-max", "reuse connections, or raise the limit"
    ),
    "database space exceeded": _rejected(
        "the limit on data, leases or disk space", "kvctl check says which"
    ),
    "free disk space is below": _rejected("disk-reserve-bytes", "free up disk space"),
    "too many operations": _rejected("max-txn-ops", _SEND_LESS),
    "too many learner": _rejected("max-learners", "promote or remove a learner"),
    "too many backups": _rejected(
        "the limit on downloads", "take one backup at a time"
    ),
    "request is too large": _REQUEST_SIZE,
    "the request body is too large": _REQUEST_SIZE,
    "received message larger": _REQUEST_SIZE,
    "received message after decompression larger": _REQUEST_SIZE,
    "http: POST too large": _V2_REQUEST_SIZE,
    "request too large": _V2_REQUEST_SIZE,
    "path has more components": _rejected("path-depth-max", "use shorter keys"),
    "path is longer": _rejected("path-bytes-max", "use shorter keys"),
    "request body too large": _FIXED_SIZE,
    "431 Request Header": _FIXED_SIZE,
    "the JSON document has too many values": _FIXED_SIZE,
    "received message with more than": _FIXED_SIZE,
    "authentication failed": _WRONG_PASSWORD,
    "Incorrect user name or password": _WRONG_PASSWORD,
    "permission denied": _denied("no permission"),
    "Insufficient credentials": _CREDENTIALS,
    "only a user with the root role": _CREDENTIALS,
    "a backup needs a user": _CREDENTIALS,
    "a handover needs a user": _CREDENTIALS,
    "authentication is enabled only for": _CREDENTIALS,
}


def cause_of_error(error: str) -> Cause | None:
    """Return the limit or denial that an error message reports, or else None."""
    wrapping = _WRAPPING.match(error)
    message = error[wrapping.end() if wrapping else 0 : ERROR_CHARACTERS_MAX]
    for start, cause in _CAUSE_BY_ERROR.items():
        if message.startswith(start):
            return cause
    return None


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
