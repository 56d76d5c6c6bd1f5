"""
Decides when the clients of a migrated store can stop writing, and what to compare then.

Nothing here sends a request or reads a clock. ``migrator`` reports what it has seen.
"""

from collections.abc import Iterable
from enum import Enum, auto
from math import inf
from typing import Final, NamedTuple

ATTEMPTS_MAX: Final = 3
_NOT_POLLED: Final = (2**63, -1)


class WrittenKeys:
    """
    The keys written to the target since the last full comparison started.

    It holds either all of them, within its limits, or none.
    """

    def __init__(self) -> None:
        self._keys: set[bytes] = set()
        self._keys_max = self._bytes_left = 0
        self.is_complete = False

    def restart(self, keys_max: int, bytes_max: int) -> None:
        """Start with no keys, and track up to this number and total size of them."""
        self._keys, self.is_complete = set(), True
        self._keys_max, self._bytes_left = keys_max, bytes_max

    def add(self, keys: Iterable[bytes]) -> None:
        if not self.is_complete:
            return
        new = set(keys) - self._keys
        self._keys |= new
        self._bytes_left -= sum(map(len, new))
        if len(self._keys) > self._keys_max or self._bytes_left < 0:
            self.invalidate()

    def invalidate(self) -> None:
        """Stop tracking, so that the next comparison has to read all keys."""
        self._keys, self.is_complete = set(), False

    def in_order(self) -> list[bytes] | None:
        """Return the sorted keys, or None if any key may have been written."""
        return sorted(self._keys) if self.is_complete else None


class Poll(NamedTuple):
    """
    What has happened on the source since the previous poll.

    :ivar is_still: True if the target has all changes, and none of them was a put.
    :ivar is_unchanged: True if the source's revision is the same.
    """

    is_still: bool
    is_unchanged: bool


class ReplicationLag:
    """
    How far the target is behind the source, according to the watch and to polls.

    :ivar applied: the source revision or index up to which the target has all changes.
    :ivar behind: number of source revisions or indexes that the target lacks.
    :ivar peak: the highest ``behind`` since the target last caught up, and at least 1.
    :ivar is_following: True while a watch delivers the source's changes.
    :ivar is_in_sync: True once a poll has found that the target has all changes.
    """

    def __init__(self) -> None:
        self.applied = self.behind = 0
        self.peak = 1
        self.is_following = self.is_in_sync = False
        self._is_idle = False  # True while the watch has delivered nothing to write.
        # True once the backlog has stopped shrinking. If the source is busy, the
        # backlog never becomes empty.
        self._is_steady = False
        self._previous_size = inf
        # True if a source key was put (not just deleted) since the last poll.
        self._has_put = False
        # The source's revision and ``applied``, both as of the previous poll.
        self._last_poll = _NOT_POLLED

    @property
    def has_caught_up(self) -> bool:
        """True if the target has all changes, or its lag has stopped shrinking."""
        return self.is_in_sync or self._is_steady

    def full_comparison_started(self, position: int) -> None:
        self.applied = position
        self.is_in_sync = self._is_steady = False

    def watch_started(self) -> None:
        self.is_following = self._is_idle = True
        self._last_poll, self._previous_size = _NOT_POLLED, inf

    def backlog_received(self, position: int, size: int, *, has_put: bool) -> None:
        """Record that ``size`` changes, up to ``position``, are about to be written."""
        self._is_idle = False
        self._has_put |= has_put
        # The target is catching up as long as each backlog is smaller than the previous
        # one. Compare only those that reach the source's latest known revision, because
        # the size of older ones says nothing about the remaining lag.
        polled_position, _ = self._last_poll
        is_recent = position >= polled_position
        self._is_steady |= is_recent and size >= self._previous_size
        self._previous_size = size if is_recent else inf

    def backlog_written(self, position: int) -> None:
        self.applied, self._is_idle = position, True

    def watch_closed(self) -> None:
        self.is_following = self._is_idle = False

    def polled(self, position: int) -> Poll:
        """Record the source's current revision or index."""
        seen_position, seen_applied = self._last_poll
        self._last_poll = position, self.applied
        # Treat an idle watch as caught up even if the source's index is higher. The v2
        # index also counts writes to hidden keys, which watches do not report.
        is_quiet = self._is_idle and self.applied == seen_applied
        self.behind = 0 if is_quiet else max(0, position - self.applied)
        self.peak = max(self.behind, self.peak) if self.behind else 1
        has_all = self._is_idle and (is_quiet or self.applied >= seen_position)
        self.is_in_sync |= has_all
        is_still, self._has_put = has_all and not self._has_put, False
        return Poll(is_still, is_unchanged=position == seen_position)


class Phase(Enum):
    """The phases of a store's migration, in order. A migration never goes back."""

    COPYING = auto()
    PREPARING = auto()
    """The switchover is requested, and starts when every store is ready for it."""
    SWITCHING = auto()
    """Writers have been asked to stop. The phase lasts until the stores are equal."""


class Switchover:
    """
    The phase of one store's migration, and the rules that depend on it.

    :ivar always_compares_all: True if the final comparison reads all keys, and not only
        those written since the last full comparison.
    """

    def __init__(self, lag: ReplicationLag, written: WrittenKeys) -> None:
        self._lag, self._written = lag, written
        self.phase = Phase.COPYING
        self.always_compares_all = False
        self._preparations = 0  # comparisons since the switchover was requested
        self._postponements = 0  # since the last full comparison

    def request(self) -> None:
        if self.phase is Phase.COPYING:
            self.phase = Phase.PREPARING

    def start(self) -> None:
        self.phase = Phase.SWITCHING

    def full_comparison_started(self) -> None:
        self._postponements = 0

    def comparison_postponed(self) -> None:
        """Record that clients were still writing at the final comparison."""
        self._postponements += 1

    def comparison_finished(self) -> None:
        self._preparations += self.phase is not Phase.COPYING

    @property
    def is_ready(self) -> bool:
        """
        True if clients can be asked to stop writing to the source now.

        That is the case once further copying would not shorten their downtime.
        """
        return (
            self.always_compares_all
            or (self._lag.has_caught_up and self._written.is_complete)
            # If clients write too fast for the target to catch up, give up after a few
            # attempts and ask them to stop anyway.
            or self._preparations >= ATTEMPTS_MAX
        )

    @property
    def needs_full_comparison(self) -> bool:
        """True if the next comparison must read all keys."""
        return (
            self.phase is not Phase.SWITCHING
            or self.always_compares_all
            or not self._written.is_complete
            or self._postponements == ATTEMPTS_MAX
        )

    def should_compare(self, poll: Poll) -> bool:
        """Return whether to stop following the source's changes, and compare again."""
        if self.phase is Phase.COPYING:
            return False
        have_writes_stopped = poll.is_still or (
            self.always_compares_all and poll.is_unchanged
        )
        if self.phase is Phase.SWITCHING and have_writes_stopped:
            return True
        # Too many keys were written to track. Compare them before clients must stop.
        return self._lag.has_caught_up and not self.is_ready
