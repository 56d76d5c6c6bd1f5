"""When a client may send a request again."""

import json

import pytest

from kvd.errors import UnavailableReason
from kvd.net.retry_rules import Verdict, backoff_seconds, classify_response
from kvd.store.mvcc import rpc_errors
from tests.support.client_port import Port, parse_responses

LEARNER = rpc_errors.NOT_SUPPORTED_FOR_LEARNER.text


@pytest.mark.parametrize(
    ("status", "document", "verdict"),
    [
        (200, {"code": 9, "message": LEARNER}, Verdict.FINAL),
        (412, {"code": 9, "message": LEARNER}, Verdict.NOT_APPLIED),
        (503, {"error": {"grpc_code": 14, "message": LEARNER}}, Verdict.NOT_APPLIED),
        (412, {"errorCode": 101, "cause": LEARNER}, Verdict.FINAL),
        (429, {"code": 8, "message": "too many requests"}, Verdict.OVERLOADED),
        (429, {"code": 8, "message": rpc_errors.NO_SPACE.text}, Verdict.FINAL),
        (503, {"code": 14, "message": "request timed out"}, Verdict.UNKNOWN),
        (503, {"code": 14, "message": rpc_errors.NO_LEADER.text}, Verdict.NO_LEADER),
        (500, {"message": rpc_errors.ELECTION_NO_LEADER.text}, Verdict.UNKNOWN),
        (412, {"errorCode": 101, "cause": rpc_errors.NO_LEADER.text}, Verdict.FINAL),
        (502, "<html>", Verdict.UNKNOWN),
        (408, {"code": 1, "message": "the connection is closing"}, Verdict.UNKNOWN),
        (499, {"code": 1, "message": "context canceled"}, Verdict.UNKNOWN),
        (408, {"error": {"grpc_code": 1, "message": "canceled"}}, Verdict.UNKNOWN),
    ],
)
def test_verdict_on_a_response(status, document, verdict):
    assert classify_response(status, json.dumps(document).encode()) is verdict


def test_write_is_repeated_only_if_it_had_no_effect():
    safe = {verdict for verdict in Verdict if verdict.allows_retry(idempotent=False)}
    assert safe == {Verdict.OVERLOADED, Verdict.NOT_APPLIED, Verdict.NO_LEADER}


def test_overload_backoff_is_capped_unless_the_server_requests_more():
    assert [backoff_seconds(count) for count in (0, 1, 9999)] == [0.05, 0.1, 2]
    assert backoff_seconds(0, "7") == 7


@pytest.mark.parametrize("reason", ["DISK_STALLED", "FULL_DISK_STALLED"])
def test_write_that_a_stalled_member_rejected_may_be_sent_to_another(reason):
    body = json.dumps({"message": UnavailableReason[reason].value}).encode()
    assert classify_response(503, body) is Verdict.NOT_APPLIED
    assert classify_response(412, body) is Verdict.FINAL  # It only quotes a value.


def test_write_that_a_full_member_rejects_may_go_to_another():
    port = Port(connections_max=1)
    port.connect()
    output, _ = port.fetch(b"PUT /v2/keys/a HTTP/1.1\r\nHost: kvd\r\n\r\n")
    (response,) = parse_responses(output, ["PUT"])
    assert classify_response(response.status, response.body) is Verdict.NOT_APPLIED


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (500, b"too many connections"),
        (502, b"too many connections"),
        (503, b"too many connections\n"),
        (503, b"upstream has too many connections"),
    ],
)
def test_response_that_only_resembles_a_full_member_has_an_unknown_outcome(
    status, body
):
    assert classify_response(status, body) is Verdict.UNKNOWN
