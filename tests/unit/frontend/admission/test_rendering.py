"""The memory of HTTP responses that are rendered in steps."""

import json
from base64 import b64decode

import pytest
from twisted.web.client import readBody

from kvd.embedding.inprocess import InProcessResponse
from kvd.frontend.v3.concurrency.service_client import ServiceClient
from kvd.net.http.calls import CallRequest
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.admission.member import MIB, response_of

LARGE = {"key": b"large"}


def store_large_value(member):
    member.call("Put", pb.PutRequest(**LARGE, value=bytes(MIB)))


def value_in(body):
    return b64decode(json.loads(body)["kvs"][0]["value"])


@pytest.mark.slow
def test_concurrent_large_gateway_responses_on_one_http2_connection_all_complete(
    start_member,
):
    member = start_member(client_memory_bytes=32 * MIB)
    store_large_value(member)
    client = member.connect("reader")
    calls = [client.post("kv/range", LARGE) for _ in range(20)]
    member.settle()
    assert [value_in(call.data) for call in calls] == [bytes(MIB)] * 20
    assert not member.admission.events
    assert member.peak_bytes <= member.ledger.budget_bytes


def test_gateway_response_resumes_after_a_pause_while_most_memory_is_in_use(
    start_member,
):
    member = start_member()
    store_large_value(member)
    hoard = member.hoard("other", member.ledger.budget_bytes // 2 + 1)
    client = member.post("reader", "kv/range", LARGE)
    client.wire.capacity = 100_000
    member.settle()
    client.wire.client_reads()
    member.settle()
    assert value_in(response_of(client).body) == bytes(MIB)
    hoard.close()


def test_unread_gateway_responses_can_be_shed(start_member):
    member = start_member(client_memory_bytes=3 * MIB)
    store_large_value(member)
    for _ in range(250):
        member.post("attacker", "kv/range", LARGE).wire.capacity = 1000
        member.settle()
    assert member.admission.events["shed"]
    assert member.ledger.used_bytes <= member.ledger.budget_bytes


def test_the_key_list_of_a_lease_is_charged_to_the_client_that_requested_it(
    start_member,
):
    member = start_member()
    member.call("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=1000))
    for start in range(0, 2048, 128):
        keys = [b"%0200d" % number for number in range(start, start + 128)]
        puts = [{"request_put": {"key": key, "lease": 7}} for key in keys]
        member.call("Txn", pb.TxnRequest(success=puts))
    client = member.post("reader", "lease/timetolive", {"ID": 7, "keys": True})
    client.wire.capacity = 1000
    member.settle()
    (reader,) = (it for it in member.admission.principals if "reader" in it.name)
    assert reader.reserved_bytes == member.ledger.used_bytes > 0


def test_large_value_is_served_at_once_although_a_copy_would_not_fit(start_member):
    member = start_member()
    store_large_value(member)
    member.fill(3000, bytes(1000))
    download = member.post("app", "kv/range", {"key": b"k", "range_end": b"l"})
    download.wire.capacity = 1000
    member.settle()
    hoard = member.hoard("other", member.ledger.budget_bytes - MIB)
    waiting = member.post("app", "kv/range", LARGE)
    member.settle()
    hoard.close()
    assert value_in(response_of(waiting).body) == bytes(MIB)
    assert download.end == "open"


def test_unread_in_process_responses_do_not_delay_later_ones(start_member):
    member = start_member(client_memory_bytes=32 * MIB)
    store_large_value(member)
    request = CallRequest(
        method=b"POST",
        target=b"/v3/kv/range",
        fields=[(b"Host", b"k")],
        body=lambda _: b'{"key": "bGFyZ2U="}',
    )
    responses = [InProcessResponse(request, member.clock) for _ in range(10)]
    for response in responses:
        member.site.submit(response.call)
        response.mark_request_submitted()
        member.settle()
    body = readBody(responses[-1])
    member.settle()
    assert value_in(body.result) == bytes(MIB)
    for response in responses:
        response.call.cancel()


def test_waiting_lock_call_resumes_on_the_cpu_time_of_its_client(
    start_member, monkeypatch
):
    member = start_member()
    member.call("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=1000))
    member.call("Put", pb.PutRequest(key=b"name/holder"))
    waiter = member.post("waiter", "lock/lock", {"name": b"name", "lease": 7})
    member.settle()
    charged, read = [], ServiceClient.range

    def record_principal(*arguments):
        charged.append(member.admission.scheduler.current_flow.principal.name)
        return read(*arguments)

    monkeypatch.setattr(ServiceClient, "range", record_principal)
    member.call("DeleteRange", pb.DeleteRangeRequest(key=b"name/holder"))
    assert response_of(waiter).status == 200
    assert set(charged) == {"address waiter"}
