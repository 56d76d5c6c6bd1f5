"""One client cannot take a member's memory or its Raft log away from the others."""

import gc
import json
import tracemalloc
from itertools import product

import pytest

from kvd.base.pending import Pending
from kvd.net.admission.memory_ledger import STALL_SECONDS
from kvd.net.http2 import frames
from kvd.store.protobuf import messages as pb
from tests.fuzzer.runner import heap_bytes
from tests.support.client_port import Client
from tests.support.sizes import sized
from tests.unit.frontend.admission.member import EVERYTHING, KIB, MIB
from tests.unit.net.http2.client import Http2Client

HOLDS = pb.Compare(**EVERYTHING, target="VERSION", result="GREATER")


def test_memory_of_a_large_request_is_released_while_its_small_response_is_unread(
    start_member,
):
    """A5."""
    member = start_member(client_memory_bytes=8 * MIB)
    attacker = member.connect("shared", window=0)
    request = pb.RangeRequest(key=bytes(MIB))
    unread = [attacker.start("Range", request) for _ in range(12)]
    member.settle()
    assert not any(call.unsent or call.size for call in unread)
    assert member.ledger.used_bytes < 64 * KIB
    put = member.connect("shared").start(
        "Put", pb.PutRequest(key=b"a", value=bytes(MIB))
    )
    member.settle()
    assert put.status == 0


@pytest.mark.parametrize(
    ("serializable", "method"),
    [*product([False, True], ["Range", "Txn"])][:: sized(1, small=3)],
)
def test_burst_of_requests_cannot_make_the_server_buffer_unlimited_responses(
    start_member, method, serializable
):
    """A6: unsent responses share their records with the store."""
    member = start_member()
    member.call("Put", pb.PutRequest(key=b"a", value=bytes(200 * KIB)))
    request = pb.RangeRequest(key=b"a", serializable=serializable)
    if method == "Txn":
        request = pb.TxnRequest(success=[pb.RequestOp(request_range=request)])
    attacker = member.connect("attacker", window=0)
    before = heap_bytes()
    for _ in range(500):
        attacker.start(method, request)
    member.settle()
    assert heap_bytes() - before < 2 * member.peak_bytes < 16 * MIB
    assert member.call("Range", pb.RangeRequest(key=b"a")).count == 1


@pytest.mark.slow
def test_unread_responses_on_many_connections_stay_within_the_memory_budget(
    start_member,
):
    member = start_member(client_memory_bytes=16 * MIB)
    member.call("Put", pb.PutRequest(key=b"a", value=bytes(15 * KIB)))  # is copied
    victim = member.connect("victim", window=0)
    waiting = victim.start("Range", pb.RangeRequest(key=b"a"))
    for _ in range(160):
        attacker = member.connect("attacker", window=0)
        for _ in range(12):
            attacker.start("Range", pb.RangeRequest(key=b"a"))
    member.settle()
    assert member.admission.events["shed"]
    assert member.peak_bytes < 17 * MIB
    victim.grant(waiting, MIB)
    member.settle()
    assert waiting.status == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "message", "withheld"),
    [
        ("Range", pb.RangeRequest(key=b"a"), 1),
        ("Watch", pb.WatchRequest(create_request={"key": b"a"}), 0),
    ],
    ids=["unfinished requests", "watches"],
)
def test_streams_cannot_be_opened_faster_than_they_are_shed(
    start_member, monkeypatch, method, message, withheld
):
    """None of these streams ends by itself, so ordinary backpressure lets them in."""
    member = start_member(client_memory_bytes=4 * MIB)
    attacker, victim = member.connect("attacker"), member.connect("victim")

    def seconds():
        """Shedding a stream takes 0.1 ms, and opening one takes no time."""
        return member.clock.rightNow + member.admission.events["shed"] / 10_000

    monkeypatch.setattr(member.clock, "seconds", seconds)
    for _ in range(30):
        if attacker.client.wire.reading:
            for _ in range(200):
                attacker.start(method, message, withheld=withheld)
        member.iterate()
    read = victim.start("Range", pb.RangeRequest(key=b"a", serializable=True))
    member.iterate()
    member.iterate()
    assert read.status == 0
    assert member.admission.events["shed"]
    assert member.peak_bytes < 3 * member.ledger.budget_bytes


def test_transactions_with_only_comparisons_never_enter_the_raft_log(start_member):
    """A7."""
    member = start_member()
    member.fill(300)
    index = member.components.node.commit_index
    attacker = member.connect("attacker")
    calls = [
        attacker.start("Txn", pb.TxnRequest(compare=[HOLDS] * 3))
        for _ in range(sized(200, small=20))
    ]
    member.settle()
    assert all(call.response.succeeded for call in calls)
    assert member.components.node.commit_index == index


@pytest.mark.parametrize("keys", [10, 300])
def test_put_is_not_delayed_by_a_flood_of_transactions_that_compare_key_ranges(
    start_member, keys
):
    """A7: each transaction is cheap on its own, but thousands of them were not."""
    member = start_member()
    member.fill(keys)
    write = pb.RequestOp(request_put=pb.PutRequest(key=b"k00000"))
    txn = pb.TxnRequest(compare=[HOLDS] * 3, success=[write])
    attacker, victim = member.connect("attacker"), member.connect("victim")
    revision = member.v3.revision
    flood = [attacker.start("Txn", txn) for _ in range(sized(300, small=100))]
    member.iterate()
    put = victim.start("Put", pb.PutRequest(key=b"victim"))
    member.settle()
    assert put.response.header.revision - revision <= 40
    assert {call.status for call in flood} == {0}


def test_stalled_response_is_reset_even_if_another_stream_makes_progress(start_member):
    member = start_member(body_timeout=3000)
    member.call("Put", pb.PutRequest(key=b"a", value=bytes(MIB)))
    client = member.connect("client")
    stalled, slow = (
        client.start("Range", pb.RangeRequest(key=b"a"), is_reading=False)
        for _ in range(2)
    )
    for _ in range(8):
        client.grant(slow, 128 * KIB)
        member.wait(1)
    assert (stalled.reset, slow.status) == (frames.INTERNAL_ERROR, 0)
    assert client.client.end == "open"
    assert member.ledger.used_bytes == 0


def test_stalled_request_is_overtaken_even_if_small_calls_make_progress(start_member):
    member = start_member(client_memory_bytes=4 * MIB)
    client = member.connect("client")
    put = pb.PutRequest(key=b"a", value=bytes(MIB))
    stalled = client.start("Put", put, withheld=1)
    waiting = client.start("Put", put)
    for _ in range(int(STALL_SECONDS) + 3):
        assert waiting.status is None
        small = client.start("Put", pb.PutRequest(key=b"b"))
        member.settle()
        assert small.status == 0
        member.wait(1)
        if waiting.status is not None:
            break
    assert (stalled.status, waiting.status) == (None, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "ending",
    [
        "lost",
        "canceled",
        "timed out",
        pytest.param("shed", marks=pytest.mark.source_only("patches compiled code")),
        "drained",
    ],
)
@pytest.mark.parametrize("iterations", [1, 3, 30])
def test_all_reserved_memory_is_released_no_matter_how_requests_end(
    start_member, ending, iterations
):
    member = start_member(client_memory_bytes=4 * MIB, body_timeout=1000)
    member.fill(1100, bytes(100))
    client = member.connect("client")
    everything = pb.RangeRequest(**EVERYTHING)
    put = pb.PutRequest(key=b"a", value=bytes(300 * KIB))
    operations = [pb.RequestOp(request_range=everything)] * 20
    write = pb.RequestOp(request_put=pb.PutRequest(key=b"b"))
    watch = pb.WatchCreateRequest(**EVERYTHING, start_revision=1)
    for method, request in 2 * [
        ("Put", put),
        ("Range", everything),
        ("RangeStream", everything),
        ("Txn", pb.TxnRequest(success=operations)),
        ("Txn", pb.TxnRequest(compare=[HOLDS], success=[write, *operations])),
        ("Watch", pb.WatchRequest(create_request=watch)),
    ]:
        client.start(method, request, is_reading=False)
    client.start("Put", put, withheld=1)
    for _ in range(iterations):
        member.iterate()
    if ending == "lost":
        client.lose()
    elif ending == "canceled":
        for call in client.calls.values():
            client.cancel(call)
    elif ending == "shed":
        member.shed_everything()
    elif ending == "drained":
        client.client.protocol.drain()
    member.wait(0.1 if ending in {"lost", "canceled"} else 9)
    assert member.ledger.used_bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("connections", [1, 40])
def test_concurrent_range_streams_do_not_each_copy_a_large_chunk(
    start_member, connections
):
    """A6: a paused stream kept its last chunk, which the ledger did not know of."""
    member = start_member(client_memory_bytes=16 * MIB)
    for number in range(16):
        member.call("Put", pb.PutRequest(key=b"%d" % number, value=bytes(200 * KIB)))
    clients = [member.connect("client", window=0) for _ in range(connections)]
    request = pb.RangeRequest(**EVERYTHING)
    tracemalloc.start()
    try:
        calls = [
            clients[n % connections].start("RangeStream", request) for n in range(40)
        ]
        member.settle()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4 * MIB
    for number, call in enumerate(calls):
        clients[number % connections].grant(call, 4 * MIB)
    member.settle()
    assert {(call.status, call.size > 3 * MIB) for call in calls} == {(0, True)}


def test_unread_range_streams_share_their_records_with_the_store(
    start_member,
):
    """A6."""
    member = start_member()
    member.call("Put", pb.PutRequest(key=b"a", value=bytes(200 * KIB)))
    attacker = member.connect("attacker", window=0)
    before = heap_bytes()
    for _ in range(500):
        attacker.start("RangeStream", pb.RangeRequest(key=b"a"))
    member.settle()
    assert heap_bytes() - before < 2 * member.peak_bytes < 16 * MIB


def test_stalled_backup_is_aborted_when_a_write_needs_the_history_that_it_retains(
    start_member, monkeypatch
):
    """A4. Only a backup without a spool file retains history."""
    monkeypatch.setattr("kvd.replica.spool.FILES_MAX", 0)
    member = start_member(quota_backend_bytes=10 * MIB)
    put = pb.PutRequest(key=b"a", value=bytes(MIB))

    def overwrite_and_compact():
        revision = member.call("Put", put).header.revision
        member.call("Compact", pb.CompactionRequest(revision=revision))
        member.wait(0.3)

    overwrite_and_compact()
    attacker = Client(member, "attacker")
    attacker.send("GET /backup/snapshot HTTP/1.1\r\nHost: k\r\n\r\n")
    member.settle(until=lambda: attacker.output)
    attacker.protocol.pauseProducing()
    for _ in range(8):
        overwrite_and_compact()
    assert attacker.end == "open"
    waiting = member.connect("writer").start("Put", put)
    member.wait(0.3)
    assert attacker.end != "open"
    attacker.lose()
    member.wait(1)
    assert waiting.status == 0
    assert member.v3.size < 3 * MIB


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "options", "count"),
    [
        ("Range", {"sort_target": "CREATE", "limit": 1}, 40),
        ("Txn", {"sort_target": "CREATE", "limit": 1}, 40),
        ("Range", {"sort_target": "MOD"}, 10),
        ("Range", {"sort_order": "DESCEND"}, 10),
    ],
)
def test_memory_used_by_sorted_ranges_in_progress_counts_against_the_budget(
    start_member, method, options, count
):
    member = start_member()
    member.fill(3000)
    request = pb.RangeRequest(**EVERYTHING, **options)
    if method == "Txn":
        request = pb.TxnRequest(success=[pb.RequestOp(request_range=request)])
    attacker = member.connect("attacker", keeps_data=False)
    tracemalloc.start()
    try:
        calls = [attacker.start(method, request) for _ in range(count)]
        member.settle()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert {call.status for call in calls} == {0}
    assert peak_bytes < 2 * member.peak_bytes


@pytest.mark.source_only("patches compiled code")
def test_memory_of_a_lost_connections_streams_is_counted_until_they_are_freed(
    start_member,
):
    """Most of them end with an error before it is their turn to be dropped."""
    member = start_member()
    client = member.connect("client")
    for _ in range(200):
        client.start("Put", pb.PutRequest(key=b"a", lease=404))
    client.exchange()
    scheduler = member.admission.scheduler
    cleanups = []
    scheduler.has_time_left = lambda _size=0: False
    scheduler.queue_cleanup = lambda task, _flow: cleanups.append(task)
    client.lose()
    assert member.ledger.used_bytes > 200 * KIB
    member.settle()
    while cleanups:
        cleanups.pop()()
    assert member.ledger.used_bytes == 0


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("method", ["Lock", "Campaign", "Observe"])
def test_waiting_lock_or_election_call_counts_its_copies_of_the_request(
    start_member, method
):
    member = start_member()
    name = bytes(10 * KIB)
    member.call("Lock", pb.LockRequest(name=name + b"x" * (method == "Observe")))
    call = member.connect("attacker").start(method, pb.LockRequest(name=name))
    member.settle()
    assert member.ledger.used_bytes > 5 * len(name)
    member.shed_everything()
    member.settle()
    assert "client-memory-bytes" in call.fields["grpc-message"]
    assert member.ledger.used_bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("method", ["Lock", "Campaign"])
def test_call_that_is_joining_a_lock_queue_uses_no_more_memory_than_is_counted(
    start_member, method
):
    member = start_member()
    member.call("LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=60))
    attacker = member.connect("attacker")
    for _ in range(20):
        attacker.start(method, pb.LockRequest(name=bytes(12 * KIB), lease=1))
    attacker._send_data()
    data = bytes(attacker._output)
    gc.collect()
    before = heap_bytes()
    attacker.client.send(data)  # Nothing is committed before the next iteration.
    assert MIB < heap_bytes() - before < member.ledger.used_bytes


def test_candidates_do_not_each_keep_a_copy_of_the_leaders_value(start_member):
    member = start_member()
    member.call("Campaign", pb.CampaignRequest(name=b"a", value=bytes(MIB)))
    attacker = member.connect("attacker")
    before = heap_bytes()
    for _ in range(30):
        attacker.start("Campaign", pb.CampaignRequest(name=b"a"))
    member.settle()
    assert heap_bytes() - before < 10 * MIB


def hold_reads(member, monkeypatch):
    """Make all linearizable reads wait forever."""
    node = member.components.node
    monkeypatch.setattr(type(node), "can_read_alone", False)
    node.queue_read = lambda *_: Pending()


@pytest.mark.source_only("patches compiled code")
def test_gateway_calls_in_progress_on_http2_count_against_the_memory_budget(
    start_member, monkeypatch
):
    member = start_member()
    hold_reads(member, monkeypatch)
    client = Http2Client(member)
    for _ in range(100):
        client.fetch("POST", "/v3/kv/range", b'{"key":"YQ=="}')
    assert member.ledger.used_bytes > 100 * 8 * KIB


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("method", ["Range", "UserDelete"])
def test_waiting_call_counts_all_copies_of_its_large_request(
    start_member, method, monkeypatch
):
    member = start_member()
    hold_reads(member, monkeypatch)
    member.components.node.propose_with_listener = lambda *_: lambda: None
    text = "x" * 300 * KIB
    request = pb.AuthUserDeleteRequest(name=text)  # also a valid RangeRequest
    client = member.connect("attacker")
    calls = [client.start(method, request) for _ in range(20)]
    before = heap_bytes()
    member.settle()
    assert not any(call.unsent or call.fields for call in calls)
    assert heap_bytes() - before < 1.3 * member.ledger.used_bytes


def test_failed_large_requests_are_freed_without_a_full_garbage_collection(
    start_member,
):
    """A collection during a failure would move its cycle to the oldest generation."""
    member = start_member(client_memory_bytes=2 * MIB)
    client = Client(member, "attacker")
    body = json.dumps({"value": "A" * 600 * KIB})
    request = f"POST /v3/kv/put HTTP/1.1\r\nHost: k\r\nContent-Length: {len(body)}"
    request += f"\r\n\r\n{body}"
    thresholds = gc.get_threshold()
    gc.set_threshold(10**9)  # Only the ledger starts collections.
    try:
        before = heap_bytes()
        for _ in range(20):
            for at in range(0, len(request), 32 * KIB):
                client.send(request[at : at + 32 * KIB])
                member.settle()
            assert b"key is not provided" in client.output
        assert heap_bytes() - before < 4 * MIB
    finally:
        gc.set_threshold(*thresholds)


@pytest.mark.source_only("patches compiled code")
def test_other_clients_are_not_shed_while_a_shed_connection_is_still_closing(
    start_member,
):
    member = start_member(client_memory_bytes=MIB)
    modest, greedy = member.connect("modest"), member.connect("greedy")
    for client, count in ((modest, 50), (greedy, 400)):
        for _ in range(count):
            client.start("Watch")
    member.settle(lambda: member.ledger.used_bytes > MIB)
    # Closing a connection now takes one task for each of its streams.
    member.admission.scheduler.has_time_left = lambda _size=0: False
    member.settle()
    assert (greedy.client.end, modest.client.end) == ("aborted", "open")


@pytest.mark.parametrize("is_write", [False, True])
def test_small_transaction_that_waits_is_charged_for_its_operations(
    start_member, is_write
):
    """A read waits for its read index, and a range comparison for the apply budget."""
    member = start_member()
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
    get = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
    request = pb.TxnRequest(compare=[HOLDS] * 15, failure=[put if is_write else get])
    client = member.connect("client")
    calls = [client.start("Txn", request) for _ in range(100)]
    client._send_data()
    with member.queuing_reads():
        client.client.send(bytes(client._output))
    client._output.clear()
    assert member.ledger.used_bytes > 100 * 15 * KIB
    member.settle()
    assert {call.status for call in calls} == {0}
