"""Which conditions of a member reject which kinds of request."""

from itertools import product

import pytest

from kvd.errors import UnavailableReason
from kvd.replica.node.requests.availability import RequestKind, unavailable_reason

REASONS = {
    "is_stopping": UnavailableReason.STOPPED,
    "is_leaving": UnavailableReason.STOPPED,
    "stall": UnavailableReason.DISK_STALLED,
    "is_paused": UnavailableReason.TIMED_OUT,
}
CHECKS = {
    RequestKind.WRITE: ("is_stopping", "is_leaving", "stall", "is_paused"),
    RequestKind.READ: ("is_stopping", "is_leaving", "stall"),
    RequestKind.LEADERSHIP_CHECK: ("is_stopping", "is_leaving"),
    RequestKind.MEMBERSHIP_CHANGE: ("is_stopping", "is_paused", "stall"),
}


@pytest.mark.parametrize("kind", RequestKind)
def test_request_is_rejected_for_the_first_condition_that_concerns_its_kind(kind):
    for values in product([False, True], repeat=len(REASONS)):
        conditions = dict(zip(REASONS, values, strict=True))
        conditions["stall"] = REASONS["stall"] if conditions["stall"] else None
        reasons = (REASONS[name] for name in CHECKS[kind] if conditions[name])
        assert unavailable_reason(kind, **conditions) is next(reasons, None), conditions
