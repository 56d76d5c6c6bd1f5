"""
What all watch calls of a member share: limits, encoded events and timers.

Many watchers get the same events, so those are encoded once. Catching up and progress
notifications run in batches for all watchers, so that their number does not decide how
long the reactor is blocked.
"""

from abc import ABC, abstractmethod
from collections import Counter, OrderedDict
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger, LogLevel

from kvd.errors import WatchersFailed
from kvd.frontend.v3.auth.authorization import Authorization
from kvd.frontend.v3.calls import (
    MESSAGE_OVERHEAD_BYTES,
)
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.watch.responses import (
    EventBlocks,
    encode_block,
)
from kvd.net.admission.principals import Flow, Principal
from kvd.net.admission.shared_limit import SharedLimit

_log: Final = Logger(__name__)

SHORT_CHANGES: Final = 2_000
"""Maximum number of changes that are encoded in one reactor iteration."""

SHORT_BYTES: Final = 16 << 10
"""
Maximum total size of the changes that are encoded as watch events without yielding to
the reactor. Each watcher gets its own copy of those.
"""

PREVIOUS_COST_BYTES: Final = 128
"""
The CPU cost of looking up an event's ``prev_kv``, expressed as the equivalent number of
bytes to encode, which is the unit of ``Scheduler.has_time_left``.
"""

PROGRESS_SECONDS: Final = 0.01
"""
Interval between checks of pending watch progress requests.

A progress response is also delayed this long after a watcher is canceled, because
etcd's Go client fails if it arrives sooner.
"""

WATCHER_BATCH_MAX: Final = 1000
"""Maximum number of watchers checked, resumed or canceled in one reactor iteration."""

SHARING_WATCHERS_MAX: Final = 16
"""
A client with at most this many watchers catches up together with other such clients,
which reads the history only once after a mass reconnect. Any other client catches up
with its own share of CPU time.
"""


class BaseCall(ABC):
    """What the shared state needs from a call."""

    @abstractmethod
    def send_progress(self, checks_max: int) -> int:
        """Respond to a progress request, and return the number of checks made."""


class BaseWatcher(ABC):
    """What the shared state needs from a watcher."""

    def __init__(self, principal: Principal) -> None:
        self.principal: Final = principal

    @abstractmethod
    def send_progress(self) -> None:
        """Send a progress notification if the watcher is up to date."""

    @abstractmethod
    def start_proof(self) -> None:
        """Start to prove that the watcher has missed nothing in compacted history."""


class _EncodedEvents:
    """
    A cached list of changes and their encoding as watch events.

    :ivar first_revision: the store's oldest revision when they were encoded.
    """

    def __init__(self) -> None:
        self.changes: list[bytes] = []
        self.events = b""
        self.first_revision = 0


class SharedState:
    """
    Tracks all of this member's watchers.

    :param authorization: decides which watchers may start and continue.
    :ivar response_bytes_max: maximum size of a response if the client requests
        fragments.
    """

    def __init__(self, context: ServiceContext, authorization: Authorization) -> None:
        config = context.config
        self.store = context.store
        self.headers = context.headers
        self.scheduler = context.scheduler
        self.clock = context.clock
        self.authorization = authorization
        self.response_bytes_max = config.max_request_bytes + MESSAGE_OVERHEAD_BYTES
        self._progress_seconds = config.watch_progress_seconds
        self.watcher_limit = SharedLimit(config.watchers_max)
        self.record_error = context.admission.record_error
        self.ledger = context.admission.ledger
        self.backpressure = context.admission.backpressure
        self.events_sent = 0
        self.watchers_by_principal: Counter[Principal] = Counter()
        self.proofs: Final = _ProofQueues()
        # The owners of lagging watchers for which a catch-up task is scheduled.
        self._catching_up: set[Principal | None] = set()
        # Calls that have a pending progress request.
        self._progress_requests: dict[BaseCall, None] = {}
        self._progress_timer: IDelayedCall | None = None
        # Maps watchers with ``progress_notify`` to the time of their last response,
        # oldest first.
        self._last_sent: dict[BaseWatcher, float] = {}
        self._notify_timer: IDelayedCall | None = None
        # An automatic compaction that reaches this revision makes them all due.
        self._notify_at_revision = 0
        self._due_count = 0  # how many, from the oldest, are due for that reason
        self.store.auto_compacted = self._on_auto_compacted
        # The most recently encoded events, cached because the next watcher often needs
        # the same ones. There is one entry without ``prev_kv`` and one with it.
        self._last_encoded = _EncodedEvents()
        self._last_encoded_with_previous = _EncodedEvents()
        self.event_blocks = EventBlocks(
            self.clock, self.ledger, self.scheduler.background
        )

    # -- Used by BaseCall -------------------------------------------------------------

    @property
    def watcher_count(self) -> int:
        """Number of watchers."""
        return self.watcher_limit.used

    def release_watcher(self, watcher: BaseWatcher, address: str) -> None:
        """Stop counting a watcher against ``watchers-max``."""
        self.watcher_limit.release(address, 1)
        self._last_sent.pop(watcher, None)
        self.watchers_by_principal[watcher.principal] -= 1
        if not self.watchers_by_principal[watcher.principal]:
            del self.watchers_by_principal[watcher.principal]
        if not self.watchers_by_principal:
            self.event_blocks.clear()

    def catch_up_owner(self, principal: Principal) -> Principal | None:
        """Return whose CPU time a client's watchers catch up with; None if shared."""
        is_heavy = self.watchers_by_principal[principal] > SHARING_WATCHERS_MAX
        return principal if is_heavy else None

    def schedule_catch_up(self, owner: Principal | None, flow: Flow) -> None:
        """Schedule an owner's unsynced watchers to catch up from the history."""
        if owner not in self._catching_up and self.store.watchers.is_catching_up(owner):
            self._catching_up.add(owner)
            self.scheduler.queue_task(
                partial(self._sync_lagging_watchers, owner, flow),
                self.scheduler.background if owner is None else flow,
            )

    def _sync_lagging_watchers(self, owner: Principal | None, flow: Flow) -> None:
        self._catching_up.remove(owner)
        try:
            self.store.watchers.notify_unsynced(owner)
        except WatchersFailed:
            _log.failure(
                "internal error while sending events to watchers; their watches were "
                "canceled",
                level=LogLevel.error,
            )
        self.schedule_catch_up(owner, flow)

    def encode_events(self, changes: list[bytes], *, previous: bool) -> bytes | None:
        """
        Encode changes as watch events, or return None if that would block the reactor.

        :param previous: whether to include ``prev_kv``.
        """
        last = self._last_encoded_with_previous if previous else self._last_encoded
        # Do not reuse the cached events after a compaction, which may have removed the
        # ``prev_kv`` values in them.
        first_revision = (
            self.store.watchers.oldest_watchable_revision if previous else 0
        )
        if changes == last.changes and first_revision == last.first_revision:
            return last.events
        if len(changes) > SHORT_CHANGES or (
            previous
            and not self.scheduler.has_time_left(len(changes) * PREVIOUS_COST_BYTES)
        ):
            return None
        # Check the size first, or every watcher would encode part of a large list.
        size = 0
        for change in changes:
            size += len(change)
            if size > SHORT_BYTES:
                return None
        before: list[bytes | None] = []
        if previous:
            before = [self.store.watchers.previous_record(it) for it in changes]
            if size + sum([len(record or b"") for record in before]) > SHORT_BYTES:
                return None
        last.events = encode_block(changes, before)
        last.changes, last.first_revision = changes, first_revision
        return last.events

    # -- progress ----------------------------------------------------------------------

    def queue_progress_request(self, call: BaseCall) -> None:
        """Queue a call's progress request, to be checked again shortly."""
        self._progress_requests[call] = None
        self._schedule_progress_check()

    def drop_progress_request(self, call: BaseCall) -> None:
        """Drop the pending progress request of a call that has ended."""
        self._progress_requests.pop(call, None)

    def _schedule_when_synced(
        self, seconds: float, send: Callable[[], None]
    ) -> IDelayedCall:
        """Call ``send`` after a delay, as soon as no events are awaiting delivery."""
        guarded = partial(_send_progress_or_log_failure, send)
        return self.clock.callLater(
            seconds, self.store.watchers.call_when_delivered, guarded
        )

    def _schedule_progress_check(self) -> None:
        if self._progress_timer is None:
            self._progress_timer = self._schedule_when_synced(
                PROGRESS_SECONDS, self._check_progress_requests
            )

    def _check_progress_requests(self) -> None:
        """
        Check a batch of progress requests. Those still pending go to the back of the
        queue.
        """
        self._progress_timer = None
        left = WATCHER_BATCH_MAX
        for call in list(islice(self._progress_requests, WATCHER_BATCH_MAX)):
            if left <= 0:
                break
            self._progress_requests.pop(call, None)
            left -= call.send_progress(left)
        if self._progress_requests:
            self._schedule_progress_check()

    def enable_progress_notify(self, watcher: BaseWatcher, position: int) -> None:
        """
        Send a watcher progress notifications whenever it has been idle for the
        interval, or automatic compaction approaches its ``position``.
        """
        self._notify_at_revision = min(self._notify_at_revision, position)
        self._last_sent[watcher] = self.clock.seconds()
        if self._notify_timer is None:
            pause = self._progress_seconds / 10
            self._notify_timer = self._schedule_when_synced(
                pause, self._notify_progress
            )

    def _on_auto_compacted(self) -> None:
        """
        Send progress early, so that idle watchers can resume in the retained history.

        Near the quota, compactions are frequent. One notification for each half of the
        history is enough.
        """
        store, timer = self.store, self._notify_timer
        if store.compacted_revision >= self._notify_at_revision:
            self._notify_at_revision = (store.compacted_revision + store.revision) // 2
            self._due_count = len(self._last_sent)
            if timer is not None and timer.active():
                timer.reset(0)

    def reset_idle_time(self, watcher: BaseWatcher) -> None:
        """Restart a watcher's idle time, because it was just sent a response."""
        if self._last_sent.pop(watcher, None) is not None:
            self._last_sent[watcher] = self.clock.seconds()

    def _notify_progress(self) -> None:
        """
        Send progress notifications to a batch of idle watchers, longest idle first.
        """
        self._notify_timer = None
        before = self.clock.seconds() - self._progress_seconds
        pause = self._progress_seconds / 10
        for watcher, sent_at in list(
            islice(self._last_sent.items(), WATCHER_BATCH_MAX)
        ):
            if self._due_count:
                self._due_count -= 1
            elif sent_at > before:
                break
            watcher.send_progress()
            self.reset_idle_time(watcher)
        else:
            if len(self._last_sent) > WATCHER_BATCH_MAX:
                pause = 0.0
        if self._last_sent:
            self._notify_timer = self._schedule_when_synced(
                pause, self._notify_progress
            )

    def stop(self) -> None:
        """Cancel the timers when the member shuts down."""
        self.event_blocks.stop()
        for call in (self._progress_timer, self._notify_timer):
            if call is not None and call.active():
                call.cancel()


def _send_progress_or_log_failure(send: Callable[[], None]) -> None:
    try:
        send()
    except Exception:  # noqa: BLE001 -- a bug must not stop the member
        _log.failure("internal error while sending watch progress")


class _ProofQueues:
    """
    Runs the proofs of each connection's watchers one at a time, in arrival order.

    Thousands of watchers can need one at once. Each of the connection's requests, such
    as a lease renewal, would otherwise wait for one step of every proof.
    """

    def __init__(self) -> None:
        # The proof of the first watcher in each queue is running.
        self._queues: dict[Flow, OrderedDict[BaseWatcher, None]] = {}

    def add(self, flow: Flow, watcher: BaseWatcher) -> None:
        queue = self._queues.setdefault(flow, OrderedDict())
        queue[watcher] = None
        if len(queue) == 1:
            watcher.start_proof()

    def discard(self, flow: Flow, watcher: BaseWatcher) -> None:
        queue = self._queues.get(flow)
        if queue is None or watcher not in queue:
            return
        was_running = next(iter(queue)) is watcher
        del queue[watcher]
        if not queue:
            del self._queues[flow]
        elif was_running:
            next(iter(queue)).start_proof()
