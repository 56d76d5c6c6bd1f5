"""Startup and shutdown logic shared by the member service and the proxy service."""

# Relax mypy, because Twisted has no type annotations for MultiService and Failure.
# mypy: allow-untyped-calls

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

import attrs
from twisted.application.service import MultiService
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.base.completion import completion_of
from kvd.base.process.descriptors import ConnectionLimits
from kvd.base.process.host import Embedded, Process, StallWatchdog
from kvd.base.process.key_files import read_before_dropping_privileges
from kvd.base.process.logs import log_startup_banner
from kvd.base.reactor import Reactor
from kvd.config import Config
from kvd.errors import ConfigError, KvdError
from kvd.net.listeners.listeners import ListenerGroup
from kvd.net.listeners.tls import TlsManager

# How often to check whether the reactor has stalled. This matches the interval of the
# other periodic timers, so the check causes no extra wakeups.
_WATCH_INTERVAL_SECONDS: Final = 0.1


class PortService(MultiService):
    """
    Base class for a service that listens on ports, and starts and stops only once.

    ::

        created -> starting -> serving -> stopping -> stopped

    Subclasses start and stop their components in :meth:`_start` and :meth:`_stop`.

    :param process: configures the process, and exits it if the service fails.
    :param warnings: configuration warnings to log at startup.
    :param source: where the configuration came from, for the log. Empty means the
        command line and the environment.
    """

    _log: Logger

    def __init__(
        self,
        reactor: Reactor,
        config: Config,
        process: Process | None,
        warnings: Sequence[str],
        source: str,
    ) -> None:
        super().__init__()
        # Copy it as a plain value, which can be changed without loading it again.
        self.config = config = Config(**attrs.asdict(config, recurse=False))
        self.reactor = reactor
        self._process = process or Embedded()
        self._listeners: Sequence[ListenerGroup] = ()
        self._has_served = False
        self._start_error: KvdError | None = None
        self._awaiting_start: list[Deferred[None]] = []
        self._warnings = tuple(warnings)
        self._source = source
        self._tls = TlsManager(config, reactor)
        stall_seconds = config.election_timeout / 4000
        self._watchdog = StallWatchdog(
            clock=reactor,
            interval_seconds=min(_WATCH_INTERVAL_SECONDS, stall_seconds),
            limit_seconds=stall_seconds,
        )
        self._starting: Deferred[None] | None = None
        self._stopping = False
        self._stop_finished: Deferred[None] | None = None

    # -- Starting ----------------------------------------------------------------------

    @property
    def serving(self) -> Deferred[None]:
        """
        A new Deferred that fires when the service has started to serve clients.

        It fails with :class:`KvdError` if the service stops or fails before that.
        """
        if self._has_served:
            return succeed(None)
        if self._start_error is not None:
            return fail(self._start_error)
        self._awaiting_start.append(Deferred())
        return self._awaiting_start[-1]

    def _finish_starting(self, error: KvdError | None = None) -> None:
        """Resolve ``serving``. Only the first call counts."""
        if not self._has_served and self._start_error is None:
            self._has_served, self._start_error = error is None, error
            waiting, self._awaiting_start = self._awaiting_start, []
            for waiter in waiting:
                self.serving.chainDeferred(waiter)

    def privilegedStartService(self) -> None:
        """Bind low ports and read key files, before ``twistd --uid`` drops root."""
        super().privilegedStartService()
        if os.geteuid() == 0:
            read_before_dropping_privileges(self.config.key_files)
        for listeners in self._listeners:
            listeners.open_privileged()

    def _open_listeners(self) -> list[str]:
        """Bind all ports, and return an error message for each that cannot be bound."""
        return [problem for group in self._listeners for problem in group.open()]

    def startService(self) -> None:
        """
        Begin starting the service. Wait for ``serving`` to know when it is ready.

        :raises RuntimeError: the service has been started before.
        """
        if self._starting is not None:
            raise RuntimeError(
                "a kvd service can be started only once; create a new one with the "
                "same configuration"
            )
        super().startService()
        self._starting = Deferred.fromCoroutine(self._start())
        self._starting.addErrback(self._start_failed)

    async def _start(self) -> None:
        """Start all components. Implementations must call :meth:`_prepare` first."""
        raise NotImplementedError

    def _prepare(self, *, sockets_per_client: int = 1) -> ConnectionLimits | None:
        """
        Set up the process, logging and TLS. See :meth:`Process.prepare`.

        :raises ConfigError: the configuration cannot be applied.
        """
        limits = self._process.prepare(sockets_per_client=sockets_per_client)
        self._watchdog.start()
        log_startup_banner(self._log, self._source, self._warnings)
        self._log_configuration()
        if limits is not None:
            self._tls.limit_handshakes(limits.handshakes)
        self._tls.start()
        self._process.on_hangup(self.reload)
        return limits

    def _log_configuration(self) -> None:
        """Log the data directory and the listen URLs."""
        raise NotImplementedError

    def _announce_ready(self) -> None:
        """Announce to the log and any embedding application that clients are served."""
        self._process.on_recovered()
        self._log.info("ready to serve client requests")
        self._finish_starting()

    def _start_failed(self, failure: Failure) -> None:
        error = failure.value
        if self._stopping and isinstance(error, CancelledError):
            return
        lines = self._describe_start_error(error)
        for line in lines:
            self._log.critical("cannot start: {line}", line=line)
        if not lines:
            self._log.failure("cannot start because of an unexpected error", failure)
        self._finish_starting(KvdError(f"cannot start: {'; '.join(lines) or error}"))
        self._exit_process()

    def _describe_start_error(self, error: BaseException | None) -> Sequence[str]:
        """Return messages that explain a startup error, or none if it is unexpected."""
        return error.problems if isinstance(error, ConfigError) else ()

    def _exit_process(self, status: int = 1) -> None:
        """Exit the process, because the service cannot continue."""
        # An embedding application keeps running, so release the ports and files.
        self.reactor.callLater(0, self.stopService)
        with self._log.failuresHandled("the on_exit function failed"):
            self._process.end(status)

    def reload(self) -> None:
        """Reload certificates, keys and revocation lists, as on SIGHUP."""
        self._tls.reload()

    # -- Stopping ----------------------------------------------------------------------

    def stopService(self) -> Deferred[None]:
        """
        Finish in-flight requests, and close all ports and files.

        The Deferred fires when the service has stopped. It is safe to call this more
        than once.
        """
        if self._stop_finished is None:
            self._stopping = True
            self._log.info("stopping")
            self._stop_finished = Deferred()
            self._finish_starting(KvdError("stopped before it could serve clients"))
            stopping = Deferred.fromCoroutine(self._stop())
            stopping.addErrback(lambda failure: self._log.failure("stopping", failure))
            stopping.addCallback(lambda _: self._on_stopped())
            stopping.addBoth(self._stop_finished.callback)
        return completion_of(self._stop_finished)

    async def _stop(self) -> None:
        """Stop all components, including any that have only partly started."""
        raise NotImplementedError

    def _on_stopped(self) -> None:
        self._watchdog.stop()
        self._tls.stop()
        super().stopService()
        self._log.info("stopped")
