"""The table of all options that kvd acts on: etcd's here, kvd's own beside it."""

from __future__ import annotations

from typing import Final

from kvd.config import DEPRECATED_FIELDS
from kvd.options.discovery_types import DiscoveryUrl, Domain, ProxyUrl, SrvSuffix
from kvd.options.option import Option, in_bytes, in_milliseconds
from kvd.options.own_options import OWN
from kvd.options.tls import TLS
from kvd.options.values import (
    AuthToken,
    Boolean,
    Choice,
    FeatureGates,
    MemberName,
    Members,
    Milliseconds,
    PackageLevels,
    Retention,
    Text,
    Urls,
    Whole,
    Words,
)

_COUNT_MAX: Final = 1_000_000_000
_HOUR: Final = 3_600_000

# In the order of the fields of Config, and of docs/configuration.rst.
OPTIONS: Final = (
    Option(
        "name",
        MemberName(),
        "this member's name, unique in its cluster",
        difference="No equals sign, comma or control character may be in it",
    ),
    Option(
        "data-dir",
        Text("FOLDER", empty=False, path=True),
        "where this member keeps its log, its snapshots and its identity",
        default="${name}.kvd",
        difference="Etcd's is ${name}.etcd: the files are others",
    ),
    Option(
        "wal-dir",
        Text("FOLDER", path=True),
        "a separate folder for the log; empty: inside data-dir",
    ),
    Option(
        "snapshot-count",
        Whole(0, _COUNT_MAX, zero=100_000),
        "applied entries between two snapshots; 0: the default",
    ),
    Option(
        "snapshot-catchup-entries",
        Whole(0, _COUNT_MAX),
        "log entries kept behind a snapshot for slow followers",
        old_names=("experimental-snapshot-catch-up-entries",),
        difference="Etcd 3.4 does not have it",
    ),
    Option(
        "heartbeat-interval",
        in_milliseconds(0, 60_000),
        "time between two heartbeats of a leader",
    ),
    Option(
        "election-timeout",
        in_milliseconds(0, _HOUR),
        "a follower that hears no leader for once to twice this time starts an "
        "election; at least five heartbeats, at most 50000",
    ),
    Option("max-snapshots", Whole(0, 10_000), "snapshot files kept; 0: all"),
    Option("max-wals", Whole(0, 10_000), "log segment files kept; 0: all"),
    Option(
        "listen-client-urls",
        Urls(bind=True, unix=True),
        "URLs to listen on for clients: an address or localhost, or unix:///path",
        difference="Etcd knows no unix:///path, only unix://host:port",
    ),
    Option(
        "listen-client-http-urls",
        Urls(bind=True, empty=True),
        "more URLs to listen on for clients",
        difference="Both kinds serve all of the API; in etcd these serve HTTP only, and "
        "listen-client-urls then gRPC only",
    ),
    Option(
        "advertise-client-urls",
        Urls(unix=True),
        "client URLs that this member advertises to clients; required with "
        "listen-client-urls",
    ),
    Option(
        "listen-peer-urls",
        Urls(bind=True),
        "URLs to listen on for the other members: an address or localhost",
    ),
    Option(
        "initial-advertise-peer-urls",
        Urls(),
        "peer URLs that this member advertises to the other members; used when "
        "the cluster is founded",
    ),
    Option(
        "initial-cluster",
        Members(),
        "the founding members; used when the cluster is founded",
        default="${name}=http://localhost:2380",
    ),
    Option(
        "initial-cluster-token",
        Text("TOKEN"),
        "tells apart clusters with the same URLs; used when the cluster is founded",
    ),
    Option(
        "initial-cluster-state",
        Choice(("new", "existing")),
        "new: found the cluster; existing: join one that runs",
    ),
    Option(
        "discovery",
        DiscoveryUrl(),
        "URL of a token at a discovery service, through which the founding "
        "members find each other",
        difference="No user and password may be in it",
    ),
    Option(
        "discovery-fallback",
        Choice(("exit", "proxy")),
        "what to do when the cluster of the discovery URL is complete without "
        "this member",
    ),
    Option(
        "discovery-proxy",
        ProxyUrl(),
        "HTTP proxy for requests to the discovery service",
        difference="It takes no https discovery URL",
    ),
    Option(
        "discovery-srv",
        Domain(),
        "domain whose DNS SRV records name the founding members",
    ),
    Option(
        "discovery-srv-name",
        SrvSuffix(),
        "suffix of the SRV service name: _etcd-server-NAME",
    ),
    Option(
        "cors",
        Words(),
        "origins of other sites whose pages may read, and write; *: all may read; "
        "empty: none",
        difference="Etcd's default is *, and an empty one means all, too",
    ),
    Option(
        "host-whitelist",
        Words(),
        "Host headers answered over plain HTTP; * or empty: all",
    ),
    Option(
        "log-level",
        Choice(("debug", "info", "warn", "error", "panic", "fatal")),
        "lowest severity that is logged",
    ),
    Option("debug", Boolean(), "the same as log-level: debug; overrides log-level"),
    Option(
        "log-package-levels",
        PackageLevels(),
        "log levels of single packages: etcd's names, or packages of kvd such as http",
        difference="What cannot be understood is refused; etcd says so and goes on",
    ),
    Option(
        "logger",
        Choice(("capnslog", "zap"), unknown="unknown logger option"),
        "log format; capnslog: lines of text, as twistd writes them; zap: a "
        "JSON object a line",
    ),
    Option(
        "log-outputs",
        Words(),
        "log destinations: default (standard error, or as twistd's --logfile "
        "says), stdout, stderr, systemd/journal (the same as stderr), files",
        old_names=("log-output",),
        difference="Etcd takes more than one with zap only",
    ),
    Option(
        "force-new-cluster",
        Boolean(),
        "start a new cluster of this member alone, from its own data or a "
        "backup; for one start, when the other members are lost for good",
        difference="What is not known to be committed is kept; without data it is refused",
    ),
    Option(
        "listen-metrics-urls",
        Urls(bind=True, empty=True),
        "additional URLs to listen on that serve /metrics, /health, /livez and "
        "/readyz only",
        difference="Etcd has neither /livez nor /readyz",
    ),
    Option(
        "metrics",
        Choice(("basic", "extensive")),
        "etcd's extensive adds histograms of gRPC methods; here both are the same",
        difference="Etcd takes any other word for basic",
    ),
    Option(
        "strict-reconfig-check",
        Boolean(),
        "refuse a membership change that would lose quorum",
    ),
    Option(
        "pre-vote",
        Boolean(),
        "hold a trial vote before an election, so that a member that was cut "
        "off does not disturb the cluster",
        difference="Etcd's default is false",
    ),
    Option(
        "enable-v2",
        Boolean(),
        "serve the v2 API; without it its paths are not there, as in etcd",
        difference="Etcd's default is false",
    ),
    Option(
        "enable-grpc-gateway",
        Boolean(),
        "serve the v3 API as JSON, too, below /v3/",
    ),
    Option(
        "max-txn-ops",
        Whole(0, _COUNT_MAX),
        "operations in each list of a v3 transaction",
    ),
    Option(
        "quota-backend-bytes",
        Whole(-(10**18) + 1, 10**18 - 1),
        "bytes that the v3 store may take, with its history, and a quarter of them for leases; "
        "0: 2 GiB, negative: any",
        difference="Etcd counts a file, kvd what is in memory",
        reached="etcdserver: mvcc: database space exceeded, and the alarm NOSPACE",
    ),
    Option(
        "auto-compaction-mode",
        Choice(("periodic", "revision"), unknown="unknown auto-compaction-mode"),
        "what auto-compaction-retention counts: time, or revisions",
    ),
    Option(
        "auto-compaction-retention",
        Retention(),
        "history of the v3 store that the leader leaves when it compacts: hours, a "
        "duration, or with auto-compaction-mode revision a number; 0: it never does",
    ),
    Option(
        "watch-progress-notify-interval",
        Milliseconds(),
        "time without an event after which a v3 watcher that wants to know is told how "
        "far it is; at least 100ms",
        difference="Etcd 3.4 and 3.5 know only the name with experimental-",
    ),
    Option(
        "experimental-enable-lease-checkpoint",
        Boolean(),
        "the leader logs every 5 minutes how much time long leases have left, so that "
        "they do not begin anew when another member leads",
    ),
    Option(
        "feature-gates",
        FeatureGates(),
        "etcd's newer names of experimental options; LeaseCheckpoint has an effect, the "
        "others have none",
        difference="Etcd 3.4 does not have it",
    ),
    Option(
        "max-request-bytes",
        in_bytes(1, 1 << 30),
        "size limit of a v3 request that goes into the log; of a gRPC message 512 KiB "
        "more. Requests of the v2 API have request-bytes-max",
        reached="etcdserver: request is too large",
    ),
    Option(
        "max-concurrent-streams",
        Whole(1, 4_294_967_295),
        "concurrent requests on one HTTP/2 connection",
        difference="Etcd's default is 4294967295",
        reached="clients wait until another request has ended",
    ),
    Option(
        "grpc-keepalive-interval",
        Milliseconds(),
        "silence of an HTTP/2 client after which it is asked for a sign of life; 0: never",
    ),
    Option(
        "grpc-keepalive-timeout",
        Milliseconds(),
        "time limit for that sign",
    ),
    Option(
        "proxy",
        Choice(("off", "readonly", "on")),
        "on: run as a proxy, which is no member itself and forwards requests to "
        "those of initial-cluster; readonly: forward GET only",
        difference="What is forwarded, and how often, see the page on differences",
    ),
    Option(
        "proxy-failure-wait",
        in_milliseconds(0, 24 * _HOUR),
        "a proxy sends no requests for this long to a member that did not answer",
    ),
    Option(
        "proxy-refresh-interval",
        in_milliseconds(100, 24 * _HOUR),
        "time between two refreshes of a proxy's list of members; a second "
        "while it knows none and this is at least 30000",
        difference="Etcd takes less than 100, too",
    ),
    Option(
        "proxy-dial-timeout",
        in_milliseconds(10, _HOUR),
        "time limit for a proxy to connect to a member",
        difference="Etcd takes less than 10, too, and 0 for no time-out",
    ),
    Option(
        "proxy-write-timeout",
        in_milliseconds(0, 24 * _HOUR),
        "time limit for a member's machine to acknowledge what a proxy sends; "
        "0: the system's, about a quarter of an hour",
    ),
    Option(
        "proxy-read-timeout",
        in_milliseconds(0, 24 * _HOUR),
        "a proxy drops a connection on which the member sends nothing for this "
        "long, which ends quiet watches too; 0: never",
    ),
    Option(
        "bcrypt-cost",
        Whole(4, 31),
        "bcrypt cost of new passwords; each step doubles the time of a password check",
        difference="Etcd's v2 users always have 10",
    ),
    Option(
        "auth-token",
        AuthToken(),
        "tokens of the v3 API: simple, or signed: jwt,sign-method=RS256,priv-key=FILE; also "
        "pub-key=FILE, and ttl=5m",
        difference="A part with an unknown name is refused",
    ),
    Option(
        "auth-token-ttl",
        Whole(1, _COUNT_MAX),
        "seconds after its last use when a simple token ends",
    ),
    *TLS,
    *OWN,
)

BY_NAME: Final = {option.name: option for option in OPTIONS}
# An older name of etcd's -> today's.
OLD_NAMES: Final = {old: option.name for option in OPTIONS for old in option.old_names}
# Deprecated names of kvd's own options -> the current name. Using one logs a warning.
DEPRECATED_NAMES: Final = {
    old.replace("_", "-"): current.replace("_", "-")
    for old, current in DEPRECATED_FIELDS.items()
}
