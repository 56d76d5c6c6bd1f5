"""``Pending`` and ``PendingRead``, which deliver a response without a Deferred."""

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvd.base.pending import Pending, PendingRead
from tests.support.garbage import classes_in_cycles


def crash(*_):
    raise ZeroDivisionError


class Recorder:
    """Stands for everything around a read, and records the calls in order."""

    def __init__(self, serve=lambda *given: given, on_unconfirmed=lambda it, *_: it):
        self.events = events = []
        self.confirmation = Pending()
        self.read = read = PendingRead(
            self.confirmation, serve, on_unconfirmed, "caller", "request"
        )

        def recorder(name):
            return lambda outcome: events.append(
                (name, outcome.type if isinstance(outcome, Failure) else outcome)
            )

        read.on_end = lambda: events.append("ended")
        read.observer = recorder("observed")
        read.listener = recorder("response"), recorder("failure")


def test_read_is_served_once_after_its_confirmation():
    seen = Recorder()
    assert not seen.events
    seen.confirmation.finish(1)
    seen.confirmation.finish(2)
    seen.read.cancel()
    response = "caller", "request"
    assert seen.events == ["ended", ("observed", response), ("response", response)]


def test_response_that_is_built_in_steps_is_delivered_when_complete():
    steps = Deferred()
    seen = Recorder(lambda *_: steps)
    seen.confirmation.finish(1)
    assert not seen.events
    steps.callback("ok")
    assert seen.events == ["ended", ("observed", "ok"), ("response", "ok")]


@pytest.mark.parametrize("outcome", [1, Failure(TimeoutError())])
def test_exception_of_a_handler_fails_the_read(outcome):
    seen = Recorder(crash, crash)
    seen.confirmation.finish(outcome)
    error = ZeroDivisionError
    assert seen.events == ["ended", ("observed", error), ("failure", error)]


def test_read_that_is_canceled_before_its_confirmation_is_never_served():
    served = []
    seen = Recorder(lambda *given: served.append(given))
    seen.read.cancel()
    seen.confirmation.finish(1)
    assert not served
    assert seen.events == [("observed", CancelledError), "ended"]


def test_cancellation_after_the_confirmation_stops_building_the_response():
    canceled = []
    seen = Recorder(lambda *_: Deferred(canceled.append))
    seen.confirmation.finish(1)
    seen.read.cancel()
    assert canceled
    assert seen.events == [("observed", CancelledError), "ended"]


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_aborted_read_reports_the_error(is_confirmed):
    seen = Recorder(lambda *_: Deferred())
    if is_confirmed:
        seen.confirmation.finish(1)
    seen.read.abort(MemoryError())
    assert seen.events == [("observed", MemoryError), ("failure", MemoryError), "ended"]


def test_read_that_is_canceled_while_it_is_served_leaves_no_cycle():
    def serve_and_cancel():
        seen = Recorder(lambda *_: Deferred())
        seen.confirmation.finish(1)
        seen.read.cancel()

    assert classes_in_cycles(serve_and_cancel) == set()


@pytest.mark.parametrize("outcome", ["ok", Failure(TimeoutError())])
def test_exception_of_a_listener_is_logged(outcome, logged_failures):
    pending = Pending()
    pending.listener = crash, crash
    pending.finish(outcome)
    assert [failure.type for failure in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()


def test_exception_of_an_observer_reaches_the_listener():
    seen = Recorder()
    seen.read.observer = crash
    seen.confirmation.finish(1)
    assert seen.events == ["ended", ("failure", ZeroDivisionError)]


def test_exception_of_an_observer_is_logged_if_the_client_has_left(logged_failures):
    pending = Pending()
    pending.observer = crash
    pending.cancel()
    assert [failure.type for failure in logged_failures] == [ZeroDivisionError]
    logged_failures.clear()


def test_error_while_canceling_a_read_is_logged(logged_failures):
    read = PendingRead(Pending(), lambda *_: b"", lambda *_: 1 / 0, None, None)
    read.cancel()
    assert logged_failures.pop().type is ZeroDivisionError
