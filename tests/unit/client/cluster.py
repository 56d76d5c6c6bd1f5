"""A fake cluster for client tests, in which the test controls each response."""

import json

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectError, ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone, ResponseNeverReceived
from twisted.web.http_headers import Headers
from twisted.web.iweb import UNKNOWN_LENGTH, IResponse
from zope.interface import implementer

from kvd.client.v2 import Client
from kvd.net.retry_rules import PROBE_TARGET

A, B, C = (f"http://10.0.0.{number}:2379" for number in (1, 2, 3))


@implementer(IResponse)
class FakeResponse:
    """A fake HTTP response whose body the test delivers in chunks."""

    version = (b"HTTP", 1, 1)
    phrase = b"said"
    length = UNKNOWN_LENGTH
    request = None
    previousResponse = None

    def __init__(self, code, headers):
        self.code = code
        self.headers = Headers({name: [str(value)] for name, value in headers.items()})
        self.dropped = False
        self.paused = False
        self._protocol = None

    def deliverBody(self, protocol):
        self._protocol = protocol
        protocol.makeConnection(self)

    def setPreviousResponse(self, response):
        raise AssertionError("nobody follows redirects")

    def loseConnection(self):
        self.dropped = True

    def pauseProducing(self):
        self.paused = True

    def resumeProducing(self):
        self.paused = False

    def send_chunk(self, data):
        self._protocol.dataReceived(data)

    def end(self, reason=None):
        self._protocol.connectionLost(Failure(reason or ResponseDone()))


@attrs.define
class RecordedRequest:
    """A recorded request, which the test responds to or fails."""

    method: str
    endpoint: str
    target: str
    headers: dict
    body: bytes
    outcome: Deferred
    cancelled: bool = False

    def reply_with(self, status=200, document=None, **headers):
        """
        Send a complete response. A ``bytes`` document is sent without JSON encoding.
        """
        response = self.send_headers(status, **headers)
        data = document
        if not isinstance(document, bytes):
            data = json.dumps(document).encode() + b"\n"
        response.send_chunk(data)
        response.end()

    def send_headers(self, status=200, **headers):
        """Send the response headers, and return the response to write the body to."""
        named = {
            f"X-{name.replace('_', '-')}": value for name, value in headers.items()
        }
        response = FakeResponse(status, named)
        self.outcome.callback(response)
        return response

    def refuse(self):
        """Fail the request with a connection error, so that it was never sent."""
        self.outcome.errback(ConnectError())

    def drop_connection(self):
        """Break the connection after the request was sent."""
        self.outcome.errback(ResponseNeverReceived([Failure(ConnectionLost())]))


class FakeCluster:
    """
    A fake treq client that records requests instead of sending them.

    :ivar probes: the failure detector's requests, which are not among ``requests``.
    """

    def __init__(self):
        self.requests = []
        self.probes = []
        self.clock = Clock()

    def client(self, *endpoints, **options):
        return Client(self.clock, endpoints or (A, B, C), http=self, **options)

    def request(self, method, url, *, headers, data, **_):
        def cancel(deferred):
            recorded.cancelled = True
            deferred.errback(ResponseNeverReceived([Failure(ConnectionLost())]))

        scheme, _, rest = url.partition("://")
        netloc, slash, target = rest.partition("/")
        recorded = RecordedRequest(
            method,
            f"{scheme}://{netloc}",
            slash + target,
            headers,
            data or b"",
            Deferred(cancel),
        )
        is_probe = recorded.target == PROBE_TARGET
        (self.probes if is_probe else self.requests).append(recorded)
        return recorded.outcome

    @property
    def last(self):
        return self.requests[-1]

    @property
    def endpoints(self):
        """The endpoint of each recorded request, in order."""
        return [request.endpoint for request in self.requests]


def event(action="set", key="/k", value="v", index=5, **more):
    """The server's JSON for an event of a key."""
    node = {"key": key, "modifiedIndex": index, "createdIndex": index, **more}
    if value is not None:
        node["value"] = value
    return {"action": action, "node": node}


def error_body(code, message="No", cause="/k", index=9):
    return {"errorCode": code, "message": message, "cause": cause, "index": index}


def result(deferred):
    """The result of a Deferred, which must have fired."""
    got = []
    deferred.addBoth(got.append)
    assert got, "the Deferred has not fired"
    if isinstance(got[0], Failure):
        got[0].raiseException()
    return got[0]


def is_pending(deferred):
    return not deferred.called
