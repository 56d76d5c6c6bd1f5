"""A member hides its data from the garbage collector, and nothing but its data."""

import gc
from collections import Counter, deque
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType

import attrs
import pytest

from kvd.base.sorted_map import SortedMap
from kvd.raft.log import RECENT_ENTRIES
from kvd.raft.messages import Entry, EntryKind
from kvd.store.mvcc.change_log import ChangeMap
from kvd.store.mvcc.leases import Lease, LeaseOwner
from kvd.store.protobuf import messages as pb
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.history import HistoryEvent
from kvd.store.v2.tree import (
    BUCKET_MAX,
    Directory,
    DirectoryChain,
    _Bucket,
    _BucketTable,
)
from tests.unit.server.harness import CONFIG, MemberHarness

COUNT = BUCKET_MAX + 100  # enough to split buckets and sorted runs
FAR_FUTURE_NS = 1 << 62
ATOMS = {bytes, bytearray, str, int, bool, type(None), EntryKind}
CONTAINERS = {list, tuple, dict, deque, SortedMap, ChangeMap, Lease, LeaseOwner}
CONTAINERS |= {Directory, DirectoryChain, _Bucket, _BucketTable, HistoryEvent}
CODE = (type, ModuleType, FunctionType, BuiltinFunctionType, MethodType, EntryKind)


def v2_commands(name):
    for number in range(COUNT):
        for path in (
            f"/{name}/files/{number}",
            f"/{name}/directories/{number}/file",
            f"/{name}/chains/{number}/a/b/c/d/e/f/g/h/i",
        ):
            yield Command(Op.SET, path, value=b"v", expiration_ns=FAR_FUTURE_NS)


def v3_requests(name, first_lease):
    for lease in range(first_lease, first_lease + COUNT):
        keys = [b"%b/%d/%d" % (name.encode(), lease, number) for number in range(3)]
        puts = [pb.PutRequest(key=key, lease=lease) for key in keys]
        both = [pb.RequestOp(request_put=put) for put in puts[:2]]
        yield pb.Request(lease_grant=pb.LeaseGrantRequest(ID=lease, TTL=9999))
        yield pb.Request(txn=pb.TxnRequest(success=both))
        yield pb.Request(put=puts[1])
        yield pb.Request(delete_range=pb.DeleteRangeRequest(key=keys[0]))


def write(harness, name):
    """Add keys, directories, TTLs, leases, history and tombstones."""
    parts = harness.service._components
    leases = len(parts.v3.lessor.leases)
    for command in v2_commands(name):
        parts.node.propose("v2", encode_command(command))
    for request in v3_requests(name, leases + 1):
        parts.node.propose("v3", request.SerializeToString())
    harness.run()
    assert len(parts.v3.lessor.leases) == leases + COUNT


def referents(item):
    return [it for it in gc.get_referents(item) if not isinstance(it, CODE)]


def reachable(roots):
    found, waiting = {}, list(roots)
    while waiting:
        item = waiting.pop()
        if id(item) not in found:
            found[id(item)] = item
            waiting += referents(item)
    return list(found.values())


def check_collector_visits_next_to_nothing(objects):
    entries = [it for it in objects if type(it) is Entry]
    assert len(entries) <= 2 * RECENT_ENTRIES
    visits = Counter()
    for item in filter(gc.is_tracked, objects):
        for it in (item, *referents(item)):
            visits[type(item).__name__] += Entry not in (type(item), type(it))
    assert visits.total() < COUNT, visits


def check_only_plain_data(hidden):
    found = {
        type(it)
        for item in hidden
        for it in gc.get_referents(item)
        if it is not type(item)
    }
    assert found - ATOMS - CONTAINERS == set()


def check_no_cycles(hidden):
    """Free the objects as reference counting would, which leaves those in cycles."""
    referrers = Counter(id(it) for item in hidden for it in referents(item))
    freed = [item for item in hidden if not referrers[id(item)]]
    for item in freed:
        for it in referents(item):
            referrers[id(it)] -= 1
            if not referrers[id(it)]:
                freed.append(it)
    assert len(freed) == len(hidden)


def check_data(harness):
    parts = harness.service._components
    deadlines = parts.v3_api.leases.clock._deadlines
    assert len(deadlines) >= COUNT
    gc.collect()  # Python untracks tuples of strings and numbers by itself.
    objects = reachable([parts.v2, parts.v3, parts.raft.log, deadlines])
    check_collector_visits_next_to_nothing(objects)
    hidden = reachable(
        it for it in objects if type(it) in CONTAINERS and not gc.is_tracked(it)
    )
    assert len(hidden) > 10 * COUNT
    check_only_plain_data(hidden)
    check_no_cycles(hidden)


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True], ids=["WAL", "snapshot"])
def test_data_is_hidden_and_plain_after_writes_and_after_a_restart(has_snapshot):
    snapshot_count = COUNT if has_snapshot else 1 << 20
    harness = MemberHarness(
        attrs.evolve(CONFIG, snapshot_count=snapshot_count, event_history=10 * COUNT)
    )
    harness.start()
    harness.run()
    write(harness, "first")
    check_data(harness)
    harness.stop()
    service = harness.start()
    harness.run()
    assert (service._components.raft.log.offset > 0) == has_snapshot
    check_data(harness)
    if has_snapshot:  # After a snapshot, these writes copy parts of the v2 tree.
        write(harness, "first")
        check_data(harness)
    harness.stop()
