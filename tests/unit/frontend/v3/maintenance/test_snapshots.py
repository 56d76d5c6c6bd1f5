"""The Snapshot RPC, and the bbolt files that it produces for etcd's tools."""

import hashlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.coroutine_calls import coroutine_rpcs
from kvd.frontend.v3.maintenance import snapshot_stream
from kvd.frontend.v3.maintenance.service import Maintenance
from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.bbolt.bolt_file import BoltFile
from kvd.store.bbolt.export import export_database
from kvd.store.membership.codec import encode_record
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord
from kvd.store.mvcc import rpc_errors
from kvd.store.protobuf import messages as pb
from tests.support.sizes import random_runs
from tests.unit.frontend.v3.bolt_reader import PAGE, BoltReader
from tests.unit.frontend.v3.harness import ServiceHarness
from tests.unit.frontend.v3.outlet import Outlet

SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
names = st.binary(min_size=1, max_size=9)


def batched_items(items, size=7):
    """
    Return a function that yields the items sorted and in batches, as the writer
    expects.
    """
    ordered = sorted(items.items())
    return lambda: (
        ordered[at : at + size] for at in range(0, len(ordered) + size, size)
    )


def write_bolt_file(buckets):
    file = BoltFile({name: batched_items(items) for name, items in buckets.items()})
    for _ in file.compute_layout():
        pass
    data = b"".join(file.pages())
    assert len(data) == file.size
    return data


@pytest.mark.slow
@settings(max_examples=random_runs(50))
@given(st.dictionaries(names, st.dictionaries(names, st.binary(max_size=3000))))
def test_bbolt_database_round_trips_its_buckets(buckets):
    assert BoltReader(write_bolt_file(buckets)).buckets == buckets


@pytest.mark.parametrize("count", [0, 1, 300, 40_000])
def test_bbolt_database_holds_any_number_of_items(count):
    bucket = {b"%017d" % number: b"v" for number in range(count)}
    assert BoltReader(write_bolt_file({b"key": bucket})).buckets == {b"key": bucket}


@pytest.mark.parametrize("size", [PAGE - 36, PAGE - 35, PAGE - 34, 3 * PAGE, 1 << 20])
def test_long_value_spans_several_bbolt_pages(size):
    bucket = {b"a": b"1", b"b": b"x" * size, b"c": b"3"}
    assert BoltReader(write_bolt_file({b"key": bucket})).buckets == {b"key": bucket}


def test_bbolt_database_holds_long_keys():
    bucket = {b"%d" % number * 3000: b"" for number in range(1, 9)}
    assert BoltReader(write_bolt_file({b"key": bucket})).buckets == {b"key": bucket}


# -- The Snapshot RPC ------------------------------------------------------------------


@pytest.fixture
def harness():
    harness = ServiceHarness()
    cluster = ClusterMachine()
    initial_member = encode_record(
        MemberRecord(0xA1, "a", ("http://a:1",), ("http://c:1",))
    )
    cluster.change(ConfigChange(ConfigChangeKind.ADD_VOTER, 0xA1, initial_member))
    harness.rpcs = coroutine_rpcs(
        "etcdserverpb.Maintenance",
        Maintenance(
            harness.context,
            lambda: export_database(harness.v3, cluster, index=7, term=2),
        ),
    )
    return harness


def apply(harness, **request):
    body = pb.Request(**request).SerializeToString()
    value = harness.v3.apply(index=1, time_ns=0, body=body)
    assert not isinstance(value, rpc_errors.Rejection)


def put(harness, key, value=b"", lease=0):
    apply(harness, put=pb.PutRequest(key=key, value=value, lease=lease))


def start_snapshot(harness, outlet=None):
    outlet = outlet or Outlet(pb.SnapshotResponse)
    call = harness.rpcs[SNAPSHOT].open(Caller(), outlet)
    call.on_request(pb.SnapshotRequest())
    call.on_half_close()
    return outlet, call


def finish_snapshot(harness, outlet):
    for _ in range(10_000):
        if outlet.ends:
            break
        harness.clock.advance(0)
    *blobs, last = outlet.responses
    assert outlet.ends == [None]
    data = b"".join(item.blob for item in blobs)
    left = len(data)
    for item in blobs:
        left -= len(item.blob)
        assert item.remaining_bytes == left
    assert (last.remaining_bytes, last.blob) == (0, hashlib.sha256(data).digest())
    return BoltReader(data).buckets


def test_snapshot_contains_all_of_etcds_buckets(harness):
    apply(harness, lease_grant=pb.LeaseGrantRequest(ID=-7, TTL=60))
    apply(harness, lease_grant=pb.LeaseGrantRequest(ID=7, TTL=60))
    put(harness, b"a", b"1", lease=7)
    put(harness, b"b", b"1")
    apply(harness, user_add=pb.AuthUserAddRequest(name="nop"))
    apply(harness, role_add=pb.AuthRoleAddRequest(name="web"))
    permission = pb.Permission(key=b"a", permType=2)
    grant = pb.AuthRoleGrantPermissionRequest(name="web", perm=permission)
    apply(harness, role_grant_permission=grant)
    alarm = pb.AlarmRequest(action="ACTIVATE", memberID=5, alarm="NOSPACE")
    apply(harness, alarm=alarm)
    outlet, _ = start_snapshot(harness)
    apply(harness, delete_range=pb.DeleteRangeRequest(key=b"b"))  # after the snapshot
    found = finish_snapshot(harness, outlet)
    records = [pb.KeyValue.FromString(item) for item in found[b"key"].values()]
    assert [(kv.key, kv.mod_revision, kv.lease) for kv in records] == [
        (b"a", 2, 7),
        (b"b", 3, 0),
    ]
    assert [name.hex() for name in found[b"lease"]] == [
        "0000000000000007",
        "fffffffffffffff9",
    ]
    (user,) = found[b"authUsers"].values()
    assert pb.User.FromString(user).options.no_password
    (role,) = found[b"authRoles"].values()
    assert list(pb.Role.FromString(role).keyPermission) == [permission]
    assert found[b"auth"] == {
        b"authEnabled": b"\0",
        b"authRevision": (4).to_bytes(8, "big"),
    }
    (alarm,) = found[b"alarm"]
    assert pb.AlarmMember.FromString(alarm).memberID == 5
    assert b'"peerURLs": ["http://a:1"]' in found[b"members"][b"a1"]
    assert found[b"meta"][b"consistent_index"] == (7).to_bytes(8, "big")


def test_snapshot_omits_compacted_revisions(harness):
    for value in (b"1", b"2", b"3"):
        put(harness, b"a", value)
        put(harness, b"b", value)
    apply(harness, delete_range=pb.DeleteRangeRequest(key=b"b"))
    put(harness, b"c")
    apply(harness, compaction=pb.CompactionRequest(revision=5))
    for forgotten in (0, 3, 100):
        harness.v3.collect_garbage(forgotten)
        found = finish_snapshot(harness, start_snapshot(harness)[0])
        assert [int(name[:8].hex(), 16) for name in found[b"key"]] == [4, 5, 6, 7, 8, 9]
        assert [name for name in found[b"key"] if name.endswith(b"t")] == [
            (8).to_bytes(8, "big") + b"_" + bytes(8) + b"t"
        ]


def test_snapshot_is_sent_with_backpressure(harness):
    for number in range(100):
        put(harness, b"%d" % number, b"x" * 10_000)
    outlet, call = start_snapshot(harness, Outlet(pb.SnapshotResponse, capacity=3))
    harness.clock.pump([0] * 1000)
    assert 3 <= len(outlet.responses) < 40, "at most one step's output"
    outlet.capacity = 1 << 30
    call.resume()
    assert len(finish_snapshot(harness, outlet)[b"key"]) == 100


def test_concurrent_snapshots_wait_for_memory_instead_of_failing(harness):
    put(harness, b"a", b"x" * 100_000)
    with harness.client("10.0.0.1"):
        outlets = [start_snapshot(harness)[0] for _ in range(20)]
    ledger = harness.context.admission.ledger
    assert 2 << 20 < ledger.used_bytes < 20 << 20
    for outlet in outlets:
        finish_snapshot(harness, outlet)


def test_slow_snapshot_times_out(harness):
    """Otherwise a client that does not read would pin compacted history forever."""
    put(harness, b"a", b"x" * 100_000)
    slow, _ = start_snapshot(harness, Outlet(pb.SnapshotResponse, capacity=1))
    quick, _ = start_snapshot(harness)
    finish_snapshot(harness, quick)
    harness.clock.advance(snapshot_stream.SECONDS_MAX)
    (rejection,) = slow.ends
    assert rejection.text.endswith("took more than an hour")
    assert quick.ends == [None]
    apply(harness, compaction=pb.CompactionRequest(revision=2))
    put(harness, b"a")
    apply(harness, compaction=pb.CompactionRequest(revision=3))
    harness.v3.collect_garbage(100)
    assert harness.v3.watchers.oldest_watchable_revision == 3


@pytest.mark.parametrize("responses", [0, 1, 5])
def test_canceled_snapshot_sends_nothing_more(harness, responses):
    for number in range(50):
        put(harness, b"%d" % number, b"x" * 100_000)
    outlet, call = start_snapshot(
        harness, Outlet(pb.SnapshotResponse, capacity=responses)
    )
    harness.clock.pump([0] * 100)
    outlet.capacity = 1 << 30
    call.stop()
    sent = len(outlet.responses)
    assert sent >= responses
    harness.clock.pump([0] * 100)
    assert (len(outlet.responses), outlet.ends) == (sent, [])


@pytest.mark.source_only("patches compiled code")
def test_internal_error_ends_the_snapshot_call(harness, monkeypatch, logged_failures):
    put(harness, b"a")
    for method in ("compute_layout", "pages"):
        with monkeypatch.context() as patch:
            patch.setattr(BoltFile, method, lambda _self: (1 / 0 for _ in "a"))
            outlet, _ = start_snapshot(harness)
            harness.clock.pump([0] * 100)
            assert outlet.ends == [rpc_errors.INTERNAL_ERROR]
    assert len(logged_failures) == 2
    logged_failures.clear()
