"""
Encodes a short list of changes once for all the watchers that receive it.

The store notifies the watchers of a key one after another, so the next watcher often
needs the same events. Longer lists are encoded in steps, by ``responses``.
"""

from typing import Final

from kvd.frontend.v3.watch.responses import encode_block
from kvd.net.admission.scheduler import Scheduler
from kvd.store.mvcc.machine import V3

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


class _EncodedEvents:
    """
    A cached list of changes and their encoding as watch events.

    :ivar first_revision: the store's oldest revision when they were encoded.
    """

    def __init__(self) -> None:
        self.changes: list[bytes] = []
        self.events = b""
        self.first_revision = 0


class EventCache:
    """Keeps the most recently encoded events, without ``prev_kv`` and with it."""

    def __init__(self, store: V3, scheduler: Scheduler) -> None:
        self._store: Final = store
        self._scheduler: Final = scheduler
        self._last: Final = _EncodedEvents()
        self._last_with_previous: Final = _EncodedEvents()

    def encode(self, changes: list[bytes], *, previous: bool) -> bytes | None:
        """
        Encode changes as watch events, or return None if that would block the reactor.

        :param previous: whether to include ``prev_kv``.
        """
        last = self._last_with_previous if previous else self._last
        # Do not reuse the cached events after a compaction, which may have removed the
        # ``prev_kv`` values in them.
        first_revision = (
            self._store.watchers.oldest_watchable_revision if previous else 0
        )
        if changes == last.changes and first_revision == last.first_revision:
            return last.events
        if len(changes) > SHORT_CHANGES or (
            previous
            and not self._scheduler.has_time_left(len(changes) * PREVIOUS_COST_BYTES)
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
            before = [self._store.watchers.previous_record(it) for it in changes]
            if size + sum([len(record or b"") for record in before]) > SHORT_BYTES:
                return None
        last.events = encode_block(changes, before)
        last.changes, last.first_revision = changes, first_revision
        return last.events
