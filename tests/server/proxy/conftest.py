"""Fixtures for a proxy's client port in front of scripted fake members."""

from __future__ import annotations

from collections.abc import Callable

import attrs
import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone
from twisted.web.http_headers import Headers
from twisted.web.iweb import UNKNOWN_LENGTH

from kvd.config import Config
from kvd.net.admission.shared_limit import SharedLimit
from kvd.server.proxy.client import UpstreamRequest
from kvd.server.proxy.endpoints import Upstreams
from kvd.server.proxy.forwarder import Forwarder, ForwardingStats
from kvd.server.proxy.port import ProxyPort
from tests.client_port import Client, ParsedResponse, parse_responses

NOW_NS = 1_700_000_000 * 10**9
ONE, TWO, THREE = (f"http://10.0.0.{number}:2379" for number in (1, 2, 3))


class BodyReceiver:
    """Lets a fake member finish or interrupt the protocol that receives its body."""

    def __init__(self, protocol) -> None:
        self.send_chunk = protocol.dataReceived
        self._lost = protocol.connectionLost

    def ended(self) -> None:
        self._lost(Failure(ResponseDone()))

    def broken(self, why: str) -> None:
        self._lost(Failure(Exception(why)))


class FakeSource:
    """A fake response body whose chunks the test supplies."""

    def __init__(self) -> None:
        self.receiver: BodyReceiver | None = None
        self.output: list[str] = []
        # delivered during deliverBody(); None ends the body
        self.early: list[bytes | None] = []

    def deliver(self, protocol) -> None:
        self.receiver = BodyReceiver(protocol)
        protocol.makeConnection(self)
        for chunk in self.early:
            if chunk is None:
                self.receiver.ended()
            else:
                self.receiver.send_chunk(chunk)

    def pauseProducing(self) -> None:
        self.output.append("pause")

    def resumeProducing(self) -> None:
        self.output.append("resume")

    def loseConnection(self) -> None:
        self.output.append("drop")


@attrs.frozen
class FakeResponse:
    """The part of ``IResponse`` that the proxy reads."""

    code: int
    headers: Headers
    length: object
    deliverBody: Callable
    phrase: bytes = b"OK"


@attrs.define
class PendingRequest:
    """A pending request from the proxy to a fake member."""

    url: str
    request: UpstreamRequest
    deferred: Deferred
    source: FakeSource = attrs.Factory(FakeSource)
    cancelled: bool = False

    def respond(
        self,
        status: int = 200,
        body: bytes | None = None,
        fields: tuple = (),
        length: int | None = None,
        phrase: bytes = b"OK",
    ) -> FakeSource:
        """Respond with headers and, if one is given, a complete body."""
        if body is not None:
            self.source.early = [body, None]
        headers = Headers()
        for name, value in fields:
            headers.addRawHeader(name, value)
        known = UNKNOWN_LENGTH if length is None else length
        self.deferred.callback(
            FakeResponse(status, headers, known, self.source.deliver, phrase)
        )
        return self.source

    def fail(self, error: Exception) -> None:
        self.deferred.errback(error)


class FakeUpstream:
    """A fake ``UpstreamClient`` that records the requests to members."""

    def __init__(self) -> None:
        self.requests: list[PendingRequest] = []

    def send(self, url: str, rpc_request: UpstreamRequest) -> Deferred[FakeResponse]:
        pending = PendingRequest(
            url, rpc_request, Deferred(lambda _: self._cancel(pending))
        )
        self.requests.append(pending)
        return pending.deferred

    def _cancel(self, requested: PendingRequest) -> None:
        requested.cancelled = True

    def close(self) -> Deferred[None]:
        return succeed(None)

    @property
    def last(self) -> PendingRequest:
        return self.requests[-1]


class ProxyHarness:
    """A proxy port with its endpoints and fake members."""

    def __init__(self, *urls: str, **options: object) -> None:
        config = Config(**{"proxy": "on", "cors": ("*",), **options})
        self.clock = Clock()
        self.upstream = FakeUpstream()
        self.counts = ForwardingStats()
        self.endpoints = Upstreams(
            clock=self.clock, shuffle=lambda urls: None, failure_wait_seconds=5.0
        )
        self.endpoints.replace(urls)
        self.site = ProxyPort(
            config=config,
            forwarder=Forwarder(
                endpoints=self.endpoints,
                upstream=self.upstream,
                bodies=SharedLimit(config.outbox_bytes_max),
                counts=self.counts,
                clock=self.clock,
                read_seconds=0.0,
            ),
            metrics=lambda: b"# the page\n",
            clock=self.clock,
            wall_time_ns=lambda: NOW_NS,
        )
        self.site.start_serving()

    def connect(self) -> Client:
        return Client(self)

    def send(self, head: str, body: bytes = b"") -> Client:
        """Send an HTTP/1.1 request on a new connection."""
        lines = head if head.endswith("\r\n") else f"{head}\r\n"
        if body:
            lines += f"Content-Length: {len(body)}\r\n"
        first, _, rest = lines.partition("\r\n")
        data = f"{first} HTTP/1.1\r\nHost: kvd\r\n{rest}\r\n".encode()
        return self.connect().send(data + body)

    def fetch(self, head: str, body: bytes = b"") -> ParsedResponse:
        """Send a request that the proxy serves itself, and return the response."""
        client = self.send(head, body)
        (response,) = parse_responses(client.output, [head.split(maxsplit=1)[0]])
        return response


@pytest.fixture
def make_harness():
    return ProxyHarness


@pytest.fixture
def harness() -> ProxyHarness:
    return ProxyHarness(ONE, TWO, THREE)


@pytest.fixture
def read():
    return parse_responses
