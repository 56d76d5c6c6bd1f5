"""The Twisted service that runs a member, with its startup and shutdown sequence."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Coroutine, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from kvd.base.after_reading import AfterReading
from kvd.base.class_logger import ClassLogger
from kvd.base.completion import completion_of
from kvd.base.process.host import Process
from kvd.base.process.logs import EMBEDDING
from kvd.base.process.systemd import EXIT_NO_RESTART
from kvd.base.reactor import Reactor
from kvd.config import Config
from kvd.errors import (
    ConfigError,
    CorruptionError,
    DataLost,
    EntriesLost,
    Quarantined,
    StateDiverged,
    StorageError,
    UpgradeRequired,
)
from kvd.frontend.admin.audit_log import AuditLog
from kvd.frontend.admin.metrics_port import (
    MetricsPort,
    handle_while_starting,
    metrics_settings,
)
from kvd.net.http.call_queue import CallQueue
from kvd.net.http.calls import STOPPED
from kvd.net.http.port import LAST_REQUEST_SECONDS
from kvd.net.listeners.listeners import ListenerGroup
from kvd.net.listeners.service import PortService
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.disk import Disk, RealDisk
from kvd.replica.storage.open import OpenedStorage, open_storage
from kvd.replica.storage.persistence import Storage
from kvd.replica.storage.worker import ThreadWorker, Worker
from kvd.server.bootstrap.directories import describe_storage_error, storage_settings
from kvd.server.bootstrap.discover import describe_discovery_failure, peer_urls
from kvd.server.bootstrap.force import replace_default_peer_url
from kvd.server.bootstrap.identity import InitialLog
from kvd.server.bootstrap.start import Bootstrap
from kvd.server.components import Components, Environment
from kvd.server.discovery.failures import ClusterIsFull
from kvd.server.options.schemes import unauthenticated_peer_urls
from kvd.server.root_password import enable_auth, keep_auth_enabled, read_root_password
from kvd.store.v2.expiry import EARLIEST_NS, SECOND_NS

if TYPE_CHECKING:
    from kvd.server.autopilot.autopilot import Autopilot

_POLL_SECONDS: Final = 0.01
_DRAIN_SECONDS: Final = 5.0  # How long shutdown waits for in-flight responses.
_REPAIR_ADVICE: Final = (
    "; leave the data directory unchanged and replace this member, or restore the "
    "cluster from a backup if the other members have no quorum; without a recent "
    "backup, kvd backup --salvage builds one from the intact data "
    "(docs/operations/disaster-recovery.rst, A corrupt data directory)"
)


class KvdService(PortService):
    """
    A Twisted service that runs one member. It can be started only once.

    ::

        made -> starting -> joined -> serving -> stopping -> stopped
                    |          |         |          ^
                    +----------+---------+----------+  SIGTERM, or a fatal error

    The member is *joined* once it participates in its cluster. It is *serving*, and
    accepts clients, once it has a leader and has published its own membership record.
    With ``root-password-file``, authentication must be enabled as well.

    :param process: an :class:`Embedded` object, which is the default, or a
        :class:`Standalone` object.
    :param warnings: configuration warnings to log at startup.
    :param source: the name of the configuration file, for the log. Empty if there is
        none.
    :param become_proxy: called with the peer URLs of the cluster if discovery finds
        that it was bootstrapped without this member. The service is then idle until it
        is stopped.
    :ivar calls: accepts in-process requests. See :mod:`kvd.embedding`.
    """

    _log = ClassLogger()

    def __init__(
        self,
        *,
        reactor: Reactor,
        config: Config,
        process: Process | None = None,
        warnings: Sequence[str] = (),
        source: str = EMBEDDING,
        disk: Disk | None = None,
        worker: Worker | None = None,
        become_proxy: Callable[[tuple[str, ...]], None] | None = None,
    ) -> None:
        super().__init__(reactor, config, process, warnings, source)
        config = self.config
        self.calls = CallQueue(waiting_max=config.connections_max)
        self._disk = disk if disk is not None else RealDisk()
        self._worker = worker
        self._become_proxy = become_proxy
        self._storage: Storage | None = None
        self._audit_log: AuditLog | None = None
        self._components: Components | None = None
        self._autopilot: Autopilot | None = None
        self._tasks: list[Deferred[None]] = []
        tls = self._tls
        # The client ports, the WAL and the peer ports share one queue of callbacks that
        # run after socket reads. A write passes through all three, so it can then be
        # batched without waiting for another reactor iteration.
        self._after_reading = after_reading = AfterReading(reactor)
        self._client_ports = ListenerGroup(
            reactor,
            "listen-client-urls",
            config.client_urls,
            tls.client,
            after_reading=after_reading,
            speaks_http2=True,
        )
        self._peer_ports = ListenerGroup(
            reactor,
            "listen-peer-urls",
            config.listen_peer_urls,
            tls.peer,
            after_reading=after_reading,
        )
        self._metrics_ports = ListenerGroup(
            reactor, "listen-metrics-urls", config.listen_metrics_urls, tls.client
        )
        # Responds to health probes on the metrics ports while the member is starting.
        self._startup_probes = MetricsPort(
            config=metrics_settings(config),
            handler=handle_while_starting,
            clock=reactor,
            wall_time_ns=time.time_ns,
        )
        self._bootstrap = Bootstrap(
            config=config,
            reactor=reactor,
            connect=tls.connect,
            peer_ports=self._peer_ports,
            wall_time_ns=lambda: self._environment().wall_time_ns(),
            on_waiting=self._process.waiting,
        )
        self._listeners = (self._peer_ports, self._client_ports, self._metrics_ports)
        self._failed = False

    # -- start ----------------------------------------------------------------------

    async def _start(self) -> None:
        capacity = self._prepare()
        password_file = self.config.root_password_file
        root_password = read_root_password(password_file) if password_file else b""
        problems = [*self._open_listeners(), *self._open_audit_log()]
        if problems:
            raise ConfigError(problems)
        self._startup_probes.start_serving()
        self._metrics_ports.accept(self._startup_probes)
        # Importing Klein takes 100 ms. Until the first await, twistd has not started
        # the reactor, so that delays no peer and does not count as a stall.
        import_module("kvd.server.http_api")
        try:
            components = await self._create_components(*await self._recover_or_join())
        finally:
            # Close the connections that health probes opened during startup, or they
            # would keep getting "starting" responses. No new ones can be opened,
            # because the code below installs the real handler before it yields to the
            # reactor.
            self._startup_probes.drain(0)
        components.create_all()
        self._components = components
        self._log.info(
            "starting member {name} (ID {member_id:x}) of cluster {cluster_id:x}",
            name=self.config.name,
            member_id=components.identity.member_id,
            cluster_id=components.identity.cluster_id,
        )
        if capacity is not None:
            components.site.limit_connections(capacity.clients)
        if self._stopping:
            return
        components.password_threads.start()
        if self._autopilot is not None:
            self._autopilot.start(components)
        components.transport.start()
        self._peer_ports.accept(components.transport.factory)
        self._bootstrap.finish()
        self._client_ports.accept(components.site)
        self.calls.connect(components.site)
        components.metrics_port.start_serving()
        self._metrics_ports.accept(components.metrics_port)
        components.v3_api.start()
        if components.web_ui is not None:
            components.web_ui.start()
        if components.uploader is not None:
            components.uploader.start()
        components.node.on_log_compacted(self._process.on_memory_freed)
        components.quota.collector.on_shrunk = self._process.on_memory_freed
        components.start_memory_backstop()
        await components.node.start()
        self._process.waiting("a quorum of members")
        self._start_task(self._serve_when_ready(components, root_password))

    def _start_task(self, coroutine: Coroutine[Deferred[None], object, None]) -> None:
        """Run a coroutine until the member stops. An error in it is fatal."""
        task = Deferred.fromCoroutine(coroutine)
        self._tasks.append(task.addErrback(self._on_task_failed))

    def _on_task_failed(self, failure: Failure) -> None:
        if not isinstance(failure.value, CancelledError):
            self._on_fatal_error(failure.value or RuntimeError())

    async def _recover_or_join(self) -> tuple[Storage, Identity, InitialLog]:
        """Open the storage, and determine this member's identity and Raft log."""
        if self.config.autopilot:
            self._autopilot = self._create_autopilot()
        autopilot = self._autopilot
        started = self.reactor.seconds()
        if autopilot is not None:
            opened = await autopilot.open_storage(self._open_storage)
        else:
            opened = await self._open_storage()
        self._storage = opened.persistence
        seconds = self.reactor.seconds() - started
        if autopilot is not None and autopilot.needs_bootstrap_or_join(opened):
            if member := await autopilot.bootstrap_or_join(opened):
                return opened.persistence, *member
            opened = await self._open_storage()  # It was restored.
        identity, log = await self._bootstrap.run(opened, read_seconds=seconds)
        return opened.persistence, identity, log

    def _create_autopilot(self) -> Autopilot:
        from kvd.server.autopilot.autopilot import Autopilot  # noqa: PLC0415 -- lazy

        return Autopilot(
            config=self.config,
            environment=self._environment(),
            disk=self._disk,
            create_worker=self._create_worker,
            peer_ports=self._peer_ports,
            on_waiting=self._process.waiting,
        )

    def _create_worker(self) -> Worker:
        return self._worker or ThreadWorker(self.reactor, self._after_reading)

    def _open_storage(self) -> Deferred[OpenedStorage]:
        return open_storage(
            disk=self._disk,
            worker=self._create_worker(),
            settings=storage_settings(self.config),
            random_bytes=secrets.token_bytes,
            progress=self._log_recovery_progress,
        )

    def _open_audit_log(self) -> Sequence[str]:
        """Open the audit log if one is configured, and return any error messages."""
        if not self.config.audit_log:
            return ()
        # The audit log has its own thread, so that a hung audit disk cannot block the
        # WAL.
        audit_log = AuditLog(
            self.config.audit_log,
            worker=ThreadWorker(self.reactor, name="kvd-audit"),
            clock=self.reactor,
            wall_time_ns=time.time_ns,
        )
        try:
            audit_log.open()
        except ConfigError as error:
            return error.problems
        self._process.on_hangup(audit_log.reopen)
        self._audit_log = audit_log
        return ()

    async def _create_components(
        self, storage: Storage, identity: Identity, log: InitialLog
    ) -> Components:
        return Components(
            config=self.config,
            identity=identity,
            directory=await storage.directory_identity(),
            log=log,
            storage=storage,
            process=self._process,
            watchdog=self._watchdog,
            environment=self._environment(),
            fatal=self._on_component_failed,
            removed=self._on_removed,
            audit_log=self._audit_log,
        )

    def _environment(self) -> Environment:
        """
        Return the real clock, network, TLS and randomness. In-memory tests override
        this.
        """
        return Environment(
            reactor=self.reactor,
            after_reading=self._after_reading,
            connect=self._tls.connect,
            certificate_names_of=self._tls.client.certificate_names_of,
            certificates=self._tls.certificate_days_left,
            handshakes=self._tls.handshake_usage,
            shed_handshakes=self._tls.client.shed_handshakes,
            wall_time_ns=time.time_ns,
            randbelow=secrets.randbelow,
            random=secrets.SystemRandom().random,
            secret=secrets.token_bytes(32),
        )

    def _log_recovery_progress(self, line: str) -> None:
        """
        Log the progress of WAL recovery.

        :raises CancelledError: the member is stopping, so recovery should be abandoned.
        """
        if self._stopping:
            raise CancelledError
        self._log.info("{line}", line=line)

    def _log_configuration(self) -> None:
        config = self.config
        settings = storage_settings(config)
        self._log.info(
            "using data directory {data}{log}",
            data=settings.data_dir,
            log=f" and WAL directory {settings.wal_dir}" if settings.wal_dir else "",
        )
        for who, listen, advertise in (
            ("peers", config.listen_peer_urls, config.initial_advertise_peer_urls),
            ("clients", config.client_urls, config.advertise_client_urls),
        ):
            self._log.info(
                "listening for {who} on {listen}, advertising {advertise}"
                if listen
                else "opening no port for {who}, because no listen URL is set",
                who=who,
                listen=",".join(listen),
                advertise=",".join(advertise),
            )
        if open_urls := unauthenticated_peer_urls(config):
            self._log.warn(
                "peer certificates are not required on {urls}, so anyone who can read "
                "peer traffic can modify all data; restrict access to cluster "
                "members, or set peer-client-cert-auth",
                urls=",".join(open_urls),
            )
        if config.listen_metrics_urls:
            self._log.info(
                "serving metrics and health checks on {listen}",
                listen=",".join(config.listen_metrics_urls),
            )
        now_ns = time.time_ns()
        if now_ns < EARLIEST_NS:
            self._log.warn(
                "the system clock is set to {day}; keys with a TTL will not expire "
                "until the clock is corrected",
                day=time.strftime("%Y-%m-%d", time.gmtime(now_ns // SECOND_NS)),
            )

    async def _serve_when_ready(
        self, components: Components, root_password: bytes
    ) -> None:
        await components.node.when_ready()
        if root_password:
            await enable_auth(components, root_password)
            self._start_task(keep_auth_enabled(components, root_password))
        self._serve(components)
        if not self._stopping:
            await components.peer_check.wait(self._process.waiting)
            self._process.serving()

    def _serve(self, components: Components) -> None:
        if self._stopping:
            return
        components.site.start_serving()
        self._announce_ready()
        replace_default_peer_url(components.node, components.cluster, self.config)

    def _start_failed(self, failure: Failure) -> None:
        full = failure.value
        if isinstance(full, ClusterIsFull) and self._become_proxy is not None:
            self._log.warn("{full}; falling back to proxy", full=full)
            self._become_proxy(peer_urls(full.initial_members))
            return
        super()._start_failed(failure)

    def _describe_start_error(self, error: BaseException | None) -> Sequence[str]:
        match error:
            case ClusterIsFull():
                return describe_discovery_failure(error, self.config)
            case StorageError() | DataLost():
                advice = _REPAIR_ADVICE if isinstance(error, CorruptionError) else ""
                return [describe_storage_error(self.config, error) + advice]
            case UpgradeRequired():
                return [str(error)]
            case _:
                return super()._describe_start_error(error)

    # -- stop -----------------------------------------------------------------------

    def _on_component_failed(self, error: BaseException) -> None:
        if isinstance(error, DataLost) and self._autopilot and self._components:
            # The peers will never accept this directory, so let the next start replace
            # it.
            why = "the peers know this member by the ID of another data directory"
            self._components.storage.quarantine(why).addBoth(
                lambda _: self._on_fatal_error(Quarantined(why))
            )
        else:
            self._on_fatal_error(error)

    def _on_fatal_error(self, error: BaseException) -> None:
        self._log.critical(
            "{kind}: {error}; stopping this member{advice}",
            kind=type(error).__name__,
            error=error,
            advice=_recovery_advice(error, has_autopilot=self.config.autopilot),
        )
        self._exit_process()

    def _on_removed(self, reason: str) -> None:
        if self._autopilot is not None:
            self._autopilot.on_removed()
            return
        self._log.critical(
            "{reason}; stopping this member permanently. Move its data directory "
            "{data} aside before adding the member again, and keep it until you are "
            "sure that no data is missing "
            "(docs/operations/disaster-recovery.rst, Split brain)",
            reason=reason,
            data=storage_settings(self.config).data_dir,
        )
        self._exit_process(EXIT_NO_RESTART)

    def _exit_process(self, status: int = 1) -> None:
        self._failed = True
        self.calls.close(STOPPED)
        if self._components is not None:
            self._components.site.mark_failed()
            self._components.metrics_port.mark_failed()
        super()._exit_process(status)

    async def _stop(self) -> None:
        """
        Transfer leadership, finish in-flight requests, and close ports and storage.
        """
        self._bootstrap.cancel()
        if self._autopilot is not None:
            await self._autopilot.stop(is_graceful=not self._failed)
        if self._starting is not None:
            await completion_of(self._starting)
        for task in self._tasks:
            task.cancel()
        components = self._components
        if components is not None and not self._failed:
            if components.uploader is not None:
                await components.uploader.wait_for_timeline()
            await self._transfer_leadership(components)
        if components is not None and components.web_ui is not None:
            components.web_ui.stop()
        self.calls.close()
        is_serving = components is not None and components.site.is_open
        await self._client_ports.close(accept_backlog=is_serving)
        if is_serving and not self._failed:
            await self._wait_for_handshakes()
        node_stopped = None
        if components is not None:
            if self._failed:
                # After a fatal error, stop the Raft node first, so that pending
                # requests fail immediately.
                node_stopped = components.node.stop()
            await components.site.drain(_DRAIN_SECONDS)
            components.memory_backstop.stop()
            # A member that is still the leader needs its leases for the last requests.
            components.v3_api.stop()
        await self._metrics_ports.close()
        if components is not None:
            await components.metrics_port.drain(_DRAIN_SECONDS)
            if components.uploader is not None:
                await components.uploader.stop(is_graceful=not self._failed)
            await self._wait_for_wal(components)
            await (node_stopped or components.node.stop())
        await self._peer_ports.close()
        await self._bootstrap.finish()
        if components is not None:
            await components.transport.stop()
            components.password_threads.stop()
        if self._storage is not None:
            await self._storage.close()
        if self._audit_log is not None:
            await self._audit_log.close()

    async def _wait_for_handshakes(self) -> None:
        """Let clients finish their TLS handshakes, which a request follows at once."""
        deadline = self.reactor.seconds() + LAST_REQUEST_SECONDS
        while (
            self._tls.client.pending_handshake_count
            and self.reactor.seconds() < deadline
        ):
            await deferLater(self.reactor, _POLL_SECONDS)

    async def _wait_for_wal(self, components: Components) -> None:
        """Wait until the data directory has every write that this member has served."""
        node = components.node
        served = node.applied_index
        while node.saved_index < served and not self._failed:
            await deferLater(self.reactor, _POLL_SECONDS)

    async def _transfer_leadership(self, components: Components) -> None:
        """Transfer leadership, so that the cluster need not wait for an election."""
        target = (
            components.node.best_leadership_successor()
            if components.node.is_leader
            else 0
        )
        if target:
            done = await components.node.transfer_leadership(target)
            self._log.info(
                "transferred leadership to {target:x}"
                if done
                else "leadership transfer to {target:x} timed out",
                target=target,
            )


def _recovery_advice(error: BaseException, *, has_autopilot: bool) -> str:
    """Return recovery advice to append to the log message for a fatal error."""
    match error:
        case StateDiverged() | EntriesLost() | Quarantined() if has_autopilot:
            return ". Restart it, and autopilot will replace its data"
        case StateDiverged():
            return (
                ". No data is lost, because the other members have all of it. Move "
                "this member's data directory aside and replace the member "
                "(docs/operations/disaster-recovery.rst, Inconsistent data)"
            )
        case EntriesLost():
            return (
                ". Do not restart it on this data directory. The other members have "
                "all the data, so move the directory aside and replace the member "
                "with kvctl member remove and kvctl member add "
                "(docs/operations/cluster-setup.rst, Replacing a dead member)"
            )
        case DataLost():
            return ""  # The message of DataLost already includes recovery advice.
        case UpgradeRequired():
            return (
                ". No data is lost: the newer release can use the same data directory"
            )
        case _:
            return "; fix the cause and restart it"
