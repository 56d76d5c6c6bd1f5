"""``remote_resource`` in a site, with the test in the roles of client and member."""

from functools import partial
from types import SimpleNamespace

import pytest
from h2.errors import ErrorCodes
from h2.events import DataReceived, ResponseReceived, StreamReset
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectError, ConnectionDone, NotConnectingError
from twisted.internet.task import Clock
from twisted.logger import capturedLogs
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import Request, Site
from twisted.web.util import DeferredResource

from kvd.embedding import remote_resource
from kvd.embedding.remote import CHECK_SECONDS, LOG_INTERVAL_SECONDS
from kvd.embedding.remote_messages import RESPONSE_HEADER_BYTES_MAX
from kvd.embedding.web_requests import BACKLOG_BYTES_MAX
from kvd.net.http.response_framing import encode_chunk, encode_rejection
from kvd.net.retry_rules import Verdict, classify_response
from tests.support.client_port import Port, parse_responses
from tests.unit.embedding.mounted_helpers import Http2Client, Transport, _request

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
OK = b"HTTP/1.1 200 OK\r\n"
STREAM = OK + b"Transfer-Encoding: chunked\r\n\r\n"
CLOSED = Failure(ConnectionDone())


class RemoteSite:
    """A site with one HTTP/1 client. It is also the endpoint of its resource."""

    def __init__(self, members="", **options):
        self.clock, self.attempts, self.tried = Clock(), [], ""
        endpoints = [SimpleNamespace(connect=partial(self.dial, it)) for it in members]
        resource = remote_resource(self.clock, endpoints or self, **options)
        self.web = Site(Resource(), reactor=Clock())
        self.web.resource.putChild(b"kvd", resource)
        self.reconnect()

    def reconnect(self):
        self.channel, self.client = self.web.buildProtocol(None), Transport()
        self.channel.makeConnection(self.client)

    def dial(self, member, factory):
        self.tried += member
        return self.connect(factory)

    def connect(self, factory):
        self.factory = factory
        self.attempts.append(Deferred())
        return self.attempts[-1]

    def send(self, method="GET", target="/a", *more, **options):
        self.channel.dataReceived(_request("/kvd", method, target, *more, **options))
        return self

    def accept(self, transport=None):
        """Complete the connection to the member, and return the site's protocol."""
        relay = self.factory.buildProtocol(None)
        relay.makeConnection(transport or Transport())
        self.attempts.pop().callback(relay)
        return relay

    def response(self, method="GET"):
        (response,) = parse_responses(self.client.value(), [method])
        self.client.clear()
        return response

    def fetch(self, port, method, *request, **options):
        """Forward a request to a member's port, and its response byte by byte."""
        relay = self.send(method, *request, **options).accept()
        for byte in port.fetch(relay.transport.value())[0]:
            relay.dataReceived(bytes([byte]))
        assert relay.transport.aborted
        assert not self.clock.calls
        return self.response(method)


@pytest.fixture
def site():
    site = RemoteSite()
    yield site
    site.channel.connectionLost(CLOSED)


@pytest.mark.parametrize(
    "sent",
    [
        ("PUT", "/v2/keys/a%2Fb%ff%3F;#?ttl=5", FORM, "value=" + "x" * 5000),
        ("HEAD", "/v2/keys/"),
        ("OPTIONS", "/v2/keys/a", "Origin: http://named\r\n"),
        ("MKCOL", "/v2/keys/a"),
        ("GET", "/version", "", "GET /health HTTP/1.1\r\nHost: kvd\r\n\r\n"),
        ("GET", "/version", "Host: evil\r\nConnection: host\r\n"),
        ("PUT", "/v2/keys/a", "Origin: http://kvd\r\n"),
        ("PUT", "/v2/keys/a", "Origin: http://evil\r\nConnection: origin\r\n"),
        ("GET", "/v2/keys", "Origin: null\r\nCookie: a\r\nConnection: cookie\r\n"),
    ],
)
def test_forwarded_request_gets_the_same_response_as_on_the_client_port(site, sent):
    options = {"cors": ("*", "http://named"), "host_whitelist": ("kvd",)}
    output, _ = Port(**options).fetch(_request("", *sent))
    (own,) = parse_responses(output, [sent[0]])
    forwarded = site.fetch(Port(**options), *sent)
    for response in own, forwarded:
        response.headers = {field for field in response.headers if field[0] != "Date"}
    assert forwarded == own


@pytest.mark.parametrize(("hosts", "status"), [(("*",), 200), (("kvd",), 421)])
def test_forwarded_request_without_a_host_is_not_given_one(site, hosts, status):
    port = Port(host_whitelist=hosts)
    assert site.fetch(port, "GET", "/version", version="1.0").status == status


def test_page_of_the_site_is_served_under_a_name_that_the_member_does_not_know(site):
    page = ("GET", "/v2/keys", "Host: shop.example\r\nAccept-Language: en\r\n")
    assert Port().fetch(_request("", *page))[0].startswith(b"HTTP/1.1 421 ")
    assert site.fetch(Port(), *page).status == 200


def test_foreign_page_cannot_use_a_certificate_that_only_the_site_sees(
    site, monkeypatch
):
    read = (Port(), "GET", "/v2/keys", "Origin: http://evil\r\nKvd-Forwarded: tls\r\n")
    monkeypatch.setattr(Request, "isSecure", lambda _: True)
    assert site.fetch(*read).status == 200
    monkeypatch.setattr("kvd.embedding.remote_messages.has_peer_certificate", bool)
    assert site.fetch(*read).status == 403


def test_request_is_framed_again_without_hop_by_hop_headers(site):
    site.send(
        "PUT",
        "/a",
        "Connection: Private, Authorization, Content-Length, Kvd-Forwarded\r\n"
        "Private: 1\r\nAuthorization: a\r\nProxy-Authorization: b\r\nUpgrade: h2c\r\n"
        "TE: trailers\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n",
    ).channel.dataReceived(b"2\r\nab\r\n0\r\n\r\n")
    assert site.accept().transport.value() == (
        b"PUT /a HTTP/1.1\r\nHost: kvd\r\nAuthorization: a\r\nsec-kvd-site: ?1\r\n"
        b"kvd-forwarded: plain\r\nContent-Length: 2\r\n\r\nab"
    )


@pytest.mark.parametrize(
    ("method", "target"),
    [
        ("DELETE /v2/keys/a?", "/kvd/a"),
        ("GET", "/kvd/a HTTP/1.1"),
        ("GET", "/kvd/a HTTP/1.1\r\nHost: kvd\r\n\r\nDELETE /b"),
        ("GET", "/kvd/a?\nb"),
    ],
)
def test_http2_client_cannot_smuggle_a_request_line(site, method, target):
    client = Http2Client(site.web)
    client.server.conn.config.validate_inbound_headers = False  # Older h2 checks less.
    (response,) = client.request(method, target).events(ResponseReceived)
    assert (b":status", b"400") in response.headers
    assert not site.attempts


@pytest.mark.parametrize(
    "target", ["/../../a", "/%2e%2e/a", "//a", "/v2/keys/..%2F..%2F..%2Fa"]
)
def test_path_cannot_escape_from_the_mount_point(site, target):
    assert site.fetch(Port(), "GET", target)["Location"] == "/kvd/a"


@pytest.mark.parametrize(("target", "location"), [("", "/kvd/ui/"), ("/", "ui/")])
def test_relative_redirect_leads_below_the_mount_point(site, target, location):
    relay = site.send("GET", target).accept()
    relay.dataReceived(b"HTTP/1.1 302 Found\r\nLocation: ui/\r\n\r\n")
    assert site.response()["Location"] == location


def test_request_that_times_out_while_connecting_is_never_sent(site):
    site.send("PUT").clock.advance(CHECK_SECONDS)
    response = site.response()
    assert classify_response(response.status, response.body) is Verdict.NOT_APPLIED
    late = site.accept().transport
    assert (late.aborted, late.value()) == (True, b"")


def test_endpoint_that_can_neither_connect_nor_cancel_causes_status_503(site):
    def cancel(_):
        raise NotConnectingError

    site.connect = lambda _: Deferred(cancel)
    site.send().clock.advance(CHECK_SECONDS)
    assert site.response().status == 503


def test_unreachable_member_is_logged_at_a_limited_rate(site):
    with capturedLogs() as events:
        for _ in range(4):
            site.send().attempts.pop().errback(ConnectError())
            assert site.response().status == 503
            site.clock.advance(LOG_INTERVAL_SECONDS / 2)
    assert len([event for event in events if "reason" in event]) == 2


@pytest.mark.parametrize("version", ["1.0", "1.1"])
@pytest.mark.parametrize(
    "whole",
    [
        STREAM + b"1\r\na\r\n0\r\n\r\n",
        OK + b"Content-Length: 2\r\n\r\nab",
        OK + b"\r\nab",
    ],
)
def test_response_that_is_cut_at_any_byte_is_a_failure(whole, version):
    for size in range(len(whole)):
        site = RemoteSite()
        relay = site.send("PUT", version=version).accept()
        relay.dataReceived(whole[:size])
        relay.connectionLost(CLOSED)
        if b"\r\n\r\n" in whole[:size]:
            assert site.client.aborted
        else:
            response = site.response()
            assert response.status == 502
            assert classify_response(502, response.body) is Verdict.UNKNOWN
        assert not site.clock.calls
        assert not site.attempts


def test_truncated_response_resets_its_http2_stream_with_an_error(site):
    client = Http2Client(site.web).request("GET", "/kvd/a")
    relay = site.accept()
    relay.dataReceived(STREAM)
    relay.connectionLost(CLOSED)
    (reset,) = client.events(StreamReset)
    assert reset.error_code == ErrorCodes.INTERNAL_ERROR
    assert not client.server.streams


@pytest.mark.parametrize(
    "output",
    [
        b"SSH-2.0\r\n",
        b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n",
        OK + b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        OK + b"A: " + b"a" * RESPONSE_HEADER_BYTES_MAX,
    ],
    ids=["not HTTP", "upgrade", "ambiguous", "endless headers"],
)
def test_invalid_response_becomes_status_502(site, output):
    site.send().accept().dataReceived(output)
    assert site.response().status == 502


def test_second_response_to_one_request_is_not_forwarded(site):
    site.send().accept().dataReceived(2 * (OK + b"Content-Length: 1\r\n\r\na"))
    assert site.response().body == b"a"


def test_rejection_without_a_length_is_forwarded(site):
    relay = site.send().accept()
    relay.dataReceived(encode_rejection("429 Too Many Requests", "shed"))
    relay.connectionLost(CLOSED)
    assert site.client.value().endswith(b"shed\r\n0\r\n\r\n")
    assert site.response()["Connection"] is None


@pytest.mark.parametrize("received", [b"", STREAM])
def test_connection_to_the_member_lasts_until_the_client_leaves(site, received):
    relay = site.send().accept()
    relay.dataReceived(received)
    site.clock.pump([CHECK_SECONDS] * 100)
    assert not relay.transport.aborted
    site.channel.connectionLost(CLOSED)
    assert relay.transport.aborted
    assert not site.clock.calls


def test_client_that_leaves_cancels_the_connection_attempt(site):
    site.send().channel.connectionLost(CLOSED)
    assert site.attempts[0].called


def test_request_is_not_forwarded_if_its_client_leaves_during_the_login(site):
    login = Deferred()
    site.web.resource.putChild(b"kvd", DeferredResource(login))
    site.send().channel.connectionLost(CLOSED)
    login.callback(remote_resource(site.clock, site))
    assert not site.attempts


def test_slow_client_pauses_the_member_also_for_its_next_pipelined_request(site):
    first = site.send().send().accept()
    site.client.producer.pauseProducing()
    assert first.transport.producerState == "paused"
    first.dataReceived(STREAM + b"0\r\n\r\n")
    second = site.accept()
    assert second.transport.producerState == "paused"
    site.client.producer.resumeProducing()
    assert second.transport.producerState == "producing"


def test_slow_http2_client_with_a_huge_window_pauses_the_member(site):
    client = Http2Client(site.web).open_huge_window()
    client.request("GET", "/kvd/a").server.pauseProducing()
    relay, body = site.accept(), bytes(BACKLOG_BYTES_MAX + 1)
    relay.dataReceived(STREAM + encode_chunk(body))
    site.clock.pump([1] * 3)
    assert relay.transport.producerState == "paused"
    client.server.resumeProducing()
    assert b"".join(event.data for event in client.events(DataReceived)) == body
    site.clock.advance(1)
    assert relay.transport.producerState == "producing"


def test_request_body_is_sent_only_as_fast_as_the_member_reads(site):
    class FullTransport(Transport):
        def write(self, data):
            super().write(data)
            if self.producer:
                self.producer.pauseProducing()

    member = site.send("PUT", "/a", "", "x" * 300_000).accept(FullTransport()).transport
    assert len(member.value()) < 100_000
    while member.producer:
        member.producer.resumeProducing()
    assert member.value().count(b"x") == 300_000


def test_remote_resource_rejects_a_url_and_swapped_arguments(site):
    with pytest.raises(TypeError, match="clientFromString"):
        remote_resource(site.clock, "http://127.0.0.1:2379")
    with pytest.raises(TypeError, match="reactor must"):
        remote_resource(site, site.clock)
    with pytest.raises(TypeError, match="a list of them"):
        remote_resource(site.clock, [site, "http://127.0.0.1:2379"])
    with pytest.raises(ValueError, match="empty"):
        remote_resource(site.clock, [])
    with pytest.raises(TypeError, match="forward_credentials"):
        remote_resource(site.clock, site, forward_credentials="no")


def test_unsent_request_goes_to_the_next_member_and_so_do_later_ones():
    site = RemoteSite("abc").send("PUT", "/a", FORM, "value=1")
    site.attempts.pop().errback(ConnectError())
    site.clock.advance(CHECK_SECONDS)
    relay = site.accept()
    assert relay.transport.value().endswith(b"\r\n\r\nvalue=1")
    relay.dataReceived(OK + b"Content-Length: 0\r\n\r\n")
    assert site.response().status == 200
    assert site.fetch(Port(), "GET", "/v2/keys/missing").status == 404
    site.send()
    assert site.tried == "abccc"


def test_request_gets_503_once_every_member_has_been_tried():
    site = RemoteSite("ab").send()
    for _ in "ab":
        site.attempts.pop().errback(ConnectError())
    assert (site.response().status, site.tried) == (503, "ab")


@pytest.mark.parametrize("failure", ["lost", "truncated", "server error", "hung"])
def test_sent_request_is_not_repeated_but_later_ones_avoid_its_member(failure):
    site = RemoteSite("abc")
    relays = []
    for _ in range(2):
        site.reconnect()
        relays.append((site.send("PUT").accept(), site.channel))
    for relay, channel in relays:
        if failure == "truncated":
            relay.dataReceived(STREAM)
        elif failure == "server error":
            relay.dataReceived(b"HTTP/1.1 503 No leader\r\nContent-Length: 0\r\n\r\n")
        (channel if failure == "hung" else relay).connectionLost(CLOSED)
    assert site.tried == "aa"
    site.reconnect()
    site.send()
    assert site.tried == "aab"


def test_site_can_keep_every_credential_to_itself():
    headers = (
        "Authorization: Basic secret\r\nGrpc-Metadata-Token: secret\r\n"
        "Grpc-Metadata-Authorization: secret\r\nCookie: session=secret\r\n"
        "Grpc-Metadata-Has-Password: secret\r\n"
    )
    for forward_credentials, count in ((True, 5), (False, 0)):
        site = RemoteSite(forward_credentials=forward_credentials)
        sent = site.send("GET", "/a", headers).accept().transport.value()
        assert sent.count(b"secret") == count


def test_foreign_page_cannot_use_a_login_that_only_the_site_sees():
    site = RemoteSite(forward_credentials=False)
    headers = "Origin: http://evil\r\nCookie: session=1\r\n"
    assert site.fetch(Port(), "GET", "/v2/keys", headers).status == 403
