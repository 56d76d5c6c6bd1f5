"""A v2 watch delivers each event once, across member and connection failures."""

import json

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionLost

from kvd.client import BadResponse, Closed, LimitExceeded, Limits
from kvd.client.v2 import Event, EventIndexCleared, Relisted, Unauthorized
from tests.unit.client.cluster import A, B, error_body, event, is_pending, result


def polls(cluster):
    return [request.target for request in cluster.requests]


def test_watch_polls_from_the_index_after_the_last_event(cluster):
    watch = cluster.client().watch("/k", recursive=True, after_index=4)
    first = watch.next()
    cluster.last.reply_with(200, event(index=7))
    assert result(first).index == 7
    assert watch.index == 7
    second = watch.next()
    assert is_pending(second)
    assert polls(cluster) == [
        "/v2/keys/k?wait=true&waitIndex=5&recursive=true",
        "/v2/keys/k?wait=true&waitIndex=8&recursive=true",
    ]


def test_watch_without_an_index_starts_at_the_current_index(cluster):
    watch = cluster.client().watch("/k")
    started = watch.start()
    cluster.last.reply_with(200, event("get"), Etcd_Index=30)
    assert result(started) == 30
    watch.next()
    assert cluster.last.target == "/v2/keys/k?wait=true&waitIndex=31"
    absent = cluster.client().watch("/none").start()
    cluster.last.reply_with(404, error_body(100, index=12))
    assert result(absent) == 12


@pytest.mark.parametrize(
    "failure", ["refuse", "drop_connection", "fails", "empty", "half"]
)
def test_watch_resumes_from_the_same_index_after_a_failure(cluster, failure):
    watch = cluster.client(A, B).watch("/k", after_index=4)
    change = watch.next()
    if failure == "fails":
        cluster.last.reply_with(500, b"no")
    elif failure == "empty":
        cluster.last.reply_with(200, b"")
    elif failure == "half":
        response = cluster.last.send_headers(200)
        response.send_chunk(b'{"action"')
        response.end(ConnectionLost())
    else:
        getattr(cluster.last, failure)()
    assert len(cluster.requests) == 1
    cluster.clock.advance(0.05)
    assert polls(cluster) == ["/v2/keys/k?wait=true&waitIndex=5"] * 2
    assert cluster.last.endpoint == (A if failure == "empty" else B)
    cluster.last.reply_with(200, event(index=5))
    assert result(change).index == 5


def test_watch_retries_forever_with_increasing_backoff(cluster):
    watch = cluster.client(A, limits=Limits(watch_idle_seconds=30)).watch(
        "/k", after_index=4
    )
    change = watch.next()
    for seconds in (0.05, 0.2, 0.5, 1.0, 2.0, 5.0, 5.0):
        cluster.last.refuse()
        request_count = len(cluster.requests)
        cluster.clock.advance(seconds - 0.01)
        assert len(cluster.requests) == request_count
        cluster.clock.advance(0.01)
        assert len(cluster.requests) == request_count + 1
    cluster.last.reply_with(200, event(index=5))
    assert result(change).index == 5
    watch.next()
    cluster.last.refuse()
    cluster.clock.advance(0.05)
    assert cluster.last.target == "/v2/keys/k?wait=true&waitIndex=6"


def test_watch_does_not_deliver_an_event_twice(cluster):
    watch = cluster.client(A).watch("/k", after_index=7)
    change = watch.next()
    cluster.last.reply_with(200, event(index=7))
    assert is_pending(change)
    cluster.clock.advance(0.05)
    cluster.last.reply_with(200, event(index=8))
    assert result(change).index == 8


def test_watch_delivers_a_fresh_listing_after_event_history_is_lost(cluster):
    watch = cluster.client().watch("/d", recursive=True, after_index=4)
    change = watch.next()
    cluster.last.reply_with(400, error_body(401, "outdated", "[900/5]", 1900))
    assert cluster.last.target == "/v2/keys/d?recursive=true&sorted=true&quorum=true"
    cluster.last.drop_connection()
    inner = {"key": "/d/a", "value": "1", "modifiedIndex": 1800}
    listed = {"key": "/d", "dir": True, "nodes": [inner]}
    cluster.last.reply_with(200, {"action": "get", "node": listed}, Etcd_Index=1901)
    relisted = result(change)
    assert isinstance(relisted, Relisted)
    assert relisted.index == 1901
    assert relisted.unwatched_seconds is None
    assert [node.value for node in relisted.node.walk()] == ["1"]
    watch.next()
    assert "waitIndex=1902" in cluster.last.target


def test_lost_event_history_is_an_error_when_relisting_is_disabled(cluster):
    watch = cluster.client().watch("/d", after_index=4, relist=False)
    change = watch.next()
    cluster.last.reply_with(400, error_body(401, "outdated", "[900/5]", 1900))
    with pytest.raises(EventIndexCleared):
        result(change)


def test_fresh_listing_has_no_node_when_the_watched_key_is_gone(cluster):
    watch = cluster.client().watch("/k", after_index=4)
    change = watch.next()
    cluster.last.reply_with(400, error_body(401, index=1900))
    cluster.last.reply_with(404, error_body(100, index=1950))
    assert result(change) == Relisted(None, 1950)


@pytest.mark.parametrize(
    ("key", "is_delivered"),
    [
        ("/d", True),
        ("/d/a", True),
        ("/d/a/b", True),
        ("/d/_h", False),
        ("/d/a/_h/b", False),
        ("/", True),
        ("/_x", False),
        ("/dx", False),
        ("/d/\ufffd", True),
    ],
)
def test_recursive_watch_drops_replayed_events_for_hidden_and_unrelated_keys(
    cluster, key, is_delivered
):
    watch = cluster.client().watch("/d/", recursive=True, after_index=4)
    change = watch.next()
    cluster.last.reply_with(200, event("delete", key, index=5))
    assert change.called == is_delivered
    if not is_delivered:
        assert "waitIndex=6" in cluster.last.target


def test_watch_on_a_hidden_key_delivers_its_events(cluster):
    watch = cluster.client().watch("/_h/x", after_index=4)
    change = watch.next()
    cluster.last.reply_with(200, event("set", "/_h/x", index=5))
    assert result(change).index == 5


def test_idle_watch_checks_its_members_health_and_fails_over_if_it_is_unreachable(
    cluster,
):
    client = cluster.client(A, B, limits=Limits(watch_idle_seconds=30))
    change = client.watch("/k", after_index=4).next()
    poll = cluster.last
    poll.send_headers(200)
    cluster.clock.advance(30)
    assert (cluster.last.endpoint, cluster.last.target) == (
        A,
        "/health?exclude=NOSPACE",
    )
    cluster.last.reply_with(200, {})
    cluster.clock.advance(30)
    assert cluster.last.target == "/health?exclude=NOSPACE"
    cluster.last.drop_connection()
    cluster.clock.advance(0.05)
    assert cluster.last.endpoint == B
    assert cluster.last.target == "/v2/keys/k?wait=true&waitIndex=5"
    assert is_pending(change)
    cluster.last.reply_with(200, event(index=5))
    assert result(change).index == 5
    for probe in cluster.probes:
        if is_pending(probe.outcome):
            probe.refuse()
    assert not cluster.clock.getDelayedCalls()


def test_watch_retries_a_health_check_that_hit_the_clients_request_limit(cluster):
    """One skipped probe does not stop later probes."""
    client = cluster.client(
        A, limits=Limits(watch_idle_seconds=30, pending_max=1, queued_max=0)
    )
    client.watch("/k", after_index=4).next()
    cluster.last.send_headers(200)
    cluster.clock.advance(25)
    writing = client.for_renewal(600).set("/other", "v")
    cluster.clock.advance(5)
    assert cluster.last.target == "/v2/keys/other"
    cluster.last.reply_with(200, event())
    assert result(writing)
    cluster.clock.advance(30)
    assert cluster.last.target == "/health?exclude=NOSPACE"


def test_watch_fails_over_from_a_member_without_quorum(cluster):
    client = cluster.client(A, B, limits=Limits(watch_idle_seconds=30))
    change = client.watch("/k", after_index=4).next()
    cluster.last.send_headers(200)
    cluster.clock.advance(30)
    assert (cluster.last.endpoint, cluster.last.target) == (
        A,
        "/health?exclude=NOSPACE",
    )
    cluster.last.reply_with(503, {"health": "false"})
    cluster.clock.advance(0.05)
    assert cluster.last.endpoint == B
    cluster.last.reply_with(200, event(index=5))
    assert result(change).index == 5
    assert client.endpoints == (B, A)


def test_idle_long_poll_is_resent_periodically(cluster):
    """The server may have dropped the connection without the client noticing."""
    client = cluster.client(A, limits=Limits(watch_idle_seconds=30))
    change = client.watch("/k", after_index=4).next()
    poll = cluster.last
    response = poll.send_headers(200)
    for _ in range(30):
        assert not response.dropped
        cluster.clock.advance(30)
        assert cluster.last.target == "/health?exclude=NOSPACE"
        cluster.last.reply_with(200, {"health": "true"})
    assert response.dropped
    response.end(ConnectionLost())
    cluster.clock.advance(0.05)
    assert cluster.last.target == poll.target
    cluster.last.reply_with(200, event(index=5))
    assert result(change).index == 5
    assert not cluster.clock.getDelayedCalls()


def test_watch_reports_when_it_was_last_up_to_date(cluster):
    """An event from the history does not count, because more events may follow it."""
    clock = cluster.clock
    client = cluster.client(A, limits=Limits(watch_idle_seconds=30))
    watch = client.watch("/k", after_index=4)
    assert watch.current_seconds is None
    watch.next()
    cluster.last.reply_with(200, event(index=7), Etcd_Index=8)
    assert watch.current_seconds is None
    clock.advance(7)
    watch.next()
    response = cluster.last.send_headers(200, Etcd_Index=8)
    clock.advance(2)
    response.send_chunk(json.dumps(event(index=9)).encode())
    response.end()
    # Without a probe, the member may be arbitrarily stale.
    assert watch.current_seconds is None
    change = watch.next()
    cluster.last.send_headers(200, Etcd_Index=9)
    clock.advance(30)
    clock.advance(1)
    cluster.last.reply_with(200, {"health": "true"})
    assert watch.current_seconds == 39
    clock.advance(30)
    cluster.last.reply_with(404, b"")  # reachable, but its health is unknown
    assert watch.current_seconds == 39
    clock.advance(30)
    cluster.last.drop_connection()
    clock.advance(0.05)
    cluster.last.reply_with(400, error_body(401, index=1900))
    asked_seconds = clock.seconds()
    clock.advance(1)
    cluster.last.reply_with(404, error_body(100, index=1950))
    assert watch.current_seconds == asked_seconds
    assert result(change).unwatched_seconds == asked_seconds + 1 - 39


def test_watch_that_keeps_receiving_events_still_checks_its_members_health(cluster):
    """A live event after a probe shows that the watch was current at the probe."""
    clock = cluster.clock
    client = cluster.client(A, limits=Limits(watch_idle_seconds=30))
    watch = client.watch("/k", after_index=0)
    health_checks = 0
    for index in range(1, 100):
        change = watch.next()
        if cluster.last.target == "/health?exclude=NOSPACE":
            health_checks += 1
            cluster.last.reply_with(200, {"health": "true"})
        clock.advance(4)
        cluster.last.reply_with(200, event(index=index), Etcd_Index=index - 1)
        assert result(change).index == index
        if index > 6:
            assert clock.seconds() - watch.current_seconds <= 30
    assert health_checks in range(20, 30)


def test_busy_watch_fails_over_from_a_member_without_quorum(cluster):
    client = cluster.client(
        A, B, limits=Limits(watch_idle_seconds=10, request_seconds=20)
    )
    watch = client.watch("/k", after_index=4)
    watch.next()
    cluster.clock.advance(6)
    cluster.last.reply_with(200, event(index=5))
    change = watch.next()
    assert (cluster.last.endpoint, cluster.last.target) == (
        A,
        "/health?exclude=NOSPACE",
    )
    cluster.last.reply_with(503, {"health": "false"})
    cluster.clock.advance(0.05)
    assert cluster.last.endpoint == B
    assert cluster.last.target == "/v2/keys/k?wait=true&waitIndex=6"
    assert is_pending(change)


def test_a_missing_permission_to_watch_is_reported(cluster):
    change = cluster.client().watch("/k", after_index=4).next()
    cluster.last.reply_with(401, error_body(110, index=0))
    with pytest.raises(Unauthorized):
        result(change)
    change = cluster.client().watch("/k", after_index=4).next()
    cluster.last.reply_with(200, b"<html>")
    with pytest.raises(BadResponse):
        result(change)


def test_loop_over_watch_exits_when_it_is_closed(cluster):
    watch = cluster.client().watch("/k", after_index=4)
    received = []

    async def listen():
        async for change in watch:
            received.append(change.index)
        return "ended"

    listening = Deferred.fromCoroutine(listen())
    cluster.last.reply_with(200, event(index=5))
    cluster.last.reply_with(200, event(index=9))
    watch.close()
    assert result(listening) == "ended"
    assert received == [5, 9]
    assert cluster.last.cancelled
    assert not cluster.clock.getDelayedCalls()
    with pytest.raises(Closed):
        result(watch.next())


@pytest.mark.parametrize("when", ["asked", "failed"])
def test_watch_closed_during_start_sends_no_more_requests(cluster, when):
    watch = cluster.client(A).watch("/k")
    starting = watch.start()
    if when == "failed":
        cluster.last.refuse()
    watch.close()
    with pytest.raises(Closed):
        result(starting)
    assert cluster.last.cancelled is (when == "asked")
    assert not cluster.clock.getDelayedCalls()
    with pytest.raises(Closed):
        result(watch.start())
    assert len(cluster.requests) == 1


def test_newly_started_watch_does_not_claim_to_be_up_to_date(cluster):
    watch = cluster.client().watch("/k")
    watch.start()
    cluster.last.reply_with(200, event("get"), Etcd_Index=30)
    assert watch.current_seconds is None


def test_closing_the_client_closes_its_watches(cluster):
    client = cluster.client()
    change = client.watch("/k", after_index=4).next()
    later = client.watch("/k", after_index=4).next()
    cluster.last.refuse()
    client.close()
    with pytest.raises(Closed):
        result(change)
    cluster.clock.advance(0.05)
    with pytest.raises(Closed):
        result(later)


def test_canceling_a_wait_for_the_next_event_loses_no_event(cluster):
    watch = cluster.client().watch("/k", after_index=4)
    change = watch.next()
    change.cancel()
    with pytest.raises(CancelledError):
        result(change)
    assert watch.index == 4
    change = watch.next()
    assert "waitIndex=5" in cluster.last.target
    with pytest.raises(RuntimeError):
        watch.next()


def test_number_of_pending_watches_is_limited(cluster):
    client = cluster.client(limits=Limits(watches_max=1))
    client.watch("/a", after_index=4).next()
    with pytest.raises(LimitExceeded):
        result(client.watch("/b", after_index=4).next())


def test_callback_driven_watch_awaits_its_callback_for_every_change(cluster):
    watch = cluster.client().watch("/k", after_index=4)
    received, busy = [], Deferred()

    def on_change(change):
        received.append(change)
        return busy if len(received) == 2 else None

    finished = watch.each(on_change)
    cluster.last.reply_with(200, event(index=5))
    cluster.last.reply_with(200, event(index=6))
    assert len(cluster.requests) == 2
    busy.callback(None)
    assert len(cluster.requests) == 3
    assert all(isinstance(item, Event) for item in received)
    watch.close()
    assert result(finished) is None


def test_callback_driven_watch_fails_if_its_callback_raises(cluster):
    watch = cluster.client().watch("/k", after_index=4)

    def on_change(change):
        raise LookupError(change.index)

    finished = watch.each(on_change)
    cluster.last.reply_with(200, event(index=5))
    with pytest.raises(LookupError):
        result(finished)
