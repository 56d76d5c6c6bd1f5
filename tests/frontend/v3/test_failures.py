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
from kvd.raft.messages import ChangeRefusal
from kvd.store.mvcc import refusals
from kvd.store.mvcc.refusals import Refused, Status


@pytest.mark.parametrize(
    ("reason", "refusal"),
    [
        (UnavailableReason.TIMED_OUT, refusals.TIMEOUT),
        (UnavailableReason.LEADER_FAILURE, refusals.TIMEOUT_DUE_TO_LEADER_FAIL),
        (UnavailableReason.CONNECTION_LOST, refusals.TIMEOUT_DUE_TO_CONNECTION_LOST),
        (UnavailableReason.STOPPED, refusals.STOPPED),
        (UnavailableReason.NO_LEADER, refusals.NO_LEADER),
        (UnavailableReason.NO_SPACE, refusals.NO_SPACE),
        (UnavailableReason.TOO_MANY_REQUESTS, refusals.TOO_MANY_REQUESTS),
        (UnavailableReason.FEATURE_LEVEL, refusals.NOT_CAPABLE),
    ],
)
def test_a_member_that_cannot_answer_says_why(reason, refusal):
    assert translate_error(Unavailable(reason, may_take_effect=True)) == refusal


def test_every_reason_of_a_member_has_its_words():
    for reason in UnavailableReason:
        assert translate_error(Unavailable(reason, may_take_effect=False))


def test_a_membership_change_that_is_refused_for_a_moment_may_be_tried_again():
    for reason in ChangeRefusal:
        refusal = translate_error(ReconfigurationRejected(reason.value))
        assert refusal.text.startswith("etcdserver: ")
        if reason.value in refusal.text:
            assert refusal.status == Status.UNAVAILABLE
    unhealthy = ReconfigurationRejected(ChangeRefusal.UNHEALTHY.value)
    assert translate_error(unhealthy) == refusals.UNHEALTHY


def test_a_request_that_is_too_large_for_the_log_has_etcds_words():
    too_large = RequestError(210, "request too large")
    assert translate_error(too_large) == refusals.REQUEST_TOO_LARGE
    assert (
        translate_error(RequestError(300, "no state machine")) == refusals.NOT_CAPABLE
    )


def test_a_refusal_that_was_raised_goes_on_as_it_is():
    assert translate_error(Refused(refusals.EMPTY_KEY)) is refusals.EMPTY_KEY
    assert translate_error(CancelledError()) is refusals.CANCELED


def test_a_fault_of_ours_is_no_refusal():
    assert translate_error(ValueError("x")) is None
