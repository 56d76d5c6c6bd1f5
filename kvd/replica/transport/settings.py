"""
Settings of the peer protocol: the identity that a member sends, limits and timeouts.
"""

import attrs

PROTOCOL_VERSION = 3
"""The newest version of the peer protocol that this release speaks."""

OLDEST_VERSION = 3
"""The oldest version of the peer protocol that this release understands."""


@attrs.frozen
class PeerIdentity:
    """
    The IDs that a member sends in its Hello handshake.

    The member, cluster and data directory IDs are never 0.

    :ivar process_id: a random number that changes at each start, or 0 to omit it.
    """

    member_id: int
    cluster_id: int
    directory_id: int
    process_id: int = 0


@attrs.frozen(kw_only=True)
class PeerSettings:
    """
    Limits and timeouts of the peer protocol.

    :ivar queue_bytes_max: the size limit of one peer's send queue. An empty queue
        accepts a single larger message.
    :ivar message_bytes_max: the maximum size of an encoded message. Announcing a longer
        one is a protocol violation.
    :ivar connect_seconds: the timeout for connecting and completing the handshake.
    :ivar ping_seconds: the ping interval on outbound connections, except on those that
        carry a snapshot.
    :ivar silent_pings_max: the number of ping intervals without any data after which
        the connection is dropped. Counting intervals instead of elapsed time keeps a
        local process pause from looking like a peer failure.
    :ivar hello_seconds: the handshake timeout on inbound connections.
    :ivar pending_handshakes_max: the maximum number of connections awaiting a
        handshake. The oldest is closed to admit a new one.
    :ivar snapshot_stall_seconds: how long a snapshot transfer may make no progress.
    :ivar snapshot_commit_seconds: how long the receiver may take to fsync a snapshot.
    :ivar close_seconds: how long a graceful close may take before it is aborted.
    """

    queue_bytes_max: int = 16 << 20
    message_bytes_max: int = 64 << 20
    connect_seconds: float = 3.0
    backoff_first_seconds: float = 0.05
    backoff_max_seconds: float = 2.0
    ping_seconds: float = 0.5
    silent_pings_max: int = 3
    hello_seconds: float = 5.0
    pending_handshakes_max: int = 64
    snapshot_stall_seconds: float = 15.0
    snapshot_commit_seconds: float = 120.0
    close_seconds: float = 2.0
