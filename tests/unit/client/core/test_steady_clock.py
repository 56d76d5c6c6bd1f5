"""The client's clock, which ignores steps of the wall clock."""

import pytest
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.task import Clock

from kvd.base.process.steady_clock import SteadyReactor, with_steady_clock
from kvd.client import use_monotonic_clock, v3


class Machine:
    """A reactor on a wall clock that can be set, and a steady clock for it."""

    def __init__(self):
        self.reactor, self.monotonic = Clock(), Clock()
        self.reactor.running = False
        self.reactor.advance(1000)
        self.clock = SteadyReactor(self.reactor, self.monotonic.seconds)

    def advance(self, seconds):
        self.monotonic.advance(seconds)
        self.reactor.advance(seconds)

    def step(self, seconds):
        self.reactor.rightNow += seconds


@pytest.mark.parametrize("step_seconds", [-60, 2])
def test_only_the_clients_timers_ignore_a_step(step_seconds):
    machine, fired = Machine(), []
    machine.clock.callLater(5, fired.append, "before")
    foreign = machine.reactor.callLater(500, list)
    machine.step(step_seconds)
    machine.clock.callLater(5, fired.append, "after")
    machine.advance(4)
    assert fired == []
    machine.advance(1)
    assert sorted(fired) == ["after", "before"]
    assert (machine.clock.seconds(), foreign.getTime()) == (1005, 1500)


def test_simulated_clock_is_used_as_it_is():
    clock = Clock()
    assert v3.Client(clock).clock is clock


def test_real_reactor_is_left_unchanged_and_its_clients_share_a_clock(monkeypatch):
    monkeypatch.setattr(SelectReactor, "installWaker", lambda _: None)
    reactor = SelectReactor()
    seconds = reactor.seconds
    assert v3.Client(reactor).clock is with_steady_clock(reactor) is not reactor
    assert reactor.seconds == seconds
    use_monotonic_clock(reactor)
    assert with_steady_clock(reactor) is reactor
