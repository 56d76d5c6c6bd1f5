"""Random storage operations with injected crashes, checked against a simple model."""

import errno

import attrs
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvd.errors import KvdError
from kvd.raft.messages import HardState
from kvd.replica.storage.log_state import LogState
from kvd.replica.storage.replay import WalReplay
from kvd.replica.storage.wal import Wal
from tests.replica.storage.fakes import (
    IDENTITY,
    FakeDisk,
    FakeFile,
    PowerCut,
    StorageFixture,
    entry,
    meta_at,
    seeded,
)


@attrs.define
class Model:
    """The expected log, as lists whose first entry has the index ``base + 1``."""

    hard_state: HardState = attrs.Factory(HardState)
    base: int = 0
    base_term: int = 0
    terms: list = attrs.Factory(list)
    data: list = attrs.Factory(list)
    # Maps the index of each local snapshot to its term.
    own: dict = attrs.Factory(dict)

    @property
    def last(self):
        return self.base + len(self.terms)

    def term_at(self, index):
        return (
            self.base_term if index == self.base else self.terms[index - self.base - 1]
        )

    def copy(self):
        return attrs.evolve(
            self, terms=list(self.terms), data=list(self.data), own=dict(self.own)
        )

    def after(self, snapshot):
        """Return the term and data of each entry after a snapshot index."""
        skip = snapshot - self.base
        return list(zip(self.terms[skip:], self.data[skip:], strict=True))


class RandomWorkload:
    """Applies random operations to both a storage and the model."""

    def __init__(self, random, machine):
        self.random = random
        self.machine = machine
        self.model = Model()
        self.pending = None
        self.snapshots = {0}  # The indexes of the snapshots that could be the newest.
        self.unique = 0

    def step(self):
        model = self.model
        choice = self.random.randrange(10)
        if choice < 6:
            self.save()
            if choice < 2:
                self.machine.do(self.machine.persistence.write_sync_marker())
        elif choice == 6 and model.hard_state.commit > model.base:
            self.own_snapshot()
        elif choice == 7:
            self.received_snapshot()
        elif choice == 8:
            self.machine.close()
            self.machine.open()
            self.check()
        else:
            newest = max(self.snapshots)
            index = self.random.randint(0, newest)
            self.machine.do(self.machine.persistence.compact(index))

    def save(self):
        random, model = self.random, self.model
        new = model.copy()
        state = model.hard_state
        term = state.term + (random.randrange(4) == 0) + (state.term == 0)
        vote = state.vote if term == state.term and state.vote else random.randrange(4)
        entries = []
        if random.randrange(5):
            low = max(state.commit, model.base) + 1
            first = random.randint(low, model.last + 1)
            if term == state.term and random.randrange(3):
                first = model.last + 1
            count = random.randrange(1, 6)
            keep = first - new.base - 1
            before = new.term_at(first - 1)
            if max(before, 1) > term:
                return
            del new.terms[keep:], new.data[keep:]
            for index in range(first, first + count):
                self.unique += 1
                data = random.randbytes(random.randrange(40)) + b"%d" % self.unique
                entries.append(entry(index, term, data))
                new.terms.append(term)
                new.data.append(data)
        commit = random.randint(max(state.commit, new.base), new.last)
        new.hard_state = HardState(term=term, vote=vote, commit=commit)
        self.pending = new
        self.machine.save(new.hard_state, tuple(entries))
        self.model, self.pending = new, None

    def own_snapshot(self):
        model = self.model
        index = self.random.randint(model.base + 1, model.hard_state.commit)
        if index <= max(self.snapshots):
            return
        meta = meta_at(index, model.term_at(index))
        self.snapshots.add(index)
        self.machine.write_snapshot(meta, b"own %d" % index)

    def received_snapshot(self):
        model, random = self.model, self.random
        index = model.hard_state.commit + random.randint(1, 8)
        term = max(model.hard_state.term, 1) + random.randrange(2)
        if index <= model.last and model.term_at(index) == term:
            return  # Raft would not install a snapshot of entries that it already has.
        meta = meta_at(index, term)
        self.machine.write_snapshot(meta, b"received %d" % index, received=True)
        state = HardState(term=term, vote=0, commit=index)
        if term == model.hard_state.term:
            state = state._replace(vote=model.hard_state.vote)
        self.pending = Model(hard_state=state, base=index, base_term=term)
        self.machine.save(state, (), meta)
        self.model, self.pending = self.pending, None
        self.snapshots = {index}

    def check(self):
        """
        Check that the recovered log matches the model before or after the last write.
        """
        found = self.machine.recovered
        snapshot = found.snapshot.index if found.snapshot else 0
        got = [(e.term, e.data) for e in found.entries]
        assert [e.index for e in found.entries] == list(
            range(snapshot + 1, snapshot + 1 + len(got))
        )
        for candidate in (self.model, self.pending):
            if candidate is not None and self.matches(candidate, found, snapshot, got):
                self.model, self.pending = candidate, None
                self.snapshots = {s for s in self.snapshots if s <= snapshot}
                self.snapshots.add(snapshot)
                return
        raise AssertionError(f"{found} is neither {self.model} nor {self.pending}")

    def matches(self, model, found, snapshot, got):
        state = model.hard_state
        expected = HardState(state.term, state.vote, max(state.commit, snapshot))
        if snapshot < model.base or snapshot > model.last:
            return False
        if found.snapshot and found.snapshot.term != model.term_at(snapshot):
            return False
        return found.hard_state == expected and got == model.after(snapshot)


def run_with_power_failures(seed, steps, cut_at):
    random = seeded(seed)
    machine = StorageFixture(
        segment_bytes=random.choice([1, 300, 1 << 20]),
        ahead_bytes=random.choice([0, 100, 1000]),
        snapshots_keep=random.choice([0, 1, 2]),
        wals_keep=random.choice([0, 1, 2]),
    ).open()
    workload = RandomWorkload(random, machine)
    machine.disk.cut_at = cut_at
    for _ in range(steps):
        try:
            workload.step()
        except PowerCut:
            if random.randrange(2):
                machine.disk.power_cut(random)
            else:
                machine.disk.restart()
            # The power may fail again during recovery.
            machine.disk.cut_at = random.randrange(20) if random.randrange(2) else -1
            try:
                machine.open()
            except PowerCut:
                machine.disk.power_cut(random)
                machine.open()
            assert machine.recovered.identity == IDENTITY
            workload.check()
            machine.disk.cut_at = random.randrange(60)
    machine.disk.restart()
    machine.open()
    workload.check()
    newest = machine.recovered.snapshot
    if newest is not None:
        meta, content = machine.read_snapshot()
        assert meta == newest
        assert content in {b"own %d" % meta.index, b"received %d" % meta.index}
    return workload


@settings(
    max_examples=150,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
@given(
    seed=st.integers(0, 1 << 32),
    steps=st.integers(1, 40),
    cut_at=st.integers(0, 120),
)
@pytest.mark.slow
def test_acknowledged_writes_survive_a_power_failure_at_any_file_system_call(
    seed, steps, cut_at
):
    run_with_power_failures(seed, steps, cut_at)


class FaultInjector:
    """Randomly fills up the disk, fails its calls or cuts its power."""

    CALLS = (
        "append",
        "sync",
        "rename",
        "sync_directory",
        "create",
        "remove",
        "truncate",
        "allocate",
        "trim",
    )

    def __init__(self, disk, random):
        self.disk = disk
        self.random = random

    @property
    def is_healthy(self):
        return not self.disk.failing and self.disk.capacity == 1 << 40

    def inject_fault(self):
        disk, random = self.disk, self.random
        choice = random.randrange(3)
        if choice == 0:
            disk.cut_at = random.randrange(60)
        elif choice == 1:
            disk.capacity = disk.used + random.randrange(1500)
        else:
            error = OSError(errno.EIO, "Input/output error")
            disk.failing = {random.choice(self.CALLS): error}

    def clear_faults(self):
        self.disk.capacity = 1 << 40
        if self.random.randrange(2):
            self.disk.power_cut(self.random)
        else:
            self.disk.restart()

    def survived(self, action):
        """Return whether ``action`` completed. An error on a healthy disk is raised."""
        try:
            action()
        except PowerCut:
            return False
        except (KvdError, OSError):
            if self.is_healthy:
                raise
            return False
        return True


def run_with_disk_faults(seed, steps):
    random = seeded(seed)
    machine = StorageFixture(
        segment_bytes=random.choice([1, 300, 1 << 20]),
        ahead_bytes=random.choice([0, 100, 1000]),
        snapshots_keep=random.choice([0, 1, 2]),
        wals_keep=random.choice([0, 1, 2]),
        reserve_bytes=random.choice([0, 200]),
    ).open()
    workload = RandomWorkload(random, machine)
    injector = FaultInjector(machine.disk, random)
    for _ in range(steps):
        if random.randrange(5) == 0:
            injector.inject_fault()
        if injector.survived(workload.step):
            continue
        injector.clear_faults()
        for _ in range(3):
            injector.inject_fault()
            if injector.survived(machine.open):
                break
            injector.clear_faults()
        else:
            machine.open()
        workload.check()


@settings(
    max_examples=150,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
@given(seed=st.integers(0, 1 << 32), steps=st.integers(1, 40))
@pytest.mark.slow
def test_acknowledged_writes_survive_random_disk_faults(seed, steps):
    run_with_disk_faults(seed, steps)


def no_sync(self):
    """A planted bug that skips the fsync of a file."""
    self.disk.called("sync", self.path)


def resume_unsynced(self, replay):
    """A planted bug that resumes the WAL without first fsyncing it."""
    sync, FakeFile.sync = FakeFile.sync, no_sync
    try:
        resume(self, replay)
    finally:
        FakeFile.sync = sync


def adopt_unsynced(self, disk):
    sync, FakeFile.sync = FakeFile.sync, no_sync
    try:
        adopt(self, disk)
    finally:
        FakeFile.sync = sync


def cut_unsynced(self):
    """A planted bug that renames the next segment before the seal is durable."""
    sync, FakeFile.sync = FakeFile.sync, no_sync
    try:
        cut(self)
    finally:
        FakeFile.sync = sync


def skip_directory_sync(self, path):
    self.called("sync_directory", path)


def replay_nothing_replaced(self, save):
    """A planted bug that keeps overwritten entries during replay."""
    self.entries.extend(e for e in save.entries if e.index > self._snapshot_index)


def forget_the_vote(self, new):
    self.hard_state = new._replace(vote=0)


resume, adopt, cut = (
    Wal.reopen_after_replay,
    WalReplay._complete_segment_rotation,
    Wal.cut,
)

PLANTED = [
    (Wal, "reopen_after_replay", resume_unsynced),
    (WalReplay, "_complete_segment_rotation", adopt_unsynced),
    (Wal, "cut", cut_unsynced),
    (FakeFile, "sync", no_sync),
    (FakeDisk, "sync_directory", skip_directory_sync),
    (WalReplay, "_collect_entries", replay_nothing_replaced),
    (LogState, "_apply_hard_state", forget_the_vote),
]


@pytest.mark.parametrize(
    ("owner", "name", "bug"), PLANTED, ids=[bug.__name__ for _, _, bug in PLANTED]
)
def test_simulated_crash_test_catches_a_planted_storage_bug(
    monkeypatch, owner, name, bug
):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises((AssertionError, KvdError, OSError)):
        for seed in range(600):
            run_with_power_failures(seed, 20, seed % 100)
