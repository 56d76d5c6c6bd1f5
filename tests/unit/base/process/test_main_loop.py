"""Tests for direct event dispatch, using an epoll reactor that is not installed."""

import os
from types import SimpleNamespace

import pytest
from twisted.internet.error import ConnectionDone
from twisted.internet.selectreactor import SelectReactor

from kvd.base.process.main_loop import measure_iterations, use_fast_event_dispatch

EPollReactor = pytest.importorskip(
    "twisted.internet.epollreactor", reason="needs Linux", exc_type=ImportError
).EPollReactor


class Reader:
    """A reader that consumes an eventfd and then runs a callback."""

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


def close_reactor(reactor):
    for reader in reactor.removeAll():
        os.close(reader.fileno())
    for descriptor in (reactor.waker.i, reactor.waker.o):
        os.close(descriptor)


@pytest.fixture
def reactor():
    made = EPollReactor()
    made.removeReader(made.waker)
    use_fast_event_dispatch(made)
    assert made.doIteration != made.doPoll
    yield made
    close_reactor(made)
    made._poller.close()


def test_every_readable_descriptor_is_read(reactor):
    first, second = Reader(reactor), Reader(reactor)
    reactor.doIteration(None)
    reactor.doIteration(0)
    reactor.doIteration(False)  # a stopping reactor passes False
    assert (first.reads, second.reads) == (1, 1)


def test_descriptor_removed_by_an_earlier_handler_in_the_same_poll_is_not_read(reactor):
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


def test_descriptor_whose_read_raises_is_disconnected_without_affecting_others(
    reactor, logged_failures
):
    broken, other = Reader(reactor, fail), Reader(reactor)
    reactor.doIteration(0)
    assert isinstance(broken.lost, ZeroDivisionError)
    assert logged_failures.pop().value is broken.lost
    assert (other.reads, other.lost) == (1, None)
    os.close(broken.descriptor)


def test_descriptor_whose_read_reports_connection_done_is_disconnected(reactor):
    reader = Reader(reactor)
    reader.doRead = ConnectionDone
    reactor.doIteration(0)
    assert isinstance(reader.lost, ConnectionDone)
    assert reader not in reactor.getReaders()
    os.close(reader.descriptor)


def test_readable_and_writable_descriptor_is_read_then_written(reactor):
    both, written = Reader(reactor), []
    both.doWrite = lambda: written.append(both.reads)
    reactor.addWriter(both)
    reactor.doIteration(0)
    assert written == [1]


def test_other_readers_run_after_a_disconnect_handler_raises(reactor, logged_failures):
    broken, other = Reader(reactor, fail), Reader(reactor)
    broken.connectionLost = lambda reason: fail()
    with pytest.raises(ZeroDivisionError):  # the main loop would log this and continue
        reactor.doIteration(0)
    reactor.doIteration(0)
    assert other.reads == 1
    assert logged_failures.pop().type is ZeroDivisionError
    os.close(broken.descriptor)


def test_optimized_epoll_loop_is_not_installed_on_unsupported_reactors():
    other, strange = SelectReactor(), EPollReactor()
    poller = strange.__dict__.pop("_poller")
    for reactor in (other, strange):
        before = reactor.doIteration
        use_fast_event_dispatch(reactor)
        assert reactor.doIteration == before
    strange._poller = poller
    for reactor in (other, strange):
        close_reactor(reactor)
    poller.close()


def test_reactor_iteration_time_is_measured_between_polls():
    polled = []
    reactor = SimpleNamespace(doIteration=polled.append)
    now = iter((5.0, 5.001, 5.2))
    iterations = measure_iterations(reactor, lambda: next(now))
    for delay in (0, 1.5, None):
        reactor.doIteration(delay)
    assert polled == [0, 1.5, None]
    assert dict(zip(iterations.bounds, iterations.counts, strict=False))[0.1] == 0
    assert iterations.counts[0] == 1
    assert dict(zip(iterations.bounds, iterations.counts, strict=False))[0.2] == 1
