"""A watch: each revision once and whole, whatever becomes of members and connections."""

import pytest
from twisted.internet.error import ConnectionLost

from kvd.client import BadResponse, Closed, LimitExceeded, Limits, RequestRejected
from kvd.client.v3 import Changes, Compacted, PermissionDenied, Relisted, prefix
from tests.client.cluster import A, B, C, result, waiting
from tests.client.v3.gateway import b64, deleted, kv, line

KEYS = prefix("/d/")


def put(key, revision, **fields):
    return {"kv": kv(key, f"v{revision}", revision), **fields}


def removal(key, revision):
    return {"type": "DELETE", "kv": deleted(key, revision)}


def begin(gateway, revision=None):
    """Answer the last request with a stream that has just begun."""
    revision = revision or created(gateway)["start_revision"] - 1
    response = gateway.last.begin()
    response.piece(line(revision, created=True))
    return response


def told(change):
    """The revision of changes, and their keys."""
    found = result(change)
    assert isinstance(found, Changes)
    return found.revision, *(each.kv.name for each in found.events)


def created(gateway):
    assert gateway.methods[-1] == "watch"
    return gateway.message["create_request"]


def test_a_watch_asks_for_what_follows_and_tells_of_whole_revisions(gateway):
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
    response = begin(gateway)
    assert waiting(change)
    response.piece(line(7, put("/d/a", 5), removal("/d/b", 5), put("/d/a", 7)))
    first = result(change)
    assert [(each.kv.name, each.removed) for each in first.events] == [
        ("/d/a", False),
        ("/d/b", True),
    ]
    assert watch.revision == 5
    assert told(watch.next()) == (7, "/d/a")
    assert watch.revision == 7
    assert len(gateway.asked) == 1


def test_a_watch_without_a_revision_begins_with_what_is_there_now(gateway):
    watch = gateway.client().watch("/k")
    started = watch.start()
    assert gateway.methods == ["kv/range"]
    gateway.last.break_off()
    gateway.last.break_off()
    gateway.last.break_off()
    assert watch.revision is None
    gateway.clock.advance(0.05)
    gateway.respond(30)
    assert result(started) == 30
    watch.next()
    assert created(gateway)["start_revision"] == 31


def test_what_is_told_can_be_chosen(gateway):
    client = gateway.client(namespace="/shop")
    change = client.watch("/k", after=4, previous=True, deletes=False).next()
    asked = created(gateway)
    assert (asked["key"], asked["filters"]) == (b64("/shop/k"), ["NODELETE"])
    assert asked["prev_kv"]
    event = put("/shop/k", 5, prev_kv=kv("/shop/k", "old", 3))
    begin(gateway).piece(line(5, event))
    (event,) = result(change).events
    assert (event.kv.name, event.previous.text) == ("/k", "old")


def test_lines_come_in_pieces_of_any_size(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    changes = [watch.next() for _ in range(3)]
    response = begin(gateway)
    lines = line(5, put("/d/a", 5)) + line(6, put("/d/b", 6)) + line(7, put("/d/c", 7))
    response.piece(lines[:50])
    response.piece(lines[50:-20])
    assert [each.called for each in changes] == [True, True, False]
    response.piece(lines[-20:])
    assert [told(each)[0] for each in changes] == [5, 6, 7]


def test_half_a_line_is_asked_for_again(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = begin(gateway)
    response.piece(line(5, put("/d/a", 5)) + line(6, put("/d/b", 6))[:-9])
    assert told(change) == (5, "/d/a")
    change = watch.next()
    response.end(ConnectionLost())
    gateway.clock.advance(0.05)
    assert (gateway.last.endpoint, created(gateway)["start_revision"]) == (B, 6)
    begin(gateway).piece(line(6, put("/d/b", 6)))
    assert told(change) == (6, "/d/b")


def test_a_revision_in_fragments_waits_for_its_rest(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = begin(gateway)
    response.piece(line(7, put("/d/a", 5), put("/d/a", 6), fragment=True))
    assert told(change) == (5, "/d/a")
    change = watch.next()
    response.piece(line(7, put("/d/b", 6), fragment=True))
    assert waiting(change)
    assert watch.revision == 5
    response.piece(line(7, put("/d/c", 6), put("/d/a", 7)))
    assert told(change) == (6, "/d/a", "/d/b", "/d/c")
    assert told(watch.next()) == (7, "/d/a")


def test_a_fragment_without_its_rest_is_asked_for_again(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = begin(gateway)
    response.piece(line(5, put("/d/a", 5), fragment=True))
    response.end(ConnectionLost())
    gateway.clock.advance(0.05)
    assert created(gateway)["start_revision"] == 5
    begin(gateway).piece(line(5, put("/d/a", 5), put("/d/b", 5)))
    assert told(change) == (5, "/d/a", "/d/b")


@pytest.mark.parametrize("trouble", ["refuse", "break_off", "fails", "ends", "error"])
def test_a_watch_goes_on_elsewhere_after_trouble(gateway, trouble):
    change = gateway.client().watch(KEYS, after=4).next()
    if trouble == "fails":
        error = {"grpc_code": 14, "http_code": 503, "message": "etcdserver: no leader"}
        gateway.last.answer(503, {"error": error})
    elif trouble == "ends":
        begin(gateway).end()
    elif trouble == "error":
        begin(gateway).piece(b'{"error":{"grpc_code":14,"message":"stopped"}}\n')
    else:
        getattr(gateway.last, trouble)()
    gateway.clock.advance(0.05)
    assert (gateway.last.endpoint, created(gateway)["start_revision"]) == (B, 5)
    begin(gateway).piece(line(5, put("/d/a", 5)))
    assert told(change) == (5, "/d/a")


def test_progress_moves_a_quiet_watch_on(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    watch.next()
    response = begin(gateway)
    assert watch.revision == 4
    response.piece(line(900))
    assert watch.revision == 900
    response.end(ConnectionLost())
    gateway.clock.advance(0.05)
    assert created(gateway)["start_revision"] == 901


def test_the_present_keys_take_the_place_of_compacted_changes(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = begin(gateway, 2000)
    response.piece(line(0, canceled=True, compact_revision="1500"))
    assert response.dropped, "both servers leave the connection open"
    assert (gateway.methods[-1], gateway.message["limit"]) == ("kv/range", 1000)
    gateway.respond(2000, kvs=[kv("/d/a")], more=True)
    gateway.refuse(400, 11, "etcdserver: mvcc: required revision has been compacted")
    gateway.clock.advance(0.05)
    assert created(gateway)["start_revision"] == 5
    begin(gateway).piece(line(0, canceled=True, compact_revision="2010"))
    gateway.respond(2020, kvs=[kv("/d/a")], more=True)
    gateway.respond(2025, kvs=[kv("/d/b")])
    relisted = result(change)
    assert isinstance(relisted, Relisted)
    assert [each.name for each in relisted.kvs] == ["/d/a", "/d/b"]
    assert (relisted.revision, relisted.unwatched_seconds) == (2020, None)
    watch.next()
    gateway.clock.advance(0.05)
    assert created(gateway)["start_revision"] == 2021


def test_a_compaction_is_an_error_for_a_program_that_wants_no_list(gateway):
    change = gateway.client().watch(KEYS, after=4, relist=False).next()
    begin(gateway, 2000).piece(line(0, canceled=True, compact_revision="1500"))
    with pytest.raises(Compacted):
        result(change)


def test_another_reason_of_a_cancelled_watch_is_an_error(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    text = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    for _ in range(2):
        change = watch.next()
        response = gateway.last.begin()
        response.piece(line(9, created=True, canceled=True, cancel_reason=text))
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
def test_a_refused_token_is_renewed_once(gateway, text):
    change = gateway.client(auth=("ann", "secret")).watch(KEYS, after=4).next()
    for token in ("t.1", "t.2"):
        assert gateway.methods[-1] == "auth/authenticate"
        gateway.respond(token=token)
        assert gateway.last.headers["Authorization"] == token
        assert waiting(change)
        gateway.last.begin().piece(
            line(9, created=True, canceled=True, cancel_reason=text)
        )
    with pytest.raises(RequestRejected, match=r"invalid auth token|permission denied"):
        result(change)


def test_a_running_watch_whose_token_ends_goes_on_from_what_it_knows(gateway):
    """However often that happens."""
    watch = gateway.client(auth=("ann", "secret")).watch(KEYS, after=4)
    change = watch.next()
    gateway.respond(token="t.0")
    for revision in (5, 6, 7):
        assert created(gateway)["start_revision"] == revision
        response = begin(gateway)
        response.piece(line(revision, put("/d/a", revision)))
        assert told(change) == (revision, "/d/a")
        change = watch.next()
        text = "etcdserver: revision of auth store is old"
        response.piece(line(revision, canceled=True, cancel_reason=text))
        assert gateway.methods[-1] == "auth/authenticate"
        gateway.respond(token=f"t.{revision}")
        gateway.clock.advance(0.05)
        assert gateway.last.headers["Authorization"] == f"t.{revision}"


def test_a_refusal_comes_once_and_after_what_came_before_it(gateway):
    watch = gateway.client().watch(KEYS, after=4)
    change = watch.next()
    response = begin(gateway)
    response.piece(line(7, *(put("/d/a", revision) for revision in (5, 6, 7))))
    text = "etcdserver: permission denied"
    response.piece(line(7, canceled=True, cancel_reason=text))
    assert [told(each) for each in (change, watch.next(), watch.next())] == [
        (revision, "/d/a") for revision in (5, 6, 7)
    ]
    assert len(gateway.asked) == 1
    with pytest.raises(PermissionDenied):
        result(watch.next())
    change = watch.next()
    begin(gateway).piece(line(8, put("/d/a", 8)))
    assert told(change) == (8, "/d/a")


def test_a_refusal_whose_text_does_not_come_is_not_waited_for(gateway):
    change = gateway.client(A).watch(KEYS, after=4).next()
    gateway.last.begin(400)
    gateway.clock.advance(10)
    gateway.clock.advance(1)
    assert [gateway.methods, waiting(change)] == [["watch"] * 2, True]


def test_a_watch_that_is_closed_while_it_is_paused_lets_its_connection_end(gateway):
    """Over TLS the member's last word has to be read."""
    watch = gateway.client(limits=Limits(changes_max=1)).watch(KEYS, after=4)
    watch.next()
    response = begin(gateway)
    response.piece(line(9, put("/d/a", 5), put("/d/a", 6)))
    assert response.paused
    watch.close()
    assert response.dropped
    assert not response.paused


@pytest.mark.parametrize(
    "piece", [b"<html>\n", b'{"result":{"events":[{}]}}\n', b"x" * 99]
)
def test_a_stream_of_something_else(gateway, piece):
    client = gateway.client(limits=Limits(body_bytes_max=90))
    change = client.watch(KEYS, after=4).next()
    gateway.last.begin().piece(piece)
    with pytest.raises(BadResponse):
        result(change)


def test_a_silent_member_is_left(gateway):
    """One question for each member, however many watches."""
    client = gateway.client(limits=Limits(watch_idle_seconds=30))
    changes = [client.watch(KEYS, after=4).next() for _ in range(3)]
    for request in gateway.asked:
        request.begin()
    gateway.clock.advance(30)
    assert [each.target for each in gateway.asked[3:]] == ["/health?exclude=NOSPACE"]
    gateway.last.answer(200, {"health": "true"})
    gateway.clock.advance(30)
    assert [each.target for each in gateway.asked[4:]] == ["/health?exclude=NOSPACE"]
    gateway.last.answer(503, {"health": "false"})
    gateway.clock.advance(0.05)
    assert gateway.endpoints[5:] == [B] * 3
    assert gateway.methods[5:] == ["watch"] * 3
    assert all(map(waiting, changes))


def test_a_silent_stream_is_begun_anew_now_and_then(gateway):
    """The other end of its connection may have forgotten it."""
    client = gateway.client(A, limits=Limits(watch_idle_seconds=30))
    client.watch(KEYS, after=4).next()
    response = begin(gateway)
    for _ in range(25):
        assert not response.dropped
        gateway.clock.advance(30)
        gateway.last.answer(200, {"health": "true"})
    assert response.dropped
    gateway.clock.advance(0.05)
    assert gateway.methods[-1] == "watch"


def test_a_slow_program_leaves_changes_with_the_member(gateway):
    client = gateway.client(limits=Limits(changes_max=4, watch_idle_seconds=30))
    watch = client.watch(KEYS, after=0)
    first = watch.next()
    response = begin(gateway)
    for revision in range(1, 6):
        assert not response.paused
        response.piece(line(revision, put("/d/a", revision)))
    assert response.paused
    assert told(first) == (1, "/d/a")
    assert (watch.revision, told(watch.next())) == (1, (2, "/d/a"))
    assert response.paused
    assert told(watch.next()) == (3, "/d/a")
    assert not response.paused


def test_a_slow_program_asks_for_no_more_after_a_failure(gateway):
    watch = gateway.client(limits=Limits(changes_max=1)).watch(KEYS, after=0)
    watch.next()
    response = begin(gateway)
    response.piece(line(2, put("/d/a", 1), put("/d/a", 2)))
    response.end(ConnectionLost())
    for _ in range(10):
        gateway.clock.advance(5)
    assert len(gateway.asked) == 1
    assert told(watch.next()) == (2, "/d/a")
    gateway.clock.advance(5)
    assert created(gateway)["start_revision"] == 3


def test_a_watch_says_as_of_when_nothing_is_missing(gateway):
    clock = gateway.clock
    client = gateway.client(A, limits=Limits(watch_idle_seconds=30))
    watch = client.watch(KEYS, after=4)

    def probe():
        clock.advance(30)
        gateway.last.answer(200, {"health": "true"})

    watch.next()
    response = begin(gateway, 9)  # from 5 to 9 there may be changes
    probe()
    assert watch.current_seconds is None
    probe()
    assert watch.current_seconds == 60
    response.piece(line(12, put("/d/a", 10)))  # there may be more
    probe()
    assert watch.current_seconds == 60
    watch.next()
    response.piece(line(12, put("/d/a", 12)))
    probe()
    assert watch.current_seconds == 120
    response.piece(line(13, put("/d/a", 13)))  # the program has not taken it
    probe()
    assert (watch.revision, watch.current_seconds) == (12, 120)
    result(watch.next())
    change = watch.next()
    response.piece(line(0, canceled=True, compact_revision="1500"))
    gateway.respond(2000)
    assert watch.current_seconds == 150
    assert result(change).unwatched_seconds == 30


def test_a_closed_watch_leaves_nothing_behind(gateway):
    client = gateway.client()
    watch = client.watch(KEYS, after=4)
    change = watch.next()
    response = begin(gateway)
    watch.close()
    with pytest.raises(Closed):
        result(change)
    assert response.dropped
    with pytest.raises(Closed):
        result(watch.next())
    assert not gateway.clock.getDelayedCalls()


def test_watches_end_with_their_client(gateway):
    client = gateway.client()
    heard = []
    listening = client.watch(KEYS, after=4).each(heard.append)
    response = begin(gateway)
    response.piece(line(5, put("/d/a", 5)))
    assert waiting(listening)
    client.close()
    assert result(listening) is None
    assert [each.revision for each in heard] == [5]
    assert response.dropped
    assert not gateway.clock.getDelayedCalls()


def test_watches_have_a_limit(gateway):
    client = gateway.client(limits=Limits(watches_max=1))
    client.watch(KEYS, after=4).next()
    with pytest.raises(LimitExceeded):
        result(client.watch(KEYS, after=4).next())
    assert C in client.endpoints
