"""Tests for the web UI's routes, headers and static files."""

import gzip
import json
import re
from functools import partial
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, fail, maybeDeferred

from kvd.errors import Unavailable, UnavailableReason
from kvd.features.ui.service import WebUi
from kvd.features.ui.static_files import STATIC_DIRECTORY
from tests.support.admission import ticking_clock
from tests.unit.features.ui.page import UiPort

BROWSER = "Accept: text/html,application/xhtml+xml,*/*;q=0.8\r\n"
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)


def with_endpoint(page, response):
    handle = partial(maybeDeferred, response)
    page.ui.api._cluster = SimpleNamespace(describe_cluster=handle)
    return page


def test_browser_is_redirected_to_the_web_ui(page):
    response = page.get("/", BROWSER)
    assert (response.status, response["Location"]) == (302, "ui/")
    assert page.get("/ui").status == 302


def test_non_browser_clients_get_404_at_the_root(page):
    assert page.get("/").status == 404
    assert page.get("/", "Accept: */*\r\n").status == 404


def test_disabled_web_ui_returns_404():
    page = UiPort()
    page.ui = None
    assert page.get("/ui/").status == 404
    assert page.get("/", BROWSER).status == 404


@pytest.mark.parametrize("target", ["/ui/", "/ui/index.html", "/ui/api/me"])
def test_ui_responses_have_security_headers_and_no_cors(page, target):
    response = page.get(target, "Origin: http://elsewhere\r\n")
    assert response.status == 200
    assert response["Content-Security-Policy"] == POLICY
    assert response["X-Content-Type-Options"] == "nosniff"
    assert response["Referrer-Policy"] == "no-referrer"
    assert response["Cross-Origin-Opener-Policy"] == "same-origin"
    assert response["Cross-Origin-Resource-Policy"] == "same-origin"
    assert not [name for name, _ in response.headers if name.startswith("Access-")]


def test_static_files_support_gzip_and_etags(page):
    plain = page.get("/ui/")
    packed = page.get("/ui/", "Accept-Encoding: gzip, br\r\n")
    assert plain["Content-Type"] == "text/html; charset=utf-8"
    assert packed["Content-Encoding"] == "gzip"
    assert gzip.decompress(packed.body) == plain.body
    for response in (plain, packed):
        again = page.get("/ui/", f"If-None-Match: {response['ETag']}\r\n")
        assert (again.status, again.body) == (304, b"")


def test_scripts_in_all_directories_are_served_and_preloaded(page):
    """Without preloading, each level of imports would add a round trip."""
    scripts = re.findall(r'"([^"]+\.js)"', page.get("/ui/").body.decode())
    paths = {STATIC_DIRECTORY / name for name in scripts}
    assert paths == set(STATIC_DIRECTORY.rglob("*.js"))
    for name in scripts:
        response = page.get(f"/ui/{name}")
        assert response["Content-Type"] == "text/javascript; charset=utf-8"
        assert response.body == (STATIC_DIRECTORY / name).read_bytes()


@pytest.mark.parametrize("name", ["none.js", "../site.py", "vendor", "api/none"])
def test_unknown_ui_paths_are_not_served(page, name):
    assert page.get(f"/ui/{name}").status in {301, 404}


def test_post_to_the_web_ui_returns_405(page):
    for target in ("/ui/", "/ui/api/me"):
        response = page.request("POST", target, form="a=b")
        assert (response.status, response["Allow"]) == (405, "GET")


def test_invalid_query_string_returns_400(page):
    response = page.get("/ui/api/cluster?from=%zz")
    assert (response.status, json.loads(response.body)["code"]) == (400, "bad-request")


def test_numeric_query_parameters_are_validated(page):
    with_endpoint(page, lambda query: query.int_param("n", 7))
    assert page.api("cluster") == 7
    assert page.api("cluster", n=12) == 12
    for text in ("-1", "x", "9" * 5000, "\u0663"):
        assert page.request_api("cluster", n=text).status == 400


def test_deferred_results_and_errors_are_rendered_as_json(page):
    waiting = Deferred()
    client = with_endpoint(page, lambda _: waiting).connect()
    client.send("GET /ui/api/cluster HTTP/1.1\r\nHost: kvd\r\n\r\n")
    assert client.output == b""
    waiting.callback({"a": None})
    assert client.output.endswith(b'{"a":null}')
    error = Unavailable(UnavailableReason.NO_LEADER, may_take_effect=False)
    raw_response = with_endpoint(page, lambda _: fail(error)).request_api("cluster")
    assert raw_response.status == 503
    assert json.loads(raw_response.body) == {
        "code": "unavailable",
        "error": "no leader",
    }


def test_pipelined_requests_are_spread_over_reactor_iterations(page):
    page.cost_seconds = ticking_clock()
    client = page.connect()
    client.send("GET /ui/api/me HTTP/1.1\r\nHost: kvd\r\n\r\n" * 20)
    first = page.read(client.output)
    assert 0 < len(first) < 20
    page.settle()
    assert len(first) + len(page.read(client.output)) == 20


def test_unread_large_response_counts_against_its_clients_memory_budget(page):
    """This keeps thousands of large responses from piling up in memory."""
    with_endpoint(page, lambda _: "x" * 500_000)
    client = page.connect()
    client.wire.capacity = 0
    client.send("GET /ui/api/cluster HTTP/1.1\r\nHost: kvd\r\n\r\n")
    page.settle()
    page.clock.advance(1)
    assert page.admission.ledger.used_bytes > 500_000
    assert len(client.wire.written) < 100_000
    client.wire.client_reads()
    page.settle()
    (raw_response,) = page.read(client.output)
    assert json.loads(raw_response.body)


def test_unexpected_exception_is_logged_and_returns_500(page, logged_failures):
    with_endpoint(page, lambda _: 1 / 0)
    raw_response = page.request_api("cluster")
    assert raw_response.status == 500
    assert json.loads(raw_response.body)["code"] == "unavailable"
    assert logged_failures.pop().check(ZeroDivisionError)


def test_current_user_endpoint_reports_the_address_of_a_reverse_proxy(page):
    assert page.api("me")["proxy_address"] is None
    client = page.connect("192.0.2.7")
    client.send(
        "GET /ui/api/me HTTP/1.1\r\nHost: k\r\nX-Forwarded-For: 198.51.100.1\r\n\r\n"
    )
    (raw_response,) = page.read(client.output)
    assert json.loads(raw_response.body)["proxy_address"] == "192.0.2.7"


def test_ui_serves_cluster_status_but_no_keys_before_a_leader_is_elected():
    page = UiPort(is_open=False)
    page.site.early = WebUi.early_request_prefixes
    assert page.get("/ui/").status == 200
    assert page.get("/", BROWSER).status == 302
    assert page.api("me")["member"] == "default"
    assert page.api("cluster")["members"]
    assert page.api("status")["members"]
    assert page.request_api("clients").status == 503
    waiting = page.api("me")
    page.site.start_serving()
    serving = page.api("me")
    assert (waiting["serving"], serving["serving"]) == (False, True)
    assert waiting["access"] != serving["access"]
