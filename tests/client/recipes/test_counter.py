"""A counter: each addition is made once, or reported as unknown."""

from urllib.parse import parse_qs

import pytest

from kvd.client import NoResponse, OutcomeUnknown
from kvd.client.recipes import Counter, NotANumber
from kvd.client.v2 import Unauthorized
from tests.client.cluster import A, FakeCluster, error_body, is_pending, result


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def counter(cluster):
    names = (f"u{number}" for number in range(1, 100))
    return Counter(
        cluster.client(A),
        "/hits",
        history_max=3,
        retry_seconds=5,
        unique=lambda: next(names),
    )


def respond_to_read(cluster, value, index=7):
    """Respond to the counter's linearizable read with this value."""
    assert (cluster.last.method, cluster.last.target) == (
        "GET",
        "/v2/keys/hits?quorum=true",
    )
    if value is None:
        cluster.last.reply_with(404, error_body(100))
        return
    node = {"key": "/hits", "value": value, "createdIndex": 3, "modifiedIndex": index}
    cluster.last.reply_with(200, {"action": "get", "node": node})


def last_form(cluster):
    assert (cluster.last.method, cluster.last.target) == ("PUT", "/v2/keys/hits")
    return {
        name: value for name, [value] in parse_qs(cluster.last.body.decode()).items()
    }


def accept_swap(cluster, value, prev_index, index=8):
    """Check the compare-and-swap request, and respond with success."""
    assert last_form(cluster) == {"value": value, "prevIndex": str(prev_index)}
    node = {"key": "/hits", "value": value, "createdIndex": 3, "modifiedIndex": index}
    cluster.last.reply_with(200, {"action": "compareAndSwap", "node": node})


def test_first_add_creates_the_counter_key(cluster, counter):
    adding = counter.add(5)
    respond_to_read(cluster, None)
    assert last_form(cluster) == {"value": "5 1 u1", "prevExist": "false"}
    node = {"key": "/hits", "value": "5 1 u1", "createdIndex": 3, "modifiedIndex": 3}
    cluster.last.reply_with(201, {"action": "create", "node": node})
    assert result(adding) == 5


def test_add_returns_the_new_counter_value(cluster, counter):
    adding = counter.add(-2)
    respond_to_read(cluster, "5 1 a")
    accept_swap(cluster, "3 2 a u1", 7)
    assert result(adding) == 3


def test_counter_key_stores_only_the_most_recent_operation_ids(cluster, counter):
    adding = counter.add()
    respond_to_read(cluster, "5 9 a b c")
    accept_swap(cluster, "6 10 b c u1", 7)
    assert result(adding) == 6


def test_counter_starts_from_a_plain_number_in_the_key(cluster, counter):
    adding = counter.add()
    respond_to_read(cluster, "41")
    accept_swap(cluster, "42 1 u1", 7)
    assert result(adding) == 42


def test_add_rereads_the_counter_and_retries_after_a_compare_failure(cluster, counter):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a", index=7)
    cluster.last.reply_with(412, error_body(101))
    respond_to_read(cluster, "2 2 a b", index=8)
    accept_swap(cluster, "3 3 a b u1", 8)
    assert result(adding) == 3


def test_add_retries_if_another_client_creates_the_counter_key_first(cluster, counter):
    adding = counter.add()
    respond_to_read(cluster, None)
    cluster.last.reply_with(412, error_body(105))
    respond_to_read(cluster, "2 2 a b", index=8)
    accept_swap(cluster, "3 3 a b u1", 8)
    assert result(adding) == 3


def test_increment_is_recognized_as_applied_after_a_lost_response(cluster, counter):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a")
    cluster.last.drop_connection()
    respond_to_read(cluster, "2 2 a u1", index=8)
    assert result(adding) == 2


def test_add_is_resent_unchanged_if_its_response_is_lost_and_the_key_is_unchanged(
    cluster, counter
):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a")
    cluster.last.drop_connection()
    respond_to_read(cluster, "1 1 a")
    assert is_pending(adding)
    cluster.clock.advance(0.2)
    accept_swap(cluster, "2 2 a u1", 7)
    assert result(adding) == 2


def test_add_is_counted_once_if_the_original_request_applies_after_the_resend(
    cluster, counter
):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a")
    cluster.last.drop_connection()
    respond_to_read(cluster, "1 1 a")
    cluster.clock.advance(0.2)
    cluster.last.reply_with(412, error_body(101))
    respond_to_read(cluster, "2 2 a u1", index=8)
    assert result(adding) == 2


def test_increment_is_recognized_as_applied_despite_later_increments_by_others(
    cluster, counter
):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a")
    cluster.last.drop_connection()
    respond_to_read(cluster, "4 4 u1 x y", index=10)
    respond_to_read(cluster, "4 4 u1 x y", index=10)
    assert result(adding) == 2, "the value right after this addition"


def test_add_is_retried_if_a_reread_shows_that_the_lost_request_was_not_applied(
    cluster, counter
):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a")
    cluster.last.drop_connection()
    respond_to_read(cluster, "3 3 a x y", index=9)
    respond_to_read(cluster, "3 3 a x y", index=9)
    respond_to_read(cluster, "3 3 a x y", index=9)
    accept_swap(cluster, "4 4 x y u1", 9)
    assert result(adding) == 4


def test_add_raises_outcome_unknown_if_later_adds_pushed_its_id_out_of_the_history(
    cluster, counter
):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a")
    cluster.last.drop_connection()
    respond_to_read(cluster, "5 5 w x y", index=11)
    respond_to_read(cluster, "5 5 w x y", index=11)
    with pytest.raises(OutcomeUnknown):
        result(adding)


def test_add_raises_outcome_unknown_if_its_response_is_lost_and_rereading_fails(
    cluster, counter
):
    """The addition may have been applied, and a failed read cannot rule that out."""
    adding = counter.add()
    respond_to_read(cluster, "1 1 a", index=7)
    cluster.last.drop_connection()
    respond_to_read(cluster, "4 3 a u1 b", index=9)
    cluster.clock.advance(5)
    cluster.last.refuse()
    with pytest.raises(OutcomeUnknown):
        result(adding)


def test_add_raises_outcome_unknown_if_its_response_is_lost_and_rereading_is_denied(
    cluster, counter
):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a", index=7)
    cluster.last.drop_connection()
    cluster.last.reply_with(401, error_body(110))
    with pytest.raises(OutcomeUnknown):
        result(adding)


def test_add_with_an_already_recorded_operation_id_changes_nothing(cluster, counter):
    adding = counter.add(10, operation="order-17")
    respond_to_read(cluster, "12 2 order-17 x")
    assert result(adding) == 12
    assert len(cluster.requests) == 1


def test_operation_id_is_stored_in_the_counter_key(cluster, counter):
    adding = counter.add(10, operation="order-17")
    respond_to_read(cluster, "2 1 x")
    accept_swap(cluster, "12 2 x order-17", 7)
    assert result(adding) == 12


@pytest.mark.parametrize("name", ["", "two words", " x", "x\n"])
def test_empty_or_whitespace_operation_id_is_rejected(cluster, counter, name):
    with pytest.raises(ValueError, match="space"):
        counter.add(operation=name)
    assert not cluster.requests


def test_add_that_reaches_no_member_raises_no_response_error(cluster, counter):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a")
    for _ in range(26):
        assert is_pending(adding)
        cluster.last.refuse()
        cluster.clock.advance(0.2)
    with pytest.raises(NoResponse):
        result(adding)


@pytest.mark.parametrize("responses", [True, False])
def test_add_raises_outcome_unknown_if_every_response_is_lost(
    cluster, counter, responses
):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a")
    cluster.last.drop_connection()
    while cluster.clock.seconds() < 5 + 0.3 and is_pending(adding):
        if cluster.last.method == "GET" and responses:
            respond_to_read(cluster, "1 1 a")
        elif cluster.last.method == "GET":
            cluster.last.refuse()
        else:
            cluster.last.drop_connection()
            continue
        cluster.clock.advance(0.2)
    with pytest.raises(OutcomeUnknown):
        result(adding)


def test_add_raises_outcome_unknown_if_its_response_is_lost_and_resending_fails(
    cluster, counter
):
    adding = counter.add()
    respond_to_read(cluster, "1 1 a")
    cluster.last.drop_connection()
    respond_to_read(cluster, "1 1 a")
    for _ in range(26):
        cluster.clock.advance(0.2)
        cluster.last.outcome.called or cluster.last.refuse()
    with pytest.raises(OutcomeUnknown):
        result(adding)


def test_reading_the_counter_is_retried_after_failures(cluster, counter):
    reading = counter.value()
    cluster.last.refuse()
    cluster.clock.advance(0.2)
    respond_to_read(cluster, "12 2 a b")
    assert result(reading) == 12
    reading = counter.value()
    respond_to_read(cluster, None)
    assert result(reading) == 0


@pytest.mark.parametrize("value", ["", "many", "1 many", "1.5"])
def test_non_numeric_value_raises_and_is_not_overwritten(cluster, counter, value):
    adding = counter.add()
    respond_to_read(cluster, value)
    with pytest.raises(NotANumber):
        result(adding)
    assert len(cluster.requests) == 1


def test_permission_denied_error_is_raised_to_the_caller(cluster, counter):
    adding = counter.add()
    respond_to_read(cluster, "1")
    cluster.last.reply_with(401, error_body(110))
    with pytest.raises(Unauthorized):
        result(adding)


def test_malformed_response_is_not_retried(cluster, counter):
    adding = counter.add()
    cluster.last.reply_with(200, b"hello")
    with pytest.raises(OutcomeUnknown):
        result(adding)
    adding = counter.add()
    respond_to_read(cluster, "1")
    cluster.last.reply_with(200, b"hello")
    with pytest.raises(OutcomeUnknown):
        result(adding)


def test_number_of_remembered_operation_ids_must_be_at_least_one(cluster):
    with pytest.raises(ValueError, match="history_max"):
        Counter(cluster.client(A), "/hits", history_max=0)
