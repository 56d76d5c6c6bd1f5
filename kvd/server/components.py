"""Parts of a member: makes them from its configuration and the recovered data."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING

import attrs

from kvd.base.after_reading import AfterReading
from kvd.base.process.host import Process, StallWatchdog
from kvd.base.process.late_imports import LateImports
from kvd.base.reactor import Reactor
from kvd.config import Config
from kvd.frontend.admin.audit_log import AuditLog
from kvd.frontend.admin.metrics_port import MetricsPort, metrics_settings
from kvd.frontend.admin.password_checks import LowPriorityThreads, PasswordChecks
from kvd.frontend.admin.process_diagnostics import ProcessDiagnostics
from kvd.frontend.admin.served_member import ServedMember
from kvd.frontend.client_port import ClientPort
from kvd.frontend.ui.member_report import METRICS
from kvd.frontend.v2.audit import Audit as AuditOfV2
from kvd.frontend.v3.audit import Audit as AuditOfV3
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.quota import undelivered_bytes_max
from kvd.raft.core import Raft
from kvd.raft.messages import RaftConfig
from kvd.replica.apply.applier import Applier
from kvd.replica.node.context import NodeContext
from kvd.replica.node.node import Node
from kvd.replica.node.settings import NodeSettings
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.directory_identity import DirectoryIdentity
from kvd.replica.storage.persistence import Storage
from kvd.replica.transport.connector import Connect
from kvd.replica.transport.settings import PeerIdentity, PeerSettings
from kvd.replica.transport.transport import AmpTransport
from kvd.server.bootstrap.forced_log import committed_removals
from kvd.server.bootstrap.identity import CLUSTER_VERSION, InitialLog
from kvd.server.v3_api import V3Api
from kvd.server.web_ui import EARLY_REQUEST_PREFIXES, WebUi
from kvd.store.membership.cluster_info import ClusterInfo
from kvd.store.membership.directory_ids import DirectoryIds
from kvd.store.membership.machine import ClusterMachine
from kvd.store.mvcc.machine import V3
from kvd.store.state_machine import StateMachine
from kvd.store.v2.auth import Auth
from kvd.store.v2.machine import V2

if TYPE_CHECKING:
    from twisted.web.resource import IResource

    from kvd.frontend.metrics.exposition import MetricsPage

_REQUEST_SECONDS = 5.0  # time limit of requests as in etcd, plus two election timeouts
_COMMAND_OVERHEAD_BYTES = 2 << 20  # maximum size of a command without its value
# Maximum size of the log in memory between two snapshots, and of its part that is kept before
# one. A larger configured number of entries raises them, by the size of small entries.
_LOG_BYTES = 32 << 20
_CATCHUP_BYTES = 8 << 20
_SMALL_ENTRY_BYTES = 256
_LOG_BYTES_MAX = 256 << 20  # A huge snapshot-count must not let the WAL fill the disk.
# Maximum size of the entries that the core hands out at a time. A turn of the node applies up
# to eight times that: about 4,000 small writes, 50 ms. After a restart there may be 100,000.
_APPLY_BYTES_MAX = 64 << 10
# Request ids begin at random at each start. A clock may be set back over a restart: entries
# of the process before would then answer requests of this one, and a leader would take its
# requests for repetitions.
_SEQUENCE_RANGE = 1 << 63
_PROCESS_ID_RANGE = (1 << 63) - 1


@attrs.frozen(kw_only=True)
class Environment:
    """
    The surroundings of a member that differ between tests and the real world.

    :ivar connect: makes an endpoint for a peer URL.
    :ivar names_of: returns the names in a client's verified certificate.
    :ivar certificates: returns the TLS certificates in use, and the days left to each.
    :ivar handshakes: returns the number of handshakes under way at the TLS port that has most,
        and its limit.
    :ivar threads: makes the threads that check passwords; ``client_port``: the port for clients.
    """

    reactor: Reactor
    after_reading: AfterReading
    connect: Connect
    names_of: Callable[[object], tuple[str, ...]]
    certificates: Callable[[], Sequence[tuple[str, float]]] = tuple
    handshakes: Callable[[], tuple[int, int]] = lambda: (0, 0)
    wall_time_ns: Callable[[], int]
    randbelow: Callable[[int], int]
    random: Callable[[], float]
    secret: bytes
    threads: Callable[[Reactor, int], LowPriorityThreads] = LowPriorityThreads
    client_port: Callable[..., ClientPort] = ClientPort


def node_settings(
    config: Config, identity: Identity, *, folder_id: int
) -> NodeSettings:
    """
    The node's settings; milliseconds become seconds and ticks, one tick is a heartbeat
    interval.
    """
    election_ticks = config.election_timeout // config.heartbeat_interval
    return NodeSettings(
        member_id=identity.member_id,
        cluster_id=identity.cluster_id,
        directory_id=folder_id,
        name=config.name,
        client_urls=config.advertise_client_urls,
        cluster_version=CLUSTER_VERSION,
        tick_seconds=config.heartbeat_interval / 1000,
        election_ticks=election_ticks,
        request_timeout_seconds=(_REQUEST_SECONDS + 2 * config.election_timeout / 1000),
        snapshot_count=config.snapshot_count,
        snapshot_log_bytes=min(
            max(_LOG_BYTES, config.snapshot_count * _SMALL_ENTRY_BYTES), _LOG_BYTES_MAX
        ),
        catchup_entries=config.snapshot_catchup_entries,
        catchup_bytes=max(
            _CATCHUP_BYTES, config.snapshot_catchup_entries * _SMALL_ENTRY_BYTES
        ),
        proposals_pending_max=config.proposals_pending_max,
        outbox_bytes_max=config.outbox_bytes_max,
        request_bytes_max=config.request_bytes_max + _COMMAND_OVERHEAD_BYTES,
        disk_floor_bytes=config.disk_reserve_bytes,
        disk_check_seconds=config.disk_check_interval / 1000,
        state_check_seconds=config.state_check_interval / 1000,
    )


def pending_removals(log: InitialLog, raft: Raft) -> Callable[[], frozenset[int]]:
    """
    Find members whose removal is committed in the log that was read, and not applied
    yet.
    """
    removals = committed_removals(log.entries, commit=log.hard_state.commit)
    return lambda: frozenset(
        id_ for index, id_ in removals if index > raft.applied_index
    )


@attrs.define(kw_only=True, slots=False, eq=False)
class Components:
    """
    All parts of a member, each made when it is first needed; the service starts them.

    :ivar log: the log that was recovered, or that a new member begins with.
    :ivar audit_log: the open audit log; None: there is none.
    :ivar fatal: called when the member cannot go on.
    :ivar removed: called when the cluster has removed it.
    """

    config: Config
    identity: Identity
    folder: DirectoryIdentity
    log: InitialLog
    storage: Storage
    process: Process
    watchdog: StallWatchdog
    late_imports: LateImports
    world: Environment
    fatal: Callable[[BaseException], None]
    removed: Callable[[str], None]
    audit_log: AuditLog | None = None

    def create_all(self) -> None:
        """Make all of them: what cannot be made must fail a start, and not the stop after it."""
        _ = self.threads, self.metrics  # which need all the others

    # -- state machines -------------------------------------------------------------

    @cached_property
    def auth(self) -> Auth:
        """The users of the v2 API."""
        return Auth()

    @cached_property
    def v2(self) -> V2:
        """The keys of the v2 API."""
        return V2(history_max=self.config.event_history, auth=self.auth)

    @cached_property
    def v3(self) -> V3:
        """The keys, leases and users of the v3 API."""
        untaken_max = undelivered_bytes_max(self.config.quota_backend_bytes)
        return V3(undelivered_bytes_max=untaken_max)

    @cached_property
    def cluster(self) -> ClusterMachine:
        """The members of the cluster."""
        return ClusterMachine()

    @property
    def machines(self) -> list[StateMachine]:
        """All state machines but that of the cluster."""
        return [self.auth, self.v2, self.v3]

    # -- consensus ------------------------------------------------------------------

    @cached_property
    def settings(self) -> NodeSettings:
        """The settings of the node."""
        folder_id = self.folder.directory_id
        return node_settings(self.config, self.identity, folder_id=folder_id)

    @cached_property
    def raft(self) -> Raft:
        """The Raft core."""
        return Raft(
            RaftConfig(
                member_id=self.settings.member_id,
                election_ticks=self.settings.election_ticks,
                pre_vote=self.config.pre_vote,
                committed_bytes_max=_APPLY_BYTES_MAX,
                strict_reconfig=self.config.strict_reconfig_check,
            ),
            hard_state=self.log.hard_state,
            snapshot=self.log.snapshot,
            entries=self.log.entries,
            randbelow=self.world.randbelow,
        )

    def _describe_cluster(self) -> ClusterInfo:
        cluster, applied = self.cluster, self.raft.applied_index
        return ClusterInfo(
            self.settings.cluster_id,
            cluster.version,
            cluster.members() if applied >= self.log.hard_state.commit else (),
            applied,
            cluster.feature_level,
        )

    @cached_property
    def transport(self) -> AmpTransport:
        """The connections with other members."""
        world, settings, cluster = self.world, self.settings, self.cluster
        return AmpTransport(
            connect=world.connect,
            clock=world.reactor,
            after_reading=world.after_reading,
            random=world.random,
            identity=PeerIdentity(
                settings.member_id,
                settings.cluster_id,
                settings.directory_id,
                1 + world.randbelow(_PROCESS_ID_RANGE),
            ),
            persistence=self.storage,
            is_removed=lambda member_id: member_id in cluster.removed,
            may_go=lambda: self.raft.is_established,
            folders=DirectoryIds(
                founders=self.folder.founders,
                begun=True,
                own_id=settings.member_id,
                cluster=cluster,
            ),
            may_lead=self.raft.may_be_led_by,
            facts=self._describe_cluster,
            settings=PeerSettings(queue_bytes_max=self.config.peer_queue_bytes_max),
        )

    @cached_property
    def node(self) -> Node:
        """The member of the cluster, made of all these."""
        world, log = self.world, self.log
        context = NodeContext(
            settings=self.settings,
            raft=self.raft,
            applier=Applier(self.machines, self.cluster),
            cluster=self.cluster,
            persistence=self.storage,
            transport=self.transport,
            clock=world.reactor,
            after_reading=world.after_reading,
            wall_time_ns=world.wall_time_ns,
        )
        node = Node(
            context,
            snapshot=log.snapshot,
            remotes=log.remotes,
            departing=pending_removals(log, self.raft),
            sequence_start=world.randbelow(_SEQUENCE_RANGE),
            on_fatal=self.fatal,
            on_removed=self.removed,
        )
        self.transport.set_events(node)
        return node

    # -- what clients and operators ask ---------------------------------------------

    @cached_property
    def threads(self) -> LowPriorityThreads:
        """The threads that check passwords."""
        threads_max = self.config.auth_checks_running_max
        return self.world.threads(self.world.reactor, threads_max)

    @cached_property
    def checks(self) -> PasswordChecks:
        """The queue for checks of passwords."""
        return PasswordChecks(
            threads=self.threads,
            running_max=self.config.auth_checks_running_max,
            waiting_max=self.config.auth_checks_waiting_max,
        )

    @cached_property
    def _should_audit_expiry(self) -> Callable[[int], bool]:
        """
        Tells by its time if this member writes what ended by itself into the audit log.

        The leader does, and no member when it reads its log again.
        """
        started_ns = self.world.wall_time_ns()
        return lambda time_ns: time_ns >= started_ns and self.node.is_leader

    @cached_property
    def v3_api(self) -> V3Api:
        """The services of the v3 API."""
        world, audit = self.world, None
        if self.audit_log is not None:
            audit = AuditOfV3(self.audit_log, self.v3)
            audit.audit_lease_expiry(self._should_audit_expiry)
        context = ServiceContext(
            config=self.config,
            member=self.node,
            store=self.v3,
            clock=world.reactor,
            after_reading=world.after_reading,
            wall_time_ns=world.wall_time_ns,
            randbelow=world.randbelow,
        )
        return V3Api(
            context=context,
            cluster=self.cluster,
            users=self.auth,
            # The lambda is needed: the client port is created from these services.
            prove=lambda value, client: self.site.roots.authenticate_root(  # noqa: PLW0108
                value, client
            ),
            checks=self.checks,
            secret=world.secret,
            audit=audit,
        )

    @cached_property
    def served(self) -> ServedMember:
        """The member that the v2 API and the web page work with."""
        return ServedMember(
            config=self.config,
            node=self.node,
            v2=self.v2,
            v3=self.v3,
            auth=self.auth,
            cluster=self.cluster,
            diagnostics=ProcessDiagnostics(
                metrics=lambda: self.exposition.page(),  # noqa: PLW0108 -- made when it is read
                set_log_level=self.process.set_log_level,
                load=self.storage.load,
                stuck_seconds=self.settings.request_timeout_seconds,
                pauses=self.process.gc_pauses,
            ),
            late_imports=self.late_imports,
            clock=self.world.reactor,
            wall_time_ns=self.world.wall_time_ns,
        )

    @cached_property
    def site(self) -> ClientPort:
        """The port for clients."""
        audit = None
        if self.audit_log is not None:
            audit = AuditOfV2(self.audit_log)
            audit.on_expired(self.v2, self._should_audit_expiry)
        site = self.world.client_port(
            member=self.served,
            checks=self.checks,
            make_root=self._make_root,
            secret=self.world.secret,
            rpcs=self.v3_api.rpcs,
            names_of=self.world.names_of,
            audit=audit,
            after_reading=self.world.after_reading,
        )
        if self.page is not None:
            site.early = EARLY_REQUEST_PREFIXES
        return site

    def _make_root(self, port: ClientPort) -> IResource:
        from kvd.server.http_api import HttpApi  # noqa: PLC0415 -- a late import

        return HttpApi(port, self.page, self.world.randbelow).app.resource()

    @cached_property
    def page(self) -> WebUi | None:
        """The web page, unless it is turned off."""
        if self.config.ui == "off":
            return None
        return WebUi(
            member=self.served,
            port=lambda: self.site,
            lease_seconds=self.v3_api.leases.seconds_left,
            client_of=self.audit_log.client_of if self.audit_log else lambda _: "",
            metrics=lambda: self.exposition.values(METRICS),
            sync=lambda: self.storage.log.slowest_sync if self.storage.log else None,
            loop_lag=self.watchdog.longest_lag,
        )

    @cached_property
    def metrics(self) -> MetricsPort:
        """The port for metrics and health checks alone."""
        return MetricsPort(
            config=metrics_settings(self.config),
            handler=self.site.render,
            clock=self.world.reactor,
            wall_time_ns=self.world.wall_time_ns,
        )

    @cached_property
    def exposition(self) -> MetricsPage:
        """The metrics page; a start does without its library."""
        from kvd.frontend.metrics.collector import MemberCollector, RuntimeMetricSources  # noqa: PLC0415
        from kvd.frontend.metrics.exposition import MetricsPage, ProcessMetricsCollector  # noqa: PLC0415

        exposition = MetricsPage(self.world.reactor)
        exposition.add(
            MemberCollector(
                node=self.node,
                lease_clock=self.v3_api.leases.clock,
                quota=self.v3_api.quota,
                watches=self.v3_api.watches,
                checks=self.checks,
                transport=self.transport,
                storage=self.storage,
                site=self.site,
                runtime=RuntimeMetricSources(
                    loop=self.watchdog,
                    pauses=self.process.gc_pauses,
                    iterations=self.process.turns,
                    certificates=self.world.certificates,
                    handshakes=self.world.handshakes,
                    audit_log=self.audit_log,
                ),
            )
        )
        exposition.add(ProcessMetricsCollector())
        return exposition
