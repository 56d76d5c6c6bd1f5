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
            self._reactor, self._pool, self._run_at_low_priority, call
        )
        return done

    def _run_at_low_priority(self, call: Callable[[], _T]) -> _T:
        if not hasattr(self._lowered, "done"):
            self._lowered.done = True
            # On Linux this lowers the priority of this thread alone; elsewhere it may fail.
            with contextlib.suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), _NICENESS)
        return call()


class QueueKey(NamedTuple):
    """A queue of checks: those from one address for one user name."""

    address: str
    user: str


def queue_key_for(address: str, user: str) -> QueueKey:
    """Find the lane of a user, whose name may be as long as a request."""
    return QueueKey(address, user[:_NAME_MAX])


class _PendingCheck(NamedTuple):
    call: Callable[[], Any]  # whatever the call returns
    deferred: Deferred[Any]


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
        self._queues: OrderedDict[QueueKey, deque[_PendingCheck]] = OrderedDict()
        # Number of waiting checks of each address and of each user name.
        self._shares: Counter[tuple[str, str]] = Counter()
        self._suspects: OrderedDict[tuple[str, str], None] = OrderedDict()

    def __len__(self) -> int:
        """Number of checks that wait."""
        return self._waiting

    def run(self, call: Callable[[], _T], key: QueueKey) -> Deferred[_T]:
        """
        Queue a check; fires with its result. Cancelling takes back one that waits.

        :raises Unavailable: there is no room.
        """
        dropped = None
        if self._waiting >= self._waiting_max:
            dropped = self._evict_pending_check(key)
            if dropped is None:
                return fail(_queue_full_error())

        def cancel(_: Deferred[_T]) -> None:
            if check in self._queues.get(key, ()):
                self._dequeue(key, check)

        deferred: Deferred[_T] = Deferred(cancel)
        check = _PendingCheck(call, deferred)
        self._queues.setdefault(key, deque()).append(check)
        self._waiting += 1
        self._shares.update(_identities(key))
        self._start_pending_checks()
        if dropped is not None:
            # Last: the errback may queue another check at once.
            dropped.deferred.errback(_queue_full_error())
        return deferred

    def record_result(self, key: QueueKey, *, right: bool) -> None:
        """Note whether a password was right; lanes with a wrong one go last."""
        for identity in _identities(key):
            self._suspects.pop(identity, None)
            if not right:
                self._suspects[identity] = None
        while len(self._suspects) > _SUSPECTS_MAX:
            self._suspects.popitem(last=False)

    def _had_recent_failure(self, key: QueueKey) -> bool:
        return any(identity in self._suspects for identity in _identities(key))

    def _start_pending_checks(self) -> None:
        while self._running < self._running_max and self._queues:
            # The first lane that is not suspected, or else the first of all.
            key = min(self._queues, key=self._had_recent_failure)
            waiting = self._queues[key][0]
            self._dequeue(key, waiting)
            if key in self._queues:
                self._queues.move_to_end(key)
            self._running += 1
            self._threads.run(waiting.call).addBoth(
                self._on_check_finished, waiting.deferred
            )

    def _on_check_finished(self, result: object, deferred: Deferred[Any]) -> None:
        self._running -= 1
        if not deferred.called:
            deferred.callback(result)  # a failure, too: it goes to the errbacks
        self._start_pending_checks()

    def _dequeue(self, key: QueueKey, waiting: _PendingCheck) -> None:
        checks = self._queues[key]
        checks.remove(waiting)
        self._waiting -= 1
        self._shares -= Counter(_identities(key))
        if not checks:
            del self._queues[key]

    def _eviction_rank(self, key: QueueKey) -> tuple[bool, int]:
        """Order in which lanes lose a waiting check, the highest first."""
        return self._had_recent_failure(key), max(
            self._shares[identity] for identity in _identities(key)
        )

    def _evict_pending_check(self, key: QueueKey) -> _PendingCheck | None:
        """Drop a waiting check of the worst lane, unless the new lane is no better."""
        suspected, share = self._eviction_rank(key)
        if suspected and share + 1 >= max(self._shares.values()):
            return None  # no lane can be worse: a flood is not looked at lane by lane
        worst = max(self._queues, key=self._eviction_rank)
        if self._eviction_rank(worst) <= (suspected, share + 1):
            return None
        waiting = self._queues[worst][-1]
        self._dequeue(worst, waiting)
        return waiting


def _identities(key: QueueKey) -> tuple[tuple[str, str], tuple[str, str]]:
    """Address and user of a lane, told apart: the same name may be both."""
    return ("address", key.address), ("user", key.user)


def _queue_full_error() -> Unavailable:
    return Unavailable(UnavailableReason.TOO_MANY_REQUESTS, may_take_effect=False)
