"""Tests that responses rendered incrementally are complete and consistent."""

import json

import pytest

from kvd.frontend.v2.key_json import event_json
from kvd.store.v2.commands import Command, Op, encode_command
from tests.support.admission import step_clock
from tests.support.client_port import NOW_NS

LONG = "\x01<é\udcff" * 50_000
KEYS = 3000


def get(target: str = "/a", version: str = "1.1", method: str = "GET") -> str:
    """Build a local read, which starts without waiting for the node."""
    target += "&quorum=false" if "?" in target else "?quorum=false"
    return f"{method} /v2/keys{target} HTTP/{version}\r\nHost: k\r\n\r\n"


def put(port, key: str, value: str = "") -> None:
    """Set a key directly in the store, without an HTTP request."""
    body = encode_command(Command(Op.SET, key, value))
    port.v2.apply(index=1, time_ns=0, body=body)
    port.v2.publish()


def expected_body(port, path: str, **how: bool) -> bytes:
    """Return the expected body for a GET, rendered all at once."""
    options = {"recursive": False, "sorted": False} | how
    return event_json(port.v2.get(path, **options), now_ns=NOW_NS)


@pytest.fixture
def large_port(make_port):
    """
    A port whose store has one large value and a directory with many keys.

    Each reactor iteration renders only a few chunks.
    """
    port = make_port()
    port.cost_seconds = step_clock()
    put(port, "/a", LONG)
    for number in range(KEYS):
        put(port, f"/d/{number % 7}/{number}", "1")
    return port


@pytest.mark.parametrize(
    ("target", "path", "how"),
    [
        ("/a", "/a", {}),
        ("/?recursive=true", "/", {"recursive": True}),
        ("/d?recursive=true&sorted=true", "/d", {"recursive": True, "sorted": True}),
    ],
)
def test_incremental_response_matches_response_rendered_at_once(
    large_port, read, target, path, how
):
    body = expected_body(large_port, path, **how)
    client = large_port.connect().send(get(target) + get("/a/b"))
    assert b'"action"' not in client.wire.written
    large_port.settle()
    long, short = read(client.output)
    assert (long.status, long.body) == (200, body)
    assert long["Transfer-Encoding"] == "chunked"
    assert long["Content-Length"] is None
    assert long["X-Etcd-Index"] == str(large_port.v2.index)
    assert short.status == 400
    assert client.end == "open"


def test_large_http_1_0_response_ends_by_closing_the_connection(large_port):
    client = large_port.connect().send(get(version="1.0"))
    large_port.settle()
    head, _, body = client.output.partition(b"\r\n\r\n")
    assert b"chunked" not in head
    assert body == expected_body(large_port, "/a")
    assert client.end == "closed"


@pytest.mark.parametrize("target", ["/a", "/d?recursive=true"])
def test_head_request_for_a_large_response_gets_no_content_length(
    large_port, read, target
):
    client = large_port.connect().send(get(target, method="HEAD") + get("/x"))
    large_port.settle()
    long, short = read(client.output, ["HEAD", "GET"])
    assert long.status == 200
    assert long["Content-Length"] is None
    assert long["Transfer-Encoding"] is None
    assert short.status == 404


def test_incremental_body_that_turns_out_short_has_content_length(large_port, read):
    """The directory has many children, but all of them are hidden keys."""
    for number in range(10_000):
        put(large_port, f"/e/_{number}")
    client = large_port.connect().send(get("/e"))
    assert client.output == b""
    large_port.settle()
    (response,) = read(client.output)
    assert response.body == expected_body(large_port, "/e")
    assert response["Content-Length"] == str(len(response.body))


def test_write_response_includes_a_large_previous_value(large_port, read):
    client = large_port.connect()
    client.send(
        "PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n"
        "Content-Type: application/x-www-form-urlencoded\r\n"
        "Content-Length: 7\r\n\r\nvalue=1"
    )
    large_port.settle()
    (response,) = read(client.output)
    event = json.loads(response.body)
    assert event["node"]["value"] == "1"
    assert event["prevNode"]["value"] == LONG.replace("\udcff", "\ufffd")


def test_error_quoting_a_large_value_is_rendered_incrementally(large_port, read):
    form = "value=1&prevValue=2"
    client = large_port.connect().send(
        "PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n"
        "Content-Type: application/x-www-form-urlencoded\r\n"
        f"Content-Length: {len(form)}\r\n\r\n{form}"
    )
    large_port.member.iterate()
    assert client.output == b""
    large_port.settle()
    (response,) = read(client.output)
    assert response.status == 412
    error = json.loads(response.body)
    assert error["cause"] == f"[2 != {LONG}]".replace("\udcff", "\ufffd")
    assert error["errorCode"] == 101
    assert error["index"] == large_port.v2.index


@pytest.mark.parametrize("query", ["", "&sorted=true"])
def test_listing_is_consistent_despite_concurrent_writes(large_port, read, query):
    body = expected_body(large_port, "/", recursive=True, sorted=bool(query))
    client = large_port.connect().send(get(f"/?recursive=true{query}"))
    number = 0
    while large_port.is_due:
        put(large_port, "/d/1/1", "2")
        put(large_port, f"/d/{number}/new")
        large_port.v2.apply(
            index=1,
            time_ns=0,
            body=encode_command(Command(Op.DELETE, f"/d/{number % 7}", recursive=True)),
        )
        number += 1
        large_port.run_next_call()
    assert number > 2
    (response,) = read(client.output)
    assert response.body == body
    assert expected_body(large_port, "/", recursive=True) != body


def test_other_clients_are_served_during_a_large_response(large_port):
    client = large_port.connect().send(get("/?recursive=true"))
    other = large_port.connect("other")
    served = 0
    while not client.wire.written.endswith(b"\r\n0\r\n\r\n"):
        other.send(get("/d/0/0"))
        large_port.iterate()
        assert other.output.startswith(b"HTTP/1.1 200")
        served += 1
    assert served > 3
    assert client.output.endswith(b"0\r\n\r\n")


def test_rendering_pauses_while_the_client_is_not_reading(large_port):
    client = large_port.connect()
    client.wire.capacity = 100_000
    client.send(get())
    large_port.settle()
    assert len(client.wire.written) < 500_000 < len(expected_body(large_port, "/a"))
    assert not large_port.is_due
    client.wire.client_reads()
    large_port.settle()
    assert client.output.endswith(b"0\r\n\r\n")


def test_rendering_stops_when_the_client_disconnects(large_port):
    waiting = large_port.connect().send(get())
    waiting.lose()
    started = large_port.connect().send(get())
    while not started.output:
        large_port.run_next_call()
    started.lose()
    large_port.settle()
    assert waiting.output == started.output == b""


@pytest.mark.parametrize("iterations", [0, 1, 3])
def test_large_response_completes_after_client_half_closes(large_port, iterations):
    client = large_port.connect().send(get())
    for _ in range(iterations):
        large_port.run_next_call()
    client.protocol.readConnectionLost()
    large_port.settle()
    assert client.output.endswith(b"0\r\n\r\n")
    assert client.end == "closed"


def test_large_response_completes_during_drain(large_port):
    client = large_port.connect().send(get())
    large_port.run_next_call()
    drained = large_port.site.drain(5.0)
    assert not drained.called
    large_port.settle()
    assert client.output.endswith(b"0\r\n\r\n")
    client.lose()
    assert drained.called


@pytest.mark.parametrize("good", [0, 1, 20])
@pytest.mark.source_only("patches compiled code")
def test_response_cut_short_by_an_error_does_not_look_complete_to_the_client(
    large_port, monkeypatch, logged_failures, good
):
    chunks = iter([b"x" * 3000] * good)

    def broken(*_: object, **__: object):
        yield from chunks
        raise RuntimeError("a bug")

    monkeypatch.setattr("kvd.frontend.v2.key_responses.event_json_chunks", broken)
    client = large_port.connect().send(get())
    large_port.settle()
    if good:
        assert not client.output.endswith(b"0\r\n\r\n")
        assert client.end == "aborted"
    else:
        assert client.output.startswith(b"HTTP/1.1 500 ")
    assert len(logged_failures) == 1
    logged_failures.clear()
