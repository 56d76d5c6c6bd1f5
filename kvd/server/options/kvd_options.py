"""The options that kvd has and etcd does not. Most of them are resource limits."""

from __future__ import annotations

from typing import Final

from kvd.config import BUMP_REVISION_MAX
from kvd.server.options.discovery_types import NameServers
from kvd.server.options.option import bytes_type, kvd_option, milliseconds_type
from kvd.server.options.values import (
    ArchiveUrl,
    AutoOrInteger,
    Boolean,
    Choice,
    Integer,
    Milliseconds,
    Text,
    Urls,
    Version,
)

_HOUR: Final = 3_600_000
_GIBIBYTE: Final = 1 << 30

KVD_OPTIONS: Final = (
    kvd_option(
        "tls-handshake-timeout",
        milliseconds_type(100, _HOUR),
        "timeout for a TLS handshake in milliseconds, measured from when the "
        "connection is accepted",
        reached="The connection is closed",
    ),
    kvd_option(
        "tls-handshakes-max",
        Integer(1, 1_000_000),
        "maximum number of TLS handshakes in progress on one port; a peer port allows "
        "at most 1000",
        reached="The connection with the oldest handshake is closed",
    ),
    kvd_option(
        "tls-reload-interval",
        milliseconds_type(100, 24 * _HOUR),
        "how often to check for changed certificates, keys and revocation lists, in "
        "milliseconds",
    ),
    kvd_option(
        "name-servers",
        NameServers(),
        "DNS servers to query for discovery-srv; if empty, those in /etc/resolv.conf "
        "are used",
    ),
    kvd_option(
        "segment-bytes",
        bytes_type(1 << 16, 4 * _GIBIBYTE),
        "size in bytes at which a WAL segment file is closed and a new one is started",
    ),
    kvd_option(
        "segment-preallocate-bytes",
        bytes_type(0, _GIBIBYTE),
        "bytes of disk space to preallocate in the WAL, which makes fsync faster; 0 "
        "disables preallocation",
    ),
    kvd_option(
        "disk-reserve-bytes",
        bytes_type(0, 1 << 50),
        "free disk space in bytes below which writes are rejected; reads are still "
        "served",
    ),
    kvd_option(
        "disk-check-interval",
        milliseconds_type(10, _HOUR),
        "how often to check free disk space, in milliseconds",
    ),
    kvd_option(
        "state-check-interval",
        milliseconds_type(0, 365 * 24 * _HOUR),
        "how often the leader starts a corruption check that compares the members' "
        "data, in milliseconds; a member that differs from the majority exits; 0 "
        "disables the check",
    ),
    # The upper bound of request-bytes-max keeps a request's Raft entry within the size
    # limit of a peer message. A larger entry could never be replicated.
    kvd_option(
        "request-bytes-max",
        bytes_type(1024, 60 << 20),
        "maximum size of an HTTP request body, in bytes",
        reached=(
            "400 with code 210, http: POST too large (413 from a proxy); the "
            "connection is closed"
        ),
    ),
    kvd_option(
        "header-bytes-max",
        bytes_type(1024, 1 << 26),
        "maximum total size of a request's headers, in bytes",
        reached="431; the connection is closed",
    ),
    kvd_option(
        "header-count-max",
        Integer(8, 100_000),
        "maximum number of headers in a request",
        reached="431; the connection is closed",
    ),
    kvd_option(
        "request-line-bytes-max",
        bytes_type(256, 1 << 26),
        "maximum size of an HTTP request line, in bytes",
        reached="431; the connection is closed",
    ),
    kvd_option(
        "path-depth-max",
        Integer(1, 10_000_000),
        "maximum number of path components in a v2 key",
        reached="400 with code 209; the error names the option",
    ),
    kvd_option(
        "path-bytes-max",
        bytes_type(64, 1 << 26),
        "maximum size of a v2 key, in bytes",
        reached="400 with code 209; the error names the option",
    ),
    kvd_option(
        "header-timeout",
        milliseconds_type(100, 24 * _HOUR),
        "timeout for receiving a request's headers in milliseconds, measured from "
        "their first byte",
        reached="408; the connection is closed",
    ),
    kvd_option(
        "body-timeout",
        milliseconds_type(100, 24 * _HOUR),
        "timeout in milliseconds for receiving a request's body after its headers, "
        "and for a client to read more of a pending response",
        reached=(
            "408, or no response if the client has stopped reading; the connection is "
            "closed"
        ),
    ),
    kvd_option(
        "idle-timeout",
        milliseconds_type(0, 24 * _HOUR),
        "how long a connection may be idle before it is closed, in milliseconds; a "
        "connection with an open watch is not idle; 0 disables the timeout",
        reached="The connection is closed without a response",
    ),
    kvd_option(
        "connections-max",
        Integer(1, 1_000_000),
        "maximum number of concurrent client connections",
        reached="503, too many connections; the connection is closed",
    ),
    kvd_option(
        "client-memory-bytes",
        bytes_type(16 << 20, 1024 * _GIBIBYTE),
        "memory in bytes for all clients' requests, unsent responses and watchers",
        reached=(
            "Large requests wait. Beyond that, the client that uses the most gets "
            "RESOURCE_EXHAUSTED or 429"
        ),
    ),
    kvd_option(
        "watchers-max",
        Integer(1, 10_000_000),
        "maximum number of concurrent watchers",
        reached="500 with code 300, etcdserver: too many watchers",
    ),
    kvd_option(
        "event-history",
        Integer(1, 10_000_000),
        "number of v2 events kept for waitIndex, up to 32 MiB in total; the history "
        "survives restarts; etcd keeps 1000",
        reached="An older waitIndex gets 400 with code 401, as in etcd",
    ),
    kvd_option(
        "stream-backlog-max",
        Integer(1, 1_000_000),
        "maximum number of events that the client of a streaming v2 watch may fall "
        "behind",
        reached="The stream is closed; the client resumes with waitIndex",
    ),
    kvd_option(
        "proposals-pending-max",
        Integer(1, 10_000_000),
        "maximum number of writes waiting to be committed",
        reached="500 with code 300, etcdserver: too many requests",
    ),
    kvd_option(
        "outbox-bytes-max",
        bytes_type(1 << 20, 16 * _GIBIBYTE),
        "maximum total size in bytes of writes waiting for a leader to accept them; "
        "in a proxy, of request bodies waiting for a response",
        reached="500 with code 300, etcdserver: too many requests (503 from a proxy)",
    ),
    kvd_option(
        "peer-queue-bytes-max",
        bytes_type(1 << 20, 16 * _GIBIBYTE),
        "maximum size in bytes of the messages queued for one peer; further messages "
        "are dropped",
        reached="No error; dropped messages are sent again",
    ),
    kvd_option(
        "json-depth-max",
        Integer(4, 500),
        "maximum nesting depth of a JSON request body",
        reached="400 with an error message",
    ),
    kvd_option(
        "auth-cache-max",
        Integer(1, 10_000_000),
        "maximum number of valid credentials to cache; the same number of invalid "
        "ones is cached",
        reached=(
            "No error; the least recently used credentials are evicted and checked "
            "again on next use"
        ),
    ),
    kvd_option(
        "auth-checks-running-max",
        Integer(1, 1000),
        "maximum number of concurrent password checks; each one uses a CPU core",
        reached="No error; further checks are queued",
    ),
    kvd_option(
        "auth-checks-waiting-max",
        Integer(1, 1_000_000),
        "maximum number of queued password checks; those of the client with the most "
        "are dropped first",
        reached="500, etcdserver: too many requests (with code 300 for v2 keys)",
    ),
    kvd_option(
        "ui",
        Choice(("off", "view", "edit")),
        "mode of the web UI at /ui/ on the client port: off, view (read-only) or "
        "edit; view is not access control, because the API is served on the same port",
    ),
    kvd_option("ui-title", Text(), "cluster name shown in the web UI"),
    kvd_option(
        "ui-changes-bytes-max",
        bytes_type(1 << 16, 16 * _GIBIBYTE),
        "maximum memory in bytes for the recent changes shown in the web UI",
        reached=(
            "No error; the oldest change in the busiest top-level directory is "
            "discarded"
        ),
    ),
    kvd_option(
        "ui-streams-max",
        Integer(1, 1_000_000),
        "maximum number of web UI pages that receive live updates",
        reached="The page polls every five seconds instead",
    ),
    kvd_option(
        "audit-log",
        Text("FILE", path=True),
        "where to write the audit log, which has one line for each write or denied "
        "request: stdout, stderr or a file path; empty disables it",
    ),
    kvd_option(
        "backup-url",
        ArchiveUrl(),
        "where the leader continuously backs up all data: s3://BUCKET/PREFIX, or "
        "file:///PATH for a directory that all members share; empty disables it",
    ),
    kvd_option(
        "backup-key-file",
        Text("FILE", path=True),
        "file with 64 hexadecimal digits, the key that encrypts the backup at "
        "backup-url; empty disables encryption",
    ),
    kvd_option(
        "backup-retention",
        Milliseconds(minimum_minutes=10),
        "how far into the past the backup at backup-url can be restored; 0 never "
        "deletes anything, as an immutable bucket requires",
    ),
    kvd_option(
        "bump-revision",
        AutoOrInteger(0, BUMP_REVISION_MAX),
        "how force-new-cluster raises the v3 revision and the v2 index, marking older "
        "ones as compacted: auto continues above any that clients may hold, a number "
        "adds that many, and 0 keeps the revisions and their history",
    ),
    kvd_option(
        "reported-etcd-version",
        Version(),
        "etcd version reported to clients, for tools that require a minimum version. "
        "It does not change how kvd behaves",
    ),
    kvd_option(
        "join-as-voter",
        Boolean(),
        "make members added through this member voters immediately, as in etcd; by "
        "default they join as learners and are promoted once they have caught up",
    ),
    kvd_option(
        "read-replica",
        Boolean(),
        "join the cluster as a read replica, which serves all client requests but "
        "never votes",
    ),
    kvd_option(
        "autopilot",
        Boolean(),
        "let the cluster manage its own membership: members bootstrap, join, and "
        "replace lost or corrupt data without operator action",
    ),
    kvd_option(
        "cluster-size",
        Integer(0, 9),
        "number of voting members that autopilot maintains; 0 means the number of "
        "members in initial-cluster",
    ),
    kvd_option(
        "autopilot-peers",
        Urls(empty=True),
        "peer URLs at which autopilot looks for members, instead of or in addition to "
        "initial-cluster; the host name of an http URL stands for all of its addresses",
    ),
    kvd_option(
        "autopilot-secret-file",
        Text("FILE", path=True),
        "file with a secret of at least 16 bytes that all members share; autopilot "
        "requires it unless peers authenticate with certificates",
    ),
    kvd_option(
        "restore-from",
        ArchiveUrl(),
        "the backup archive that autopilot restores if all initial members are empty; "
        "if it is also the backup-url, the restored cluster takes it over",
    ),
    kvd_option(
        "dead-member-timeout",
        milliseconds_type(0, 365 * 24 * _HOUR),
        "how long a non-voting member may be unreachable before autopilot removes it, "
        "in milliseconds; 0 disables the removal",
    ),
    kvd_option(
        "hang-timeout",
        milliseconds_type(0, 24 * _HOUR),
        "how long the event loop may be blocked, serving neither clients nor peers, "
        "before the process exits, in milliseconds; 0 disables the timeout",
        reached=(
            "The process logs a stack trace and exits, so that its supervisor can "
            "restart it"
        ),
    ),
)
