"""kvd's own options; most of them limit how much may be outstanding at one time."""

from __future__ import annotations

from typing import Final

from kvd.options.discovery_types import NameServers
from kvd.options.option import in_bytes, in_milliseconds, own
from kvd.options.values import Boolean, Choice, Text, Version, Whole

_HOUR: Final = 3_600_000
_GIBIBYTE: Final = 1 << 30

OWN: Final = (
    own(
        "tls-handshake-timeout",
        in_milliseconds(100, _HOUR),
        "time limit for a TLS handshake, from the beginning of the connection",
        reached="the connection ends",
    ),
    own(
        "tls-handshakes-max",
        Whole(1, 1_000_000),
        "concurrent unfinished TLS handshakes of one port",
        reached="the oldest connection ends",
    ),
    own(
        "tls-reload-interval",
        in_milliseconds(100, 24 * _HOUR),
        "time between two checks for changed certificates, keys and revocation lists",
    ),
    own(
        "name-servers",
        NameServers(),
        "DNS servers for the records of discovery-srv; empty: those of "
        "/etc/resolv.conf",
    ),
    own(
        "segment-bytes",
        in_bytes(1 << 16, 4 * _GIBIBYTE),
        "size at which a log segment is closed and the next one begins",
    ),
    own(
        "segment-preallocate-bytes",
        in_bytes(0, _GIBIBYTE),
        "disk space allocated ahead in the log, which makes syncs cheaper; 0: none",
    ),
    own(
        "disk-reserve-bytes",
        in_bytes(0, 1 << 50),
        "free disk space below which writes are refused; reads go on",
    ),
    own(
        "disk-check-interval",
        in_milliseconds(10, _HOUR),
        "time between two checks of the free disk space",
    ),
    own(
        "state-check-interval",
        in_milliseconds(0, 365 * 24 * _HOUR),
        "time between two comparisons of the members' states, which the leader "
        "starts; a member that differs from the majority stops; 0: never",
    ),
    # More than this would not fit into one message between members, which no option
    # changes; nor then would the log ever get past the entry.
    own(
        "request-bytes-max",
        in_bytes(1024, 60 << 20),
        "size limit of a request body",
        reached="400 with code 210, http: POST too large, of a proxy 413; the "
        "connection ends",
    ),
    own(
        "header-bytes-max",
        in_bytes(1024, 1 << 26),
        "size limit of all headers of a request together",
        reached="431; the connection ends",
    ),
    own(
        "header-count-max",
        Whole(8, 100_000),
        "number of headers of one request",
        reached="431; the connection ends",
    ),
    own(
        "request-line-bytes-max",
        in_bytes(256, 1 << 26),
        "size limit of a request line",
        reached="431; the connection ends",
    ),
    own(
        "path-depth-max",
        Whole(1, 10_000_000),
        "names in one key: the depth limit of the tree",
        reached="400 with code 209 and the option's name",
    ),
    own(
        "path-bytes-max",
        in_bytes(64, 1 << 26),
        "size limit of a key",
        reached="400 with code 209 and the option's name",
    ),
    own(
        "header-timeout",
        in_milliseconds(100, 24 * _HOUR),
        "time limit for a request's headers, from their first byte",
        reached="408; the connection ends",
    ),
    own(
        "body-timeout",
        in_milliseconds(100, 24 * _HOUR),
        "time limit for a request's body, from the end of its headers, and for "
        "a client to take some of its answer",
        reached="408, or nothing where an answer is not taken; the connection ends",
    ),
    own(
        "idle-timeout",
        in_milliseconds(0, 24 * _HOUR),
        "time without a request after which a connection is closed; 0: never; "
        "an open watch is a request",
        reached="the connection is closed without an answer",
    ),
    own(
        "connections-max",
        Whole(1, 1_000_000),
        "concurrent client connections",
        reached="503, too many connections; the connection ends",
    ),
    own(
        "pipelined-max",
        Whole(1, 10_000),
        "pipelined requests of one connection answered before other connections "
        "have their turn",
        reached="nothing: the rest is answered a turn later",
    ),
    own(
        "watchers-max",
        Whole(1, 10_000_000),
        "concurrent watchers",
        reached="500 with code 300, etcdserver: too many watchers",
    ),
    own(
        "event-history",
        Whole(1, 10_000_000),
        "events kept for waitIndex, also over restarts, as long as they weigh no more "
        "than 32 MiB together; etcd keeps 1000",
        reached="a waitIndex of before: 400 with code 401, as etcd's",
    ),
    own(
        "stream-backlog-max",
        Whole(1, 1_000_000),
        "events that the client of a stream may be behind before the stream is ended",
        reached="the body ends; the client asks again with a waitIndex",
    ),
    own(
        "proposals-pending-max",
        Whole(1, 10_000_000),
        "writes waiting at one time to be committed to the log",
        reached="500 with code 300, etcdserver: too many requests",
    ),
    own(
        "outbox-bytes-max",
        in_bytes(1 << 20, 16 * _GIBIBYTE),
        "size limit of all writes that wait for a leader, and at a proxy of all "
        "bodies that wait for an answer; more are refused",
        reached="500 with code 300, etcdserver: too many requests; of a proxy 503",
    ),
    own(
        "peer-queue-bytes-max",
        in_bytes(1 << 20, 16 * _GIBIBYTE),
        "size limit of the messages queued for one other member; more are dropped",
        reached="nothing: the members send again",
    ),
    own(
        "json-depth-max",
        Whole(4, 500),
        "nesting depth of a JSON request body",
        reached="400 with a message",
    ),
    own(
        "auth-cache-max",
        Whole(1, 10_000_000),
        "cached credentials that were right, and as many that were wrong",
        reached="nothing: what was not used for longest is checked again",
    ),
    own(
        "auth-checks-running-max",
        Whole(1, 1000),
        "concurrent password checks, each on a processor",
        reached="nothing: they wait",
    ),
    own(
        "auth-checks-waiting-max",
        Whole(1, 1_000_000),
        "queued password checks; clients with a recent wrong password are "
        "dropped first",
        reached="500, etcdserver: too many requests (keys: with code 300)",
    ),
    own(
        "ui",
        Choice(("off", "view", "edit")),
        "the web page below /ui/ on the client port: off, view, or edit, which offers "
        "changes. view protects nothing, since the API stands beside it",
    ),
    own(
        "ui-title",
        Text(),
        "name of the cluster on its web page",
    ),
    own(
        "ui-changes-bytes-max",
        in_bytes(1 << 16, 16 * _GIBIBYTE),
        "memory for the changes that the web page shows",
        reached="nothing: the busiest directory at the top loses its oldest change",
    ),
    own(
        "ui-streams-max",
        Whole(1, 1_000_000),
        "concurrent open web pages that are kept current",
        reached="the page asks every five seconds",
    ),
    own(
        "audit-log",
        Text("FILE", path=True),
        "where this member writes a line for each request that changes something, or "
        "is refused: stdout, stderr or a file; empty: nowhere",
    ),
    own(
        "reported-etcd-version",
        Version(),
        "etcd version reported to clients, for tools that require a minimum version. "
        "It does not change how kvd behaves",
    ),
    own(
        "join-as-voter",
        Boolean(),
        "a member added through this one votes at once, as in etcd; otherwise "
        "it joins as a learner, and votes once it has caught up",
    ),
    own(
        "hang-timeout",
        in_milliseconds(0, 24 * _HOUR),
        "time that the event loop may stand still, serving neither clients nor "
        "members, before the process ends; 0: no limit",
        reached="the process logs what it was doing and ends, so that it is started "
        "again",
    ),
)
