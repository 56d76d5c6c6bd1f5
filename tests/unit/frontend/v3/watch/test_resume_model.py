"""Resumed watches deliver what a plain scan of the history finds."""

from random import Random

import pytest

from kvd.frontend.v3.watch import event_cache, responses
from kvd.store.mvcc import history_skipper, machine, transaction
from kvd.store.mvcc.intervals import contains, interval
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply, run_to_completion
from tests.support.sizes import random_runs
from tests.unit.frontend.v3.watch.harness import WatchHarness
from tests.unit.store.mvcc.conftest import Model

pytestmark = pytest.mark.source_only("patches compiled code")

KEYS = [b"a", b"a1", b"a2", b"b", b"b1", b"c"]
BUSY_KEYS = [b"x%d" % number for number in range(12)]
RANGES = [(key, b"") for key in KEYS] + [(b"a", b"b"), (b"a2", b"b1"), (b"c", b"\0")]


class CheckedWatch:
    """A watch call with one random watcher, whose responses must match the model."""

    def __init__(self, harness, model, random):
        self.model = model
        key, end = random.choice(RANGES)
        recent = random.randint(model.compacted - 2, model.revision + 2)
        start = max(random.choice([recent, model.compacted]), 2)
        self.request = pb.WatchCreateRequest(
            key=key,
            range_end=end,
            start_revision=start,
            prev_kv=random.random() < 0.5,
            filters=random.choice([[], [], ["NOPUT"], ["NODELETE"]]),
            fragment=random.random() < 0.3,
            progress_notify=True,
        )
        self.position = start  # Every event before this revision has arrived.
        self.fragments = []
        self.is_canceled = False
        self.outlet, self.call = harness.open()
        self.call.on_request(pb.WatchRequest(create_request=self.request))
        assert self.outlet.responses.pop(0).created
        self.check_responses()
        assert self.is_canceled == (start < model.compacted)

    def scan(self, last):
        request = self.request
        for revision in range(self.position, last + 1):
            for key, state in self.model.events[revision]:
                kind = int(state is None)
                is_watched = contains(interval(request.key, request.range_end), key)
                if is_watched and kind not in request.filters:
                    tombstone = pb.KeyValue(key=key, mod_revision=revision)
                    yield kind, state.message(key) if state else tombstone

    def check_responses(self):
        received, self.outlet.responses = self.outlet.responses, []
        for response in received:
            if response.canceled:
                assert self.position < response.compact_revision == self.model.compacted
                self.is_canceled = True
                self.call.stop()
                return
            self.fragments += response.events
            if not response.fragment:
                self.check_events(response.header.revision)

    def check_events(self, revision):
        """A response, even one without events, is complete up to its revision."""
        events, self.fragments = self.fragments, []
        assert self.position - 1 <= revision <= self.model.revision
        assert [(event.type, event.kv) for event in events] == list(self.scan(revision))
        self.position = revision + 1
        for event in events:
            key, modified = event.kv.key, event.kv.mod_revision
            before = self.request.prev_kv and self.model.states[modified - 1].get(key)
            if event.HasField("prev_kv"):
                assert before
                assert event.prev_kv == before.message(key)
            else:
                assert not before or modified <= self.model.compacted

    def set_blocked(self, is_blocked):
        self.outlet.is_blocked = is_blocked
        if not is_blocked:
            self.call.resume()

    def request_progress(self):
        self.call.on_request(pb.WatchRequest(progress_request={}))


class Scenario:
    """Random writes, compactions and watches, interleaved with single steps of work."""

    def __init__(self, random):
        self.random, self.model = random, Model()
        self.harness = WatchHarness()
        self.harness.service.progress_notifications._interval_seconds = 1
        self.v3 = self.harness.v3
        self.v3.watchers._matches_max = random.choice([1, 10, 2000])
        self.watches = []

    def put(self, keys=KEYS):
        keys = self.random.sample(keys, self.random.choice([1, 1, len(keys) // 2]))
        value = b"%d" % self.model.revision
        self.harness.put(*keys, value=value)
        self.model.change([(key, (value, 0)) for key in keys])

    def put_busy_keys(self):
        for _ in range(3):
            self.put(BUSY_KEYS)

    def delete(self):
        key, end = self.random.choice(RANGES)
        request = pb.Request(delete_range={"key": key, "range_end": end})
        result = self.v3.apply(index=1, time_ns=0, body=request.SerializeToString())
        for _ in result.steps if isinstance(result, IncrementalApply) else ():
            if self.v3.revision == self.model.revision:
                self.catch_up()  # The key histories list an uncommitted deletion.
        found = self.model.select(self.model.revision, *interval(key, end))
        self.model.change([(key, None) for key in found])

    def compact(self):
        model = self.model
        revision = self.random.randint(model.compacted, model.revision)
        if revision > model.compacted:
            self.harness.compact(revision)
            model.compacted = revision

    def collect_garbage(self):
        self.v3.watchers.release_stalled_watcher_history()
        self.v3.collect_garbage(self.random.choice([1, 5, 1000]))

    def restore(self):
        self.harness.iterate()
        section = self.v3.snapshot()
        run_to_completion(
            self.v3.prepare_restore(version=section.version, chunks=[*section.chunks])
        )()

    def watch(self):
        self.watches.append(CheckedWatch(self.harness, self.model, self.random))

    def disturb_watch(self):
        if self.watches:
            watch = self.random.choice(self.watches)
            watch.set_blocked(not watch.outlet.is_blocked)
            watch.request_progress()

    def cancel(self):
        if self.watches:
            self.watches.pop(self.random.randrange(len(self.watches))).call.stop()

    def catch_up(self):
        self.v3.watchers.notify_unsynced()

    def advance_clock(self):
        self.harness.clock.advance(0.6)

    def check(self):
        for watch in self.watches:
            watch.check_responses()
        self.watches = [watch for watch in self.watches if not watch.is_canceled]

    def run(self):
        weights = {
            self.put: 6,
            self.put_busy_keys: 6,
            self.delete: 4,
            self.compact: 1,
            self.collect_garbage: 3,
            self.restore: 1,
            self.watch: 5,
            self.disturb_watch: 3,
            self.cancel: 2,
            self.catch_up: 8,
            self.v3.publish: 4,
            self.advance_clock: 2,
        }
        for step in self.random.choices([*weights], [*weights.values()], k=200):
            step()
            self.check()
        self.put_busy_keys()
        for watch in self.watches:
            watch.set_blocked(False)
        for _ in range(4):
            self.harness.iterate()
            self.advance_clock()
        self.check()
        assert all(watch.position == self.v3.revision + 1 for watch in self.watches)


@pytest.mark.parametrize("seed", range(random_runs(24)))
def test_resumed_watches_match_a_plain_scan_of_the_history(seed, monkeypatch):
    random = Random(seed)
    for module, name, small in [
        (history_skipper, "LOOKUP_KEYS_LIMIT", 2),
        (history_skipper, "_REPEAT_FACTOR", 0),
        (machine, "GC_STEP_CHANGES", 1),
        (machine, "STEP_KEYS", 0),
        (transaction, "STEP_KEYS", 1),
        (event_cache, "SHORT_BYTES", 0),
        (responses, "_BLOCK_EVENTS", 3),
        (responses, "CHUNK_BYTES", 100),
        (responses, "_STEP_EVENTS", 4),
    ]:
        if random.random() < 0.5:
            monkeypatch.setattr(module, name, small)
    Scenario(random).run()
