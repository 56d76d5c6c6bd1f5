"""Events go from the kernel to readers of a real epoll reactor, which is not installed."""

import os
from types import SimpleNamespace

import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.error import ConnectionDone
from twisted.internet.selectreactor import SelectReactor

from kvd.base.process.main_loop import dispatch_directly, measure_iterations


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
    strange._poller = poller
    for reactor in (other, strange):
        end(reactor)
    poller.close()


def test_a_turn_is_measured_from_one_poll_to_the_next():
    polled = []
    reactor = SimpleNamespace(doIteration=polled.append)
    now = iter((5.0, 5.001, 5.2))
    turns = measure_iterations(reactor, lambda: next(now))
    for delay in (0, 1.5, None):
        reactor.doIteration(delay)
    assert polled == [0, 1.5, None]
    assert dict(zip(turns.bounds, turns.counts, strict=False))[0.1] == 0
    assert turns.counts[0] == 1
    assert dict(zip(turns.bounds, turns.counts, strict=False))[0.2] == 1
