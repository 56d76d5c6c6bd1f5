"""The metrics of v3 calls, operations and watches."""

import json
from functools import partial
from types import SimpleNamespace

import pytest

from kvd.store.protobuf import messages as pb
from tests.support.client_port import Client
from tests.unit.frontend.admission.conftest import start_member  # noqa: F401 -- a fixture
from tests.unit.frontend.metrics.collector_helpers import metrics_of
from tests.unit.frontend.v3.gateway.websocket_helpers import Socket

WATCH = ("bidi_stream", "etcdserverpb.Watch", "Watch")
PUT = ("unary", "etcdserverpb.KV", "Put")


@pytest.fixture
def member(start_member):  # noqa: F811
    return start_member(metrics="extensive")


def scrape(member):
    member.settle()
    return metrics_of(member.harness)


def over_grpc(member, method, request, _path, _document):
    client = member.connect("client")
    client.start(method, request)
    return client


def over_json(member, _method, _request, path, document):
    return member.post("client", path, document)


def over_websocket(member, _method, _request, path, document):
    port = SimpleNamespace(
        connect=partial(Client, member, "client"), settle=member.settle
    )
    socket = Socket(port, path)
    socket.send(json.dumps(document))
    return socket.client


@pytest.mark.parametrize("start", [over_grpc, over_json, over_websocket])
def test_calls_are_counted_alike_on_grpc_json_and_websockets(member, start):
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))
    put = pb.PutRequest(key=b"k")
    watch = start(member, "Watch", create, "watch", {"create_request": {"key": "aw=="}})
    member.settle()
    start(member, "Put", put, "kv/put", {"key": "aw=="})
    start(member, "Put", pb.PutRequest(), "kv/put", {})
    page = scrape(member)
    for name, of_put, of_watch in (
        ("started", 2, 1),
        ("msg_received", 2, 1),
        ("msg_sent", 1, 2),
    ):
        assert page[f"grpc_server_{name}_total", *reversed(PUT)] == of_put
        assert page[f"grpc_server_{name}_total", *reversed(WATCH)] == of_watch
    for code in ("OK", "InvalidArgument"):
        assert page["grpc_server_handled_total", code, *reversed(PUT)] == 1
    assert page["grpc_server_handling_seconds_count", *reversed(PUT)] == 2
    for success in ("true", "false"):
        assert page["etcd_server_request_duration_seconds_count", success, "Put"] == 1
    size = put.ByteSize() + create.ByteSize()
    assert page[("etcd_network_client_grpc_received_bytes_total",)] == size
    assert page[("etcd_network_client_grpc_sent_bytes_total",)] > 0
    assert page[("etcd_debugging_mvcc_events_total",)] == 1
    assert page[("etcd_debugging_mvcc_watch_stream_total",)] == 1
    watch.lose()
    page = scrape(member)
    assert page["grpc_server_handled_total", "Canceled", *reversed(WATCH)] == 1
    assert page[("etcd_debugging_mvcc_watch_stream_total",)] == 0


def test_store_metrics_count_operations_inside_and_outside_transactions(member):
    member.fill(3)
    member.call("Put", pb.PutRequest(key=b"a", prev_kv=True))
    member.call("DeleteRange", pb.DeleteRangeRequest(key=b"a"))
    member.call("Range", pb.RangeRequest(key=b"a"))
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"b"))
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"c"))
    member.call("Txn", pb.TxnRequest(success=[read]))
    member.call("Txn", pb.TxnRequest(success=[read, put, delete], failure=[put]))
    member.call("Compact", pb.CompactionRequest(revision=3))
    page = scrape(member)
    for name, count in {"put": 5, "delete": 2, "range": 3, "txn": 2}.items():
        assert page[(f"etcd_mvcc_{name}_total",)] == count, name
    levels = {"keys_total": 4, "current_revision": 5, "compact_revision": 3}
    for name, level in levels.items():
        assert page[(f"etcd_debugging_mvcc_{name}",)] == level, name


def test_watcher_whose_client_does_not_read_counts_as_slow(member):
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))
    member.connect("reader").start("Watch", create)
    member.connect("stalled").start("Watch", create, is_reading=False)
    assert scrape(member)[("etcd_debugging_mvcc_slow_watcher_total",)] == 0
    for _ in range(4):
        member.call("Put", pb.PutRequest(key=b"k", value=bytes(1 << 20)))
    assert scrape(member)[("etcd_debugging_mvcc_slow_watcher_total",)] == 1


@pytest.mark.source_only("patches compiled code")
def test_slow_raft_entry_increments_the_slow_apply_metric(member, monkeypatch):
    apply = type(member.v3).apply

    def apply_slowly(self, **entry):
        member.clock.rightNow += 0.4
        return apply(self, **entry)

    member.fill(1)
    monkeypatch.setattr(type(member.v3), "apply", apply_slowly)
    member.fill(1)
    page = scrape(member)
    assert page[("etcd_server_slow_apply_total",)] == 1
    assert page[("kvd_slow_requests_total",)] == 1
