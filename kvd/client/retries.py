"""Retries requests that get no response, and logs while the cluster is unreachable."""

from collections.abc import Awaitable, Callable
from math import inf
from typing import Final, cast

from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredList,
    fail,
    maybeDeferred,
)
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from kvd.client.errors import (
    ClientError,
    Closed,
    KeysError,
    NoResponse,
    RequestRejected,
    Unacknowledged,
)

RETRY_DELAY_SECONDS: Final = 0.2
"""The delay before a failed request is retried."""
_BACKOFF_SECONDS: Final = (0.05, 0.2, 0.5, 1.0, 2.0, 5.0)
_LOG_SECONDS: Final = 600.0
_LOGGED_REASONS_MAX: Final = 16


def is_no_response_error(problem: ClientError) -> bool:
    """Return True if the error means that no member responded, so a retry may help."""
    return isinstance(problem, NoResponse | Unacknowledged)


class Retries:
    """
    Retries requests until a member responds. Available as ``client.retries``.

    Silent retries would look like a hang, for example if an endpoint is wrong. This
    class therefore logs an outage when it starts, every ten minutes, and when it ends.
    It also logs each new reason, such as a certificate that has expired meanwhile.

    :param release_seconds: how long to wait for a lock or lease to be released while
        the cluster is unreachable.
    :ivar clock: the client's clock.
    :ivar is_closed: True if the client was closed.
    """

    _log = Logger()

    def __init__(self, clock: IReactorTime, release_seconds: float) -> None:
        self.clock = clock
        self.is_closed = False
        self.loss_level = LogLevel.critical
        """
        The level at which a lost lock, lease or registration is logged.

        Twisted prints no lower level until the application begins logging.

        :meta private:
        """
        self._is_closing = False
        # The functions that end the pending waits, as an ordered set.
        self._interrupts: dict[Callable[[], object], None] = {}
        self.release_seconds = release_seconds
        # One Deferred for each pending release of a lock or lease. It fires when the
        # release completes or misses its deadline.
        self._releases: set[Deferred[None]] = set()
        # Releases of locks or leases that missed their deadline and continue in the
        # background.
        self._overdue: set[Deferred[None]] = set()
        # True if an attempt to release a lock or lease has timed out and is still being
        # retried, and the cluster has not responded since. Further releases then return
        # immediately instead of each waiting for its own timeout.
        self._is_unreachable = False
        self._logged_seconds: float | None = None
        self._logged_reasons: set[str] = set()

    async def until_response[T](
        self,
        request: Callable[[], Awaitable[T]],
        *,
        retry_if: Callable[[ClientError], bool] = is_no_response_error,
        deadline_seconds: float = inf,
    ) -> T:
        """
        Repeat a request until a member responds, and return the result.

        :param request: sends the request. The request must be safe to repeat.
        :param retry_if: returns True for an error that should be retried.
        :param deadline_seconds: the deadline for retries, on the client's clock.
        :raises kvd.client.Unacknowledged: retrying stopped, and one of the attempts may
            have been applied.
        """
        unacknowledged: ClientError | None = None
        while True:
            try:
                result = await request()
            except ClientError as problem:
                if isinstance(problem, Unacknowledged):
                    unacknowledged = problem
                is_rejected = isinstance(problem, KeysError | RequestRejected)
                if is_rejected and not is_no_response_error(problem):
                    self.record_response()
                if not retry_if(problem) or self.clock.seconds() >= deadline_seconds:
                    if unacknowledged is None or not is_no_response_error(problem):
                        raise
                    raise unacknowledged from None
                await self.wait(problem)
            else:
                self.record_response()
                return result

    def wait(
        self, problem: ClientError | None = None, seconds: float = RETRY_DELAY_SECONDS
    ) -> Deferred[None]:
        """
        Wait before the next attempt.

        :param problem: the error of the last attempt. Logged if no member responded.
        :meta private:
        """
        now, logged = self.clock.seconds(), self._logged_seconds
        is_due = logged is None or now - logged >= _LOG_SECONDS
        if is_due:
            self._logged_reasons.clear()
        if isinstance(problem, NoResponse | Unacknowledged) and (
            self._record_reasons(problem) or is_due
        ):
            self._logged_seconds = now
            self._log.warn(
                "the cluster is not responding, retrying: {problem}", problem=problem
            )
        return deferLater(self.clock, seconds)

    def _record_reasons(self, problem: NoResponse | Unacknowledged) -> bool:
        """Remember why a request failed, and return whether a reason is new."""
        count = len(self._logged_reasons)
        if count < _LOGGED_REASONS_MAX:
            self._logged_reasons.update(attempt.problem for attempt in problem.attempts)
        return len(self._logged_reasons) > count

    def with_release_deadline(self, releasing: Deferred[None]) -> Deferred[None]:
        """
        Wait until a lock or lease has been released, for at most ``release_seconds``.

        The attempt continues in the background after a timeout or cancellation. After
        one timeout, further calls return immediately for as long as the cluster stays
        unreachable. An application that releases many locks at shutdown therefore waits
        only once.

        :meta private:
        """
        waiter: Deferred[None] = Deferred()
        settled: Deferred[None] = Deferred()
        self._releases.add(settled)
        settled.addCallback(lambda _: self._releases.discard(settled))

        def on_release_deadline() -> None:
            self._overdue.add(releasing)
            self._is_unreachable = True
            waiter.callback(None)
            settled.callback(None)

        def on_release_completed(result: Failure | None) -> Failure | None:
            if deadline.active():
                deadline.cancel()
                waiter.callback(result)
                settled.callback(None)
                return None
            self._overdue.discard(releasing)
            self._is_unreachable &= bool(self._overdue)
            is_cancelled = result is not None and result.type is CancelledError
            return None if is_cancelled else result

        seconds = 0.0 if self._is_unreachable else self.release_seconds
        deadline = self.clock.callLater(seconds, on_release_deadline)
        releasing.addBoth(on_release_completed)
        return waiter

    def when_released(self) -> Deferred[None]:
        """
        Fire when all pending releases of locks and leases have finished or timed out.

        :meta private:
        """
        waiter: Deferred[None] = Deferred()
        DeferredList(self._releases).addCallback(lambda _: waiter.callback(None))
        return waiter

    def until_closed[T](self, start: Callable[[], Awaitable[T]]) -> Deferred[T]:
        """
        Start a wait that closing the client cancels, and that then raises ``Closed``.

        :meta private:
        """
        if self._is_closing:
            return fail(Closed("the client is closed"))

        def on_completed(result: T | Failure) -> T | Failure:
            unregister()
            is_canceled = isinstance(result, Failure) and result.type is CancelledError
            if is_canceled and self._is_closing:
                raise Closed("the client is closed")
            return result

        pending = cast("Deferred[T]", maybeDeferred(start))
        unregister = self.call_on_close(pending.cancel)
        return pending.addBoth(on_completed)

    def call_on_close(self, interrupt: Callable[[], object]) -> Callable[[], object]:
        """
        Call a function when the client starts to close. Return one that prevents that.

        :meta private:
        """
        self._interrupts[interrupt] = None
        return lambda: self._interrupts.pop(interrupt, None)

    def end_waits(self) -> Deferred[None]:
        """
        Interrupt all waits, reject new ones, and fire when their keys are deleted.

        :meta private:
        """
        self._is_closing = True
        while self._interrupts:
            self._interrupts.popitem()[0]()
        return self.when_released()

    def close(self) -> None:
        """
        Stop retrying the attempts to release locks and leases that have timed out.

        Those locks and leases will expire after their TTL instead.

        :meta private:
        """
        self.is_closed = True
        for releasing in tuple(self._overdue):
            releasing.cancel()

    def record_response(self) -> None:
        """
        Record that a retried request got a response.

        :meta private:
        """
        self._is_unreachable = False
        if self._logged_seconds is not None:
            self._logged_seconds = None
            self._log.info("the cluster is responding again")


class Backoff:
    """Increasing delays between the reconnection attempts of a watch."""

    def __init__(self, retries: Retries) -> None:
        self._retries = retries
        self._failures = 0

    def reset(self) -> None:
        """Return to the shortest delay after the watch has made progress."""
        self._failures = 0
        self._retries.record_response()

    def wait(self, problem: ClientError | None = None) -> Deferred[None]:
        """Wait before the next attempt, which will use another endpoint."""
        seconds = _BACKOFF_SECONDS[min(self._failures, len(_BACKOFF_SECONDS) - 1)]
        self._failures += 1
        return self._retries.wait(problem, seconds)
