"""Connections that are kept, and what is asked on them; the rest has real servers."""

from __future__ import annotations

import pytest

from kvd.cli.kvctl.endpoint import parse_endpoint
from kvd.cli.kvctl.errors import DeadlineExceeded, EndpointFailed, InvalidResponse
from kvd.cli.kvctl.transport import (
    HttpTransport,
    Request,
    TransportSettings,
    curl_command,
)
from tests.conformance.oddserver import EVENT, odd_server


def wire(body_bytes_max=100, **options):
    settings = TransportSettings(20.0, dial_seconds=20.0, body_bytes_max=body_bytes_max)
    return HttpTransport(settings, **options)


def test_after_the_time_limit_no_endpoint_is_asked_and_it_is_reported():
    told = []
    asking = wire(debug_log=told.append, clock=lambda: 10.0)
    with pytest.raises(DeadlineExceeded):
        asking.send(parse_endpoint("http://m1:1"), Request("GET", "/v2/keys/a"), 10.0)
    assert told == ["cURL Command: curl -X GET http://m1:1/v2/keys/a"]


@pytest.mark.parametrize(
    ("body", "shown"),
    [
        (None, ""),
        (b"", ' -d ""'),
        (b"value=a+b&ttl=5", ' -d "value=a+b&ttl=5"'),
        (b'{"a":"\xc3\xa9\xff"}', ' -d "{\\"a\\":\\"é\\xff\\"}"'),
    ],
)
def test_a_request_is_shown_as_curls_command_line(body, shown):
    request = Request("PUT", "/v2/keys/a", body)
    line = f"cURL Command: curl -X PUT http://m1:1/v2/keys/a{shown}"
    assert curl_command(parse_endpoint("http://m1:1/"), request) == line


def test_a_port_that_there_is_not_is_not_another_port():
    with pytest.raises(EndpointFailed, match="invalid port 65537") as caught:
        wire().send(parse_endpoint("http://127.0.0.1:65537"), Request("GET", "/"), None)
    assert caught.value.connection


def test_a_login_is_shown_without_its_password():
    request = Request("POST", "/v3/auth/authenticate", b'{"password":"sesame"}')
    assert "sesame" not in curl_command(parse_endpoint("http://m1:1"), request)


def streamed(how, **settings):
    with odd_server() as url:
        request = Request("GET", f"/{how}", streamed=True)
        yield from wire(**settings).send(parse_endpoint(url), request, None).lines


def test_a_streamed_answer_comes_line_by_line_until_it_is_lost():
    lines = streamed("torn")
    assert next(lines) == EVENT
    with pytest.raises(EndpointFailed):
        next(lines)


def test_a_line_has_a_limit_as_an_answer_has():
    with pytest.raises(InvalidResponse, match="larger than 10 bytes"):
        next(streamed("torn", body_bytes_max=10))


def test_a_redirect_is_told_and_not_followed():
    asking = wire()
    with odd_server() as url, pytest.raises(EndpointFailed, match="localhost/whoami"):
        asking.send(parse_endpoint(url), Request("GET", "/there"), None)
    asking.close()
