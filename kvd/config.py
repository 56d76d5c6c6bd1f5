"""The immutable configuration of a member or a proxy."""

from __future__ import annotations

import warnings
from functools import partial, wraps
from typing import Final, TypeVar

import attrs

from kvd.base.gocompat.flags import parse_duration_seconds

_T = TypeVar("_T")

DEPRECATED_FIELDS: Final = {
    "disk_floor_bytes": "disk_reserve_bytes",
    "segment_ahead_bytes": "segment_preallocate_bytes",
}
"""
Maps each deprecated field of :class:`Config` to its current name.

An entry also keeps the old flag, file key and environment variable working.
"""

DEFAULT_QUOTA_BYTES: Final = 2 << 30
"""The storage quota if ``quota_backend_bytes`` is 0, as in etcd."""


def _current_field_name(name: str) -> str:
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
        # If a field is given under both names, the deprecated name wins, because
        # attrs.evolve() always passes the old value under the current name.
        for name in DEPRECATED_FIELDS.keys() & fields.keys():
            fields[_current_field_name(name)] = fields.pop(name)
        initialize(self, **fields)

    def read_deprecated_field(name: str, self: _T) -> object:
        return getattr(self, _current_field_name(name))

    cls.__init__ = initialize_with_aliases  # type: ignore[method-assign,assignment]  # same signature
    for name in DEPRECATED_FIELDS:
        setattr(cls, name, property(partial(read_deprecated_field, name)))
    return cls


BUMP_REVISION_MAX = 1 << 50
"""The highest ``bump-revision``, which keeps revisions exact as JSON numbers."""


@attrs.frozen
class TokenSigning:
    """
    The settings for signing JWT auth tokens of the v3 API.

    :ivar method: the JWT signing algorithm, for example ``RS256``.
    :ivar public_key: the path of a PEM file. If empty, the public key is derived from
        the private key.
    :ivar private_key: the path of a PEM file, or of the secret for an HS algorithm. If
        empty, this member verifies tokens but cannot issue them.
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
    wal_dir: str = ""  # If empty, the WAL is stored inside data_dir.
    # The number of applied Raft entries that triggers a snapshot.
    snapshot_count: int = 100_000
    # The number of Raft entries kept after a snapshot, for slow followers.
    snapshot_catchup_entries: int = 5_000
    # The time between the leader's heartbeats, in milliseconds.
    heartbeat_interval: int = 100
    election_timeout: int = 1_000  # The Raft election timeout, in milliseconds.
    max_snapshots: int = 5  # The number of snapshot files to keep, or 0 to keep all.
    max_wals: int = 5  # The number of WAL files to keep, or 0 to keep all.
    listen_client_urls: tuple[str, ...] = ("http://localhost:2379",)
    # More URLs to listen on for clients, in addition to listen_client_urls.
    listen_client_http_urls: tuple[str, ...] = ()
    advertise_client_urls: tuple[str, ...] = ("http://localhost:2379",)
    listen_peer_urls: tuple[str, ...] = ("http://localhost:2380",)
    initial_advertise_peer_urls: tuple[str, ...] = ("http://localhost:2380",)
    # Pairs of member name and peer URLs. Empty if discovery is used.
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
    discovery_endpoints: tuple[str, ...] = ()
    discovery_token: str = ""
    discovery_insecure_transport: bool = True
    discovery_insecure_skip_tls_verify: bool = False
    discovery_cert: str = ""
    discovery_key: str = ""
    discovery_cacert: str = ""
    # Hidden from repr(), because the value may have the form user:password.
    discovery_user: str = attrs.field(default="", repr=False)
    discovery_password: str = attrs.field(default="", repr=False)
    cors: tuple[str, ...] = ()
    host_whitelist: tuple[str, ...] = ("*",)
    log_level: str = "info"
    debug: bool = False  # If True, log at debug level regardless of log_level.
    # Log levels for individual packages, as (package name, level) pairs.
    log_package_levels: tuple[tuple[str, str], ...] = ()
    logger: str = "capnslog"
    log_format: str = ""  # "json" or "console". If set, it overrides the logger option.
    log_outputs: tuple[str, ...] = ("default",)
    force_new_cluster: bool = False
    listen_metrics_urls: tuple[str, ...] = ()
    metrics: str = "basic"
    # Log a warning for requests that take at least this many milliseconds. 0 disables
    # the warning.
    warning_unary_request_duration: int = 300
    strict_reconfig_check: bool = True
    max_learners: int = 1
    pre_vote: bool = True
    enable_v2: bool = True
    enable_grpc_gateway: bool = True
    max_txn_ops: int = 128
    # The v3 store's size limit. 0 means 2 GiB, and a negative value means no limit.
    quota_backend_bytes: int = 0
    auto_compaction_mode: str = "periodic"
    # How much v3 history to keep: hours or a duration in periodic compaction mode, or a
    # number of revisions in revision mode.
    auto_compaction_retention: str = "0"
    # Milliseconds between progress notifications to idle v3 watchers; at least 100.
    watch_progress_notify_interval: int = 600_000
    experimental_enable_lease_checkpoint: bool = False
    # etcd's feature gates, as (name, enabled) pairs. A gate overrides the equivalent
    # experimental option.
    feature_gates: tuple[tuple[str, bool], ...] = ()
    # The size limit of a v3 request. request_bytes_max is the limit for v2.
    max_request_bytes: int = 1_572_864
    # The maximum number of concurrent streams on one HTTP/2 connection.
    max_concurrent_streams: int = 4_096
    # Milliseconds that an HTTP/2 connection may be idle before the server pings the
    # client. 0 disables pings.
    grpc_keepalive_interval: int = 7_200_000
    # Milliseconds to wait for the response to a keepalive ping.
    grpc_keepalive_timeout: int = 20_000
    proxy: str = "off"
    # Milliseconds for which a proxy avoids a member after a failed request.
    proxy_failure_wait: int = 5_000
    # Milliseconds between a proxy's refreshes of the member list.
    proxy_refresh_interval: int = 30_000
    # A proxy's timeout for connecting to a member, in milliseconds.
    proxy_dial_timeout: int = 1_000
    # Milliseconds within which a member's host must acknowledge a proxy's TCP data. 0
    # uses the system default.
    proxy_write_timeout: int = 5_000
    # Milliseconds that a proxy waits for data from a member. 0 means no timeout.
    proxy_read_timeout: int = 0
    # The base-2 logarithm of the number of bcrypt rounds for new passwords.
    bcrypt_cost: int = 10
    # The JWT settings, or None to use etcd's simple tokens.
    auth_token: TokenSigning | None = None
    # Seconds after its last use at which a simple auth token expires.
    auth_token_ttl: int = 300
    cert_file: str = ""
    key_file: str = ""
    client_cert_auth: bool = False
    trusted_ca_file: str = ""
    # A legacy option that sets trusted_ca_file and enables client_cert_auth.
    ca_file: str = ""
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
    # The certificate for outgoing peer connections. If empty, peer_cert_file is used.
    peer_client_cert_file: str = ""
    peer_client_key_file: str = ""
    # The allowed TLS cipher suites, by their names in Go.
    cipher_suites: tuple[str, ...] = ()
    tls_min_version: str = ""
    tls_max_version: str = ""
    # The remaining options exist only in kvd, not in etcd.
    # The timeout for a TLS handshake, in milliseconds.
    tls_handshake_timeout: int = 10_000
    # The maximum number of concurrent TLS handshakes on one port.
    tls_handshakes_max: int = 4_000
    # Milliseconds between checks for changed TLS certificate files.
    tls_reload_interval: int = 10_000
    # The IPv4 address and port of each DNS server.
    name_servers: tuple[tuple[str, int], ...] = ()
    segment_bytes: int = 64 << 20
    # The disk space to preallocate in the WAL, which makes fsync faster.
    segment_preallocate_bytes: int = 4 << 20
    # Writes are rejected while the disk has less free space than this.
    disk_reserve_bytes: int = 64 << 20
    # Milliseconds between checks of the free disk space.
    disk_check_interval: int = 1_000
    # Milliseconds between corruption checks that compare the members' data. 0 disables
    # them.
    state_check_interval: int = 3_600_000
    # The size limit of a v2 request. max_request_bytes is the limit for v3.
    request_bytes_max: int = 10 << 20
    header_bytes_max: int = 1 << 20
    header_count_max: int = 500
    request_line_bytes_max: int = 1 << 20
    path_depth_max: int = 4_096  # The maximum number of path components in a v2 key.
    path_bytes_max: int = 64 << 10
    # Milliseconds allowed for a request's headers, from its first byte.
    header_timeout: int = 60_000
    # Milliseconds allowed for a request's body, from the end of its headers.
    body_timeout: int = 300_000
    # Milliseconds that a connection may be idle between requests. 0 means no timeout,
    # as in etcd.
    idle_timeout: int = 0
    connections_max: int = 10_000
    client_memory_bytes: int = 256 << 20
    watchers_max: int = 100_000
    # The number of past v2 events that are kept for watches with waitIndex.
    event_history: int = 1_000
    # The number of events that the client of a streaming v2 watch may fall behind.
    stream_backlog_max: int = 1000
    proposals_pending_max: int = 20_000
    # The maximum total size of client writes that are waiting for a leader to accept
    # them.
    outbox_bytes_max: int = 256 << 20
    # The size of the unsent messages that may be queued for each peer.
    peer_queue_bytes_max: int = 16 << 20
    json_depth_max: int = 64
    # The number of password check results to cache, for valid and for invalid
    # credentials each.
    auth_cache_max: int = 10_000
    # The maximum number of password checks that run concurrently.
    auth_checks_running_max: int = 2
    auth_checks_waiting_max: int = 10_000
    ui: str = "view"  # The web UI's mode: "off", "view" (read-only) or "edit".
    ui_title: str = ""  # The cluster name that the web UI shows.
    # The total size of the recent key changes that are kept for the web UI.
    ui_changes_bytes_max: int = 16 << 20
    # The number of web UI pages that can receive live updates at once.
    ui_streams_max: int = 100
    # Where to write the audit log: stdout, stderr or a file path. Empty disables it.
    audit_log: str = ""
    # The URL of the continuous backup's archive, or empty to disable it.
    backup_url: str = ""
    # The file with the key that encrypts the archive, or empty for no encryption.
    backup_key_file: str = ""
    # How far into the past the continuous backup can be restored, in milliseconds.
    backup_retention: int = 168 * 3_600_000
    # How much force-new-cluster adds to the revision. None ("auto") derives the new
    # revision from the age of the data.
    bump_revision: int | None = None
    # The version reported to clients: the newest etcd release whose behavior kvd
    # matches. For example, like etcd from 3.5.28 on, kvd requires authentication for
    # the member list and the status.
    reported_etcd_version: str = "3.5.33"
    # If False, added members start as learners and are promoted once they have caught
    # up.
    join_as_voter: bool = False
    read_replica: bool = False
    autopilot: bool = False
    # The number of voters that autopilot maintains. 0 means the number of members in
    # initial_cluster.
    cluster_size: int = 0
    autopilot_peers: tuple[str, ...] = ()
    autopilot_secret_file: str = ""
    # The archive that an autopilot cluster restores if all of its members are empty.
    restore_from: str = ""
    # Milliseconds after which autopilot removes an unreachable learner. 0 disables the
    # removal.
    dead_member_timeout: int = 3_600_000
    # The process exits if the reactor is blocked for this many milliseconds. 0 disables
    # the check.
    hang_timeout: int = 60_000

    @property
    def discovery_service(self) -> str:
        """
        The configured discovery service and token as text for log messages, or "".
        """
        if not self.discovery_endpoints:
            return self.discovery
        return f"{','.join(self.discovery_endpoints)} with token {self.discovery_token}"

    @property
    def client_urls(self) -> tuple[str, ...]:
        """All URLs on which to listen for clients, without duplicates."""
        urls = (*self.listen_client_urls, *self.listen_client_http_urls)
        return tuple(dict.fromkeys(urls))

    @property
    def intended_voters(self) -> int:
        """
        The number of voters that autopilot maintains, or 0 if autopilot is disabled.
        """
        return (self.cluster_size or len(self.initial_cluster)) if self.autopilot else 0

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
        return 3600.0 * int(text) if text.isdecimal() else parse_duration_seconds(text)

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
