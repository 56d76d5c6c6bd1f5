"""Tests the v3 client's backoff when admission control rejects a request."""

import pytest

from kvd.client import Closed, OutcomeUnknown, Overloaded, RequestRejected
from kvd.client.recipes import Lock
from kvd.client.v3 import Put
from kvd.net.admission.control import SHED
from kvd.store.mvcc import rpc_errors
from tests.unit.client.cluster import A, B, FakeResponse, is_pending, result
from tests.unit.client.v3.gateway import PUT

TOO_MANY = rpc_errors.TOO_MANY_REQUESTS.text


def reject(gateway, text=TOO_MANY):
    gateway.last.reply_with(429, {"error": text, "message": text, "code": 8})


def wait_for_retry(gateway):
    """Advance the clock to the next request, and return the delay."""
    start, count = gateway.clock.seconds(), len(gateway.requests)
    while len(gateway.requests) == count:
        (due, *_) = sorted(call.getTime() for call in gateway.clock.getDelayedCalls())
        gateway.clock.advance(due - gateway.clock.seconds())
    return gateway.clock.seconds() - start


def reject_until(gateway, is_done):
    while not is_done():
        count = len(gateway.requests)
        reject(gateway)
        if len(gateway.requests) == count and not is_done():
            wait_for_retry(gateway)


@pytest.mark.parametrize("text", [TOO_MANY, SHED])
def test_write_rejected_by_overload_is_retried_with_growing_delays(gateway, text):
    written = gateway.client().put("k", "v")
    for minimum in (0.05, 0.1, 0.2, 0.4):
        reject(gateway, text)
        assert 0.999 * minimum <= wait_for_retry(gateway) <= 1.5 * minimum
    gateway.respond_to_txn(PUT)
    assert (result(written), set(gateway.endpoints)) == (9, {A})


def test_retry_after_header_sets_the_minimum_retry_delay(gateway):
    gateway.client().put("k", "v")
    response = FakeResponse(429, {"Retry-After": 2})
    gateway.last.outcome.callback(response)
    response.end()
    assert 2 <= wait_for_retry(gateway) <= 3


@pytest.mark.parametrize("error", [rpc_errors.NO_SPACE, rpc_errors.ACCOUNTS_FULL])
def test_permanent_errors_with_status_429_are_not_retried(gateway, error):
    written = gateway.client().put("k", "v")
    reject(gateway, error.text)
    with pytest.raises(RequestRejected) as caught:
        result(written)
    assert not isinstance(caught.value, Overloaded)


def test_persistent_overload_fails_over_and_then_raises_overloaded(gateway):
    written = gateway.client(A, B).put("k", "v")
    reject_until(gateway, lambda: not is_pending(written))
    with pytest.raises(Overloaded, match="too many requests") as caught:
        result(written)
    assert [attempt.endpoint for attempt in caught.value.attempts] == [A, B]
    assert (caught.value.status, caught.value.code) == (429, 8)
    assert gateway.clock.seconds() < 20


def test_overload_after_a_lost_response_leaves_the_outcome_unknown(gateway):
    written = gateway.client(A, B).txn(then=[Put("k", "v")], idempotent=True)
    gateway.last.drop_connection()
    reject_until(gateway, lambda: not is_pending(written))
    with pytest.raises(OutcomeUnknown):
        result(written)


def test_closing_the_client_stops_the_retries_after_overload(gateway):
    client = gateway.client()
    written = client.put("k", "v")
    reject(gateway)
    client.close()
    gateway.clock.advance(1)
    with pytest.raises(Closed):
        result(written)
    assert len(gateway.requests) == 1


def test_lock_keeps_waiting_through_a_long_overload(gateway):
    acquiring = Lock(gateway.client(A), "lock").acquire()
    reject_until(gateway, lambda: gateway.clock.seconds() > 60)
    assert is_pending(acquiring)
