"""Events go from the kernel to readers of a real epoll reactor, which is not installed."""

import os
from types import SimpleNamespace

import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.error import ConnectionDone
from twisted.internet.selectreactor import SelectReactor

from kvd.process.main_loop import (
    dispatch_directly,
    measure_turns,
    skip_idle_timers,
)


class Reader:
    """Reads an event descriptor; then does something else."""

    def __init__(self, reactor, then=lambda: None):
        self.descriptor = os.eventfd(1, os.EFD_NONBLOCK)
        self.then = then
        self.reads = 0
        self.lost = None
        reactor.addReader(self)

    def fileno(self):
        return self.descriptor

    def doRead(self):
        self.reads += 1
        os.eventfd_read(self.descriptor)
        self.then()

    def connectionLost(self, reason):
        self.lost = reason.value


def end(reactor):
    for reader in reactor.removeAll():
        os.close(reader.fileno())
    for descriptor in (reactor.waker.i, reactor.waker.o):
        os.close(descriptor)


@pytest.fixture
def reactor():
    made = EPollReactor()
    made.removeReader(made.waker)
    dispatch_directly(made)
    assert made.doIteration != made.doPoll
    yield made
    end(made)
    made._poller.close()


def test_whoever_has_something_is_read(reactor):
    first, second = Reader(reactor), Reader(reactor)
    reactor.doIteration(None)
    reactor.doIteration(0)
    reactor.doIteration(False)  # as the main loop of a reactor that stops
    assert (first.reads, second.reads) == (1, 1)


def test_one_that_another_has_removed_is_not_read(reactor):
    readers = []

    def remove_all():
        for reader in readers:
            reactor.removeReader(reader)

    readers += [Reader(reactor, remove_all), Reader(reactor, remove_all)]
    reactor.doIteration(0)
    assert sorted(reader.reads for reader in readers) == [0, 1]
    for reader in readers:
        os.close(reader.descriptor)


def fail():
    raise ZeroDivisionError


def test_one_that_fails_is_dropped_alone(reactor, logged_failures):
    broken, other = Reader(reactor, fail), Reader(reactor)
    reactor.doIteration(0)
    assert isinstance(broken.lost, ZeroDivisionError)
    assert logged_failures.pop().value is broken.lost
    assert (other.reads, other.lost) == (1, None)
    os.close(broken.descriptor)


def test_one_that_says_that_it_has_ended_is_dropped(reactor):
    reader = Reader(reactor)
    reader.doRead = ConnectionDone
    reactor.doIteration(0)
    assert isinstance(reader.lost, ConnectionDone)
    assert reader not in reactor.getReaders()
    os.close(reader.descriptor)


def test_one_that_can_be_written_too_is_read_and_written(reactor):
    both, written = Reader(reactor), []
    both.doWrite = lambda: written.append(both.reads)
    reactor.addWriter(both)
    reactor.doIteration(0)
    assert written == [1]


def test_after_one_that_cannot_even_be_dropped_the_others_have_their_turn(
    reactor, logged_failures
):
    broken, other = Reader(reactor, fail), Reader(reactor)
    broken.connectionLost = lambda reason: fail()
    with pytest.raises(ZeroDivisionError):  # the main loop logs it, and goes on
        reactor.doIteration(0)
    reactor.doIteration(0)
    assert other.reads == 1
    assert logged_failures.pop().type is ZeroDivisionError
    os.close(broken.descriptor)


def test_other_reactors_stay_as_they_are():
    other, strange = SelectReactor(), EPollReactor()
    poller = strange.__dict__.pop("_poller")
    for reactor in (other, strange):
        before = reactor.doIteration
        dispatch_directly(reactor)
        assert reactor.doIteration == before
    del strange._newTimedCalls
    for reactor in (other, strange):
        skip_idle_timers(reactor)
        assert "mainLoop" not in vars(reactor)
    strange._poller = poller
    for reactor in (other, strange):
        end(reactor)
    poller.close()


def run_turns(reactor, *turns):
    """
    Run the main loop, with one function in the place of each poll, until the reactor stops.

    :returns: for each poll its timeout, and whether timers were looked at before it.
    """
    polls, left, looks = [], list(turns), []
    run_timers = reactor.runUntilCurrent

    def poll(seconds):
        polls.append((seconds, bool(looks)))
        looks.clear()
        if left:
            left.pop(0)()
        else:
            reactor.crash()

    reactor.seconds = lambda: reactor.now
    reactor.runUntilCurrent = lambda: (looks.append(True), run_timers())
    reactor.doIteration = poll
    reactor.now = 0.0
    skip_idle_timers(reactor)
    reactor.run(installSignalHandlers=False)
    return polls


def test_timers_are_looked_at_when_one_is_new_or_due_and_not_in_between(reactor):
    fired, calls = [], []
    polls = run_turns(
        reactor,
        lambda: calls.append(reactor.callLater(10, fired.append, "first")),
        lambda: setattr(reactor, "now", 1.0),
        lambda: calls.append(reactor.callLater(1e7, fired.append, "never")),
        lambda: calls[0].reset(2),
        lambda: setattr(reactor, "now", 3.0),
        lambda: None,
    )
    assert polls[:5] == [(None, True), (10, True), (9, False), (9, True), (2, False)]
    assert fired == ["first"]
    assert polls[6] == (3600, False)


def test_a_call_from_a_thread_and_a_stop_do_not_wait_for_a_timer(reactor):
    called = []
    polls = run_turns(
        reactor,
        lambda: reactor.callLater(10, fail),
        lambda: reactor.callFromThread(called.append, "from a thread"),
        lambda: called.append("next turn"),
        reactor.stop,
    )
    assert called == ["from a thread", "next turn"]
    assert polls[-1] == (False, True)


def test_the_main_loop_logs_an_exception_and_goes_on(reactor, logged_failures):
    assert len(run_turns(reactor, fail)) == 2
    assert logged_failures.pop().type is ZeroDivisionError


def test_a_turn_is_measured_from_one_poll_to_the_next():
    polled = []
    reactor = SimpleNamespace(doIteration=polled.append)
    now = iter((5.0, 5.001, 5.2))
    turns = measure_turns(reactor, lambda: next(now))
    for delay in (0, 1.5, None):
        reactor.doIteration(delay)
    assert polled == [0, 1.5, None]
    assert dict(zip(turns.bounds, turns.counts, strict=False))[0.1] == 0
    assert turns.counts[0] == 1
    assert dict(zip(turns.bounds, turns.counts, strict=False))[0.2] == 1
