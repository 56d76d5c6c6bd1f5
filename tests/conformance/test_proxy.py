"""Compares kvd's proxy with etcd's: normal, read-only, and without any member."""

from __future__ import annotations

import json
from collections.abc import Iterator

import attrs
import pytest

from tests.conformance.conftest import SUBJECT, check
from tests.conformance.rows import RawStep, names, row
from tests.conformance.side_by_side import ComparedServer, ServerPair
from tests.conformance.wire import WireResponse
from tests.polling import until
from tests.servers import (
    Implementation,
    Server,
    kill_all,
    proxy_for,
    single_member,
    start_all,
)

pytestmark = pytest.mark.oracle

# Refresh rarely, because the single member advertises an unreachable peer URL.
OPTIONS = {"proxy-refresh-interval": 3_600_000, "cors": "*"}
FORM = b"Content-Type: application/x-www-form-urlencoded\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
LOCAL = "/v2/config/local/proxy"


class ProxySide(ComparedServer):
    """
    A proxy under comparison. Ignores the CORS headers that etcd's proxy duplicates.
    """

    def _normalize(self, response: WireResponse, now: float, *, sorted_nodes: bool):
        once = tuple(dict.fromkeys(response.headers))
        return super()._normalize(
            response._replace(headers=once), now, sorted_nodes=sorted_nodes
        )


@attrs.frozen
class ProxySetup:
    """An etcd or kvd member, with proxies of the same implementation."""

    member: Server
    forwarding: Server
    reading: Server
    alone: Server

    def side(self, which: Server) -> ComparedServer:
        return ProxySide(which.port, {self.member.url: "<the member>"})


def start_proxy_setup(make: Implementation, directory) -> ProxySetup:
    member = single_member(make, directory / "member")
    member.options["advertise-client-urls"] = member.url
    peers = [str(member.options["listen-peer-urls"])]
    return ProxySetup(
        member,
        proxy_for(make, directory / "on", peers, **OPTIONS),
        proxy_for(make, directory / "readonly", peers, proxy="readonly", **OPTIONS),
        proxy_for(make, directory / "alone", ["http://127.0.0.1:1"], **OPTIONS),
    )


@pytest.fixture(scope="module")
def stands(oracle, tmp_path_factory) -> Iterator[list[ProxySetup]]:
    """The etcd setup and the kvd setup, in that order."""
    instance = [
        start_proxy_setup(make, tmp_path_factory.mktemp(role))
        for role, make in (("oracle", Implementation.ETCD), ("subject", SUBJECT))
    ]
    servers = [
        server for item in instance for server in attrs.astuple(item, recurse=False)
    ]
    try:
        for item in instance:
            start_all([item.member])
        for server in servers:
            if not server.running:
                server.start()
        for server in servers:
            until(lambda server=server: server.fetch(LOCAL)[0])
        yield instance
    finally:
        kill_all(servers)


def pair_of(stands, name: str) -> Iterator[ServerPair]:
    pair = ServerPair(*(setup.side(getattr(setup, name)) for setup in stands))
    yield pair
    pair.close()


@pytest.fixture(scope="module")
def forwarding(stands) -> Iterator[ServerPair]:
    yield from pair_of(stands, "forwarding")


@pytest.fixture(scope="module")
def reading(stands) -> Iterator[ServerPair]:
    yield from pair_of(stands, "reading")


@pytest.fixture(scope="module")
def alone(stands) -> Iterator[ServerPair]:
    yield from pair_of(stands, "alone")


FORWARDED = [
    row(
        "writes and reads",
        "PUT $/a value=1",
        "PUT $/a value=2",
        "GET $/a",
        "GET $/a?quorum=true",
        "POST $/q value=1",
        "GET $?recursive=true&sorted=true",
        "DELETE $/a",
    ),
    row(
        "conditions that fail",
        "PUT $/a?prevExist=true value=1",
        "PUT $/a value=1",
        "PUT $/a?prevValue=2 value=3",
        "DELETE $/a?prevIndex=1",
        "DELETE $",
    ),
    row("a missing key", "GET $/no", "DELETE $/no", "GET /nowhere", "PUT /nowhere x"),
    row("HEAD", "PUT $/a value=1", "HEAD $/a", "HEAD $/no", "HEAD $/a?wait=true"),
    row("a large body", f"PUT $/a value={'x' * 5000}", "GET $/a", "HEAD $/a"),
    row("no body", "PUT $/d?dir=true", "PUT $/a"),
    row(
        "a form that cannot be read",
        "PUT $/a value=%zz",
        "PUT $/a?ttl=x value=1",
        "GET $/a?x=%zz",
        "GET $/a?x=a;b",
    ),
    row("unknown methods", "PATCH $/a", "TRACE $/a", "get $/a"),
    row("a TTL", "PUT $/a value=1&ttl=100", "GET $/a", "until gone $/no"),
    row(
        "a watch that hits the history",
        "PUT $/a value=1",
        "GET $/a?wait=true&waitIndex=@1",
        deviation="chunks are forwarded as they arrive, without buffering the "
                  "response",
    ),
    row("an invalid watch", "GET $/a?wait=true&waitIndex=x", "GET $/a?wait=x"),
    row(
        "escapes in a path",
        "PUT $/%C3%A4%2Fb%20c%3Fd value=1",
        "GET $/%C3%A4/b%20c%3Fd",
        "GET $/a;b=c,d:e@f&g",
        'GET $/a|b"c',
        "GET $/%ff",
    ),
    row(
        "paths that are not clean",
        "GET /v2//keys/a?x=1",
        "PUT /v2/keys/../keys value=1",
        "OPTIONS /v2/keys//",
        "HEAD //",
    ),
    row(
        "endpoints other than keys",
        "GET /version",
        "GET /health",
        "GET /v2/machines",
        "GET /v2/members",
        "GET /v2/members/leader",
        "PUT /version",
    ),
    row("OPTIONS", "OPTIONS $/a", "OPTIONS /nowhere", f"OPTIONS {LOCAL}"),
    row(
        "the proxy's endpoint list",
        f"GET {LOCAL}",
        f"GET {LOCAL}?x=1",
        f"PUT {LOCAL} x=1",
        f"POST {LOCAL}",
        f"DELETE {LOCAL}",
        f"HEAD {LOCAL}",
        f"GET {LOCAL}/",
    ),
    row(
        "a chunked body",
        RawStep(
            b"PUT $/a HTTP/1.1\r\nHost: s\r\n" + FORM + CHUNKED
            + b"7\r\nvalue=1\r\n0\r\n\r\n"
        ),
    ),
    row(
        "a body that cannot be read",
        RawStep(b"PUT $/a HTTP/1.1\r\nHost: s\r\n" + FORM + CHUNKED + b"zz\r\n"),
        deviation="kvd has one message for all malformed chunks",
    ),
    row(
        "a chunk that is longer than declared",
        RawStep(b"PUT $/a HTTP/1.1\r\nHost: s\r\n" + FORM + CHUNKED + b"3\r\nabcd\r\n"),
    ),
    row(
        "Expect: 100-continue",
        RawStep(
            b"PUT $/a HTTP/1.1\r\nHost: s\r\nExpect: 100-continue\r\n"
            b"Content-Length: 7\r\n" + FORM + b"\r\nvalue=1",
            response_count=2,
        ),
    ),
    row(
        "an unwanted body",
        RawStep(b"GET $/a HTTP/1.1\r\nHost: s\r\nContent-Length: 3\r\n\r\nabc"),
    ),
    row("HTTP/1.0", RawStep(b"GET $/a HTTP/1.0\r\n\r\n")),
    row(
        "HTTP/1.0 with keep-alive",
        RawStep(
            b"GET $/a HTTP/1.0\r\nConnection: keep-alive\r\n"
            b"\r\n"
        ),
    ),
    row(
        "Connection: close",
        RawStep(
            b"GET $/a HTTP/1.1\r\nHost: s\r\nConnection: close\r\n"
            b"\r\n"
        ),
    ),
    row(
        "a pipeline",
        RawStep(
            b"PUT $/a HTTP/1.1\r\nHost: s\r\nContent-Length: 7\r\n" + FORM
            + b"\r\nvalue=1GET $/a HTTP/1.1\r\nHost: s\r\n\r\n",
            response_count=2,
        ),
    ),
    row(
        "everything",
        RawStep(
            b"OPTIONS * HTTP/1.1\r\nHost: s\r\n"
            b"\r\n"
        ),
        RawStep(b"GET * HTTP/1.1\r\nHost: s\r\n\r\n"),
    ),
    row("CONNECT is rejected", RawStep(b"CONNECT a:1 HTTP/1.1\r\nHost: a:1\r\n\r\n")),
    row("a missing Host header", RawStep(b"GET /a HTTP/1.1\r\n\r\n")),
    row(
        "a malformed request",
        RawStep(b"GET /a b HTTP/1.1\r\nHost: s\r\n\r\n"),
        deviation="non-HTTP input gets no response, as on a member's client port",
    ),
]  # fmt: skip

READ = [
    row("reads", "GET /v2/keys", "GET /v2/keys/no", "GET /version", f"GET {LOCAL}"),
    row(
        "everything else is rejected",
        "PUT $/a value=1",
        "POST $/a value=1",
        "DELETE $/a",
        "HEAD /v2/keys",
        "OPTIONS /v2/keys",
        "PATCH /v2/keys",
        f"POST {LOCAL}",
        f"HEAD {LOCAL}",
        "PUT /nowhere",
    ),
    row("paths that are not clean", "GET /v2//keys", "PUT /v2//keys/a value=1"),
]

NOBODY = (
    "GET /v2/keys/a",
    "HEAD /v2/keys/a",
    "PUT /v2/keys/a value=1",
    "GET /health",
    "OPTIONS /v2/keys/a",
    "GET /v2//keys",
    f"GET {LOCAL}",
    f"PUT {LOCAL} x=1",
)


@pytest.mark.parametrize("row", FORWARDED, ids=names(FORWARDED))
def test_proxy_matches_etcd(row, forwarding) -> None:
    check(forwarding, row)


@pytest.mark.parametrize("row", READ, ids=names(READ))
def test_read_only_proxy_matches_etcd(row, reading) -> None:
    # A read-only proxy cannot align the stores, so they must already be at the same
    # index.
    assert not list(reading.step_differences(row.steps, "/v2/keys/t"))
    reading.close()


def test_proxy_without_known_members_matches_etcd(alone) -> None:
    assert not list(alone.step_differences(NOBODY))


def test_proxy_with_a_dead_member_matches_etcd(stands) -> None:
    # This test must run last, because it kills the member.
    for setup in stands:
        setup.member.kill()
    pair = ServerPair(*(setup.side(setup.forwarding) for setup in stands))
    try:
        # After the first failure, the endpoint is skipped for five seconds.
        steps = ("PUT /v2/keys/a value=1", "PUT /v2/keys/a value=1", "GET /v2/keys/a")
        assert not list(pair.step_differences((*steps, f"GET {LOCAL}")))
        status, _, body = stands[1].forwarding.fetch("/v2/keys/a")
        assert status == 503
        assert "zero endpoints" in json.loads(body)["message"]
    finally:
        pair.close()
