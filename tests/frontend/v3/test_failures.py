"""Refusals for requests that the log did not answer."""

import pytest
from twisted.internet.defer import CancelledError

from kvd.errors import (
    ReconfigurationRejected,
    RequestError,
    Unavailable,
    UnavailableReason,
)
from kvd.frontend.v3.failures import translate_error
from kvd.raft.messages import ChangeRejection
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import RequestRejected, Status


@pytest.mark.parametrize(
    ("reason", "refusal"),
    [
        (UnavailableReason.TIMED_OUT, rpc_errors.TIMEOUT),
        (UnavailableReason.LEADER_FAILURE, rpc_errors.TIMEOUT_DUE_TO_LEADER_FAIL),
        (UnavailableReason.CONNECTION_LOST, rpc_errors.TIMEOUT_DUE_TO_CONNECTION_LOST),
        (UnavailableReason.STOPPED, rpc_errors.STOPPED),
        (UnavailableReason.NO_LEADER, rpc_errors.NO_LEADER),
        (UnavailableReason.NO_SPACE, rpc_errors.NO_SPACE),
        (UnavailableReason.TOO_MANY_REQUESTS, rpc_errors.TOO_MANY_REQUESTS),
        (UnavailableReason.FEATURE_LEVEL, rpc_errors.NOT_CAPABLE),
    ],
)
def test_a_member_that_cannot_answer_says_why(reason, refusal):
    assert translate_error(Unavailable(reason, may_take_effect=True)) == refusal


def test_every_reason_of_a_member_has_its_words():
    for reason in UnavailableReason:
        assert translate_error(Unavailable(reason, may_take_effect=False))


def test_a_membership_change_that_is_refused_for_a_moment_may_be_tried_again():
    for reason in ChangeRejection:
        refusal = translate_error(ReconfigurationRejected(reason.value))
        assert refusal.text.startswith("etcdserver: ")
        if reason.value in refusal.text:
            assert refusal.status == Status.UNAVAILABLE
    unhealthy = ReconfigurationRejected(ChangeRejection.UNHEALTHY.value)
    assert translate_error(unhealthy) == rpc_errors.UNHEALTHY


def test_a_request_that_is_too_large_for_the_log_has_etcds_words():
    too_large = RequestError(210, "request too large")
    assert translate_error(too_large) == rpc_errors.REQUEST_TOO_LARGE
    assert (
        translate_error(RequestError(300, "no state machine")) == rpc_errors.NOT_CAPABLE
    )


def test_a_refusal_that_was_raised_goes_on_as_it_is():
    assert (
        translate_error(RequestRejected(rpc_errors.EMPTY_KEY)) is rpc_errors.EMPTY_KEY
    )
    assert translate_error(CancelledError()) is rpc_errors.CANCELED


def test_a_fault_of_ours_is_no_refusal():
    assert translate_error(ValueError("x")) is None
