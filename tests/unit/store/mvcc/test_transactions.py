"""v3 transactions: comparisons, validation, ordering and resulting state."""

import operator

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvd.store.mvcc import machine, rpc_errors, transaction
from kvd.store.mvcc.records import is_deletion
from kvd.store.mvcc.results import DeleteResult, PutResult
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply
from tests.support.sizes import random_runs
from tests.support.watch_listener import Listener

from .conftest import Subject, finished

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
RESULTS = {
    pb.Compare.EQUAL: operator.eq,
    pb.Compare.GREATER: operator.gt,
    pb.Compare.LESS: operator.lt,
    pb.Compare.NOT_EQUAL: operator.ne,
}
FIELDS = {
    pb.Compare.VERSION: "version",
    pb.Compare.CREATE: "create_revision",
    pb.Compare.MOD: "mod_revision",
    pb.Compare.VALUE: "value",
    pb.Compare.LEASE: "lease",
}


@pytest.fixture
def _small_steps(monkeypatch):
    monkeypatch.setattr(machine, "STEP_KEYS", 1)
    monkeypatch.setattr(transaction, "STEP_KEYS", 1)


def put(key, value=b"", **more):
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, **more))


def delete(key, end=b"", **more):
    deletion = pb.DeleteRangeRequest(key=key, range_end=end, **more)
    return pb.RequestOp(request_delete_range=deletion)


def get(key, end=b"", **more):
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, range_end=end, **more))


def inner(**lists):
    return pb.RequestOp(request_txn=pb.TxnRequest(**lists))


@pytest.fixture(scope="module")
def compared():
    subject = Subject()
    subject.grant(-5)
    subject.put(b"a", b"1")
    subject.put(b"a", b"2", lease=-5)
    subject.put(b"b", b"2")
    subject.put(b"c", b"3")
    return subject


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("step_keys", [1, transaction.STEP_KEYS])
@pytest.mark.parametrize("result", RESULTS)
@pytest.mark.parametrize("target", FIELDS)
@settings(
    max_examples=random_runs(20),
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(
    interval=st.sampled_from(
        [(b"a", b""), (b"a", b"c"), (b"a", b"\0"), (b"x", b""), (b"x", b"\0")]
    ),
    number=st.integers(-6, 6),
    value=st.sampled_from([b"", b"1", b"2", b"3"]),
)
def test_comparison_over_a_key_range_succeeds_only_if_every_key_passes(
    compared, monkeypatch, step_keys, interval, result, target, number, value
):
    monkeypatch.setattr(transaction, "STEP_KEYS", step_keys)
    field = FIELDS[target]
    given_ = value if field == "value" else number
    key, end = interval
    compare = pb.Compare(
        key=key, range_end=end, result=result, target=target, **{field: given_}
    )
    kvs = compared.range(key, end)[0]
    if kvs or field != "value":
        found = kvs or [pb.KeyValue()]
        expected = all(RESULTS[result](getattr(kv, field), given_) for kv in found)
    else:
        expected = False  # a missing key has no value to compare
    assert compared.txn([compare]).value.succeeded is expected


@pytest.mark.source_only("patches compiled code")
def test_comparison_over_a_range_stops_at_the_first_key_that_fails(
    subject, monkeypatch
):
    monkeypatch.setattr(transaction, "STEP_KEYS", 1)
    for key in (b"a", b"b", b"c"):
        subject.put(key, b"1")
    compare = pb.Compare(key=b"a", range_end=b"\0", target="VALUE", value=b"1")
    assert subject.txn([compare]).value.succeeded
    subject.put(b"b", b"2")
    assert not subject.txn([compare]).value.succeeded


def test_transaction_creates_one_revision_with_its_changes_in_order(subject):
    subject.put(b"c")
    done = subject.txn(
        success=[
            put(b"b", b"1", prev_kv=True),
            delete(b"c", prev_kv=True),
            get(b"b"),
            inner(success=[put(b"a", prev_kv=True)]),
        ]
    )
    assert done.revision == 3
    first, second, _, nested = done.value.results
    assert first == PutResult(None)
    assert isinstance(second, DeleteResult)
    assert (second.count, len(second.records)) == (1, 1)
    assert nested.results == [PutResult(None)]
    assert (done.value.unchanged, nested.unchanged) == (0, 0)
    received = []
    subject.v3.watchers.watch(
        (b"\0", None),
        position=3,
        listener=Listener(lambda *arguments: bool(received.append(arguments)) or True),
    )
    while subject.v3.watchers.notify_unsynced():
        pass
    ((changes, revision),) = received
    assert revision == 3
    assert [is_deletion(change) for change in changes] == [False, True, False]


def test_nested_txn_comparisons_see_the_state_from_before_the_outer_transaction(
    subject,
):
    missing = pb.Compare(key=b"a", target="VERSION", version=0)
    done = subject.txn(
        success=[
            put(b"a"),
            inner(compare=[missing], success=[put(b"yes")], failure=[put(b"no")]),
        ]
    )
    assert done.value.results[1].succeeded
    assert [kv.key for kv in subject.range(**EVERYTHING)[0]] == [b"a", b"yes"]


def test_put_with_ignore_value_or_ignore_lease_keeps_the_existing_one(subject):
    subject.grant(7)
    subject.put(b"a", b"1", lease=7)
    subject.txn(success=[put(b"a", lease=0, ignore_value=True)])
    subject.put(b"b", b"1", lease=7)
    subject.put(b"b", b"2", ignore_lease=True)
    first, second = subject.range(**EVERYTHING)[0]
    assert (first.value, first.lease) == (b"1", 0)
    assert (second.value, second.lease) == (b"2", 7)
    assert list(subject.v3.lessor.leases[7].keys.iter_from(b"")) == [b"b"]


@pytest.mark.parametrize(
    ("operation", "rejection"),
    [
        (put(b"b", lease=4711), rpc_errors.LEASE_NOT_FOUND),
        (put(b"b", ignore_value=True), rpc_errors.KEY_NOT_FOUND),
        (put(b"b", ignore_lease=True), rpc_errors.KEY_NOT_FOUND),
        (get(b"a", revision=2), rpc_errors.COMPACTED),
        (get(b"a", revision=5), rpc_errors.FUTURE_REV),
    ],
)
def test_rejected_transaction_changes_nothing(subject, operation, rejection):
    for _ in range(3):
        subject.put(b"a")
    subject.compact(3)
    before = finished(subject.v3.compute_checksum())
    for operations in (
        [put(b"x"), operation],
        [put(b"x"), delete(b"a"), inner(success=[operation])],
    ):
        assert subject.txn(success=operations) is rejection
        assert finished(subject.v3.compute_checksum()) == before
    # Operations in the branch that does not run are not checked.
    assert subject.txn(success=[put(b"x")], failure=[operation]).revision == 5


def test_compacted_revision_is_unreadable_even_before_garbage_collection():
    """Members free history at their own pace, but must agree on what is readable."""
    members = [Subject(), Subject(), Subject()]
    for member in members:
        for _ in range(9):
            member.put(b"a")
        while member.v3.publish():
            pass
        member.compact(7)
    members[1].v3.collect_garbage(3)
    members[2].collect_all_garbage()
    for revision in range(5, 11):
        responses = [
            item.txn(success=[put(b"x"), get(b"a", revision=revision)])
            for item in members
        ]
        expected = rpc_errors.COMPACTED if revision < 7 else None
        for response, member in zip(responses, members, strict=True):
            if expected:
                assert response is expected
                continue
            selected = response.value.results[1]
            found = finished(
                member.v3.reader.evaluate_range(selected.request, selected.view)
            )
            (record,) = found.records
            assert pb.KeyValue.FromString(record).mod_revision == revision
    assert len({finished(item.v3.compute_checksum()) for item in members}) == 1


@pytest.mark.source_only("patches compiled code")
@pytest.mark.usefixtures("_small_steps")
def test_readers_never_see_part_of_a_write_that_is_applied_incrementally(subject):
    for number in range(6):
        subject.put(b"%d" % number)
    subject.grant(7)
    subject.put(b"5", lease=7)
    subject.put(b"4", lease=7)
    requests = [
        pb.Request(txn=pb.TxnRequest(success=[delete(b"0", b"3"), put(b"x")])),
        pb.Request(delete_range=pb.DeleteRangeRequest(key=b"3", range_end=b"5")),
        pb.Request(lease_revoke=pb.LeaseRevokeRequest(ID=7)),
    ]
    for request in requests:
        before = subject.range(**EVERYTHING)
        revision = subject.v3.revision
        applying = subject.v3.apply(
            index=1, time_ns=0, body=request.SerializeToString()
        )
        if not isinstance(applying, IncrementalApply):
            continue
        for _ in applying.steps:
            if subject.v3.revision == revision:
                assert subject.range(**EVERYTHING) == before
        assert subject.v3.revision == revision + 1
    assert [kv.key for kv in subject.range(**EVERYTHING)[0]] == [b"x"]
    assert subject.v3.lessor.leases == {}


def test_key_is_detached_from_its_lease_when_deleted_or_attached_to_another_lease(
    subject,
):
    subject.grant(7)
    subject.grant(8)
    for key in (b"a", b"b", b"c"):
        subject.put(key, lease=7)
    subject.delete(b"a")
    subject.put(b"b", lease=8)
    subject.put(b"c", lease=7)
    assert list(subject.v3.lessor.leases[7].keys.iter_from(b"")) == [b"c"]
    subject.revoke(7)
    subject.revoke(8)
    assert subject.range(**EVERYTHING)[0] == []
    assert subject.v3.revision == 9
    subject.grant(9)
    assert subject.revoke(9).revision == 9, "without keys there is no new revision"


def test_delete_ranges_in_one_transaction_may_overlap(subject):
    for key in (b"a", b"b", b"c", b"d"):
        subject.put(key)
    done = subject.txn(
        success=[delete(b"b", b"\0"), delete(b"c"), delete(b"a", b"d"), delete(b"b")]
    )
    assert [result.count for result in done.value.results] == [3, 0, 1, 0]
    assert subject.range(**EVERYTHING)[1].count == 0


def test_put_with_an_unknown_lease_is_rejected(subject):
    assert subject.put(b"a", lease=7) is rpc_errors.LEASE_NOT_FOUND
    assert subject.v3.revision == 1


def test_error_for_an_unsendable_response_says_if_the_transaction_was_applied(subject):
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a"))
    subject.put(b"a")
    assert subject.txn(success=[delete]).value.has_changes
    assert not subject.txn(success=[delete]).value.has_changes
    assert (
        rpc_errors.unsendable_response_error(0, rpc_errors.COMPACTED)
        is rpc_errors.COMPACTED
    )
    error = rpc_errors.unsendable_response_error(3, rpc_errors.COMPACTED)
    assert error.status == rpc_errors.Status.UNKNOWN
    assert "applied at revision 3" in error.text
