"""
Decides whether the member's condition allows it to accept a request.

The numbers give the order of the checks. A condition without one is ignored::

    condition   reason         write   read   leadership check   membership change
    stopping    STOPPED          1      1            1                   1
    leaving     STOPPED          1      1            1                   -
    stalled     DISK_STALLED     2      2            -                   3
    paused      TIMED_OUT        3      -            -                   2

A leadership check needs no disk, so lease renewals continue during a stall. A read that
has waited in a socket during a pause overwrites nothing, so it is still served.

Limits that depend on the request itself, such as its size, are checked afterward.
"""

from enum import Enum

from kvd.errors import UnavailableReason


class RequestKind(Enum):
    """The columns of the table above."""

    WRITE = "write"
    READ = "read"
    LEADERSHIP_CHECK = "leadership check"
    MEMBERSHIP_CHANGE = "membership change"


def unavailable_reason(
    kind: RequestKind,
    *,
    is_stopping: bool,
    is_leaving: bool,
    stall: UnavailableReason | None,
    is_paused: bool,
) -> UnavailableReason | None:
    """
    Return why the member must reject a request, or None if it can accept it.

    :param is_leaving: the member has applied its own removal from the cluster.
    :param stall: whether a stuck or a full disk keeps the member from saving entries.
    :param is_paused: the process has just resumed from a long pause.
    """
    if is_stopping or (is_leaving and kind is not RequestKind.MEMBERSHIP_CHANGE):
        return UnavailableReason.STOPPED
    if is_paused and kind is RequestKind.MEMBERSHIP_CHANGE:
        return UnavailableReason.TIMED_OUT
    if stall is not None and kind is not RequestKind.LEADERSHIP_CHECK:
        return stall
    if is_paused and kind is RequestKind.WRITE:
        return UnavailableReason.TIMED_OUT
    return None
