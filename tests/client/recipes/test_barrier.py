"""A barrier: waiting clients pass once it is released, and not before."""

from urllib.parse import parse_qs

import pytest
from twisted.internet.defer import CancelledError

from kvd.client.recipes import Barrier
from tests.client.cluster import A, FakeCluster, error_body, event, is_pending, result


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def barrier(cluster):
    names = (f"u{number}" for number in range(1, 100))
    return Barrier(cluster.client(A), "/gate", unique=lambda: next(names))


def respond_to_read(cluster, value, index=7, etcd_index=50):
    assert cluster.last.target == "/v2/keys/gate?quorum=true"
    if value is None:
        cluster.last.reply_with(404, error_body(100, index=etcd_index))
        return
    node = {"key": "/gate", "value": value, "createdIndex": 3, "modifiedIndex": index}
    document = {"action": "get", "node": node}
    cluster.last.reply_with(200, document, Etcd_Index=etcd_index)


def last_form(cluster):
    assert (cluster.last.method, cluster.last.target) == ("PUT", "/v2/keys/gate")
    return {
        name: value for name, [value] in parse_qs(cluster.last.body.decode()).items()
    }


def accept_swap(cluster, value, prev_index):
    assert last_form(cluster) == {"value": value, "prevIndex": str(prev_index)}
    cluster.last.reply_with(200, event("compareAndSwap", "/gate", value, 60))


def test_barrier_without_a_key_is_open(cluster, barrier):
    passing = barrier.wait()
    respond_to_read(cluster, None)
    assert result(passing) is None
    checking = barrier.is_blocked()
    respond_to_read(cluster, None)
    assert result(checking) is False


def test_first_call_to_block_creates_the_barrier_key(cluster, barrier):
    blocking = barrier.block()
    respond_to_read(cluster, None)
    assert last_form(cluster) == {"value": "blocked u1", "prevExist": "false"}
    cluster.last.reply_with(201, event("create", "/gate", "blocked u1"))
    assert result(blocking) is None
    checking = barrier.is_blocked()
    respond_to_read(cluster, "blocked u1")
    assert result(checking) is True


def test_release_and_block_both_use_compare_and_swap_on_the_barrier_key(
    cluster, barrier
):
    releasing = barrier.release()
    respond_to_read(cluster, "blocked x", index=9)
    accept_swap(cluster, "open u1", 9)
    assert result(releasing) is None
    blocking = barrier.block()
    respond_to_read(cluster, "open u1", index=60)
    accept_swap(cluster, "blocked u2", 60)
    assert result(blocking) is None


@pytest.mark.parametrize(
    ("found", "compared"),
    [("open x", {"prevIndex": "9"}), (None, {"prevExist": "false"})],
)
def test_delayed_request_to_block_the_barrier_cannot_take_effect_after_a_release(
    cluster, barrier, found, compared
):
    """To prevent that, a release writes the key even if the barrier is already open."""
    blocking = barrier.block()
    respond_to_read(cluster, found, index=9)
    late = last_form(cluster)
    blocking.addErrback(lambda _: None).cancel()
    releasing = barrier.release()
    respond_to_read(cluster, found, index=9)
    assert is_pending(releasing)
    assert late == {"value": "blocked u1", **compared}
    assert last_form(cluster) == {"value": "open u2", **compared}
    cluster.last.reply_with(200, event("compareAndSwap", "/gate", "open u2", 60))
    assert result(releasing) is None


def test_delayed_request_to_release_the_barrier_cannot_undo_a_later_block(
    cluster, barrier
):
    blocking = barrier.block()
    respond_to_read(cluster, "blocked x", index=9)
    accept_swap(cluster, "blocked u1", 9)
    assert result(blocking) is None


def test_block_rereads_the_barrier_key_and_retries_after_a_compare_failure(
    cluster, barrier
):
    blocking = barrier.block()
    respond_to_read(cluster, "open x", index=9)
    cluster.last.reply_with(412, error_body(101))
    respond_to_read(cluster, "open y", index=10)
    accept_swap(cluster, "blocked u2", 10)
    assert result(blocking) is None


def test_barrier_release_is_recognized_as_successful_after_a_lost_response(
    cluster, barrier
):
    releasing = barrier.release()
    respond_to_read(cluster, "blocked x", index=9)
    cluster.last.drop_connection()
    respond_to_read(cluster, "open u1", index=10)
    assert result(releasing) is None


def test_request_to_block_the_barrier_is_resent_if_its_outcome_is_unknown(
    cluster, barrier
):
    """The first write can no longer be applied, so repeating the block is safe."""
    blocking = barrier.block()
    respond_to_read(cluster, "open x", index=9)
    cluster.last.drop_connection()
    respond_to_read(cluster, "open y", index=12)
    respond_to_read(cluster, "open y", index=12)
    accept_swap(cluster, "blocked u2", 12)
    assert result(blocking) is None


@pytest.mark.parametrize(
    "change",
    [
        event("compareAndSwap", "/gate", "open y", 52),
        event("delete", "/gate", None, 52),
        event("expire", "/", None, 52),
        event("set", "/gate", "whatever", 52),
    ],
)
def test_waiting_clients_pass_when_barrier_is_released(cluster, barrier, change):
    passing = barrier.wait()
    respond_to_read(cluster, "blocked x", etcd_index=50)
    assert cluster.last.target == "/v2/keys/gate?wait=true&waitIndex=51"
    cluster.last.reply_with(200, event("compareAndSwap", "/gate", "blocked z", 51))
    assert cluster.last.target == "/v2/keys/gate?wait=true&waitIndex=52"
    assert is_pending(passing)
    cluster.last.reply_with(200, change)
    assert result(passing) is None


@pytest.mark.parametrize("now", ["open z", None])
def test_waiter_rereads_the_barrier_key_when_the_watch_history_is_cleared(
    cluster, barrier, now
):
    passing = barrier.wait()
    respond_to_read(cluster, "blocked x", etcd_index=50)
    cluster.last.reply_with(400, error_body(401, index=2000))
    respond_to_read(cluster, "blocked y", etcd_index=2000)
    assert cluster.last.target == "/v2/keys/gate?wait=true&waitIndex=2001"
    cluster.last.reply_with(400, error_body(401, index=4000))
    assert is_pending(passing)
    respond_to_read(cluster, now, etcd_index=4000)
    assert result(passing) is None


def test_canceling_a_wait_cancels_its_watch(cluster, barrier):
    passing = barrier.wait()
    respond_to_read(cluster, "blocked x")
    passing.cancel()
    with pytest.raises(CancelledError):
        result(passing)
    assert cluster.last.cancelled
    assert not cluster.clock.getDelayedCalls()


def test_blocking_the_barrier_is_retried_after_connection_failures(cluster, barrier):
    blocking = barrier.block()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    respond_to_read(cluster, "open x", index=9)
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    accept_swap(cluster, "blocked u1", 9)
    assert result(blocking) is None
