"""Large requests of streaming calls are checked and charged, as for unary calls."""

import pytest
from twisted.internet.defer import Deferred

from kvd.store.mvcc import rpc_errors
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.admission.member import KIB, MIB, response_of

LARGE_WATCH = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=bytes(8 * KIB)))


@pytest.mark.parametrize(
    "method", ["Watch", "LeaseKeepAlive", "RangeStream", "Snapshot"]
)
def test_large_streamed_request_of_an_anonymous_client_is_not_parsed(
    start_member, method
):
    member = start_member()
    member.enable_auth()
    call = member.connect("attacker").start(method, b"\xff" * 5000)
    member.settle()
    assert call.fields["grpc-message"] == rpc_errors.USER_EMPTY.text


def test_large_watch_request_is_served_after_the_token_of_its_stream_expired(
    start_member,
):
    member = start_member()
    token = member.enable_auth()
    client = member.connect("client", token=token)
    call = client.start("Watch", LARGE_WATCH, withheld=1)
    member.settle()
    member.components.v3_api.tokens.verify = lambda _token: None
    call.unsent = memoryview(LARGE_WATCH.SerializeToString()[-1:])
    client._sending[call] = None
    member.settle()
    assert (call.response.created, call.response.canceled) == (True, False)


@pytest.mark.parametrize("path", ["election/observe", "watch", "lease/keepalive"])
def test_large_gateway_stream_request_of_an_anonymous_client_is_not_parsed(
    start_member, path
):
    member = start_member()
    member.enable_auth()
    client = member.post("attacker", path, ["not a request"] * 500)
    member.settle()
    assert rpc_errors.USER_EMPTY.text.encode() in response_of(client).body


@pytest.mark.parametrize("path", ["election/observe", "maintenance/snapshot"])
def test_large_gateway_stream_request_is_parsed_incrementally(start_member, path):
    member = start_member()
    client = member.post("attacker", path, {"unknown": [[]] * 200_000})
    member.settle()
    response = response_of(client)
    assert response.status == 400
    assert b"too many values" in response.body


def test_open_range_stream_counts_its_request_against_the_memory_budget(
    start_member,
):
    member = start_member(client_memory_bytes=8 * MIB)
    member.fill(200, bytes(4 * KIB))
    attacker = member.connect("attacker", window=0)
    small = attacker.start("RangeStream", pb.RangeRequest(key=b"a", range_end=b"z"))
    member.settle()
    used_bytes = member.ledger.used_bytes
    attacker.cancel(small)
    attacker.start("RangeStream", pb.RangeRequest(key=b"a" * MIB, range_end=b"z"))
    member.settle()
    assert member.ledger.used_bytes >= used_bytes + MIB


@pytest.mark.source_only("patches compiled code")
def test_watch_request_awaiting_authorization_counts_against_the_memory_budget(
    start_member,
):
    member = start_member()
    token = member.enable_auth()
    client = member.connect("client", token=token)
    client.start("Range", pb.RangeRequest(key=b"a"))
    member.settle()
    member.components.v3_api.tokens.verify = lambda _token: None
    node, confirmed = member.components.node, Deferred()
    node.read_index = lambda: confirmed
    create = pb.WatchCreateRequest(key=bytes(MIB))
    call = client.start("Watch", pb.WatchRequest(create_request=create))
    member.settle()
    assert member.ledger.used_bytes >= MIB
    confirmed.callback(None)
    member.settle()
    assert call.response.canceled
    assert member.ledger.used_bytes < 64 * KIB


@pytest.mark.source_only("patches compiled code")
def test_open_gateway_stream_counts_its_request_against_the_memory_budget(
    start_member,
):
    member = start_member()
    name = b"n" * 100 * KIB
    member.call("Put", pb.PutRequest(key=name + b"/1"))
    client = member.post("attacker", "election/observe", {"name": name})
    member.settle()
    (principal,) = [p for p in member.admission.principals if "attacker" in p.name]
    watcher_bytes = 2 * len(name)
    assert principal.reserved_bytes >= watcher_bytes + len(name)
    member.shed_everything()
    member.settle()
    assert b"client-memory-bytes" in client.output
    assert member.ledger.used_bytes == 0
