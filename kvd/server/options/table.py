"""The table of all supported options. Those shared with etcd are defined here."""

from __future__ import annotations

from typing import Final

from kvd.config import DEPRECATED_FIELDS
from kvd.server.options.discovery_types import (
    V3_DISCOVERY,
    DiscoveryUrl,
    Domain,
    ProxyUrl,
    SrvSuffix,
)
from kvd.server.options.kvd_options import KVD_OPTIONS
from kvd.server.options.option import Option, bytes_type, milliseconds_type
from kvd.server.options.tls import TLS
from kvd.server.options.values import (
    AuthToken,
    Boolean,
    Choice,
    FeatureGates,
    Integer,
    MemberName,
    Members,
    Milliseconds,
    PackageLevels,
    Retention,
    StringList,
    Text,
    Urls,
)

_COUNT_MAX: Final = 1_000_000_000
_HOUR: Final = 3_600_000

# Keep the options in the same order as in Config and docs/reference/configuration.rst.
OPTIONS: Final = (
    Option(
        "name",
        MemberName(),
        "human-readable name of this member; must be unique in the cluster",
        difference=(
            "The name must not contain an equals sign, a comma or a control character"
        ),
    ),
    Option(
        "data-dir",
        Text("DIR", empty=False, path=True),
        "data directory, which holds this member's write-ahead log (WAL), snapshots "
        "and identity",
        default="${name}.kvd",
        difference=(
            "The default in etcd is ${name}.etcd; kvd uses a different on-disk format"
        ),
    ),
    Option(
        "wal-dir",
        Text("DIR", path=True),
        "dedicated directory for the write-ahead log (WAL); if empty, the WAL is "
        "stored in data-dir",
    ),
    Option(
        "snapshot-count",
        Integer(0, _COUNT_MAX, zero=100_000),
        "number of applied Raft entries that triggers a snapshot, once they also "
        "add up to a quarter of the previous snapshot's size; 0 selects the default",
    ),
    Option(
        "snapshot-catchup-entries",
        Integer(0, _COUNT_MAX),
        "number of Raft entries kept after a snapshot, so that slow followers can "
        "catch up without one",
        old_names=("experimental-snapshot-catch-up-entries",),
        difference="This option does not exist in etcd 3.4",
    ),
    Option(
        "heartbeat-interval",
        milliseconds_type(0, 60_000),
        "time between the leader's heartbeats, in milliseconds",
    ),
    Option(
        "election-timeout",
        milliseconds_type(0, _HOUR),
        "election timeout in milliseconds; a follower starts an election after "
        "this long without a heartbeat; must be at least 5 times "
        "heartbeat-interval and at most 50000",
    ),
    Option(
        "max-snapshots",
        Integer(0, 10_000),
        "maximum number of snapshot files to keep, or 0 for no limit; more than two "
        "are kept only while all fit in 64 MiB",
    ),
    Option(
        "max-wals",
        Integer(0, 10_000),
        "maximum number of WAL segment files to keep; 0 keeps all",
    ),
    Option(
        "listen-client-urls",
        Urls(bind=True, unix=True),
        "URLs to listen on for client traffic; the host must be an IP address or "
        "localhost; use unix:///path for a Unix socket",
        difference="For Unix sockets, etcd accepts only unix://host:port",
    ),
    Option(
        "listen-client-http-urls",
        Urls(bind=True, empty=True),
        "additional URLs to listen on for client traffic",
        difference=(
            "In etcd these URLs serve only HTTP, and listen-client-urls then serves "
            "only gRPC; in kvd both serve the whole API"
        ),
    ),
    Option(
        "advertise-client-urls",
        Urls(unix=True, any_port=True),
        "URLs at which clients can reach this member; required if listen-client-urls "
        "is set",
    ),
    Option(
        "listen-peer-urls",
        Urls(bind=True, peer=True),
        "URLs to listen on for peer traffic; the host must be an IP address or "
        "localhost; unix://host:port is a Unix socket in the current directory",
    ),
    Option(
        "initial-advertise-peer-urls",
        Urls(peer=True),
        "URLs at which the other members can reach this member; used only at bootstrap",
    ),
    Option(
        "initial-cluster",
        Members(),
        "initial members of the cluster, as name=peer-URL pairs; used only at "
        "bootstrap",
        default="${name}=http://localhost:2380",
    ),
    Option(
        "initial-cluster-token",
        Text("TOKEN"),
        "token that distinguishes clusters that have the same peer URLs; used only at "
        "bootstrap",
    ),
    Option(
        "initial-cluster-state",
        Choice(("new", "existing")),
        "use new to bootstrap a cluster, or existing to join a running one",
    ),
    Option(
        "discovery",
        DiscoveryUrl(),
        "discovery service URL, including the token, through which the initial "
        "members find each other",
        difference="The URL must not contain a user name or password",
    ),
    Option(
        "discovery-fallback",
        Choice(("exit", "proxy")),
        "what to do if discovery finds that the cluster is already full: exit, or run "
        "as a proxy",
    ),
    Option(
        "discovery-proxy",
        ProxyUrl(),
        "HTTP proxy for requests to the discovery service",
        difference="It cannot be used with an https discovery URL",
    ),
    Option(
        "discovery-srv",
        Domain(),
        "DNS domain whose SRV records list the initial members",
    ),
    Option(
        "discovery-srv-name",
        SrvSuffix(),
        "suffix of the SRV service name to query, as in _etcd-server-NAME",
    ),
    *V3_DISCOVERY,
    Option(
        "cors",
        StringList(),
        "origins that may read and write through cross-origin (CORS) requests; * lets "
        "any origin read; empty allows none",
        difference=(
            "The default in etcd is *, and an empty list also allows all origins"
        ),
    ),
    Option(
        "host-whitelist",
        StringList(),
        "Host header values accepted over plain HTTP; * or empty accepts all",
    ),
    Option(
        "log-level",
        Choice(("debug", "info", "warn", "error", "panic", "fatal")),
        "minimum severity of messages in the server log",
    ),
    Option("debug", Boolean(), "enable debug logging; overrides log-level"),
    Option(
        "log-package-levels",
        PackageLevels(),
        "log levels for individual packages, as package=LEVEL pairs; accepts etcd's "
        "package names and kvd's, such as http",
        difference="An invalid value is an error; etcd logs it and continues",
    ),
    Option(
        "logger",
        Choice(("capnslog", "zap"), unknown="unknown logger option"),
        "log format: capnslog for plain text in twistd's format, or zap for one JSON "
        "object per line",
    ),
    Option(
        "log-format",
        Choice(("", "json", "console")),
        "log format: json is the same as logger zap, and console as logger capnslog; "
        "overrides logger",
        difference="The default in etcd 3.6 and later is json",
    ),
    Option(
        "log-outputs",
        StringList(),
        "where to write the server log: default (standard error, or twistd's "
        "--logfile), stdout, stderr, systemd/journal (same as stderr) or file paths",
        old_names=("log-output",),
        difference="In etcd, multiple outputs require the zap logger",
    ),
    Option(
        "force-new-cluster",
        Boolean(),
        "force a new single-member cluster from this member's data or a backup; use "
        "it for one start only, after the other members are permanently lost",
        difference=(
            "Unlike etcd, kvd keeps entries not known to be committed, and refuses to "
            "start without existing data"
        ),
    ),
    Option(
        "listen-metrics-urls",
        Urls(bind=True, empty=True),
        "additional URLs to listen on that serve only /metrics, /health, /livez and "
        "/readyz",
        difference="There is no /livez or /readyz in etcd 3.4",
    ),
    Option(
        "metrics",
        Choice(("basic", "extensive")),
        "level of detail of metrics; extensive adds grpc_server_handling_seconds",
        difference="Any other value is an error; etcd treats it as basic",
    ),
    Option(
        "warning-unary-request-duration",
        Milliseconds(),
        "log requests that take at least this long, except those that wait for a lock "
        "or an event; 0 disables the warning",
        difference="It also applies to v2 key requests. In etcd, 0 means the default",
    ),
    Option(
        "strict-reconfig-check",
        Boolean(),
        "reject membership changes that would cause loss of quorum",
    ),
    Option(
        "max-learners",
        Integer(0, 1000),
        "maximum number of learners that wait to be promoted explicitly; the value on "
        "the member that receives the request applies",
        difference="This option does not exist in etcd 3.4",
    ),
    Option(
        "pre-vote",
        Boolean(),
        "run Raft's pre-vote phase before an election, so that a member rejoining "
        "after a network partition does not disrupt the cluster",
        difference="The default in etcd is false",
    ),
    Option(
        "enable-v2",
        Boolean(),
        "serve the v2 API; if false, its paths return 404, as in etcd",
        difference="The default in etcd is false",
    ),
    Option(
        "enable-grpc-gateway",
        Boolean(),
        "also serve the v3 API as JSON over HTTP, under /v3/",
    ),
    Option(
        "max-txn-ops",
        Integer(0, _COUNT_MAX),
        "maximum number of operations in each list (compare, success, failure) of a "
        "v3 transaction",
    ),
    Option(
        "quota-backend-bytes",
        Integer(-(10**18) + 1, 10**18 - 1),
        "storage quota of the v3 store in bytes, including history; leases may use a "
        "quarter of it; 0 means 2 GiB, or less under a memory limit, and a negative "
        "value means no limit",
        difference=(
            "The quota applies to the data in memory; in etcd it applies to the "
            "database file"
        ),
        reached=(
            "etcdserver: mvcc: database space exceeded, and the NOSPACE alarm is raised"
        ),
    ),
    Option(
        "auto-compaction-mode",
        Choice(("periodic", "revision"), unknown="unknown auto-compaction-mode"),
        "how to interpret auto-compaction-retention: periodic for a duration, or "
        "revision for a number of revisions",
    ),
    Option(
        "auto-compaction-retention",
        Retention(),
        "how much v3 history automatic compaction keeps: hours or a duration in "
        "periodic mode, a number of revisions in revision mode; 0 disables automatic "
        "compaction",
    ),
    Option(
        "watch-progress-notify-interval",
        Milliseconds(),
        "interval of progress notifications to idle v3 watchers that request them; at "
        "least 100ms",
        difference="In etcd 3.4 and 3.5 the name has the prefix experimental-",
    ),
    Option(
        "experimental-enable-lease-checkpoint",
        Boolean(),
        "checkpoint the remaining TTL of long leases every 5 minutes, so that a "
        "leader change does not reset it",
    ),
    Option(
        "feature-gates",
        FeatureGates(),
        "feature gates of etcd, as name=true or name=false pairs; only LeaseCheckpoint "
        "has an effect",
        difference="This option does not exist in etcd 3.4",
    ),
    Option(
        "max-request-bytes",
        bytes_type(1, 1 << 30),
        "maximum size in bytes of a v3 write request; a gRPC message may be 512 KiB "
        "larger; for the v2 API, see request-bytes-max",
        reached="etcdserver: request is too large",
    ),
    Option(
        "max-concurrent-streams",
        Integer(1, 4_294_967_295),
        "maximum number of concurrent streams (requests) on one HTTP/2 connection",
        difference="The default in etcd is 4294967295",
        reached="The client waits until another request completes",
    ),
    Option(
        "grpc-keepalive-interval",
        Milliseconds(),
        "how long an HTTP/2 connection may be idle before the server pings the "
        "client; 0 disables pings",
    ),
    Option(
        "grpc-keepalive-timeout",
        Milliseconds(),
        "how long to wait for the response to a keepalive ping before closing the "
        "connection",
    ),
    Option(
        "proxy",
        Choice(("off", "readonly", "on")),
        "proxy mode: on runs a proxy, which forwards requests to the members in "
        "initial-cluster "
        "and is not a member itself; readonly forwards only GET requests",
        difference=(
            "Forwarding and retries differ from etcd; see the page on differences"
        ),
    ),
    Option(
        "proxy-failure-wait",
        milliseconds_type(0, 24 * _HOUR),
        "how long a proxy avoids a member after a failed request, in milliseconds",
    ),
    Option(
        "proxy-refresh-interval",
        milliseconds_type(100, 24 * _HOUR),
        "how often a proxy refreshes its member list, in milliseconds; if this is at "
        "least 30000, a proxy that knows no members retries every second",
        difference="Values below 100 are an error; etcd accepts them",
    ),
    Option(
        "proxy-dial-timeout",
        milliseconds_type(10, _HOUR),
        "timeout for a proxy to connect to a member, in milliseconds",
        difference=(
            "Values below 10 are an error; etcd accepts them, and treats 0 as no "
            "timeout"
        ),
    ),
    Option(
        "proxy-write-timeout",
        milliseconds_type(0, 24 * _HOUR),
        "timeout for a member's host to acknowledge TCP data sent by a proxy, in "
        "milliseconds; 0 uses the system default of about 15 minutes",
    ),
    Option(
        "proxy-read-timeout",
        milliseconds_type(0, 24 * _HOUR),
        "how long a proxy waits for data from a member before closing the connection, "
        "in milliseconds; this also closes idle watches; 0 disables the timeout",
    ),
    Option(
        "bcrypt-cost",
        Integer(4, 31),
        "the bcrypt cost for hashing new passwords; each increment doubles the time of "
        "a password check",
        difference="For v2 users, etcd always uses 10",
    ),
    Option(
        "auth-token",
        AuthToken(),
        "type of v3 auth tokens: simple, or jwt,sign-method=RS256,priv-key=FILE with "
        "optional pub-key=FILE and ttl=5m",
        difference="An unknown parameter is an error",
    ),
    Option(
        "auth-token-ttl",
        Integer(1, _COUNT_MAX),
        "seconds after its last use at which a simple auth token expires",
    ),
    *TLS,
    *KVD_OPTIONS,
)

BY_NAME: Final = {option.name: option for option in OPTIONS}
# Maps option names of older etcd versions to the current names.
OLD_NAMES: Final = {old: option.name for option in OPTIONS for old in option.old_names}
# Maps deprecated names of kvd's own options to the current names. Using a deprecated
# name logs a warning.
DEPRECATED_NAMES: Final = {
    old.replace("_", "-"): current.replace("_", "-")
    for old, current in DEPRECATED_FIELDS.items()
}
