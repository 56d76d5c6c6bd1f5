"""The outbox and the delivery of results."""

import pytest
from twisted.internet.defer import CancelledError

from kvd.errors import Unavailable, UnavailableReason
from kvd.raft.codec import decode_message, encode_message
from kvd.raft.messages import ENTRIES_MAX, EntryKind, Propose
from kvd.replica.apply.request import RequestId
from kvd.replica.interfaces import AppliedResult
from kvd.replica.node.requests.proposals import BATCH_BYTES_MAX, OBSERVERS_MAX
from tests.unit.replica.node.proposal_helpers import (
    failure_of,
    make_tracker,
    wait_for_result,
)


def test_request_ids_have_the_member_id_and_an_increasing_sequence():
    proposals = make_tracker()
    assert proposals.next_request_id() == RequestId(7, 101)
    assert proposals.next_request_id() == RequestId(7, 102)


def test_proposal_leaves_the_queue_once_raft_accepts_it():
    proposals = make_tracker()
    for data in (b"a", b"b", b"c"):
        proposals.enqueue(proposals.next_request_id(), data, now=0.0)
    assert proposals.peek_batch() == [b"a", b"b", b"c"]
    proposals.dequeue_batch(2)
    assert proposals.peek_batch() == [b"c"]
    proposals.dequeue_batch(1)
    assert not proposals.has_queued_proposals


def test_proposal_batch_is_bounded_but_never_empty():
    proposals = make_tracker()
    big = bytes(BATCH_BYTES_MAX + 1)
    proposals.enqueue(proposals.next_request_id(), big, now=0.0)
    proposals.enqueue(proposals.next_request_id(), b"x", now=0.0)
    assert proposals.peek_batch() == [big]


def test_batch_of_small_requests_stays_within_the_message_entry_limit():
    """Forwarded requests have no waiter, so the limit on waiters is no bound."""
    proposals = make_tracker()
    for _ in range(ENTRIES_MAX + 1):
        proposals.enqueue(proposals.next_request_id(), b"x", now=0.0)
    batch = tuple((EntryKind.NORMAL, data) for data in proposals.peek_batch())
    message = Propose(1, 2, 0, batch)
    assert decode_message(encode_message(message)) == message
    proposals.dequeue_batch(len(batch))
    assert proposals.peek_batch() == [b"x"]


def test_caller_receives_the_result_of_its_proposal_once_it_is_applied():
    proposals = make_tracker()
    request_id = proposals.next_request_id()
    result = wait_for_result(proposals, request_id, now=0.0)
    proposals.deliver_result(request_id, AppliedResult(5, 2, "value"))
    got = []
    result.addCallback(got.append)
    assert got == [AppliedResult(5, 2, "value")]
    assert len(proposals) == 0


def test_result_of_another_members_request_completes_no_local_proposal():
    proposals = make_tracker()
    request_id = proposals.next_request_id()
    result = wait_for_result(proposals, request_id, now=0.0)
    proposals.deliver_result(
        RequestId(8, request_id.sequence), AppliedResult(5, 2, None)
    )
    assert not result.called
    assert len(proposals) == 1


def test_rejection_of_another_members_request_fails_no_local_proposal():
    proposals = make_tracker()
    request_id = proposals.next_request_id()
    result = wait_for_result(proposals, request_id, now=0.0)
    error = Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=False)
    proposals.reject(RequestId(8, request_id.sequence), error)
    assert not result.called


def test_withdrawn_proposal_that_has_not_been_sent_is_dropped():
    proposals = make_tracker()
    request_id = proposals.next_request_id()
    result = wait_for_result(proposals, request_id, now=0.0, cost=5)
    proposals.enqueue(request_id, b"data", now=0.0)
    result.cancel()
    assert isinstance(failure_of(result), CancelledError)
    assert (len(proposals), proposals.reserved_bytes) == (0, 0)
    assert proposals.queue_size == (0, 0)


@pytest.mark.parametrize("outcome", ["applied", "rejected", "timed out"])
def test_withdrawn_proposal_that_has_been_sent_keeps_its_cost_until_it_ends(outcome):
    proposals = make_tracker()
    request_id = proposals.next_request_id()
    result = wait_for_result(proposals, request_id, now=0.0, cost=5)
    proposals.enqueue(request_id, b"data", now=0.0)
    proposals.retain_batch(1)
    proposals.dequeue_batch(1)
    result.cancel()
    assert isinstance(failure_of(result), CancelledError)
    proposals.requeue_retained()
    assert not proposals.has_queued_proposals, "it is not repeated"
    assert proposals.reserved_bytes == 5
    if outcome == "applied":
        proposals.deliver_result(request_id, AppliedResult(1, 1, None))
    elif outcome == "rejected":
        error = Unavailable(UnavailableReason.QUOTA, may_take_effect=False)
        proposals.reject(request_id, error)
    else:
        proposals.expire(before=0.0, reason=lambda _: UnavailableReason.TIMED_OUT)
    assert (len(proposals), proposals.reserved_bytes) == (0, 0)


def test_proposal_is_rejected_when_too_many_are_pending():
    proposals = make_tracker(pending_max=1)
    wait_for_result(proposals, proposals.next_request_id(), now=0.0)
    error = failure_of(wait_for_result(proposals, proposals.next_request_id(), now=0.0))
    assert error.reason is UnavailableReason.TOO_MANY_REQUESTS
    assert not error.may_take_effect


def test_timed_out_proposal_may_take_effect_only_if_it_was_handed_to_raft():
    """A request that the Raft core has accepted may still be committed."""
    proposals = make_tracker()
    taken, kept = proposals.next_request_id(), proposals.next_request_id()
    first = wait_for_result(proposals, taken, now=0.0)
    second = wait_for_result(proposals, kept, now=1.0)
    third = wait_for_result(proposals, proposals.next_request_id(), now=9.0)
    proposals.enqueue(taken, b"taken", now=0.0)
    proposals.enqueue(kept, b"kept", now=0.0)
    proposals.dequeue_batch(1)
    proposals.expire(before=1.0, reason=lambda _: UnavailableReason.TIMED_OUT)
    assert failure_of(first).may_take_effect
    assert not failure_of(second).may_take_effect
    assert not third.called
    assert not proposals.has_queued_proposals, "an expired request is never proposed"


def test_queued_proposal_times_out_even_if_no_caller_is_waiting_for_it():
    # The requests were forwarded. A leader could appear hours later.
    proposals = make_tracker()
    proposals.enqueue_forwarded(
        Propose(7, 1, 0, ((EntryKind.NORMAL, b"held"),)), now=1.0
    )
    proposals.enqueue(proposals.next_request_id(), b"left", now=2.0)
    proposals.enqueue(proposals.next_request_id(), b"young", now=9.0)
    proposals.expire(before=1.5, reason=lambda _: UnavailableReason.TIMED_OUT)
    assert proposals.peek_batch() == [b"left", b"young"]
    proposals.expire(before=2.0, reason=lambda _: UnavailableReason.TIMED_OUT)
    assert proposals.peek_batch() == [b"young"]
    assert proposals.queue_size == (1, len(b"young"))


def test_errback_of_a_timed_out_proposal_may_cancel_another_proposal():
    proposals = make_tracker()
    first_id = proposals.next_request_id()
    first = wait_for_result(proposals, first_id, now=0.0)
    second = wait_for_result(proposals, proposals.next_request_id(), now=0.0)
    second.addErrback(lambda _: None)
    first.addErrback(lambda _: second.cancel())
    proposals.expire(before=1.0, reason=lambda _: UnavailableReason.TIMED_OUT)
    assert len(proposals) == 0


def test_proposal_queue_frees_its_byte_capacity_when_requests_are_sent_or_expire():
    proposals = make_tracker(bytes_max=10)
    assert proposals.has_capacity(1000), "an empty outbox accepts any size"
    ids = [proposals.next_request_id() for _ in range(4)]
    for request_id in ids:
        proposals.enqueue(request_id, b"12", now=0.0)
    assert proposals.has_capacity(2)
    assert not proposals.has_capacity(3)
    proposals.dequeue_batch(1)
    assert proposals.has_capacity(4)
    late = wait_for_result(proposals, ids[2], now=0.0)
    proposals.expire(before=1.0, reason=lambda _: UnavailableReason.TIMED_OUT)
    assert not failure_of(late).may_take_effect
    assert proposals.has_capacity(6)
    proposals.dequeue_batch(2)
    proposals.enqueue(proposals.next_request_id(), b"1234567890", now=0.0)
    assert not proposals.has_capacity(1)
    forwarded = Propose(7, 8, 0, ((EntryKind.NORMAL, b"1"),))
    proposals.enqueue_forwarded(forwarded, now=0.0)
    assert proposals.peek_batch() == [b"1234567890"]
    proposals.stop()
    proposals.enqueue_forwarded(forwarded, now=0.0)
    assert proposals.peek_batch() == [b"1"]


def test_stopping_fails_every_pending_proposal():
    proposals = make_tracker()
    sent, unsent = proposals.next_request_id(), proposals.next_request_id()
    first = wait_for_result(proposals, sent, now=0.0)
    second = wait_for_result(proposals, unsent, now=0.0)
    proposals.enqueue(unsent, b"x", now=0.0)
    proposals.stop()
    error = failure_of(first)
    assert error.reason is UnavailableReason.STOPPED
    assert error.may_take_effect
    assert not failure_of(second).may_take_effect


def test_errback_may_cancel_other_proposals_while_the_node_is_stopping():
    proposals = make_tracker()
    first, second, third = (
        wait_for_result(proposals, proposals.next_request_id(), now=0) for _ in "123"
    )
    first.addErrback(lambda _: second.cancel())
    proposals.stop()
    assert isinstance(failure_of(second), CancelledError)
    assert isinstance(failure_of(third), Unavailable)


def test_rejected_proposal_fails_the_callers_deferred():
    proposals = make_tracker()
    request_id = proposals.next_request_id()
    result = wait_for_result(proposals, request_id, now=0.0)
    proposals.reject(
        request_id, Unavailable(UnavailableReason.NO_SPACE, may_take_effect=False)
    )
    assert failure_of(result).reason is UnavailableReason.NO_SPACE
    proposals.reject(
        request_id, Unavailable(UnavailableReason.NO_SPACE, may_take_effect=False)
    )


def propose_with_observer(proposals, results):
    """Propose a request whose observer appends to a list; returns its ID and waiter."""
    request_id = proposals.next_request_id()
    waiter = wait_for_result(proposals, request_id, now=0.0).addErrback(lambda _: None)
    proposals.add_apply_observer(request_id, results.append)
    proposals.enqueue(request_id, b"a", now=0.0)
    return request_id, waiter


def time_out(proposals):
    proposals.expire(before=1.0, reason=lambda _: UnavailableReason.TIMED_OUT)


@pytest.mark.parametrize("interruption", ["none", "cancel", "timeout"])
def test_result_callback_runs_once_even_after_its_proposal_is_canceled_or_times_out(
    interruption,
):
    proposals, results = make_tracker(), []
    request_id, waiter = propose_with_observer(proposals, results)
    propose_with_observer(proposals, results)
    proposals.dequeue_batch(2)
    waiter.addCallback(lambda applied: applied and results.append("waiter"))
    if interruption == "cancel":
        waiter.cancel()
    elif interruption == "timeout":
        time_out(proposals)
    proposals.deliver_result(
        RequestId(8, request_id.sequence), AppliedResult(1, 1, "foreign")
    )
    for _ in range(2):
        proposals.deliver_result(request_id, AppliedResult(2, 1, "result"))
    assert results == (["result", "waiter"] if interruption == "none" else ["result"])


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_result_callback_of_a_proposal_that_was_never_sent_is_dropped(is_cancelled):
    proposals = make_tracker()
    _, waiter = propose_with_observer(proposals, [])
    if is_cancelled:
        waiter.cancel()
    time_out(proposals)
    assert not proposals._observers


@pytest.mark.slow
def test_result_callbacks_of_lost_proposals_do_not_accumulate():
    proposals, results = make_tracker(), []
    request_ids = [proposals.next_request_id() for _ in range(OBSERVERS_MAX + 1)]
    for request_id in request_ids:
        proposals.add_apply_observer(request_id, results.append)
    for value, request_id in enumerate(request_ids[:2]):
        proposals.deliver_result(request_id, AppliedResult(1, 1, value))
    assert results == [1]
