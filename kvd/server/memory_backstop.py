"""
Measures the member's memory, as a backstop for what the memory ledger cannot see.

An unread response shares its values with the store, and is not charged for them. If
writers replace those values, the response alone keeps them alive. The buffers of a
connection are not charged either, and a hostile client can fill all of them at once.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

import attrs
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvd.base.class_logger import ClassLogger
from kvd.base.timers import Timers
from kvd.config import Config
from kvd.config.options import PROCESS_BYTES

IDLE_SECONDS: Final = 2.0
"""How long a transfer may be idle while the member uses more memory than it should."""

_STORES: Final = 3  # the store, a snapshot that replaces it, and unused heap
_BUDGETS: Final = 2  # Requests can use more memory than they are charged.
_CONNECTION_BYTES: Final = 64 << 10
# The parts of the memory limit from which idle transfers, and all, are canceled.
_HIGH, _CRITICAL = 0.85, 0.95
# The part from which that happens at once. It is higher, so that closing connections
# can end a flood of them before it costs other clients their transfers.
_EXHAUSTED: Final = 0.97
_REGROWTH_BYTES: Final = 2 << 20
_TRIM_PAUSE_FACTOR: Final = 4  # the pause after a trim, relative to its duration
# One connection stays open for each this much of the limit. So few cannot be the cause.
_LIMIT_BYTES_PER_CONNECTION: Final = 4 << 20
_DISCONNECTS_PER_CHECK: Final = 128
# An upper bound for the rate at which clients can fill the memory.
_GROWTH_BYTES_PER_SECOND: Final = 1 << 30
_CHECK_SECONDS_MIN: Final = 0.005
_RESIZE_CHECK_SECONDS: Final = 5.0


@attrs.define(kw_only=True, slots=False)
class MemoryBackstop:
    """
    Compares the resident memory with what the store and the clients' budget explain.

    :param store_bytes: returns the size of the stores of both APIs.
    :param connections: returns the number of client connections.
    :param cancel_idle_transfers: applies :meth:`idle_seconds_max` now; returns False
        if it ran out of time.
    :param disconnect: closes the given number of client connections.
    :param shed_handshakes: aborts up to that many TLS handshakes; returns how many.
    :param trim: returns freed memory to the system, unless that has been slow.
    :param force_trim: does so even then.
    :param usable_bytes: returns the memory that the system allows the process now.
    """

    _log = ClassLogger()

    _config: Config
    _clock: IReactorTime
    _resident_bytes: Callable[[], int]
    _store_bytes: Callable[[], int]
    _connections: Callable[[], int]
    _cancel_idle_transfers: Callable[[], bool]
    _disconnect: Callable[[int], None]
    _shed_handshakes: Callable[[int], int]
    _trim: Callable[[], None]
    _force_trim: Callable[[], None]
    _usable_bytes: Callable[[], int]
    # The heap rarely shrinks as far as the data does, so the peak is what counts.
    _peak_bytes: int = attrs.field(default=0, init=False)
    # The least resident memory since transfers were last canceled at once.
    _low_water_bytes: int = attrs.field(default=0, init=False)
    _next_trim_at: float = attrs.field(default=0.0, init=False)
    _check_call: IDelayedCall | None = attrs.field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        self._limit_bytes = self._config.memory_limit_bytes
        self._timers = Timers(
            self._clock,
            partial(self._log.failure, "internal error while reading the memory limit"),
        )

    def start(self) -> None:
        """End transfers and connections whenever the memory limit is almost reached."""
        follow = partial(self._follow_limit, self._usable_bytes())
        self._timers.every(_RESIZE_CHECK_SECONDS, follow)
        self._check_headroom()

    def stop(self) -> None:
        """Stop what :meth:`start` began."""
        self._timers.stop()
        if self._check_call is not None:
            self._check_call.cancel()
            self._check_call = None

    def _follow_limit(self, usable_at_start: int) -> None:
        """Adopt the limit of a container that was resized in place."""
        usable, limit = self._usable_bytes(), self._config.memory_limit_bytes
        if usable != usable_at_start:
            # A resize can lower, but not raise, a limit that the operator has set.
            limit = usable if limit == usable_at_start else min(limit, usable)
        if limit != self._limit_bytes:
            self._limit_bytes = limit
            self._log.warn(
                "the memory limit has changed to {mebibytes} MiB; restart this member "
                "to fit its default quota and client limits to it",
                mebibytes=limit >> 20,
            )

    def _check_headroom(self) -> None:
        limit = self._limit_bytes
        headroom = _CRITICAL * limit - self._resident_bytes()
        seconds = max(headroom / _GROWTH_BYTES_PER_SECOND, _CHECK_SECONDS_MIN)
        seconds = min(seconds, _RESIZE_CHECK_SECONDS)
        self._check_call = self._clock.callLater(seconds, self._check_headroom)
        has_canceled = self._cancel_transfers_if_exhausted()
        if headroom >= 0:
            return
        handshakes = self._shed_handshakes(_DISCONNECTS_PER_CHECK)
        excess = self._connections() - limit // _LIMIT_BYTES_PER_CONNECTION
        if has_canceled or handshakes or excess > 0:
            started = self._clock.seconds()
            self._force_trim()
            # Trimming a fragmented heap can take 100 ms. Leave as long for other work.
            self._check_call.delay(2 * (self._clock.seconds() - started))
        if has_canceled:
            self._low_water_bytes = self._resident_bytes()
        if excess > 0 and self._resident_bytes() > _CRITICAL * limit:
            self._disconnect(min(excess, _DISCONNECTS_PER_CHECK - handshakes))

    def _cancel_transfers_if_exhausted(self) -> bool:
        """
        Cancel waiting transfers now, because the headroom may not last a second.

        Do so again only once the process has grown. Otherwise, no transfer could finish
        on a member that needs the memory itself.

        :returns: whether this was due, and has been completed.
        """
        resident = self._resident_bytes()
        self._low_water_bytes = min(self._low_water_bytes, resident)
        is_exhausted = resident > _EXHAUSTED * self._limit_bytes
        has_grown = resident > self._low_water_bytes + _REGROWTH_BYTES
        return is_exhausted and has_grown and self._cancel_idle_transfers()

    def _trim_unless_paused(self) -> None:
        """Trim the heap, but leave most of the time for canceling transfers."""
        started = self._clock.seconds()
        if started >= self._next_trim_at:
            self._trim()
            ended = self._clock.seconds()
            self._next_trim_at = ended + _TRIM_PAUSE_FACTOR * (ended - started)

    def record_usage(self) -> None:
        """Note the current size of the stores and the number of connections."""
        size = _STORES * self._store_bytes() + _CONNECTION_BYTES * self._connections()
        self._peak_bytes = max(self._peak_bytes, size)

    def idle_seconds_max(self) -> float:
        """Return how long a transfer may be idle now; infinite if memory is fine."""
        self.record_usage()
        limit, budget = self._limit_bytes, self._config.client_memory_bytes
        allowed = min(
            PROCESS_BYTES + _BUDGETS * budget + self._peak_bytes, _HIGH * limit
        )
        if self._resident_bytes() > allowed:
            self._trim_unless_paused()
        resident = self._resident_bytes()
        if resident <= allowed:
            return inf
        return 0.0 if resident > _CRITICAL * limit else IDLE_SECONDS
