"""Refusals for requests that the log, or the member, did not answer."""

from __future__ import annotations

from typing import Final

from twisted.internet.defer import CancelledError
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.errors import (
    ErrorCode,
    ReconfigurationRejected,
    RequestError,
    Unavailable,
    UnavailableReason,
)
from kvd.raft.messages import ChangeRejection
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status

_log: Final = Logger(__name__)
_UNAVAILABLE: Final = {
    UnavailableReason.TIMED_OUT: rpc_errors.TIMEOUT,
    UnavailableReason.LEADER_FAILURE: rpc_errors.TIMEOUT_DUE_TO_LEADER_FAIL,
    UnavailableReason.CONNECTION_LOST: rpc_errors.TIMEOUT_DUE_TO_CONNECTION_LOST,
    UnavailableReason.STOPPED: rpc_errors.STOPPED,
    UnavailableReason.NO_LEADER: rpc_errors.NO_LEADER,
    UnavailableReason.NO_SPACE: rpc_errors.NO_SPACE,
    UnavailableReason.DISK_FULL: rpc_errors.DISK_FULL,
    UnavailableReason.TOO_MANY_REQUESTS: rpc_errors.TOO_MANY_REQUESTS,
    UnavailableReason.FEATURE_LEVEL: rpc_errors.NOT_CAPABLE,
}

# etcd's refusals for refused changes of members. The other reasons pass in a moment, and etcd has
# no message for them.
_RECONFIGURATION: Final = {
    ChangeRejection.NO_LEADER.value: rpc_errors.NO_LEADER,
    ChangeRejection.LAST_VOTER.value: rpc_errors.MEMBER_NOT_ENOUGH_STARTED,
    ChangeRejection.NOT_CAUGHT_UP.value: rpc_errors.LEARNER_NOT_READY,
    ChangeRejection.UNHEALTHY.value: rpc_errors.UNHEALTHY,
    ChangeRejection.NO_SPACE.value: rpc_errors.DISK_FULL,
}


def translate_error(error: BaseException | None) -> Rejection | None:
    """
    Word an error of a request for clients of v3; None: it is a fault of ours.

    A fault belongs in the log, and its client gets the status ``INTERNAL``.
    """
    if isinstance(error, RequestRejected):
        return error.refusal
    if isinstance(error, Unavailable):
        return _UNAVAILABLE[error.reason]
    if isinstance(error, ReconfigurationRejected):
        known = _RECONFIGURATION.get(str(error))
        return known or Rejection(Status.UNAVAILABLE, f"etcdserver: {error}")
    if isinstance(error, RequestError):
        if error.code == ErrorCode.INVALID_FORM:
            return rpc_errors.REQUEST_TOO_LARGE
        # A request of a newer release: the machine does not take it yet.
        return rpc_errors.NOT_CAPABLE
    if isinstance(error, CancelledError):
        return rpc_errors.CANCELED
    return None


def translate_failure(failure: Failure, activity: str) -> Rejection:
    """
    Word whatever a call has failed with; a fault of ours is logged.

    :param doing: words for the log on what has failed, behind ``while``.
    """
    refusal = translate_error(failure.value)
    if refusal is None:
        _log.failure("internal error while {doing}", failure, doing=activity)
    return refusal or rpc_errors.INTERNAL_ERROR


def raise_as_rpc_error(failure: Failure) -> Failure:
    """
    Make a failure the :class:`RequestRejected` that transports expect; for ``addErrback``.

    A fault of ours stays what it is.
    """
    refusal = translate_error(failure.value)
    if refusal is None:
        return failure
    raise RequestRejected(refusal) from failure.value
