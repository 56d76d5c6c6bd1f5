"""Listings of changes: their contents, their pages and their cost."""

import random
import tracemalloc

import pytest

from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.change_list import (
    LISTED_CHANGE_BYTES,
    OWN_REVISION_KEYS_MAX,
    PAGE_BYTES,
    PAGE_CHANGES_MAX,
    ListedChange,
    keys_of_own_revision,
)
from kvd.store.mvcc.records import encode_deletion
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.mvcc.stamps import STEP_STAMPS, WRITE, Stamp
from kvd.store.protobuf import messages as pb
from tests.support.internal_sizes import with_drawn_sizes

from .conftest import Model, finished
from .stamps_helpers import ALL_KEYS, Stamped, identify

KEYS = [b"/%d/%d" % (directory, name) for directory in range(3) for name in range(4)]
QUIET = {"key": b"q", "range_end": b"r"}


@pytest.fixture
def member():
    return Stamped()


def rejection_of(member, **fields):
    with pytest.raises(RequestRejected) as rejected:
        member.page(**fields)
    return rejected.value.rejection


class StampedModel(Model):
    """Lists changes from a copy of all keys at every revision."""

    def __init__(self):
        super().__init__()
        self.stamps = {}

    def listing(self, key, range_end=b"", min_revision=0, max_revision=0):
        newest, listed = max_revision or self.revision, []
        for revision in range(newest, max(min_revision, 2) - 1, -1):
            for changed, state in self.events[revision]:
                if not key <= changed < (range_end or key + b"\0"):
                    continue
                survivor = self.states[self.compacted or 1].get(key)
                has_survived = not range_end and state and state == survivor
                if revision > self.compacted or has_survived:
                    listed.append(self._change(revision, changed))
        return listed

    def _change(self, revision, key):
        change = self._record(revision, key) or encode_deletion(key, revision)
        is_readable = revision > self.compacted
        previous = self._record(revision - 1, key) if is_readable else None
        return ListedChange(change, previous, self.stamps[revision])

    def _record(self, revision, key):
        state = self.states[revision].get(key)
        return state and state.message(key).SerializeToString()


def write_randomly(rng, model, members):
    keys = rng.sample(KEYS, rng.choice([1, 1, 4]))
    changes = [(key, rng.choice([None, (rng.randbytes(2), 0)])) for key in keys]
    operations = [
        {"request_put": {"key": key, "value": put[0]}}
        if put
        else {"request_delete_range": {"key": key}}
        for key, put in changes
    ]
    stamp = Stamp(rng.randrange(-(10**12), 10**13), rng.choice(["root", "bö"]), WRITE)
    model.change(changes)
    model.stamps.setdefault(model.revision, stamp)
    for member in members:
        member.time_ms = stamp.time_ms
        member.become(stamp.user)
        member.txn(success=operations)


def random_query(rng, model):
    keys = rng.choice([{"key": rng.choice(KEYS)}, {"key": b"/1", "range_end": b"/2/1"}])
    return keys | {
        "min_revision": rng.choice([0, rng.randint(1, model.revision)]),
        "max_revision": rng.choice([0, rng.randint(model.compacted, model.revision)]),
    }


def contents(page):
    bounds = page.min_revision, page.max_revision, page.compact_revision
    return page.changes, bounds, page.next_revision, page.next_skip


def test_members_that_free_history_unevenly_list_the_pages_of_a_model():
    rng, model = random.Random(1), StampedModel()
    members = eager, lazy, restored = Stamped(), Stamped(), Stamped()
    for member in members:
        member.add_user("bö", "root")
        member.enable()
    for step in range(1, 1800):
        write_randomly(rng, model, members)
        if step % 97 == 0:
            model.compacted = model.revision - step % 20
            pin = lazy.v3.reader.store.pin_history() if step % 5 else None
            for member in members:
                member.compact(model.compacted)
            eager.collect_all_garbage()
            assert pin is None or not lazy.v3.is_freed_up_to(model.compacted)
        if step % 49 == 0:
            restored.install_snapshot_of(rng.choice([eager, lazy]))
        if step % 7 == 0:
            query, limit = random_query(rng, model), rng.choice([1, 7])
            first, *others = [
                [*map(contents, it.pages(**query, limit=limit, prev_kv=True))]
                for it in members
            ]
            assert others == [first, first]
            assert [it for page in first for it in page[0]] == model.listing(**query)
    assert len(eager.stamps) < model.revision - 1000


# -- Bounds ----------------------------------------------------------------------------


def test_previous_versions_are_listed_only_on_request(member):
    member.put(b"a")
    member.put(b"a")
    assert [it.previous for it in member.listing(key=b"a")] == [None, None]


def test_times_are_inclusive_bounds(member):
    for member.time_ms in (10, 20, 30, 40):
        member.put(b"a")
    listed = member.listing(**ALL_KEYS, since_ms=20, until_ms=30, limit=1)
    assert [it.stamp.time_ms for it in listed] == [30, 20]


def test_unreadable_max_revision_is_rejected(member):
    member.put(b"a")
    member.compact(member.put(b"a").revision)
    assert rejection_of(member, key=b"a", max_revision=2) == rpc_errors.COMPACTED
    assert rejection_of(member, key=b"a", max_revision=4) == rpc_errors.FUTURE_REV


def test_listing_ends_although_writes_continue(member):
    for _ in range(3):
        member.put(b"a")
    listed = []
    for page in member.pages(**ALL_KEYS, limit=1):
        listed += page.changes
        member.put(b"a")
    assert identify(listed) == [(4, b"a"), (3, b"a"), (2, b"a")]


@pytest.mark.parametrize("skip", [-1, -(2**63)])
@pytest.mark.parametrize("keys", [[b"b"], [b"0", b"1"]])
def test_skip_applies_only_to_the_newest_revision(member, keys, skip):
    member.put(b"a")
    member.put_all(keys[::-1])
    listed = member.listing(key=b"1", range_end=b"c", skip=skip)
    assert identify(listed) == [(2, b"a")]


@pytest.mark.parametrize(("excess", "expected"), [(0, OWN_REVISION_KEYS_MAX), (1, 0)])
def test_own_revision_is_checked_only_up_to_a_limit(member, excess, expected):
    member.enable()
    member.put_all([b"%d" % it for it in range(OWN_REVISION_KEYS_MAX + excess)])
    request = pb.ListChangesRequest(min_revision=2, max_revision=2)
    store = member.v3.reader.store
    assert len(keys_of_own_revision(store, request, "root")) == expected


# -- Pages -----------------------------------------------------------------------------


def test_page_has_at_most_1000_changes_and_can_end_inside_a_revision(member):
    keys = [b"%d" % number for number in range(PAGE_CHANGES_MAX + 5)]
    member.put_all(keys)
    first, second = member.pages(**ALL_KEYS, limit=10**6)
    assert (first.next_revision, first.next_skip) == (2, -PAGE_CHANGES_MAX)
    assert identify(first.changes + second.changes) == [(2, key) for key in keys]


@pytest.mark.parametrize("keys", [{"key": b"a"}, ALL_KEYS])
@pytest.mark.parametrize(
    ("options", "sizes"),
    [({}, [3, 2]), ({"prev_kv": True}, [2, 2, 1]), ({"keys_only": True}, [5])],
)
def test_page_ends_with_the_change_that_fills_it(member, keys, options, sizes):
    for _ in range(5):
        member.put(b"a", bytes(PAGE_BYTES // 3))
    assert [len(page.changes) for page in member.pages(**keys, **options)] == sizes


def count_steps(member, **fields):
    return len(list(member.page_steps(**fields)))


def test_quiet_interval_is_listed_in_one_page_without_reading_other_changes(member):
    member.put(b"quiet")
    member.delete(b"quiet")
    for _ in range(50):
        member.put_all([b"%d" % number for number in range(100)])
    (page,) = member.pages(**QUIET)
    assert identify(page.changes) == [(3, b"quiet"), (2, b"quiet")]
    assert count_steps(member, **QUIET) == 0


def test_busy_interval_is_listed_without_looking_up_its_keys(member):
    member.put_all([b"q%d" % number for number in range(2000)])
    for key in (b"q1", b"other", b"q2", b"other", b"q3"):
        member.put(key)
    assert count_steps(member, **QUIET, limit=2) == 0


def test_next_page_of_a_large_revision_starts_where_the_last_one_ended(member):
    member.put_all([b"%d" % number for number in range(5000)] + [b"q1", b"q2"])
    first = member.page(**QUIET, limit=1)
    cursor = {"max_revision": first.next_revision, "skip": first.next_skip}
    assert count_steps(member, **QUIET, **cursor) == 0
    assert count_steps(member.restored(), **QUIET, **cursor) == 4
    for it in (member, member.restored()):
        assert identify(it.page(**QUIET, **cursor).changes) == [(2, b"q2")]


@pytest.mark.parametrize("seed", range(12))
@with_drawn_sizes
def test_pages_and_cursors_do_not_depend_on_keys_outside_the_interval(seed):
    rng, members = random.Random(seed), (Stamped(), Stamped())
    expected = []
    for revision in range(2, 120):
        own = rng.sample([b"q%d" % it for it in range(9)], rng.choice([0, 0, 0, 1, 4]))
        expected[:0] = [(revision, key) for key in own]
        for member in members:
            keys = own.copy()
            for number in range(rng.choice([1, 30]) if not own else rng.randrange(4)):
                key = rng.choice([b"a%d", b"z%d"]) % number
                keys.insert(rng.randint(0, len(keys)), key)
            member.put_all(keys)
    for limit in (1, 3, 20):
        one, other = ([*it.pages(**QUIET, limit=limit)] for it in members)
        assert [*map(contents, one)] == [*map(contents, other)]
        assert identify([it for page in one for it in page.changes]) == expected


def test_key_that_is_deleted_during_the_lookups_is_still_listed(member):
    member.put(b"qz")
    member.put_all([b"q%d" % number for number in range(600)])
    member.put_all([b"%d" % number for number in range(3000)])
    steps = member.page_steps(**QUIET)
    for _ in range(4):
        next(steps)
    member.delete(b"qz")
    assert identify(finished(steps).changes)[600:] == [(2, b"qz")]


@pytest.mark.parametrize("keys_per_revision", [1, 2500])
def test_step_examines_a_bounded_number_of_changes(member, keys_per_revision):
    member.put_all([b"q%d" % number for number in range(1000)])
    for _ in range(2500 // keys_per_revision):
        member.put_all([b"%d" % number for number in range(keys_per_revision)])
    assert count_steps(member, **QUIET, min_revision=3) == 2


def test_step_looks_up_a_bounded_number_of_keys(member):
    member.put_all([b"q%d" % number for number in range(1024)])
    member.put(b"other")
    member.put_all([b"%d" % number for number in range(5 * 1024)])
    assert count_steps(member, **QUIET, min_revision=3) == 5 + 4


def test_long_keys_make_the_steps_shorter(member):
    member.put_all([bytes([number]) * (1 << 20) for number in range(10)])
    assert count_steps(member, **QUIET) == 10


@pytest.mark.parametrize("keys", [{"key": b"a"}, ALL_KEYS])
def test_page_takes_no_more_memory_than_is_reserved_for_it(member, keys):
    member.time_ms = 2 * 10**12
    for _ in range(PAGE_CHANGES_MAX):
        member.put(b"a", bytes(100))
    tracemalloc.start()
    page = member.page(**keys, prev_kv=True)
    size, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    reserved = len(page.changes) * LISTED_CHANGE_BYTES
    assert reserved // 2 < size <= reserved == PAGE_CHANGES_MAX * LISTED_CHANGE_BYTES


# -- Changes of the store during a listing ---------------------------------------------


def compact(member):
    member.compact(member.put(b"a").revision)


def import_key(member):
    member.import_key(b"a", 5)


def install_snapshot(member):
    other = member.restored()
    compact(other)
    member.install_snapshot_of(other)


def bump(member):
    finished(member.v3.bump_revision(member.v3.revision + 100))


each_disturbance = pytest.mark.parametrize(
    "disturb", [compact, import_key, install_snapshot, bump]
)


@each_disturbance
@pytest.mark.parametrize("keys", [{"key": b"a"}, ALL_KEYS])
def test_page_in_progress_is_unaffected_when_history_is_freed(member, keys, disturb):
    for member.time_ms in range(STEP_STAMPS + 500):
        member.put(b"a")
    member.compact(1500)  # The first disturbance thins these stamps.
    query = keys | {"since_ms": 1600, "until_ms": 2500, "prev_kv": True}
    expected, stamps = member.page(**query), member.stamps
    steps, count = member.page_steps(**query), 0
    try:
        while True:
            next(steps)
            if count < 3:
                member.collect_all_garbage()
                assert member.stamps is not stamps
                disturb(member)
            member.collect_all_garbage()
            count += 1
    except StopIteration as done:
        page = done.value
    assert count > 10
    assert len(page.changes) == 901
    assert contents(page) == contents(expected)


@each_disturbance
def test_next_page_is_rejected_once_its_revision_is_compacted(member, disturb):
    member.put(b"a")
    member.put(b"a")
    pages = member.pages(**ALL_KEYS, limit=1)
    next(pages)
    disturb(member)
    with pytest.raises(RequestRejected) as rejected:
        next(pages)
    assert rejected.value.rejection == rpc_errors.COMPACTED


def test_abandoned_listing_does_not_keep_history(member):
    for _ in range(200):
        member.put(b"a")
    steps = member.page_steps(key=b"a")
    next(steps)
    compact(member)
    member.collect_all_garbage()
    assert not member.v3.is_freed_up_to(member.v3.revision)
    del steps
    member.collect_all_garbage()
    assert member.v3.is_freed_up_to(member.v3.revision)
