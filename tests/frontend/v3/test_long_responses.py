"""The shared memory limit for large responses, and its permits."""

from __future__ import annotations

import gc

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock

from kvd.frontend.v3 import long_responses
from kvd.frontend.v3.calls import Caller, ChunkedMessage
from kvd.frontend.v3.key_responses import list_response
from kvd.frontend.v3.long_responses import SHORT_MAX, LongResponses
from kvd.frontend.v3.permits import Permits
from kvd.net.admission.scheduler import Scheduler
from kvd.net.http.exchange import Client

LONG = SHORT_MAX + 1


class ResponseHarness:
    """
    Builds equal-sized responses. The limit allows four in total and two per client.
    """

    def __init__(self):
        self.clock = Clock()
        self.responses = LongResponses(Scheduler(self.clock), self.clock)
        self.begun = []
        self.made = {}

    def fetch(self, name, items=LONG, steps=99):
        """Request a response. The first letter of ``name`` is the client's address."""

        def make():
            for _ in range(steps):
                yield
            return ChunkedMessage(3, iter([b"abc"]))

        def begin():
            self.begun.append(name)
            return make()

        answer = self.responses.make(Caller(Client(name[0])), items, begin)
        answer.addCallback(lambda response: self.made.update({name: response}))
        return answer

    def run(self):
        self.clock.pump([0] * 9)


@pytest.fixture
def harness(monkeypatch):
    monkeypatch.setattr(
        long_responses, "RETAINED_BYTES_MAX", 4 * long_responses.ITEM_BYTES * LONG
    )
    gc.disable()  # permits must not rely on the cycle collector
    yield ResponseHarness()
    gc.enable()


def test_a_long_response_waits_until_others_are_sent(harness):
    for name in ("a1", "a2", "a3", "b1"):
        harness.fetch(name)
    harness.run()
    assert harness.begun == ["a1", "a2", "b1"]
    for name in ("a1", "b1"):
        assert b"".join(harness.made[name].chunks) == b"abc"
    harness.run()
    assert harness.begun == ["a1", "a2", "b1", "a3"]


@pytest.mark.parametrize("when", ["waiting", "being made", "unsent"])
def test_canceled_response_releases_its_memory_permit(harness, when):
    given_up = [harness.fetch(f"a{number}") for number in range(40)]
    if when != "waiting":
        harness.clock.advance(0)
    if when == "unsent":
        harness.run()
        assert len(harness.made) == 2
    for answer in given_up:
        answer.addErrback(lambda failure: failure.trap(CancelledError))
        answer.cancel()
    harness.made.clear()
    harness.run()
    harness.begun.clear()
    harness.fetch("a-last")
    harness.run()
    assert "a-last" in harness.made


def test_failed_response_releases_its_memory_permit(harness):
    def fail_later():
        yield from [None] * 9
        raise ZeroDivisionError

    def fail():
        raise ZeroDivisionError

    failures = []
    for begin in (fail, fail_later) * 9:
        answer = harness.responses.make(Caller(), LONG, begin)
        answer.addErrback(failures.append)
        harness.run()
    assert len(failures) == 18


def test_small_response_needs_no_memory_permit(harness):
    harness.fetch("a1")
    harness.fetch("a2")
    short = harness.responses.make(
        Caller(),
        SHORT_MAX,
        lambda: list_response(b"", b"\x12", [b"a"]),
    )
    assert short == b"\x12\x01a"


def test_oversized_permit_is_granted_alongside_others():
    clock = Clock()
    permits = Permits(clock, 100)
    given = []
    permits.fetch("a", 1).addCallback(given.append)
    permits.fetch("b", 1000).addCallback(given.append)
    assert len(given) == 2


def test_permit_granted_to_a_canceled_request_is_not_leaked():
    clock = Clock()
    permits = Permits(clock, 1)
    given = []
    permits.fetch("a", 1).addCallback(given.append)
    late = permits.fetch("a", 1)
    late.addErrback(lambda failure: failure.trap(CancelledError))
    given.pop().end()
    clock.callLater(0, late.cancel)  # granted, but not delivered yet
    clock.advance(0)
    permits.fetch("a", 1).addCallback(given.append)
    clock.advance(0)
    assert given
