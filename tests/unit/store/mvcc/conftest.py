"""A convenience wrapper for the v3 state machine, and a simple reference model."""

from dataclasses import dataclass, replace

import pytest

from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.results import ApplyResult
from kvd.store.mvcc.rpc_errors import Rejection
from kvd.store.mvcc.watchers import MATCHES_MAX
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply, run_to_completion


def finished(steps):
    """Run a generator to completion, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as done:
            return done.value


class Subject:
    """
    Wraps a v3 state machine with a method for each kind of request.

    :ivar bodies: the encoded requests applied so far.
    """

    matches_max = MATCHES_MAX

    def __init__(self, matches_max=None):
        self.v3 = V3(matches_max=matches_max or self.matches_max)
        self.bodies = []

    def apply(self, body):
        self.bodies.append(body)
        index = len(self.bodies)
        value = self.v3.apply(index=index, time_ns=0, body=body)
        if isinstance(value, IncrementalApply):
            value = finished(value.steps)
        assert isinstance(value, ApplyResult | Rejection)
        return value

    def submit(self, **request):
        return self.apply(pb.Request(**request).SerializeToString())

    def put(self, key, value=b"", **more):
        return self.submit(put=pb.PutRequest(key=key, value=value, **more))

    def delete(self, key, range_end=b"", **more):
        deletion = pb.DeleteRangeRequest(key=key, range_end=range_end, **more)
        return self.submit(delete_range=deletion)

    def txn(self, compare=(), success=(), failure=()):
        txn = pb.TxnRequest(compare=compare, success=success, failure=failure)
        return self.submit(txn=txn)

    def compact(self, revision):
        return self.submit(compaction=pb.CompactionRequest(revision=revision))

    def grant(self, lease, ttl=60):
        return self.submit(lease_grant=pb.LeaseGrantRequest(ID=lease, TTL=ttl))

    def revoke(self, lease):
        return self.submit(lease_revoke=pb.LeaseRevokeRequest(ID=lease))

    def range(self, key, range_end=b"", **more):
        """Evaluate a range on the general path, checking that the fast path agrees."""
        request = pb.RangeRequest(key=key, range_end=range_end, **more)
        found = finished(self.v3.reader.evaluate_range(request))
        immediate = self.v3.reader.evaluate_small_range(request)
        assert immediate is None or immediate == found
        return [pb.KeyValue.FromString(record) for record in found.records], found

    def collect_all_garbage(self):
        """Collect all garbage, including the history retained for slow watchers."""
        for _ in range(2):
            self.v3.watchers.release_stalled_watcher_history()
        while self.v3.has_garbage:
            self.v3.collect_garbage(7)

    def restored(self):
        """Return a new state machine restored from this one's snapshot."""
        other = Subject()
        section = self.v3.snapshot()
        chunks = list(section.chunks)
        assert all(len(chunk) <= 64 << 10 for chunk in chunks)
        run_to_completion(
            other.v3.prepare_restore(version=section.version, chunks=chunks)
        )()
        other.bodies = list(self.bodies)
        return other


@pytest.fixture
def subject():
    return Subject()


@dataclass(frozen=True)
class Key:
    """The state of a key at one revision of the reference model."""

    value: bytes
    created: int
    modified: int
    version: int
    lease: int = 0

    def message(self, key):
        return pb.KeyValue(
            key=key,
            value=self.value,
            create_revision=self.created,
            mod_revision=self.modified,
            version=self.version,
            lease=self.lease,
        )


class Model:
    """A store that keeps a copy of all keys for each revision."""

    def __init__(self):
        self.states = {1: {}}
        self.events = {}
        self.revision = 1
        self.compacted = 0

    def change(self, changes):
        """Apply puts (value and lease) and deletions (None) of one revision."""
        now = dict(self.states[self.revision])
        events = []
        revision = self.revision + 1
        for key, change in changes:
            before = now.get(key)
            if change is None:
                if before is not None:
                    del now[key]
                    events.append((key, None))
                continue
            value, lease = change
            if before is None:
                now[key] = Key(value, revision, revision, 1, lease)
            else:
                version = before.version + 1
                now[key] = replace(
                    before, value=value, modified=revision, version=version, lease=lease
                )
            events.append((key, now[key]))
        if events:
            self.revision = revision
            self.states[revision] = now
            self.events[revision] = events

    def select(self, revision, first, end):
        state = self.states[revision]
        return {
            key: state[key]
            for key in sorted(state)
            if first <= key and (end is None or key < end)
        }
