"""
Settings of the peer protocol: the identity that a member sends, limits and timeouts.
"""

from __future__ import annotations

import attrs

PROTOCOL_VERSION = 3
"""The newest version of the peer protocol that this release speaks."""

OLDEST_VERSION = 2
"""The oldest version of the peer protocol that this release understands."""

QUESTIONS_VERSION = 3
"""The first version of the peer protocol that has a ``Question``."""


@attrs.frozen
class PeerIdentity:
    """
    The identity that a member sends in its Hello; ids are never 0.

    :ivar directory_id: id of its data folder, see
        :class:`kvd.store.membership.directory_ids.DirectoryIds`.
    :ivar process_id: a random number, new at each start; 0: it is not sent.
    """

    member_id: int
    cluster_id: int
    directory_id: int
    process_id: int = 0


@attrs.frozen(kw_only=True)
class PeerSettings:
    """
    Limits and timeouts of the peer port.

    :ivar queue_bytes_max: maximum size of the messages that wait for one peer; a single
        larger message still passes when nothing waits.
    :ivar message_bytes_max: maximum size of one encoded message; a peer that announces a
        longer one breaks the protocol.
    :ivar connect_seconds: time limit from dialling to the accepted Hello.
    :ivar ping_seconds: time between two pings on a connection that we dialled.
    :ivar silent_pings_max: number of pings without a byte from the other side after which the
        member is taken for gone. Ticks are counted, not seconds, so that a pause of our own
        process does not look like silence of the other.
    :ivar hello_seconds: time limit for the Hello on an accepted connection.
    :ivar pending_handshakes_max: maximum number of connections without an accepted Hello; the oldest
        makes room for a new one.
    :ivar snapshot_stall_seconds: time without progress after which a snapshot is given up.
    :ivar snapshot_commit_seconds: time limit for a receiver to make a snapshot durable.
    :ivar close_seconds: time limit for written data to leave before a connection is closed.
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
