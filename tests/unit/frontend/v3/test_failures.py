"""Translation of internal exceptions into v3 RPC errors."""

import pytest
from twisted.internet.defer import CancelledError

from kvd.errors import (
    ReconfigurationRejected,
    RequestError,
    Unavailable,
    UnavailableReason,
)
from kvd.frontend.v3.failures import translate_error
from kvd.raft.messages import ConfigChangeRejection
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import RequestRejected, Status


@pytest.mark.parametrize(
    ("reason", "rejection"),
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
def test_reasons_for_member_unavailability_map_to_etcds_rpc_errors(reason, rejection):
    assert translate_error(Unavailable(reason, may_take_effect=True)) == rejection


def test_every_reason_for_member_unavailability_has_an_rpc_error():
    for reason in UnavailableReason:
        assert translate_error(Unavailable(reason, may_take_effect=False))


def test_temporarily_rejected_membership_change_maps_to_status_unavailable():
    for reason in ConfigChangeRejection:
        rejection = translate_error(ReconfigurationRejected(reason.value))
        assert rejection.text.startswith("etcdserver: ")
        if reason.value in rejection.text:
            assert rejection.status == Status.UNAVAILABLE
    unhealthy = ReconfigurationRejected(ConfigChangeRejection.UNHEALTHY.value)
    assert translate_error(unhealthy) == rpc_errors.UNHEALTHY


def test_internal_request_errors_map_to_the_matching_etcd_rpc_errors():
    too_large = RequestError(210, "request too large")
    assert translate_error(too_large) == rpc_errors.REQUEST_TOO_LARGE
    assert (
        translate_error(RequestError(300, "no state machine")) == rpc_errors.NOT_CAPABLE
    )


def test_raised_rpc_error_is_passed_through_unchanged():
    assert (
        translate_error(RequestRejected(rpc_errors.EMPTY_KEY)) is rpc_errors.EMPTY_KEY
    )
    assert translate_error(CancelledError()) is rpc_errors.CANCELED


def test_unexpected_exception_is_not_mapped_to_an_rpc_error():
    assert translate_error(ValueError("x")) is None
