"""Creates and connects the components that all watch calls of a member share."""

from typing import Final

from kvd.frontend.v3.auth.authorization import Authorization
from kvd.frontend.v3.calls import MESSAGE_OVERHEAD_BYTES
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.watch.catch_up import CatchUp, ProofQueues
from kvd.frontend.v3.watch.event_cache import EventCache
from kvd.frontend.v3.watch.limits import WatcherLimit
from kvd.frontend.v3.watch.progress import ProgressNotifications, ProgressRequests
from kvd.frontend.v3.watch.responses import EventBlocks


class SharedState:
    """
    The components that a watch call and its watchers use.

    :param authorization: decides which watchers may start and continue.
    :ivar response_bytes_max: maximum size of a response if the client requests
        fragments.
    """

    def __init__(self, context: ServiceContext, authorization: Authorization) -> None:
        config, store, clock = context.config, context.store, context.clock
        scheduler, admission = context.scheduler, context.admission
        self.store: Final = store
        self.headers: Final = context.headers
        self.scheduler: Final = scheduler
        self.clock: Final = clock
        self.authorization: Final = authorization
        self.record_error: Final = admission.record_error
        self.ledger: Final = admission.ledger
        self.backpressure: Final = admission.backpressure
        self.response_bytes_max = config.max_request_bytes + MESSAGE_OVERHEAD_BYTES
        self.events_sent = 0

        self.limit: Final = WatcherLimit(config.watchers_max)
        self.catch_up: Final = CatchUp(store, scheduler, self.limit)
        self.proofs: Final = ProofQueues()
        self.event_cache: Final = EventCache(store, scheduler)
        self.event_blocks: Final = EventBlocks(clock, self.ledger, scheduler.background)
        self.progress_requests: Final = ProgressRequests(store, clock)
        self.progress_notifications: Final = ProgressNotifications(
            store, clock, config.watch_progress_seconds
        )
        store.auto_compacted = self.progress_notifications.on_auto_compacted

    @property
    def watcher_count(self) -> int:
        """Number of watchers."""
        return self.limit.count

    def stop(self) -> None:
        """Cancel the timers when the member shuts down."""
        self.event_blocks.stop()
        self.progress_requests.stop()
        self.progress_notifications.stop()
