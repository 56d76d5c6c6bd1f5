"""Klein applications behind kvd's own listener."""

import gc
import weakref
from types import CellType
from unittest.mock import Mock

import pytest
from klein import Klein
from twisted.internet.defer import Deferred
from twisted.web.server import Request

from kvd.features.audit.v2 import Audit
from kvd.frontend.v3.calls import Rpc, build_rpc_table
from kvd.frontend.v3.health import HealthService
from kvd.net.http.bridge import ResourceBridge
from kvd.net.http.exchange import Response, StreamedResponse
from kvd.net.http.resources import (
    RendersFailures,
    endpoint,
    kvd_request_of,
    mounts,
    render_routing_error,
)
from tests.support.audit_lines import AuditLines
from tests.support.client_port import Port, parse_responses
from tests.unit.embedding.mounted_helpers import MountedMember
from tests.unit.frontend.v3.gateway.handler_helpers import LOCK, FakeUnaryHandler, post


class Nested:
    app = Klein()

    @app.route("/<name>", methods=["PUT"])
    @endpoint(body_bytes_max=4)
    def small(self, request, name):
        parsed = kvd_request_of(request)
        return Response(
            413 if parsed.form_problem else 200, b"", request.content.read()
        )

    @app.route("/<name>", methods=["POST"])
    @endpoint
    def bodiless(self, request, name):
        return Response(200, b"", request.content.read())

    app.handle_errors(render_routing_error)


class Example(RendersFailures):
    app = Klein()

    def __init__(self):
        self.requests = []
        self.result = Deferred()

    @app.route("/v2/auth/plain", methods=["PUT"])
    def plain(self, request):
        request.setResponseCode(201)
        request.setHeader(b"X-Seen", request.getHeader(b"X-Sent"))
        host = request.getClientAddress().host.encode()
        return b" ".join((host, request.uri))

    @app.route("/echo/<name>", methods=["GET"])
    @endpoint
    def echo(self, request, name):
        self.requests.append(request)
        self.names = [name for name, _ in request.requestHeaders.getAllRawHeaders()]
        return Response(200, b"", name.encode("utf-8", "surrogateescape"))

    @app.route("/a/b/", branch=True)
    @mounts(Nested)
    def nested(self, request):
        return Nested().app.resource()

    @app.route("/later")
    @endpoint
    def later(self, request):
        self.finished = request.notifyFinish()
        self.waiting_request = weakref.ref(request)
        return self.result

    def render_failure(self, failure, request):
        failure.trap(ArithmeticError)
        return Response(418, b"", b"")

    app.handle_errors(render_routing_error)


@pytest.fixture
def example(monkeypatch):
    example = Example()
    monkeypatch.setattr(
        Port, "make_routes", lambda port, _: ResourceBridge(example, port.clock)
    )
    return example


def test_klein_route_can_read_the_request_and_write_the_response(example):
    client = Port().connect("::1")
    client.send("PUT /v2/auth/plain?a=b HTTP/1.1\r\nHost: k\r\nX-Sent: 1\r\n\r\n")
    (response,) = parse_responses(client.output)
    assert (response.status, response["X-Seen"]) == (201, "1")
    assert response.body == b"::1 /v2/auth/plain?a=b"


@pytest.mark.parametrize(
    ("sent", "name"),
    [("%ff", b"\xff"), ("a%0Ab", b"a\nb"), ("%2541", b"%41"), ("%C4%80", b"\xc4\x80")],
)
def test_url_path_parameters_reach_the_klein_route_byte_for_byte(example, sent, name):
    assert Port().request("GET", f"/echo/{sent}").body == name
    (response,) = parse_responses(MountedMember().request_site("GET", f"/echo/{sent}"))
    assert response.body == name


@pytest.mark.parametrize("method", ["HEAD", "get", "PUT"])
def test_methods_are_matched_exactly(example, method):
    response = Port().request(method, "/echo/a")
    assert (response.status, response["Allow"]) == (405, "GET")


@pytest.mark.parametrize("path", ["//v2/keys/a", "/%2Fv2/members", "//metrics"])
def test_extra_leading_slashes_reach_no_route(path):
    """Only CONNECT skips the redirect to a clean path."""
    assert Port().request("CONNECT", path).body == b"404 page not found\n"


def test_long_header_names_are_not_added_to_twisteds_header_name_cache(example):
    Port().request("GET", "/echo/a", headers=f"{'a' * 65}: 1\r\nShort: 2\r\n")
    assert sorted(example.names) == [b"Host", b"Short"]


def test_finished_request_retains_nothing_that_the_client_sent(example):
    Port().request("GET", "/echo/secret?secret", headers="Short: secret\r\n")
    (request,) = example.requests
    assert "secret" not in repr(vars(request))
    assert request.finished
    assert request.content is None
    with pytest.raises(AttributeError):
        kvd_request_of(request)


def test_client_disconnect_cancels_the_klein_route_and_fires_notify_finish(example):
    client = Port().connect().send("GET /later HTTP/1.1\r\nHost: k\r\n\r\n")
    lost = []
    example.finished.addErrback(lost.append)
    client.lose()
    assert example.result.called
    assert len(lost) == 1


@pytest.mark.parametrize("ending", ["response", "error", "disconnect"])
def test_request_that_has_waited_is_freed_without_a_full_collection(example, ending):
    client = Port().connect().send("GET /later HTTP/1.1\r\nHost: k\r\n\r\n")
    example.finished.addErrback(lambda _: None)
    gc.collect(1)  # This moves the request to the oldest generation.
    if ending == "response":
        example.result.callback(Response(418, b"", b""))
    elif ending == "error":
        example.result.errback(ArithmeticError())
    else:
        client.lose()
    assert ending == "disconnect" or client.output.startswith(b"HTTP/1.1 418 ")
    gc.collect(1)
    assert example.waiting_request() is None


def test_streamed_response_in_another_site_keeps_none_of_kleins_closures(example):
    """Its route returns at once, but the request lasts as long as the response."""
    example.result = StreamedResponse(200, b"", lambda _sink: Mock())
    outer = MountedMember()
    assert outer.request_site("GET", "/later").startswith(b"HTTP/1.1 200 ")
    gc.collect(1)
    referrers = gc.get_referrers(example.waiting_request())
    assert referrers
    assert not any(isinstance(item, CellType) for item in referrers)


@pytest.mark.parametrize("host", ["kvd", "a..b", "x" * 80])
def test_route_mounted_in_another_twisted_site_receives_that_sites_request_object(
    example, host
):
    class SiteRequest(Request):
        pass

    outer = MountedMember()
    outer.web.requestFactory = SiteRequest
    output = outer.request_site("GET", "/echo/a", f"Host: {host}\r\n")
    assert output.startswith(b"HTTP/1.1 200 ")
    (request,) = example.requests
    assert isinstance(request, SiteRequest)
    assert request.getHeader("Host") == host


@pytest.mark.parametrize("path", ["/v2/keys/a", "/v3/kv/range"])
def test_v2_key_fast_path_is_not_used_when_kvd_is_mounted_in_another_site(
    example, path
):
    outer = MountedMember(
        rpcs=build_rpc_table("grpc.health.v1.Health", HealthService(bool, None))
    )
    own, site = outer.request_both("GET", path)
    assert b"404 page not found" not in own
    assert b"404 page not found" in site  # The example application has no such route.


def test_requests_to_a_member_mounted_in_another_site_are_audited_once(tmp_path):
    lines = AuditLines(tmp_path)
    outer = MountedMember(audit=Audit(lines.log))
    outer.request_site("PUT", "/v2/keys/a?value=1")
    outer.request_site("DELETE", "/v2/keys/none")
    outer.request_site("DELETE", "/v2/auth/roles/none")
    assert [(line["what"], line["result"]) for line in lines.take()] == [
        ("PUT /v2/keys", "ok"),
        ("DELETE /v2/keys", "failed"),
        ("DELETE /v2/auth/roles/none", "failed"),
    ]


def test_shutdown_ends_a_waiting_lock_request_when_mounted_in_another_site():
    service = FakeUnaryHandler()
    service.wait()
    outer = MountedMember(rpcs={LOCK: Rpc(LOCK, unary=service)})
    channel, transport = outer.connect()
    channel.dataReceived(post("/kvd/v3/lock/lock", "{}"))
    assert outer.site.drain(5).called
    assert service.cancelled == 1
    (response,) = parse_responses(transport.value())
    assert response["Content-Type"] == "application/json"


@pytest.mark.parametrize(
    ("method", "body", "status", "echoed"),
    [("PUT", "1234", 200, "1234"), ("PUT", "12345", 413, ""), ("POST", "1", 200, "")],
)
def test_port_enforces_the_body_limit_that_a_mounted_route_declares(
    example, method, body, status, echoed
):
    head = f"{method} /a/b/c HTTP/1.1\r\nHost: h\r\nContent-Length: {len(body)}"
    output = Port().connect().send(f"{head}\r\n\r\n{body}").output.decode()
    assert output.startswith(f"HTTP/1.1 {status} ")
    assert output.partition("\r\n\r\n")[2] == echoed
