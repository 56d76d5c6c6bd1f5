"""Clients that keep reading get no error, whatever other clients or streams do."""

import json
from base64 import b64decode
from random import Random

import pytest

from kvd.net.admission import scheduler
from kvd.net.admission.memory_ledger import STALL_SECONDS
from kvd.store.protobuf import messages as pb
from tests.fuzzer.runner import heap_bytes
from tests.support.client_port import Client
from tests.support.sizes import sized
from tests.unit.frontend.admission.member import (
    EVERYTHING,
    KIB,
    MIB,
    GrpcConnection,
    response_of,
)
from tests.unit.frontend.v3.gateway.handler_helpers import chunks

VALUE = Random(0).randbytes(MIB)
PUT = pb.PutRequest(key=b"a/1", value=VALUE)
CREATE = {"create_request": {"key": PUT.key}}
WATCH = pb.WatchRequest(**CREATE)
UPGRADE = (
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)


@pytest.mark.parametrize("method", ["Watch", "Observe", "Leader"])
def test_paused_streams_share_a_large_value_and_then_all_receive_it(
    start_member, method
):
    member = start_member(client_memory_bytes=4 * MIB)
    revision = member.call("Put", PUT).header.revision
    request = pb.LeaderRequest(name=b"a")
    if method == "Watch":
        create = pb.WatchCreateRequest(key=PUT.key, start_revision=revision)
        request = pb.WatchRequest(create_request=create)
    client = member.connect("client", window=20 * KIB)
    before = heap_bytes()
    calls = [
        client.start(method, request, is_reading=False)
        for _ in range(sized(20, small=6))
    ]
    member.wait(2 * STALL_SECONDS)
    assert heap_bytes() - before < 4 * MIB
    for call in calls:
        client.grant(call, 2 * MIB)
    member.settle()
    assert all(VALUE in call.data for call in calls)


@pytest.mark.slow
def test_paused_gateway_watches_share_an_event_and_get_it_as_one_http_chunk(
    start_member,
):
    member = start_member(client_memory_bytes=4 * MIB)
    clients = [member.post(f"10.0.0.{n}", "watch", CREATE) for n in range(20)]
    member.settle()
    for client in clients:
        client.wire.capacity = 1000
    before = heap_bytes()
    member.call("Put", PUT)
    member.wait(2 * STALL_SECONDS)
    assert heap_bytes() - before < 12 * MIB
    for client in clients:
        client.wire.client_reads()
        member.settle()
        (event,) = json.loads(chunks(client.output)[1])["result"]["events"]
        assert b64decode(event["kv"]["value"]) == VALUE


def test_paused_watches_do_not_delay_other_calls_on_their_connection(start_member):
    member = start_member()
    member.call("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=10))
    client = member.connect("client")
    for _ in range(12):
        client.start("Watch", WATCH, is_reading=False)
    member.call("Put", PUT)
    renewal = client.start("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7))
    read = client.start("Range", pb.RangeRequest(key=PUT.key))
    member.settle()
    assert (renewal.response.TTL, read.status) == (10, 0)


@pytest.mark.parametrize("api", ["grpc", "gateway"])
def test_anonymous_uploads_neither_delay_a_user_nor_end_a_paused_watch(
    start_member, api
):
    member = start_member(client_memory_bytes=16 * MIB)
    token = member.enable_auth()
    watch = member.connect("user", token=token).start("Watch", WATCH, is_reading=False)
    head = "POST /v3/kv/put HTTP/1.1\r\nHost: k\r\nContent-Length: {}\r\n{}\r\n"
    for number in range(60):
        Client(member, f"10.0.0.{number}").send(head.format(2 * MIB, "") + " " * 20_000)
    member.settle()
    if api == "grpc":
        member.connect("user", token=token).start("Put", PUT)
    else:
        body = json.dumps({"key": "YS8x", "value": "A" * MIB})
        start = head.format(len(body), f"Authorization: {token}\r\n")
        client = Client(member, "user").send(start + body[:20_000])
        assert client.wire.reading
        client.send(body[20_000:])
    member.settle()
    assert watch.size > 60 * KIB
    member.wait(10 * STALL_SECONDS)
    assert member.admission.events["shed"]
    assert (watch.status, watch.reset) == (None, None)


@pytest.mark.parametrize("random_bytes", [0, 40 * KIB])
def test_compressed_puts_wait_for_the_memory_that_they_expand_to(
    start_member, random_bytes
):
    member = start_member(client_memory_bytes=8 * MIB)
    put = pb.PutRequest(key=b"a", value=VALUE[:random_bytes] + bytes(MIB // 2))
    clients = [member.connect(f"10.0.0.{number}") for number in range(24)]
    calls = [client.start("Put", put, is_gzipped=True) for client in clients]
    member.settle()
    assert {call.status for call in calls} == {0}
    assert member.peak_bytes < 5 * MIB


def test_request_does_not_time_out_while_it_waits_for_memory(start_member):
    member = start_member(client_memory_bytes=8 * MIB, body_timeout=1000)
    held = member.hoard("client", 0)
    held.take(MIB)
    call = member.connect("client").start("Put", PUT)
    member.wait(STALL_SECONDS - 1)
    assert call.status is None
    held.close()
    member.settle()
    assert call.status == 0


def test_stream_accepts_large_requests_in_a_row(start_member):
    member = start_member()
    requests = [
        pb.WatchRequest(create_request={"key": bytes(size * KIB)})
        for size in (3, 15, 100, 9, 200, 17)
    ]
    member.connect("client").start("Watch", *requests)
    member.settle()
    assert member.components.v3_api.watches.watcher_count == len(requests)


@pytest.mark.slow
def test_gateway_serves_a_large_transaction_response(start_member):
    member = start_member()
    member.call("Put", PUT)
    client = member.post(
        "app", "kv/txn", {"success": [{"request_range": EVERYTHING}] * 5}
    )
    member.settle()
    assert len(json.loads(response_of(client).body)["responses"]) == 5


@pytest.mark.parametrize(
    "template",
    [
        f"GET /v3/watch HTTP/1.1\r\nHost: k\r\n{UPGRADE}X: PAD\r\n\r\n",
        f"GET /v3/watch?PAD HTTP/1.1\r\nHost: k\r\n{UPGRADE}\r\n",
        "GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: k\r\nX: PAD\r\n\r\n",
        "PUT /v2/keys/a HTTP/1.1\r\nHost: k\r\nX: PAD\r\nContent-Length: 9\r\n\r\n",
    ],
    ids=["websocket", "query", "v2 watch", "missing body"],
)
def test_large_headers_stay_charged_but_do_not_delay_other_requests(
    start_member, template
):
    member = start_member()
    Client(member, "client").send(template.replace("PAD", "a" * 500 * KIB))
    member.settle()
    assert member.ledger.used_bytes > 500 * KIB
    call = member.connect("client").start("Put", PUT)
    member.settle()
    assert call.status == 0


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("distance", [1200, 100][:: sized(1, small=2)])
def test_resumed_watch_does_not_wait_for_the_replay_of_another_client(
    start_member, monkeypatch, distance
):
    member = start_member()
    member.fill(6400)
    monkeypatch.setattr(scheduler, "_TASK_SECONDS_MIN", 0.001)
    put = pb.Request(put=pb.PutRequest(key=b"mine")).SerializeToString()
    for _ in range(distance):
        member.v3.apply(index=1, time_ns=0, body=put)
    while member.v3.publish():
        pass
    replay = pb.WatchCreateRequest(
        key=b"k", range_end=b"l", start_revision=1, filters=["NOPUT"]
    )
    heavy = member.connect("heavy")
    heavy.start("Watch", *[pb.WatchRequest(create_request=replay)] * 100)
    watches = member.components.v3_api.watches
    member.settle(until=lambda: watches.watcher_count == 100)
    light = GrpcConnection(member, "light")
    member.clients.append(light)
    resume = {"key": b"mine", "start_revision": 52}
    call = light.start("Watch", pb.WatchRequest(create_request=resume))
    member.settle(until=lambda: b"mine" in call.data)
    assert b"mine" in call.data
    assert member.v3.watchers.synced_watcher_count < 20


GETS = [pb.RequestOp(request_range={"key": b"k%05d" % n}) for n in range(127)]
BURSTS = {
    "batch reads": (40, 1, "Txn", pb.TxnRequest(success=GETS)),
    "batch writes": (
        40,
        1,
        "Txn",
        pb.TxnRequest(success=[*GETS, pb.RequestOp(request_put={"key": b"a"})]),
    ),
    "small puts": (8, 150, "Put", pb.PutRequest(key=b"a", value=bytes(2000))),
    "uploads on one connection": (1, 100, "Put", {"key": b"a", "value": bytes(70_000)}),
    "uploads on some": (8, 12, "Put", {"key": b"a", "value": bytes(70_000)}),
    "one upload on each": (100, 1, "Put", {"key": b"a", "value": bytes(70_000)}),
}


@pytest.mark.slow
@pytest.mark.parametrize("burst", BURSTS)
def test_burst_that_exceeds_the_budget_is_delayed_without_an_error(start_member, burst):
    connections, count, method, request = BURSTS[burst]
    request = pb.PutRequest(**request) if isinstance(request, dict) else request
    member = start_member(client_memory_bytes=4 * MIB)
    clients = [member.connect(f"10.0.0.{number}") for number in range(connections)]
    calls = [client.start(method, request) for client in clients * count]
    member.wait(3)
    assert {call.status for call in calls} == {0}


@pytest.mark.parametrize("renews", [False, True])
def test_busy_connection_reads_no_new_call_unless_it_renews_leases(
    start_member, renews
):
    member = start_member(client_memory_bytes=4 * MIB)
    held = member.hoard("other", 2 * MIB + 1)
    client = member.connect("client")
    if renews:
        client.start("LeaseKeepAlive")
    calls = [client.start("Put", pb.PutRequest(key=b"a")) for _ in range(20)]
    member.iterate()
    assert (len(member.components.node.proposals) <= 2) != renews
    member.settle()
    assert all(call.status == 0 for call in calls)
    held.close()


def test_busy_connection_waits_for_shedding_only_while_that_is_far_behind(start_member):
    member = start_member(client_memory_bytes=4 * MIB)
    client = member.connect("client")
    client.start("LeaseKeepAlive")
    member.settle()

    def cancel_slowly(_is_shed):
        member.clock.rightNow += 0.01

    flood = [member.hoard("flood", MIB // 4) for _ in range(48)]
    for memory in flood:
        memory.cancel = cancel_slowly
    member.iterate()
    read = pb.RangeRequest(key=b"a", serializable=True)
    client.start("Watch")  # The connection now holds enough to count as busy.
    call = client.start("Range", read)
    member.settle(until=lambda: call.status is not None)
    assert call.status == 0
    assert 4 * MIB < member.ledger.used_bytes <= 8 * MIB
    for memory in flood:
        memory.close()


def test_busy_connection_does_not_wait_for_memory_that_cannot_be_shed(start_member):
    member = start_member(client_memory_bytes=4 * MIB)
    client = member.connect("client")
    client.start("LeaseKeepAlive")
    client.start("Watch")
    member.settle()
    held = member.hoard("other", 12 * MIB)
    call = client.start("Range", pb.RangeRequest(key=b"a", serializable=True))
    member.iterate()
    member.iterate()
    assert call.status == 0
    held.close()


def test_json_response_on_http2_keeps_one_rendered_chunk_at_a_time(start_member):
    """The tuning guide promises at most 70 KiB, wherever the transfer pauses."""
    member = start_member()
    member.call("Put", pb.PutRequest(key=b"a", value=bytes(200 * KIB)))
    client = member.connect("reader", window=0)
    call = client.post("kv/range", {"key": b"a"})
    call.is_reading = False
    for _ in range(30):
        client.grant(call, 10 * KIB)
        member.settle()
        assert member.ledger.used_bytes <= 70 * KIB
    assert call.data.endswith(b'"count":"1"}')


@pytest.mark.parametrize("protocol", ["grpc", "http1"])
def test_renewal_does_not_make_way_for_a_watcher_at_the_connection_limit(
    start_member, protocol
):
    member = start_member(connections_max=2)
    member.call("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=60))
    watcher = member.connect("balancer")
    watcher.start("Watch", pb.WatchRequest(create_request={"key": b"a"}))
    member.settle()
    if protocol == "grpc":
        renewer = member.connect("balancer")
        renewal = renewer.start("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7))
        member.settle()
    else:
        client = member.post("balancer", "lease/keepalive", {"ID": 7})
    member.connect("balancer")
    assert member.site._rejected == {watcher.client.protocol}
    if protocol == "grpc":
        assert (renewal.response.TTL, renewal.status) == (60, None)
    else:
        assert b'"TTL":"60"' in client.output


def test_renewal_is_the_last_connection_that_a_client_loses_at_the_limit(start_member):
    member = start_member(connections_max=3)
    member.call("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=60))
    first, watcher, last = (member.connect("balancer") for _ in range(3))
    for renewer in first, last:
        renewer.start("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7))
    watcher.start("Watch", pb.WatchRequest(create_request={"key": b"a"}))
    member.settle()
    member.connect("other")
    assert member.site._rejected == {watcher.client.protocol}
    probe = member.connect("balancer")
    assert probe.client.protocol in member.site.connections


def test_http1_connection_is_spared_between_its_renewals(start_member):
    member = start_member(connections_max=2)
    member.call("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=60))
    renewer = member.post("balancer", "lease/keepalive", {"ID": 7})
    reader = member.post("balancer", "kv/range", {"key": "YQ=="})
    member.settle()
    member.connect("other")
    assert (renewer.end, reader.end) == ("open", "closed")


@pytest.mark.parametrize(("seconds", "is_spared"), [(19, True), (21, False)])
def test_connection_is_spared_only_for_the_ttl_of_its_last_renewal(
    start_member, seconds, is_spared
):
    member = start_member(connections_max=2)
    member.call("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=20))
    older, renewer = (member.connect("balancer") for _ in range(2))
    for client in older, renewer:
        client.start("Watch", pb.WatchRequest(create_request={"key": b"a"}))
    renewer.start("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7))
    member.settle()
    member.wait(seconds)
    member.connect("balancer")
    assert member.site._rejected == {(older if is_spared else renewer).client.protocol}


def test_idle_http2_connection_makes_way_for_a_health_check(start_member):
    member = start_member(connections_max=2)
    idle = [member.connect("balancer") for _ in range(2)]
    for client in idle:
        client.start("Range", pb.RangeRequest(key=b"a"))
    member.settle()
    probe = member.connect("balancer")
    assert probe.client.protocol in member.site.connections
    assert member.site._rejected & {client.client.protocol for client in idle}


@pytest.mark.parametrize("has_auth", [False, True])
def test_leaked_http2_connections_displace_each_other_instead_of_watches(
    start_member, has_auth
):
    member = start_member(connections_max=8)
    token = member.enable_auth() if has_auth else ""
    watchers = [member.connect("host", token=token) for _ in range(3)]
    for watcher in watchers:
        watcher.start("Watch", WATCH)
    for _ in range(15):
        leaked = member.connect("host", token=token)
        call = leaked.start("Range", pb.RangeRequest(key=b"a"))
        member.settle()
        assert call.status == 0
    assert {it.client.protocol for it in watchers} <= member.site.connections
