"""Enforces ``quota-backend-bytes``, the size limit of the v3 store."""

from __future__ import annotations

from math import inf
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvd.config import DEFAULT_QUOTA_BYTES
from kvd.frontend.v3.calls import Encoded
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.failures import translate_failure
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.leases import LEASE_BYTES
from kvd.store.mvcc.machine import NO_SPACE, UNDELIVERED_BYTES_MAX, V3
from kvd.store.mvcc.messages import (
    ENTRY_KINDS,
    ENTRY_TRAITS,
    AlarmRequest,
    Message,
    PutRequest,
    Request,
    TxnRequest,
)
from kvd.store.mvcc.put_fast_path import FastPathPut
from kvd.store.mvcc.rpc_errors import RequestRejected

_log: Final = Logger(__name__)
_PUT_BYTES: Final = 256
_LEASES_SHARE: Final = 4  # leases may use at most a quarter of the quota


def watcher_history_bytes_max(quota_bytes: int) -> int:
    """
    Return how much compacted history may be retained for slow watchers, in bytes.

    The limit is at most an eighth of the quota.
    """
    eighth = (quota_bytes or DEFAULT_QUOTA_BYTES) // 8
    return UNDELIVERED_BYTES_MAX if eighth < 0 else min(eighth, UNDELIVERED_BYTES_MAX)


class Quota:
    """
    Rejects requests that would grow this member's store beyond its quota.

    The first such request raises the NOSPACE alarm through the Raft log. All members
    then reject puts until an operator disarms the alarm. As in etcd, a request fails
    only after that proposal has completed, so its client can list and disarm the alarm.

    :ivar bytes_max: the effective quota, or a negative number if there is none.
    """

    def __init__(self, context: ServiceContext) -> None:
        self._member: Final = context.member
        self._store: Final = context.store
        self.bytes_max: Final = (
            context.config.quota_backend_bytes or DEFAULT_QUOTA_BYTES
        )
        self._reserved = 0  # bytes of proposed requests that are not applied yet
        self._is_raising = False
        self._awaiting_alarm: Final[dict[Deferred[Encoded], None]] = {}

    @property
    def free_bytes(self) -> float:
        """The space that is neither used nor reserved; infinite without a quota."""
        if self.bytes_max < 0:
            return inf
        return float(self.bytes_max - self._store.size - self._reserved)

    def check(self, cost: int) -> Deferred[Encoded] | None:
        """
        Check that a write fits in the storage quota.

        :returns: None if another ``cost`` bytes fit. If they do not and the alarm must
            be raised first, the response, which then fails with ``RequestRejected``.
        :raises RequestRejected: they do not fit, and there is no alarm to wait for.
        """
        if not cost or self.bytes_max < 0:
            return None
        if self._store.size + self._reserved + cost >= self.bytes_max:
            is_raised = (self._member.member_id, NO_SPACE) in self._store.alarms
            if self._store.size + cost >= self.bytes_max and not is_raised:
                # Raise the NOSPACE alarm only if the quota is exceeded without counting
                # other requests in flight, because those may still fail.
                response: Deferred[Encoded] = Deferred(self._awaiting_alarm.pop)
                self._awaiting_alarm[response] = None
                self._raise_alarm()
                return response
            raise RequestRejected(rpc_errors.NO_SPACE)
        return None

    def reserve(self, cost: int) -> None:
        """Count a proposed request's bytes against the quota until :meth:`release`."""
        self._reserved += cost

    def release(self, cost: int) -> None:
        """Stop counting the bytes of a request that was applied, or has failed."""
        self._reserved -= cost

    def check_lease(self) -> Deferred[Encoded] | None:
        """
        Check that the quota allows another lease, and return what :meth:`check` does.

        Any user may grant leases, so they have their own share of the quota. Exceeding
        that share raises no alarm, which would block everyone's puts.

        :raises RequestRejected: there is no space for the lease.
        """
        leases = self._store.lease_size + LEASE_BYTES
        if 0 <= self.bytes_max < leases * _LEASES_SHARE:
            raise RequestRejected(rpc_errors.NO_SPACE)
        return self.check(LEASE_BYTES)

    def _raise_alarm(self) -> None:
        member_id = self._member.member_id
        if self._is_raising:
            return
        self._is_raising = True
        _log.error(
            "the v3 store has reached quota-backend-bytes ({size} of {quota} bytes), "
            "so all members reject puts. To recover, delete keys if necessary, "
            "compact the history (etcdctl compact), then run etcdctl alarm disarm",
            size=self._store.size,
            quota=self.bytes_max,
        )
        request = AlarmRequest(
            action=AlarmRequest.ACTIVATE, memberID=member_id, alarm=NO_SPACE
        )
        body = encode_internal_request(Request(alarm=request))
        raising = self._member.propose("v3", body)
        raising.addErrback(translate_failure, "raising an alarm").addBoth(
            self._on_alarm_proposed
        )

    def _on_alarm_proposed(self, _: object) -> None:
        """
        Reject the waiting requests. If this proposal failed, a later request proposes
        the NOSPACE alarm again.
        """
        self._is_raising = False
        for response in list(self._awaiting_alarm):
            if not response.called:  # An earlier callback may have canceled it.
                del self._awaiting_alarm[response]
                response.errback(RequestRejected(rpc_errors.NO_SPACE))


def entry_cost(request: Message) -> int:
    """Estimate a request's quota cost in bytes from its size; 0 if it is exempt."""
    traits = ENTRY_TRAITS[ENTRY_KINDS[type(request)]]
    return _PUT_BYTES + request.ByteSize() if traits.uses_quota else 0


def put_cost(request: PutRequest, store: V3) -> int:
    """
    Return a put's quota cost in bytes. With ``ignore_value``, the old value is stored
    again.
    """
    size = len(request.key) + len(request.value)
    if request.ignore_value:
        _, records = store.scan(interval(request.key, b""), 1)
        size += sum(map(len, records))
    return _PUT_BYTES + size


def put_list_cost(puts: list[FastPathPut]) -> int:
    """Return the quota cost in bytes of a transaction that has only plain puts."""
    return sum([_PUT_BYTES + len(key) + len(value) for key, value, _ in puts])


def txn_cost(request: TxnRequest, store: V3) -> int:
    """
    Return a transaction's quota cost in bytes, which is that of its larger branch.
    """
    costs = []
    for branch in (request.success, request.failure):
        cost = 0
        for operation in branch[:]:
            kind = operation.WhichOneof("request")
            if kind == "request_put":
                cost += put_cost(operation.request_put, store)
            elif kind == "request_txn":
                cost += txn_cost(operation.request_txn, store)
        costs.append(cost)
    return max(costs)
