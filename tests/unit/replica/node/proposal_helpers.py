"""Helpers for the tests of the outbox and of forwarding."""

from functools import partial

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvd.replica.node.requests.proposals import ProposalTracker, deferred_result
from tests.support.admission import admission_control


def make_tracker(pending_max: int = 10, bytes_max: int = 100) -> ProposalTracker:
    return ProposalTracker(
        admission_control(Clock()),
        member_id=7,
        sequence_start=100,
        pending_max=pending_max,
        bytes_max=bytes_max,
        on_withdrawn_late=lambda: None,
    )


def wait_for_result(
    proposals: ProposalTracker, request_id, *, now: float, cost: int = 0
) -> Deferred:
    return deferred_result(
        partial(proposals.add_result_listener, request_id, now=now, cost=cost)
    )


def failure_of(deferred: Deferred) -> Exception:
    caught = []
    deferred.addErrback(lambda f: caught.append(f.value))
    assert caught, "it has not failed"
    return caught[0]
