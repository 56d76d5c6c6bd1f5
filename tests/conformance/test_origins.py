"""Compares the ``cors`` and ``host-whitelist`` options with etcd."""

import pytest

from tests.conformance.rows import RawStep, names, row
from tests.conformance.side_by_side import ComparedServer, ServerPair

from .conftest import check

pytestmark = pytest.mark.oracle

ORIGINS = "http://a.example:8080,https://b.example:8443"
HOSTS = "server,127.0.0.1,good.example,2001:db8::1"


def raw_request(
    target: bytes, *headers: bytes, method: bytes = b"GET", host: bytes = b"server"
) -> RawStep:
    head = b"".join(header + b"\r\n" for header in headers)
    data = method + b" " + target + b" HTTP/1.1\r\nHost: " + host + b"\r\n"
    return RawStep(data + head + b"\r\n")


def from_(
    origin: bytes, target: bytes = b"/version", method: bytes = b"GET"
) -> RawStep:
    return raw_request(target, b"Origin: " + origin, method=method)


A, B = b"http://a.example:8080", b"https://b.example:8443"

CORS = [
    row("an origin of the list is echoed", from_(A), from_(B)),
    row("a request without an origin gets no CORS headers", raw_request(b"/version")),
    row(
        "an unlisted origin gets no CORS headers",
        from_(b"http://c.example"),
        from_(b"http://a.example"),
        from_(b"https://a.example:8080"),
        from_(b"HTTP://A.EXAMPLE:8080"),
        from_(b"http://a.example:8080/"),
        from_(b"null"),
        from_(b""),
        from_(b"*"),
    ),
    row(
        "the first of two origins is used",
        raw_request(b"/version", b"Origin: " + A, b"Origin: http://c.example"),
        raw_request(b"/version", b"Origin: http://c.example", b"Origin: " + A),
    ),
    row(
        "errors and redirects also have CORS headers",
        from_(A, b"/nowhere"),
        from_(A, b"//nowhere"),
        from_(A, b"/v2/keys/none"),
        from_(A, b"/v2/keys/none", b"PATCH"),
        from_(A, b"/v2/keys/none?ttl=x"),
        from_(A, b"/v2/keys/%zz"),
        from_(A, b"/v2/members"),
        from_(A, b"/health"),
    ),
    row(
        "OPTIONS is always served, with CORS headers for listed origins",
        from_(A, b"/v2/keys", b"OPTIONS"),
        from_(b"http://c.example", b"/v2/keys", b"OPTIONS"),
        raw_request(b"/v2/keys", method=b"OPTIONS"),
        from_(A, b"*", b"OPTIONS"),
    ),
    row(
        "a HEAD response has CORS headers",
        RawStep(from_(A, b"/v2/keys", b"HEAD").data, heads=True),
    ),
    row(
        "a watch response has CORS headers",
        "PUT $/w value=1",
        from_(A, b"$/w?wait=true&waitIndex=@1"),
    ),
]

ALLOWED = [
    row(
        "a whitelisted host is served on any port",
        raw_request(b"/version", host=b"good.example"),
        raw_request(b"/version", host=b"good.example:80"),
        raw_request(b"/version", host=b"good.example:"),
        raw_request(b"/version", host=b"[2001:db8::1]:80"),
    ),
    row(
        "an absolute target's host counts",
        raw_request(b"http://good.example/version", host=b"bad.example"),
    ),
]

MISDIRECTED = [
    row(sentence, request, deviation="the text of 421 is kvd's own")
    for sentence, request in (
        ("another host is misdirected", raw_request(b"/version", host=b"bad.example")),
        (
            "another host with a port is misdirected",
            raw_request(b"/v2/keys", host=b"bad.example:2379"),
        ),
        ("no host is misdirected", raw_request(b"/version", host=b"")),
        ("case counts in hosts", raw_request(b"/version", host=b"GOOD.example")),
        ("a dot at the end counts", raw_request(b"/version", host=b"good.example.")),
        (
            "the wrong host of an absolute target is misdirected",
            raw_request(b"http://bad.example/version", host=b"good.example"),
        ),
        (
            "a host is looked at before options",
            raw_request(b"/v2/keys", method=b"OPTIONS", host=b"bad.example"),
        ),
        (
            "a host is looked at before the path",
            raw_request(b"//nowhere", host=b"bad.example"),
        ),
        (
            "an old client without a host is misdirected",
            RawStep(b"GET /version HTTP/1.0\r\n\r\n"),
        ),
        (
            "no origin helps another host",
            raw_request(b"/version", b"Origin: " + A, host=b"bad.example"),
        ),
    )
]


BY_DEFAULT = row(
    "cross-origin reads need the cors option",
    raw_request(b"/version"),
    from_(A, b"/v2/keys"),
    from_(A, b"/v2/keys", b"OPTIONS"),
    deviation="etcd allows all origins by default",
)


def test_default_cors_responses_match_etcd_apart_from_known_differences(lone_servers):
    pair = ServerPair(
        *(ComparedServer(server.port) for server in lone_servers(cors=""))
    )
    check(pair, BY_DEFAULT)
    pair.close()


@pytest.fixture(scope="module")
def guarded(lone_servers):
    servers = lone_servers(**{"cors": ORIGINS, "host-whitelist": HOSTS})
    pair = ServerPair(*(ComparedServer(server.port) for server in servers))
    yield pair
    pair.close()


@pytest.mark.parametrize("row", CORS, ids=names(CORS))
def test_cors_origin_list_matches_etcd(guarded, row):
    check(guarded, row)


@pytest.mark.parametrize("row", ALLOWED, ids=names(ALLOWED))
def test_whitelisted_hosts_are_served(guarded, row):
    check(guarded, row)


@pytest.mark.parametrize("row", MISDIRECTED, ids=names(MISDIRECTED))
def test_hosts_outside_the_whitelist_get_421_misdirected_request(guarded, row):
    """The status, the headers and their order match etcd. Only the body differs."""
    check(guarded, row)
    heads = [
        side.step(row.steps[0]).text.partition("Content-Length: ")[0]
        for side in guarded.sides
    ]
    assert heads[0] == heads[1]
    assert " 421 Misdirected Request" in heads[0]
