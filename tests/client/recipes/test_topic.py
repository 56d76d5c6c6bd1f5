"""Tests publishing, subscribing, retention and missed-message notices of ``Topic``."""

import json
from urllib.parse import parse_qs

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.client import Closed, KeysError, Limits, NoResponse, OutcomeUnknown
from kvd.client.recipes import Message, Missed, PositionLost, Topic
from kvd.client.v2 import Unauthorized
from tests.client.cluster import A, error_body, event, is_pending, result

PATH = "/v2/keys/topic"
POSITION = f"{PATH}/_subscribers/bill"


@pytest.fixture
def client(cluster):
    return cluster.client(A, limits=Limits(watch_idle_seconds=30))


@pytest.fixture
def topic(client):
    names = iter("abcdefgh")
    return Topic(client, "/topic", retain_seconds=100, unique=lambda: next(names))


def topic_with_retain_max(client, count):
    return Topic(client, "/topic", retain_seconds=None, retain_max=count)


def value(text, unique="a"):
    return json.dumps({"id": unique, "text": text}, separators=(",", ":"))


def node(index, text="", **more):
    found = {"key": f"/topic/{index:020}", "value": value(text or f"m{index}")}
    return {**found, "createdIndex": index, "modifiedIndex": index, **more}


def messages(*offsets):
    return [Message(offset, f"m{offset}") for offset in offsets]


def accept_creation(cluster, index, text):
    request = cluster.last
    assert (request.method, request.target) == ("POST", PATH)
    assert json.loads(parse_qs(request.body.decode())["value"][0])["text"] == text
    request.reply_with(201, {"action": "create", "node": node(index, text)})


def respond_with_listing(cluster, *offsets, index=50, target=f"{PATH}?quorum=true"):
    assert cluster.last.target == target
    top = {"key": "/topic", "dir": True, "nodes": [node(offset) for offset in offsets]}
    cluster.last.reply_with(200, {"action": "get", "node": top}, Etcd_Index=index)


def relisted(cluster, *offsets, index):
    """Report lost history to the watch, and respond with these retained messages."""
    assert "wait=true" in cluster.last.target
    cluster.last.reply_with(400, error_body(401, index=index))
    target = f"{PATH}?quorum=true&recursive=true&sorted=true"
    respond_with_listing(cluster, *offsets, index=index, target=target)


def send_event(cluster, action, changed):
    assert "wait=true" in cluster.last.target
    cluster.last.reply_with(200, {"action": action, "node": changed})


def published(cluster, *offsets):
    for offset in offsets:
        send_event(cluster, "create", node(offset))


def subscribed(cluster, topic, index=40):
    """Start a subscription for new messages only."""
    subscription = topic.subscribe()
    started = subscription.start()
    assert cluster.last.target == f"{PATH}/_now?quorum=true"
    cluster.last.reply_with(404, error_body(100, index=index))
    assert result(started) == index
    return subscription


# Publishing


def test_published_message_gets_an_offset_and_a_ttl(cluster, topic):
    publishing = topic.publish("grüße\n")
    form = parse_qs(cluster.last.body.decode())
    assert form["ttl"] == ["100"]
    accept_creation(cluster, 7, "grüße\n")
    assert result(publishing) == 7


def test_message_is_looked_up_after_a_lost_publish_response(cluster, topic):
    publishing = topic.publish("one")
    cluster.last.drop_connection()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    others = [node(6, "one", value=value("one", "z")), node(7, value=value("one"))]
    top = {"key": "/topic", "dir": True, "nodes": others}
    cluster.last.reply_with(200, {"action": "get", "node": top}, Etcd_Index=9)
    assert result(publishing) == 7


def test_publish_raises_outcome_unknown_if_the_search_for_its_message_is_denied(
    cluster, topic
):
    publishing = topic.publish("one")
    cluster.last.drop_connection()
    cluster.last.reply_with(401, error_body(110))
    with pytest.raises(OutcomeUnknown):
        result(publishing)


def test_publish_raises_outcome_unknown_if_its_message_is_not_found_afterwards(
    cluster, topic
):
    publishing = topic.publish("one")
    cluster.last.drop_connection()
    cluster.last.reply_with(404, error_body(100))
    with pytest.raises(OutcomeUnknown):
        result(publishing)
    publishing = topic.publish("one")
    cluster.last.refuse()
    with pytest.raises(NoResponse):
        result(publishing)
    publishing = topic.publish("one")
    cluster.last.reply_with(200, b"<html>")
    with pytest.raises(OutcomeUnknown):
        result(publishing)


def test_publish_trims_the_oldest_messages_before_it_completes(cluster, client):
    topic = topic_with_retain_max(client, 3)
    publishing = topic.publish("one")
    assert "ttl" not in parse_qs(cluster.last.body.decode())
    accept_creation(cluster, 9, "one")
    respond_with_listing(cluster, 9, 7, 3, 5, 1)
    for offset in (1, 3):
        assert is_pending(publishing)
        assert cluster.last.method == "DELETE"
        assert cluster.last.target.endswith(f"/{offset:020}")
        cluster.last.reply_with(404, error_body(100))
    assert result(publishing) == 9


def test_topic_is_trimmed_once_per_tenth_of_its_maximum_message_count(cluster, client):
    topic = topic_with_retain_max(client, 40)
    offset = 100

    def publish():
        nonlocal offset
        offset += 1
        publishing = topic.publish("x")
        accept_creation(cluster, offset, "x")
        return publishing

    first = publish()
    respond_with_listing(cluster, 101)
    assert result(first) == 101
    for _ in range(3):
        assert result(publish()) == offset
    publishing = publish()
    assert is_pending(publishing)
    respond_with_listing(cluster, *range(65, 106))
    assert cluster.last.target.endswith("/" + "65".zfill(20))
    cluster.last.reply_with(200, event("delete"))
    assert result(publishing) == 105
    assert result(publish()) == 106


def test_trims_run_one_at_a_time_and_a_failed_trim_is_retried(cluster, client):
    topic = topic_with_retain_max(client, 3)
    first = topic.publish("a")
    second = topic.publish("b")
    posts = list(cluster.requests)
    posts[0].reply_with(201, {"action": "create", "node": node(5)})
    posts[1].reply_with(201, {"action": "create", "node": node(6)})
    assert len(cluster.requests) == 3
    cluster.last.refuse()
    assert result(first) == 5
    assert is_pending(second)
    respond_with_listing(cluster, 5, 6)
    assert result(second) == 6


@pytest.mark.parametrize(
    "kept", [(None, None), (0, None), (None, 0), (10, -1), (-1, 10)]
)
def test_topic_without_valid_retention_is_rejected(client, kept):
    seconds, count = kept
    with pytest.raises(ValueError, match=r"topic needs retain_seconds|retain_\w+ must"):
        Topic(client, "/topic", retain_seconds=seconds, retain_max=count)


# Subscribing


def test_subscription_starts_with_new_messages_by_default(cluster, topic):
    subscription = subscribed(cluster, topic, index=40)
    first = subscription.next()
    assert cluster.last.target.endswith("wait=true&waitIndex=41&recursive=true")
    published(cluster, 43)
    second = subscription.next()
    published(cluster, 47)
    assert [result(first), result(second)] == messages(43, 47)
    assert subscription.position == 47


def test_subscription_starts_after_the_given_offset(cluster, topic):
    subscription = topic.subscribe(after=30)
    first = subscription.next()
    assert cluster.last.target.endswith("waitIndex=31&recursive=true")
    published(cluster, 33)
    assert result(first) == Message(33, "m33")
    with pytest.raises(ValueError, match="after must"):
        topic.subscribe(after=-1)


def test_subscription_after_offset_zero_starts_with_the_oldest_message(cluster, topic):
    subscription = topic.subscribe(after=0)
    started = subscription.start()
    respond_with_listing(cluster, 9, 7, 8, index=50)
    assert result(started) == 0
    got = [result(subscription.next()) for _ in range(3)]
    assert got == messages(7, 8, 9)
    assert subscription.position == 50
    subscription.next()
    assert "waitIndex=51" in cluster.last.target
    empty = topic.subscribe(after=0)
    item = empty.next()
    cluster.last.reply_with(404, error_body(100, index=60))
    published(cluster, 61)
    assert result(item) == Message(61, "m61")


def test_subscription_ignores_events_other_than_the_creation_of_message_keys(
    cluster, topic
):
    subscription = subscribed(cluster, topic)
    item = subscription.next()
    send_event(cluster, "expire", node(41, value=None))
    send_event(cluster, "update", node(30, modifiedIndex=42))
    send_event(cluster, "set", {**node(43), "key": "/topic/sub/x"})
    send_event(cluster, "set", node(44, dir=True, value=None))
    send_event(cluster, "delete", {"key": "/topic", "dir": True, "modifiedIndex": 45})
    assert is_pending(item)
    send_event(cluster, "create", node(46, value="by hand"))
    assert result(item) == Message(46, "by hand")
    for odd in ("[]", '{"id":"a","text":3}', '{"text":"a"}', "[" * 100_000):
        item = subscription.next()
        send_event(cluster, "create", node(subscription.position + 1, value=odd))
        assert result(item).text == odd


def test_retained_messages_arrive_once_and_in_order_after_event_history_is_lost(
    cluster, topic
):
    subscription = subscribed(cluster, topic)
    items = [subscription.next()]
    published(cluster, 45)
    items.append(subscription.next())
    relisted(cluster, 99, 45, 77, index=2000)
    assert subscription.position == 77
    items.append(subscription.next())
    assert subscription.position == 2000
    items.append(subscription.next())
    assert "waitIndex=2001" in cluster.last.target
    published(cluster, 2005)
    assert [result(item) for item in items] == messages(45, 77, 99, 2005)


def test_possibly_expired_messages_are_reported_as_missed(cluster, topic):
    """The last delivered message has expired, so later ones may have expired too."""
    subscription = topic.subscribe(after=45)
    item = subscription.next()
    relisted(cluster, 99, 77, index=2000)
    assert result(item) == Missed(45, 77)
    assert subscription.position == 76
    assert [result(subscription.next()) for _ in range(2)] == messages(77, 99)
    later = topic.subscribe(after=45)
    item = later.next()
    relisted(cluster, index=2000)
    assert result(item) == Missed(45, 2001)
    assert later.position == 2000


@pytest.mark.parametrize(
    "seen",
    [
        node(45),  # it has no TTL
        {**node(45, ttl=90), "value": "of somebody who gave it another time to live"},
        node(45, ttl=15),  # with clock skew, a newer message may have expired
    ],
)
def test_missed_messages_are_reported_if_retention_cannot_rule_out_their_expiry(
    cluster, topic, seen
):
    subscription = topic.subscribe(after=45)
    item = subscription.next()
    cluster.last.reply_with(400, error_body(401, index=2000))
    top = {"key": "/topic", "dir": True, "nodes": [seen, node(77)]}
    cluster.last.reply_with(200, {"action": "get", "node": top}, Etcd_Index=2000)
    assert result(item) == Missed(45, 77)


def test_relist_reports_no_missed_messages_if_the_last_one_seen_is_far_from_expiry(
    cluster, topic
):
    subscription = topic.subscribe(after=45)
    item = subscription.next()
    cluster.last.reply_with(400, error_body(401, index=2000))
    top = {"key": "/topic", "dir": True, "nodes": [node(45, ttl=30), node(77, ttl=60)]}
    cluster.last.reply_with(200, {"action": "get", "node": top}, Etcd_Index=2000)
    assert result(item) == Message(77, "m77")


def test_no_messages_are_reported_missed_within_the_retention_time(cluster, topic):
    subscription = subscribed(cluster, topic)
    cluster.clock.advance(89)
    item = subscription.next()
    relisted(cluster, 77, index=2000)
    assert result(item) == Message(77, "m77")
    late = subscribed(cluster, topic)
    cluster.clock.advance(91)
    item = late.next()
    relisted(cluster, 77, index=2000)
    assert result(item) == Missed(40, 77)


def test_relist_reports_no_missed_messages_if_the_watch_was_recently_up_to_date(
    cluster, topic
):
    subscription = subscribed(cluster, topic)
    item = subscription.next()
    cluster.last.send_headers(200)
    poll = cluster.last
    for _ in range(9):
        cluster.clock.advance(30)
        cluster.last.reply_with(200, {"health": "true"})
    assert poll.target.endswith("waitIndex=41&recursive=true")
    cluster.clock.advance(30)
    cluster.last.reply_with(503, {"health": "false"})
    cluster.clock.advance(0.05)
    relisted(cluster, 77, index=2000)
    assert result(item) == Message(77, "m77")


def test_messages_that_may_have_expired_during_a_process_pause_are_reported_missed(
    cluster, topic
):
    """An event that arrived during a pause says nothing about later messages."""
    subscription = subscribed(cluster, topic)
    item = subscription.next()
    response = cluster.last.send_headers(200, Etcd_Index=40)
    cluster.clock.advance(200)
    found = {"action": "create", "node": node(43)}
    response.send_chunk(json.dumps(found).encode())
    response.end()
    assert result(item) == Message(43, "m43")
    item = subscription.next()
    relisted(cluster, 77, index=2000)
    assert result(item) == Missed(43, 77)


def test_no_messages_are_reported_missed_while_the_topic_is_below_its_size_limit(
    cluster, client
):
    topic = topic_with_retain_max(client, 3)
    subscription = topic.subscribe(after=45)
    item = subscription.next()
    relisted(cluster, 77, 78, index=2000)
    assert result(item) == Message(77, "m77")
    subscription = topic.subscribe(after=45)
    item = subscription.next()
    relisted(cluster, 77, 78, 79, index=2000)
    assert result(item) == Missed(45, 77)


def test_loop_over_subscription_exits_when_it_is_closed(cluster, topic):
    subscription = subscribed(cluster, topic)
    received = []

    async def listen():
        async for item in subscription:
            received.append(item)
        return "ended"

    listening = Deferred.fromCoroutine(listen())
    published(cluster, 43)
    subscription.close()
    assert result(listening) == "ended"
    assert received == messages(43)
    assert cluster.last.cancelled
    with pytest.raises(Closed):
        result(subscription.next())
    assert not cluster.clock.getDelayedCalls()

    async def again():
        return [item async for item in subscription]

    assert result(Deferred.fromCoroutine(again())) == []


def test_a_subscription_that_is_closed_delivers_nothing_more(cluster, topic):
    subscription = topic.subscribe(after=0)
    item = subscription.next()
    respond_with_listing(cluster, 7, 8)
    assert result(item) == Message(7, "m7")
    subscription.close()
    with pytest.raises(Closed):
        result(subscription.next())
    assert subscription.position == 7


@pytest.mark.parametrize("after", [None, 0])
def test_subscription_closed_during_start_stops_retrying(cluster, topic, after):
    subscription = topic.subscribe(after=after)
    started = subscription.start()
    cluster.last.refuse()
    subscription.close()
    with pytest.raises(Closed):
        result(started)
    assert not cluster.clock.getDelayedCalls()
    with pytest.raises(Closed):
        result(subscription.start())


def test_canceling_a_wait_for_the_next_message_loses_no_message(cluster, topic):
    subscription = subscribed(cluster, topic)
    item = subscription.next()
    with pytest.raises(RuntimeError):
        subscription.next()
    item.cancel()
    with pytest.raises(CancelledError):
        result(item)
    item = subscription.next()
    assert "waitIndex=41" in cluster.last.target
    published(cluster, 43)
    assert result(item) == Message(43, "m43")


def test_permission_denied_error_is_raised_to_the_caller(cluster, topic):
    for subscription in (topic.subscribe(), topic.subscribe(after=0)):
        item = subscription.next()
        cluster.last.reply_with(401, error_body(110))
        with pytest.raises(Unauthorized):
            result(item)
    for subscription in (topic.subscribe(), topic.durable("bill")):
        item = subscription.next()
        cluster.last.reply_with(200, b"<html>")
        with pytest.raises(OutcomeUnknown):
            result(item)


# Durable subscriptions


def position(cluster, text):
    assert cluster.last.target == f"{POSITION}?quorum=true"
    if text is None:
        cluster.last.reply_with(404, error_body(100, index=40))
    else:
        key = "/topic/_subscribers/bill"
        cluster.last.reply_with(200, event("get", key, text), Etcd_Index=50)


def respond_to_save(cluster, status=200, document=None, **fields):
    assert (cluster.last.method, cluster.last.target) == ("PUT", POSITION)
    form = {
        name: item[0] for name, item in parse_qs(cluster.last.body.decode()).items()
    }
    assert form == fields
    cluster.last.reply_with(status, document or event())


def test_new_durable_subscription_starts_with_new_messages_and_saves_its_position(
    cluster, topic
):
    subscription = topic.durable("bill")
    started = subscription.start()
    position(cluster, None)
    respond_to_save(cluster, value="40", prevExist="false")
    assert result(started) == 40
    assert subscription.saved == 40
    item = subscription.next()
    assert "waitIndex=41" in cluster.last.target
    published(cluster, 43)
    done = subscription.done(result(item))
    respond_to_save(cluster, value="43", prevValue="40")
    assert result(done) is None
    assert subscription.saved == 43


def test_new_durable_subscription_can_start_with_oldest_message(cluster, topic):
    subscription = topic.durable("bill", oldest=True)
    item = subscription.next()
    position(cluster, None)
    respond_to_save(cluster, value="0", prevExist="false")
    respond_with_listing(cluster, 7, 8)
    assert result(item) == Message(7, "m7")


def test_durable_subscription_resumes_from_its_saved_position(cluster, topic):
    subscription = topic.durable("bill", oldest=True)
    item = subscription.next()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    position(cluster, "43")
    assert "waitIndex=44" in cluster.last.target
    published(cluster, 45)
    assert result(item) == Message(45, "m45")


def test_durable_subscription_reports_missed_messages(cluster, topic):
    subscription = topic.durable("bill")
    item = subscription.next()
    position(cluster, "43")
    relisted(cluster, 77, index=2000)
    missed = result(item)
    assert missed == Missed(43, 77)
    done = subscription.done(missed)
    respond_to_save(cluster, value="76", prevValue="43")
    assert result(done) is None


def test_durable_subscription_adopts_the_position_that_another_one_saved_first(
    cluster, topic
):
    started = topic.durable("bill").start()
    position(cluster, None)
    respond_to_save(cluster, 412, error_body(105), value="40", prevExist="false")
    position(cluster, "38")
    assert result(started) == 38


def test_newly_saved_subscription_position_is_found_after_a_lost_response(
    cluster, topic
):
    started = topic.durable("bill").start()
    position(cluster, None)
    cluster.last.drop_connection()
    cluster.clock.advance(0.2)
    position(cluster, "40")
    assert result(started) == 40


def test_marking_a_message_done_saves_the_position_despite_failures(cluster, topic):
    subscription = topic.durable("bill")
    subscription.start()
    position(cluster, "40")
    done = subscription.done(Message(43, ""))
    later = subscription.done(Message(50, ""))
    cluster.last.drop_connection()
    cluster.clock.advance(0.2)
    respond_to_save(cluster, 412, error_body(101), value="43", prevValue="40")
    position(cluster, "43")
    assert result(done) is None
    respond_to_save(cluster, 412, error_body(101), value="50", prevValue="43")
    position(cluster, "43")
    respond_to_save(cluster, value="50", prevValue="43")
    assert result(later) is None
    request_count = len(cluster.requests)
    assert result(subscription.done(Message(47, ""))) is None
    assert len(cluster.requests) == request_count


@pytest.mark.parametrize("found", ["60", None, "x"])
def test_subscription_detects_that_another_one_overwrote_its_saved_position(
    cluster, topic, found
):
    subscription = topic.durable("bill")
    subscription.start()
    position(cluster, "40")
    done = subscription.done(Message(43, ""))
    respond_to_save(cluster, 412, error_body(101), value="43", prevValue="40")
    position(cluster, found)
    with pytest.raises(PositionLost):
        result(done)


def test_position_ahead_of_the_cluster_index_is_rejected(cluster, topic):
    """An imported position would deliver nothing until the index reached it."""
    started = topic.durable("bill").start()
    position(cluster, "51")
    with pytest.raises(PositionLost):
        result(started)


def test_non_numeric_saved_position_is_rejected(cluster, topic):
    started = topic.durable("bill").start()
    position(cluster, "x")
    with pytest.raises(PositionLost):
        result(started)
    done = topic.durable("bill").done(Message(43, ""))
    cluster.last.reply_with(401, error_body(110))
    with pytest.raises(KeysError):
        result(done)
    done = topic.durable("bill").done(Message(43, ""))
    cluster.last.reply_with(200, b"<html>")
    with pytest.raises(OutcomeUnknown):
        result(done)


def test_forgetting_a_durable_subscription_deletes_its_saved_position(cluster, topic):
    for status, document in ((200, event("delete")), (404, error_body(100))):
        forgotten = topic.forget("bill")
        assert (cluster.last.method, cluster.last.target) == ("DELETE", POSITION)
        cluster.last.reply_with(status, document)
        assert result(forgotten) is None
    with pytest.raises(ValueError, match="invalid name"):
        topic.durable("a/b")
