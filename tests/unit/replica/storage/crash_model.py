"""A random storage workload, and a model of what must survive a crash."""

import attrs

from kvd.raft.messages import HardState
from tests.unit.replica.storage.fakes import (
    entry,
    meta_at,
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
        elif self.random.randrange(2):
            self.purge_low_disk()
        else:
            newest = max(self.snapshots)
            index = self.random.randint(0, newest)
            self.machine.do(self.machine.persistence.compact(index))

    def purge_low_disk(self):
        disk, storage = self.machine.disk, self.machine.persistence
        capacity, reserve = disk.capacity, storage._settings.reserve_bytes
        try:
            for _ in range(self.random.randrange(5)):
                disk.capacity = min(capacity, disk.used + reserve - 1)
                self.machine.do(storage.enforce_budget(0))
        finally:
            disk.capacity = capacity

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
