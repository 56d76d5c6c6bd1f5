"""Tests publishing to a ``Topic``, its retention, and its subscriptions."""

import json
from collections import deque

import pytest
from twisted.internet.defer import gatherResults

from kvd.client import Closed, Limits, OutcomeUnknown
from kvd.client.recipes import Message, Missed, PositionLost, Topic
from kvd.client.recipes.subscription import Retention
from kvd.client.v3 import KeyValue, PermissionDenied
from tests.unit.client.recipes.wire import FAULTS, cancel, is_waiting

pytestmark = pytest.mark.slow

RETAIN = 100


@pytest.fixture
def topic(client):
    return Topic(client, "/t", retain_seconds=RETAIN)


@pytest.fixture
def publish(run, other):
    """Publish each character as a message, and return the messages."""
    topic = Topic(other, "/t", retain_seconds=RETAIN)
    return lambda texts: [Message(run(topic.publish(text)), text) for text in texts]


def receive(run, subscription, count):
    return [run(subscription.next(), 1) for _ in range(count)]


def texts(store):
    return sorted(json.loads(value)["text"] for value in store.values("/t/").values())


# -- Publishing ------------------------------------------------------------------------


def test_published_message_is_kept_for_the_retention_time(member, run, topic, store):
    offset = run(topic.publish("tea"))
    (key,) = store.values("/t/")
    member.advance(RETAIN - 1)
    assert (store.get(key).create_revision, texts(store)) == (offset, ["tea"])
    member.advance(2)
    assert store.values("/t/") == {}


def test_message_is_looked_up_after_a_lost_response(run, topic, store, wire):
    wire.plan("lose response", "refuse", skip=1)
    offset = run(topic.publish("tea"))
    (key,) = store.values("/t/")
    assert store.get(key).create_revision == offset


@pytest.mark.parametrize("faults", [["lose request"], ["lose response", "deny"]])
def test_publish_raises_outcome_unknown_if_its_message_is_not_found(
    run, topic, wire, faults
):
    wire.plan(*faults, skip=1)
    with pytest.raises(OutcomeUnknown):
        run(topic.publish("tea"))


def test_oldest_messages_are_trimmed_when_there_are_a_tenth_too_many(
    run, client, store
):
    counts = []
    for number in range(24):
        topic = Topic(client, "/t", retain_seconds=None, retain_max=20)
        run(topic.publish(f"{number:02}"))
        counts.append(len(texts(store)))
    assert counts[19:] == [20, 21, 20, 21, 20]
    assert texts(store)[0] == "04"


def test_trimming_spares_and_does_not_count_other_keys(run, client, store):
    others = {"/t/_subscribers/a": "0", "/t/nested/b": ""}
    store.put_all([*others.items(), *((f"/t/{n}", "") for n in range(300))])
    run(Topic(client, "/t", retain_max=2).publish("tea"))
    kept = store.values("/t/")
    assert (len(kept), others.items() <= kept.items()) == (4, True)


def test_publish_below_the_size_limit_reads_no_messages(run, client, store, wire):
    store.put_all((f"/t/{number}", "") for number in range(300))
    run(Topic(client, "/t", retain_max=1000).publish("tea"))
    assert wire.received_bytes < 1500


def test_failed_trim_does_not_fail_the_publish_and_is_made_up_for(
    run, client, store, wire
):
    topic = Topic(client, "/t", retain_seconds=None, retain_max=1)
    run(topic.publish("a"))
    wire.plan("refuse", skip=1)
    run(topic.publish("b"))
    assert texts(store) == ["a", "b"]
    run(gatherResults([topic.publish("c"), topic.publish("c")]))
    assert texts(store) == ["c"]


def test_trim_that_fails_halfway_leaves_no_gap(run, client, store, wire):
    keys = [f"/t/{number:02}" for number in range(70)]
    store.put_all((key, "") for key in keys)
    wire.plan("deny", skip=4)
    run(Topic(client, "/t", retain_seconds=None, retain_max=1).publish("tea"))
    assert [key for key in store.values("/t/") if key in keys] == keys[64:]


def test_burst_of_separate_topic_objects_shares_its_trims(run, client, store, wire):
    topics = [Topic(client, "/t", retain_seconds=None, retain_max=2) for _ in range(20)]
    run(gatherResults([topic.publish("tea") for topic in topics]))
    assert len(texts(store)) == 2
    assert len(wire.methods) <= 20 + 2 * 3


def test_concurrent_publishers_trim_each_of_their_topics(run, client, store):
    store.put_all((f"/{path}/{number}", "") for path in "ab" for number in range(5))
    topics = [Topic(client, path, retain_max=2) for path in ("/a", "/b")]
    run(gatherResults([topic.publish("tea") for topic in topics]))
    assert [len(store.values(path)) for path in ("/a/", "/b/")] == [2, 2]


def test_trim_is_finished_after_its_publisher_has_timed_out(
    member, run, client, store, wire
):
    store.put_all((f"/t/{number}", "") for number in range(5))
    wire.plan("pause", skip=1)
    topic = Topic(client, "/t", retain_seconds=None, retain_max=2)
    with pytest.raises(OutcomeUnknown):
        run(topic.publish("tea", timeout=1))
    wire.resume()
    member.settle()
    assert len(store.values("/t/")) == 2


@pytest.mark.parametrize(
    "kept", [{"retain_seconds": None}, {"retain_seconds": 0}, {"retain_max": 0}]
)
def test_topic_without_valid_retention_is_rejected(client, kept):
    with pytest.raises(ValueError, match="retain_"):
        Topic(client, "/t", **kept)


# -- Subscribing -----------------------------------------------------------------------


def test_subscription_starts_with_new_messages_by_default(run, topic, publish):
    publish("a")
    run((subscription := topic.subscribe()).start())
    messages = publish("b")
    assert receive(run, subscription, 1) == messages


def test_subscription_starts_after_the_given_offset(run, topic, publish):
    first, *rest = publish("abc")
    assert receive(run, topic.subscribe(after=first.offset), 2) == rest


def test_subscription_after_offset_zero_starts_with_the_oldest_message(
    run, topic, publish
):
    messages = publish("abcdefghijklmnopqrst")
    subscription = topic.subscribe(after=0)
    assert receive(run, subscription, 3) == messages[:3]
    assert subscription.position == messages[2].offset
    messages += publish("u")
    assert receive(run, subscription, 18) == messages[3:]


def moved_from(subscription):
    subscription.move_buffered(moved := deque())
    return list(moved)


def test_move_buffered_moves_the_messages_that_have_arrived(run, topic, publish, store):
    subscription = topic.subscribe()
    run(subscription.start())
    assert publish("a") == [run(subscription.next()), *moved_from(subscription)]
    store.put("/t/nested/key", "not a message")
    messages = publish("bcd")[:2]  # The last one is still in transit.
    assert moved_from(subscription) == messages
    assert subscription.position == messages[-1].offset


def test_move_buffered_moves_only_retained_messages_that_were_fetched(
    run, topic, publish
):
    messages = publish("ab")
    subscription = topic.subscribe(after=0)
    run(subscription.start())
    assert moved_from(subscription) == []
    assert [run(subscription.next()), *moved_from(subscription)] == messages


def test_retained_messages_may_exceed_the_response_limit_together(member, run, publish):
    messages = publish([f"{number:01000}" for number in range(50)])
    client = member.v3_client(limits=Limits(body_bytes_max=40_000))
    assert receive(run, Topic(client, "/t").subscribe(after=0), 50) == messages


def test_only_the_creation_of_a_direct_child_is_a_message(run, topic, store):
    store.put("/t/old", "")
    run((subscription := topic.subscribe()).start())
    store.put_all([("/t/old", "update"), ("/t/_subscribers/a", "1")])
    store.delete("/t/old")
    offset = store.put("/t/new", "plain text")
    assert receive(run, subscription, 1) == [Message(offset, "plain text")]


@pytest.mark.parametrize(
    "value", ["[]", '{"text": "a"}', '{"id": "a", "text": 1}', "[" * 100_000], ids=len
)
def test_value_in_another_format_is_delivered_as_plain_text(run, topic, store, value):
    offset = store.put("/t/a", value)
    assert receive(run, topic.subscribe(after=0), 1) == [Message(offset, value)]


def test_subscription_repeats_a_start_that_failed_in_the_background(
    run, topic, publish, wire
):
    wire.plan("deny")
    run((subscription := topic.subscribe()).start())
    messages = publish("a")
    assert receive(run, subscription, 1) == messages


@pytest.mark.parametrize(("seconds", "expected"), [(89, False), (91, True)])
def test_missed_messages_allow_for_a_clock_skew_of_a_tenth(seconds, expected):
    may_have_dropped = Retention(100, None).may_have_dropped_unread_messages
    assert may_have_dropped([], position=1, unseen_seconds=seconds) is expected


@pytest.mark.parametrize(("position", "expected"), [(4, True), (5, False)])
def test_full_topic_has_dropped_nothing_unread_while_it_has_a_message_that_was_read(
    position, expected
):
    retained = [KeyValue(b"a", create_revision=5), KeyValue(b"b", create_revision=6)]
    may_have_dropped = Retention(None, 2).may_have_dropped_unread_messages
    assert may_have_dropped(retained, position=position, unseen_seconds=0) is expected


def test_no_messages_are_reported_missed_within_the_retention_time(
    run, topic, publish, store
):
    run((subscription := topic.subscribe()).start())
    messages = publish("ab")
    store.compact()
    assert receive(run, subscription, 2) == messages
    messages = publish("c")
    assert receive(run, subscription, 1) == messages


@pytest.mark.parametrize("later", ["", "c"])
def test_messages_that_may_have_expired_are_reported_as_missed(
    member, run, topic, publish, store, later
):
    start = run((subscription := topic.subscribe()).start())
    (expired,) = publish("a")
    member.advance(RETAIN + 1)
    messages = publish(later)
    store.compact()
    missed, *rest = receive(run, subscription, 1 + len(later))
    assert (missed.after, rest) == (start, messages)
    assert expired.offset < missed.before
    assert [it.offset for it in rest] == [missed.before] * len(later)


def test_resumed_subscription_cannot_rule_out_missed_messages(
    run, topic, publish, store
):
    first, second = publish("ab")
    store.compact()
    subscription = topic.subscribe(after=first.offset)
    assert receive(run, subscription, 2) == [
        Missed(first.offset, second.offset),
        second,
    ]


@pytest.mark.parametrize(("count", "is_missed"), [(2, False), (5, True)])
def test_size_limit_causes_missed_messages_only_once_it_is_reached(
    run, client, store, count, is_missed
):
    topic = Topic(client, "/t", retain_seconds=None, retain_max=3)
    run((subscription := topic.subscribe()).start())
    for _ in range(count):
        run(topic.publish("x"))
    store.compact()
    assert isinstance(run(subscription.next()), Missed) == is_missed


def test_listed_messages_that_expire_before_they_are_read_are_reported_as_missed(
    member, run, topic, publish
):
    first, _, last = publish("abc")
    run((subscription := topic.subscribe(after=0)).start())
    member.advance(RETAIN + 1)
    messages = publish("d")
    missed = Missed(first.offset - 1, last.offset + 1)
    assert receive(run, subscription, 2) == [missed, *messages]


def test_loop_over_subscription_exits_when_it_is_closed(member, run, topic, publish):
    subscription, received = topic.subscribe(after=0), []
    messages = publish("a")
    looping = subscription.each(received.append)
    member.settle()
    subscription.close()
    assert (run(looping), received) == (None, messages)


def test_closed_subscription_delivers_nothing_more(run, topic, publish):
    publish("ab")
    run((subscription := topic.subscribe(after=0)).next())
    subscription.close()
    with pytest.raises(Closed):
        run(subscription.next())


@pytest.mark.parametrize("after", [None, 0])
def test_subscription_closed_during_start_stops_retrying(
    member, run, topic, wire, after
):
    wire.outage = "refuse"
    starting = (subscription := topic.subscribe(after=after)).start()
    subscription.close()
    with pytest.raises(Closed):
        run(starting)
    member.advance(5)
    assert len(wire.methods) == 1


@pytest.mark.parametrize("step", range(3))
def test_canceling_a_wait_at_any_step_loses_no_message(
    member, run, topic, publish, store, wire, step
):
    run((subscription := topic.subscribe()).start())
    messages = publish("ab")
    store.compact()
    wire.plan("pause", skip=step)
    waiting = subscription.next()
    member.settle()
    cancel(waiting)
    wire.resume()
    assert receive(run, subscription, 2) == messages
    assert is_waiting(member, subscription.next())


def test_permission_denied_error_is_raised_to_the_caller(run, topic, wire):
    wire.plan("deny")
    with pytest.raises(PermissionDenied):
        run(topic.subscribe(after=1).next())


# -- Durable subscriptions -------------------------------------------------------------

POSITION = "/t/_subscribers/billing"


@pytest.mark.parametrize("oldest", [True, False])
def test_new_durable_subscription_saves_where_it_starts(
    run, topic, publish, store, oldest
):
    (old,) = publish("a")
    run((subscription := topic.durable("billing", oldest=oldest)).start())
    (new,) = publish("b")
    assert store.get(POSITION).text == str(0 if oldest else old.offset)
    assert run(subscription.next()) == (old if oldest else new)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", range(5))
def test_durable_subscription_resumes_after_the_last_message_done_despite_a_fault(
    run, topic, publish, wire, fault, step
):
    messages = publish("abc")
    wire.plan(fault, skip=step)
    subscription = topic.durable("billing", oldest=True)
    for item in receive(run, subscription, 3)[:2]:
        run(subscription.done(item))
    wire.deliver_late_requests()
    assert run(topic.durable("billing").next()) == messages[2]
    wire.reset()


def test_save_that_timed_out_and_was_applied_is_not_taken_for_another_subscriber(
    run, topic, publish, store, wire
):
    first, second = publish("ab")
    run((subscription := topic.durable("billing", oldest=True)).start())
    wire.plan("lose response")
    with pytest.raises(OutcomeUnknown):
        run(subscription.done(first, timeout=0.1))
    run(subscription.done(second))
    assert store.get(POSITION).text == str(second.offset)


def test_durable_subscription_adopts_the_position_that_another_one_saved_first(
    member, run, topic, publish, store, wire
):
    first, second = publish("ab")
    wire.plan("pause", skip=1)
    waiting = topic.durable("billing").next()
    member.settle()
    store.put(POSITION, str(first.offset))
    wire.resume()
    assert run(waiting) == second


@pytest.mark.parametrize("how", ["overwritten", "forgotten"])
def test_subscription_detects_that_its_saved_position_was_changed(
    run, topic, publish, store, how
):
    publish("a")
    item = run((subscription := topic.durable("billing", oldest=True)).next())
    if how == "overwritten":
        store.put(POSITION, "1")
    else:
        run(gatherResults([topic.forget("billing"), topic.forget("billing")]))
    with pytest.raises(PositionLost, match=r"restored .* or another subscriber"):
        run(subscription.done(item))


@pytest.mark.parametrize(
    ("value", "why"), [("9000", "is ahead"), ("x", "not a number")]
)
def test_unusable_saved_position_is_rejected(run, topic, store, value, why):
    store.put(POSITION, value)
    with pytest.raises(PositionLost, match=why):
        run(topic.durable("billing").next())


@pytest.mark.parametrize("is_durable", [False, True])
def test_subscription_receives_a_message_from_before_its_first_call(
    run, topic, is_durable
):
    run(topic.publish("old"))
    subscription = topic.durable("billing") if is_durable else topic.subscribe()
    run(topic.publish("new"))
    assert run(subscription.next()).text == "new"
