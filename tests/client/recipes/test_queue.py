"""Tests the ordering, exclusive claims and at-least-once delivery of ``Queue``."""

from urllib.parse import parse_qs

import pytest
from twisted.internet.defer import CancelledError

from kvd.client import BadResponse, Closed, Limits, NoResponse, OutcomeUnknown
from kvd.client.recipes import ClaimLost, Full, Item, Queue
from kvd.client.v2 import Unauthorized
from tests.client.cluster import A, FakeCluster, error_body, event, is_pending, result

TTL = 30


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def make(cluster):
    names = (f"u{number}" for number in range(1, 100))
    client = cluster.client(
        A, limits=Limits(request_seconds=60, watch_idle_seconds=1e6)
    )

    def make(**options):
        options = {"ttl": TTL, "size_max": None, **options}
        return Queue(client, "/q/", unique=lambda: next(names), **options)

    return make


@pytest.fixture
def queue(make):
    return make()


def file(key, value, created, modified=None):
    return {
        "key": f"/q/{key}",
        "value": value,
        "createdIndex": created,
        "modifiedIndex": modified or created,
    }


def respond_with_listing(cluster, *, items=(), claims=(), failed=(), index=50):
    """Respond to the linearizable read of the whole queue."""
    assert cluster.last.target == "/v2/keys/q?recursive=true&quorum=true"
    nodes = [
        {"key": f"/q/{name}", "dir": True, "nodes": list(found)}
        for name, found in (("items", items), ("claims", claims), ("failed", failed))
    ]
    node = {"key": "/q", "dir": True, "nodes": nodes}
    cluster.last.reply_with(200, {"action": "get", "node": node}, Etcd_Index=index)


def form(cluster):
    return {
        name: value for name, [value] in parse_qs(cluster.last.body.decode()).items()
    }


def claims(cluster, name, mark="u1"):
    """Assert that the last request creates a claim key."""
    assert (cluster.last.method, cluster.last.target) == (
        "PUT",
        f"/v2/keys/q/claims/{name}",
    )
    assert form(cluster) == {"value": mark, "ttl": "30", "prevExist": "false"}


def accept_claim(cluster, name, index, mark="u1"):
    claims(cluster, name, mark)
    cluster.last.reply_with(201, event("create", f"/q/claims/{name}", mark, index))


def accept_attempt(cluster, name, value, prev_index, index):
    """Check and acknowledge the write that records an attempt in the item."""
    assert (cluster.last.method, cluster.last.target) == (
        "PUT",
        f"/v2/keys/q/items/{name}",
    )
    assert form(cluster) == {"value": value, "prevIndex": str(prev_index)}
    node = file(f"items/{name}", value, prev_index, index)
    cluster.last.reply_with(200, {"action": "compareAndSwap", "node": node})


def take_item(cluster, queue):
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "0 0 p sweep", 7)])
    accept_claim(cluster, "07", 51)
    accept_attempt(cluster, "07", "1 51 p sweep", 7, 52)
    return result(taking)


def accept_withdrawal(cluster, name="07", mark="u1"):
    assert (cluster.last.method, cluster.last.target) == (
        "DELETE",
        f"/v2/keys/q/claims/{name}?prevValue={mark}",
    )
    cluster.last.reply_with(200, event("compareAndDelete"))


def send_event(cluster, action, key, value="v", index=51):
    assert (
        cluster.last.target == f"/v2/keys/q?wait=true&waitIndex={index}&recursive=true"
    )
    cluster.last.reply_with(200, event(action, f"/q/{key}", value, index))


# -- Putting items ---------------------------------------------------------------------


def test_put_appends_an_item(cluster, queue):
    putting = queue.put("sweep the floor")
    assert (cluster.last.method, cluster.last.target) == ("POST", "/v2/keys/q/items")
    assert form(cluster) == {"value": "0 0 u1 sweep the floor"}
    cluster.last.reply_with(201, event("create", "/q/items/007", "0 0 u1 sweep", 7))
    assert result(putting) == "007"


def test_put_is_recognized_as_successful_after_a_lost_response(cluster, queue):
    putting = queue.put("sweep")
    cluster.last.drop_connection()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    items = [
        file("items/07", "0 0 other sweep", 7),
        file("items/08", "1 9 u1 sweep", 8),
    ]
    respond_with_listing(cluster, items=items)
    assert result(putting) == "08", "although the item is already claimed"


def test_put_with_a_lost_response_succeeds_if_its_item_is_already_dead_lettered(
    cluster, queue
):
    putting = queue.put("sweep")
    cluster.last.drop_connection()
    respond_with_listing(cluster, failed=[file("failed/08", "1 9 u1 sweep", 8)])
    assert result(putting) == "08"


def test_put_whose_item_is_not_found_after_a_lost_response_raises_outcome_unknown(
    cluster, queue
):
    putting = queue.put("sweep")
    cluster.last.drop_connection()
    respond_with_listing(cluster, items=[file("items/07", "0 0 other sweep", 7)])
    with pytest.raises(OutcomeUnknown):
        result(putting)
    assert len(cluster.requests) == 2, "the item is not put again"


def test_search_for_an_item_after_a_lost_put_response_stops_after_retry_seconds(
    cluster, make
):
    putting = make(retry_seconds=1).put("sweep")
    cluster.last.drop_connection()
    for _ in range(6):
        assert is_pending(putting)
        cluster.last.refuse()
        cluster.clock.advance(0.2)
    with pytest.raises(OutcomeUnknown):
        result(putting)


def test_put_that_reaches_no_member_raises_no_response_error(cluster, queue):
    putting = queue.put("sweep")
    cluster.last.refuse()
    with pytest.raises(NoResponse):
        result(putting)


def test_put_raises_bad_response_for_a_malformed_response(cluster, queue):
    putting = queue.put("sweep")
    cluster.last.reply_with(200, b"hello")
    with pytest.raises(BadResponse):
        result(putting)


def test_put_to_a_full_queue_raises_the_queue_full_error(cluster, make):
    queue = make(size_max=2)
    putting = queue.put("sweep")
    items, failed = [file("items/07", "x", 7)], [file("failed/03", "y", 5)]
    respond_with_listing(
        cluster, items=items, failed=failed, claims=[file("claims/07", "c", 8)]
    )
    with pytest.raises(Full):
        result(putting)
    putting = queue.put("sweep")
    respond_with_listing(cluster, items=items, claims=[file("claims/07", "c", 8)])
    cluster.last.reply_with(201, event("create", "/q/items/09", "0 0 u sweep", 9))
    assert result(putting) == "09"


def test_queue_whose_directory_is_missing_does_not_count_as_full(cluster, make):
    make(size_max=1).put("sweep")
    cluster.last.reply_with(404, error_body(100))
    assert cluster.last.method == "POST"


@pytest.mark.parametrize("options", [{"size_max": 0}, {"attempts_max": 0}, {"ttl": 0}])
def test_invalid_queue_limits_are_rejected(make, options):
    with pytest.raises(ValueError, match=r"size_max|ttl"):
        make(**options)


# -- Taking items ----------------------------------------------------------------------


def test_take_claims_the_oldest_item_and_increments_its_attempt_count(cluster, queue):
    taking = queue.take()
    items = [
        file("items/09", "0 0 p mop", 9),
        file("items/07", "2 40 p sweep it", 7, 41),
    ]
    respond_with_listing(cluster, items=items)
    accept_claim(cluster, "07", 51)
    accept_attempt(cluster, "07", "3 51 p sweep it", 41, 52)
    claim = result(taking)
    assert claim.item == Item("07", "sweep it", 3)
    assert claim.token == 51
    assert claim.is_held


def test_items_claimed_by_others_are_skipped(cluster, queue):
    taking = queue.take()
    items = [file(f"items/0{number}", "0 0 p sweep", number) for number in (7, 8)]
    respond_with_listing(cluster, items=items, claims=[file("claims/07", "other", 20)])
    accept_claim(cluster, "08", 51)
    accept_attempt(cluster, "08", "1 51 p sweep", 8, 52)
    assert result(taking).item.name == "08"


def test_worker_rereads_the_queue_after_losing_a_claim_race(cluster, queue):
    taking = queue.take()
    items = [file(f"items/0{number}", "0 0 p sweep", number) for number in (7, 8)]
    respond_with_listing(cluster, items=items)
    claims(cluster, "07")
    cluster.last.reply_with(412, error_body(105))
    respond_with_listing(cluster, items=items, claims=[file("claims/07", "other", 51)])
    claims(cluster, "08", "u2")
    assert is_pending(taking)


def test_item_that_another_worker_completes_while_it_is_being_claimed_is_skipped(
    cluster, queue
):
    taking = queue.take()
    items = [file(f"items/0{number}", "0 0 p sweep", number) for number in (7, 8)]
    respond_with_listing(cluster, items=items)
    accept_claim(cluster, "07", 51)
    cluster.last.reply_with(404, error_body(100))
    assert cluster.last.target == "/v2/keys/q/items/07?quorum=true"
    cluster.last.reply_with(404, error_body(100))
    accept_withdrawal(cluster)
    respond_with_listing(cluster, items=items[1:])
    claims(cluster, "08", "u2")
    assert is_pending(taking)


def test_take_waits_for_an_item(cluster, queue):
    taking = queue.take()
    cluster.last.reply_with(404, error_body(100, index=50))
    send_event(cluster, "create", "items/51", "0 0 p sweep", 51)
    accept_claim(cluster, "51", 52)
    accept_attempt(cluster, "51", "1 52 p sweep", 51, 53)
    assert result(taking).item.text == "sweep"


@pytest.mark.parametrize("action", ["expire", "compareAndDelete"])
def test_item_is_redelivered_when_its_claim_is_gone(cluster, queue, action):
    taking = queue.take()
    respond_with_listing(
        cluster,
        items=[file("items/07", "1 8 p sweep", 7, 9)],
        claims=[file("claims/07", "other", 8)],
    )
    send_event(cluster, action, "claims/07", None, 51)
    accept_claim(cluster, "07", 52)
    accept_attempt(cluster, "07", "2 52 p sweep", 9, 53)
    assert result(taking).item.attempts == 2


def test_taking_an_item_relists_the_queue_after_the_event_history_is_lost(
    cluster, queue
):
    taking = queue.take()
    respond_with_listing(cluster)
    cluster.last.reply_with(400, error_body(401, index=2000))
    node = {"key": "/q/items", "dir": True, "nodes": [file("items/07", "1 9 p a", 7)]}
    root = {"key": "/q", "dir": True, "nodes": [node]}
    cluster.last.reply_with(200, {"action": "get", "node": root}, Etcd_Index=2000)
    claims(cluster, "07")
    assert is_pending(taking)


def test_plain_text_key_in_the_queue_directory_is_treated_as_an_item(cluster, queue):
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "sweep the floor", 7)])
    accept_claim(cluster, "07", 51)
    accept_attempt(cluster, "07", "1 51 - sweep the floor", 7, 52)
    assert result(taking).item == Item("07", "sweep the floor", 1)


def test_claiming_an_item_is_recognized_as_successful_after_a_lost_response(
    cluster, queue
):
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "0 0 p sweep", 7)])
    claims(cluster, "07")
    cluster.last.drop_connection()
    assert cluster.last.target == "/v2/keys/q/claims/07?quorum=true"
    node = file("claims/07", "u1", 51)
    cluster.last.reply_with(200, {"action": "get", "node": node})
    accept_attempt(cluster, "07", "1 51 p sweep", 7, 52)
    assert result(taking).token == 51


def test_worker_skips_an_item_if_a_reread_shows_that_another_worker_claimed_it(
    cluster, queue
):
    taking = queue.take()
    items = [file(f"items/0{number}", "0 0 p sweep", number) for number in (7, 8)]
    respond_with_listing(cluster, items=items)
    claims(cluster, "07")
    cluster.last.drop_connection()
    node = file("claims/07", "other", 51)
    cluster.last.reply_with(200, {"action": "get", "node": node})
    respond_with_listing(cluster, items=items, claims=[node])
    claims(cluster, "08", "u2")
    assert is_pending(taking)


def test_take_retries_the_same_item_after_a_lost_claim_request_to_keep_the_order(
    cluster, queue
):
    taking = queue.take()
    items = [file(f"items/0{number}", "0 0 p sweep", number) for number in (7, 8)]
    respond_with_listing(cluster, items=items)
    cluster.last.drop_connection()
    cluster.last.reply_with(404, error_body(100))
    cluster.clock.advance(0.2)
    claims(cluster, "07")
    assert is_pending(taking)


def test_take_succeeds_despite_a_late_update_of_the_item_by_its_previous_worker(
    cluster, queue
):
    """A suspended worker records its attempt late, and this one is counted after it."""
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "0 0 p sweep", 7)])
    accept_claim(cluster, "07", 51)
    cluster.last.reply_with(412, error_body(101))
    node = file("items/07", "1 40 p sweep", 7, 52)
    cluster.last.reply_with(200, {"action": "get", "node": node})
    accept_attempt(cluster, "07", "2 51 p sweep", 52, 53)
    assert result(taking).item.attempts == 2


def test_worker_gives_up_an_item_that_another_worker_claimed_later(cluster, queue):
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "0 0 p sweep", 7)])
    accept_claim(cluster, "07", 51)
    cluster.last.drop_connection()
    node = file("items/07", "1 60 p sweep", 7, 61)
    cluster.last.reply_with(200, {"action": "get", "node": node})
    cluster.last.reply_with(200, {"action": "get", "node": node})
    accept_withdrawal(cluster)
    cluster.clock.advance(0.2)
    respond_with_listing(cluster, claims=[file("claims/07", "other", 60)])
    assert is_pending(taking)


def test_take_skips_an_item_if_the_claim_key_expires_before_the_take_completes(
    cluster, queue
):
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "0 0 p sweep", 7)])
    accept_claim(cluster, "07", 51)
    counting = cluster.last
    cluster.clock.advance(10)
    assert b"refresh=true" in cluster.last.body
    cluster.last.reply_with(404, error_body(100))
    node = file("items/07", "1 51 p sweep", 7, 52)
    counting.reply_with(200, {"action": "compareAndSwap", "node": node})
    accept_withdrawal(cluster)
    cluster.clock.advance(0.2)
    assert cluster.last.target == "/v2/keys/q?recursive=true&quorum=true"
    assert is_pending(taking)


def test_worker_suspended_during_its_claim_does_not_get_the_item(cluster, queue):
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "0 0 p sweep", 7)])
    accept_claim(cluster, "07", 51)
    cluster.clock.rightNow += 27
    accept_attempt(cluster, "07", "1 51 p sweep", 7, 52)
    accept_withdrawal(cluster)
    assert is_pending(taking)


def test_canceling_a_wait_for_an_item_cancels_its_watch(cluster, queue):
    taking = queue.take()
    respond_with_listing(cluster)
    taking.cancel()
    with pytest.raises(CancelledError):
        result(taking)
    assert cluster.last.cancelled
    assert not cluster.clock.getDelayedCalls()


def test_canceling_while_an_item_is_being_claimed_releases_the_claim(cluster, queue):
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "0 0 p sweep", 7)])
    claims(cluster, "07")
    taking.cancel()
    with pytest.raises(CancelledError):
        result(taking)
    accept_withdrawal(cluster)
    assert not cluster.clock.getDelayedCalls()


def test_permission_denied_error_is_raised_to_the_caller(cluster, queue):
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "0 0 p sweep", 7)])
    cluster.last.reply_with(401, error_body(110))
    cluster.last.reply_with(401, error_body(110))
    with pytest.raises(Unauthorized):
        result(taking)


def test_closing_the_client_fails_a_pending_wait_for_an_item(cluster, make):
    client = cluster.client(A)
    taking = Queue(client, "/q").take()
    respond_with_listing(cluster)
    client.close()
    with pytest.raises(Closed):
        result(taking)


# -- Claimed items ---------------------------------------------------------------------


def test_marking_an_item_done_deletes_the_item_and_then_its_claim(cluster, queue):
    claim = take_item(cluster, queue)
    lost = claim.when_lost()
    finishing = claim.done()
    assert (cluster.last.method, cluster.last.target) == (
        "DELETE",
        "/v2/keys/q/items/07?prevIndex=52",
    )
    assert claim.is_held
    cluster.last.reply_with(200, event("compareAndDelete"))
    assert result(lost) == "the queue item was completed"
    accept_withdrawal(cluster)
    assert result(finishing) is None
    assert not cluster.clock.getDelayedCalls()


def test_marking_an_item_done_is_retried_until_the_outcome_is_known(cluster, queue):
    finishing = take_item(cluster, queue).done()
    cluster.last.drop_connection()
    cluster.clock.advance(0.2)
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    assert cluster.last.target == "/v2/keys/q/items/07?prevIndex=52"
    cluster.last.reply_with(404, error_body(100))
    accept_withdrawal(cluster)
    assert result(finishing) is None


def test_done_raises_claim_lost_if_another_worker_has_claimed_the_item(cluster, queue):
    claim = take_item(cluster, queue)
    lost = claim.when_lost()
    finishing = claim.done()
    cluster.last.reply_with(412, error_body(101))
    assert result(lost) == "another client claimed the queue item"
    accept_withdrawal(cluster)
    with pytest.raises(ClaimLost):
        result(finishing)


def test_marking_an_item_done_is_tried_only_once_after_the_claim_has_expired(
    cluster, queue
):
    claim = take_item(cluster, queue)
    cluster.clock.advance(27)
    assert not claim.is_held
    finishing = claim.done()
    cluster.last.drop_connection()
    accept_withdrawal(cluster)
    with pytest.raises(OutcomeUnknown):
        result(finishing)


def test_done_raises_outcome_unknown_if_its_response_is_lost_and_resending_fails(
    cluster, queue
):
    claim = take_item(cluster, queue)
    done = claim.done()
    cluster.last.drop_connection()
    cluster.clock.advance(0.2)
    again = cluster.last
    cluster.clock.advance(10)
    cluster.last.reply_with(404, error_body(100))  # the claim is gone
    again.refuse()
    accept_withdrawal(cluster)
    with pytest.raises(OutcomeUnknown):
        result(done)


def test_marking_an_item_done_is_not_retried_after_a_malformed_response(cluster, queue):
    claim = take_item(cluster, queue)
    finishing = claim.done()
    cluster.last.reply_with(200, b"hello")
    with pytest.raises(BadResponse):
        result(finishing)
    assert claim.is_held, "the call may be retried"


def test_claim_on_an_item_is_renewed_and_its_loss_is_reported(cluster, queue):
    claim = take_item(cluster, queue)
    lost = claim.when_lost()
    cluster.clock.advance(10)
    assert cluster.last.target == "/v2/keys/q/claims/07"
    assert form(cluster)["refresh"] == "true"
    assert form(cluster)["prevValue"] == "u1"
    cluster.last.reply_with(200, event("compareAndSwap"))
    cluster.clock.advance(10)
    assert claim.is_held
    cluster.last.reply_with(404, error_body(100))
    assert result(lost) == "the key expired or was deleted"


def test_releasing_an_item_deletes_its_claim_key(cluster, queue):
    claim = take_item(cluster, queue)
    releasing = claim.release()
    assert not claim.is_held
    accept_withdrawal(cluster)
    assert result(releasing) is None
    assert not cluster.clock.getDelayedCalls()


# -- too many attempts -----------------------------------------------------------------


def test_item_that_reached_max_attempts_is_moved_to_the_failed_directory(cluster, make):
    taking = make(attempts_max=2).take()
    respond_with_listing(cluster, items=[file("items/07", "2 40 p poison", 7, 41)])
    accept_claim(cluster, "07", 51)
    accept_attempt(cluster, "07", "2 51 p poison", 41, 52)
    assert cluster.last.target == "/v2/keys/q/failed/07"
    assert form(cluster) == {"value": "2 51 p poison", "prevExist": "false"}
    cluster.last.reply_with(201, event("create"))
    assert cluster.last.target == "/v2/keys/q/items/07?prevIndex=52"
    cluster.last.drop_connection()
    cluster.clock.advance(0.2)
    cluster.last.reply_with(200, event("compareAndDelete"))
    accept_withdrawal(cluster)
    assert cluster.last.target == "/v2/keys/q?recursive=true&quorum=true"
    assert is_pending(taking)


def test_take_finishes_dead_lettering_an_item_that_a_crashed_worker_left_behind(
    cluster, make
):
    make(attempts_max=1).take()
    respond_with_listing(cluster, items=[file("items/07", "2 40 p poison", 7, 41)])
    accept_claim(cluster, "07", 51)
    accept_attempt(cluster, "07", "2 51 p poison", 41, 52)
    cluster.last.reply_with(412, error_body(105))
    assert cluster.last.target == "/v2/keys/q/items/07?prevIndex=52"


@pytest.mark.parametrize("how", ["overtaken", "lost", "seen by another"])
def test_worker_that_cannot_dead_letter_an_item_leaves_it_to_the_next_worker(
    cluster, make, how
):
    taking = make(attempts_max=1).take()
    respond_with_listing(cluster, items=[file("items/07", "1 40 p poison", 7, 41)])
    accept_claim(cluster, "07", 51)
    accept_attempt(cluster, "07", "1 51 p poison", 41, 52)
    if how == "seen by another":
        cluster.last.drop_connection()
        other = {"action": "get", "node": file("failed/07", "1 40 p poison", 60)}
        cluster.last.reply_with(200, other)
    else:
        cluster.last.reply_with(201, event("create"))
        if how == "overtaken":
            cluster.last.reply_with(412, error_body(101))
        else:
            cluster.clock.rightNow += 27
            cluster.clock.advance(0)
            removing = next(
                request for request in cluster.requests if request.method == "DELETE"
            )
            removing.drop_connection()
    accept_withdrawal(cluster)
    cluster.clock.advance(0.2)
    respond_with_listing(cluster)
    assert is_pending(taking)


def test_taking_an_item_fails_on_a_malformed_response(cluster, make):
    taking = make(attempts_max=1).take()
    respond_with_listing(cluster, items=[file("items/07", "1 40 p poison", 7, 41)])
    accept_claim(cluster, "07", 51)
    accept_attempt(cluster, "07", "1 51 p poison", 41, 52)
    cluster.last.reply_with(200, b"hello")
    accept_withdrawal(cluster)
    with pytest.raises(BadResponse):
        result(taking)


def test_imported_item_with_a_claim_index_from_another_cluster_can_be_claimed(
    cluster, queue
):
    """Imported items may name claims that do not exist here yet."""
    taking = queue.take()
    respond_with_listing(cluster, items=[file("items/07", "2 9000 p sweep", 7)])
    accept_claim(cluster, "07", 51)
    accept_attempt(cluster, "07", "3 51 p sweep", 7, 52)
    assert result(taking).item == Item("07", "sweep", 3)


def test_item_with_a_huge_attempt_count_is_treated_as_plain_text(cluster, queue):
    listing = queue.items()
    text = f"{'1' * 5000} 2 p sweep"
    node = {"key": "/q/items", "dir": True, "nodes": [file("items/07", text, 7)]}
    cluster.last.reply_with(200, {"action": "get", "node": node})
    assert result(listing) == (Item("07", text, 0),)


def test_put_raises_outcome_unknown_if_its_response_is_lost_and_rereading_is_denied(
    cluster, queue
):
    putting = queue.put("sweep")
    cluster.last.drop_connection()
    cluster.last.reply_with(401, error_body(110))
    with pytest.raises(OutcomeUnknown):
        result(putting)


def test_take_backs_off_if_an_unclaimed_item_repeatedly_cannot_be_claimed(
    cluster, queue
):
    taking = queue.take()
    for name in ("u1", "u2"):
        respond_with_listing(cluster, items=[file("items/07", "0 0 p sweep", 7)])
        claims(cluster, "07", name)
        cluster.last.reply_with(412, error_body(105))
    request_count = len(cluster.requests)
    assert cluster.last.method == "PUT"
    cluster.clock.advance(0.2)
    assert len(cluster.requests) == request_count + 1
    assert is_pending(taking)


def test_items_can_be_listed_and_failed_items_discarded(cluster, queue):
    listing = queue.items()
    assert cluster.last.target == "/v2/keys/q/items?quorum=true"
    nodes = [file("items/09", "mop", 9), file("items/07", "2 40 p sweep", 7, 41)]
    nodes.append({"key": "/q/items/sub", "dir": True, "createdIndex": 3})
    node = {"key": "/q/items", "dir": True, "nodes": nodes}
    cluster.last.reply_with(200, {"action": "get", "node": node})
    assert result(listing) == (Item("07", "sweep", 2), Item("09", "mop", 0))
    listing = queue.failed()
    assert cluster.last.target == "/v2/keys/q/failed?quorum=true"
    cluster.last.reply_with(404, error_body(100))
    assert result(listing) == ()
    for status, body in ((200, event("delete")), (404, error_body(100))):
        discarding = queue.discard(Item("07", "sweep", 2))
        assert (cluster.last.method, cluster.last.target) == (
            "DELETE",
            "/v2/keys/q/failed/07",
        )
        cluster.last.reply_with(status, body)
        assert result(discarding) is None
