"""A member's configuration: one frozen value, from YAML, environment and flags."""

from __future__ import annotations

import warnings
from functools import partial, wraps
from typing import Final, TypeVar

import attrs

from kvd.base.gocompat.flags import duration_seconds

_T = TypeVar("_T")

DEPRECATED_FIELDS: Final = {
    "disk_floor_bytes": "disk_reserve_bytes",
    "segment_ahead_bytes": "segment_preallocate_bytes",
}
"""
Maps each deprecated field of :class:`Config` to its current name.

An entry also keeps the old flag, file key and environment variable working.
"""


def _current_field(name: str) -> str:
    """Return the current name of a field, and warn if ``name`` is deprecated."""
    current = DEPRECATED_FIELDS.get(name, name)
    if current != name:
        message = f"Config.{name} is deprecated; use {current} instead"
        warnings.warn(message, DeprecationWarning, stacklevel=3)
    return current


def _with_deprecated_fields(cls: type[_T]) -> type[_T]:
    """Accept the deprecated field names as keyword arguments and as attributes."""
    initialize = cls.__init__

    @wraps(initialize)
    def initialize_with_aliases(self: _T, **fields: object) -> None:
        # The deprecated name wins, because attrs.evolve() passes every current one.
        for name in DEPRECATED_FIELDS.keys() & fields.keys():
            fields[_current_field(name)] = fields.pop(name)
        initialize(self, **fields)

    def read(name: str, self: _T) -> object:
        return getattr(self, _current_field(name))

    cls.__init__ = initialize_with_aliases  # type: ignore[method-assign,assignment]  # same signature
    for name in DEPRECATED_FIELDS:
        setattr(cls, name, property(partial(read, name)))
    return cls


@attrs.frozen
class TokenSigning:
    """
    The signature of tokens of the v3 API.

    :ivar method: signing method as JWT names it, for example ``RS256``.
    :ivar public_key: path of a PEM file; empty: the key follows from the private one.
    :ivar private_key: path of a PEM file, or of one with the secret of an HS method; empty:
        this member checks tokens, and issues none.
    """

    method: str
    public_key: str = ""
    private_key: str = ""
    ttl_seconds: float = 300.0


@_with_deprecated_fields
@attrs.frozen(kw_only=True)
class Config:
    """
    The configuration of a member or a proxy.

    Each field corresponds to the option of the same name, with underscores instead of
    hyphens and in the same units. URLs are strings, and lists are tuples. The
    constructor does not validate its arguments, but :func:`load` does.
    """

    name: str = "default"
    data_dir: str = "default.kvd"
    wal_dir: str = ""  # empty: inside data_dir
    snapshot_count: int = 100_000  # applied entries between snapshots
    snapshot_catchup_entries: int = 5_000  # kept in memory before a snapshot
    heartbeat_interval: int = 100  # ms
    election_timeout: int = 1_000  # ms
    max_snapshots: int = 5  # files, 0: keep all
    max_wals: int = 5  # files, 0: keep all
    listen_client_urls: tuple[str, ...] = ("http://localhost:2379",)
    listen_client_http_urls: tuple[str, ...] = ()  # further URLs for clients
    advertise_client_urls: tuple[str, ...] = ("http://localhost:2379",)
    listen_peer_urls: tuple[str, ...] = ("http://localhost:2380",)
    initial_advertise_peer_urls: tuple[str, ...] = ("http://localhost:2380",)
    # name -> peer URLs; empty: to be discovered
    initial_cluster: tuple[tuple[str, tuple[str, ...]], ...] = (
        ("default", ("http://localhost:2380",)),
    )
    initial_cluster_token: str = "etcd-cluster"  # noqa: S105 -- not a secret
    initial_cluster_state: str = "new"
    discovery: str = ""
    discovery_fallback: str = "proxy"
    discovery_proxy: str = ""
    discovery_srv: str = ""
    discovery_srv_name: str = ""
    cors: tuple[str, ...] = ()
    host_whitelist: tuple[str, ...] = ("*",)
    log_level: str = "info"
    debug: bool = False  # overrides log_level
    log_package_levels: tuple[tuple[str, str], ...] = ()  # package, level
    logger: str = "capnslog"
    log_outputs: tuple[str, ...] = ("default",)
    force_new_cluster: bool = False
    listen_metrics_urls: tuple[str, ...] = ()
    metrics: str = "basic"
    strict_reconfig_check: bool = True
    pre_vote: bool = True
    enable_v2: bool = True
    enable_grpc_gateway: bool = True
    max_txn_ops: int = 128
    quota_backend_bytes: int = 0  # 0: 2 GiB, negative: no limit
    auto_compaction_mode: str = "periodic"
    auto_compaction_retention: str = "0"  # hours, a duration, or revisions
    watch_progress_notify_interval: int = 600_000  # ms, at least 100
    experimental_enable_lease_checkpoint: bool = False
    feature_gates: tuple[tuple[str, bool], ...] = ()  # override the option above
    max_request_bytes: int = 1_572_864  # of a v3 request; v2: request_bytes_max
    max_concurrent_streams: int = 4_096  # on one HTTP/2 connection
    grpc_keepalive_interval: int = 7_200_000  # ms of silence before a ping, 0: never
    grpc_keepalive_timeout: int = 20_000  # ms for the answer to a ping
    proxy: str = "off"
    proxy_failure_wait: int = 5_000  # ms
    proxy_refresh_interval: int = 30_000  # ms
    proxy_dial_timeout: int = 1_000  # ms
    proxy_write_timeout: int = 5_000  # ms, 0: the system's
    proxy_read_timeout: int = 0  # ms, 0: none
    bcrypt_cost: int = 10  # a password's hash takes 2 to this power rounds
    auth_token: TokenSigning | None = None  # None: tokens are simple
    auth_token_ttl: int = 300  # seconds, for simple tokens
    cert_file: str = ""
    key_file: str = ""
    client_cert_auth: bool = False
    trusted_ca_file: str = ""
    ca_file: str = ""  # old: trusted_ca_file and client_cert_auth in one
    auto_tls: bool = False
    client_crl_file: str = ""
    client_cert_allowed_cn: tuple[str, ...] = ()
    client_cert_allowed_hostname: tuple[str, ...] = ()
    peer_cert_file: str = ""
    peer_key_file: str = ""
    peer_client_cert_auth: bool = False
    peer_trusted_ca_file: str = ""
    peer_ca_file: str = ""
    peer_auto_tls: bool = False
    peer_crl_file: str = ""
    peer_cert_allowed_cn: tuple[str, ...] = ()
    peer_cert_allowed_hostname: tuple[str, ...] = ()
    cipher_suites: tuple[str, ...] = ()  # Go's names
    tls_min_version: str = ""
    tls_max_version: str = ""
    # kvd's own
    tls_handshake_timeout: int = 10_000  # ms
    tls_handshakes_max: int = 1_000  # on one port
    tls_reload_interval: int = 10_000  # ms
    name_servers: tuple[tuple[str, int], ...] = ()  # IPv4 address and port
    segment_bytes: int = 64 << 20
    segment_preallocate_bytes: int = 4 << 20  # allocated ahead of the log's records
    disk_reserve_bytes: int = 64 << 20  # below: writes refused, reads served
    disk_check_interval: int = 1_000  # ms
    state_check_interval: int = 3_600_000  # ms between two comparisons, 0: never
    request_bytes_max: int = 10 << 20  # of a v2 request's body; v3: max_request_bytes
    header_bytes_max: int = 1 << 20
    header_count_max: int = 500
    request_line_bytes_max: int = 1 << 20
    path_depth_max: int = 4_096  # names of a key
    path_bytes_max: int = 64 << 10
    header_timeout: int = 60_000  # ms, absolute, from the first byte
    body_timeout: int = 300_000  # ms, absolute, from the end of the headers
    idle_timeout: int = 0  # ms between two requests, 0: for ever, as etcd
    connections_max: int = 10_000
    pipelined_max: int = 64  # requests read ahead on one connection
    watchers_max: int = 100_000
    event_history: int = 1_000  # events
    stream_backlog_max: int = 1000  # events of a stream watcher not yet taken
    proposals_pending_max: int = 20_000
    outbox_bytes_max: int = 256 << 20  # of writes that no leader has taken yet
    peer_queue_bytes_max: int = 16 << 20  # for each peer
    json_depth_max: int = 64
    auth_cache_max: int = 10_000  # credentials remembered, right ones and wrong ones
    auth_checks_running_max: int = 2  # password checks at one time
    auth_checks_waiting_max: int = 256
    ui: str = "view"  # off, view, edit
    ui_title: str = ""  # the cluster's name on the page
    ui_changes_bytes_max: int = 16 << 20  # of changes remembered for the page
    ui_streams_max: int = 100  # open pages
    audit_log: str = ""  # stdout, stderr or a file; empty: none
    bump_revision: int | None = None  # None: up to the wall clock in microseconds
    # The newest etcd release whose behavior kvd has. From 3.5.28 on, etcd requires
    # authentication for the member list and the status.
    reported_etcd_version: str = "3.5.27"
    join_as_voter: bool = False  # else a new member learns first
    hang_timeout: int = 60_000  # ms that one turn may compute, 0: for ever

    @property
    def client_urls(self) -> tuple[str, ...]:
        """All URLs on which to listen for clients, without duplicates."""
        urls = (*self.listen_client_urls, *self.listen_client_http_urls)
        return tuple(dict.fromkeys(urls))

    @property
    def watch_progress_seconds(self) -> float:
        """The idle time after which a watcher can get a progress notification."""
        return max(self.watch_progress_notify_interval, 100) / 1000

    @property
    def compaction_period_seconds(self) -> float:
        """The age at which revisions are compacted automatically, or 0 if disabled."""
        text = self.auto_compaction_retention
        if self.auto_compaction_mode != "periodic":
            return 0.0
        return 3600.0 * int(text) if text.isdecimal() else duration_seconds(text)

    @property
    def compaction_revisions(self) -> int:
        """The number of revisions that automatic compaction keeps, or 0 for all."""
        text = self.auto_compaction_retention
        by_revision = self.auto_compaction_mode == "revision" and text.isdecimal()
        return int(text) if by_revision else 0

    @property
    def lease_checkpoints(self) -> bool:
        """True if the leader records the remaining TTLs of leases in the Raft log."""
        gates = dict(self.feature_gates)
        default = gates.get("AllAlpha", self.experimental_enable_lease_checkpoint)
        return gates.get("LeaseCheckpoint", default)
