"""Configures the process for a member: clock, signals, limits, GC and exit status."""

import gc
import signal
import sys
import warnings
from collections.abc import Callable, Sequence
from functools import partial
from types import FrameType
from typing import Final

import attrs

from kvd.base.class_logger import ClassLogger
from kvd.base.histogram import Histogram
from kvd.base.process import main_loop
from kvd.base.process.allocator import HeapTrimmer, configure_malloc
from kvd.base.process.clock import use_monotonic_clock
from kvd.base.process.daemon import DaemonLauncher
from kvd.base.process.descriptors import (
    RESERVED_DESCRIPTORS,
    ConnectionLimits,
    ResourceLimits,
    divide_descriptors,
    raise_descriptor_limit,
)
from kvd.base.process.exit_status import ExitStatus, exit_after_shutdown, stop_reactor
from kvd.base.process.garbage import FullCollections, use_young_collections_only
from kvd.base.process.gc_pauses import GcPauseMonitor
from kvd.base.process.logs import Logs
from kvd.base.process.watchdog import Watchdog
from kvd.base.reactor import Reactor
from kvd.base.timers import Timers, align_timers
from kvd.errors import ConfigError

_SWITCH_SECONDS: Final = 0.0005


@attrs.define(eq=False, slots=False)
class Standalone:
    """
    Tells a service that it owns the process, as it does under ``twistd kvd``.

    :param logs: the log output of the process.
    :param connections_max: the number of clients to reserve file descriptors for.
    :param handshakes_max: the number of TLS handshakes to reserve file descriptors for.
    :param notify: sends a message to the process supervisor, like systemd's
        ``sd_notify``. None if there is no supervisor.
    :param watchdog_seconds: the supervisor expects a sign of life this often, or 0.
    :param hang_seconds: terminate the process if one reactor iteration uses this much
        CPU time. 0 disables the check.
    :param launcher: the ``twistd`` command that waits for this daemon to start, if any.
    """

    _log = ClassLogger()

    _reactor: Reactor = attrs.field(alias="reactor")
    _logs: Logs = attrs.field(factory=Logs, alias="logs")
    _connections_max: int = attrs.field(default=0, alias="connections_max")
    _handshakes_max: int = attrs.field(default=0, alias="handshakes_max")
    _limits: ResourceLimits = attrs.field(factory=ResourceLimits, alias="limits")
    _notify: Callable[[str], None] | None = attrs.field(default=None, alias="notify")
    _hang_seconds: float = attrs.field(default=0, alias="hang_seconds")
    _launcher: DaemonLauncher = attrs.field(factory=DaemonLauncher, alias="launcher")
    _watchdog_seconds: float = attrs.field(default=0, alias="watchdog_seconds")

    def __attrs_post_init__(self) -> None:
        self._pauses = GcPauseMonitor()
        self._trimmer = HeapTrimmer()
        self._collections = FullCollections(
            # Look the method up each time, because prepare() replaces the clock.
            seconds=lambda: self._reactor.seconds(),  # noqa: PLW0108
            trim_heap=self._trimmer.trim_heap,
        )
        self._prepared = False
        self._hangups: list[Callable[[], None]] = []
        self.iteration_times: Histogram | None = None

    def starting(self) -> None:
        """
        Handle signals, and make a daemon's launcher wait for the member.

        :meta private:
        """
        self._launcher.take_over()
        self._install_signal_handlers()
        # Install the signal handlers again once the reactor runs, because Twisted
        # installs its own when the reactor starts.
        self._reactor.callWhenRunning(self._install_signal_handlers)

    def prepare(self, *, sockets_per_client: int = 1) -> ConnectionLimits | None:
        # prepare() is called a second time if a member falls back to proxy mode. Only
        # the file descriptor limit changes then.
        if self._prepared:
            return self._reserve_descriptors(sockets_per_client)
        self._prepared = True
        problems: tuple[str, ...] = ()
        try:
            self._logs.begin()
        except ConfigError as error:
            problems = error.problems
        connection_limits = self._reserve_descriptors(sockets_per_client)
        # cryptography warns about minor defects in the certificates that it parses,
        # which would let any client write to the server log.
        warnings.filterwarnings("ignore", module=r"kvd\.net\.|OpenSSL\.")
        use_monotonic_clock(self._reactor)
        align_timers(self._reactor)
        if self._hang_seconds:
            Watchdog(self._reactor, seconds=self._hang_seconds).start()
        # Limit how long a thread returning from fsync waits for the GIL while the
        # reactor is busy. The default of 5 ms is longer than the fsync itself.
        sys.setswitchinterval(_SWITCH_SECONDS)
        configure_malloc()
        self._start_garbage_collection()
        self._start_notifications()
        main_loop.use_fast_event_dispatch(self._reactor)
        self.iteration_times = main_loop.measure_iterations(self._reactor)
        if problems:
            raise ConfigError(problems)
        return connection_limits

    def _start_garbage_collection(self) -> None:
        gc.freeze()  # The objects that imports have created are permanent.
        use_young_collections_only()
        self._pauses.start()
        on_error = partial(
            self._log.failure, "internal error during garbage collection"
        )
        self._collections.start(Timers(self._reactor, on_error))

    def _start_notifications(self) -> None:
        """Tell the supervisor that the reactor is alive, and when it shuts down."""
        self._reactor.addSystemEventTrigger(
            "before", "shutdown", partial(self._notify_supervisor, "STOPPING=1")
        )
        if self._watchdog_seconds:
            on_error = partial(self._log.failure, "internal error in the watchdog")
            Timers(self._reactor, on_error).every(
                self._watchdog_seconds / 2,
                partial(self._notify_supervisor, "WATCHDOG=1"),
            )

    def on_hangup(self, callback: Callable[[], None]) -> None:
        self._hangups.append(callback)

    def track_client_memory(self, used_bytes: Callable[[], int]) -> None:
        """
        Postpone full garbage collections while clients use much memory.

        :meta private:
        """
        self._collections.client_bytes = used_bytes

    def on_memory_freed(self) -> None:
        """
        Return free memory to the system.

        :meta private:
        """
        self._trimmer.trim_heap()

    def waiting(self, what: str) -> None:
        # A member that waits for others has started: they may be launched after it.
        self._launcher.report_started()
        self._notify_supervisor(f"STATUS=waiting for {what}")

    def serving(self) -> None:
        self._launcher.report_started()
        self._notify_supervisor("READY=1\nSTATUS=serving client requests")
        if self._notify is not None:
            # Until now, systemd has dropped each try-reload, such as that of logrotate
            # at boot. The member would keep writing to a rotated file.
            self._reload_files()

    def _notify_supervisor(self, message: str) -> None:
        if self._notify is None:
            return
        try:
            self._notify(message)
        except OSError as problem:
            self._log.warn(
                "cannot send a status notification to systemd (NOTIFY_SOCKET): {why}",
                why=problem,
            )

    def set_log_level(self, level: str) -> bool:
        self._logs.set_level(level)
        return True

    @property
    def command_line(self) -> Sequence[str]:
        return tuple(sys.argv)

    @property
    def gc_pauses(self) -> Sequence[Histogram]:
        return self._pauses.seconds

    def stopped(self) -> None:
        """
        Do nothing, because the process either exits or becomes a proxy.

        :meta private:
        """

    def end(self, status: ExitStatus) -> None:
        self._launcher.show_error(status.reason)
        # Only systemd knows the status that prevents a restart.
        exit_after_shutdown(self._reactor, status if self._notify else 1)

    def _install_signal_handlers(self) -> None:
        """
        Replace Twisted's signal handlers, so that a clean shutdown exits with 0.

        With Twisted's handlers, the process would be terminated by the signal.
        """
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._signal_received)
        signal.signal(signal.SIGHUP, self._sighup_received)
        # etcd ignores these. twistd handles SIGUSR1 only if it logs to a file.
        for number in (signal.SIGUSR1, signal.SIGUSR2):
            if signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, signal.SIG_IGN)

    def _reserve_descriptors(self, sockets_per_client: int) -> ConnectionLimits | None:
        clients, handshakes = self._connections_max, self._handshakes_max
        wanted = clients * sockets_per_client + handshakes + RESERVED_DESCRIPTORS
        had = raise_descriptor_limit(wanted, self._limits)
        if had >= wanted:
            return None
        connection_limits = divide_descriptors(
            had,
            clients=clients,
            handshakes=handshakes,
            sockets_per_client=sockets_per_client,
        )
        if connection_limits.clients < clients:
            self._log.warn(
                "connections-max: {clients} clients need {wanted} file descriptors, "
                "but the process limit is {had}, which allows {fitting} clients; "
                "raise the limit (ulimit -n, LimitNOFILE=) or set connections-max to "
                "at most {fitting}",
                clients=clients,
                wanted=wanted,
                had=had,
                fitting=connection_limits.clients,
            )
        return connection_limits

    def _signal_received(self, number: int, frame: FrameType | None) -> None:  # noqa: ARG002 -- signal handler signature
        self._reactor.callFromThread(partial(stop_reactor, self._reactor))

    def _reload_files(self) -> None:
        for callback in (self._logs.reopen, *self._hangups):
            self._reactor.callFromThread(callback)

    def _log_hangup(self) -> None:
        self._log.info(
            "received SIGHUP: reopening the log files and reloading the TLS files that "
            "are in use; any change to the configuration needs a restart"
        )

    def _sighup_received(self, number: int, frame: FrameType | None) -> None:  # noqa: ARG002 -- signal handler signature
        self._reload_files()
        self._reactor.callFromThread(self._log_hangup)
