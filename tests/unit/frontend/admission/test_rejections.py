"""Each rejection at a limit is counted once, and logged with its client."""

import pytest
from twisted.internet.defer import execute
from twisted.logger import formatEvent, globalLogPublisher

from kvd.net.http2 import frames
from kvd.net.tls.handshake import CROWDED_OUT
from kvd.store.protobuf import messages as pb
from tests.support.client_port import Client
from tests.unit.frontend.admission.member import KIB, GrpcCall, response_of
from tests.unit.frontend.v2.accounts import basic_auth_header
from tests.unit.net.http2.wire import block

CLIENT = "10.0.0.7"
PUT = pb.PutRequest(key=b"a")
WATCH = pb.WatchRequest(create_request={"key": b"a"})
TWO_PUTS = pb.TxnRequest(success=[{"request_put": {"key": k}} for k in (b"a", b"b")])


@pytest.fixture
def warnings():
    lines = []

    def observe(event):
        if event["log_level"].name == "warn":
            lines.append(formatEvent(event))

    globalLogPublisher.addObserver(observe)
    yield lines
    globalLogPublisher.removeObserver(observe)


def grpc(method, *requests, calls=1):
    def send(member, address=CLIENT):
        client = member.connect(address)
        for _ in range(calls):
            client.start(method, *requests)
        member.settle()

    return send


def http(line, body="", *, headers="", connections=1):
    def send(member, address=CLIENT):
        form = "Content-Type: application/x-www-form-urlencoded\r\n"
        head = f"{line} HTTP/1.1\r\nHost: k\r\n{form}{headers}"
        for _ in range(connections):
            client = Client(member, address)
            client.send(f"{head}Content-Length: {len(body)}\r\n\r\n{body}")
        member.settle()
        return client

    return send


def gateway_over_http2(member):
    member.connect(CLIENT).post("kv/put", {"key": b"a", "value": bytes(20 * KIB)})
    member.settle()


def deep_path_over_http2(member):
    client = member.connect(CLIENT)
    client.calls[1] = GrpcCall(1, None, memoryview(b""), True, True)
    fields = [(":method", "GET"), (":scheme", "http"), (":path", "/v2/keys/a/b/c")]
    client._send(
        frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 1, block(fields)
    )
    member.settle()


def aborted_handshake(member):
    port = member.service._tls.client
    port._on_handshake_failed(f"{CLIENT}:5000", CROWDED_OUT)


def put_of(size):
    return grpc("Put", pb.PutRequest(key=b"a", value=bytes(size)))


SMALL = {"max_request_bytes": 4 * KIB}
ONE_PENDING = {"proposals_pending_max": 1}
WAITING = "a limit on waiting requests"
V3_PUT = "POST /v3/kv/put"
CASES = {
    "gRPC burst": (ONE_PENDING, grpc("Put", PUT, calls=2), WAITING),
    "JSON burst": (ONE_PENDING, http(V3_PUT, '{"key":"YQ=="}', connections=2), WAITING),
    "v2 burst": (ONE_PENDING, http("PUT /v2/keys/a", connections=2), WAITING),
    "v3 watch": ({"watchers_max": 2}, grpc("Watch", WATCH, WATCH), "watchers-max"),
    "v2 watch": (
        {"watchers_max": 1},
        http("GET /v2/keys/a?wait=true", connections=2),
        "watchers-max",
    ),
    "connection": (
        {"connections_max": 1},
        http("GET /version", connections=2),
        "connections-max",
    ),
    "handshake": ({}, aborted_handshake, "tls-handshakes-max"),
    "large put": (SMALL, put_of(5 * KIB), "max-request-bytes"),
    "large gRPC message": (SMALL, put_of(600 * KIB), "max-request-bytes"),
    "large JSON body": (SMALL, http(V3_PUT, " " * 9 * KIB), "max-request-bytes"),
    "large HTTP/2 body": (SMALL, gateway_over_http2, "max-request-bytes"),
    "large form": (
        {"max_v2_request_bytes": 4 * KIB},
        http("PUT /v2/keys/a", "value=" + "x" * 5 * KIB),
        "max-v2-request-bytes",
    ),
    "transaction": ({"max_txn_ops": 1}, grpc("Txn", TWO_PUTS), "max-txn-ops"),
    "deep path": ({"path_depth_max": 2}, http("GET /v2/keys/a/b/c"), "path-depth-max"),
    "v2 over HTTP/2": ({"path_depth_max": 2}, deep_path_over_http2, "path-depth-max"),
    "long path": (
        {"path_bytes_max": 100},
        http("GET /v2/keys/" + "a" * 101),
        "path-bytes-max",
    ),
    "headers": (
        {},
        http("GET /version", headers="A: b\r\n" * 5000),
        "a fixed limit on request size",
    ),
    "v3 quota": (
        {"quota_backend_bytes": 64 * KIB},
        put_of(100 * KIB),
        "the limit on data, leases or disk space",
    ),
    "v2 quota": (
        {"quota_backend_bytes": 64 * KIB},
        http("PUT /v2/keys/a", "value=" + "x" * 100 * KIB),
        "the limit on data, leases or disk space",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_rejection_is_counted_once_and_logged_with_its_client(
    start_member, warnings, case
):
    options, provoke, limit = CASES[case]
    member = start_member(**options)
    provoke(member)
    expected = f"rejecting requests of address {CLIENT} at {limit};"
    assert sum(line.startswith(expected) for line in warnings) == 1
    assert member.admission.events["rejected"] == 1
    assert [client.shed for client in member.admission.principals] == [1]
    metrics = member.components.metrics_page.values({"kvd_limit_reached_age_seconds"})
    assert [labels for _, labels in metrics] == [(("limit", limit),)]


def test_client_cannot_forge_a_rejection_with_text_that_an_error_quotes(
    start_member, warnings
):
    member = start_member()
    warnings.clear()
    missing = http("GET /v2/keys/too%20many%20requests")(member)
    assert response_of(missing).status == 404
    forged = http("POST /v3/kv/range", '{"sort_order":"too many requests"}')(member)
    assert b"too many requests" in response_of(forged).body
    assert not member.admission.events
    assert not warnings


@pytest.mark.parametrize(
    "provoke",
    [
        grpc("Authenticate", pb.AuthenticateRequest(name="secret", password="secret")),
        http("PUT /v2/keys/a"),
        http("GET /debug/clients"),
        http("GET /backup/snapshot"),
        http("DELETE /v2/members/1"),
        http("GET /ui/api/me", headers=basic_auth_header("secret", "secret") + "\r\n"),
    ],
    ids=["v3 login", "v2 write", "root only", "backup", "v2 members", "web UI"],
)
def test_denial_is_logged_without_the_credentials_and_raises_no_alert(
    start_member, warnings, provoke
):
    member = start_member(bcrypt_cost=4)
    member.components.password_threads.run = execute  # without a thread
    member.enable_auth()
    provoke(member)
    member.wait(1)
    expected = f"denying requests of unauthenticated {CLIENT}: "
    assert sum(line.startswith(expected) for line in warnings) == 1
    assert "secret" not in "".join(warnings)
    assert member.admission.events == {"denied": 1}
    assert not member.admission.limits_reached_at


def test_client_is_logged_again_after_a_minute_but_not_before(start_member, warnings):
    admission = start_member().admission
    flow = admission.track_connection(CLIENT)
    flow.close()
    counts = []
    for seconds in (0, 59, 2):
        admission.clock.rightNow += seconds
        admission.record_event(flow.principal, "shed")
        counts.append(sum(CLIENT in line for line in warnings))
    assert counts == [1, 1, 2]


def test_flood_from_many_addresses_fills_neither_log_nor_memory_and_hides_nothing(
    start_member, warnings
):
    member = start_member(max_txn_ops=1)
    warnings.clear()
    for number in range(5000):
        address = f"10.1.{number // 256}.{number % 256}"
        member.admission.record_aborted_handshake(address)
    assert member.admission.events["rejected"] == 5000
    assert len(warnings) == 10
    assert "further such clients are not logged" in warnings[-1]
    assert len(member.admission.principals) <= 1024
    grpc("Txn", TWO_PUTS)(member)
    assert f"{CLIENT} at max-txn-ops" in warnings[-1]


def test_flood_of_addresses_does_not_displace_a_writer_that_has_left(start_member):
    member = start_member()
    member.call("Put", PUT)
    for number in range(3000):
        member.admission.track_connection(f"10.1.{number}").close()
    written = {it.name: it.written_bytes for it in member.admission.principals}
    assert written["address setup"] > 0
