"""Tests how a client's concurrent calls are divided into rounds."""

import pytest
from twisted.internet.defer import Deferred

from kvd.client import Closed, LimitExceeded
from kvd.client.core.combiner import Combiner
from tests.unit.client.cluster import is_pending, result
from tests.unit.client.recipes.wire import cancel


class Rounds:
    """Calls that return their argument, in rounds that the test ends."""

    def __init__(self, calls_max=100):
        self.combiner = Combiner(calls_max)
        self.started = []
        self.running = None

    def call(self, argument):
        return self.combiner.call("subject", argument, self._serve)

    def finish(self):
        self.running.callback(None)

    async def _serve(self, calls):
        self.started.append("".join(calls.values()))
        self.running = Deferred()
        await self.running
        return dict(calls)


def test_calls_during_a_round_share_the_next_one():
    rounds = Rounds()
    first, *later = map(rounds.call, "abc")
    rounds.finish()
    assert result(first) == "a"
    assert all(map(is_pending, later))
    rounds.finish()
    assert ([*map(result, later)], rounds.started) == (["b", "c"], ["a", "bc"])


def test_callers_that_call_again_at_once_stay_together():
    rounds = Rounds()
    rounds.call("a")
    for name in "bc":
        rounds.call(name).addCallback(rounds.call)
    rounds.finish()
    rounds.finish()
    assert rounds.started == ["a", "bc", "bc"]


def test_error_fails_the_calls_of_its_round_and_no_later_one():
    rounds = Rounds()
    first, second = map(rounds.call, "ab")
    rounds.running.errback(KeyError())
    rounds.finish()
    with pytest.raises(KeyError):
        result(first)
    assert result(second) == "b"


def test_round_is_canceled_only_with_its_last_call():
    rounds = Rounds()
    _, second, third = map(rounds.call, "abc")
    rounds.finish()
    cancel(second)
    assert is_pending(rounds.running)
    cancel(third)
    assert not is_pending(rounds.running)
    assert not rounds.combiner._subjects


def test_caller_may_cancel_another_call_of_the_round_that_has_just_ended():
    rounds = Rounds()
    _, second, third = map(rounds.call, "abc")
    rounds.finish()
    second.addCallback(lambda _: cancel(third))
    rounds.finish()
    assert result(second) is None
    assert not rounds.combiner._subjects


def test_number_of_waiting_calls_is_limited():
    rounds = Rounds(calls_max=2)
    *_, rejected = map(rounds.call, "abc")
    with pytest.raises(LimitExceeded, match="queued_max"):
        result(rejected)
    rounds.finish()
    assert is_pending(rounds.call("d"))


def test_retries_of_rounds_that_fail_at_once_do_not_overflow_the_stack():
    combiner, closing, errors = Combiner(1), Deferred(), []

    async def serve(_):
        if not closing.called:
            await closing
        raise Closed

    async def keep_trying():
        for _ in range(2000):
            with pytest.raises(Closed) as caught:
                await combiner.call("subject", None, serve)
            errors.append(caught.type)

    Deferred.fromCoroutine(keep_trying())
    closing.callback(None)
    assert len(errors) == 2000
