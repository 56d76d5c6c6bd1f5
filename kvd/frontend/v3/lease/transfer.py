"""
Passes lease deadlines from a former leader to the next one.

Without them, the next leader has to restart every lease at its full TTL. A request is
the former leader's term followed by lease IDs. The response has the milliseconds left
for each lease, or -1 if the former leader does not know. All are 64-bit big-endian
integers.
"""

from collections.abc import Callable, Sequence
from math import ceil
from typing import Final

from twisted.internet.defer import Deferred, succeed

from kvd.errors import PeerError
from kvd.frontend.v3.lease.batcher import decode_int64_list, encode_int64_list
from kvd.frontend.v3.lease.deadlines import LeaseDeadlines
from kvd.frontend.v3.lease.unapplied import UnappliedLeases

TRANSFER_KIND: Final = "lease-handover"

RETAIN_SECONDS: Final = 120.0
"""Time for which a former leader keeps its deadlines; enough for a million leases."""

_TERM_BYTES: Final = 8
_UNKNOWN: Final = -1


class FormerLeaderDeadlines:
    """
    A former leader's lease deadlines, kept for its successor.

    They reflect every renewal of its term.

    :param unapplied: the lease requests that were unapplied when the term ended.
    :param now: returns the time of the clock that the deadlines refer to.
    :param outage_since: when clients may have lost access to the leader. The time from
        then until the successor's first request does not count against the leases.
    :param is_transfer: True if there was no outage, provided that the next term's
        leader is the successor.
    """

    def __init__(
        self,
        term: int,
        deadlines: LeaseDeadlines,
        unapplied: UnappliedLeases,
        now: Callable[[], float],
        *,
        outage_since: float,
        is_transfer: bool,
    ) -> None:
        self.term: Final = term
        self._outage_since = outage_since
        self._outage_seconds = 0.0
        # The term whose leader ended the outage. A request in a later term shows that
        # this leader committed nothing, so the outage has in fact continued.
        self._recovery_term = term + 1 if is_transfer else 0
        self._unapplied = unapplied
        self._now = now
        self.deadlines: Final = deadlines
        self.retain_until: Final = now() + RETAIN_SECONDS

    def respond(self, body: bytes, current_term: int) -> Deferred[bytes]:
        """
        Serve a new leader's request for the remaining lease TTLs.

        :raises PeerError: the request is malformed, or is for another term.
        """
        if decode_int64_list(body[:_TERM_BYTES]) != [self.term]:
            raise PeerError("this member has no lease deadlines of that term")
        now, lease_ids = self._now(), decode_int64_list(body[_TERM_BYTES:])
        if current_term > self._recovery_term:
            self._recovery_term = current_term
            self._outage_seconds = now - self._outage_since
        left = [self._milliseconds_left(lease_id, now) for lease_id in lease_ids]
        return succeed(encode_int64_list(left))

    def _milliseconds_left(self, lease_id: int, now: float) -> int:
        deadline = self.deadlines.get(lease_id)
        # If the lease has an unapplied grant or revocation, its ID may now belong to a
        # newer lease.
        if deadline is None or lease_id in self._unapplied:
            return _UNKNOWN
        return max(0, ceil((deadline + self._outage_seconds - now) * 1000))


async def fetch_seconds_left(
    send: Callable[[bytes], Deferred[bytes]], lease_ids: Sequence[int], *, term: int
) -> dict[int, float]:
    """
    Fetch the remaining time of up to 1,000 leases from the leader of ``term``.

    :param send: sends a request to that member.
    :returns: seconds by lease ID, for the leases that it knows.
    :raises PeerError: it is unreachable, or has no deadlines of that term to hand over.
    """
    request = encode_int64_list([term, *lease_ids])
    left = decode_int64_list(await send(request))
    if len(left) != len(lease_ids):
        raise PeerError(f"received {len(left)} deadlines for {len(lease_ids)} leases")
    return {
        lease_id: milliseconds / 1000
        for lease_id, milliseconds in zip(lease_ids, left, strict=True)
        if milliseconds >= 0
    }
