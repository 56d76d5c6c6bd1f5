"""Raises the NOSPACE alarm, and clears it when its cause is gone."""

from collections.abc import Callable
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.errors import KvdError
from kvd.frontend.space.limit import QuotaLimit
from kvd.replica.node.node import Node
from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.mvcc.alarms import NO_SPACE
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.results import ApplyResult
from kvd.store.protobuf.messages import AlarmRequest, Request

_log: Final = Logger(__name__)

PEER_ALARM_SECONDS: Final = 3.0
"""
How long a member leaves an alarm that it has not raised itself. In this time, the
member that raised it can clear it, or report that its quota is smaller.
"""

# A store is nearly full if less is free than the largest default v3 write needs.
_NEARLY_FULL_BYTES: Final = 2 << 20


def propose_internal(node: Node, request: Request) -> Deferred[bool]:
    """Propose a member's own v3 request. Fires with True if it has taken effect."""

    def on_failure(failure: Failure) -> bool:
        if not isinstance(failure.value, KvdError):
            _log.failure("internal error while enforcing the quota", failure)
        return False

    return node.propose("v3", encode_internal_request(request)).addCallbacks(
        lambda applied: isinstance(applied.value, ApplyResult), on_failure
    )


def is_nearly_full(size: int, quota_bytes: int) -> bool:
    """Return whether a store's size is close enough to a quota to justify an alarm."""
    return size >= quota_bytes - min(quota_bytes // 2, _NEARLY_FULL_BYTES)


class _Sighting(NamedTuple):
    """When an alarm may be cleared at the earliest, and the least space under it."""

    not_before: float
    free_bytes: int


class NoSpaceAlarm:
    """
    The NOSPACE alarms of all members, as this member raises and clears them.

    Any member clears any alarm, because the one that raised it may be down, removed or
    too old to do so.

    :param may_compact: whether the members compact the history near the quota.
    :ivar is_raising: whether this member's alarm has been proposed, but not applied.
    """

    def __init__(
        self,
        node: Node,
        store: V3,
        limit: QuotaLimit,
        seconds: Callable[[], float],
        *,
        may_compact: bool,
    ) -> None:
        self._may_compact: Final = may_compact
        self._node: Final = node
        self._store: Final = store
        self._limit: Final = limit
        self._seconds: Final = seconds
        self._sightings: dict[int, _Sighting] = {}
        self._has_polled = False
        self._is_clearing = False
        self.is_raising = False

    @property
    def raised_by(self) -> list[int]:
        """The IDs of the members that have an active NOSPACE alarm."""
        return [id_ for id_, kind in self._store.alarms if kind == NO_SPACE]

    def raise_alarm(self, size: int, done: Callable[[], None]) -> None:
        """
        Propose this member's alarm, unless it is active or has been proposed.

        :param size: the bytes that cannot be freed automatically.
        :param done: called when the proposal has been applied or has failed.
        """
        own_id = self._node.member_id
        if self.is_raising or own_id in self.raised_by:
            return
        quota = self._limit.current.enforced_bytes

        def on_proposed(_: bool) -> None:
            self.is_raising = False
            self._sightings[own_id] = _Sighting(0.0, quota - size)
            done()

        self.is_raising = True
        remedy = "keys are deleted"
        if not self._may_compact:
            remedy = (
                "the history is compacted (compact-near-quota is off, so deleting v3 "
                "keys frees nothing until you run etcdctl compact)"
            )
        _log.error(
            "the data has reached quota-backend-bytes ({size} of {quota} bytes), so "
            "all members reject puts until {remedy} or the quota is raised",
            remedy=remedy,
            size=size,
            quota=quota,
        )
        self._propose(AlarmRequest.ACTIVATE, own_id).addCallback(on_proposed)

    def clear_if_resolved(self, size: int) -> None:
        """
        Clear an alarm if the free space has grown under it, or is ample.

        Two alarms of a peer within one poll look like one, so the second may be cleared
        early. That is harmless: the next write that does not fit raises it again.

        :param size: the bytes that cannot be freed automatically.
        """
        now, before = self._seconds(), self._sightings
        has_polled, self._has_polled = self._has_polled, True
        self._sightings = {}
        for member_id in self.raised_by:
            quota = min(
                self._limit.current.enforced_bytes, self._limit.bytes_of(member_id)
            )
            free = quota - size
            # An alarm from before this member's start may be due to a smaller quota.
            first = free if has_polled else 0
            seen = before.get(member_id) or _Sighting(now + PEER_ALARM_SECONDS, first)
            least = min(seen.free_bytes, free)
            self._sightings[member_id] = seen._replace(free_bytes=least)
            fits = free > max(least, 0) or not is_nearly_full(size, quota)
            if fits and now >= seen.not_before and not self._is_clearing:
                self._is_clearing = True
                clearing = self._propose(AlarmRequest.DEACTIVATE, member_id)
                clearing.addCallback(self._on_cleared, member_id)

    def _on_cleared(self, is_cleared: bool, member_id: int) -> None:
        self._is_clearing = False
        if is_cleared:
            _log.info(
                "cleared the NOSPACE alarm of member {member:x}, because the data "
                "fits in the quota",
                member=member_id,
            )

    def _propose(self, action: int, member_id: int) -> Deferred[bool]:
        alarm = AlarmRequest(action=action, memberID=member_id, alarm=NO_SPACE)
        return propose_internal(self._node, Request(alarm=alarm))
