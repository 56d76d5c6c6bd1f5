"""
What a shed client sees. RESOURCE_EXHAUSTED and 429 mean that nothing was written.
"""

import json

import pytest

from kvd.embedding.inprocess import ENDPOINT, InProcess
from kvd.net.admission.control import SHED
from kvd.net.http2 import frames
from kvd.store.mvcc.rpc_errors import Status
from kvd.store.protobuf import messages as pb
from tests.support.client_port import Client
from tests.unit.frontend.admission.member import EVERYTHING, KIB, MIB, response_of
from tests.unit.net.http2.client import Http2Client

pytestmark = pytest.mark.source_only("patches compiled code")

LARGE_PUT = pb.PutRequest(key=b"a", value=bytes(100 * KIB))
READ_ALL = pb.RequestOp(request_range=pb.RangeRequest(**EVERYTHING))
JSON_ALL = {"key": "AA==", "range_end": "AA=="}
FORM = ("content-type", "application/x-www-form-urlencoded")
BODIES = {
    "v2": ("PUT", "/v2/keys/a", b"value=" + b"x" * 50_000),
    "gateway": ("POST", "/v3/kv/put", b'{"key":"YQ==","value":"%b"}' % (b"A" * 50_000)),
}


@pytest.fixture
def member(start_member):
    return start_member()


def pause_long_responses(member):
    """Store enough keys for a list to reserve memory, and never finish a list."""
    member.fill(1100)

    def endless(*_arguments):
        while True:
            yield

    member.v3.reader.evaluate_range = endless


def shed_now(member, iterations=9):
    for _ in range(iterations):
        member.iterate()
    member.shed_everything()
    member.settle()


def assert_exhausted(call):
    assert call.status == Status.RESOURCE_EXHAUSTED
    assert "client-memory-bytes" in call.fields["grpc-message"]


def test_client_using_the_most_memory_is_rejected_so_a_new_client_can_be_served(
    start_member,
):
    member = start_member(client_memory_bytes=2 * MIB)
    hog = member.connect("hog")
    put = pb.PutRequest(key=b"hog", value=bytes(15_000))
    partial = [hog.start("Put", put, withheld=1) for _ in range(112)]
    member.settle()
    assert not member.admission.events
    newcomer = member.connect("newcomer").start("Put", LARGE_PUT)
    member.settle()
    assert newcomer.status == 0
    shed = [call for call in partial if call.status is not None]
    assert 0 < len(shed) < 30
    for call in shed:
        assert_exhausted(call)
    assert member.call("Range", pb.RangeRequest(key=b"hog")).count == 0


@pytest.mark.parametrize("method", ["Range", "RangeStream", "Txn"])
def test_grpc_read_dropped_to_free_memory_gets_resource_exhausted(member, method):
    pause_long_responses(member)
    txn = pb.TxnRequest(success=[READ_ALL])
    request = txn if method == "Txn" else READ_ALL.request_range
    call = member.connect("client").start(method, request)
    shed_now(member)
    assert_exhausted(call)


def test_watch_dropped_to_free_memory_gets_a_status_from_which_clients_resume(member):
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
    call = member.connect("client").start("Watch", create)
    shed_now(member)
    assert (call.status, call.fields["grpc-message"]) == (Status.UNAVAILABLE, SHED)
    assert member.components.v3_api.watches.watcher_count == 0


def test_memory_pressure_resets_reads_as_overloaded_but_writes_as_internal_error(
    member,
):
    member.call("Put", LARGE_PUT)
    client = member.connect("client", window=0)
    read = client.start("Range", pb.RangeRequest(key=b"a"))
    write = client.start("Put", pb.PutRequest(key=b"a", prev_kv=True))
    shed_now(member)
    assert (read.reset, write.reset) == (
        frames.ENHANCE_YOUR_CALM,
        frames.INTERNAL_ERROR,
    )


def test_client_is_told_its_transaction_was_applied_if_the_response_is_dropped(
    member,
):
    pause_long_responses(member)
    write = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
    call = member.connect("client").start(
        "Txn", pb.TxnRequest(success=[write, READ_ALL])
    )
    shed_now(member)
    assert call.status == Status.UNKNOWN
    assert (
        f"was applied at revision {member.v3.revision}" in call.fields["grpc-message"]
    )


@pytest.mark.parametrize("method", ["Put", "Txn"])
def test_applied_grpc_write_never_fails_with_resource_exhausted(member, method):
    """The write is shed after 0, 1, 2 ... iterations, until that is too late."""
    outcomes = set()
    compare = pb.Compare(**EVERYTHING, target="VERSION", result="LESS", version=999)
    put = pb.RequestOp(request_put=LARGE_PUT)
    txn = pb.TxnRequest(compare=[compare] * 20, success=[put])
    for iterations in range(16):
        revision = member.v3.revision
        client = member.connect("client")
        call = client.start(method, txn if method == "Txn" else LARGE_PUT)
        shed_now(member, iterations)
        client.lose()
        is_exhausted = (
            call.status == Status.RESOURCE_EXHAUSTED
            or call.reset == frames.ENHANCE_YOUR_CALM
        )
        outcomes.add((is_exhausted, call.status == 0, member.v3.revision > revision))
    assert {(True, False, False), (False, False, True), (False, True, True)} <= outcomes
    assert (True, False, True) not in outcomes


def written(member):
    return member.v3.revision, member.components.v2.index


def begin_http1(member, api):
    """Send all but the last byte of a write; return the client and that byte."""
    method, path, body = BODIES[api]
    head = f"{method} {path} HTTP/1.1\r\nHost: k\r\n{FORM[0]}: {FORM[1]}\r\n"
    head += f"Content-Length: {len(body)}\r\n\r\n"
    return Client(member, "client").send(head.encode() + body[:-1]), body[-1:]


def begin_http2(member, api):
    method, path, body = BODIES[api]
    client = Http2Client(member, "client")
    fields = [(":method", method), (":scheme", "http"), (":path", path)]
    stream_id = client.begin([*fields, (":authority", "k"), FORM])
    client.send(stream_id, body[:-1])
    return client, stream_id, body[-1:]


@pytest.mark.parametrize("api", BODIES)
def test_http1_request_dropped_to_free_memory_gets_429_and_is_not_applied(member, api):
    before = written(member)
    client, rest = begin_http1(member, api)
    shed_now(member)
    client.send(rest)
    member.settle()
    response = response_of(client)
    assert (response.status, response["Retry-After"]) == (429, "1")
    assert response.body.decode() == SHED
    assert written(member) == before


@pytest.mark.parametrize("api", BODIES)
def test_http2_request_dropped_to_free_memory_gets_429_and_is_not_applied(member, api):
    before = written(member)
    client, stream_id, rest = begin_http2(member, api)
    shed_now(member)
    client.h2.send_data(stream_id, rest, end_stream=True)
    client.iterate()
    response = client.responses[stream_id]
    assert (response.status, response.head["retry-after"]) == (429, "1")
    assert SHED in response.body.decode()
    assert written(member) == before


@pytest.mark.parametrize("api", BODIES)
@pytest.mark.parametrize("version", [1, 2])
def test_http_write_already_in_the_raft_log_is_reset_instead_of_getting_429(
    member, api, version
):
    before = written(member)
    member.harness.worker.held = True  # The WAL write does not complete.
    if version == 1:
        client, rest = begin_http1(member, api)
        client.send(rest)
        shed_now(member)
        assert (client.output, client.end) == (b"", "aborted")
    else:
        client, stream_id, rest = begin_http2(member, api)
        client.send(stream_id, rest, last=True)
        shed_now(member)
        client.iterate()
        response = client.responses[stream_id]
        assert (response.header_blocks, response.reset) == ([], frames.INTERNAL_ERROR)
    member.harness.worker.release()
    member.settle()
    assert written(member) != before


def test_gateway_read_dropped_to_free_memory_gets_429_with_retry_after(member):
    pause_long_responses(member)
    client = member.post("client", "kv/range", JSON_ALL)
    shed_now(member)
    response = response_of(client)
    assert (response.status, response["Retry-After"]) == (429, "1")
    assert SHED in response.body.decode()


def test_applied_gateway_transaction_returns_500_not_429_if_response_is_dropped(member):
    pause_long_responses(member)
    success = [{"request_put": {"key": "YQ=="}}, {"request_range": JSON_ALL}]
    client = member.post("client", "kv/txn", {"success": success})
    shed_now(member)
    response = response_of(client)
    assert (response.status, response["Retry-After"]) == (500, None)
    assert "was applied" in json.loads(response.body)["message"]


def test_in_process_request_dropped_to_free_memory_gets_429_with_retry_after(member):
    pause_long_responses(member)
    agent = InProcess(member.service.calls, clock=member.clock)
    data = json.dumps(JSON_ALL).encode()
    result = agent.request("POST", f"{ENDPOINT}/v3/kv/range", data=data)
    shed_now(member)
    assert result.result.code == 429
    assert result.result.headers.getRawHeaders("Retry-After") == ["1"]
