"""
Makes watchers wait for their connection while memory is short.

One write can notify thousands of watchers at once. If each of them queued its events,
clients that read at full speed would be shed for the member's own burst. See
``docs/design/admission.rst``.
"""

from functools import partial
from typing import Final

from kvd.net.admission.memory_ledger import MemoryLedger
from kvd.net.admission.principals import Flow, Task
from kvd.net.admission.scheduler import Scheduler

BACKLOG_MAX: Final = 3
"""The queued tasks and writes of a connection at which its watchers must wait."""

# A resumed watcher may send only in a later task, so the backlog cannot end a batch.
_RESUMED_MAX: Final = 8


class Backpressure:
    """
    The watchers that wait for their connections' backlogs, in order of arrival.

    :ivar expected_bytes: an estimate for the responses that queued tasks are encoding.
        The ledger learns of those only when it is too late to wait.
    """

    def __init__(self, scheduler: Scheduler, ledger: MemoryLedger) -> None:
        self._scheduler: Final = scheduler
        self._ledger: Final = ledger
        self._waiting: Final[dict[Flow, dict[Task, None]]] = {}
        self._scheduled: Final[set[Flow]] = set()
        self.expected_bytes = 0

    def applies_to(self, flow: Flow) -> bool:
        """Return whether a watcher must :meth:`wait` before it starts on an event."""
        ledger = self._ledger
        if 2 * (ledger.used_bytes + self.expected_bytes) <= ledger.budget_bytes:
            return False
        backlog = len(flow.tasks) - int(flow in self._scheduled)
        if flow.send_backlog is not None:
            backlog += flow.send_backlog()
        return backlog >= BACKLOG_MAX

    def wait(self, flow: Flow, resume: Task) -> None:
        """Call ``resume`` once the connection's backlog has shrunk."""
        self._waiting.setdefault(flow, {})[resume] = None
        self.check(flow)

    def cancel(self, flow: Flow, resume: Task) -> None:
        """Withdraw a call of :meth:`wait`, if it is still pending."""
        waiting = self._waiting.get(flow)
        if waiting is not None:
            waiting.pop(resume, None)
            if not waiting:
                del self._waiting[flow]

    def check(self, flow: Flow) -> None:
        """Look at a connection's backlog again, after its queued tasks have run."""
        if flow in self._waiting and flow not in self._scheduled:
            self._scheduled.add(flow)
            self._scheduler.queue_task(partial(self._resume, flow), flow)

    def _resume(self, flow: Flow) -> None:
        self._scheduled.remove(flow)
        for _ in range(_RESUMED_MAX):
            if flow not in self._waiting or self.applies_to(flow):
                break
            resume = next(iter(self._waiting[flow]))
            self.cancel(flow, resume)
            resume()
        # Otherwise only unsent data is in the way, and its next write calls ``check``.
        if flow.tasks or not self.applies_to(flow):
            self.check(flow)
