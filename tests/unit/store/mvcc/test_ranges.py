"""Range requests, compared with filtering, sorting and truncating a list."""

import itertools
import tracemalloc
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.base.hash_map import HashMap
from kvd.store.mvcc import ranges, transaction
from kvd.store.mvcc.results import ReadView
from kvd.store.mvcc.rpc_errors import COMPACTED, FUTURE_REV, RequestRejected
from kvd.store.protobuf import messages as pb
from tests.support.native import STEP_SIZES
from tests.support.sizes import random_runs, sized

from .conftest import Subject, finished

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
ORDERS = {
    pb.RangeRequest.KEY: lambda kv: kv.key,
    pb.RangeRequest.VERSION: lambda kv: kv.version,
    pb.RangeRequest.CREATE: lambda kv: kv.create_revision,
    pb.RangeRequest.MOD: lambda kv: kv.mod_revision,
    pb.RangeRequest.VALUE: lambda kv: kv.value,
}


@pytest.fixture(autouse=True, scope="module", params=STEP_SIZES)
def _steps(request):
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "small steps":
            patch.setattr(ranges, "STEP_KEYS", 2)
        yield


@pytest.mark.source_only("patches compiled code")
def test_sorted_range_yields_to_the_reactor_even_when_its_filter_matches_nothing(
    subject, monkeypatch
):
    monkeypatch.setattr(ranges, "STEP_KEYS", 2)
    for number in range(40):
        subject.put(b"%02d" % number)
    request = pb.RangeRequest(**EVERYTHING, sort_target="MOD", min_mod_revision=1000)
    assert sum(1 for _ in subject.v3.reader.evaluate_range(request)) >= 20


def test_range_memory_estimate_includes_the_copies_made_to_sort_by_value(subject):
    """Otherwise concurrent requests could copy values without any memory limit."""
    for number in range(3):
        subject.put(b"%d" % number, bytes(1 << 20))
    by_key = subject.v3.reader.estimate_range_size(pb.RangeRequest(**EVERYTHING))
    by_value = pb.RangeRequest(**EVERYTHING, sort_target="VALUE", limit=1)
    assert by_key == 3
    assert subject.v3.reader.estimate_range_size(by_value) * 16 >= 3 << 20


def test_single_record_is_sorted_by_value_without_a_copy(subject):
    """Its estimate includes none, so thousands of these requests can run at once."""
    subject.put(b"a", bytes(1 << 20))
    request = pb.RangeRequest(**EVERYTHING, sort_target="VALUE")
    tracemalloc.start()
    try:
        found = finished(subject.v3.reader.evaluate_range(request))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(found.records) == 1
    assert peak_bytes < 1 << 19


@pytest.fixture(scope="module")
def many():
    """A store whose keys sort differently by version, value and revision."""
    subject = Subject()
    for number in range(40):
        subject.put(b"%d" % (number * 7 % 17), b"%d" % (number * 5 % 11))
        if not number % 6:
            subject.delete(b"%d" % (number % 9))
    return subject


def expected(kvs, *, limit, order, target, descending, least_mod, most_created):
    """Compute the expected result by filtering, sorting and truncating a list."""
    found = [
        kv
        for kv in kvs
        if kv.mod_revision >= least_mod
        and kv.create_revision <= (most_created or 1 << 62)
    ]
    if order or target:
        found.sort(key=ORDERS[target], reverse=descending)
    return found[: limit or None], 0 < limit < len(found)


@pytest.mark.parametrize("target", range(5))
@settings(max_examples=random_runs(30))
@given(
    limit=st.integers(0, 20),
    order=st.integers(0, 2),
    least_mod=st.integers(0, 45),
    most_created=st.integers(0, 45),
    revision=st.integers(0, 40),
)
def test_range_is_filtered_then_sorted_then_limited(
    many, limit, order, target, least_mod, most_created, revision
):
    before, whole = many.range(**EVERYTHING, revision=revision)
    wanted, more = expected(
        before,
        limit=limit,
        order=order,
        target=target,
        descending=order == pb.RangeRequest.DESCEND,
        least_mod=least_mod,
        most_created=most_created,
    )
    found, result = many.range(
        **EVERYTHING,
        revision=revision,
        limit=limit,
        sort_order=order,
        sort_target=target,
        min_mod_revision=least_mod,
        max_create_revision=most_created,
    )
    assert [ORDERS[target](kv) for kv in found] == [ORDERS[target](kv) for kv in wanted]
    if target in {pb.RangeRequest.KEY, pb.RangeRequest.MOD}:  # no two are equal
        assert found == wanted
    assert (result.count, result.more) == (whole.count, more)


def test_filtered_range_that_ends_at_its_limit_has_no_more_keys(subject):
    for key in (b"a", b"b", b"c"):
        subject.put(key, b"1")
    found, result = subject.range(**EVERYTHING, max_mod_revision=3, limit=2)
    assert ([kv.key for kv in found], result.more) == ([b"a", b"b"], False)


def test_keys_that_tie_on_the_sort_target_are_returned_in_key_order(subject):
    for key in (b"c", b"a", b"b", b"d"):
        subject.put(key, b"1")
    found, _ = subject.range(**EVERYTHING, sort_target="VALUE", limit=3)
    assert [kv.key for kv in found] == [b"a", b"b", b"c"]


def test_count_only_range_returns_no_records(many):
    found, result = many.range(**EVERYTHING, count_only=True, limit=1)
    assert (found, result.more) == ([], False)
    assert result.count == many.range(**EVERYTHING)[1].count > 0


@pytest.mark.source_only("patches compiled code")
def test_range_over_many_keys_is_evaluated_in_several_steps(subject, monkeypatch):
    monkeypatch.setattr(ranges, "SHORT_KEYS", 3)
    for key in (b"a", b"b", b"c", b"d"):
        subject.put(key)
    request = pb.RangeRequest(**EVERYTHING)
    assert subject.v3.reader.evaluate_small_range(request) is None
    request.limit = 3
    assert subject.v3.reader.evaluate_small_range(request).more
    request.count_only = True
    assert subject.v3.reader.evaluate_small_range(request).count == 4


def test_range_rejects_compacted_and_future_revisions(subject):
    for _ in range(4):
        subject.put(b"a")
    subject.compact(3)
    for revision, rejection in ((2, COMPACTED), (6, FUTURE_REV)):
        with pytest.raises(RequestRejected) as rejected:
            subject.range(b"a", revision=revision)
        assert rejected.value.rejection is rejection
    assert subject.range(b"a", revision=3)[0][0].version == 2
    assert subject.range(b"a", revision=-1)[0][0].version == 4


def test_incrementally_evaluated_range_sees_a_consistent_view_of_the_store(subject):
    for number in range(9):
        subject.put(b"%d" % number, b"old")
    for request in (
        pb.RangeRequest(**EVERYTHING),
        pb.RangeRequest(**EVERYTHING, sort_order="DESCEND"),
    ):
        finding = subject.v3.reader.evaluate_range(request)
        expected = subject.range(**EVERYTHING)[0]
        for number in itertools.count():
            subject.put(b"%d" % (number % 9), b"new")
            subject.delete(b"%d" % (number * 2 % 9))
            subject.put(b"x%d" % number)
            subject.compact(subject.v3.revision)
            while subject.v3.publish():
                pass
            subject.collect_all_garbage()
            try:
                next(finding)
            except StopIteration as done:
                found = [
                    pb.KeyValue.FromString(record) for record in done.value.records
                ]
                break
        assert sorted(found, key=ORDERS[0]) == expected


@pytest.mark.source_only("patches compiled code")
def test_range_in_a_transaction_sees_only_the_writes_that_precede_it(
    subject, monkeypatch
):
    monkeypatch.setattr(transaction, "STEP_KEYS", 2)
    for key in (b"a", b"b", b"c"):
        subject.put(key, b"1")
    whole = pb.RequestOp(request_range=pb.RangeRequest(**EVERYTHING))
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"bb", value=b"2"))
    again = pb.RequestOp(request_put=pb.PutRequest(key=b"c", value=b"2"))
    deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a"))
    done = subject.txn(success=[whole, put, whole, deletion, whole, again, whole])
    ranges_ = [done.value.results[place] for place in (0, 2, 4, 6)]
    subject.delete(**EVERYTHING)  # The ranges are evaluated after this later write.
    seen = []
    for item in ranges_:
        found = finished(subject.v3.reader.evaluate_range(item.request, item.view))
        kvs = [pb.KeyValue.FromString(record) for record in found.records]
        assert found.count == len(kvs)
        seen.append(b" ".join(kv.key + kv.value for kv in kvs))
    assert seen == [b"a1 b1 c1", b"a1 b1 bb2 c1", b"b1 bb2 c1", b"b1 bb2 c2"]


def test_range_in_progress_protects_its_revision_from_garbage_collection(subject):
    subject.put(b"a", b"1")
    finding = subject.v3.reader.evaluate_range(pb.RangeRequest(key=b"a"), ReadView(2))
    subject.put(b"a", b"2")
    subject.put(b"a", b"3")
    subject.compact(4)
    while subject.v3.publish():
        pass
    assert not subject.v3.has_garbage
    assert pb.KeyValue.FromString(finished(finding).records[0]).value == b"1"
    del finding
    assert subject.v3.has_garbage


def test_number_of_records_in_a_range_is_estimated_without_evaluating_it(subject):
    for number in range(6):
        subject.put(b"%d" % number)
    subject.put(b"0")

    def size(**request):
        return subject.v3.reader.estimate_range_size(pb.RangeRequest(**request))

    everything = {"key": b"\0", "range_end": b"\0"}
    assert size(key=b"0") == 1
    assert size(**everything, count_only=True) == 0
    assert size(**everything) == 6
    assert size(**everything, revision=3) == 6, "an overwritten key counts once"
    assert size(**everything, limit=2) == 2 + 2 * min(6, ranges.STEP_KEYS), (
        "and a batch"
    )
    assert size(**everything, limit=9) == 6


def test_transaction_cost_grows_with_the_keys_examined(subject):
    subject.put(b"a")
    subject.put(b"b")
    compare = pb.Compare(key=b"\0", range_end=b"\0", target="VERSION", version=1)
    few, many = (pb.TxnRequest(compare=[compare] * number) for number in (1, 2))
    assert subject.v3.reader.txn_cost(few) < subject.v3.reader.txn_cost(many)


def test_key_filtered_out_by_min_mod_revision_is_still_counted(
    subject,
):
    subject.put(b"a")
    for minimum, kept in ((2, 1), (3, 0)):
        records, found = subject.range(b"a", min_mod_revision=minimum)
        assert (len(records), found.count) == (kept, 1)


def test_cost_of_a_small_range_does_not_grow_with_later_creations(subject):
    subject.put(b"a")
    revision = subject.v3.revision
    for number in range(3000):
        subject.put(b"b%d" % number)
    request = pb.RangeRequest(key=b"a", range_end=b"b", revision=revision)
    assert len(list(subject.v3.reader.evaluate_range(request))) <= 4


@pytest.mark.parametrize(
    "options", [{}, {"limit": 1}, {"sort_target": "CREATE"}, {"min_mod_revision": 1}]
)
def test_cost_of_a_range_overtaken_by_a_write_does_not_grow_with_tombstones(options):
    def steps_with(tombstones):
        subject = Subject()
        for number in range(tombstones):
            subject.put(b"a%d" % number)
        subject.delete(b"a", b"b")
        subject.put(b"b")
        subject.put(b"c")
        request = pb.RangeRequest(**EVERYTHING, **options)
        expected = finished(subject.v3.reader.evaluate_range(request)).records
        counted, checked = (subject.v3.reader.evaluate_range(request) for _ in range(2))
        subject.delete(b"b")
        assert finished(checked).records == expected
        return len(list(counted))

    assert steps_with(4 * ranges.STEP_KEYS) == steps_with(0)


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("step_keys", [2, 3, 5])
def test_range_at_every_past_revision_returns_what_was_current_then(
    subject, monkeypatch, step_keys
):
    monkeypatch.setattr(ranges, "STEP_KEYS", step_keys)
    random, current_at = Random(step_keys), {}
    for _ in range(sized(80, small=35)):
        key = random.randrange(20)
        if random.random() < 0.6:
            subject.put(b"%02d" % key)
        else:
            subject.delete(b"%02d" % key, b"%02d" % (key + 3))
        current_at[subject.v3.revision] = subject.range(b"03", b"17")[0]
        for revision, kvs in current_at.items():
            assert subject.range(b"03", b"17", revision=revision)[0] == kvs
            limit = 1 + revision % 4
            request = pb.RangeRequest(
                key=b"03", range_end=b"17", revision=revision, limit=limit
            )
            page = finished(subject.v3.reader.evaluate_range(request))
            assert list(map(pb.KeyValue.FromString, page.records)) == kvs[:limit]
            assert (page.count, page.more) == (len(kvs), len(kvs) > limit)


@pytest.mark.source_only("patches compiled code")
def test_range_at_a_past_revision_looks_up_only_changed_keys_and_each_once(
    subject, monkeypatch
):
    for key in (b"a", b"b", b"c", b"d"):
        subject.put(key)
    expected, _ = subject.range(b"a", b"z")
    subject.put(b"a", b"new")
    subject.delete(b"c")
    store, keys = subject.v3.reader.store, []
    for kind in (type(store.live), HashMap):  # The live keys and the histories.
        monkeypatch.setattr(
            kind, "get", lambda it, key, get=kind.get: keys.append(key) or get(it, key)
        )
    found, _ = subject.range(b"a", b"z", revision=5)
    assert found == expected
    assert keys == [b"a", b"c"]
