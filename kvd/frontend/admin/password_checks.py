"""
Queue for password checks: few run at a time, clients take turns, wrong passwords go
last.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

from twisted.internet.defer import Deferred, fail
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from kvd.base.reactor import Reactor
from kvd.errors import Unavailable, UnavailableReason

_NICENESS = 10
_NAME_MAX = 256  # characters of a name by which checks of one user are known
_SUSPECTS_MAX = 4096  # addresses and users that had a wrong password lately
_T = TypeVar("_T")


class LowPriorityThreads:
    """
    Threads at a lower priority than the reactor's; one begins with the first call for it.

    :param threads_max: maximum number of threads.
    """

    def __init__(self, reactor: Reactor, threads_max: int) -> None:
        self._reactor = reactor
        self._pool = ThreadPool(0, threads_max, "kvd-passwords")
        self._lowered = threading.local()

    def start(self) -> None:
        self._pool.start()

    def stop(self) -> None:
        """Stop the threads, once the calls that run have ended."""
        self._pool.stop()

    def run(self, call: Callable[[], _T]) -> Deferred[_T]:
        """Run a call in a thread; fires in the reactor's thread, in a later turn."""
        done: Deferred[_T] = deferToThreadPool(
            self._reactor, self._pool, self._low, call
        )
        return done

    def _low(self, call: Callable[[], _T]) -> _T:
        if not hasattr(self._lowered, "done"):
            self._lowered.done = True
            # On Linux this lowers the priority of this thread alone; elsewhere it may fail.
            with contextlib.suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), _NICENESS)
        return call()


class Lane(NamedTuple):
    """A queue of checks: those from one address for one user name."""

    address: str
    user: str


def lane_of(address: str, user: str) -> Lane:
    """Find the lane of a user, whose name may be as long as a request."""
    return Lane(address, user[:_NAME_MAX])


class _Waiting(NamedTuple):
    call: Callable[[], Any]  # whatever the call returns
    answer: Deferred[Any]


class PasswordChecks:
    """
    Runs password checks in threads, in turns by address and user.

    ::

        lanes without a wrong password      --+
                                              +--> running_max threads
        lanes of suspects                   --+   (only while no other lane waits)

    The lanes of each kind take turns. When there is no room, the newest of the lane
    that is worst makes way: a suspect's, then one of the address or user that has most.

    :param waiting_max: maximum number of checks that wait.
    """

    def __init__(
        self, *, threads: LowPriorityThreads, running_max: int, waiting_max: int
    ) -> None:
        self._threads = threads
        self._running_max = running_max
        self._waiting_max = waiting_max
        self._running = 0
        self._waiting = 0
        self._lanes: OrderedDict[Lane, deque[_Waiting]] = OrderedDict()
        # Number of waiting checks of each address and of each user name.
        self._shares: Counter[tuple[str, str]] = Counter()
        self._suspects: OrderedDict[tuple[str, str], None] = OrderedDict()

    def __len__(self) -> int:
        """Number of checks that wait."""
        return self._waiting

    def run(self, call: Callable[[], _T], lane: Lane) -> Deferred[_T]:
        """
        Queue a check; fires with its result. Cancelling takes back one that waits.

        :raises Unavailable: there is no room.
        """
        dropped = None
        if self._waiting >= self._waiting_max:
            dropped = self._make_room(lane)
            if dropped is None:
                return fail(_no_room())

        def forget(_: Deferred[_T]) -> None:
            if check in self._lanes.get(lane, ()):
                self._take(lane, check)

        answer: Deferred[_T] = Deferred(forget)
        check = _Waiting(call, answer)
        self._lanes.setdefault(lane, deque()).append(check)
        self._waiting += 1
        self._shares.update(_marks(lane))
        self._begin()
        if dropped is not None:
            # Last: the errback may queue another check at once.
            dropped.answer.errback(_no_room())
        return answer

    def record_result(self, lane: Lane, *, right: bool) -> None:
        """Note whether a password was right; lanes with a wrong one go last."""
        for mark in _marks(lane):
            self._suspects.pop(mark, None)
            if not right:
                self._suspects[mark] = None
        while len(self._suspects) > _SUSPECTS_MAX:
            self._suspects.popitem(last=False)

    def _suspected(self, lane: Lane) -> bool:
        return any(mark in self._suspects for mark in _marks(lane))

    def _begin(self) -> None:
        while self._running < self._running_max and self._lanes:
            # The first lane that is not suspected, or else the first of all.
            lane = min(self._lanes, key=self._suspected)
            waiting = self._lanes[lane][0]
            self._take(lane, waiting)
            if lane in self._lanes:
                self._lanes.move_to_end(lane)
            self._running += 1
            self._threads.run(waiting.call).addBoth(self._ended, waiting.answer)

    def _ended(self, result: object, answer: Deferred[Any]) -> None:
        self._running -= 1
        if not answer.called:
            answer.callback(result)  # a failure, too: it goes to the errbacks
        self._begin()

    def _take(self, lane: Lane, waiting: _Waiting) -> None:
        lane_of = self._lanes[lane]
        lane_of.remove(waiting)
        self._waiting -= 1
        self._shares -= Counter(_marks(lane))
        if not lane_of:
            del self._lanes[lane]

    def _rank(self, lane: Lane) -> tuple[bool, int]:
        """Order in which lanes lose a waiting check, the highest first."""
        return self._suspected(lane), max(self._shares[mark] for mark in _marks(lane))

    def _make_room(self, lane: Lane) -> _Waiting | None:
        """Drop a waiting check of the worst lane, unless the new lane is no better."""
        suspected, share = self._rank(lane)
        if suspected and share + 1 >= max(self._shares.values()):
            return None  # no lane can be worse: a flood is not looked at lane by lane
        worst = max(self._lanes, key=self._rank)
        if self._rank(worst) <= (suspected, share + 1):
            return None
        waiting = self._lanes[worst][-1]
        self._take(worst, waiting)
        return waiting


def _marks(lane: Lane) -> tuple[tuple[str, str], tuple[str, str]]:
    """Address and user of a lane, told apart: the same name may be both."""
    return ("address", lane.address), ("user", lane.user)


def _no_room() -> Unavailable:
    return Unavailable(UnavailableReason.TOO_MANY_REQUESTS, may_take_effect=False)
