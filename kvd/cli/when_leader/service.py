"""Runs a service only while this process is the leader of an election."""

# Twisted's MultiService, LoopingCall and Failure have no type annotations.
# mypy: allow-untyped-calls

from __future__ import annotations

import os
import signal
import socket
from contextlib import suppress
from functools import partial
from typing import Any, Final

import attrs
from twisted.application.service import IService, MultiService
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.base.process.watchdog import exit_on_signal
from kvd.base.reactor import Reactor
from kvd.base.timers import Timers
from kvd.cli.when_leader.program import ServiceFactory
from kvd.client import TLS, ClientError, Limits
from kvd.client.recipes import Election, Held
from kvd.client.v2 import Client
from kvd.client.v3 import Client as V3Client

TOKEN_VARIABLE: Final = "KVD_LEADER_TOKEN"  # noqa: S105 -- not a secret
RETRY_SECONDS: Final = 5.0
"""Delay before campaigning again after an election error or a failed service start."""

# While this process is the leader, it resets the timer that would kill it this many
# times per timeout.
_CHECKS_PER_TIMEOUT: Final = 8


@attrs.frozen(kw_only=True)
class ElectionSettings:
    """
    The settings of a candidate in an election.

    :ivar endpoints: the cluster's client URLs.
    :ivar api: the API version that stores the election's keys, 2 or 3.
    :ivar election: the key prefix reserved for this election.
    :ivar name: the candidate's name. If empty, the host name and PID are used.
    :ivar ttl: seconds after which a failed leader is replaced.
    :ivar margin_seconds: the final part of the TTL, within which a leader that cannot
        renew its leadership must stop.
    :ivar auth: the user name and password.
    """

    endpoints: tuple[str, ...]
    election: str
    name: str
    ttl: int
    margin_seconds: float
    api: str = "2"
    tls: TLS = attrs.field(factory=TLS)
    auth: tuple[str, str] | None = attrs.field(default=None, repr=False)

    @property
    def limits(self) -> Limits:
        """
        Client timeouts short enough to try several members before leadership expires.
        """
        defaults = Limits()
        return attrs.evolve(
            defaults,
            connect_seconds=min(defaults.connect_seconds, self.ttl / 10),
            request_seconds=min(defaults.request_seconds, self.ttl / 6),
        )


class KillTimer:
    """
    A watchdog that kills the process with SIGALRM unless it is rearmed in time.

    The signal keeps its default action, so it works even when no Python code can run.
    The timer must be armed after any fork, because child processes do not inherit it.
    """

    def __init__(self) -> None:
        self._is_signal_configured = False

    def arm(self, seconds: float) -> None:
        """Kill the process after ``seconds``, replacing any previous timer."""
        if not self._is_signal_configured:
            # Restore SIGALRM's default action, because the process may have inherited
            # an ignored or blocked SIGALRM from its parent.
            self._is_signal_configured = True
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            # The kernel ignores a signal's default action for PID 1, so install a
            # handler that exits.
            if os.getpid() == 1:
                exit_on_signal(signal.SIGALRM)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
        signal.setitimer(signal.ITIMER_REAL, seconds)

    def disarm(self) -> None:
        """Cancel the watchdog timer."""
        signal.setitimer(signal.ITIMER_REAL, 0)


@attrs.define(kw_only=True, slots=False, eq=False, repr=False)
class WhenLeaderService(MultiService):
    """
    Campaigns in an election, and runs a service while this process is the leader.

    ::

        stopped -> campaigning -> leading -> stopping the service -> campaigning
                        |                          |
                        +--------------------------+---> stopped

    The watchdog (``guard``) is rearmed at short intervals while leadership is held. It
    kills the process if three quarters of the margin pass without that. This happens if
    the service is slow to stop after leadership is lost, or if the reactor is blocked.

    :param reactor: used for timers.
    """

    _log = Logger()

    _reactor: Reactor
    _client: Client | V3Client
    _settings: ElectionSettings
    _program: ServiceFactory
    _guard: KillTimer
    _problem: str = attrs.field(default="", init=False)
    # The Deferred that is currently awaited. stopService cancels it.
    _waiting: Deferred[Any] | None = attrs.field(default=None, init=False)
    _running: Deferred[None] | None = attrs.field(default=None, init=False)
    _stopping: bool = attrs.field(default=False, init=False)

    def __attrs_pre_init__(self) -> None:
        super().__init__()

    def __attrs_post_init__(self) -> None:
        self._election = Election(
            self._client,
            self._settings.election,
            ttl=self._settings.ttl,
            margin_seconds=self._settings.margin_seconds,
        )

    def startService(self) -> None:
        super().startService()
        # Read the PID only now, because twistd may have forked.
        self._name = self._settings.name or f"{socket.gethostname()}:{os.getpid()}"
        self._running = Deferred.fromCoroutine(self._run())
        self._running.addErrback(lambda failure: self._log.failure("leading", failure))

    def stopService(self) -> Deferred[None]:
        """
        Stop the child service and resign leadership. The Deferred fires when both are
        done.
        """
        self._stopping = True
        if self._waiting is not None:
            self._waiting.cancel()
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        if self._running is not None:
            await self._running
        await self._client.close()
        await maybeDeferred(super().stopService)

    # -- Campaigning and leading -------------------------------------------------------

    async def _run(self) -> None:
        settings = self._settings
        while not self._stopping:
            self._log.info(
                "campaigning in election {election} as {name}",
                election=settings.election,
                name=self._name,
            )
            try:
                held = await self._campaign()
                if held is not None:
                    await self._run_as_leader(held)
            except Exception:  # noqa: BLE001 -- campaign again even after a bug
                self._log.failure("unexpected error in the election; campaigning again")
                await self._wait_before_retry()

    async def _campaign(self) -> Held | None:
        """
        Campaign until this process is elected. Return None if the service stops first.
        """
        while not self._stopping:
            try:
                # Query the current leader first, because that call fails if the cluster
                # is unreachable, and the failure is logged. campaign() would retry
                # silently.
                leader = await self._await_unless_stopped(self._election.leader())
                self._problem = ""
                self._log.info(
                    "current leader: {leader}",
                    leader="none" if leader is None else leader.name,
                )
                held: Held = await self._await_unless_stopped(
                    self._election.campaign(self._name)
                )
            except CancelledError:
                # Before stopping, wait for this candidate's election key to be deleted.
                # Otherwise other candidates would have to wait for it to expire.
                await self._election.withdrawn()
            except ClientError as problem:
                self._log_problem_once(str(problem))
                await self._wait_before_retry()
            else:
                return held
        return None

    async def _run_as_leader(self, held: Held) -> None:
        """
        Run the child service until leadership is lost or this service stops, then
        resign.
        """
        if self._stopping:
            await held.release()
            return
        lost = held.when_lost()
        checks = self._start_leadership_checks(held)
        # The cleanup below is deliberately not in a ``finally`` block, which would also
        # run if the coroutine were garbage-collected. It is still always reached,
        # because the only possible exception is CancelledError, which is suppressed.
        started = self._start_child(held.token)
        if started:
            with suppress(CancelledError):
                why = await self._await_unless_stopped(lost)
                self._log.warn("lost leadership: {why}", why=why)
        for service in list(self.services):
            await self._stop_child(service)
        checks.stop()
        self._guard.disarm()
        await held.release()
        self._log.info("resigned leadership")
        if not started:
            await self._wait_before_retry()

    def _start_leadership_checks(self, held: Held) -> Timers:
        """
        Periodically reset the timer that kills the process, as long as it is the
        leader.
        """
        seconds = self._settings.margin_seconds * 3 / 4

        def check_leadership() -> None:
            if held.is_held:
                self._guard.arm(seconds)

        checks = Timers(self._reactor, partial(self._log.failure, "looking"))
        checks.every(seconds / _CHECKS_PER_TIMEOUT, check_leadership, now=True)
        return checks

    def _start_child(self, token: int) -> bool:
        """
        Start the child service, and return whether that succeeded.

        The caller must stop the service in either case, since it may have partly
        started.
        """
        name = self._program.name
        self._log.info(
            "elected leader with fencing token {token}; starting {name}",
            token=token,
            name=name,
        )
        os.environ[TOKEN_VARIABLE] = str(token)
        try:
            self._program.make().setServiceParent(self)
        except (CannotListenError, SystemExit) as problem:
            text = str(problem)
            if isinstance(problem, SystemExit):
                text = f"SystemExit: {text}"
            self._log.error("cannot start {name}: {problem}", name=name, problem=text)
        except Exception:  # noqa: BLE001 -- the service may raise anything
            self._log.failure("cannot start {name}", name=name)
        else:
            return True
        return False

    async def _stop_child(self, service: IService) -> None:
        name = self._program.name
        self._log.info("stopping {name}", name=name)
        try:
            await maybeDeferred(service.disownServiceParent)
        except (Exception, SystemExit):  # noqa: BLE001 -- the service may raise anything
            self._log.failure("error while stopping {name}", name=name)
        self._log.info("{name} has stopped", name=name)

    # -- waiting -----------------------------------------------------------------------

    async def _await_unless_stopped(self, deferred: Deferred[Any]) -> Any:  # noqa: ANN401 -- any Deferred result
        """
        Await a Deferred, canceling it if this service stops.

        :raises CancelledError: if this service is stopping.
        """
        if self._stopping:
            deferred.cancel()
        self._waiting = deferred
        try:
            return await deferred
        finally:
            self._waiting = None

    async def _wait_before_retry(self) -> None:
        with suppress(CancelledError):
            await self._await_unless_stopped(deferLater(self._reactor, RETRY_SECONDS))

    def _log_problem_once(self, problem: str) -> None:
        """Log an election error, unless it repeats the previous one."""
        if problem != self._problem:
            self._problem = problem
            self._log.error(
                "cannot campaign for leadership: {problem}", problem=problem
            )
