"""Watchers that resume before a compaction that no client requested."""

from random import Random

import pytest

from kvd.store.membership.feature_level import NEWEST, RESUMABLE_RANGE_WATCHES
from kvd.store.mvcc import deletion_summary, idle_proof
from kvd.store.mvcc.idle_proof import RECOVERED_PUTS_MAX, STEP_KEYS
from kvd.store.mvcc.intervals import contains, interval
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.records import key_of, mod_revision_of
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply, run_to_completion
from tests.support.sizes import random_runs

PREFIX = (b"a", b"b")


class Member:
    """A v3 store, and every change that it has ever made."""

    def __init__(self, feature_level=NEWEST):
        self.v3, self.history = V3(), []
        self.v3.set_feature_level(feature_level)

    def apply(self, **request):
        v3, before = self.v3, self.v3.revision
        body = pb.Request(**request).SerializeToString()
        result = v3.apply(index=1, time_ns=0, body=body)
        if isinstance(result, IncrementalApply):
            run_to_completion(result.steps)
        if v3.revision > before:
            self.history += v3.changes_at(v3.revision).values()
        v3.watchers.notify_synced()

    def put(self, *keys):
        self.apply(txn={"success": [{"request_put": {"key": key}} for key in keys]})

    def delete(self, key, end=b""):
        self.apply(delete_range={"key": key, "range_end": end})

    def compact(self, kept=0, *, is_member=True):
        compaction = {"revision": self.v3.revision - kept}
        self.apply(compaction=compaction, requester={"is_member": is_member})

    def age(self):
        """Write another key twice, and compact all history."""
        self.put(b"other")
        self.put(b"other")
        self.compact()

    def collect_garbage(self):
        while self.v3.has_garbage:
            self.v3.collect_garbage(1000)

    def load_snapshot(self, *, restarts=True):
        section, level = self.v3.snapshot(), self.v3.feature_level
        chunks = list(section.chunks)
        if restarts:
            self.v3 = V3()
            self.v3.set_feature_level(level)
        steps = self.v3.prepare_restore(version=section.version, chunks=chunks)
        run_to_completion(steps)()

    def prove(self, key_range, position):
        return run_to_completion(self.v3.watchers.prove_idle(key_range, position))

    def changes(self, key_range, first, end):
        return [
            change
            for change in self.history
            if first <= mod_revision_of(change) < end
            and contains(key_range, key_of(change))
        ]


@pytest.fixture
def member():
    return Member()


def test_automatic_compactions_are_distinguished_from_those_of_clients(member):
    compactions = []
    member.v3.auto_compacted = lambda: compactions.append(member.v3.compacted_revision)
    member.put(b"a")
    member.compact(is_member=False)
    member.age()
    assert compactions == [4]
    assert [*filter(member.v3.watchers.is_auto_compacted, range(6))] == [2, 3]


@pytest.mark.parametrize("key_range", [PREFIX, (b"a", b"a\0"), (b"a2", b"a2\0")])
def test_idle_watcher_resumes_after_a_restart(member, key_range):
    member.put(b"a", b"b")
    member.delete(b"b")
    member.age()
    member.collect_garbage()
    member.load_snapshot()
    assert member.prove(key_range, 3) == ([], 6)
    assert member.prove((b"a", b"c"), 3) is None


@pytest.mark.parametrize("level", [RESUMABLE_RANGE_WATCHES - 1, NEWEST])
@pytest.mark.parametrize("position", [3, 4])
def test_tombstone_at_the_compacted_revision_of_a_snapshot_is_not_lost(level, position):
    member = Member(level)
    member.put(b"a")
    member.put(b"other")
    member.delete(b"a")
    member.compact()
    member.collect_garbage()
    member.load_snapshot()
    member.v3.set_feature_level(NEWEST)
    member.age()
    assert member.prove(PREFIX, position) is None
    assert member.prove(PREFIX, 5)


def test_partly_collected_deletion_at_the_start_revision_is_not_recovered(member):
    member.put(b"a1", b"a2", b"a3")
    member.delete(*PREFIX)
    member.age()
    assert member.v3.has_garbage
    while member.v3.has_garbage:
        member.v3.collect_garbage(1)
        assert member.prove(PREFIX, 3) is None


def test_only_an_existing_key_is_proved_idle_during_a_rolling_upgrade():
    member = Member(RESUMABLE_RANGE_WATCHES - 1)
    member.put(b"a")
    member.age()
    assert member.prove(PREFIX, 3) is None
    assert member.prove(interval(b"a", b""), 3)


@pytest.mark.parametrize("is_collected", [False, True])
def test_transaction_at_the_start_revision_is_recovered_in_order(member, is_collected):
    member.put(b"a3", b"other", b"a1", b"a2")
    member.age()
    if is_collected:
        member.collect_garbage()
    assert [*map(key_of, member.prove(PREFIX, 2).changes)] == [b"a3", b"a1", b"a2"]


@pytest.mark.parametrize(
    ("watched", "others", "survives"),
    [
        (RECOVERED_PUTS_MAX, 0, True),
        (RECOVERED_PUTS_MAX + 1, 0, False),
        (2, STEP_KEYS, False),
    ],
)
def test_recovered_transaction_has_a_size_limit(member, watched, others, survives):
    keys = [b"a%d" % number for number in range(watched)]
    member.put(*keys, *(b"z%d" % number for number in range(others)))
    member.age()
    assert bool(member.prove(PREFIX, 2)) == survives


@pytest.mark.parametrize("event", ["collection", "snapshot", "import"])
def test_store_may_change_between_the_steps_of_a_proof(member, event):
    member.put(*(b"a%d" % number for number in range(STEP_KEYS)))
    member.age()
    steps = member.v3.watchers.prove_idle(PREFIX, 3)
    next(steps)
    if event == "snapshot":
        member.load_snapshot(restarts=False)
    elif event == "import":
        key = {"key": b"z", "create_revision": 1, "mod_revision": 1, "version": 1}
        member.apply(import_keys={"kvs": [key]})
    member.collect_garbage()
    assert bool(run_to_completion(steps)) == (event != "import")


class Scenario:
    """Random writes, compactions and snapshots, between the steps of proofs."""

    def __init__(self, random, *, is_exact):
        self.random, self.is_exact = random, is_exact
        self.member = Member(NEWEST if is_exact else RESUMABLE_RANGE_WATCHES - 1)
        self.proofs = []
        self.client_compacted = 0

    def key(self):
        return bytes(self.random.choices(b"\0ab\xff", k=self.random.randint(1, 3)))

    def put(self):
        count = self.random.choice([1, 1, 4])
        self.member.put(*dict.fromkeys(self.key() for _ in range(count)))

    def delete(self):
        self.member.delete(self.key(), self.random.choice([b"", self.key()]))

    def compact(self):
        v3, is_member = self.member.v3, self.random.random() < 0.9
        before = v3.compacted_revision
        self.member.compact(self.random.choice([0, 0, 1, 5]), is_member=is_member)
        if not is_member and v3.compacted_revision > before:
            self.client_compacted = v3.compacted_revision

    def collect_garbage(self):
        self.member.v3.collect_garbage(self.random.randint(1, 20))

    def install_snapshot(self):
        self.member.load_snapshot(restarts=False)

    def restart(self):
        self.proofs.clear()
        self.member.load_snapshot()
        self.member.v3.set_feature_level(NEWEST)

    def start_proof(self):
        member, compacted = self.member, self.member.v3.compacted_revision
        position = compacted - self.random.randint(1, 8)
        start, end = sorted([self.key(), self.key()])
        keys = interval(start, self.random.choice([b"", b"\0", end + b"\0"]))
        self.proofs.append(
            (keys, position, member.v3.watchers.prove_idle(keys, max(position, 1)))
        )
        if self.is_exact and position > self.client_compacted:
            assert member.prove(keys, position) or member.changes(
                keys, position, compacted + 1
            )

    def step_proofs(self):
        for proof in self.proofs.copy():
            keys, position, steps = proof
            try:
                next(steps)
            except StopIteration as end:
                self.proofs.remove(proof)
                if end.value is not None:
                    self.check(keys, position, end.value)

    def check(self, keys, position, resumption):
        member = self.member
        assert max(position, 1) >= self.client_compacted
        assert resumption.position > member.v3.compacted_revision
        assert resumption.changes == member.changes(keys, position, resumption.position)

    def run(self):
        weights = {
            self.put: 8,
            self.delete: 4,
            self.compact: 3,
            self.collect_garbage: 5,
            self.install_snapshot: 1,
            self.restart: 1,
        }
        for step in self.random.choices([*weights], [*weights.values()], k=120):
            step()
            for _ in range(4):
                self.start_proof()
            self.step_proofs()


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("seed", range(random_runs(24)))
@pytest.mark.parametrize("is_exact", [False, True], ids=["tiny summary", "exact"])
def test_proofs_agree_with_the_uncompacted_history(seed, is_exact, monkeypatch):
    """No accepted watcher loses an event. With enough spans, all idle ones survive."""
    random = Random(seed)
    monkeypatch.setattr(idle_proof, "STEP_KEYS", random.choice([1, 4, 100]))
    if not is_exact:
        monkeypatch.setattr(deletion_summary, "SPANS_MAX", 8)
        monkeypatch.setattr(deletion_summary, "_BLOCK_SPANS", 4)
        monkeypatch.setattr(deletion_summary, "KEY_BYTES_MAX", 2)
    Scenario(random, is_exact=is_exact).run()
