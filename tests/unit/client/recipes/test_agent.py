"""Tests instance selection and failover for ``service://`` requests."""

import gc
import io
import json

import attrs
import pytest
from treq.client import HTTPClient
from twisted.internet import defer, error
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure
from twisted.web.client import FileBodyProducer, ResponseNeverReceived
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgent, IBodyProducer
from zope.interface import implementer
from zope.interface.verify import verifyObject

from kvd.client import Closed, LimitExceeded
from kvd.client.recipes import (
    LeastRequests,
    NoInstance,
    Outliers,
    ServiceAgent,
    ServiceRegistry,
)
from kvd.client.v3 import PermissionDenied
from tests.unit.client.cluster import A, FakeResponse, result
from tests.unit.client.recipes.wire import cancel
from tests.unit.client.v3.gateway import FakeGateway, kv, line


@pytest.fixture
def cluster():
    return FakeGateway()


def node(name, revision, address=None):
    value = json.dumps({"address": address or f"{name}:80"})
    return kv(f"/services/web/{name}", value, revision)


def respond_with_listing(cluster, *nodes):
    cluster.respond(50, kvs=nodes)


class Redirected(FakeResponse):
    """A fake response that may follow a redirect."""

    def setPreviousResponse(self, response):
        self.previousResponse = response


@attrs.define(eq=False)
class SentRequest:
    """A recorded request to an instance, which the test responds to or fails."""

    method: bytes
    url: str
    headers: Headers | None
    body: IBodyProducer | None
    outcome: Deferred
    cancelled: bool = False

    def send_headers(self, code=200, **headers):
        response = Redirected(code, headers)
        self.outcome.callback(response)
        return response

    def refuse(self):
        self.outcome.errback(error.ConnectionRefusedError())

    def drop_connection(self):
        self.outcome.errback(ResponseNeverReceived([Failure(error.ConnectionLost())]))


@implementer(IAgent)
class FakeAgent:
    """A fake Twisted agent that records requests instead of sending them."""

    def __init__(self):
        self.sent = []

    def request(self, method, uri, headers=None, bodyProducer=None):
        def cancel(deferred):
            sent.cancelled = True
            # Simulate cancellation during the connection attempt.
            deferred.errback(error.ConnectError())

        sent = SentRequest(
            method, uri.decode(), headers, bodyProducer, Deferred(cancel)
        )
        self.sent.append(sent)
        return sent.outcome

    @property
    def last(self):
        return self.sent[-1]

    @property
    def hosts(self):
        return [request.url.split("/")[2].partition(":")[0] for request in self.sent]


@pytest.fixture
def network():
    return FakeAgent()


@pytest.fixture
def registry(cluster):
    return ServiceRegistry(cluster.client(A))


@pytest.fixture
def agent(registry, network):
    return ServiceAgent(registry, network)


def request_with_instances(cluster, agent, *nodes):
    """Send a first request, and respond to its lookup with these instances."""
    pending = agent.request(b"GET", b"service://web/")
    respond_with_listing(cluster, *nodes)
    return pending


def request_service(agent, path="/", method=b"GET", **more):
    return agent.request(method, b"service://web" + path.encode(), **more)


def test_first_request_waits_until_the_service_instances_are_listed(
    cluster, agent, network
):
    headers = Headers({"X-A": ["b"]})
    pending = agent.request(b"PUT", b"service://web/a/%20b?c=d", headers)
    assert not network.sent
    respond_with_listing(cluster, node("w1", 7, "10.0.0.1:80"))
    assert (network.last.method, network.last.url) == (
        b"PUT",
        "http://10.0.0.1:80/a/%20b?c=d",
    )
    assert network.last.headers == headers
    network.last.send_headers(201)
    assert result(pending).code == 201
    assert [item.id for item in agent.instances("web")] == ["w1"]
    assert agent.instances("other") == ()
    verifyObject(IAgent, agent)


def test_requests_are_balanced_round_robin(cluster, agent, network):
    request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    for _ in range(3):
        request_service(agent)
    assert network.hosts == ["w1", "w2", "w1", "w2"]


def test_instance_address_may_be_a_url_with_a_path(cluster, agent, network):
    request_with_instances(cluster, agent, node("w1", 7, "https://w1.example/base/"))
    assert network.last.url == "https://w1.example/base/"
    request_service(agent, "/x")
    assert network.last.url == "https://w1.example/base/x"


def test_plain_http_url_is_passed_to_the_underlying_agent(agent, network):
    agent.request(b"GET", b"http://elsewhere/a")
    assert network.last.url == "http://elsewhere/a"


def test_requests_follow_instances_as_they_register_and_expire(cluster, agent, network):
    request_with_instances(cluster, agent, node("w1", 7))
    watch = cluster.last.send_headers()
    watch.send_chunk(line(51, {"type": "DELETE", "kv": node("w1", 51)}))
    with pytest.raises(NoInstance, match="no instance of web is registered"):
        result(request_service(agent))
    watch.send_chunk(line(52, {"kv": node("w2", 52)}))
    request_service(agent)
    assert network.hosts == ["w1", "w2"]


def test_unsent_request_is_retried_on_another_instance(cluster, agent, network):
    pending = request_with_instances(
        cluster, agent, node("w1", 7), node("w2", 8), node("w3", 9)
    )
    network.last.refuse()
    network.last.refuse()
    assert network.hosts == ["w1", "w2", "w3"]
    network.last.send_headers(200)
    assert result(pending).code == 200
    # The failed instances are ejected.
    request_service(agent)
    request_service(agent)
    assert network.hosts[3:] == ["w3", "w3"]


@pytest.mark.parametrize("method", [b"GET", b"POST"])
def test_possibly_sent_request_is_not_retried(cluster, agent, network, method):
    request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    pending = request_service(agent, method=method)
    network.last.drop_connection()
    with pytest.raises(ResponseNeverReceived):
        result(pending)
    assert network.hosts == ["w1", "w2"]


def test_error_of_last_instance_is_raised_when_all_fail(cluster, agent, network):
    pending = request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    network.last.refuse()
    network.last.refuse()
    with pytest.raises(error.ConnectionRefusedError):
        result(pending)
    # All instances are ejected, so the agent uses them anyway.
    request_service(agent)
    assert len(network.sent) == 3


def test_number_of_instances_tried_per_request_is_limited(cluster, registry, network):
    agent = ServiceAgent(registry, network, attempts_max=2)
    pending = request_with_instances(
        cluster, agent, *(node(f"w{number}", 7) for number in range(5))
    )
    network.last.refuse()
    network.last.refuse()
    with pytest.raises(error.ConnectionRefusedError):
        result(pending)
    assert len(network.sent) == 2


def test_request_is_not_retried_once_its_body_has_started_to_be_sent(
    cluster, agent, network
):
    request_with_instances(
        cluster, agent, *(node(f"w{number}", 7) for number in range(4))
    )

    def body():
        return FileBodyProducer(io.BytesIO(b"x" * 10), cooperator=IdleCooperator())

    pending = request_service(agent, method=b"POST", bodyProducer=body())
    network.last.refuse()
    assert network.last.body.length == 10
    network.last.body.startProducing(None)
    network.last.body.pauseProducing()
    network.last.body.resumeProducing()
    network.last.body.stopProducing()
    network.last.refuse()
    with pytest.raises(error.ConnectionRefusedError):
        result(pending)
    assert len(network.sent) == 3


class IdleCooperator:
    """A fake cooperator and task that never read the body."""

    def cooperate(self, _):
        return self

    def whenDone(self):
        return Deferred()

    def pause(self): ...

    def resume(self): ...

    def stop(self): ...


def test_instance_that_returns_503_is_ejected_from_load_balancing(
    cluster, agent, network
):
    pending = request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    network.last.send_headers(503)
    assert result(pending).code == 503
    for _ in range(3):
        request_service(agent)
    assert network.hosts == ["w1", "w2", "w2", "w2"]
    cluster.clock.advance(1)
    pending = request_service(agent)
    network.last.send_headers(404)
    request_service(agent)
    request_service(agent)
    assert network.hosts[4:] == ["w1", "w2", "w1"]


def test_instance_that_times_out_is_ejected_from_load_balancing(
    cluster, registry, network
):
    agent = ServiceAgent(registry, network, response_seconds=3)
    pending = request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    cluster.clock.advance(3)
    with pytest.raises(defer.TimeoutError, match="within 3 s"):
        result(pending)
    assert network.last.cancelled
    request_service(agent)
    request_service(agent)
    # The request is not retried, because it may have been applied.
    assert network.hosts == ["w1", "w2", "w2"]


def test_canceled_request_is_not_retried_or_counted_as_failure(cluster, agent, network):
    request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    pending = request_service(agent)
    pending.cancel()
    with pytest.raises(CancelledError):
        result(pending)
    assert network.last.cancelled
    assert network.hosts == ["w1", "w2"]
    request_service(agent)
    request_service(agent)
    assert network.hosts[2:] == ["w1", "w2"]


def test_request_counts_as_in_flight_until_its_body_is_complete(
    cluster, registry, network
):
    agent = ServiceAgent(registry, network, picker=LeastRequests)
    client = HTTPClient(agent)
    first = request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    network.last.send_headers(200)
    kept = result(first)  # keep the response without reading its body
    second = client.get("service://web/", reactor=cluster.clock)
    texts = []
    second.addCallback(lambda reply: reply.text()).addCallback(texts.append)
    response = network.last.send_headers(200, **{"Content-Type": "text/plain"})
    response.send_chunk(b"all ")
    request_service(agent)
    network.last.send_headers(200)
    response.send_chunk(b"of it")
    assert not texts
    response.end()
    assert texts == ["all of it"]
    request_service(agent)
    assert network.hosts[:3] == ["w1", "w2", "w1"]
    assert network.hosts[3] == "w2", "one response is complete"
    assert kept.code == 200


def test_garbage_collected_response_no_longer_counts_as_in_flight(
    cluster, registry, network
):
    agent = ServiceAgent(registry, network, picker=LeastRequests)
    pending = request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    network.last.send_headers(200)
    result(pending)
    del pending
    network.sent.clear()
    gc.collect()
    loads = agent._services["web"].balancer._current_instance_loads()
    assert [load.in_flight for load in loads] == [0, 0]


def test_dropped_response_counts_as_in_flight_while_its_body_is_being_read(
    cluster, registry, network
):
    agent = ServiceAgent(registry, network, picker=LeastRequests)
    pending = request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    response = network.last.send_headers(200)
    result(pending).deliverBody(Protocol())
    del pending
    gc.collect()
    cancel(request_service(agent))
    request_service(agent)
    assert network.hosts == ["w1", "w2", "w2"]
    response.end()


def test_request_with_an_empty_response_body_stops_counting_as_in_flight_at_once(
    cluster, registry, network
):
    agent = ServiceAgent(registry, network, picker=LeastRequests)
    pending = request_with_instances(cluster, agent, node("w1", 7))
    response = FakeResponse(204, {})
    response.length = 0
    network.last.outcome.callback(response)
    reply = result(pending)
    loads = agent._services["web"].balancer._current_instance_loads()
    assert (reply.code, loads[0].in_flight) == (204, 0)


@pytest.mark.parametrize(
    ("location", "url", "is_authorized"),
    [
        ("/new?a=b#top", "http://10.0.0.1:80/new?a=b", True),
        ("http://10.0.0.2:80/new", "http://10.0.0.2:80/new", True),
        ("http://10.0.0.1:8080/new", "http://10.0.0.1:8080/new", False),
        ("//example.com/new", "http://example.com/new", False),
    ],
)
def test_redirect_keeps_the_authorization_only_within_the_service(
    cluster, agent, network, location, url, is_authorized
):
    HTTPClient(agent).get("service://web/old", auth=("a", "b"), reactor=cluster.clock)
    respond_with_listing(
        cluster, node("w1", 7, "10.0.0.1:80"), node("w2", 8, "10.0.0.2:80")
    )
    network.last.send_headers(302, Location=location)
    assert network.last.url == url
    assert network.last.headers.hasHeader("Authorization") == is_authorized


def test_relative_redirect_goes_to_the_same_instance(cluster, agent, network):
    client = HTTPClient(agent)
    pending = client.get("service://web/old?a=b", reactor=cluster.clock)
    respond_with_listing(
        cluster, node("w1", 7, "10.0.0.1:80"), node("w2", 8, "10.0.0.2:80")
    )
    network.last.send_headers(302, Location="/new")
    assert network.last.url == "http://10.0.0.1:80/new"
    network.last.send_headers(200)
    reply = result(pending)
    assert (reply.code, reply.history()[0].code) == (200, 302)


def test_location_of_a_created_resource_names_its_instance(cluster, agent, network):
    pending = request_with_instances(cluster, agent, node("w1", 7))
    network.last.send_headers(201, Location="/new")
    assert result(pending).headers.getRawHeaders("Location") == ["http://w1:80/new"]


def test_request_times_out_waiting_for_the_instance_list(cluster, registry, network):
    agent = ServiceAgent(registry, network, ready_seconds=2)
    pending = request_service(agent)
    cluster.clock.advance(2)
    with pytest.raises(NoInstance, match="timed out loading"):
        result(pending)
    pending = request_service(agent)
    respond_with_listing(cluster, node("w1", 7))
    network.last.send_headers(200)
    assert result(pending).code == 200


def test_denied_instance_lookup_is_retried_by_the_next_request(cluster, agent, network):
    first, second = request_service(agent), request_service(agent)
    cluster.refuse(403, 7, "etcdserver: permission denied")
    for pending in (first, second):
        with pytest.raises(PermissionDenied):
            result(pending)
    request_service(agent)
    respond_with_listing(cluster, node("w1", 7))
    assert network.hosts == ["w1"]


def test_numbers_of_pending_requests_and_tracked_services_are_limited(
    cluster, registry, network
):
    agent = ServiceAgent(registry, network, pending_max=2, services_max=1)
    pending = request_with_instances(cluster, agent, node("w1", 7))
    with pytest.raises(LimitExceeded, match="1 services"):
        result(agent.request(b"GET", b"service://other/"))
    request_service(agent)
    with pytest.raises(LimitExceeded, match="2 requests"):
        result(request_service(agent))
    network.sent[0].send_headers(200)
    assert result(pending).code == 200
    request_service(agent)
    assert len(network.sent) == 3


def test_closing_the_agent_stops_its_watches(cluster, agent, network):
    request_with_instances(cluster, agent, node("w1", 7))
    agent.close()
    assert cluster.last.cancelled
    pending = request_service(agent)
    agent.close()
    with pytest.raises(Closed):
        result(pending)


def test_outlier_policy_and_failure_statuses_are_configurable(
    cluster, registry, network
):
    agent = ServiceAgent(
        registry,
        network,
        outliers=Outliers(failures_max=2),
        failure_statuses=frozenset({500}),
    )
    request_with_instances(cluster, agent, node("w1", 7), node("w2", 8))
    network.last.send_headers(503)
    request_service(agent)
    network.last.send_headers(500)
    request_service(agent)
    network.last.send_headers(500)
    request_service(agent)
    network.last.send_headers(500)
    request_service(agent)
    assert network.hosts == ["w1", "w2", "w1", "w2", "w1"]


def test_exception_from_the_underlying_agent_fails_the_request(cluster, registry):
    @implementer(IAgent)
    class Broken:
        def request(self, *_):
            raise ValueError("no such port")

    agent = ServiceAgent(registry, Broken())
    pending = request_with_instances(cluster, agent, node("w1", 7))
    with pytest.raises(ValueError, match="no such port"):
        result(pending)


def test_immediate_response_leaves_no_timeout_timer_behind(cluster, registry):
    @implementer(IAgent)
    class Quick:
        def request(self, *_):
            return succeed(FakeResponse(200, {}))

    agent = ServiceAgent(registry, Quick(), response_seconds=1)
    assert result(request_with_instances(cluster, agent, node("w1", 7))).code == 200
    assert not [
        timer for timer in cluster.clock.getDelayedCalls() if timer.getTime() <= 1
    ]
