"""Tests for endpoint failover and endpoint discovery in kvctl."""

import json

import pytest

from kvd.cli.kvctl.connection.failover import ENDPOINTS_MAX, Cluster
from kvd.cli.kvctl.connection.transport import ClientRequest, EndpointResponse
from kvd.cli.kvctl.errors import (
    AllEndpointsFailed,
    DeadlineExceeded,
    EndpointFailed,
    InvalidResponse,
)
from kvd.net.endpoint import parse_endpoint
from kvd.net.retry_rules import Verdict
from tests.unit.cli.kvctl.fake_transport import make_context, run_command

TOTAL_SECONDS = 5.0
A, B, C = (f"http://{name}:2379" for name in "abc")


class FakeTransport:
    """
    A fake transport.

    :ivar responses: each endpoint's response: a status, a JSON document, both, or an
        exception.
    """

    def __init__(self):
        self.responses = {}
        self.sent = []
        self.deadlines = []
        self.requests = []

    def send(self, endpoint, request, deadline):
        self.sent.append(endpoint.url)
        self.deadlines.append(deadline)
        self.requests.append(request)
        response = self.responses.get(endpoint.url, 200)
        if isinstance(response, Exception):
            raise response
        if isinstance(response, int):
            return EndpointResponse(endpoint.url, response, {}, b"")
        status, document = response if isinstance(response, tuple) else (200, response)
        return EndpointResponse(endpoint.url, status, {}, json.dumps(document).encode())


@pytest.fixture
def transport():
    return FakeTransport()


def connection_error(url):
    return EndpointFailed(url, f"dial {url}", connection=True)


def cluster(transport, *urls, now=100.0):
    return Cluster(
        [parse_endpoint(url) for url in urls],
        transport,
        total_seconds=TOTAL_SECONDS,
        shuffle=lambda given: given,
        clock=lambda: now,
    )


def members(*urls):
    return {"members": [{"clientURLs": [url]} for url in urls]}


def test_request_fails_over_to_next_endpoint(transport):
    transport.responses = {A: connection_error(A), B: 503}
    assert cluster(transport, A, B, C).send(ClientRequest("GET", "/x")).endpoint == C
    assert transport.sent == [A, B, C]


def test_last_working_endpoint_is_tried_first(transport):
    transport.responses = {A: connection_error(A)}
    client = cluster(transport, A, B, C)
    client.send(ClientRequest("GET", "/x"))
    client.send(ClientRequest("GET", "/x"))
    assert transport.sent == [A, B, B]


def test_request_that_a_stopping_member_cancels_is_repeated_only_if_safe(transport):
    transport.responses = {A: (408, {"code": 1, "message": "context canceled"})}
    assert cluster(transport, A, B).send(ClientRequest("GET", "/x")).endpoint == B
    with pytest.raises(AllEndpointsFailed) as caught:
        cluster(transport, A, B).send(ClientRequest("POST", "/x"), once=True)
    assert [failure.verdict for failure in caught.value.failures] == [Verdict.UNKNOWN]


def test_status_below_500_does_not_cause_failover(transport):
    transport.responses = {A: 404}
    for path in ("/x", "/v2/import"):
        assert cluster(transport, A, B).send(ClientRequest("GET", path)).status == 404


def test_error_lists_every_failed_endpoint(transport):
    transport.responses = {A: connection_error(A), B: 502, C: 500}
    with pytest.raises(AllEndpointsFailed) as caught:
        cluster(transport, A, B, C).send(ClientRequest("GET", "/x"))
    assert str(caught.value) == (
        "every endpoint failed\n"
        f"  {A}: dial {A}\n"
        f"  {B}: HTTP status 502 Bad Gateway\n"
        f"  {C}: HTTP status 500 Internal Server Error"
    )
    assert not caught.value.connection  # two of them were reached
    assert [item.endpoint for item in caught.value.failures] == [A, B, C]


def test_non_idempotent_request_is_not_retried_on_next_endpoint(transport):
    transport.responses = {A: connection_error(A)}
    client = cluster(transport, A, B)
    with pytest.raises(AllEndpointsFailed, match=f"dial {A}"):
        client.send(ClientRequest("PUT", "/x"), once=True)
    assert transport.sent == [A]
    # The next request starts with the next endpoint.
    assert client.send(ClientRequest("PUT", "/x"), once=True).endpoint == B


def test_non_idempotent_request_fails_over_if_it_was_never_sent(transport):
    transport.responses = {A: EndpointFailed(A, "refused", verdict=Verdict.NOT_APPLIED)}
    assert (
        cluster(transport, A, B).send(ClientRequest("PUT", "/x"), once=True).endpoint
        == B
    )
    transport.responses[B] = EndpointFailed(
        B, "refused, too", verdict=Verdict.NOT_APPLIED
    )
    with pytest.raises(AllEndpointsFailed, match="refused, too"):
        cluster(transport, A, B).send(ClientRequest("PUT", "/x"), once=True)


def test_v3_error_message_is_passed_through(transport):
    transport.responses = {
        A: (503, {"message": "etcdserver: request timed out", "code": 14})
    }
    with pytest.raises(AllEndpointsFailed, match=r"2379: request timed out$"):
        cluster(transport, A).send(ClientRequest("POST", "/v3/kv/range"))


def test_failover_to_the_next_endpoint_stops_when_the_deadline_has_passed(transport):
    transport.responses = {A: DeadlineExceeded(A, "late", verdict=Verdict.NOT_APPLIED)}
    with pytest.raises(AllEndpointsFailed):
        cluster(transport, A, B).send(ClientRequest("GET", "/x"))
    assert transport.sent == [A]


def test_command_timeout_applies_except_to_long_polls_and_explicit_deadlines(
    transport,
):
    client = cluster(transport, A)
    client.send(ClientRequest("GET", "/x"))
    client.send(ClientRequest("GET", "/x", long_poll=True))
    client.send(ClientRequest("GET", "/x"), deadline=102.0)
    assert client.deadline() == 100.0 + TOTAL_SECONDS
    assert transport.deadlines == [100.0 + TOTAL_SECONDS, None, 102.0]


@pytest.mark.parametrize("verdict", [Verdict.UNKNOWN, Verdict.NOT_APPLIED])
@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_only_a_write_that_was_sent_may_still_take_effect(transport, method, verdict):
    transport.responses = {A: EndpointFailed(A, "lost", verdict=verdict)}
    with pytest.raises(AllEndpointsFailed) as caught:
        cluster(transport, A).send(ClientRequest(method, "/x"))
    is_unknown = (method, verdict) == ("PUT", Verdict.UNKNOWN)
    assert ("may still take effect" in str(caught.value)) == is_unknown


def test_endpoint_sync_appends_the_members_client_urls(transport):
    transport.responses = {A: members(B, C)}
    client = cluster(transport, A)
    client.sync()
    assert client.endpoints == (A, B, C)


@pytest.mark.parametrize(
    ("given", "taken"), [(f"{A}/kvd", []), ("unix:///run/kvd.sock", [B])]
)
def test_endpoint_sync_stays_at_a_mount_point_but_not_at_a_socket(
    transport, given, taken
):
    transport.responses = {given: members(B)}
    client = cluster(transport, given)
    client.sync()
    assert client.endpoints == (given, *taken)


def test_syncing_an_unchanged_endpoint_list_keeps_the_last_working_endpoint_first(
    transport,
):
    transport.responses = {A: connection_error(A), B: members(B, A)}
    client = cluster(transport, A, B)
    client.sync()
    assert client.endpoints == (B, A)
    client.send(ClientRequest("GET", "/x"))
    assert transport.sent == [A, B, B]


@pytest.mark.parametrize(
    ("given", "listed", "taken"),
    [
        (["https://a:1"], ["http://b:1", "https://b:2"], ["https://b:2"]),
        (["https://a:1"], ["http://b:1"], []),
        (["http://a:1"], ["http://b:1", "https://b:2"], ["http://b:1", "https://b:2"]),
    ],
)
def test_endpoint_sync_drops_http_urls_if_all_given_endpoints_use_https(
    transport, given, listed, taken
):
    transport.responses = {given[0]: members(*listed)}
    client = cluster(transport, *given)
    client.sync()
    assert client.endpoints == (*given, *taken)


@pytest.mark.parametrize(
    "document", [{}, {"members": None}, {"members": []}, {"members": [{"id": "1"}]}]
)
def test_endpoints_remain_if_members_have_no_client_urls(transport, document):
    transport.responses = {A: document}
    client = cluster(transport, A)
    client.sync()
    assert client.endpoints == (A,)


@pytest.mark.parametrize(
    "response",
    [404, 204, [], "text", {"members": 5}, {"members": [5]}, members("http://a b")],
)
def test_invalid_member_list_leaves_endpoints_unchanged(transport, response):
    transport.responses = {A: response}
    client = cluster(transport, A)
    with pytest.raises(InvalidResponse):
        client.sync()
    assert client.endpoints == (A,)


class TwoClusters(FakeTransport):
    """Cluster 1 lists A, B and C, but another cluster listens at B."""

    stranger = B

    def send(self, endpoint, request, deadline):
        response = super().send(endpoint, request, deadline)
        cluster_id = "2" if endpoint.url == self.stranger else "1"
        return response._replace(headers={"x-etcd-cluster-id": cluster_id})


@pytest.mark.parametrize("at_b", [200, EndpointFailed(B, "no response")])
def test_write_skips_a_discovered_url_that_may_lead_to_another_cluster(at_b):
    transport = TwoClusters()
    transport.responses = {A: members(A, B, C), B: at_b}
    client = cluster(transport, A)
    client.sync()
    transport.responses[A] = EndpointFailed(A, "down", verdict=Verdict.NOT_APPLIED)

    for _ in range(2):
        assert client.send(ClientRequest("PUT", "/x"), once=True).endpoint == C

    sent = [
        (url, request.method, request.anonymous)
        for url, request in zip(transport.sent, transport.requests, strict=True)
        if url != A
    ]
    assert sent == [(B, "GET", True), (C, "GET", True), *2 * [(C, "PUT", False)]]


def test_discovered_url_is_checked_again_after_its_member_has_failed():
    transport = TwoClusters()
    transport.responses = {A: members(A, C)}
    client = cluster(transport, A)
    client.sync()
    transport.responses[A] = EndpointFailed(A, "down", verdict=Verdict.NOT_APPLIED)
    assert client.send(ClientRequest("GET", "/x")).endpoint == C
    transport.responses[C] = connection_error(C)
    with pytest.raises(AllEndpointsFailed):
        client.send(ClientRequest("GET", "/x"))
    transport.responses[C], transport.stranger = 200, C
    with pytest.raises(AllEndpointsFailed, match="another cluster listens"):
        client.send(ClientRequest("GET", "/x"))


def test_number_of_endpoints_is_limited(transport):
    many = [f"http://m{number}:1" for number in range(ENDPOINTS_MAX + 5)]
    assert len(cluster(transport, *many).endpoints) == ENDPOINTS_MAX
    transport.responses = {A: members(*many)}
    client = cluster(transport, A)
    client.sync()
    assert len(client.endpoints) == ENDPOINTS_MAX


def test_query_aimed_at_one_specific_endpoint_is_sent_without_credentials(transport):
    transport.responses = {B: 500}
    client = cluster(transport, A)
    assert client.query_endpoint(B, "/health").status == 500
    assert transport.deadlines == [100.0 + TOTAL_SECONDS]
    client.query_endpoint(B, "/v3/cluster/member/list", b"{}")
    # Whatever listens at an advertised URL must not receive a password.
    assert [(item.method, item.anonymous) for item in transport.requests] == [
        ("GET", True),
        ("POST", True),
    ]
    with pytest.raises(EndpointFailed):
        client.query_endpoint("http://a b", "/health")


OVERLOADED = 429, {"code": 8, "message": "etcdserver: too many requests"}


def cluster_with_pauses(transport, pauses, *urls):
    endpoints = [parse_endpoint(url) for url in urls]
    return Cluster(
        endpoints,
        transport,
        total_seconds=TOTAL_SECONDS,
        shuffle=list,
        clock=lambda: sum(pauses),
        pause=pauses.append,
    )


def test_write_to_an_overloaded_member_backs_off_and_then_fails_over(transport):
    transport.responses[A], pauses = OVERLOADED, []
    sender = cluster_with_pauses(transport, pauses, A, B)
    assert sender.send(ClientRequest("POST", "/v3/kv/put"), once=True).endpoint == B
    assert len(pauses) > 2
    assert pauses == sorted(pauses)
    assert sum(pauses) < TOTAL_SECONDS / 2


def test_lasting_overload_is_reported_before_the_deadline(transport):
    transport.responses[A], pauses = OVERLOADED, []
    with pytest.raises(AllEndpointsFailed, match="too many requests"):
        cluster_with_pauses(transport, pauses, A).send(ClientRequest("GET", "/"))
    assert sum(pauses) < TOTAL_SECONDS


@pytest.mark.parametrize(
    "response",
    [
        (429, {"code": 8, "message": "etcdserver: mvcc: database space exceeded"}),
        (404, {"errorCode": 100, "cause": "/rpc not supported for learner"}),
    ],
)
def test_permanent_error_is_not_retried(transport, response):
    transport.responses[A] = response
    assert (
        cluster(transport, A, B).send(ClientRequest("GET", "/")).status == response[0]
    )
    assert transport.sent == [A]


@pytest.mark.parametrize(
    ("line", "attempts"),
    [
        ("get /a", 2),
        ("user get ann", 2),
        ("set /a 1", 1),
        ("update /a 1", 1),
        ("updatedir /a --ttl 5", 1),
        ("user grant ann --roles r", 1),
        ("auth disable", 1),
        ("mk --in-order /a 1", 1),
        ("set /a 1 --swap-with-value 0", 1),
        ("set /a 1 --swap-with-index 5", 1),
        ("setdir /a", 1),
    ],
)
def test_only_idempotent_v2_command_is_repeated_after_a_lost_response(
    transport, line, attempts
):
    transport.responses[A] = EndpointFailed(A, "connection reset")
    context = make_context(line)
    context.cluster = cluster(transport, A, B)
    run_command(context)
    assert len(transport.sent) == attempts


LOCAL = "http://127.0.0.1:2379"


@pytest.mark.parametrize(
    ("given", "advertised", "taken"),
    [
        (A, [[B, LOCAL], [C, LOCAL]], {A, B, C}),
        (A, [[LOCAL]], {A}),
        (A, [[LOCAL], [B]], {A, B}),
        ("http://localhost:1", [[LOCAL], [B]], {"http://localhost:1", B}),
        (
            "http://localhost:1",
            [[LOCAL], ["http://127.0.0.1:1"]],
            {"http://localhost:1", "http://127.0.0.1:1", LOCAL},
        ),
    ],
)
def test_endpoint_sync_takes_loopback_urls_only_from_an_advertised_loopback_url(
    transport, given, advertised, taken
):
    listed = [{"id": "1", "clientURLs": urls} for urls in advertised]
    transport.responses = {given: {"members": listed}}
    client = cluster(transport, given)
    client.sync()
    assert set(client.endpoints) == taken
