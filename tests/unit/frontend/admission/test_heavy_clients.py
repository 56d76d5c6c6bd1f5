"""
A heavy client that reads its responses is slowed down, but never shed.

The budget and the numbers of requests are the real ones divided by ``SCALE``.
"""

import json
from base64 import b64decode
from random import Random

import pytest

from kvd.config import Config
from kvd.store.protobuf import messages as pb
from tests.support.sizes import sized
from tests.unit.frontend.admission.member import EVERYTHING, KIB, MIB, response_of
from tests.unit.net.http2.client import Http2Client

SCALE = 8
BUDGET = Config().client_memory_bytes // SCALE


def assert_served(member, calls):
    member.settle()
    assert {(call.status, call.reset) for call in calls} == {(0, None)}
    assert set(member.admission.events) <= {"throttled"}
    assert member.peak_bytes <= member.ledger.budget_bytes


@pytest.mark.slow
@pytest.mark.parametrize(("connections", "has_auth"), [(1, True), (20, False)])
def test_concurrent_large_puts_are_not_rejected_for_lack_of_memory(
    start_member, connections, has_auth
):
    member = start_member(client_memory_bytes=BUDGET)
    token = member.enable_auth() if has_auth else ""
    clients = [member.connect("heavy", token=token) for _ in range(connections)]
    put = pb.PutRequest(key=b"a", value=bytes(MIB // 2)).SerializeToString()
    calls = [clients[n % connections].start("Put", put) for n in range(800 // SCALE)]
    assert_served(member, calls)
    assert member.admission.events["throttled"]


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("method", ["Range", "RangeStream"])
def test_concurrent_huge_list_requests_are_not_rejected_for_lack_of_memory(
    start_member, method
):
    """Each list takes a fifth of the budget, as three million keys would."""
    member = start_member(client_memory_bytes=2 * MIB)
    member.fill(3000)
    member.v3.reader.estimate_range_size = lambda _request: 25_000
    client = member.connect("heavy", keeps_data=False)
    calls = [client.start(method, pb.RangeRequest(**EVERYTHING)) for _ in range(20)]
    assert_served(member, calls)
    assert member.admission.events["throttled"]


@pytest.mark.parametrize("connections", [20, 1])
def test_concurrent_large_gets_are_not_rejected_for_lack_of_memory(
    start_member, connections
):
    member = start_member(client_memory_bytes=BUDGET)
    member.call("Put", pb.PutRequest(key=b"a", value=bytes(200 * KIB)))
    clients = [member.connect("heavy", keeps_data=False) for _ in range(connections)]
    get = pb.RangeRequest(key=b"a")
    calls = [clients[n % connections].start("Range", get) for n in range(4000 // SCALE)]
    assert_served(member, calls)


@pytest.mark.slow
@pytest.mark.parametrize("size", [200 * KIB, MIB])
@pytest.mark.parametrize("method", ["Range", "Txn"])
def test_many_clients_can_get_a_large_value_at_once_within_the_memory_budget(
    start_member, method, size
):
    """Fair scheduling starts all of their responses before it completes any."""
    member = start_member(client_memory_bytes=BUDGET // 4)
    value = Random(0).randbytes(size)
    member.call("Put", pb.PutRequest(key=b"a", value=value))
    request = pb.RangeRequest(key=b"a")
    if method == "Txn":
        request = pb.TxnRequest(success=[pb.RequestOp(request_range=request)])
    clients = [member.connect(f"10.0.0.{n}") for n in range(2000 // SCALE // 4)]
    calls = [client.start(method, request) for client in clients]
    assert_served(member, calls)
    assert all(value in call.data for call in calls)


def test_gateway_renders_a_large_value_that_is_sent_in_chunks(start_member):
    member = start_member()
    values = [b"a", Random(0).randbytes(300 * KIB), b"b", bytes(40 * KIB)]
    for number, value in enumerate(values):
        member.call("Put", pb.PutRequest(key=b"%d" % number, value=value))
    response = member.call("Range", pb.RangeRequest(**EVERYTHING))
    assert [kv.value for kv in response.kvs] == values
    client = member.post("client", "kv/range", EVERYTHING)
    member.settle()
    kvs = json.loads(response_of(client).body)["kvs"]
    assert [b64decode(kv["value"]) for kv in kvs] == values


def test_maximum_number_of_watchers_fits_in_the_memory_budget(start_member):
    scale = sized(1, small=5)
    count = Config().watchers_max // SCALE // scale
    member = start_member(client_memory_bytes=BUDGET // scale, watchers_max=count)
    client = member.connect("", keeps_data=False)  # A local client may use them all.
    watch = pb.WatchCreateRequest(key=b"/registry/pods/", range_end=b"/registry/pods0")
    create = pb.WatchRequest(create_request=watch).SerializeToString()
    streams = 100 // scale
    calls = [
        client.start("Watch", *[create] * (count // streams)) for _ in range(streams)
    ]
    member.settle()
    created_bytes = sum(call.size for call in calls)
    member.call("Put", pb.PutRequest(key=b"/registry/pods/a", value=bytes(KIB)))
    assert sum(call.size for call in calls) - created_bytes > count * KIB
    assert member.components.v3_api.watches.watcher_count == count
    assert not member.admission.events


def test_large_request_does_not_deadlock_on_the_memory_held_by_its_own_body(
    start_member,
):
    """Its body stays reserved while it asks for the memory of its result."""
    member = start_member(client_memory_bytes=4 * MIB)
    member.fill(1100)
    hoarded = member.hoard("other", 3 * MIB)
    read = pb.RequestOp(request_range=pb.RangeRequest(**EVERYTHING))
    padding = pb.Compare(key=bytes(100 * KIB))
    txn = pb.TxnRequest(compare=[padding], success=[read] * 20)
    call = member.connect("client").start("Txn", txn)
    member.settle()
    hoarded.release()
    assert call.status == 0


def test_gateway_watch_over_http2_frees_its_request_body_while_it_stays_open(
    start_member,
):
    """Its principal's next large request would wait for a release that never comes."""
    member = start_member()
    body = b'{"create_request":{"key":"YQ=="}}' + b" " * (100 * KIB)
    length = [("content-length", str(len(body)))]
    response = Http2Client(member).fetch("POST", "/v3/watch", body, length)
    assert b'"created":true' in response.body
    assert member.ledger.used_bytes < 16 * KIB
