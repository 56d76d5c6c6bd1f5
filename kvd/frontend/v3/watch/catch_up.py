"""
Schedules the work of watchers that are behind.

Such a watcher reads the history from its position. If that history was compacted, it
first has to prove that it has lost no event. Both run in batches, so that the number of
watchers does not decide how long the reactor is blocked.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Final

from twisted.logger import Logger, LogLevel

from kvd.errors import WatchersFailed
from kvd.frontend.v3.watch.limits import WatcherLimit
from kvd.net.admission.principals import Flow, Principal
from kvd.net.admission.scheduler import Scheduler
from kvd.store.mvcc.machine import V3

_log: Final = Logger(__name__)

SHARING_WATCHERS_MAX: Final = 16
"""
A client with at most this many watchers catches up together with other such clients,
which reads the history only once after a mass reconnect. Any other client catches up
with its own share of CPU time.
"""


class CatchUp:
    """Lets unsynced watchers read the history, with one task for each owner."""

    def __init__(self, store: V3, scheduler: Scheduler, limit: WatcherLimit) -> None:
        self._store: Final = store
        self._scheduler: Final = scheduler
        self._limit: Final = limit
        # The owners whose task is scheduled.
        self._scheduled: Final[set[Principal | None]] = set()

    def owner_for(self, principal: Principal) -> Principal | None:
        """Return whose CPU time a client's watchers catch up with; None if shared."""
        is_heavy = self._limit.count_of(principal) > SHARING_WATCHERS_MAX
        return principal if is_heavy else None

    def schedule(self, owner: Principal | None, flow: Flow) -> None:
        """Schedule an owner's unsynced watchers to catch up from the history."""
        if owner not in self._scheduled and self._store.watchers.is_catching_up(owner):
            self._scheduled.add(owner)
            self._scheduler.queue_task(
                partial(self._sync_lagging_watchers, owner, flow),
                self._scheduler.background if owner is None else flow,
            )

    def _sync_lagging_watchers(self, owner: Principal | None, flow: Flow) -> None:
        self._scheduled.remove(owner)
        try:
            self._store.watchers.notify_unsynced(owner)
        except WatchersFailed:
            _log.failure(
                "internal error while sending events to watchers; their watches were "
                "canceled",
                level=LogLevel.error,
            )
        self.schedule(owner, flow)


class ProofQueues:
    """
    Runs the proofs of each connection's watchers one at a time, in arrival order.

    Thousands of watchers can need one at once. Each of the connection's requests, such
    as a lease renewal, would otherwise wait for one step of every proof.
    """

    def __init__(self) -> None:
        # Each queue maps watchers to the functions that start their proofs. The proof
        # of the first watcher is running.
        self._queues: dict[Flow, OrderedDict[object, Callable[[], None]]] = {}

    def add(self, flow: Flow, watcher: object, start: Callable[[], None]) -> None:
        """Call ``start`` once the connection's earlier watchers have been discarded."""
        queue = self._queues.setdefault(flow, OrderedDict())
        queue[watcher] = start
        if len(queue) == 1:
            start()

    def discard(self, flow: Flow, watcher: object) -> None:
        """Remove a watcher whose proof is complete, or is no longer needed."""
        queue = self._queues.get(flow)
        if queue is None or watcher not in queue:
            return
        was_running = next(iter(queue)) is watcher
        del queue[watcher]
        if not queue:
            del self._queues[flow]
        elif was_running:
            start = next(iter(queue.values()))
            start()
