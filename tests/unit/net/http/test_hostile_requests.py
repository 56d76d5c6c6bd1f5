"""
Tests that no request, however large, blocks the reactor for long.

Each case fills the largest allowed request with the worst input for one code path. The
requests go through a complete port, so slowness is detected wherever it occurs.
"""

from base64 import b64encode
from collections.abc import Callable
from typing import Self

import pytest

from tests.support.admission import step_clock
from tests.support.reactor_timing import (
    ITERATION_MAX_MS,
    IterationRunner,
    iteration_ms,
    longest_iteration_ms,
)
from tests.unit.frontend.v2.accounts import enable_auth

READ = 64 << 10  # the size of one transport read
MIB = 1 << 20
HEAD = MIB - 200  # the size of the one large part of the headers


class OutputPrefix:
    """Keeps only the start of the output, so that collecting it is not measured."""

    def __init__(self) -> None:
        self.data = b""

    def __iadd__(self, data: bytes) -> Self:
        self.data = self.data or data[:99]
        return self


def longest_request_iteration_ms(
    make_port: Callable, data: bytes, *, guarded: bool = False, status: int = 0
) -> float:
    """
    Return the longest reactor iteration, in ms, while a member handles this input.

    :param status: the expected response status, or 0 to accept any.
    """

    def run(iteration: IterationRunner) -> None:
        port = make_port()
        port.cost_seconds = step_clock()
        if guarded:
            enable_auth(port)
        client = port.connect()
        client.wire.written = written = OutputPrefix()
        for at in range(0, len(data), READ):
            if client.end == "open":
                iteration(lambda: client.send(data[at : at + READ]))
            while port.is_due and not client.wire.reading:
                iteration(port.run_next_call)
        member, threads = port.member, port.threads
        while member.has_work or threads.calls or port.is_due:
            calls, threads.calls = threads.calls, []
            for call, done in calls:
                result = call()
                iteration(lambda: done.callback(result))
            iteration(member.iterate)
            if port.is_due:
                iteration(port.run_next_call)
        assert written.data.startswith(
            b"HTTP/1.1 %b" % (b"%d" % status if status else b"")
        )

    return longest_iteration_ms(run)


def fill(unit: bytes, size: int = HEAD) -> bytes:
    return unit * (size // len(unit))


def get(target: bytes, fields: bytes = b"") -> bytes:
    return b"GET %b HTTP/1.1\r\nHost: kvd\r\n%b\r\n" % (target, fields)


FIELDS = {
    "one value": b"A: " + fill(b"a"),
    "one name": fill(b"a") + b": b",
    "tokens": b"Connection: " + fill(b","),
    "expectations": b"Expect: " + fill(b"a,"),
    "a length": b"Content-Length: " + fill(b"0"),
    "a host": b"X: y\r\nHost: " + fill(b"a"),
    "folded": b"A: " + fill(b"a", HEAD - 2048) + b"\r\n b" * 480,
    "folded blanks": b"A: b" + (b"\r\n" + fill(b" ", HEAD // 500)) * 490,
    "blanks": b"A: b" + fill(b" ") + b"c",
    "credentials": b"Authorization: Basic " + fill(b"YTph"),
    "no credentials": b"Authorization: Basic " + fill(b"YTph") + b"!",
    "credentials of another kind": b"Authorization: " + fill(b"a "),
}


@pytest.mark.parametrize("fields", FIELDS.values(), ids=FIELDS)
def test_huge_header_field_does_not_block_the_reactor(make_port, fields):
    data = get(b"/version", fields + b"\r\n")
    assert longest_request_iteration_ms(make_port, data) < ITERATION_MAX_MS


PATHS = {
    "escapes": fill(b"%41"),
    "bad escapes": fill(b"%zz"),
    "no ASCII": fill(b"\xff"),
    "astral characters": fill("\U0001f600".encode()),
    "many names": fill(b"a/"),
    "odd names": fill(b"\xff/"),
    "empty names": fill(b"/"),
    "up and down": fill(b"a/../"),
    "up and down, escaped": fill(b"a/%2e%2e/"),
    "dots": fill(b".../"),
    "redirected": b"/" + fill(b"&"),
    "redirected, no ASCII": b"/" + fill(b"a\xff"),
}
ROUTES = [b"/", b"/v2/keys/", b"/v2/members/", b"/v2/auth/users/"]


@pytest.mark.slow
@pytest.mark.parametrize("size", [HEAD, 60_000], ids=["full", "looked at"])
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("path", PATHS.values(), ids=PATHS)
def test_huge_path_does_not_block_the_reactor(make_port, route, path, size):
    assert (
        longest_request_iteration_ms(make_port, get(route + path[:size]))
        < ITERATION_MAX_MS
    )


def test_headers_sent_byte_by_byte_are_not_rescanned(make_port):
    for begin in (b"GET /", get(b"/")[:-2] + b"A: "):
        client = make_port().connect().send(begin + fill(b"a", HEAD - 20_000))

        def more() -> None:
            for _ in range(2000):
                client.send(b"a")

        assert iteration_ms(more) < ITERATION_MAX_MS


CHUNKS = {
    "of a byte": b"1\r\na\r\n",
    "with an extension": b"1;a\r\na\r\n",
    "of blank lines": b"400\r\n" + b"\r\n" * 513,
    "with a long extension": b"1;" + b"a" * 2000 + b"\r\na\r\n",
}


@pytest.mark.parametrize("chunk", CHUNKS.values(), ids=CHUNKS)
def test_many_tiny_chunks_do_not_block_the_reactor(make_port, chunk):
    head = get(b"/version", b"Transfer-Encoding: chunked\r\n")
    assert (
        longest_request_iteration_ms(make_port, head + fill(chunk) + b"0\r\n\r\n")
        < ITERATION_MAX_MS
    )


def test_many_trailers_do_not_block_the_reactor(make_port):
    head = get(b"/version", b"Transfer-Encoding: chunked\r\n")
    trailers = fill(b"a:\r\n", 60_000)
    assert (
        longest_request_iteration_ms(make_port, head + b"0\r\n" + trailers + b"\r\n")
        < ITERATION_MAX_MS
    )


CREDENTIALS = {
    "a name": fill(b"YWFh"),
    "a name and a password": fill(b"YTph"),
    "broken": fill(b"YTph") + b"!",
}


@pytest.mark.parametrize("value", CREDENTIALS.values(), ids=CREDENTIALS)
def test_huge_credentials_do_not_block_the_reactor(make_port, value):
    data = get(b"/v2/keys/a", b"Authorization: Basic " + value + b"\r\n")
    assert (
        longest_request_iteration_ms(make_port, data, guarded=True) < ITERATION_MAX_MS
    )


def test_long_user_name_is_not_kept_in_failed_login_records(port):
    enable_auth(port)
    name = b64encode(b"a" * 100_000 + b":pw")
    port.fetch(get(b"/v2/keys/a", b"Authorization: Basic " + name + b"\r\n"))
    failed_logins = port.site.authentication._checks._failed_logins
    assert list(failed_logins) == ["local"]


BODY = {"/v2/members": 64 << 10, "/v2/auth/users/a": MIB, "/v2/auth/roles/a": MIB}
# Each document is a prefix, a repeated unit and a suffix.
DOCUMENTS = {
    "deep": (b"", b"[", b""),
    "lists": (b"[", b"[],", b"1]"),
    "objects": (b"[", b"{},", b"1]"),
    "numbers": (b"[", b"1,", b"1]"),
    "one number": (b"", b"1", b""),
    "one name many times": (b"{", b'"user":"",', b'"role":""}'),
    "a string": (b'"', b"a", b'"'),
    "escapes": (b'"', b"\\n", b'"'),
    "surrogates": (b'"', b"\\ud83d", b'"'),
    "no end": (b'"', b"a", b""),
    "a mistake at the end": (b"[", b'{"":1},', b"x"),
    "another one": (b"[", b"1,", b"x"),
    "blanks": (b"", b" ", b"x"),
    "URLs": (b'{"peerURLs":[', b'"http://a:1",', b'"http://a:1"]}'),
    "a long URL": (b'{"peerURLs":["http://', b"%25", b':1"]}'),
    "a long bad URL": (b'{"peerURLs":["http://', b"%zz", b':1"]}'),
    "a long user": (b'{"peerURLs":["http://', b"%41:", b'@a:1"]}'),
    "a long fragment": (b'{"peerURLs":["http://a:1#', b"%22", b'"]}'),
    "a password": (b'{"user":"a","password":"', b"a", b'"}'),
    "roles": (b'{"user":"a","password":"a","roles":[', b'"a",', b'"a"]}'),
    "patterns": (b'{"role":"a","permissions":{"kv":{"read":[', b'"/",', b'"/"]}}}'),
}


@pytest.mark.slow
@pytest.mark.parametrize("few", [False, True], ids=["full", "as many as are read"])
@pytest.mark.parametrize("target", BODY)
@pytest.mark.parametrize("document", DOCUMENTS.values(), ids=DOCUMENTS)
def test_huge_json_document_does_not_block_the_reactor(
    make_port, target, document, few
):
    begin, unit, end = document
    size = BODY[target] - len(begin + end)
    if few:
        marks = sum(map(unit.count, (b'"', b",", b":", b"[", b"{", b"\\")))
        most = 3900 if target == "/v2/members" else 31_900
        size = min(size, len(unit) * most // max(1, marks))
    body = begin + fill(unit, size) + end
    method = "POST" if target == "/v2/members" else "PUT"
    head = (
        f"{method} {target} HTTP/1.1\r\nHost: kvd\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    )
    assert (
        longest_request_iteration_ms(make_port, head.encode() + body) < ITERATION_MAX_MS
    )


FORM = 10 << 20
FORMS = {
    "bad escapes": (400, fill(b"%zz&", FORM)),
    "a bad escape at the end": (400, b"value=" + fill(b"%41", FORM - 99) + b"%4"),
    "many names": (400, fill(b"%41&", FORM)),
    "many values": (400, fill(b"a=1&", FORM)),
    "semicolons": (400, fill(b";", FORM)),
    "a thousand fields": (400, (b"a=" + fill(b"%3D", 10_000) + b"&") * 999),
    "escapes": (201, b"value=" + fill(b"%41", FORM - 99)),
    "equals signs": (201, b"value=" + fill(b"=%41=====", FORM - 99)),
    "blanks": (201, b"value=" + fill(b"+", FORM - 99)),
    "a long name": (400, fill(b"%41", FORM - 99)),
    "no text": (400, b"value=" + fill(b"\xff", FORM - 99)),
    "text": (201, b"value=" + fill("Größe 😀".encode(), FORM - 99)),
    "what was there before": (404, b"value=a&prevValue=" + fill(b"%ff", FORM - 99)),
}


@pytest.mark.slow
@pytest.mark.parametrize(("status", "form"), FORMS.values(), ids=FORMS)
def test_huge_form_does_not_block_the_reactor(make_port, status, form):
    head = (
        "PUT /v2/keys/a HTTP/1.1\r\nHost: kvd\r\n"
        "Content-Type: application/x-www-form-urlencoded\r\n"
        f"Content-Length: {len(form)}\r\n\r\n"
    )
    assert (
        longest_request_iteration_ms(make_port, head.encode() + form, status=status)
        < ITERATION_MAX_MS
    )


QUERIES = {
    "bad escapes": fill(b"%zz&"),
    "a bad escape at the end": fill(b"%41") + b"%4",
    "many names": fill(b"%41&"),
    "many values": fill(b"a=1&"),
    "nothing": fill(b"&"),
    "equals signs": b"a=" + fill(b"=%41====="),
    "no text": b"a=" + fill(b"\xff"),
    "excluded": fill(b"exclude=&"),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "target", [b"/v2/keys/a", b"/health", b"/readyz", b"/v2/auth/users", b"/new"]
)
@pytest.mark.parametrize("query", QUERIES.values(), ids=QUERIES)
def test_huge_query_does_not_block_the_reactor(make_port, target, query):
    assert (
        longest_request_iteration_ms(make_port, get(target + b"?" + query))
        < ITERATION_MAX_MS
    )
