"""Tests for what the v3 store remembers about compactions that no client requested."""

from kvd.store.membership.feature_level import NEWEST
from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion


def test_snapshot_keeps_the_proof_that_a_key_did_not_change():
    v3, compactions = V3(), []
    v3.set_feature_level(NEWEST)
    v3.auto_compacted = lambda: compactions.append(v3.compacted_revision)
    requests = [pb.Request(put=pb.PutRequest(key=bytes([key]))) for key in b"abbb"]
    requests += [
        pb.Request(compaction=pb.CompactionRequest(revision=r)) for r in (4, 5)
    ]
    for request in requests:
        v3.apply(index=1, time_ns=0, body=encode_internal_request(request))
    assert compactions == [4, 5]
    section, restored = v3.snapshot(), V3()
    steps = restored.prepare_restore(version=section.version, chunks=section.chunks)
    run_to_completion(steps)()
    find = restored.watchers.record_unchanged_since
    assert pb.KeyValue.FromString(find(interval(b"a", b""), 3)).mod_revision == 2
    assert find(interval(b"b", b""), 3) is None
    assert find(interval(b"a", b"b"), 3) is None
