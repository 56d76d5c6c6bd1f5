"""Property tests: responses do not depend on how the input is split into reads."""

from itertools import pairwise

import h11
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.support.admission import assert_nothing_is_charged
from tests.support.sizes import random_runs

FORM = b"Content-Type: application/x-www-form-urlencoded\r\n"
SETTINGS = settings(
    max_examples=random_runs(60),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)


def chunked(body: bytes, sizes: list[int]) -> bytes:
    out = b""
    for size in sizes:
        if body:
            chunk, body = body[:size], body[size:]
            out += b"%x\r\n%b\r\n" % (len(chunk), chunk)
    if body:
        out += b"%X;ext\r\n%b\r\n" % (len(body), body)
    return out + b"0\r\n\r\n"


METHODS = st.sampled_from([b"GET", b"PUT", b"POST", b"DELETE", b"HEAD", b"OPTIONS"])
PATHS = st.sampled_from(
    [
        b"/v2/keys/a",
        b"/v2/keys/b/c",
        b"/v2/keys//x",
        b"/version",
        b"/nothing",
        b"/v2/keys/a?prevIndex=1",
        b"/v2/keys/%41?dir=true",
    ]
)
HEADERS = st.lists(
    st.sampled_from(
        [b"A: b\r\n", b"Accept: */*\r\n", b"X-Y:\r\n", b"a:  c \r\n", FORM]
    ),
    max_size=3,
    unique=True,
).map(b"".join)
BODIES = st.sampled_from([b"", b"value=1", b"value=x%20y&ttl=9", b"junk", b"v" * 3000])


@st.composite
def requests(draw: st.DrawFn) -> bytes:
    body = draw(BODIES)
    head = draw(METHODS) + b" " + draw(PATHS) + b" HTTP/1.1\r\nHost: k\r\n"
    head += draw(HEADERS)
    if draw(st.booleans()):
        sizes = draw(st.lists(st.integers(1, 9), max_size=4))
        return head + b"Transfer-Encoding: chunked\r\n\r\n" + chunked(body, sizes)
    if body or draw(st.booleans()):
        head += b"Content-Length: %d\r\n" % len(body)
    return head + b"\r\n" + body


PIPELINES = st.lists(requests(), min_size=1, max_size=6).map(b"".join)
CUTS = st.lists(st.integers(0, 100_000), max_size=12)


def split_at(data: bytes, cuts: list[int]) -> list[bytes]:
    places = sorted({cut % (len(data) + 1) for cut in cuts} | {0, len(data)})
    return [data[a:b] for a, b in pairwise(places)]


def server_output(make_port, data: bytes, cuts: list[int]) -> tuple[bytes, str]:
    port = make_port()
    client = port.connect()
    for chunk in split_at(data, cuts):
        client.send(chunk)
    for _ in range(20):
        port.settle()
        port.clock.advance(0)
    return client.output, client.end


@SETTINGS
@given(PIPELINES, CUTS)
def test_pipelined_responses_do_not_depend_on_how_the_input_is_split_into_reads(
    make_port, data, cuts
):
    assert server_output(make_port, data, cuts) == server_output(make_port, data, [])


def test_read_may_end_anywhere_in_the_blank_line_after_the_headers(make_port):
    head = b"GET /version HTTP/1.1\r\nHost: k\r\nTransfer-Encoding: chunked\r\n\r\n"
    data = head + chunked(b"a", [])
    for cut in range(len(head) - 4, len(head) + 1):
        output, _ = server_output(make_port, data, [cut])
        assert output.startswith(b"HTTP/1.1 200 "), cut


def test_read_may_end_at_any_byte_of_a_pipelined_put(make_port):
    head = b"PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\n%bContent-Length: 7\r\n\r\n" % FORM
    put = head + b"value=x"
    for cut in range(len(put)):
        output, end = server_output(make_port, put * 2, [cut])
        assert (output.count(b"X-Etcd-Index: "), end) == (2, "open"), cut


@SETTINGS
@given(PIPELINES)
def test_parser_finds_the_same_requests_as_h11(make_port, data):
    """An independent parser must agree on the requests that kvd accepts."""

    urls, bodies, rest = [], [], data
    while rest:
        reference = h11.Connection(h11.SERVER)
        reference.receive_data(rest)
        urls.append(reference.next_event().target)
        bodies.append(b"")
        while isinstance(event := reference.next_event(), h11.Data):
            bodies[-1] += event.data
        rest, _ = reference.trailing_data
    port = make_port()
    seen: list[tuple[bytes, bytes]] = []
    route = port.site.route

    def spy(line, fields, client):
        path, handler, limit = route(line, fields, client)

        def handled(request):
            target = line.path + ("?" if line.query else "") + line.query
            seen.append((target, request.body))
            return handler(request)

        return path, handled, limit or 10_000

    port.site.route = spy
    port.connect().send(data)
    for _ in range(10):
        port.settle()
    assert [len(body) for _, body in seen] == [len(b) for b in bodies]
    assert len(seen) == len(urls)
    for (target, received), url, body in zip(seen, urls, bodies, strict=True):
        assert received == body
        if b"%" not in url:
            assert target.encode() == url


NOISE = st.lists(
    st.one_of(
        st.binary(max_size=30),
        requests(),
        st.sampled_from(
            [
                b"\r\n",
                b"\n",
                b" HTTP/1.1\r\n",
                b"GET ",
                b"Host: a\r\n",
                b"Transfer-Encoding: chunked\r\n\r\n",
                b"Content-Length: 5\r\n",
                b"0\r\n\r\n",
                b"ffffffff\r\n",
                b"Expect: 100-continue\r\n",
                b"Connection: close\r\n",
                b"%",
                b"?wait=true",
                b"\x16\x03\x01",
            ]
        ),
    ),
    max_size=12,
).map(b"".join)


@SETTINGS
@given(NOISE, CUTS, st.booleans())
def test_responses_to_garbage_do_not_depend_on_how_the_input_is_split_into_reads(
    make_port, data, cuts, ends
):
    def final_output(cut_at: list[int]) -> tuple[bytes, bool]:
        port = make_port()
        client = port.connect()
        for chunk in split_at(data, cut_at):
            client.send(chunk)
        for _ in range(10):
            port.settle()
            port.clock.advance(0)
        if ends:
            client.protocol.readConnectionLost()
            port.settle()
        end = client.end
        client.lose()
        assert not port.site.connections
        assert not port.site.deadlines
        assert port.v2.stats.watchers == 0
        port.settle()
        assert_nothing_is_charged(port.admission)
        return client.output.replace(
            b"HTTP/1.1 100 Continue\r\n\r\n", b""
        ), end == "open"

    assert final_output(cuts) == final_output([])
