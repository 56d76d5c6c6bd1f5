"""A v3 watch delivers each revision once and complete, across failures."""

import tracemalloc
from collections import deque

import pytest
from twisted.internet.error import ConnectionLost

from kvd.client import BadResponse, Closed, LimitExceeded, Limits, RequestRejected
from kvd.client.v3 import Changes, Compacted, PermissionDenied, Relisted, prefix
from tests.unit.client.cluster import A, B, C, FakeResponse, is_pending, result
from tests.unit.client.v3.gateway import b64, deleted, kv, line

KEYS = prefix("/d/")


def put(key, revision, **fields):
    return {"kv": kv(key, f"v{revision}", revision), **fields}


def removal(key, revision):
    return {"type": "DELETE", "kv": deleted(key, revision)}


def open_stream(gateway, revision=None):
    """Respond to the last request with a newly created watch stream."""
    revision = revision or created(gateway)["start_revision"] - 1
    response = gateway.last.send_headers()
    response.send_chunk(line(revision, created=True))
    return response


def summarize(change):
    """Return the revision of a delivered change, followed by its keys."""
    found = result(change)
    assert isinstance(found, Changes)
    return found.revision, *(event.kv.name for event in found.events)


def created(gateway):
    assert gateway.methods[-1] == "watch"
    return gateway.message["create_request"]


def test_watch_starts_after_given_revision_and_delivers_whole_revisions(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    assert created(gateway) == {
        "key": b64("/d/"),
        "range_end": b64("/d0"),
        "start_revision": 5,
        "progress_notify": True,
        "fragment": True,
        "prev_kv": False,
        "filters": [],
    }
    response = open_stream(gateway)
    assert is_pending(change)
    response.send_chunk(line(7, put("/d/a", 5), removal("/d/b", 5), put("/d/a", 7)))
    first = result(change)
    assert [(event.kv.name, event.removed) for event in first.events] == [
        ("/d/a", False),
        ("/d/b", True),
    ]
    assert watch.revision == 5
    assert summarize(watch.next()) == (7, "/d/a")
    assert watch.revision == 7
    assert len(gateway.requests) == 1


def test_watch_without_a_revision_starts_at_the_current_one(gateway):
    watch = gateway.client().watch("/k")
    started = watch.start()
    assert gateway.methods == ["kv/range"]
    gateway.last.drop_connection()
    gateway.last.drop_connection()
    gateway.last.drop_connection()
    assert watch.revision is None
    gateway.clock.advance(0.05)
    gateway.respond(30)
    assert result(started) == 30
    watch.next()
    assert created(gateway)["start_revision"] == 31


def test_watch_options_select_filters_and_previous_values(gateway):
    client = gateway.client(namespace="/shop")
    change = client.watch("/k", after=4, previous=True, deletes=False).next()
    request = created(gateway)
    assert (request["key"], request["filters"]) == (b64("/shop/k"), ["NODELETE"])
    assert request["prev_kv"]
    event = put("/shop/k", 5, prev_kv=kv("/shop/k", "old", 3))
    open_stream(gateway).send_chunk(line(5, event))
    (event,) = result(change).events
    assert (event.kv.name, event.previous.text) == ("/k", "old")


def test_response_lines_may_be_split_across_chunks(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    changes = [watch.next() for _ in range(3)]
    response = open_stream(gateway)
    lines = line(5, put("/d/a", 5)) + line(6, put("/d/b", 6)) + line(7, put("/d/c", 7))
    response.send_chunk(lines[:50])
    response.send_chunk(lines[50:-20])
    assert [change.called for change in changes] == [True, True, False]
    response.send_chunk(lines[-20:])
    assert [summarize(change)[0] for change in changes] == [5, 6, 7]


def test_long_response_line_is_not_copied_for_every_chunk(gateway):
    change = gateway.client().watch(KEYS, after=4).next()
    response = open_stream(gateway)
    chunk, count, allocated_bytes = b" " * 4096, 256, 0
    tracemalloc.start()
    try:
        for _ in range(count):
            tracemalloc.reset_peak()
            before, _ = tracemalloc.get_traced_memory()
            response.send_chunk(chunk)
            allocated_bytes += tracemalloc.get_traced_memory()[1] - before
    finally:
        tracemalloc.stop()
    assert allocated_bytes < 16 * count * len(chunk)
    response.send_chunk(line(5, put("/d/a", 5)))
    assert summarize(change) == (5, "/d/a")


def test_watch_resumes_at_the_revision_whose_response_line_was_cut_off(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = open_stream(gateway)
    response.send_chunk(line(5, put("/d/a", 5)) + line(6, put("/d/b", 6))[:-9])
    assert summarize(change) == (5, "/d/a")
    change = watch.next()
    response.end(ConnectionLost())
    gateway.clock.advance(0.05)
    assert (gateway.last.endpoint, created(gateway)["start_revision"]) == (B, 6)
    open_stream(gateway).send_chunk(line(6, put("/d/b", 6)))
    assert summarize(change) == (6, "/d/b")


def test_fragmented_revision_is_delivered_only_when_complete(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = open_stream(gateway)
    response.send_chunk(line(7, put("/d/a", 5), put("/d/a", 6), fragment=True))
    assert summarize(change) == (5, "/d/a")
    change = watch.next()
    response.send_chunk(line(7, put("/d/b", 6), fragment=True))
    assert is_pending(change)
    assert watch.revision == 5
    response.send_chunk(line(7, put("/d/c", 6), put("/d/a", 7)))
    assert summarize(change) == (6, "/d/a", "/d/b", "/d/c")
    assert summarize(watch.next()) == (7, "/d/a")


def test_incomplete_fragmented_revision_is_requested_again(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = open_stream(gateway)
    response.send_chunk(line(5, put("/d/a", 5), fragment=True))
    response.end(ConnectionLost())
    gateway.clock.advance(0.05)
    assert created(gateway)["start_revision"] == 5
    open_stream(gateway).send_chunk(line(5, put("/d/a", 5), put("/d/b", 5)))
    assert summarize(change) == (5, "/d/a", "/d/b")


@pytest.mark.parametrize(
    "failure", ["refuse", "drop_connection", "fails", "ends", "error"]
)
def test_watch_fails_over_to_another_member(gateway, failure):
    change = gateway.client().watch(KEYS, after=4).next()
    if failure == "fails":
        error = {"grpc_code": 14, "http_code": 503, "message": "etcdserver: no leader"}
        gateway.last.reply_with(503, {"error": error})
    elif failure == "ends":
        open_stream(gateway).end()
    elif failure == "error":
        open_stream(gateway).send_chunk(
            b'{"error":{"grpc_code":14,"message":"stopped"}}\n'
        )
    else:
        getattr(gateway.last, failure)()
    gateway.clock.advance(0.05)
    assert (gateway.last.endpoint, created(gateway)["start_revision"]) == (B, 5)
    open_stream(gateway).send_chunk(line(5, put("/d/a", 5)))
    assert summarize(change) == (5, "/d/a")


def serve_page(gateway, kind):
    page = FakeResponse(200, {"Content-Type": kind})
    gateway.last.outcome.callback(page)
    page.send_chunk(b"Welcome\n")
    page.end()


@pytest.mark.parametrize("kind", ["text/html", "text/plain"])
def test_watch_passes_over_a_site_that_serves_its_page_at_every_path(gateway, kind):
    change = gateway.client().watch(KEYS, after=4).next()
    serve_page(gateway, kind)
    gateway.clock.advance(0.05)
    assert gateway.last.endpoint == B
    open_stream(gateway).send_chunk(line(5, put("/d/a", 5)))
    assert summarize(change) == (5, "/d/a")


def test_watch_fails_if_every_endpoint_serves_a_page(gateway):
    change = gateway.client().watch(KEYS, after=4).next()
    for _ in A, B, C:
        serve_page(gateway, "text/html")
        gateway.clock.advance(1)
    with pytest.raises(BadResponse):
        result(change)


def test_progress_notification_advances_an_idle_watch(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    watch.next()
    response = open_stream(gateway)
    assert watch.revision == 4
    response.send_chunk(line(900))
    assert watch.revision == 900
    response.end(ConnectionLost())
    gateway.clock.advance(0.05)
    assert created(gateway)["start_revision"] == 901


def test_watch_delivers_a_fresh_listing_after_a_compaction(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = open_stream(gateway, 2000)
    response.send_chunk(line(0, canceled=True, compact_revision="1500"))
    assert response.dropped, "both servers leave the connection open"
    assert (gateway.methods[-1], gateway.message["limit"]) == ("kv/range", 1000)
    gateway.respond(2000, kvs=[kv("/d/a")], more=True)
    gateway.refuse(400, 11, "etcdserver: mvcc: required revision has been compacted")
    gateway.clock.advance(0.05)
    assert created(gateway)["start_revision"] == 5
    open_stream(gateway).send_chunk(line(0, canceled=True, compact_revision="2010"))
    gateway.respond(2020, kvs=[kv("/d/a")], more=True)
    gateway.respond(2025, kvs=[kv("/d/b")])
    relisted = result(change)
    assert isinstance(relisted, Relisted)
    assert [record.name for record in relisted.kvs] == ["/d/a", "/d/b"]
    assert (relisted.revision, relisted.unwatched_seconds) == (2020, None)
    watch.next()
    gateway.clock.advance(0.05)
    assert created(gateway)["start_revision"] == 2021


def test_compaction_is_an_error_when_relist_is_disabled(gateway):
    change = gateway.client().watch(KEYS, after=4, relist=False).next()
    open_stream(gateway, 2000).send_chunk(
        line(0, canceled=True, compact_revision="1500")
    )
    with pytest.raises(Compacted):
        result(change)


def test_watch_canceled_by_the_server_raises_its_reason(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    text = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    for _ in range(2):
        change = watch.next()
        response = gateway.last.send_headers()
        response.send_chunk(line(9, created=True, canceled=True, cancel_reason=text))
        with pytest.raises(PermissionDenied):
            result(change)
        assert response.dropped
    assert not gateway.clock.getDelayedCalls()


@pytest.mark.parametrize(
    "text",
    [
        "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
        # etcd 3.5.1
        "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
    ],
)
def test_auth_token_rejected_by_a_watch_is_renewed_once(gateway, text):
    change = gateway.client(auth=("ann", "secret")).watch(KEYS, after=4).next()
    for token in ("t.1", "t.2"):
        assert gateway.methods[-1] == "auth/authenticate"
        gateway.respond(token=token)
        assert gateway.last.headers["Authorization"] == token
        assert is_pending(change)
        gateway.last.send_headers().send_chunk(
            line(9, created=True, canceled=True, cancel_reason=text)
        )
    with pytest.raises(RequestRejected, match=r"invalid auth token|permission denied"):
        result(change)


def test_watch_resumes_from_its_last_revision_after_token_expiry(gateway):
    """The watch resumes every time that its token expires."""
    watch = gateway.client(auth=("ann", "secret")).watch(KEYS, after=4)
    change = watch.next()
    gateway.respond(token="t.0")
    for revision in (5, 6, 7):
        assert created(gateway)["start_revision"] == revision
        response = open_stream(gateway)
        response.send_chunk(line(revision, put("/d/a", revision)))
        assert summarize(change) == (revision, "/d/a")
        change = watch.next()
        text = "etcdserver: revision of auth store is old"
        response.send_chunk(line(revision, canceled=True, cancel_reason=text))
        assert gateway.methods[-1] == "auth/authenticate"
        gateway.respond(token=f"t.{revision}")
        gateway.clock.advance(0.05)
        assert gateway.last.headers["Authorization"] == f"t.{revision}"


def test_buffered_changes_are_delivered_before_a_watch_error_is_raised(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = open_stream(gateway)
    response.send_chunk(line(7, *(put("/d/a", revision) for revision in (5, 6, 7))))
    text = "etcdserver: permission denied"
    response.send_chunk(line(7, canceled=True, cancel_reason=text))
    assert [summarize(item) for item in (change, watch.next(), watch.next())] == [
        (revision, "/d/a") for revision in (5, 6, 7)
    ]
    assert len(gateway.requests) == 1
    with pytest.raises(PermissionDenied):
        result(watch.next())
    change = watch.next()
    open_stream(gateway).send_chunk(line(8, put("/d/a", 8)))
    assert summarize(change) == (8, "/d/a")


def test_error_response_with_a_stalled_body_times_out(gateway):
    change = gateway.client(A).watch(KEYS, after=4).next()
    gateway.last.send_headers(400)
    gateway.clock.advance(10)
    gateway.clock.advance(1)
    assert [gateway.methods, is_pending(change)] == [["watch"] * 2, True]


def test_closing_a_paused_watch_unpauses_its_transport_so_tls_shutdown_can_finish(
    gateway,
):
    """A TLS shutdown has to read the member's close_notify."""
    watch = gateway.client(limits=Limits(changes_max=1)).watch(KEYS, after=4)
    watch.next()
    response = open_stream(gateway)
    response.send_chunk(line(9, put("/d/a", 5), put("/d/a", 6)))
    assert response.paused
    watch.close()
    assert response.dropped
    assert not response.paused


@pytest.mark.parametrize(
    "chunk", [b"<html>\n", b'{"result":{"events":[{}]}}\n', b"x" * 99]
)
def test_malformed_stream_raises_bad_response(gateway, chunk):
    client = gateway.client(limits=Limits(body_bytes_max=90))
    change = client.watch(KEYS, after=4).next()
    gateway.last.send_headers().send_chunk(chunk)
    with pytest.raises(BadResponse):
        result(change)


def test_idle_watches_fail_over_from_an_unhealthy_member(gateway):
    """All watches on one member share a single probe."""
    client = gateway.client(limits=Limits(watch_idle_seconds=30))
    changes = [client.watch(KEYS, after=4).next() for _ in range(3)]
    for request in gateway.requests:
        request.send_headers()
    gateway.clock.advance(30)
    assert [item.target for item in gateway.requests[3:]] == ["/health?exclude=NOSPACE"]
    gateway.last.reply_with(200, {"health": "true"})
    gateway.clock.advance(30)
    assert [item.target for item in gateway.requests[4:]] == ["/health?exclude=NOSPACE"]
    gateway.last.reply_with(503, {"health": "false"})
    gateway.clock.advance(0.05)
    assert gateway.endpoints[5:] == [B] * 3
    assert gateway.methods[5:] == ["watch"] * 3
    assert all(map(is_pending, changes))


def test_idle_stream_is_reopened_periodically(gateway):
    """The server may have dropped the connection without the client noticing."""
    client = gateway.client(A, limits=Limits(watch_idle_seconds=30))
    client.watch(KEYS, after=4).next()
    response = open_stream(gateway)
    for _ in range(75):
        assert not response.dropped
        gateway.clock.advance(30)
        gateway.last.reply_with(200, {"health": "true"})
    assert response.dropped
    gateway.clock.advance(0.05)
    assert gateway.methods[-1] == "watch"


def test_slow_consumer_pauses_the_stream(gateway):
    client = gateway.client(limits=Limits(changes_max=4, watch_idle_seconds=30))
    watch = client.watch(KEYS, after=0)
    first = watch.next()
    response = open_stream(gateway)
    for revision in range(1, 6):
        assert not response.paused
        response.send_chunk(line(revision, put("/d/a", revision)))
    assert response.paused
    assert summarize(first) == (1, "/d/a")
    assert (watch.revision, summarize(watch.next())) == (1, (2, "/d/a"))
    assert response.paused
    assert summarize(watch.next()) == (3, "/d/a")
    assert not response.paused


def large_change(revision):
    """Return a response with a change of 1,000 bytes, half of them the old pair."""
    pair = kv("/d/a", "x" * 496, revision)
    return line(revision, {"kv": pair, "prev_kv": pair})


def test_large_changes_pause_the_stream_until_half_of_their_bytes_are_read(gateway):
    watch = gateway.client(limits=Limits(changes_bytes_max=4000)).watch(KEYS, after=0)
    watch.next()
    response = open_stream(gateway)
    for revision in range(1, 6):
        assert not response.paused
        response.send_chunk(large_change(revision))
    assert response.paused
    assert (summarize(watch.next()), response.paused) == ((2, "/d/a"), True)
    assert (summarize(watch.next()), response.paused) == ((3, "/d/a"), False)


def test_change_above_the_limit_in_bytes_is_delivered(gateway):
    watch = gateway.client(limits=Limits(changes_bytes_max=1)).watch(KEYS, after=0)
    watch.next()
    response = open_stream(gateway)
    response.send_chunk(large_change(1) + large_change(2))
    assert response.paused
    assert (summarize(watch.next()), response.paused) == ((2, "/d/a"), False)


def test_moved_changes_count_toward_the_limit_in_bytes_until_they_are_read(gateway):
    watch = gateway.client(limits=Limits(changes_bytes_max=3000)).watch(KEYS, after=0)
    watch.next()
    response = open_stream(gateway)
    response.send_chunk(b"".join(map(large_change, (1, 2, 3))))
    watch.move_buffered(moved := deque())
    response.send_chunk(large_change(4))
    assert response.paused
    moved.clear()
    assert summarize(watch.next()) == (4, "/d/a")
    response.send_chunk(large_change(5))
    assert not response.paused


def test_moved_changes_count_toward_the_limit_that_pauses_the_stream(gateway):
    watch = gateway.client(limits=Limits(changes_max=4)).watch(KEYS, after=0)
    watch.next()
    response = open_stream(gateway)
    response.send_chunk(line(4, *(put("/d/a", revision) for revision in range(1, 5))))
    watch.move_buffered(moved := deque())
    assert ([it.revision for it in moved], response.paused) == ([2, 3, 4], False)
    response.send_chunk(line(5, put("/d/a", 5)))
    assert response.paused
    moved.clear()
    assert (summarize(watch.next()), response.paused) == ((5, "/d/a"), False)


def test_watch_is_not_up_to_date_until_its_moved_changes_are_consumed(gateway):
    watch = gateway.client(A, limits=Limits(watch_idle_seconds=30)).watch(KEYS, after=0)

    def probe():
        gateway.clock.advance(30)
        gateway.last.reply_with(200, {"health": "true"})
        return watch.current_seconds

    watch.next()
    open_stream(gateway).send_chunk(line(2, put("/d/a", 1), put("/d/a", 2)))
    watch.move_buffered(moved := deque())
    assert probe() is None
    moved.clear()
    assert probe() == 60


def test_move_buffered_leaves_an_error_for_next(gateway):
    watch = gateway.client().watch(KEYS, after=0)
    watch.next()
    changes = line(2, put("/d/a", 1), put("/d/a", 2))
    open_stream(gateway).send_chunk(changes + b"<html>\n")
    watch.move_buffered(moved := deque())
    assert [change.revision for change in moved] == [2]
    with pytest.raises(BadResponse):
        result(watch.next())


def test_watch_does_not_reconnect_while_its_buffer_is_full(gateway):
    watch = gateway.client(limits=Limits(changes_max=1)).watch(KEYS, after=0)
    watch.next()
    response = open_stream(gateway)
    response.send_chunk(line(2, put("/d/a", 1), put("/d/a", 2)))
    response.end(ConnectionLost())
    for _ in range(10):
        gateway.clock.advance(5)
    assert len(gateway.requests) == 1
    assert summarize(watch.next()) == (2, "/d/a")
    gateway.clock.advance(5)
    assert created(gateway)["start_revision"] == 3


def test_watch_reports_when_it_was_last_up_to_date(gateway):
    clock = gateway.clock
    client = gateway.client(A, limits=Limits(watch_idle_seconds=30))
    watch = client.watch(KEYS, after=4)

    def probe():
        clock.advance(30)
        gateway.last.reply_with(200, {"health": "true"})

    watch.next()
    response = open_stream(gateway, 9)  # revisions 5 to 9 may still be pending
    probe()
    assert watch.current_seconds is None
    probe()
    assert watch.current_seconds == 60
    response.send_chunk(line(12, put("/d/a", 10)))  # more events may follow
    probe()
    assert watch.current_seconds == 60
    watch.next()
    response.send_chunk(line(12, put("/d/a", 12)))
    probe()
    assert watch.current_seconds == 120
    response.send_chunk(
        line(13, put("/d/a", 13))
    )  # not consumed by the application yet
    probe()
    assert (watch.revision, watch.current_seconds) == (12, 120)
    result(watch.next())
    change = watch.next()
    response.send_chunk(line(0, canceled=True, compact_revision="1500"))
    gateway.respond(2000)
    assert watch.current_seconds == 150
    assert result(change).unwatched_seconds == 30


def test_closed_watch_leaves_no_connection_or_timer(gateway):
    client = gateway.client()
    watch = client.watch(KEYS, after=4)
    change = watch.next()
    response = open_stream(gateway)
    watch.close()
    with pytest.raises(Closed):
        result(change)
    assert response.dropped
    with pytest.raises(Closed):
        result(watch.next())
    assert not gateway.clock.getDelayedCalls()


def test_closing_the_client_closes_its_watches(gateway):
    client = gateway.client()
    received = []
    listening = client.watch(KEYS, after=4).each(received.append)
    response = open_stream(gateway)
    response.send_chunk(line(5, put("/d/a", 5)))
    assert is_pending(listening)
    client.close()
    assert result(listening) is None
    assert [item.revision for item in received] == [5]
    assert response.dropped
    assert not gateway.clock.getDelayedCalls()


def test_number_of_open_watches_is_limited(gateway):
    client = gateway.client(limits=Limits(watches_max=1))
    client.watch(KEYS, after=4).next()
    with pytest.raises(LimitExceeded):
        result(client.watch(KEYS, after=4).next())
    assert C in client.endpoints


def test_missing_heartbeats_close_a_stream_unless_it_is_paused(gateway):
    watch = gateway.client(limits=Limits(changes_max=1)).watch(KEYS, after=4)
    watch.next()
    response = FakeResponse(200, {"Kvd-Heartbeat": "true"})
    gateway.last.outcome.callback(response)
    response.send_chunk(line(6, put("/d/a", 5), put("/d/a", 6)))
    gateway.clock.advance(100)
    result(watch.next())
    gateway.clock.advance(9)
    response.send_chunk(b"\n")
    gateway.clock.advance(9)
    assert (response.dropped, watch.current_seconds) == (False, 100)
    gateway.clock.pump([1, 0.05])
    assert (response.dropped, gateway.endpoints) == (True, [A, B])
