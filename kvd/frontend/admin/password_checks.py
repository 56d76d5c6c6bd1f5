"""
Queues bcrypt password checks fairly, and limits how many run at once.

Clients with a recent failed login are served last.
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
_NAME_MAX = 256  # user names are truncated to this length in queue keys
_FAILED_LOGINS_MAX = 4096  # limit on tracked addresses and users with a failed login
_T = TypeVar("_T")


class LowPriorityThreads:
    """
    A pool of threads with a lower priority than the reactor's, started on demand.

    :param threads_max: the maximum number of threads.
    """

    def __init__(self, reactor: Reactor, threads_max: int) -> None:
        self._reactor = reactor
        self._pool = ThreadPool(0, threads_max, "kvd-passwords")
        self._lowered = threading.local()

    def start(self) -> None:
        self._pool.start()

    def stop(self) -> None:
        """Stop the threads after their current calls have returned."""
        self._pool.stop()

    def run(self, call: Callable[[], _T]) -> Deferred[_T]:
        """
        Run a function in a thread. The Deferred fires later, in the reactor thread.
        """
        done: Deferred[_T] = deferToThreadPool(
            self._reactor, self._pool, self._run_at_low_priority, call
        )
        return done

    def _run_at_low_priority(self, call: Callable[[], _T]) -> _T:
        if not hasattr(self._lowered, "done"):
            self._lowered.done = True
            # Lower this thread's priority. On Linux, setpriority() affects only the
            # given thread. On other systems, the call may fail.
            with contextlib.suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), _NICENESS)
        return call()


class QueueKey(NamedTuple):
    """Identifies the queue of password checks for one client address and user name."""

    address: str
    user: str


def queue_key_for(address: str, user: str) -> QueueKey:
    """Return the queue key for a login, truncating very long user names."""
    return QueueKey(address, user[:_NAME_MAX])


class _PendingCheck(NamedTuple):
    # typed as Any, because hashing and verifying return different types
    call: Callable[[], Any]
    deferred: Deferred[Any]


class PasswordChecks:
    """
    Runs password checks in threads, round-robin by client address and user.

    ::

        queues without a recent failed login --+
                                               +--> running_max threads
        queues with a recent failed login    --+    (only if no other queue waits)

    When too many checks are waiting, the newest check of one queue is dropped. Queues
    with a recent failed login are chosen first, and then that of the address or user
    with the most waiting checks.

    :param waiting_max: the maximum number of waiting checks.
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
        # The number of queued password checks for each client address and each user
        # name.
        self._shares: Counter[tuple[str, str]] = Counter()
        self._failed_logins: OrderedDict[tuple[str, str], None] = OrderedDict()

    def __len__(self) -> int:
        """Return the number of queued password checks."""
        return self._waiting

    def run(self, call: Callable[[], _T], key: QueueKey) -> Deferred[_T]:
        """
        Queue a password check, and return a Deferred that fires with its result.

        Canceling the Deferred removes the check if it is still waiting.

        :raises Unavailable: the queue is full.
        """
        dropped = None
        if self._waiting >= self._waiting_max:
            dropped = self._evict_pending_check(key)
            if dropped is None:
                return fail(_queue_full_error())

        def cancel(_: Deferred[_T]) -> None:
            if check in self._queues.get(key, ()):
                self._dequeue_check(key, check)

        deferred: Deferred[_T] = Deferred(cancel)
        check = _PendingCheck(call, deferred)
        self._queues.setdefault(key, deque()).append(check)
        self._waiting += 1
        self._shares.update(_address_and_user_keys(key))
        self._start_pending_checks()
        if dropped is not None:
            # Fail the dropped password check last, because its errback may queue
            # another check.
            dropped.deferred.errback(_queue_full_error())
        return deferred

    def record_login_result(self, key: QueueKey, *, is_correct: bool) -> None:
        """
        Record whether a login succeeded.

        After a failure, further password checks for the same client address or user
        name have low priority.
        """
        for identity in _address_and_user_keys(key):
            self._failed_logins.pop(identity, None)
            if not is_correct:
                self._failed_logins[identity] = None
        while len(self._failed_logins) > _FAILED_LOGINS_MAX:
            self._failed_logins.popitem(last=False)

    def _had_recent_failed_login(self, key: QueueKey) -> bool:
        return any(
            identity in self._failed_logins for identity in _address_and_user_keys(key)
        )

    def _start_pending_checks(self) -> None:
        while self._running < self._running_max and self._queues:
            # Serve the first queue whose client has no recent failed login, or else the
            # first queue.
            key = min(self._queues, key=self._had_recent_failed_login)
            waiting = self._queues[key][0]
            self._dequeue_check(key, waiting)
            if key in self._queues:
                self._queues.move_to_end(key)
            self._running += 1
            self._threads.run(waiting.call).addBoth(
                self._on_check_finished, waiting.deferred
            )

    def _on_check_finished(self, result: object, deferred: Deferred[Any]) -> None:
        self._running -= 1
        if not deferred.called:
            deferred.callback(result)  # callback() passes a Failure on to the errbacks
        self._start_pending_checks()

    def _dequeue_check(self, key: QueueKey, waiting: _PendingCheck) -> None:
        checks = self._queues[key]
        checks.remove(waiting)
        self._waiting -= 1
        self._shares -= Counter(_address_and_user_keys(key))
        if not checks:
            del self._queues[key]

    def _eviction_rank(self, key: QueueKey) -> tuple[bool, int]:
        """
        Return a sort key for choosing the queue that loses a password check on
        overflow.

        The queue with the highest key loses its newest check.
        """
        return self._had_recent_failed_login(key), max(
            self._shares[identity] for identity in _address_and_user_keys(key)
        )

    def _evict_pending_check(self, key: QueueKey) -> _PendingCheck | None:
        """
        Drop a queued password check to make space for a new one from the client
        ``key``.

        Return None instead if the queue to drop from would be that of ``key`` itself.
        """
        suspected, share = self._eviction_rank(key)
        if suspected and share + 1 >= max(self._shares.values()):
            # Reject the new password check without scanning all queues. Its client
            # recently failed to log in, and already has about as many waiting checks as
            # any other.
            return None
        worst = max(self._queues, key=self._eviction_rank)
        if self._eviction_rank(worst) <= (suspected, share + 1):
            return None
        waiting = self._queues[worst][-1]
        self._dequeue_check(worst, waiting)
        return waiting


def _address_and_user_keys(key: QueueKey) -> tuple[tuple[str, str], tuple[str, str]]:
    """
    Return the keys under which a client's address and its user name are counted.

    Each is tagged with its kind, so that a user named like an address is counted
    separately.
    """
    return ("address", key.address), ("user", key.user)


def _queue_full_error() -> Unavailable:
    return Unavailable(UnavailableReason.TOO_MANY_REQUESTS, may_take_effect=False)
