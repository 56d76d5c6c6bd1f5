"""The client's timeouts and its limits on connections and response sizes."""

import attrs

from kvd.client.validation import checked
from kvd.net.retry_rules import PROBE_SECONDS


@checked
@attrs.frozen
class Limits:
    """
    The timeouts and resource limits of a client.

    Queued requests are normally sent in arrival order. If calls time out or are
    canceled just after they have left the queue, as they do after a pause, the newest
    go first for a while, because they have the most time left. A call that has already
    waited longer than those calls goes ahead of them, so it cannot starve.

    If a call gives up before a new TLS connection has responded, the client opens
    further connections gradually, until no call is waiting for one. It sends ``GET
    /version`` on each. A call that waits longer than the canceled ones did opens its
    own connection.

    :ivar connect_seconds: the connection timeout, after which the next endpoint is
        tried. A host's IP addresses are tried in parallel, 0.3 seconds apart.
    :ivar request_seconds: the timeout for a complete response from one endpoint. A
        server takes up to 7 seconds to report that it has no quorum.
    :ivar watch_idle_seconds: the silence after which a watch on kvd reconnects (at
        least 10 seconds apply), and a watch on etcd checks its member's health. Below
        the heartbeat interval of 4 seconds, a watch on kvd does that too.
    :ivar body_bytes_max: the maximum size of a response.
    :ivar pending_max: the maximum number of requests in flight, excluding watches.
        Further requests wait. Renewals have a separate allowance of the same size, and
        so do requests that acquire or release a lease.
    :ivar queued_max: the maximum number of requests that wait to be sent, and of calls
        that wait for one counter, barrier or topic.
    :ivar watches_max: the maximum number of watches that are waiting for an event.
    :ivar changes_max: the maximum number of changes that a v3 watch buffers. A single
        response may exceed it.
    :ivar changes_bytes_max: the same limit for the size of their keys and values.
    :ivar idle_max: the maximum number of idle connections to each endpoint.
    :ivar idle_seconds: how long an idle connection is kept open.
    :ivar endpoints_max: the maximum number of endpoints, configured or discovered.
    :ivar release_seconds: the timeout for releasing a lock, lease, claim or
        registration, and for closing the client, while the cluster is unreachable. A
        release allows each member a third of it, and logs a warning if it times out.
    :ivar probe_seconds: the time without a response after which the client checks
        whether another member is faster. It then repeats a read there. It gives up on a
        write that was already sent after about six times as long.
    """

    connect_seconds: float = 2.0
    request_seconds: float = 10.0
    watch_idle_seconds: float = 10.0
    body_bytes_max: int = 64 << 20
    pending_max: int = 32
    watches_max: int = 1000
    changes_max: int = 1000
    idle_max: int = 32
    idle_seconds: float = 30.0
    endpoints_max: int = 64
    release_seconds: float = 3.0
    queued_max: int = 100_000
    probe_seconds: float = PROBE_SECONDS
    changes_bytes_max: int = 16 << 20
