"""``run_until_shutdown``. ``test_client_docs.py`` sends SIGTERM to real programs."""

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import CancelledError, Deferred, FirstError, gatherResults
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from twisted.web.client import RequestTransmissionFailed, ResponseNeverReceived

from kvd.client import v3
from kvd.client.recipes import run_until_shutdown


class Reactor(MemoryReactorClock):
    def removeSystemEventTrigger(self, _):
        self.triggers.clear()

    def shut_down(self):
        ((trigger, _, _),) = self.triggers["before"]["shutdown"]
        return trigger()


def start(work):
    reactor, results = Reactor(), []
    client = v3.Client(reactor)
    run_until_shutdown(client, lambda _: work).addBoth(results.append)
    return reactor, client, results


@pytest.mark.parametrize("result", [7, Failure(KeyError()), Failure(CancelledError())])
def test_outcome_is_passed_on_after_the_client_is_closed(result):
    reactor, client, results = start(work := Deferred())
    work.callback(result)
    reactor.advance(0)
    assert (results, client.retries.is_closed, reactor.triggers) == ([result], True, {})


@pytest.mark.parametrize("error", [CancelledError, KeyError])
def test_shutdown_waits_for_the_cleanup_and_hides_only_the_cancellation(error):
    cleanup = Deferred()

    async def work():
        try:
            await Deferred()
        except CancelledError:
            await cleanup
            raise error from None

    reactor, client, results = start(work())
    stopped = reactor.shut_down()
    reactor.advance(60)
    assert (stopped.called, client.retries.is_closed) == (False, False)
    cleanup.callback(None)
    reactor.advance(0)
    assert (stopped.called, client.retries.is_closed) == (True, True)
    assert [it and it.type for it in results] == [
        KeyError if error is KeyError else None
    ]


def test_client_stays_open_until_all_gathered_work_has_been_canceled():
    was_closed = []
    last = Deferred(lambda _: was_closed.append(client.retries.is_closed))
    work = gatherResults([Deferred(), last], consumeErrors=True)
    reactor, client, results = start(work)
    reactor.shut_down()
    reactor.advance(0)
    assert (was_closed, results) == ([False], [None])


def test_error_that_is_its_own_cause_is_no_cancellation():
    error = KeyError()
    error.__cause__ = error
    reactor, _, results = start(Deferred(lambda it: it.errback(error)))
    reactor.shut_down()
    reactor.advance(0)
    assert results[0].value is error


@pytest.mark.parametrize(
    "wrap",
    [
        lambda it: ResponseNeverReceived([it]),
        lambda it: RequestTransmissionFailed([it]),
        lambda it: FirstError(Failure(ResponseNeverReceived([it])), 0),
        lambda _: ConnectingCancelledError(IPv4Address("TCP", "127.0.0.1", 80)),
    ],
)
def test_shutdown_hides_a_wrapped_cancellation(wrap):
    work = Deferred(lambda it: it.errback(wrap(Failure(CancelledError()))))
    reactor, _, results = start(work)
    reactor.shut_down()
    reactor.advance(0)
    assert results == [None]
