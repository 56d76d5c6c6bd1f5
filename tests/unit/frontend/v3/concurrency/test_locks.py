"""The Lock and Election services, tested on a fake store."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.concurrency.elections import Elections
from kvd.frontend.v3.concurrency.locks import Locks
from kvd.frontend.v3.concurrency.service_client import ServiceClient
from kvd.frontend.v3.coroutine_calls import coroutine_rpcs
from kvd.frontend.v3.long_responses import LongResponses
from kvd.net.admission.control import AdmissionControl
from kvd.store.mvcc.rpc_errors import (
    ELECTION_NO_KEY,
    ELECTION_NO_LEADER,
    ELECTION_NOT_LEADER,
    LEASE_NOT_FOUND,
    LOCK_SESSION_EXPIRED,
    NO_LEADER,
    Status,
)
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.v3.fake_store import FakeStore

CALLER = Caller(metadata={"token": b"x"})


class LockHarness:
    """Makes lock and election calls, and records their outcomes."""

    def __init__(self):
        self.store = FakeStore()
        self.clock = Clock()
        admission = AdmissionControl(self.clock, AfterReading(self.clock), Config())
        responses = LongResponses(admission, self.clock)
        client = ServiceClient(
            self.store.rpcs, admission.scheduler, responses, Config().max_request_bytes
        )
        self.rpcs = {
            **coroutine_rpcs("v3lockpb.Lock", Locks(client)),
            **coroutine_rpcs("v3electionpb.Election", Elections(client, self.store)),
        }

    def begin(self, path, request, caller=CALLER):
        """Start a call, and return an object that will hold its response or error."""
        outcome = Outcome()
        outcome.calling = self.rpcs[path].unary(caller, request)
        kind = self.rpcs[path].method.response
        outcome.calling.addCallbacks(
            lambda data: outcome.ended(kind.FromString(data)), outcome.failed
        )
        return outcome

    def lock(self, lease=7, name=b"a"):
        return self.begin("/v3lockpb.Lock/Lock", pb.LockRequest(name=name, lease=lease))

    def campaign(self, lease=7, value=b"1"):
        request = pb.CampaignRequest(name=b"e", lease=lease, value=value)
        return self.begin("/v3electionpb.Election/Campaign", request)

    def fetch(self, method, /, **request):
        path = f"/v3electionpb.Election/{method}"
        return self.begin(path, getattr(pb, f"{method}Request")(**request))

    def observe(self):
        watching = Observer()
        rpc = self.rpcs["/v3electionpb.Election/Observe"]
        watching.requests = rpc.open(CALLER, watching)
        watching.requests.on_request(pb.LeaderRequest(name=b"e"))
        watching.requests.on_half_close()
        return watching


class Outcome:
    result = None
    rejection = None

    def ended(self, result):
        self.result = result

    def failed(self, failure):
        self.rejection = failure.value.rejection


class Observer:
    """A fake client of an Observe call."""

    def __init__(self):
        self.notified = []
        self.is_blocked = False
        self.rejection = None

    def send(self, response):
        self.notified.append(pb.LeaderResponse.FromString(response).kv.value)

    def end(self, rejection=None):
        self.rejection = rejection


@pytest.fixture
def calls():
    return LockHarness()


# -- locks -----------------------------------------------------------------------------


def test_lock_name_that_cannot_fit_into_a_write_is_rejected_before_it_is_copied(calls):
    # The fake store has no size limit, so only the early check can reject the name.
    longest = Config().max_request_bytes // 7
    assert calls.lock(name=bytes(longest)).rejection is None
    rejection = calls.lock(name=bytes(longest + 1)).rejection
    assert rejection.text == "etcdserver: request is too large"


def test_lock_is_held_by_the_client_with_the_oldest_key(calls):
    first = calls.lock(7)
    assert first.result.key == b"a/7"
    assert first.result.header.revision == 2
    second, third = calls.lock(8), calls.lock(9)
    assert second.result is third.result is None
    calls.store.delete(b"a/7")
    calls.clock.advance(0)
    assert second.result.key == b"a/8"
    assert third.result is None
    calls.store.delete(b"a/8")
    calls.clock.advance(0)
    assert third.result.key == b"a/9"
    assert not calls.store.watches


def test_lock_is_reentrant_for_the_same_lease(calls):
    calls.lock(7)
    calls.lock(8)
    assert calls.lock(7).result.key == b"a/7"


def test_lock_request_without_a_lease_gets_a_newly_granted_lease(calls):
    assert calls.lock(0).result.key == b"a/a0"  # the fake store's ID for a TTL of 60
    assert calls.store.records[b"a/a0"].lease == 160


def test_lock_waits_only_for_earlier_keys_under_the_lock_names_prefix(calls):
    calls.lock(7, b"a/b")
    assert calls.lock(7, b"b").result
    assert calls.lock(8, b"a").result is None, "a/b is queued under a, as in etcd"


def test_lock_with_unknown_lease_fails_with_status_unknown(calls):
    rejection = calls.lock(99).rejection
    assert rejection.text == LEASE_NOT_FOUND.text
    assert rejection.status == Status.UNKNOWN


def test_lock_fails_if_its_lease_expires_while_waiting(calls):
    calls.lock(7)
    waiting = calls.lock(8)
    calls.store.delete(b"a/8")
    calls.store.delete(b"a/7")
    calls.clock.advance(0)
    assert waiting.rejection.text == LOCK_SESSION_EXPIRED.text


@pytest.mark.parametrize("method", ["lock", "campaign"])
def test_waiter_fails_if_its_key_was_created_again_behind_another(calls, method):
    acquire = getattr(calls, method)
    acquire(7)
    stale, successor = acquire(8), acquire(9)
    holder_key, stale_key, _ = calls.store.records
    calls.store.delete(stale_key)
    calls.clock.advance(0)
    again = acquire(8)
    calls.store.delete(holder_key)
    calls.clock.advance(0)
    assert successor.result
    assert stale.result is again.result is None
    assert stale.rejection.text == LOCK_SESSION_EXPIRED.text
    assert stale_key in calls.store.records


@pytest.mark.parametrize("method", ["lock", "campaign"])
def test_waiter_keeps_waiting_if_only_the_waiter_before_it_leaves(calls, method):
    acquire = getattr(calls, method)
    acquire(7)
    second, third = acquire(8), acquire(9)
    second.calling.cancel()
    calls.clock.advance(0)
    assert third.result is third.rejection is None


@pytest.mark.parametrize("method", ["lock", "campaign"])
def test_repeated_request_of_a_waiter_keeps_its_position(calls, method):
    acquire = getattr(calls, method)
    acquire(7)
    acquire(8)
    last, repeated = acquire(9), acquire(8)
    assert repeated.result is None
    calls.store.delete(next(iter(calls.store.records)))
    calls.clock.advance(0)
    assert repeated.result
    assert last.result is None


def test_canceled_lock_request_leaves_the_queue(calls):
    calls.lock(7)
    second, third = calls.lock(8), calls.lock(9)
    second.calling.cancel()
    assert second.rejection.status == Status.CANCELLED
    assert list(calls.store.records) == [b"a/7", b"a/9"]
    calls.store.delete(b"a/7")
    calls.clock.advance(0)
    assert third.result
    assert not calls.store.watches


@pytest.mark.parametrize("method", ["lock", "campaign"])
@pytest.mark.parametrize("retry_state", ["joining", "waiting", "granted"])
def test_late_cancellation_does_not_delete_the_key_of_a_retry(
    calls, method, retry_state
):
    acquire = getattr(calls, method)
    acquire(7)
    attempt = acquire(8)
    holder_key, key = calls.store.records
    if retry_state != "waiting":
        calls.store.delete(holder_key)
    calls.store.slow = retry_state == "joining"
    retry = acquire(8)
    attempt.calling.cancel()
    calls.store.slow = False
    while calls.store.waiting:
        calls.store.iterate()
    if retry_state == "waiting":
        calls.store.delete(holder_key)
    calls.clock.advance(0)
    assert retry.result
    assert list(calls.store.records) == [key]


@pytest.mark.parametrize("is_joining", [False, True])
def test_key_is_deleted_once_the_retry_is_canceled_too(calls, is_joining):
    calls.lock(7)
    attempt = calls.lock(8)
    calls.store.slow = is_joining
    retry = calls.lock(8)
    calls.store.slow = False
    attempt.calling.cancel()
    retry.calling.cancel()
    assert list(calls.store.records) == [b"a/7"]


def test_key_is_deleted_with_the_credentials_of_the_call_that_ended_last(calls):
    calls.lock(7)
    attempt, caller = calls.lock(8), Caller(metadata={"token": b"renewed"})
    request = pb.LockRequest(name=b"a", lease=8)
    retry = calls.begin("/v3lockpb.Lock/Lock", request, caller)
    attempt.calling.cancel()
    calls.store.callers.clear()
    retry.calling.cancel()
    assert set(calls.store.callers) == {caller}


def test_canceled_lock_keeps_a_key_that_it_shares_with_a_campaign(calls):
    calls.campaign(7)
    calls.campaign(8)
    calls.lock(8, b"e").calling.cancel()
    assert list(calls.store.records) == [b"e/7", b"e/8"]


def test_earlier_grant_does_not_protect_a_key_that_was_created_again(calls):
    calls.lock(7)
    attempt = calls.lock(8)
    calls.lock(9)
    calls.store.delete(b"a/7")
    calls.store.delete(calls.lock(8).result.key)
    calls.lock(8).calling.cancel()
    attempt.calling.cancel()
    assert list(calls.store.records) == [b"a/9"]


def test_lock_waiter_still_gets_the_lock_if_its_watch_is_canceled_by_compaction(calls):
    calls.lock(7)
    second = calls.lock(8)
    (watch,) = calls.store.watches
    calls.store.records.pop(b"a/7")
    lost = pb.WatchResponse(canceled=True, compact_revision=9)
    watch.outlet.send(lost.SerializeToString())
    calls.clock.advance(0)
    assert second.result


@pytest.mark.parametrize("end", ["refused", "ended"])
def test_lock_fails_if_its_watch_fails(calls, end):
    calls.lock(7)
    second = calls.lock(8)
    (watch,) = calls.store.watches
    if end == "refused":
        denied = pb.WatchResponse(created=True, canceled=True, cancel_reason="no")
        watch.outlet.send(denied.SerializeToString())
    else:
        watch.outlet.end(NO_LEADER)
    calls.clock.advance(0)
    assert second.rejection.text in {"no", NO_LEADER.text}
    assert list(calls.store.records) == [b"a/7"]


def test_lock_service_makes_its_internal_calls_with_the_clients_credentials(calls):
    calls.lock(7)
    calls.lock(8)
    assert set(calls.store.callers) == {CALLER}


def test_unlock_deletes_the_key(calls):
    calls.lock(7)
    path = "/v3lockpb.Lock/Unlock"
    for _ in range(2):
        unlocked = calls.begin(path, pb.UnlockRequest(key=b"a/7"))
        assert unlocked.result.header.revision == 3
    assert calls.begin(path, pb.UnlockRequest()).rejection.status == Status.UNKNOWN


# -- elections -------------------------------------------------------------------------


def test_campaign_returns_once_the_candidate_is_leader(calls):
    leader = calls.campaign(7).result.leader
    assert leader == pb.LeaderKey(name=b"e", key=b"e/7", rev=2, lease=7)
    second = calls.campaign(8, b"2")
    assert calls.fetch("Leader", name=b"e").result.kv.value == b"1"
    assert calls.fetch("Resign", leader=leader).result
    calls.clock.advance(0)
    assert second.result.leader.key == b"e/8"
    assert calls.fetch("Leader", name=b"e").result.kv.value == b"2"


def test_second_campaign_by_the_same_candidate_updates_the_leader_value(calls):
    calls.campaign(7)
    assert calls.campaign(7, b"2").result.leader.rev == 2
    assert calls.store.records[b"e/7"].value == b"2"


def test_only_the_election_leader_can_proclaim(calls):
    leader = calls.campaign(7).result.leader
    assert (
        calls.fetch("Proclaim", leader=leader, value=b"2").result.header.revision == 3
    )
    calls.store.delete(b"e/7")
    rejected = calls.fetch("Proclaim", leader=leader, value=b"3")
    assert rejected.rejection == ELECTION_NOT_LEADER
    assert calls.fetch("Resign", leader=leader).result
    assert calls.fetch("Leader", name=b"e").rejection == ELECTION_NO_LEADER


@pytest.mark.parametrize("name", ["Proclaim", "Resign"])
def test_leader_key_of_an_earlier_campaign_does_not_affect_a_later_one(calls, name):
    earlier = calls.campaign(7).result.leader
    calls.fetch("Resign", leader=earlier)
    calls.campaign(7, b"2")
    calls.fetch(name, leader=earlier)
    assert calls.fetch("Leader", name=b"e").result.kv.value == b"2"


@pytest.mark.parametrize("name", ["Proclaim", "Resign"])
def test_proclaim_and_resign_require_a_leader_key(calls, name):
    assert calls.fetch(name).rejection == ELECTION_NO_KEY


def test_election_observer_is_notified_of_every_new_leader_and_leader_value(calls):
    observer = calls.observe()
    assert not observer.notified
    leader = calls.campaign(7).result.leader
    calls.clock.advance(0)
    calls.fetch("Proclaim", leader=leader, value=b"2")
    calls.clock.advance(0)
    calls.campaign(8, b"3")
    assert observer.notified == [b"1", b"2"]
    calls.fetch("Resign", leader=leader)
    calls.clock.advance(0)
    assert observer.notified == [b"1", b"2", b"3"]
    observer.requests.stop()
    assert not calls.store.watches


@pytest.mark.parametrize("has_leader", [False, True])
def test_election_observer_can_be_stopped_while_it_is_sending(calls, has_leader):
    if has_leader:
        calls.campaign(7)
    observer = calls.observe()
    observer.send = lambda _response: observer.requests.stop()
    calls.campaign(7, b"2")
    calls.clock.advance(0)
    assert not calls.store.watches
    assert observer.rejection is None


def test_election_observer_that_does_not_read_pauses_the_underlying_watch(calls):
    calls.campaign(7)
    observer = calls.observe()
    observer.is_blocked = True
    for value in (b"2", b"3", b"4"):
        calls.campaign(7, value)
        calls.clock.advance(0)
    assert observer.notified == [b"1", b"2"]
    (watch,) = calls.store.watches
    assert watch.outlet.is_blocked, "the watch is paused"
    observer.is_blocked = False
    observer.requests.resume()
    calls.clock.advance(0)
    assert observer.notified == [b"1", b"2", b"3", b"4"]
    observer.requests.stop()


def test_election_observe_call_ends_with_the_error_of_its_underlying_request(
    calls, logged_failures
):
    observer = calls.observe()
    (watch,) = calls.store.watches
    watch.outlet.end(NO_LEADER)
    calls.clock.advance(0)
    assert observer.rejection.text == NO_LEADER.text
    calls.store.rpcs.clear()
    observer = calls.observe()
    assert observer.rejection.status == Status.INTERNAL
    assert [failure.type for failure in logged_failures] == [KeyError]
    logged_failures.clear()


def test_lock_canceled_while_creating_its_key_makes_no_further_calls(calls):
    calls.store.slow = True
    joining = calls.lock(7)
    assert isinstance(joining.calling, Deferred)
    joining.calling.cancel()
    calls.store.iterate()
    assert joining.rejection.status == Status.CANCELLED
    assert not calls.store.waiting
