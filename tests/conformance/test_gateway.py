"""Compares the v3 JSON gateway's statuses, headers and bodies with a real etcd."""

import json
import re
from collections.abc import Iterator
from itertools import count

import attrs
import pytest

from tests.conformance.conftest import SUBJECT
from tests.conformance.normalization import mask_error_messages
from tests.conformance.wire import Connection, ResponseTimeout
from tests.support.polling import until
from tests.support.servers import Implementation

pytestmark = pytest.mark.oracle

KEY = '"key":"YQ=="'
RANGE, PUT, TXN = "kv/range", "kv/put", "kv/txn"
GRANT, WATCH = "lease/grant", "watch"
_QUIET_SECONDS = 0.3
_IDS = re.compile(r'"(cluster_id|member_id|leader|memberID|raft_term|raftTerm)":"\d+"')
_LEASE = re.compile(r"\b\d{16,19}\b")
# Debian's build of 3.4.23 uses this status for FailedPrecondition. Other builds use
# 400.
_DEBIAN = 412


@attrs.frozen
class Row:
    """
    One conformance case for the JSON gateway.

    :ivar steps: each has a path under ``/v3/``, a body, and optional header lines.
    :ivar deviation: why kvd deliberately differs from etcd here, or an empty string.
    :ivar open_after: the number of chunks after which the row's streams stay open, or
        None if they end.
    """

    name: str
    steps: tuple[tuple[str, ...], ...]
    deviation: str = ""
    open_after: int | None = None


def row(
    name: str,
    *steps: tuple[str, ...],
    deviation: str = "",
    open_after: int | None = None,
) -> Row:
    return Row(name, steps, deviation, open_after)


def invalid_request(body: str) -> tuple[str, str]:
    return RANGE, body


ROWS = [
    row(
        "a key is put, read and deleted",
        (PUT, '{"key":"YQ==","value":"MQ=="}'),
        (PUT, '{"key":"YQ==","value":"Mg==","prev_kv":true}'),
        (RANGE, '{"key":"YQ=="}'),
        (RANGE, '{"key":"YQ==","range_end":"Yg==","count_only":true}'),
        ("kv/deleterange", '{"key":"YQ==","prev_kv":true}'),
        ("kv/deleterange", '{"key":"YQ=="}'),
        (RANGE, '{"key":"YQ=="}'),
    ),
    row(
        "a transaction has the responses of its branch",
        (
            TXN,
            (
                '{"compare":[{"key":"dA==","target":"CREATE","result":"EQUAL",'
                '"create_revision":"0"}],"success":[{"request_put":{"key":"dA=="}},'
                '{"requestRange":{"key":"dA=="}}],"failure":[{"request_delete_range":'
                '{"key":"dA==","prev_kv":true}},{"request_txn":{"success":[{"request_range":'
                '{"key":"dA=="}}]}}]}'
            ),
        ),
        (
            TXN,
            (
                '{"compare":[{"key":"dA==","create_revision":0,"target":1}],"failure":'
                '[{"request_delete_range":{"key":"dA==","prev_kv":true}}]}'
            ),
        ),
        (TXN, '{"compare":[{"key":"dA==","target":"VALUE","value":""}]}'),
        (TXN, "{}"),
    ),
    row("an empty body is an empty message", (RANGE, ""), (RANGE, " "), (TXN, "")),
    row(
        "data after the first object is ignored",
        (RANGE, '{"key":"YQ=="} junk'),
        (RANGE, '{"key":"YQ=="}{"key":"Yg=="}'),
    ),
    row(
        "both spellings of a field name work, and unknown fields are ignored",
        (PUT, '{"key":"bg==","value":"MQ=="}'),
        (RANGE, '{"key":"bg==","keysOnly":true}'),
        (RANGE, '{"key":"bg==","keys_only":true,"keysOnly":false}'),
        (RANGE, '{"key":"bg==","KEYS_ONLY":true,"x":{"y":[1]}}'),
        (RANGE, '{"key":"YQ==","key":"bg=="}'),
        (RANGE, '{"key":"bg==","limit":null}'),
    ),
    row(
        "numbers and enumerations are read in two forms",
        *(
            invalid_request(f"{{{KEY},{field}}}")
            for field in (
                '"limit":"-1"',
                '"limit":5',
                '"sort_order":"DESCEND"',
                '"sort_order":2',
                '"sort_order":"2"',
                '"sort_order":"descend"',
            )
        ),
    ),
    row(
        "a value of the wrong type gets Go's error message",
        *(
            invalid_request(f"{{{field}}}")
            for field in (
                '"key":5',
                '"key":"YQ==","limit":""',
                '"key":"YQ==","limit":"x"',
                '"key":"YQ==","limit":1.5',
                '"key":"YQ==","limit":true',
                '"key":"YQ==","limit":99999999999999999999',
                '"key":"YQ==","serializable":"true"',
                '"key":"YQ==","serializable":1',
                '"key":"Y!=="',
            )
        ),
        (TXN, '{"compare":{"key":"YQ=="}}'),
    ),
    row(
        "a whole number with a fraction",
        (RANGE, '{"key":"YQ==","limit":1.0}'),
        deviation="kvd accepts it, as newer releases of etcd do",
    ),
    row(
        "a transaction with misspelled conditions",
        (TXN, '{"compares":[{"key":"YQ=="}]}'),
        deviation="kvd rejects it, while etcd runs it unconditionally",
    ),
    row(
        "a body that is not an object is rejected",
        *(
            invalid_request(body)
            for body in ("[]", "5", '"x"', "null", "{", '{"key":"YQ=="')
        ),
    ),
    row(
        "URL-safe and unpadded base64 are rejected",
        invalid_request('{"key":"YQ"}'),
        invalid_request('{"key":"Y-_="}'),
        deviation="newer releases of etcd accept both",
    ),
    row(
        "leases are granted, kept alive and revoked",
        (GRANT, '{"ID":77,"TTL":600}'),
        (GRANT, '{"ID":0,"TTL":"600"}'),
        (PUT, '{"key":"bA==","lease":"77"}'),
        ("lease/keepalive", '{"ID":77}'),
        ("lease/keepalive", '{"ID":77}{"ID":78} {"ID":77}'),
        ("lease/keepalive", '{"ID":77}{"ID"'),
        ("lease/keepalive", '{"ID":77}junk'),
        ("kv/lease/revoke", '{"ID":77}'),
        ("lease/revoke", '{"ID":77}'),
        (PUT, '{"key":"bA==","lease":"77"}'),
        (GRANT, '{"ID":1,"TTL":9000000001}'),
    ),
    row(
        "errors have the matching HTTP status",
        (GRANT, '{"ID":79,"TTL":600}'),
        (GRANT, '{"ID":79,"TTL":600}'),
        (RANGE, '{"key":"YQ==","revision":99999}'),
        ("kv/compaction", '{"revision":99999}'),
        (PUT, '{"key":"YQ==","ignore_value":true,"value":"MQ=="}'),
        (PUT, '{"key":"bm9uZQ==","ignore_value":true}'),
        ("maintenance/transfer-leadership", '{"targetID":5}'),
    ),
    row(
        "a stream that does not start with an object is rejected",
        ("lease/keepalive", '{"ID":77'),
        ("lease/keepalive", '{"ID":"x"}'),
        (WATCH, "{"),
    ),
    row(
        "a watch continues after its last request",
        (WATCH, f'{{"create_request":{{{KEY}}}}}'),
        (WATCH, f'{{"create_request":{{{KEY}}}}}{{'),
        (WATCH, f'{{"create_request":{{{KEY},"filters":["NOPUT"]}}}}junk'),
        (WATCH, '{"create_request":{"key":"Yg==","range_end":"YQ=="}}'),
        open_after=1,
    ),
    row(
        "several watchers share a stream",
        (
            WATCH,
            (
                f'{{"create_request":{{{KEY}}}}}{{"create_request":{{"key":"Yg=="}}}}\n'
                '{"cancel_request":{"watch_id":1}} {"cancel_request":{"watch_id":"7"}}'
            ),
        ),
        open_after=3,
    ),
    row(
        "a watch replays history",
        (PUT, '{"key":"aA==","value":"MQ=="}'),
        ("kv/deleterange", '{"key":"aA=="}'),
        (PUT, '{"key":"aA==","value":"Mg=="}'),
        (
            WATCH,
            '{"create_request":{"key":"aA==","start_revision":"1","prev_kv":true}}',
        ),
        open_after=2,
    ),
    row(
        "a deadline ends a call",
        (RANGE, f"{{{KEY}}}", "Grpc-Timeout: 5S"),
        (RANGE, f"{{{KEY}}}", "Grpc-Timeout: 5"),
        (RANGE, f"{{{KEY}}}", "Grpc-Timeout: 1x"),
    ),
    row(
        "locks and elections",
        (GRANT, '{"ID":81,"TTL":600}'),
        ("lock/lock", '{"name":"bG9jaw==","lease":81}'),
        ("lock/lock", '{"name":"bG9jaw==","lease":81}'),
        ("lock/lock", '{"name":"bG9jaw==","lease":99}'),
        ("lock/unlock", '{"key":"bG9jay81MQ=="}'),
        ("lock/unlock", "{}"),
        ("election/leader", '{"name":"ZQ=="}'),
        ("election/campaign", '{"name":"ZQ==","value":"MQ==","lease":81}'),
        ("election/campaign", '{"name":"ZQ==","value":"Mg==","lease":81}'),
        ("election/leader", '{"name":"ZQ=="}'),
        ("election/observe", '{"name":"ZQ=="}'),
        ("election/proclaim", "{}"),
        ("election/proclaim", '{"leader":{"key":"ZQ==","rev":"5"}}'),
        ("election/resign", '{"leader":{"key":"ZQ==","rev":"5"}}'),
        ("election/resign", "{}"),
        open_after=1,
    ),
    row(
        "members",
        ("cluster/member/list", "{}"),
        ("cluster/member/add", "{}"),
        ("cluster/member/add", '{"peerURLs":["http://a"]}'),
        ("cluster/member/add", '{"peerURLs":"http://a:1"}'),
        ("cluster/member/remove", '{"ID":5}'),
        ("cluster/member/update", '{"ID":5,"peerURLs":["http://a:1"]}'),
        ("cluster/member/promote", '{"ID":5}'),
    ),
    row("defragment is a no-op", ("maintenance/defragment", "{}")),
    row(
        "alarms come with a header",
        ("maintenance/alarm", "{}"),
        deviation="as in newer releases of etcd",
    ),
    row("unknown paths", ("kv/range/", "{}"), ("nothing", "{}"), ("", "{}")),
    row(
        "paths added in newer releases",
        ("maintenance/hashkv", "{}"),
        deviation="as in newer releases of etcd",
    ),
    row(
        "a null among messages",
        (TXN, '{"compare":[null]}'),
        deviation="etcd closes the connection",
    ),
]


class Member:
    """One of the two servers under comparison."""

    def __init__(self, port: int) -> None:
        self._port = port

    def fetch(
        self,
        path: str,
        body: str,
        *fields: str,
        method: str = "POST",
        open_after: int | None = None,
    ) -> str:
        """Send a request, and return the status, gateway headers and body as text."""
        data = body.encode()
        head = "".join(f"{field}\r\n" for field in fields)
        connection = Connection(self._port, 5)
        connection.send(
            f"{method} {path} HTTP/1.1\r\nHost: k\r\nContent-Length: {len(data)}\r\n"
            f"{head}\r\n".encode()
            + data
        )
        try:
            response = connection.read_head()
            if response.header("Transfer-Encoding") == "chunked":
                lines = list(_chunks(connection, open_after))
            else:
                lines = [connection.read_body(response).body]
        except Exception as error:
            return type(error).__name__
        finally:
            connection.close()
        status = 400 if response.code == _DEBIAN else response.code
        kinds = [
            f"{name}: {value}"
            for name, value in response.headers
            if "Content-Type" in name
            and name not in {"X-Content-Type-Options", "Trailer"}
        ]
        shown = mask_error_messages(b"|".join(lines)).decode()
        shown = _LEASE.sub("<lease>", _IDS.sub(r'"\1":"<id>"', shown))
        return f"{status} {kinds} {shown}"


def _chunks(connection: Connection, open_after: int | None) -> Iterator[bytes]:
    """Yield a body's chunks until it ends, or is idle after ``open_after`` of them."""
    for received in count():
        is_due = open_after is None or received < open_after
        try:
            chunk = connection.read_chunk(None if is_due else _QUIET_SECONDS)
        except ResponseTimeout:
            yield b"<open>"
            return
        if not chunk:
            return
        yield chunk


@pytest.fixture(scope="module")
def members(lone_servers) -> list[Member]:
    """The etcd and kvd servers. Every row leaves both at the same revision."""
    # etcd disables the gateway by default when it uses a configuration file.
    servers = lone_servers(**{"enable-grpc-gateway": True})
    return [Member(server.port) for server in servers]


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_gateway_responses_match_etcd(members, row):
    for path, *rest in row.steps:
        etcd, kvd = [
            member.fetch(f"/v3/{path}", *rest, open_after=row.open_after)
            for member in members
        ]
        if row.deviation and SUBJECT is Implementation.KVD:
            assert etcd != kvd, f"the deliberate deviation is gone: {row.deviation}"
        else:
            assert kvd == etcd, (path, rest)


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE", "PATCH"])
def test_gateway_rejects_methods_other_than_post(members, method):
    etcd, kvd = [member.fetch("/v3/kv/range", "", method=method) for member in members]
    assert etcd == kvd


def test_v3beta_url_prefix_is_an_alias_of_v3(members):
    etcd, kvd = [member.fetch("/v3beta/kv/range", f"{{{KEY}}}") for member in members]
    assert etcd == kvd
    assert json.loads(kvd.partition("] ")[2])["header"]


def test_abandoned_lock_request_leaves_no_key(members):
    for member in members:
        for lease in (82, 83):
            member.fetch("/v3/lease/grant", f'{{"ID":{lease},"TTL":600}}')
        assert "ZC81Mg" in member.fetch("/v3/lock/lock", '{"name":"ZA==","lease":82}')
        waiting = ("/v3/lock/lock", '{"name":"ZA==","lease":83}', "Grpc-Timeout: 200m")
        assert "context deadline exceeded" in member.fetch(*waiting)
        until(lambda: "kvs" not in member.fetch("/v3/kv/range", '{"key":"ZC81Mw=="}'))
