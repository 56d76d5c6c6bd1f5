"""Endpoints in turn, and the members that a cluster says it has."""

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
    In place of connections.

    :ivar says: what each endpoint answers: a status, a document, both, or an exception.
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


def test_the_next_endpoint_is_asked_when_one_fails(wire):
    wire.says = {A: down(A), B: 503}
    assert cluster(wire, A, B, C).send(Request("GET", "/x")).endpoint == C
    assert wire.asked == [A, B, C]


def test_the_endpoint_that_answered_last_is_asked_first(wire):
    wire.says = {A: down(A)}
    asking = cluster(wire, A, B, C)
    asking.send(Request("GET", "/x"))
    asking.send(Request("GET", "/x"))
    assert wire.asked == [A, B, B]


def test_a_status_below_500_is_an_answer(wire):
    wire.says = {A: 404}
    assert cluster(wire, A, B).send(Request("GET", "/x")).status == 404


def test_when_all_fail_each_one_is_heard(wire):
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


def test_what_may_be_sent_once_is_not_sent_to_the_next(wire):
    wire.says = {A: down(A)}
    asking = cluster(wire, A, B)
    with pytest.raises(EndpointFailed, match=f"^dial {A}$"):
        asking.send(Request("PUT", "/x"), once=True)
    assert wire.asked == [A]
    # The next command begins with the next one.
    assert asking.send(Request("PUT", "/x"), once=True).endpoint == B


def test_what_was_never_sent_goes_to_the_next_endpoint(wire):
    wire.says = {A: EndpointFailed(A, "refused", sent=False)}
    assert cluster(wire, A, B).send(Request("PUT", "/x"), once=True).endpoint == B
    wire.says[B] = EndpointFailed(B, "refused, too", sent=False)
    with pytest.raises(EndpointFailed, match="refused, too"):
        cluster(wire, A, B).send(Request("PUT", "/x"), once=True)


def test_an_error_of_the_v3_api_is_told_in_its_own_words(wire):
    wire.says = {A: (503, {"message": "etcdserver: request timed out", "code": 14})}
    with pytest.raises(AllEndpointsFailed, match="etcdserver: request timed out"):
        cluster(wire, A).send(Request("POST", "/v3/kv/range"))


def test_the_end_of_the_time_is_the_end_of_the_turns(wire):
    wire.says = {A: DeadlineExceeded()}
    with pytest.raises(DeadlineExceeded):
        cluster(wire, A, B).send(Request("GET", "/x"))
    assert wire.asked == [A]


def test_each_command_has_all_its_time_a_watch_any_and_several_requests_share_theirs(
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


def test_the_members_urls_take_the_place_of_what_was_given(wire):
    wire.says = {A: members(B, C)}
    asking = cluster(wire, A)
    asking.sync()
    assert asking.endpoints == (B, C)


def test_the_same_urls_in_another_order_leave_everything_as_it_was(wire):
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
def test_https_endpoints_stay_with_https_if_members_have_it(wire, given, listed, taken):
    wire.says = {given[0]: members(*listed)}
    asking = cluster(wire, *given)
    asking.sync()
    assert asking.endpoints == tuple(taken)


@pytest.mark.parametrize(
    "document", [{}, {"members": None}, {"members": []}, {"members": [{"id": "1"}]}]
)
def test_members_without_client_urls_leave_no_endpoint(wire, document):
    wire.says = {A: document}
    with pytest.raises(NoEndpoints):
        cluster(wire, A).sync()


@pytest.mark.parametrize(
    "said",
    [404, 204, [], "text", {"members": 5}, {"members": [5]}, members("http://a b")],
)
def test_what_is_no_list_of_members_changes_nothing(wire, said):
    wire.says = {A: said}
    asking = cluster(wire, A)
    with pytest.raises(InvalidResponse):
        asking.sync()
    assert asking.endpoints == (A,)


def test_no_more_endpoints_are_taken_than_there_may_be(wire):
    many = [f"http://m{number}:1" for number in range(ENDPOINTS_MAX + 5)]
    assert len(cluster(wire, *many).endpoints) == ENDPOINTS_MAX
    wire.says = {A: members(*many)}
    asking = cluster(wire, A)
    asking.sync()
    assert len(asking.endpoints) == ENDPOINTS_MAX


def test_one_endpoint_can_be_asked_beside_the_cluster(wire):
    wire.says = {B: 500}
    asking = cluster(wire, A)
    assert asking.query_endpoint(B, "/health").status == 500
    assert wire.deadlines == [100.0 + TOTAL_SECONDS]
    asking.query_endpoint(B, "/v3/cluster/member/list", b"{}")
    # Whoever answers at an advertised URL gets no password.
    assert [(each.method, each.anonymous) for each in wire.requests] == [
        ("GET", True),
        ("POST", True),
    ]
    with pytest.raises(EndpointFailed):
        asking.query_endpoint("http://a b", "/health")
