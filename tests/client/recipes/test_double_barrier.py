"""Tests that clients enter and leave a ``DoubleBarrier`` together."""

import pytest
from twisted.internet.defer import CancelledError

from kvd.client import BadResponse, Limits
from kvd.client.recipes import DoubleBarrier
from kvd.client.v2 import Unauthorized
from tests.client.cluster import A, FakeCluster, error_body, event, is_pending, result


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def barrier(cluster):
    names = (f"u{number}" for number in range(1, 100))
    client = cluster.client(A, limits=Limits(watch_idle_seconds=1e6))
    return DoubleBarrier(client, "/meet/", 2, unique=lambda: next(names))


def participant_node(index, value="other"):
    return {
        "key": f"/meet/present/{index:02}",
        "value": value,
        "createdIndex": index,
        "modifiedIndex": index,
    }


def round_of(*names, index):
    value = " ".join(["x", *names])
    node = {"key": "/meet/round", "value": value}
    return {**node, "createdIndex": index, "modifiedIndex": index}


def respond_with_listing(cluster, *present, last=None, index=50):
    assert cluster.last.target == "/v2/keys/meet?recursive=true&quorum=true"
    nodes = [{"key": "/meet/present", "dir": True, "nodes": list(present)}]
    nodes += [last] if last else []
    node = {"key": "/meet", "dir": True, "nodes": nodes}
    cluster.last.reply_with(200, {"action": "get", "node": node}, Etcd_Index=index)


def accept_creation(cluster, index, value="u1"):
    assert (cluster.last.method, cluster.last.target) == (
        "POST",
        "/v2/keys/meet/present",
    )
    cluster.last.reply_with(
        201, {"action": "create", "node": participant_node(index, value)}
    )


def send_event(cluster, action, node, index):
    assert (
        cluster.last.target
        == f"/v2/keys/meet?wait=true&waitIndex={index}&recursive=true"
    )
    cluster.last.reply_with(
        200, {"action": action, "node": {**node, "modifiedIndex": index}}
    )


def entered(cluster, barrier):
    entering = barrier.enter()
    accept_creation(cluster, 7)
    respond_with_listing(
        cluster,
        participant_node(6),
        participant_node(7),
        last=round_of("06", "07", index=20),
    )
    return result(entering)


def test_last_client_to_arrive_opens_the_barrier(cluster, barrier):
    entering = barrier.enter()
    accept_creation(cluster, 7)
    respond_with_listing(cluster, participant_node(7, "u1"), participant_node(6))
    assert (cluster.last.method, cluster.last.target) == ("PUT", "/v2/keys/meet/round")
    assert cluster.last.body == b"value=u2+06+07&prevExist=false"
    cluster.last.reply_with(201, event("create", "/meet/round", "u2 06 07", 51))
    assert is_pending(entering)
    send_event(cluster, "create", round_of("06", "07", index=51), 51)
    inside = result(entering)
    assert (inside.round, inside.token, inside.is_held) == (51, 7, True)


def test_waiting_client_enters_when_the_barrier_opens(cluster, barrier):
    entering = barrier.enter()
    accept_creation(cluster, 7)
    respond_with_listing(cluster, participant_node(7, "u1"))
    send_event(cluster, "create", participant_node(51), 51)
    assert cluster.last.method == "PUT", "the client starts the round itself"
    cluster.last.reply_with(412, error_body(105))
    send_event(cluster, "create", round_of("07", "51", index=52), 52)
    assert result(entering).round == 52


def test_opening_the_barrier_is_recognized_as_successful_after_a_lost_response(
    cluster, barrier
):
    entering = barrier.enter()
    accept_creation(cluster, 7)
    respond_with_listing(cluster, participant_node(7, "u1"), participant_node(6))
    cluster.last.drop_connection()
    assert cluster.last.target == "/v2/keys/meet/round?quorum=true"
    node = round_of("06", "07", index=51)
    cluster.last.reply_with(200, {"action": "get", "node": node})
    send_event(cluster, "create", node, 51)
    assert result(entering).round == 51


def test_extra_client_waits_until_the_previous_group_has_left_the_barrier(
    cluster, barrier
):
    entering = barrier.enter()
    accept_creation(cluster, 7)
    before = round_of("05", "06", index=40)
    respond_with_listing(
        cluster,
        participant_node(5),
        participant_node(6),
        participant_node(7, "u1"),
        last=before,
    )
    send_event(cluster, "create", participant_node(51), 51)
    send_event(cluster, "delete", participant_node(5), 52)
    assert is_pending(entering), "a participant of the last round remains"
    send_event(cluster, "expire", participant_node(6), 53)
    assert (cluster.last.method, cluster.last.target) == ("PUT", "/v2/keys/meet/round")
    assert cluster.last.body == b"value=u2+07+51&prevIndex=40"


def test_client_outside_the_first_full_group_does_not_try_to_open_the_barrier(
    cluster, barrier
):
    barrier.enter()
    accept_creation(cluster, 9)
    respond_with_listing(
        cluster, participant_node(5), participant_node(6), participant_node(9, "u1")
    )
    assert cluster.last.target.startswith("/v2/keys/meet?wait=true")


def test_leave_completes_when_all_participant_keys_are_gone(cluster, barrier):
    inside = entered(cluster, barrier)
    lost = inside.when_lost()
    leaving = inside.leave()
    assert not inside.is_held
    assert result(lost) == "released by this client"
    assert (cluster.last.method, cluster.last.target) == (
        "DELETE",
        "/v2/keys/meet/present/07?prevValue=u1",
    )
    cluster.last.reply_with(200, event("compareAndDelete"))
    respond_with_listing(cluster, participant_node(6), participant_node(9), index=60)
    send_event(cluster, "create", participant_node(61), 61)
    assert is_pending(leaving)
    send_event(cluster, "expire", participant_node(6), 62)
    assert result(leaving) is None, "the next round is ignored"
    assert not cluster.clock.getDelayedCalls()


def test_leave_completes_if_the_barrier_directory_is_missing(cluster, barrier):
    leaving = entered(cluster, barrier).leave()
    cluster.last.reply_with(200, event("compareAndDelete"))
    cluster.last.reply_with(404, error_body(100))
    assert result(leaving) is None


def test_participant_key_is_renewed_and_its_loss_is_reported(cluster, barrier):
    inside = entered(cluster, barrier)
    lost = inside.when_lost()
    cluster.clock.advance(10)
    assert b"refresh=true" in cluster.last.body
    cluster.last.reply_with(404, error_body(100))
    assert result(lost) == "the key expired or was deleted"


@pytest.mark.parametrize("seen", ["by itself", "by looking"])
def test_waiting_client_creates_a_new_key_if_its_own_key_is_lost(
    cluster, barrier, seen
):
    entering = barrier.enter()
    accept_creation(cluster, 7)
    if seen == "by looking":
        respond_with_listing(cluster, participant_node(6))
    else:
        respond_with_listing(cluster, participant_node(7, "u1"))
        cluster.clock.advance(10)
        cluster.last.reply_with(404, error_body(100))
    assert cluster.last.method == "DELETE"
    cluster.last.reply_with(404, error_body(100))
    cluster.clock.advance(0.2)
    accept_creation(cluster, 9, "u2")
    assert is_pending(entering)


def test_canceling_a_wait_deletes_the_waiters_key(cluster, barrier):
    entering = barrier.enter()
    accept_creation(cluster, 7)
    respond_with_listing(cluster, participant_node(7, "u1"))
    entering.cancel()
    with pytest.raises(CancelledError):
        result(entering)
    assert cluster.last.method == "DELETE"
    cluster.last.reply_with(200, event("compareAndDelete"))
    assert not cluster.clock.getDelayedCalls()


def test_client_enters_if_its_open_request_was_lost_and_another_client_opened(
    cluster, barrier
):
    entering = barrier.enter()
    accept_creation(cluster, 7)
    respond_with_listing(cluster, participant_node(7, "u1"), participant_node(6))
    cluster.last.drop_connection()
    node = {**round_of("06", "07", index=51), "value": "y 06 07"}
    cluster.last.reply_with(200, {"action": "get", "node": node})
    send_event(cluster, "create", node, 51)
    assert result(entering).round == 51


@pytest.mark.parametrize(
    ("status", "document", "problem"),
    [(401, error_body(110), Unauthorized), (200, b"hello", BadResponse)],
)
def test_entering_the_barrier_fails_on_a_non_retryable_error(
    cluster, barrier, status, document, problem
):
    entering = barrier.enter()
    accept_creation(cluster, 7)
    cluster.last.reply_with(status, document)
    cluster.last.reply_with(200, event("compareAndDelete"))
    with pytest.raises(problem):
        result(entering)


@pytest.mark.parametrize("options", [{"size": 0}, {"size": 2, "ttl": 0}])
def test_invalid_size_or_ttl_is_rejected(cluster, options):
    with pytest.raises(ValueError, match=r"size|ttl"):
        DoubleBarrier(cluster.client(A), "/meet", **options)
