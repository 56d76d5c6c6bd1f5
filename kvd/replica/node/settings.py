"""The settings of a node."""

from __future__ import annotations

from typing import Final

import attrs

RESERVE_BYTES: Final = 64 << 20
"""Maximum part of ``disk-reserve-bytes`` that is kept for the requests that are most needed."""


def required_free_bytes(floor_bytes: int, divisor: int) -> int:
    """Compute the free space that requests need which may use the reserve on the disk."""
    return min(floor_bytes, RESERVE_BYTES) // divisor


@attrs.frozen(kw_only=True)
class NodeSettings:
    """
    The settings of a node.

    :ivar directory_id: id of the data folder, which the member publishes; 0: none.
    :ivar tick_seconds: length of one Raft tick, the heartbeat interval.
    :ivar request_timeout_seconds: time limit of requests; etcd's is 5 s and two election
        timeouts.
    :ivar snapshot_count: number of applied entries between two snapshots.
    :ivar snapshot_log_bytes: size of the applied entries between two snapshots, unless the
        data are much larger.
    :ivar snapshot_write_bytes: size up to which chunks of a snapshot are joined for one write, if
        they are made quickly; 0: they are joined only to keep up with the log.
    :ivar catchup_entries: number of entries before a snapshot that stay in memory for slow
        followers; ``catchup_bytes``: their size, unless the data are much larger.
    :ivar proposals_pending_max: maximum number of requests that wait for their answer.
    :ivar outbox_bytes_max: maximum size of the requests that no leader has taken yet.
    :ivar promote_learners: true if a leader makes voters of learners that have caught up.
    :ivar state_check_seconds: time between two comparisons of the members' states, 0: never.
    :ivar disk_floor_bytes: free space on the disk below which new data are refused.
    """

    member_id: int
    cluster_id: int
    name: str
    client_urls: tuple[str, ...]
    cluster_version: str
    directory_id: int = 0
    tick_seconds: float = 0.1
    election_ticks: int = 10
    request_timeout_seconds: float = 7.0
    snapshot_count: int = 100_000
    snapshot_log_bytes: int = 32 << 20
    snapshot_write_bytes: int = 256 << 10
    catchup_entries: int = 5_000
    catchup_bytes: int = 8 << 20
    proposals_pending_max: int = 20_000
    outbox_bytes_max: int = 256 << 20
    request_bytes_max: int = 12 << 20
    promote_learners: bool = True
    disk_floor_bytes: int = 64 << 20
    disk_check_seconds: float = 1.0
    expiry_seconds: float = 0.5
    state_check_seconds: float = 3600.0

    @property
    def election_seconds(self) -> float:
        """The shortest election timeout."""
        return self.tick_seconds * self.election_ticks
