"""Tests for ``PendingResponse``, the lightweight substitute for a Deferred."""

import pytest

from kvd.net.http.exchange import PendingResponse, Response, as_value_or_deferred

RESPONSE = Response(200, b"", b"x")


@pytest.fixture
def pending():
    canceled = []
    return PendingResponse(lambda: canceled.append(True)), canceled


def test_pending_response_is_delivered_to_its_listener_only_once(pending):
    pending, canceled = pending
    received = []
    pending.set_listener(received.append)
    pending.deliver(RESPONSE)
    pending.deliver(RESPONSE)
    pending.cancel()
    assert received == [RESPONSE]
    assert canceled == [], "the response was already delivered"


def test_canceled_pending_response_is_not_delivered(pending):
    pending, canceled = pending
    received = []
    pending.set_listener(received.append)
    pending.cancel()
    pending.deliver(RESPONSE)
    assert (received, canceled) == ([], [True])


def test_pending_response_can_be_converted_to_a_deferred(pending):
    pending, _ = pending
    deferred = as_value_or_deferred(pending)
    pending.deliver(RESPONSE)
    assert deferred.result is RESPONSE
    assert as_value_or_deferred(RESPONSE) is RESPONSE


def test_canceling_the_deferred_cancels_the_pending_response(pending):
    pending, canceled = pending
    deferred = as_value_or_deferred(pending)
    deferred.addErrback(lambda _: None)
    deferred.cancel()
    assert canceled == [True]


def test_error_rendering_a_write_response_affects_only_its_client(
    port, logged_failures
):
    """Other writes are applied in the same iteration, and must still get responses."""
    unlucky, other = port.connect(), port.connect()
    unlucky.send("PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: a\r\n\r\n")
    other.send("PUT /v2/keys/b?value=2 HTTP/1.1\r\nHost: a\r\n\r\n")
    keys = port.site._keys
    render = keys._raft_headers
    responses = iter([ZeroDivisionError])

    def headers(index):
        for error in responses:
            raise error
        return render(index)

    keys._raft_headers = headers
    port.settle()
    assert b"500 Internal Server Error" in unlucky.output
    assert b"201 Created" in other.output
    assert [logged_failure.type for logged_failure in logged_failures] == [
        ZeroDivisionError
    ]
    logged_failures.clear()
