"""An election: the leader, and its observers."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.client import Closed
from kvd.client.recipes import Election, Leader
from tests.client.cluster import A, FakeCluster, error_body, is_pending, result


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def election(cluster):
    return Election(cluster.client(A), "/elect/", unique=lambda: "u")


def key(index, name, **more):
    return {
        "key": f"/elect/{index}",
        "value": f"u{index} {name}",
        "createdIndex": index,
        "modifiedIndex": index,
        **more,
    }


def respond_with_listing(cluster, *nodes, index=50):
    assert cluster.last.target.startswith("/v2/keys/elect?quorum=true")
    node = {"key": "/elect", "dir": True, "nodes": list(nodes)}
    cluster.last.reply_with(200, {"action": "get", "node": node}, Etcd_Index=index)


def send_event(cluster, action, node, index):
    expected = "/v2/keys/elect?wait=true"
    assert cluster.last.target.startswith(expected)
    cluster.last.reply_with(
        200, {"action": action, "node": {**node, "modifiedIndex": index}}
    )


def test_first_candidate_stores_its_name_and_becomes_leader(cluster, election):
    campaign = election.campaign("ann the first")
    assert cluster.last.body == b"value=u+ann+the+first&ttl=30"
    node = {**key(7, ""), "value": "u ann the first"}
    cluster.last.reply_with(201, {"action": "create", "node": node})
    respond_with_listing(cluster, node)
    assert result(campaign).token == 7


def test_leader_lookup_returns_the_oldest_candidate_or_none(cluster, election):
    pending = election.leader()
    respond_with_listing(cluster, key(9, "bo"), key(7, "ann lee"), key(3, "", dir=True))
    assert result(pending) == Leader("ann lee", 7)
    pending = election.leader()
    respond_with_listing(cluster)
    assert result(pending) is None
    pending = election.leader()
    cluster.last.reply_with(404, error_body(100))
    assert result(pending) is None


def test_observer_yields_each_leader_once(cluster, election):
    observer = election.observe()
    first = observer.next()
    respond_with_listing(cluster, key(9, "bo"), key(7, "ann"), index=50)
    assert result(first) == Leader("ann", 7)
    second = observer.next()
    assert cluster.last.target.endswith("waitIndex=51&recursive=true")
    send_event(cluster, "create", key(51, "cy"), 51)
    send_event(cluster, "expire", key(51, ""), 52)
    assert is_pending(second)
    send_event(cluster, "delete", key(7, ""), 53)
    assert result(second) == Leader("bo", 9)
    third = observer.next()
    send_event(cluster, "compareAndDelete", key(9, ""), 54)
    assert result(third) is None
    fourth = observer.next()
    send_event(cluster, "create", key(55, "di"), 55)
    assert result(fourth) == Leader("di", 55)
    fifth = observer.next()
    send_event(cluster, "set", {"key": "/elect/sub/x", "value": "u x"}, 56)
    assert is_pending(fifth)
    send_event(cluster, "delete", {"key": "/elect", "dir": True}, 57)
    assert result(fifth) is None


def test_observer_yields_none_when_there_are_no_candidates(cluster, election):
    first = election.observe().next()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    cluster.last.reply_with(404, error_body(100, index=40))
    assert result(first) is None


def test_observer_yields_the_current_leader_after_the_event_history_is_lost(
    cluster, election
):
    observer = election.observe()
    first = observer.next()
    respond_with_listing(cluster, key(7, "ann"))
    assert result(first) == Leader("ann", 7)
    second = observer.next()
    cluster.last.reply_with(400, error_body(401, index=2000))
    respond_with_listing(cluster, key(99, "zoe"), index=2000)
    assert result(second) == Leader("zoe", 99)


def test_loop_over_observer_exits_when_it_is_closed(cluster, election):
    observer = election.observe()
    seen = []

    async def observe():
        async for leader in observer:
            seen.append(leader)
        return "ended"

    observing = Deferred.fromCoroutine(observe())
    respond_with_listing(cluster, key(7, "ann"))
    observer.close()
    assert result(observing) == "ended"
    assert seen == [Leader("ann", 7)]
    with pytest.raises(Closed):
        result(observer.next())


def test_observer_closed_before_start_sends_no_request(cluster, election):
    observer = election.observe()
    observer.close()
    with pytest.raises(Closed):
        result(observer.next())
    assert not cluster.requests


def test_closing_an_observer_lets_its_pending_first_lookup_finish(cluster, election):
    observer = election.observe()
    first = observer.next()
    observer.close()
    respond_with_listing(cluster, key(7, "ann"))
    assert result(first) == Leader("ann", 7)
    with pytest.raises(Closed):
        result(observer.next())


def test_canceling_during_cleanup_after_lost_leadership_does_not_campaign_again(
    cluster, election
):
    async def work(_held):
        try:
            await Deferred()
        finally:
            await Deferred()  # simulates slow cleanup

    leading = election.lead("ann", work)
    node = {**key(7, ""), "value": "u ann"}
    cluster.last.reply_with(201, {"action": "create", "node": node})
    respond_with_listing(cluster, node)
    cluster.clock.advance(10)
    cluster.last.reply_with(
        404, error_body(100)
    )  # the refresh fails, so leadership is lost
    leading.cancel()
    assert (cluster.last.method, cluster.last.target[:16]) == (
        "DELETE",
        "/v2/keys/elect/7",
    )
    cluster.last.reply_with(404, error_body(100))
    with pytest.raises(CancelledError):
        result(leading)
