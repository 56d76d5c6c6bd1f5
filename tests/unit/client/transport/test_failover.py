"""Tests when a request fails over to the next endpoint, and when it must not."""

import pytest
from OpenSSL.SSL import Error as OpenSslError
from twisted.internet.defer import CancelledError, DeferredList
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone, ResponseFailed, ResponseNeverReceived

import kvd.client
from kvd.client import (
    BadResponse,
    ClientError,
    Closed,
    LimitExceeded,
    Limits,
    NoResponse,
    OutcomeUnknown,
    v2,
    v3,
)
from kvd.client.v2 import KeyNotFound
from kvd.net.http_client import describe_failure
from tests.unit.client.cluster import A, B, C, error_body, event, is_pending, result

WRITES = {
    "set": lambda client: client.set("/k", "v"),
    "create": lambda client: client.create("/k", "v"),
    "update": lambda client: client.update("/k", "v"),
    "delete": lambda client: client.delete("/k"),
    "refresh": lambda client: client.refresh("/k", 3),
    "swap": lambda client: client.compare_and_swap("/k", "v", prev_index=1),
    "compare_and_delete": lambda client: client.compare_and_delete("/k", prev_index=1),
    "create_in_order": lambda client: client.create_in_order("/k", "v"),
    "mkdir": lambda client: client.mkdir("/k"),
    "rmdir": lambda client: client.rmdir("/k"),
    "member": lambda client: client.members.remove("1"),
    "user": lambda client: client.auth.remove_user("ann"),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_that_was_not_sent_goes_to_the_next_endpoint(cluster, write):
    write(cluster.client())
    cluster.last.refuse()
    assert cluster.endpoints == [A, B]


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_write_with_lost_response_is_not_resent(cluster, write):
    written = write(cluster.client())
    cluster.last.drop_connection()
    with pytest.raises(OutcomeUnknown) as caught:
        result(written)
    assert cluster.endpoints == [A]
    assert [attempt.endpoint for attempt in caught.value.attempts] == [A]


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_write_that_gets_status_500_has_unknown_outcome(cluster, write):
    written = write(cluster.client())
    cluster.last.reply_with(500, error_body(300, "Raft Internal Error", "timed out", 0))
    with pytest.raises(OutcomeUnknown, match=r"status 500.*timed out"):
        result(written)
    assert cluster.endpoints == [A]


def test_write_with_truncated_response_has_unknown_outcome(cluster):
    written = cluster.client().set("/k", "v")
    response = cluster.last.send_headers(200)
    response.send_chunk(b'{"act')
    response.end(ConnectionLost())
    with pytest.raises(OutcomeUnknown):
        result(written)
    assert cluster.endpoints == [A]


@pytest.mark.parametrize(
    ("error", "description"),
    [
        (ResponseDone("Response body fully received"), "the server closed the stream"),
        (
            ResponseNeverReceived([Failure(ConnectionDone())]),
            "the connection was closed",
        ),
        (
            ResponseFailed([Failure(ConnectionLost()), Failure(ValueError("decoder"))]),
            "the connection was closed",
        ),
    ],
)
def test_closed_connection_is_described_without_parser_details(error, description):
    assert describe_failure(Failure(error)) == description


def test_error_page_of_a_proxy_is_reported_on_one_line(cluster):
    written = cluster.client().set("/k", "v")
    cluster.last.reply_with(502, b"<html>\r\nBad Gateway\r\n</html>\r\n")
    with pytest.raises(OutcomeUnknown, match="502: <html> Bad Gateway </html>"):
        result(written)


def test_a_read_is_tried_once_at_each_endpoint(cluster):
    read = cluster.client().get("/k")
    cluster.last.refuse()
    cluster.last.drop_connection()
    cluster.last.reply_with(500, b"no")
    assert cluster.endpoints == [A, B, C]
    with pytest.raises(NoResponse) as caught:
        result(read)
    assert [attempt.endpoint for attempt in caught.value.attempts] == [A, B, C]
    assert [attempt.problem for attempt in caught.value.attempts][2] == "status 500: no"


def test_endpoint_that_responded_last_is_tried_first(cluster):
    client = cluster.client()
    read = client.get("/k")
    cluster.last.refuse()
    cluster.last.reply_with(200, event("get"))
    assert result(read).endpoint == B
    client.set("/k", "v")
    assert cluster.last.endpoint == B
    assert client.endpoints == (B, C, A)


def test_error_response_does_not_cause_failover(cluster):
    read = cluster.client().get("/k")
    cluster.last.reply_with(404, error_body(100, "Key not found"))
    with pytest.raises(KeyNotFound):
        result(read)
    assert cluster.endpoints == [A]


def test_read_fails_over_when_an_endpoint_times_out(cluster):
    client = cluster.client(limits=Limits(request_seconds=3))
    read = client.get("/k")
    cluster.clock.advance(2.9)
    assert cluster.endpoints == [A]
    cluster.clock.advance(0.1)
    assert cluster.requests[0].cancelled
    assert cluster.endpoints == [A, B]
    response = cluster.last.send_headers(200)
    cluster.clock.advance(3)
    assert response.dropped
    response.end(ConnectionLost())
    assert cluster.endpoints == [A, B, C]
    cluster.last.reply_with(200, event("get"))
    assert result(read).endpoint == C
    assert not cluster.clock.getDelayedCalls()


def test_request_timeout_covers_headers_and_body_together(cluster):
    client = cluster.client(limits=Limits(request_seconds=3))
    client.get("/k")
    cluster.clock.advance(2)
    response = cluster.last.send_headers(200)
    cluster.clock.advance(1)
    assert response.dropped


def test_oversized_response_is_dropped_without_failover(cluster):
    client = cluster.client(A, B, limits=Limits(body_bytes_max=10))
    for send_request in (lambda: client.set("/k", "v"), lambda: client.get("/k")):
        pending = send_request()
        response = cluster.last.send_headers(200)
        response.send_chunk(b"x" * 10)
        assert is_pending(pending)
        response.send_chunk(b"x")
        assert response.dropped
        # Any other member would send the same oversized response.
        with pytest.raises(BadResponse, match="larger than 10 bytes"):
            result(pending)


def test_malformed_response_raises_bad_response(cluster):
    for document in (b"<html>", b"[]", b'{"action": 1}', b"[" * 100_000):
        read = cluster.client().get("/k")
        cluster.last.reply_with(200, document)
        with pytest.raises(BadResponse):
            result(read)


def test_canceling_aborts_the_request_without_failover(cluster):
    read = cluster.client().get("/k")
    read.cancel()
    with pytest.raises(CancelledError):
        result(read)
    assert cluster.last.cancelled
    assert cluster.endpoints == [A]
    read = cluster.client().get("/k")
    response = cluster.last.send_headers(200)
    read.cancel()
    with pytest.raises(CancelledError):
        result(read)
    assert response.dropped
    response.end(ConnectionLost())


def test_write_fails_over_after_a_failed_tls_handshake(cluster):
    written = cluster.client("https://a", "https://b").set("/k", "v")
    reason = [("SSL routines", "", "certificate verify failed")]
    rejected = ResponseNeverReceived([Failure(OpenSslError(reason))])
    cluster.last.outcome.errback(rejected)
    cluster.last.outcome.errback(rejected)
    with pytest.raises(NoResponse, match="TLS: certificate verify failed"):
        result(written)
    assert cluster.endpoints == ["https://a:443", "https://b:443"]


def test_tls_error_after_the_handshake_gives_unknown_outcome(cluster):
    for args in (([("", "", "bad record mac")],), (), (-1, "Unexpected EOF")):
        written = cluster.client().set("/k", "v")
        failure = Failure(OpenSslError(*args))
        cluster.last.outcome.errback(ResponseNeverReceived([failure]))
        with pytest.raises(OutcomeUnknown, match="TLS"):
            result(written)


def test_requests_above_the_limit_wait_in_a_bounded_queue(cluster):
    client = cluster.client(limits=Limits(pending_max=1, queued_max=2))
    first, canceled, _ = (client.get(key) for key in "abc")
    with pytest.raises(LimitExceeded):
        result(client.get("d"))
    canceled.addErrback(lambda _: None).cancel()
    assert len(cluster.requests) == 1
    cluster.last.reply_with(200, event("get"))
    result(first)
    targets = [request.target for request in cluster.requests]
    assert targets == [f"/v2/keys/{key}?quorum=true" for key in "ac"]


def test_long_queue_fails_together_in_an_outage(cluster):
    client = cluster.client(A)
    writes = [client.set("/k", "v") for _ in range(2000)]
    outcomes = DeferredList(writes, consumeErrors=True)
    cluster.clock.pump([10] * 4)
    unsent = [error for _, error in result(outcomes) if error.check(NoResponse)]
    assert len(unsent) == 2000 - len(cluster.requests) > 1800


def test_write_fails_over_from_a_learner(cluster):
    cluster.client().set("/k", "v")
    message = "etcdserver: rpc not supported for learner"
    cluster.last.reply_with(412, {"code": 9, "message": message})
    assert cluster.endpoints == [A, B]


def test_closed_client_sends_no_requests(cluster):
    client = cluster.client()
    read = client.get("/k")
    result(client.close())
    cluster.last.refuse()
    for member in (read, client.set("/k", "v"), client.members.list()):
        with pytest.raises(Closed):
            result(member)
    assert cluster.endpoints == [A]


def test_observer_callback_is_called_for_each_request_attempt(cluster):
    seen = []

    def observe(endpoint, request):
        seen.append((endpoint, request.method, request.target, request.body))

    cluster.client(observe=observe).set("/k", "v")
    cluster.last.refuse()
    tried = ("PUT", "/v2/keys/k", b"value=v")
    assert seen == [(A, *tried), (B, *tried)]


@pytest.mark.parametrize("package", [kvd.client, v2, v3])
def test_all_client_error_classes_are_exported(package):
    found = [ClientError]
    for kind in found:
        found += kind.__subclasses__()
    module = f"{package.__name__}.errors"
    names = {item.__name__ for item in found if item.__module__ == module}
    assert names
    assert names <= set(package.__all__)
