"""A member's API mounted in a ``twisted.web`` site, compared with its own port."""

import base64
import re
from types import SimpleNamespace

import pytest
from h2.errors import ErrorCodes
from h2.events import DataReceived, ResponseReceived, StreamReset
from klein import Klein
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import Request, Site
from twisted.web.util import DeferredResource

from kvd.embedding import resource
from kvd.embedding.inprocess import ENDPOINT
from kvd.embedding.mounted import MemberResource
from kvd.embedding.web_requests import BACKLOG_BYTES_MAX
from kvd.net.admission.memory_ledger import SMALL_BYTES
from kvd.net.http.call_queue import CallQueue
from tests.support.garbage import classes_in_cycles
from tests.unit.embedding.mounted_helpers import (
    Http2Client,
    MountedMember,
    _request,
)

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
SAME = {
    "a key": ("GET", "/v2/keys/a"),
    "a list": ("GET", "/v2/keys/?recursive=true&sorted=true"),
    "a quorum read": ("GET", "/v2/keys/a?quorum=true"),
    "no key": ("GET", "/v2/keys/none"),
    "a head": ("HEAD", "/v2/keys/a"),
    "a head of no key": ("HEAD", "/v2/keys/none"),
    "options": ("OPTIONS", "/v2/keys/a"),
    "a method that there is not": ("PATCH", "/v2/keys/a"),
    "an odd method": ("MKCOL", "/v2/keys/a"),
    "nothing there": ("GET", "/nowhere"),
    "only the place": ("GET", "/"),
    "another root": ("GET", "/v2"),
    "an escaped slash": ("GET", "/v2/keys/a%2Fb"),
    "an escaped space": ("GET", "/v2/keys/a%20b"),
    "no UTF-8": ("GET", "/v2/keys/%ff%00"),
    "a plus": ("GET", "/v2/keys/a+b"),
    "an escaped question mark": ("GET", "/v2/keys/a%3Fb?recursive=true"),
    "a slash at the end": ("GET", "/v2/keys/a/"),
    "two question marks": ("GET", "/v2/keys/a?wait=false?x"),
    "a bad field": ("GET", "/v2/keys/a?recursive=perhaps"),
    "a semicolon": ("GET", "/v2/keys/a?a;b"),
    "version": ("GET", "/version"),
    "health": ("GET", "/health"),
    "members": ("GET", "/v2/members"),
    "a head of members": ("HEAD", "/v2/members"),
    "machines": ("GET", "/v2/machines"),
    "users": ("GET", "/v2/auth/users"),
    "self": ("GET", "/v2/stats/self"),
    "metrics": ("GET", "/metrics"),
    "another origin": ("GET", "/v2/keys/a", "Origin: http://site.example\r\n"),
    "a foreign origin": ("GET", "/v2/keys/a", "Origin: http://no.example\r\n"),
    "an origin's options": ("OPTIONS", "/v2/keys/a", "Origin: http://site.example\r\n"),
    "a strange host": ("GET", "/v2/keys/a", "Host: evil.example\r\n"),
    "an expectation": ("PUT", "/v2/keys/b", f"{FORM}Expect: more\r\n", "value=1"),
    "closing": ("GET", "/v2/keys/a", "Connection: close\r\n"),
    "a set": ("PUT", "/v2/keys/b", FORM, "value=1"),
    "a set with a ttl": ("PUT", "/v2/keys/b", FORM, "value=1&ttl=5"),
    "a set of bytes": ("PUT", "/v2/keys/b", FORM, "value=%ff%00+x"),
    "a set in the query": ("PUT", "/v2/keys/b?value=1"),
    "an ordered key": ("POST", "/v2/keys/queue", FORM, "value=1"),
    "a swap": ("PUT", "/v2/keys/a?prevValue=1", FORM, "value=2"),
    "a failed swap": ("PUT", "/v2/keys/a?prevValue=9", FORM, "value=2"),
    "a delete": ("DELETE", "/v2/keys/a"),
    "a body that is no form": (
        "PUT",
        "/v2/keys/b",
        "Content-Type: text/x\r\n",
        "value=1",
    ),
    "a body that is too large": ("PUT", "/v2/keys/b", FORM, "value=" + "x" * 2000),
    "a user": ("PUT", "/v2/auth/users/ann", "", '{"user":"ann","password":"pw"}'),
    "a broken document": ("PUT", "/v2/auth/users/ann", "", "{"),
    "a member": ("POST", "/v2/members", "Content-Type: application/json\r\n", "{}"),
}
# the member's own port closes the connection
UNREAD = {"a body that is too large", "an expectation"}
OPTIONS = {
    "max_v2_request_bytes": 1000,
    "cors": ("http://site.example",),
    "host_whitelist": ("kvd",),
}


@pytest.mark.parametrize("name", SAME)
def test_mounted_resource_responds_with_the_same_bytes_as_the_client_port(name):
    pending = SAME[name]
    own, site = (
        _populated_site().request_port(*pending),
        _populated_site().request_site(*pending),
    )
    assert own.startswith(b"HTTP/1.1 ")
    if name in UNREAD:
        own = own.replace(b"Connection: close\r\n", b"")
    assert site == own


def _populated_site():
    outer = MountedMember(**OPTIONS)
    outer.put("a", "1")
    return outer


def test_page_of_the_site_is_served_under_a_name_that_the_member_does_not_know():
    headers = "Host: shop.example\r\nAccept-Language: en\r\n"
    own, site = MountedMember().request_both("GET", "/v2/keys", headers)
    assert own.startswith(b"HTTP/1.1 421 ")
    assert b"add this page's origin to cors" in own
    assert site.startswith(b"HTTP/1.1 200 ")


def test_node_is_not_taken_for_a_page_although_the_site_capitalizes_its_headers():
    headers = "connection: close\r\naccept-language: *\r\naccept-encoding: gzip\r\n"
    own, site = MountedMember().request_both("GET", "/new?size=x", headers)
    assert own.split()[1] == site.split()[1] == b"400"  # A page gets status 403.


def test_malformed_request_gets_the_same_error_as_on_the_client_port():
    own, site = MountedMember().request_both("GET", "/v2/keys/%zz")
    (own_head, own_body), (head, body) = (
        item.split(b"\r\n\r\n") for item in (own, site)
    )
    assert head.split(b"\r\n")[:2] == own_head.split(b"\r\n")[:2]
    assert body == own_body == b"400 Bad Request"


def test_too_many_headers_are_rejected_as_on_the_client_port():
    head = "A: 1\r\n" * 500
    own, site = MountedMember().request_both("GET", "/version", head)
    assert own.startswith(b"HTTP/1.1 431 Request Header Fields Too Large\r\n")
    assert site.startswith(b"HTTP/1.1 400 ")  # twisted.web has the same limit


def test_large_response_is_chunked_as_on_the_client_port():
    outer = MountedMember()
    outer.put("a", "x" * 5000)
    own, site = outer.request_both("GET", "/v2/keys/a")
    assert b"Transfer-Encoding: chunked" in own
    assert site == own
    own, site = outer.request_both("HEAD", "/v2/keys/a")
    assert site == own


def test_http_1_0_request_gets_the_same_response_as_on_the_client_port():
    outer = MountedMember()
    outer.put("a", "1")
    own, site = outer.request_both("GET", "/v2/keys/a", version="1.0")
    assert site == own
    assert own.startswith(b"HTTP/1.0 200 OK")


def test_http2_request_needs_no_host_header():
    class Http2Request(Request):
        """
        The request is built the way ``twisted.web`` builds it for an HTTP/2 stream.
        """

        def requestReceived(self, command, path, _version):
            super().requestReceived(command, path, b"HTTP/2")

    outer = MountedMember()
    outer.web.requestFactory = Http2Request
    output = outer.fetch(b"GET /kvd/health HTTP/1.1\r\n\r\n")
    assert b'{"health":"true"}' in output


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT"])
@pytest.mark.parametrize("place", ["/kvd", "/a/b", "/with%20space"])
@pytest.mark.parametrize("target", ["//v2/keys/a", "/v2/./keys", "/x/../../etc?<q>"])
def test_redirect_to_a_normalized_path_includes_the_mount_point(method, place, target):
    outer = MountedMember(place=place.replace("%20", " "))
    outer.place = place
    own, site = outer.request_both(method, target)
    assert own.startswith(b"HTTP/1.1 301")
    reported = site.replace(place.encode() + b"/", b"/")
    length = re.compile(rb"Content-Length: (\d+)")
    assert length.sub(b"", reported) == length.sub(b"", own)
    longer = len(place) if method == "GET" else 0
    lengths = [int(item) for output in (own, site) for item in length.findall(output)]
    assert method == "HEAD" or lengths[1] == lengths[0] + longer


@pytest.mark.source_only("patches compiled code")
def test_handler_exception_returns_500_and_keeps_the_connection_open(
    logged_failures, monkeypatch
):
    outer = MountedMember()
    monkeypatch.setattr(outer.port.v2, "get", lambda *_, **__: 1 / 0)
    output = outer.request_site("GET", "/v2/keys/a")
    assert output.startswith(b"HTTP/1.1 500 Internal Server Error\r\n")
    assert b"Connection" not in output
    assert [failure.type for failure in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()


def test_member_can_be_mounted_at_the_site_root():
    outer = MountedMember(place="")
    outer.put("a", "1")
    own, site = outer.request_both("GET", "/v2/keys/a")
    assert site == own
    own, site = outer.request_both("GET", "//v2/keys/a")
    assert site == own


def test_member_can_be_mounted_under_a_klein_route():
    outer = MountedMember()
    outer.put("a", "1")
    app = Klein()

    @app.route("/inner/kvd/", branch=True)
    def kvd(_request):
        return MemberResource(outer.site)

    outer.web = Site(app.resource(), reactor=Clock())
    outer.place = "/inner/kvd"
    own, site = outer.request_both("GET", "/v2/keys/a")
    assert site == own
    own, site = outer.request_both("GET", "/v2/keys/a%2Fb")
    assert site == own


def test_headers_set_by_the_site_are_preserved():
    outer = MountedMember()
    outer.put("a", "1")

    class Strict(Resource):
        def getChild(self, path, request):
            request.setHeader(b"Strict-Transport-Security", b"max-age=1")
            return MemberResource(outer.site)

    outer.web = Site(Strict(), reactor=Clock())
    _, site = outer.request_both("GET", "/v2/keys/a")
    assert b"\r\nStrict-Transport-Security: max-age=1\r\n" in site
    assert b"Server:" not in site


def watch(outer, stream=False):
    channel, transport = outer.connect()
    more = "&stream=true" if stream else ""
    channel.dataReceived(
        f"GET /kvd/v2/keys/w?wait=true{more} HTTP/1.1\r\nHost: x\r\n\r\n".encode()
    )
    return channel, transport


def test_long_poll_gets_headers_immediately_and_the_event_later():
    outer = MountedMember()
    channel, transport = watch(outer)
    client = outer.port.connect().send(
        "GET /v2/keys/w?wait=true HTTP/1.1\r\nHost: x\r\n\r\n"
    )
    date = re.compile(rb"Date: [^\r]+")
    assert transport.value().startswith(b"HTTP/1.1 200 OK\r\n")
    outer.put("w", "1")
    own = date.sub(b"", client.output)
    assert b'"value":"1"' in own
    assert date.sub(b"", transport.value()) == own
    transport.clear()
    channel.dataReceived(b"GET /kvd/version HTTP/1.1\r\nHost: x\r\n\r\n")
    outer.port.settle()
    assert transport.value().startswith(b"HTTP/1.1 200 OK\r\n")


@pytest.mark.source_only("patches compiled code")
def test_watch_stream_pauses_for_a_slow_client_and_buffers_a_limited_amount(
    monkeypatch,
):
    monkeypatch.setattr("kvd.frontend.v2.watches.BACKLOG_EVENTS_MAX", 3)
    outer = MountedMember()
    _, transport = watch(outer, stream=True)
    outer.put("w", "1")
    outer.put("w", "2")
    assert transport.value().count(b'"action"') == 2
    transport.producer.pauseProducing()
    outer.put("w", "3")
    assert transport.value().count(b'"action"') == 2
    transport.producer.resumeProducing()
    assert transport.value().count(b'"action"') == 3
    transport.producer.pauseProducing()
    for number in range(4):
        outer.put("w", str(number))
    assert outer.site.watches.watcher_count == 0
    assert transport.value().endswith(b"0\r\n\r\n")


@pytest.mark.parametrize("stream", [False, True])
def test_client_disconnect_removes_its_watcher(stream):
    outer = MountedMember()
    channel, transport = watch(outer, stream)
    assert outer.site.watches.watcher_count == 1
    channel.connectionLost(Failure(ConnectionDone()))
    assert outer.site.watches.watcher_count == 0
    assert not outer.site.calls
    output = transport.value()
    outer.put("w", "1")
    assert transport.value() == output


@pytest.mark.parametrize(
    ("reason", "seconds", "is_withdrawn"),
    [
        (ConnectionLost, 0, True),
        (ConnectionDone, 0.4, False),
        (ConnectionDone, 1, True),
    ],
)
def test_write_survives_only_a_prompt_close(reason, seconds, is_withdrawn):
    outer = MountedMember()
    channel, _ = outer.connect()
    channel.dataReceived(
        f"PUT /kvd/v2/keys/a HTTP/1.1\r\nHost: x\r\n{FORM}Content-Length: 7\r\n\r\n"
        "value=1".encode()
    )
    assert len(outer.member.proposals) == 1
    before = outer.port.v2.index
    outer.web.reactor.advance(seconds)
    channel.connectionLost(Failure(reason()))
    outer.port.settle()
    assert outer.port.v2.index == before + (not is_withdrawn)
    assert not outer.site.calls
    assert outer.site.admission.ledger.used_bytes == 0


def test_queued_request_is_dropped_when_its_client_disconnects():
    calls = CallQueue(waiting_max=5)
    outer = MountedMember(calls=calls)
    pending = b"GET /kvd/version HTTP/1.1\r\nHost: x\r\n\r\n"
    stays, goes = outer.connect(), outer.connect()
    for channel, _ in (stays, goes):
        channel.dataReceived(pending)
    goes[0].connectionLost(Failure(ConnectionDone()))
    assert stays[1].value() == b""
    calls.connect(outer.site)
    outer.port.settle()
    assert stays[1].value().startswith(b"HTTP/1.1 200 OK")
    assert goes[1].value() == b""


def test_request_is_dropped_if_its_client_leaves_during_the_login():
    outer, login = MountedMember(), Deferred()
    outer.web.resource.putChild(b"kvd", DeferredResource(login))
    channel, _ = outer.connect()
    channel.dataReceived(_request("/kvd", "PUT", "/v2/keys/a?value=1"))
    channel.connectionLost(Failure(ConnectionDone()))
    login.callback(MemberResource(outer.site))
    assert not outer.site.calls


def test_stopped_member_responds_with_503():
    calls = CallQueue(waiting_max=5)
    outer = MountedMember(calls=calls)
    channel, transport = outer.connect()
    channel.dataReceived(b"GET /kvd/version HTTP/1.1\r\nHost: x\r\n\r\n")
    calls.close()
    head, _, body = transport.value().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 503 Service Unavailable\r\n")
    assert body == b"the member is stopping\n"


def test_shutdown_finishes_streams_cleanly():
    outer = MountedMember()
    _, transport = watch(outer, stream=True)
    assert outer.site.drain(5).called
    assert transport.value().endswith(b"0\r\n\r\n")


def test_aborted_response_is_not_reported_as_complete():
    outer = MountedMember()
    _, transport = watch(outer, stream=True)
    (call,) = outer.site.calls
    call.abort()
    assert transport.aborted
    assert not transport.value().endswith(b"0\r\n\r\n")
    assert outer.site.watches.watcher_count == 0


def test_aborted_http2_response_resets_only_its_own_stream_with_an_error():
    outer = MountedMember()
    client = Http2Client(outer.web)
    for _ in range(2):
        client.request("GET", "/kvd/v2/keys/w?wait=true")
    next(iter(outer.site.calls)).abort()
    (reset,) = client.events(StreamReset)
    assert reset.error_code == ErrorCodes.INTERNAL_ERROR
    assert not client.transport.aborted
    assert len(client.server.streams) == outer.site.watches.watcher_count == 1


def test_failed_member_aborts_its_streams_on_the_site_and_on_its_own_port():
    outer = MountedMember()
    _, transport = watch(outer)
    direct = outer.port.connect().send(_request("", "GET", "/v2/keys/w?wait=true"))
    outer.site.mark_failed()
    outer.site.drain(5)
    assert (transport.aborted, direct.end) == (True, "aborted")
    assert b"\r\n0\r\n\r\n" not in transport.value() + direct.output


def test_mount_point_cannot_redirect_to_another_host():
    output = MountedMember(place="/\\evil").request_site("GET", "/./a")
    assert b"\r\nLocation: /%5Cevil/a\r\n" in output
    output = MountedMember(place="//evil").request_site("GET", "/./a")
    assert output.startswith(b"HTTP/1.1 400 ")


def test_users_are_authenticated_only_by_password_by_default():
    outer = MountedMember()
    outer.users("ann")
    right = base64.b64encode(b"root:pw").decode()
    wrong = base64.b64encode(b"root:no").decode()
    for credentials, status in ((right, b"200"), (wrong, b"401"), ("", b"401")):
        head = f"Authorization: Basic {credentials}\r\n" if credentials else ""
        own, site = outer.request_both("GET", "/v2/auth/users", head)
        assert site == own
        assert site.startswith(b"HTTP/1.1 %b " % status)


@pytest.mark.parametrize(("enabled", "status"), [(False, b"401"), (True, b"200")])
def test_client_certificates_authenticate_users_only_when_enabled(
    monkeypatch, enabled, status
):
    monkeypatch.setattr("kvd.embedding.mounted.peer_names", lambda _: ("root",))
    outer = MountedMember(place="")
    outer.users()
    outer.web.resource = MemberResource(outer.site, client_cert_auth=enabled)
    assert outer.request_site("GET", "/v2/auth/users").startswith(
        b"HTTP/1.1 %b " % status
    )


def test_foreign_page_cannot_read_with_a_certificate_that_names_no_user(monkeypatch):
    outer, read = MountedMember(), ("GET", "/v2/keys", "Origin: http://evil\r\n")
    assert outer.request_site(*read).startswith(b"HTTP/1.1 200 ")
    monkeypatch.setattr("kvd.embedding.mounted.has_peer_certificate", lambda _: True)
    assert outer.request_site(*read).startswith(b"HTTP/1.1 403 ")


def test_user_named_by_the_host_cannot_become_root_with_a_password():
    outer = MountedMember(place="")
    outer.users("ann")
    head = f"Authorization: Basic {base64.b64encode(b'root:pw').decode()}\r\n"
    read = ("GET", "/v2/auth/users", head)
    assert outer.request_site(*read).startswith(b"HTTP/1.1 200 ")
    outer.web.resource = MemberResource(outer.site, user="ann")
    assert outer.request_site(*read).startswith(b"HTTP/1.1 401 ")


def test_certificate_names_its_user_over_http2(monkeypatch):
    outer = MountedMember(place="")
    client = Http2Client(outer.web)
    names = {client.transport: ("root",)}
    monkeypatch.setattr("kvd.embedding.mounted.peer_names", names.get)
    outer.users()
    outer.web.resource = MemberResource(outer.site, client_cert_auth=True)
    client.request("GET", "/v2/auth/users")
    outer.port.settle()
    (response,) = client.events(ResponseReceived)
    assert (b":status", b"200") in response.headers


@pytest.mark.parametrize(
    ("user", "error"),
    [
        ((), TypeError),
        (True, TypeError),
        ("", ValueError),
        (b"\xff", ValueError),
        ("\udcff", ValueError),
    ],
)
def test_resource_and_in_process_client_reject_an_invalid_user(user, error):
    with pytest.raises(error, match="user must"):
        resource(SimpleNamespace(calls=None), user=user)
    with pytest.raises(error, match="user must"):
        MountedMember().client(user=user)


def test_in_process_client_accepts_an_avatar_id_as_its_user():
    outer = MountedMember()
    outer.users()
    response = outer.http(user=b"root").request("GET", f"{ENDPOINT}/v2/auth/users")
    assert outer.settle(response).code == 200


def test_request_body_above_the_size_limit_is_not_read():
    outer = MountedMember(max_v2_request_bytes=100)
    size = 300_000  # twisted.web buffers this in a file
    output = outer.fetch(
        f"PUT /kvd/v2/keys/a HTTP/1.1\r\nHost: x\r\n{FORM}Content-Length: {size}\r\n"
        "\r\n".encode()
        + b"value="
        + b"x" * (size - 6)
    )
    assert b"too large" in output
    assert not outer.member.proposals


def test_stalled_watch_counts_against_the_memory_budget_and_is_eventually_aborted():
    outer = MountedMember(body_timeout=5000)
    ledger = outer.site.admission.ledger
    _, transport = watch(outer, stream=True)
    transport.producer.pauseProducing()
    outer.put("w", "v" * 100_000)
    outer.site.clock.pump([1, 1])
    assert ledger.used_bytes > 100_000
    transport.producer.resumeProducing()
    outer.site.clock.advance(0)
    assert ledger.used_bytes == SMALL_BYTES
    outer.site.clock.pump([1] * 6)
    assert not transport.aborted
    transport.producer.pauseProducing()
    outer.site.clock.pump([1] * 6)
    assert transport.aborted
    assert (ledger.used_bytes, outer.site.watches.watcher_count) == (0, 0)


def stall_http2_watch(outer):
    """Write three large events for a client that has a huge window and never reads."""
    client = Http2Client(outer.web).open_huge_window()
    client.request("GET", "/kvd/v2/keys/?wait=true&stream=true&recursive=true")
    client.server.pauseProducing()
    for key in "abc":
        outer.put(key, "v" * BACKLOG_BYTES_MAX)
        outer.port.settle()
    return client


def test_watch_with_a_huge_http2_window_is_sent_only_as_fast_as_its_client_reads():
    outer = MountedMember(body_timeout=5000)
    client = stall_http2_watch(outer)
    client.server.resumeProducing()
    for _ in range(3):
        body = b"".join(event.data for event in client.events(DataReceived))
        assert body.count(b'"action"') == 1
        outer.web.reactor.advance(1)
        outer.port.settle()
    outer.site.clock.pump([1] * 7)
    assert outer.site.watches.watcher_count == 1


def test_stalled_watch_with_a_huge_http2_window_is_eventually_aborted():
    outer = MountedMember(body_timeout=5000)
    client = stall_http2_watch(outer)
    for _ in range(7):
        outer.web.reactor.advance(1)
        outer.site.clock.advance(1)
    assert outer.site.watches.watcher_count == 0
    assert not client.server.streams
    assert not outer.web.reactor.calls


def test_watch_starts_paused_if_an_earlier_response_has_filled_the_transport():
    outer = MountedMember()
    channel, transport = outer.connect()
    channel.dataReceived(
        _request("/kvd", "PUT", "/v2/keys/first")
        + _request("/kvd", "GET", "/v2/keys/w?wait=true&stream=true")
    )
    transport.producer.pauseProducing()  # TLS reports this only once.
    outer.port.settle()
    assert outer.site.watches.watcher_count == 1
    outer.put("w", "second")
    outer.port.settle()
    assert b"second" not in transport.value()
    transport.producer.resumeProducing()
    outer.port.settle()
    assert b"second" in transport.value()


def test_request_body_counts_against_the_memory_budget_until_the_response_is_sent():
    outer = MountedMember()
    ledger = outer.site.admission.ledger
    channel, transport = outer.connect()
    body = "value=" + "v" * 50_000
    channel.dataReceived(_request("/kvd", "PUT", "/v2/keys/a", FORM, body))
    assert ledger.used_bytes >= len(body)
    outer.port.settle()
    assert transport.value().startswith(b"HTTP/1.1 201 Created")
    assert ledger.used_bytes == 0


@pytest.mark.parametrize("is_open", [True, False], ids=["serving", "starting"])
def test_flood_of_watches_stays_within_the_budget_and_spares_other_requests(is_open):
    outer = MountedMember(
        client_memory_bytes=20 * SMALL_BYTES, connections_max=5, is_open=is_open
    )
    ledger = outer.site.admission.ledger
    outer.site.early = (b"GET /health",)
    for _ in range(100):
        channel, _ = outer.connect()
        channel.dataReceived(_request("/kvd", "GET", "/v2/keys/a?wait=true"))
    assert ledger.used_bytes <= 2 * ledger.budget_bytes + SMALL_BYTES
    probe, transport = outer.connect()
    probe.dataReceived(_request("/kvd", "GET", "/health"))
    renewal = outer.client().set("/lock", "", ttl=6)
    outer.clock.advance(0)
    assert 10 < len(outer.site.calls) <= 21
    assert ledger.used_bytes <= ledger.budget_bytes
    outer.site.start_serving()
    assert outer.settle(renewal).node.key == "/lock"
    assert transport.value().startswith(b"HTTP/1.1 200 ")


def test_watch_is_charged_for_the_headers_and_body_that_the_site_keeps():
    outer = MountedMember()
    channel, _ = outer.connect()
    head, body = f"Cookie: {'c' * 10_000}\r\n", "b" * 50_000
    channel.dataReceived(_request("/kvd", "GET", "/v2/keys/a?wait=true", head, body))
    assert outer.site.admission.ledger.used_bytes > 80_000


def test_watch_is_charged_for_the_query_arguments_that_the_site_parses():
    outer = MountedMember()
    query = "".join(f"&{number}=" for number in range(900))
    assert outer.request_site("GET", "/v2/keys/a?wait=true" + query)[9:12] == b"200"
    assert outer.site.admission.ledger.used_bytes > 200_000


@pytest.mark.parametrize("is_open", [True, False], ids=["serving", "starting"])
def test_shed_http2_request_is_reset_and_the_host_is_notified(is_open):
    ended = []

    class Http2Request(Request):
        def requestReceived(self, command, path, _version):
            self.notifyFinish().addErrback(ended.append)
            super().requestReceived(command, path, b"HTTP/2")

    outer = MountedMember(client_memory_bytes=20 * SMALL_BYTES, is_open=is_open)
    outer.web.requestFactory = Http2Request
    clients = [outer.connect() for _ in range(30)]
    for channel, _ in clients:
        channel.dataReceived(_request("/kvd", "GET", "/v2/keys/a?wait=true"))
    outer.clock.advance(0)
    assert sum(transport.aborted for _, transport in clients) == len(ended) >= 10


def test_only_requests_from_the_site_are_limited_before_the_member_has_started():
    calls = CallQueue(waiting_max=1)
    outer = MountedMember(calls=calls)
    assert outer.request_site("GET", "/version") == b""
    assert outer.request_site("GET", "/version").startswith(b"HTTP/1.1 503 ")
    own = outer.client(calls=calls).get("/")
    calls.connect(outer.site)
    assert outer.settle(own).node.dir


@pytest.mark.parametrize("query", ["", "?wait=true", "?wait=true&stream=true"])
def test_ended_request_is_freed_without_the_hosts_garbage_collector(query):
    member = MountedMember()
    member.put("a", b"1")

    def request_and_leave():
        channel, transport = member.connect()
        channel.dataReceived(_request("/kvd", "GET", f"/v2/keys/a{query}"))
        member.port.settle()
        assert transport.value().startswith(b"HTTP/1.1 200 OK")
        transport.unregisterProducer()
        channel.connectionLost(Failure(ConnectionLost()))
        member.port.settle()

    ours = {"Call", "WebRequestResponseWriter", "Backpressure"}
    assert not ours & classes_in_cycles(request_and_leave)
