"""
When a client may send a request again. The library and kvctl share these rules.

This module is sans-IO and imports nothing slow, because kvctl must start quickly.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

from kvd.net.client_protocol import (
    DISK_STALLED,
    NO_LEADER,
    NOT_FORWARDED,
    TOO_MANY_CONNECTIONS,
    ErrorKind,
    error_kind,
    parse_error,
)

PROBE_TARGET: Final = "/health?serializable=false&exclude=NOSPACE"
"""A linearizable read that needs no permission, and that a full store also serves."""
PROBE_SECONDS: Final = 0.3
"""How long a member may take to respond before a client probes the others."""

_WRONG_ADDRESS_STATUSES: Final = frozenset({400, 401, 403, 404, 405, 410, 421})
_FIRST_BACKOFF_SECONDS: Final = 0.05
_BACKOFF_SECONDS_MAX: Final = 2.0
_CANCELED: Final = 1
_LOCAL_METHODS: Final = ("/v3/maintenance/", "/v3/cluster/member/list")


def needs_login(kind: ErrorKind | None, token: str, *, is_watch: bool = False) -> bool:
    """
    Return whether a client with a password should log in and repeat a rejected request.

    Without a token, any denial may mean that authentication is now enabled.

    :param token: the token that the request carried, if any.
    :param is_watch: the request opened a watch. etcd before 3.4.20 and 3.5.5 then
        reports an expired token as "permission denied".
    """
    if kind is ErrorKind.PERMISSION_DENIED:
        return is_watch or not token
    return kind is ErrorKind.INVALID_TOKEN


def needs_leader(method: str, target: str, body: bytes) -> bool:
    """
    Return whether a request should carry :data:`REQUIRE_LEADER_HEADER`.

    Local reads and diagnostics do not, because they must also work without a quorum.

    :param body: for a v3 request, a result of :func:`encode_message`.
    """
    if target.startswith("/v2/keys"):
        return method != "GET" or "quorum=true" in target.partition("?")[2]
    is_local = target.startswith(_LOCAL_METHODS) or b'"serializable":true' in body
    return target.startswith("/v3/") and not is_local


class Verdict(Enum):
    """What one attempt at a request means for the next."""

    FINAL = auto()
    """The response is the result, even if it is an error."""
    OVERLOADED = auto()
    """The request had no effect. Repeat it after :func:`backoff_seconds`."""
    NOT_APPLIED = auto()
    """The request had no effect, or was never sent. Try another member."""
    NO_LEADER = auto()
    """The request had no effect. Repeat it at a member that passes a probe."""
    UNKNOWN = auto()
    """The request may take effect. This is also the verdict on a lost response."""

    def allows_retry(self, *, idempotent: bool) -> bool:
        """Return whether the request may be sent again."""
        return idempotent if self is Verdict.UNKNOWN else self is not Verdict.FINAL


def classify_response(status: int, body: bytes, retry_after: str = "") -> Verdict:
    """
    Return the verdict on an HTTP response of the v2 or v3 API.

    :param retry_after: the ``Retry-After`` header, if there is one.
    """
    if status < 400:
        return Verdict.FINAL
    message, code = parse_error(body)
    kind = error_kind(message)
    # Status 429 also reports conditions that a retry cannot fix, such as a full store.
    # A member never returns it for a write that it has applied.
    if status == 429 and (retry_after or kind is ErrorKind.OVERLOADED):
        return Verdict.OVERLOADED
    # Require a gRPC status, because a v2 error can quote any key or value.
    if code and kind is ErrorKind.LEARNER:
        return Verdict.NOT_APPLIED
    if status >= 500 and (DISK_STALLED in body or body == NOT_FORWARDED):
        return Verdict.NOT_APPLIED
    if status == 503 and body == TOO_MANY_CONNECTIONS.encode():
        return Verdict.NOT_APPLIED
    # kvd and etcd report this only before they propose a request.
    if status >= 500 and NO_LEADER in body:
        return Verdict.NO_LEADER
    # A member that is stopping cancels its requests, even those that it has proposed.
    # The HTTP status for that is 408 or 499, depending on the gateway's version.
    is_interrupted = status >= 500 or code == _CANCELED
    return Verdict.UNKNOWN if is_interrupted else Verdict.FINAL


def is_foreign(
    target: str, status: int, headers: Mapping[str, str], body: bytes
) -> bool:
    """
    Return whether a response seems to come from a web server instead of a member.

    :param headers: the response's headers by lowercase name.
    """
    if status < 300:
        # Only the v3 API always responds with JSON.
        kind = "text/" if target.startswith("/v3/") else "text/html"
        return headers.get("content-type", "").startswith(kind)
    if status >= 400 and status not in _WRONG_ADDRESS_STATUSES:
        return False
    if target.startswith("/v3/"):
        return not parse_error(body)[1]
    return "x-etcd-cluster-id" not in headers and b'"message"' not in body


def passes_probe(status: int, body: bytes) -> bool:
    """Return whether a response to :data:`PROBE_TARGET` is that of a healthy member."""
    return status == 200 and b'"health"' in body


def backoff_seconds(retries: int, retry_after: str = "") -> float:
    """
    Return the minimum delay before a request to an overloaded member is repeated.

    :param retries: how often the request has been repeated so far.
    :param retry_after: the ``Retry-After`` header (RFC 9110 10.2.3), if there is one.
    """
    doubled = _FIRST_BACKOFF_SECONDS * 2.0 ** min(retries, 16)
    requested = float(retry_after) if retry_after.isdecimal() else 0.0
    return max(min(doubled, _BACKOFF_SECONDS_MAX), requested)
