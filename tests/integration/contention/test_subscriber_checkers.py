"""Tests that the registry, topic and configuration checkers detect only violations."""

import pytest

from tests.integration.contention.checker_helpers import LogBuilder
from tests.integration.contention.subscriber_checkers import (
    all_caught_up,
    check_config,
    check_durable_subscription,
    check_instance_lists,
    check_messages,
    check_no_gaps,
    config_reached,
    converged,
    last_config,
)

TTL = 3


class SubscriberLogBuilder(LogBuilder):
    """Builds a worker log in which each entry is one second after the previous one."""

    def __init__(self, *alive):
        super().__init__()
        self.now = 0.0
        for who in alive:
            self.tell(who, "begun")

    def tell(self, who, what, **facts):
        self.now += 1
        self.note(who, self.now, what, **facts)

    def list(self, who, *there, index=0):
        self.tell(who, "list", of="each", there=list(there), index=index)

    def found(self, who, what="found"):
        self.tell(who, what, of="each")

    def say(self, offset, text=None):
        self.tell("s", "saying", of="t", text=text or f"m{offset}")
        self.tell("s", "said", of="t", text=text or f"m{offset}", offset=offset)

    def listen(self, who, after, *offsets, by=""):
        self.tell(who, "listens", of="t", after=after, by=by)
        for item in offsets:
            self.hear(who, item, by=by)

    def hear(self, who, offset, text=None, by=""):
        text = text or f"m{offset}"
        self.tell(who, "heard", of="t", offset=offset, text=text, by=by)

    def miss(self, who, after, before, by=""):
        self.tell(who, "missed", of="t", after=after, before=before, by=by)

    def set(self, key, value, index):
        self.tell("s", "setting", key=key, value=value)
        if index:
            self.tell("s", "set", key=key, value=value, index=index)

    def config(self, who, index, **values):
        self.tell(who, "config", index=index, values=values)

    def lists(self):
        return check_instance_lists(self.record, "each", TTL)

    def messages(self):
        return check_messages(self.record, "t")


@pytest.fixture
def builder():
    return SubscriberLogBuilder("a", "b")


# Lists


def test_checker_accepts_an_unlisted_service_instance_whose_registration_was_lost(
    builder,
):
    builder.found("a")
    builder.list("a", "a")
    builder.found("b")
    builder.list("a", "a", "b")
    builder.list("b", "a", "b")
    builder.found("b", "lost")
    builder.found("b")
    builder.list("a", "a")  # a sees the loss late
    builder.list("a", "a", "b")
    assert builder.lists() == []


def test_registered_instance_missing_from_list_is_detected(builder):
    builder.found("b")
    builder.list("a", "a", "b")
    builder.list("a", "a")
    builder.list("a", "a", "b")
    builder.list("b", "a", "b")
    assert "does not know it" in builder.lists()[0]


@pytest.mark.parametrize(("registered_at", "violations"), [(5, 1), (7, 0)])
def test_instance_may_be_unlisted_only_before_its_registration(
    builder, registered_at, violations
):
    builder.tell("b", "registered", of="each", index=registered_at)
    builder.list("a", "a", "b", index=5)
    builder.list("a", "a", index=6)
    builder.list("a", "a", "b", index=7)
    builder.list("b", "a", "b", index=7)
    assert len(builder.lists()) == violations


def test_checker_accepts_a_service_list_without_paused_leaving_or_dead_instances(
    builder,
):
    builder.found("a")
    builder.found("b")
    builder.list("a", "a", "b", "c", "d")
    builder.found("d", "leaves")
    builder.list("a", "a", "b", "c")
    builder.tell("c", "begun")
    builder.found("c")
    builder.kill("c", builder.now)
    builder.list("a", "a", "b")
    builder.stall("b", builder.now - 1, builder.now + 5)
    builder.now += 2
    builder.list("a", "a")
    assert not any("does not know" in item for item in builder.lists())


def test_dead_instance_that_stays_in_list_is_detected(builder):
    builder.list("b", "a", "b", "c")
    builder.kill("c", builder.now)
    builder.now += TTL + 11
    builder.list("b", "a", "b")
    builder.list("a", "a", "b")
    assert builder.lists() == []
    builder.list("a", "a", "b", "c")
    builder.now += TTL + 20
    builder.list("a", "a", "b")
    assert "c is dead, and a saw it" in builder.lists()[0]


def test_checker_detects_a_repeated_or_incorrect_list_of_service_instances(builder):
    builder.list("a", "a", "b")
    assert not converged(builder.record, "each")
    builder.list("b", "a", "b")
    assert converged(builder.record, "each")
    builder.found("a", "leaves")
    builder.list("b", "b")
    assert builder.lists() == [], "the list is valid until an instance leaves"
    builder.list("b", "b")
    assert "told twice" in builder.lists()[0]
    other = SubscriberLogBuilder("a")
    other.list("a", "a", "x")
    assert "the lists" in other.lists()[0]


# Messages


def test_checker_accepts_a_subscription_that_starts_at_any_offset(builder):
    for item in (5, 7, 9):
        builder.say(item)
    builder.tell("s", "saying", of="t", text="who knows")
    builder.listen("a", 4, 5, 7, 9)
    builder.hear("a", 11, "who knows")
    builder.listen("b", 5, 7)
    builder.listen("c", 0, 7, 9)
    builder.miss("b", 7, 12)
    assert builder.messages() == []


@pytest.mark.parametrize(
    ("after", "offsets"), [(4, (5, 9)), (4, (5, 9, 7)), (4, (5, 7, 7, 9)), (0, (5, 9))]
)
def test_skipped_or_repeated_messages_are_detected(builder, after, offsets):
    for item in (5, 7, 9):
        builder.say(item)
    builder.listen("a", after, *offsets)
    assert "hear" in builder.messages()[0]


def test_checker_detects_a_received_message_that_was_never_published(builder):
    builder.say(5)
    builder.listen("a", 4)
    builder.hear("a", 5, "m6")
    builder.hear("a", 7)
    assert len(builder.messages()) == 2


def test_message_skipped_without_being_reported_as_missed_is_detected(builder):
    for item in (5, 7, 9):
        builder.say(item)
    builder.listen("a", 4)
    builder.miss("a", 5, 9)
    builder.hear("a", 9)
    assert "did not hear [5]" in builder.messages()[0]


def test_checker_detects_missed_messages_in_a_topic_with_unlimited_retention(builder):
    builder.miss("a", 3, 5)
    builder.say(5)
    assert check_no_gaps(builder.record, "t") == []
    builder.miss("a", 5, 9)
    assert len(check_no_gaps(builder.record, "t")) == 1


def test_subscribers_count_as_caught_up_once_all_have_reached_the_last_message(builder):
    builder.say(5)
    builder.say(7)
    builder.listen("a", 4, 5, 7)
    builder.listen("b", 6)
    builder.listen("a", 4, 5, by="n")
    assert not all_caught_up(builder.record, "t", set())
    builder.miss("b", 6, 8)
    assert all_caught_up(builder.record, "t", set())
    assert not all_caught_up(builder.record, "t", {"n"})
    builder.listen("b", 6, 7, by="n")
    assert all_caught_up(builder.record, "t", {"n"})


def durable_violations(builder, resumed, *, received=(9,)):
    for item in (5, 7, 9):
        builder.say(item)
    builder.listen("a", 4, 5, 7, by="n")
    builder.tell("a", "finishing", by="n", position=5)
    builder.tell("a", "finished", by="n", position=5)
    builder.tell("a", "finishing", by="n", position=7)
    builder.listen("b", resumed, *received, by="n")
    return check_durable_subscription(builder.record, "t", "n")


def test_checker_accepts_a_subscription_that_resumes_at_its_last_or_pending_ack(
    builder,
):
    assert durable_violations(builder, 7) == []
    assert durable_violations(SubscriberLogBuilder(), 5, received=(7, 9)) == []


@pytest.mark.parametrize(
    ("resumed", "output"), [(9, "skips"), (4, "goes back"), (8, "skips")]
)
def test_durable_subscription_resuming_at_wrong_position_is_detected(
    builder, resumed, output
):
    assert output in durable_violations(builder, resumed)[0]


def test_message_missed_by_durable_subscription_is_detected(builder):
    builder.say(5)
    builder.say(7)
    builder.listen("a", 4, 7, by="n")
    assert "never heard 5" in check_durable_subscription(builder.record, "t", "n")[0]


# Configurations


def test_checker_accepts_config_snapshots_that_match_the_store_at_their_index(
    builder,
):
    builder.set("k", "1", 5)
    builder.set("k", "2", 0)
    builder.set("k", None, 7)
    builder.config("a", 4)
    builder.config("a", 5, k="1")
    builder.config("a", 6, k="2")
    builder.config("a", 7)
    builder.config("b", 9)
    assert check_config(builder.record) == []
    assert last_config(builder.record, "a") == {}


@pytest.mark.parametrize(
    ("index", "values"), [(4, {"k": "1"}), (5, {}), (8, {"k": "1"}), (9, {"x": "1"})]
)
def test_checker_detects_a_config_snapshot_that_differs_from_the_store_at_its_index(
    builder, index, values
):
    builder.set("k", "1", 5)
    builder.set("k", None, 7)
    builder.config("a", index, **values)
    assert len(check_config(builder.record)) == 1


def test_non_increasing_config_index_is_detected(builder):
    builder.config("a", 5)
    builder.config("b", 4)
    builder.config("a", 5)
    assert "went from 5 to 5" in check_config(builder.record)[0]


def test_config_counts_as_converged_once_all_processes_have_seen_the_last_write(
    builder,
):
    builder.set("k", "1", 5)
    builder.set("k", None, 9)  # a delete of a missing key, which creates no event
    builder.tell("a", "config reached", index=5)
    assert not config_reached(builder.record)
    builder.tell("b", "config reached", index=6)
    assert config_reached(builder.record)
