"""Redirects, limits and timeouts of discovery, against an in-memory web server."""

import pytest
from treq.testing import RequestTraversalAgent
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.error import (
    ConnectError,
    ConnectionLost,
    DNSLookupError,
)
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from twisted.web.client import Agent, ProxyAgent, ResponseFailed
from twisted.web.http_headers import Headers
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET

from kvd.bootstrap.discovery.failures import DiscoveryFailed, Unreachable
from kvd.bootstrap.discovery.registry import BYTES_MAX, RegistryV2
from kvd.bootstrap.discovery.transport import REDIRECTS_MAX, make_v2_agent
from kvd.config import Config

CREATED = b'{"action":"create","node":{"createdIndex":17}}'


def register(url, agent, clock, proxy=""):
    registry = RegistryV2(Config(discovery=url, discovery_proxy=proxy), clock, agent)
    return Deferred.fromCoroutine(registry.register("id", "a"))


class Server(Resource):
    """A resource whose behavior is selected by the request path."""

    isLeaf = True

    def __init__(self):
        super().__init__()
        self.seen = []

    def render(self, request):
        path = request.path.decode()
        self.seen.append((request.method, path))
        request.setHeader("X-Etcd-Index", "17")
        match path.removesuffix("/id").strip("/").split("/"):
            case ["moved", status, *rest]:
                request.setResponseCode(int(status))
                request.setHeader("Location", "/" + "/".join(rest) + "/id")
                return b"there"
            case ["loop"]:
                request.setResponseCode(302)
                request.setHeader("Location", "/loop")
            case ["ftp"]:
                request.setResponseCode(302)
                request.setHeader("Location", "ftp://elsewhere/")
            case ["long", size]:
                return CREATED.ljust(int(size))
            case ["slow"]:
                return NOT_DONE_YET
            case ["half"]:
                request.setHeader("Content-Length", "10")
                request.write(b"half")
                return NOT_DONE_YET
            case ["keys"]:
                assert b"value=a" in request.content.read()
                return CREATED
        return b""


class PendingFetch:
    def __init__(self, path, server=None, proxy=""):
        self.server = server or Server()
        self.agent = RequestTraversalAgent(self.server)
        self.clock = Clock()
        self.result = None
        self.fetching = register(f"http://d{path}", self.agent, self.clock, proxy)
        self.fetching.addBoth(self.on_result)
        self.agent.flush()

    def on_result(self, result):
        self.result = getattr(result, "value", result)


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_redirect_is_followed_with_the_same_method_and_form(status):
    pending = PendingFetch(f"/moved/{status}/keys")
    assert pending.result == 17
    assert pending.server.seen[-1] == (b"PUT", "/keys/id")


def test_redirect_loop_fails_after_the_maximum_number_of_redirects():
    pending = PendingFetch("/loop")
    assert isinstance(pending.result, DiscoveryFailed)
    assert "too many redirects" in str(pending.result)
    assert len(pending.server.seen) == REDIRECTS_MAX + 1


def test_redirect_to_a_non_http_scheme_is_rejected():
    pending = PendingFetch("/ftp")
    assert str(pending.result) == "discovery: redirected to ftp://elsewhere/"


def test_redirect_to_https_is_rejected_when_using_a_proxy():
    """Twisted's agent would send the request to the proxy in plain text."""
    server = Server()
    server.render = lambda request: (
        request.setResponseCode(302)
        or request.setHeader("Location", "https://safe/token")
        or b""
    )
    pending = PendingFetch("/", server=server, proxy="http://p:1")
    assert str(pending.result) == (
        "discovery: redirected to https://safe/token, but discovery-proxy does not "
        "support https"
    )


@pytest.mark.parametrize("place", ["http://[::1", "http://[x]/", "http://a b/"])
def test_redirect_to_an_invalid_url_fails_discovery(place):
    server = Server()
    server.render = lambda request: (
        request.setResponseCode(302) or request.setHeader("Location", place) or b""
    )
    pending = PendingFetch("/", server=server)
    assert isinstance(pending.result, DiscoveryFailed)


def test_oversized_response_is_rejected():
    assert PendingFetch(f"/long/{BYTES_MAX}").result == 17
    pending = PendingFetch(f"/long/{BYTES_MAX + 1}")
    assert isinstance(pending.result, DiscoveryFailed)
    assert f"larger than {BYTES_MAX} bytes" in str(pending.result)


@pytest.mark.parametrize("path", ["/slow", "/half"])
def test_discovery_request_times_out(path):
    pending = PendingFetch(path)
    pending.clock.advance(4.9)
    assert pending.result is None
    pending.clock.advance(0.1)
    assert isinstance(pending.result, Unreachable)
    assert str(pending.result).endswith("no response within 5 s")


@pytest.mark.parametrize("path", ["/slow", "/half"])
def test_canceling_aborts_the_request_immediately(path):
    pending = PendingFetch(path)
    pending.fetching.cancel()
    assert isinstance(pending.result, CancelledError)
    assert pending.clock.getDelayedCalls() == []


class FailingAgent:
    """A fake agent or response that always fails."""

    code = 200
    headers = Headers({})

    def __init__(self, error, *, body=False):
        self.error = error
        self.body = body

    def request(self, *arguments):
        return succeed(self) if self.body else fail(self.error)

    def deliverBody(self, protocol):
        protocol.dataReceived(b"x")
        protocol.connectionLost(Failure(self.error))


@pytest.mark.parametrize("body", [True, False])
@pytest.mark.parametrize(
    "error",
    [
        ConnectError(string="refused"),
        DNSLookupError("no such name"),
        ConnectionLost("in the middle"),
        ResponseFailed([Failure(ConnectionLost("in the middle"))]),
    ],
)
def test_connection_failure_is_a_retryable_error(error, body):
    found = []
    register("http://d/", FailingAgent(error, body=body), Clock()).addErrback(
        found.append
    )
    assert isinstance(found[0].value, Unreachable)
    assert str(found[0].value)


def destination_port(proxy):
    """Return the port to which a request connects. All names resolve to one address."""
    reactor = MemoryReactorClock()
    agent = make_v2_agent(reactor, proxy)
    assert isinstance(agent, ProxyAgent if proxy else Agent)
    requested: Deferred = agent.request(b"GET", b"http://10.0.0.7:99/a")
    requested.addErrback(lambda _: None)
    ((_, port, *_),) = reactor.tcpClients
    return port


class HangingConnection:
    """A request to a host that neither accepts nor refuses the connection."""

    def __init__(self, proxy, url="http://10.0.0.7:99/a"):
        self.reactor = MemoryReactorClock()
        self.outcomes = []
        self.fetching = register(url, None, self.reactor, proxy)
        self.fetching.addBoth(self.outcomes.append)
        (connector,) = self.reactor.connectors
        self.is_connecting = lambda: not connector.stoppedConnecting


@pytest.mark.parametrize("proxy", ["", "http://10.0.0.8:3128"])
def test_connecting_to_an_unresponsive_host_times_out(proxy):
    dialing = HangingConnection(proxy)
    dialing.reactor.advance(4.9)
    assert dialing.outcomes == []
    dialing.reactor.advance(0.1)
    (failure,) = dialing.outcomes
    assert isinstance(failure.value, Unreachable)
    assert str(failure.value).endswith("no response within 5 s")
    assert not dialing.is_connecting()


@pytest.mark.parametrize("proxy", ["", "http://10.0.0.8:3128"])
def test_connection_attempt_can_be_canceled(proxy):
    dialing = HangingConnection(proxy)
    dialing.fetching.cancel()
    (failure,) = dialing.outcomes
    assert isinstance(failure.value, CancelledError)
    assert not dialing.is_connecting()


def test_name_resolution_can_be_canceled():
    # When canceled, Twisted's endpoint reports that the name has no address.
    class Agent:
        def request(self, *_):
            return Deferred(lambda looking: looking.errback(DNSLookupError("unknown")))

    outcomes = []
    fetching = register("http://a/", Agent(), Clock())
    fetching.addErrback(outcomes.append)
    fetching.cancel()
    (failure,) = outcomes
    assert isinstance(failure.value, CancelledError)


def test_request_connects_to_the_service_or_to_the_configured_proxy():
    assert destination_port("") == 99
    assert destination_port("http://10.0.0.8:3128") == 3128
    assert destination_port("http://10.0.0.8") == 80
