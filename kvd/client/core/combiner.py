"""
Lets a client's concurrent calls share work in which they would race each other.

Of several compare-and-swaps on one key, only one succeeds, and the others start again.
A hundred concurrent calls then take five thousand requests. After a pause, such calls
complete more slowly than new ones arrive, so the backlog never clears.

A :class:`Combiner` instead runs one *round* at a time for each subject, such as a
counter's key. A round serves the calls that were waiting when it started::

    calls     a     b  c  d          e
    rounds    [ a         ][ b c d       ][ e       ]

A call without company starts at once, and a backlog lowers the cost of each call. A
round starts after all of its calls were made, so whatever it reads is current for them.
"""

from collections.abc import Callable, Coroutine, Hashable, Mapping
from typing import Any, cast

import attrs
from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from kvd.client.errors import LimitExceeded

type Calls[T, A] = Mapping[Deferred[T], A]
"""
The calls of a round and their arguments, oldest first.

A call disappears from the mapping when its caller cancels it, so the mapping can change
at each ``await``.
"""
type Outcomes[T] = Mapping[Deferred[T], T | Failure]
"""The calls that a round has completed. The others are part of the next round."""
type Serve[T, A] = Callable[[Calls[T, A]], Coroutine[Any, Any, Outcomes[T]]]
"""Runs a round. If it raises an exception, all of its calls fail with that."""


@attrs.define(eq=False, repr=False)
class Combiner:
    """
    Combines the concurrent calls of one client that have the same subject.

    :param calls_max: the maximum number of unfinished calls for one subject.
    """

    _calls_max: int
    # Typed as Any, because each subject has its own types of arguments and results.
    _subjects: dict[Hashable, _Rounds[Any, Any]] = attrs.field(factory=dict, init=False)

    def call[A, T](
        self, subject: Hashable, argument: A, serve: Serve[T, A]
    ) -> Deferred[T]:
        """
        Add a call to the subject's next round, and fire with its result.

        Canceling the Deferred withdraws the call. A round is canceled only when all of
        its calls have been withdrawn.

        :param subject: must differ between calls whose ``serve`` is not equivalent.
        :raises LimitExceeded: via the Deferred, if too many calls are waiting.
        """
        rounds = self._subjects.get(subject)
        if rounds is None:
            rounds = _Rounds(serve, lambda: self._subjects.pop(subject))
            self._subjects[subject] = rounds
        elif (count := len(rounds.unfinished)) >= self._calls_max:
            why = f"{count} calls are already queued (Limits.queued_max)"
            return fail(LimitExceeded(why))
        return rounds.add(argument)


@attrs.define(eq=False, repr=False)
class _Rounds[T, A]:
    """
    The unfinished calls for one subject, and the round that is running.

    :param on_idle: called once, when no call is left and the last round has ended.
    """

    _serve: Serve[T, A]
    _on_idle: Callable[[], object]
    unfinished: dict[Deferred[T], A] = attrs.field(factory=dict, init=False)
    _in_round: dict[Deferred[T], A] = attrs.field(factory=dict, init=False)
    _round: Deferred[Outcomes[T]] | None = attrs.field(default=None, init=False)
    _is_starting: bool = attrs.field(default=False, init=False)

    def add(self, argument: A) -> Deferred[T]:
        call: Deferred[T] = Deferred(self._withdraw)
        self.unfinished[call] = argument
        self._start_round()
        return call

    def _withdraw(self, call: Deferred[T]) -> None:
        del self.unfinished[call]
        if call in self._in_round:
            del self._in_round[call]
            if not self._in_round and self._round is not None:
                self._round.cancel()

    def _start_round(self) -> None:
        # The rounds of a closed client end without waiting. A caller that tries again
        # each time would overflow the stack if one round started the next.
        if self._is_starting:
            return
        self._is_starting = True
        while self._round is None and self.unfinished:
            self._in_round = self.unfinished.copy()
            self._round = Deferred.fromCoroutine(self._serve(self._in_round))
            self._round.addBoth(self._finish_round)
        self._is_starting = False
        if self._round is None:
            self._on_idle()

    def _finish_round(self, outcomes: Outcomes[T] | Failure) -> None:
        calls, self._in_round = self._in_round, {}
        if isinstance(outcomes, Failure):
            outcomes = dict.fromkeys(calls, outcomes)
        # The round counts as running until all of its callers have been notified, so
        # that the calls which they make in return share the next one.
        for call, outcome in outcomes.items():
            if call in self.unfinished:
                del self.unfinished[call]
                call.callback(cast(T, outcome))  # A Failure goes to the errbacks.
        self._round = None
        self._start_round()
