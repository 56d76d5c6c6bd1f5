"""Tests for parsing large forms over several reactor iterations."""

import json
import tracemalloc
from urllib.parse import quote

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock

from kvd.net.http import long_forms
from kvd.net.http.exchange import Request
from kvd.net.http.headers import HeaderBlockCache
from kvd.net.http.query import parse_form_into
from tests.support.admission import admission_control, step_clock, ticking_clock
from tests.support.sizes import random_runs

FORM = "Content-Type: application/x-www-form-urlencoded\r\n"
BLOCK = HeaderBlockCache().parse(f"Host: k\r\n{FORM}".strip().encode(), False)
LONG = "Gr\u00f6\u00dfe+%= \U0001f600" * 20_000
GET = "GET /v2/keys/a?quorum=false HTTP/1.1\r\nHost: k\r\n\r\n"


def put(value: str = LONG) -> str:
    form = f"value={quote(value)}"
    head = f"PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n{FORM}"
    return f"{head}Content-Length: {len(form)}\r\n\r\n{form}"


@pytest.mark.source_only("patches compiled code")
@settings(
    max_examples=random_runs(200),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(st.text(alphabet="%%%%&&==+;4aF\n", max_size=40), st.integers(3, 9))
def test_incremental_form_parser_matches_the_one_shot_parser(monkeypatch, text, size):
    data = text.encode()
    clock = Clock()
    request = Request("PUT", "/v2/keys/a", "", BLOCK)
    request.body = data
    with monkeypatch.context() as patched:
        patched.setattr(long_forms, "STEP_BYTES", size)
        read = long_forms.read_long_form(
            admission_control(clock, ticking_clock(1)).scheduler, request
        )
        clock.advance(0)
    assert read.result is request
    assert request.body == b""
    fields: dict[bytes, bytes] = {}
    problem = parse_form_into(fields, data)
    assert request.form_problem == problem
    assert problem or request.form == fields


@pytest.mark.parametrize("data", [b"a=1&&b=2", b"a&b=2", b"&", b"a=&=&b"])
def test_incremental_form_parser_accepts_fields_without_a_value(data):
    clock = Clock()
    request = Request("PUT", "/v2/keys/a", "", BLOCK)
    request.body = data
    scheduler = admission_control(clock, ticking_clock(1)).scheduler
    read = long_forms.read_long_form(scheduler, request)
    clock.advance(0)
    fields: dict[bytes, bytes] = {}
    assert not parse_form_into(fields, data)
    assert read.result.form == fields


def test_large_form_value_is_stored_unchanged(port, read):
    response, after = read(port.fetch(put() + GET)[0])
    assert response.status == 201
    # The pipelined GET waits for the PUT, and so reads the new value.
    for item in (response, after):
        assert json.loads(item.body)["node"]["value"] == LONG


def test_query_parameters_are_merged_with_a_large_form(port, read):
    (response,) = read(port.fetch(put().replace("/a ", "/a?ttl=5&value=x ", 1))[0])
    node = json.loads(response.body)["node"]
    assert (node["value"], node["ttl"]) == (LONG, 5)


def test_other_clients_are_served_while_a_large_form_is_parsed(port):
    port.cost_seconds = step_clock()
    slow = port.connect("slow").send(put())
    other = port.connect("other").send(GET)
    port.iterate()
    assert other.output.startswith(b"HTTP/1.1 404 ")
    assert not port.member.proposals
    assert not slow.output
    port.settle()
    assert slow.output.startswith(b"HTTP/1.1 201 ")


def test_disconnect_during_form_parsing_cancels_the_write(port):
    client = port.connect().send(put())
    client.lose()
    port.settle()
    assert not port.member.proposals
    assert port.request("GET", "/v2/keys/a").status == 404


def test_graceful_shutdown_waits_for_a_form_that_is_being_parsed(port):
    client = port.connect().send(put())
    drained = port.site.drain(5.0)
    assert client.end == "open"
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 201 ")
    assert client.end == "closed"
    client.lose()
    assert drained.called


@pytest.mark.parametrize("value", [b"a", b"%41", b"%F0%9F%98%80", b"\xc3\xa9"])
def test_parsing_a_large_form_uses_bounded_memory(port, value):
    form = b"value=" + value * (1_000_000 // len(value))
    head = f"PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n{FORM}"
    data = f"{head}Content-Length: {len(form)}\r\n\r\n".encode() + form
    client = port.connect()
    tracemalloc.start()
    try:
        for at in range(0, len(data), 65536):
            client.send(data[at : at + 65536])
        port.clock.advance(0)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert port.member.proposals
    assert peak < 4_000_000
