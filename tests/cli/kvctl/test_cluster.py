"""Tests for endpoint failover and endpoint discovery in kvctl."""

from __future__ import annotations

import json

import pytest

from kvd.cli.kvctl.cluster import ENDPOINTS_MAX, Cluster
from kvd.cli.kvctl.endpoint import parse_endpoint
from kvd.cli.kvctl.errors import (
    AllEndpointsFailed,
    DeadlineExceeded,
    EndpointFailed,
    InvalidResponse,
    NoEndpoints,
)
from kvd.cli.kvctl.transport import EndpointResponse, Request

TOTAL_SECONDS = 5.0
A, B, C = (f"http://{name}:2379" for name in "abc")


class Wire:
    """
    A fake transport.

    :ivar says: each endpoint's response: a status, a JSON document, both, or an
        exception.
    """

    def __init__(self):
        self.says = {}
        self.asked = []
        self.deadlines = []
        self.requests = []

    def send(self, endpoint, request, deadline):
        self.asked.append(endpoint.url)
        self.deadlines.append(deadline)
        self.requests.append(request)
        said = self.says.get(endpoint.url, 200)
        if isinstance(said, Exception):
            raise said
        if isinstance(said, int):
            return EndpointResponse(endpoint.url, said, {}, b"")
        status, document = said if isinstance(said, tuple) else (200, said)
        return EndpointResponse(endpoint.url, status, {}, json.dumps(document).encode())


@pytest.fixture
def wire():
    return Wire()


def down(url):
    return EndpointFailed(url, f"dial {url}", connection=True)


def cluster(wire, *urls, now=100.0):
    return Cluster(
        [parse_endpoint(url) for url in urls],
        wire,
        total_seconds=TOTAL_SECONDS,
        shuffle=lambda given: given,
        clock=lambda: now,
    )


def members(*urls):
    return {"members": [{"clientURLs": [url]} for url in urls]}


def test_request_fails_over_to_next_endpoint(wire):
    wire.says = {A: down(A), B: 503}
    assert cluster(wire, A, B, C).send(Request("GET", "/x")).endpoint == C
    assert wire.asked == [A, B, C]


def test_last_working_endpoint_is_tried_first(wire):
    wire.says = {A: down(A)}
    asking = cluster(wire, A, B, C)
    asking.send(Request("GET", "/x"))
    asking.send(Request("GET", "/x"))
    assert wire.asked == [A, B, B]


def test_status_below_500_does_not_cause_failover(wire):
    wire.says = {A: 404}
    assert cluster(wire, A, B).send(Request("GET", "/x")).status == 404


def test_error_lists_every_failed_endpoint(wire):
    wire.says = {A: down(A), B: 502, C: 500}
    with pytest.raises(AllEndpointsFailed) as caught:
        cluster(wire, A, B, C).send(Request("GET", "/x"))
    assert caught.value.detail == (
        f"error #0: {A}: dial {A}\n"
        f"error #1: client: etcd member {B} returns server error [Bad Gateway]\n"
        f"error #2: client: etcd member {C} has no leader\n"
    )
    assert not caught.value.connection  # two of them were reached
    assert [each.endpoint for each in caught.value.failures] == [A, B, C]


def test_non_idempotent_request_is_not_retried_on_next_endpoint(wire):
    wire.says = {A: down(A)}
    asking = cluster(wire, A, B)
    with pytest.raises(EndpointFailed, match=f"^dial {A}$"):
        asking.send(Request("PUT", "/x"), once=True)
    assert wire.asked == [A]
    # The next request starts with the next endpoint.
    assert asking.send(Request("PUT", "/x"), once=True).endpoint == B


def test_unsent_non_idempotent_request_fails_over(wire):
    wire.says = {A: EndpointFailed(A, "refused", sent=False)}
    assert cluster(wire, A, B).send(Request("PUT", "/x"), once=True).endpoint == B
    wire.says[B] = EndpointFailed(B, "refused, too", sent=False)
    with pytest.raises(EndpointFailed, match="refused, too"):
        cluster(wire, A, B).send(Request("PUT", "/x"), once=True)


def test_v3_error_message_is_passed_through(wire):
    wire.says = {A: (503, {"message": "etcdserver: request timed out", "code": 14})}
    with pytest.raises(AllEndpointsFailed, match="etcdserver: request timed out"):
        cluster(wire, A).send(Request("POST", "/v3/kv/range"))


def test_deadline_stops_endpoint_failover(wire):
    wire.says = {A: DeadlineExceeded()}
    with pytest.raises(DeadlineExceeded):
        cluster(wire, A, B).send(Request("GET", "/x"))
    assert wire.asked == [A]


def test_deadline_is_per_request_none_for_long_polls_or_shared(
    wire,
):
    asking = cluster(wire, A)
    asking.send(Request("GET", "/x"))
    asking.send(Request("GET", "/x", long_poll=True))
    asking.send(Request("GET", "/x"), deadline=102.0)
    assert asking.deadline() == 100.0 + TOTAL_SECONDS
    assert wire.deadlines == [100.0 + TOTAL_SECONDS, None, 102.0]


def test_a_command_without_endpoints_fails(wire):
    with pytest.raises(NoEndpoints):
        cluster(wire).send(Request("GET", "/x"))


def test_sync_replaces_endpoints_with_member_client_urls(wire):
    wire.says = {A: members(B, C)}
    asking = cluster(wire, A)
    asking.sync()
    assert asking.endpoints == (B, C)


def test_sync_with_same_urls_keeps_order_and_preferred_endpoint(wire):
    wire.says = {A: down(A), B: members(B, A)}
    asking = cluster(wire, A, B)
    asking.sync()
    assert asking.endpoints == (A, B)
    asking.send(Request("GET", "/x"))
    assert wire.asked == [A, B, B]


@pytest.mark.parametrize(
    ("given", "listed", "taken"),
    [
        (["https://a:1"], ["http://b:1", "https://b:2"], ["https://b:2"]),
        (["https://a:1"], ["http://b:1"], ["http://b:1"]),
        (["http://a:1"], ["http://b:1", "https://b:2"], ["http://b:1", "https://b:2"]),
    ],
)
def test_sync_from_https_endpoints_prefers_https_urls(wire, given, listed, taken):
    wire.says = {given[0]: members(*listed)}
    asking = cluster(wire, *given)
    asking.sync()
    assert asking.endpoints == tuple(taken)


@pytest.mark.parametrize(
    "document", [{}, {"members": None}, {"members": []}, {"members": [{"id": "1"}]}]
)
def test_sync_fails_if_members_have_no_client_urls(wire, document):
    wire.says = {A: document}
    with pytest.raises(NoEndpoints):
        cluster(wire, A).sync()


@pytest.mark.parametrize(
    "said",
    [404, 204, [], "text", {"members": 5}, {"members": [5]}, members("http://a b")],
)
def test_invalid_member_list_leaves_endpoints_unchanged(wire, said):
    wire.says = {A: said}
    asking = cluster(wire, A)
    with pytest.raises(InvalidResponse):
        asking.sync()
    assert asking.endpoints == (A,)


def test_number_of_endpoints_is_limited(wire):
    many = [f"http://m{number}:1" for number in range(ENDPOINTS_MAX + 5)]
    assert len(cluster(wire, *many).endpoints) == ENDPOINTS_MAX
    wire.says = {A: members(*many)}
    asking = cluster(wire, A)
    asking.sync()
    assert len(asking.endpoints) == ENDPOINTS_MAX


def test_single_endpoint_query_is_sent_without_credentials(wire):
    wire.says = {B: 500}
    asking = cluster(wire, A)
    assert asking.query_endpoint(B, "/health").status == 500
    assert wire.deadlines == [100.0 + TOTAL_SECONDS]
    asking.query_endpoint(B, "/v3/cluster/member/list", b"{}")
    # Whatever listens at an advertised URL must not receive a password.
    assert [(each.method, each.anonymous) for each in wire.requests] == [
        ("GET", True),
        ("POST", True),
    ]
    with pytest.raises(EndpointFailed):
        asking.query_endpoint("http://a b", "/health")
