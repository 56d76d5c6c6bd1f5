"""Answers without a Deferred, on a connection and on a call."""

import pytest

from kvd.net.http.exchange import PendingResponse, Response, as_chainable

ANSWER = Response(200, b"", b"x")


@pytest.fixture
def pending():
    cancelled = []
    return PendingResponse(lambda: cancelled.append(True)), cancelled


def test_the_listener_hears_the_answer_once(pending):
    pending, cancelled = pending
    heard = []
    pending.listen(heard.append)
    pending.deliver(ANSWER)
    pending.deliver(ANSWER)
    pending.cancel()
    assert heard == [ANSWER]
    assert cancelled == [], "it was answered before"


def test_after_a_cancel_nobody_listens(pending):
    pending, cancelled = pending
    heard = []
    pending.listen(heard.append)
    pending.cancel()
    pending.deliver(ANSWER)
    assert (heard, cancelled) == ([], [True])


def test_a_deferred_stands_for_it_where_one_is_needed(pending):
    pending, _ = pending
    deferred = as_chainable(pending)
    pending.deliver(ANSWER)
    assert deferred.result is ANSWER
    assert as_chainable(ANSWER) is ANSWER


def test_the_deferred_can_be_cancelled(pending):
    pending, cancelled = pending
    deferred = as_chainable(pending)
    deferred.addErrback(lambda _: None)
    deferred.cancel()
    assert cancelled == [True]


def test_a_bug_behind_a_write_costs_its_client_alone(port, logged_failures):
    """Others wait for their answers in the same turn, and the log goes on."""
    unlucky, other = port.connect(), port.connect()
    unlucky.send("PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: a\r\n\r\n")
    other.send("PUT /v2/keys/b?value=2 HTTP/1.1\r\nHost: a\r\n\r\n")
    keys = port.site._keys
    render = keys._raft_headers
    answers = iter([ZeroDivisionError])

    def headers(index):
        for error in answers:
            raise error
        return render(index)

    keys._raft_headers = headers
    port.settle()
    assert b"500 Internal Server Error" in unlucky.said
    assert b"201 Created" in other.said
    assert [each.type for each in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()
