"""Decides which storage quota a member enforces."""

from __future__ import annotations

from typing import Final, NamedTuple

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from kvd.config import DEFAULT_QUOTA_BYTES, Config
from kvd.replica.node.node import Node

_log: Final = Logger(__name__)

UNLIMITED: Final = 1 << 62
"""The size in bytes that stands for a disabled quota."""

DISK_QUOTA_BYTES_MIN: Final = 8 << 20
"""The least quota that is derived from a disk, however full other programs make it."""

_RPC: Final = "quota"
# This request body adds the disk's quota to the response. kvd 26.12 ignores it.
_WITH_DISK: Final = b"disk"


def with_headroom(live_bytes: int) -> int:
    """Return a size that leaves the given live data some space for history."""
    return live_bytes + live_bytes // 4


class _PeerQuota(NamedTuple):
    """A peer's explicit or derived quota, and what its disk currently sustains."""

    own_bytes: int
    disk_bytes: int


class QuotaLimit:
    """
    The quota in force, which can exceed what this member's memory and disk allow.

    An explicit quota is always enforced. One that is derived from the memory limit or
    the disk must not stop a healthy cluster. It therefore yields to the quota that a
    majority of the voters have, and to the data that the cluster held when this member
    started.

    :ivar own_bytes: this member's explicit or derived quota, or :data:`UNLIMITED`.
    :ivar enforced_bytes: the quota in force, which is at least ``own_bytes``.
    :ivar problem: why this member's memory is too small for the data, or empty.
    """

    def __init__(self, config: Config, member: Node) -> None:
        self._member: Final = member
        quota = config.storage_quota_bytes
        self._configured_bytes: Final = UNLIMITED if quota < 0 else quota
        self._is_explicit: Final = bool(config.quota_backend_bytes)
        self.own_bytes = self._configured_bytes
        self.enforced_bytes = self.own_bytes
        self.problem = ""
        self._inherited_bytes = 0
        # The quota for the disk never falls while the member runs, so that another
        # program's files cost history, but raise no alarm.
        self._disk_peak_bytes = 0
        self._is_disk_enforced = self._is_disk_too_small = False
        self._peers: dict[int, _PeerQuota] = {}
        self._querying: Final[set[int]] = set()

    def start(self) -> None:
        """Start serving this member's quota to its peers."""
        self._member.register_peer_rpc(_RPC, self._serve_query)

    @property
    def target_bytes(self) -> int:
        """
        The size within which compaction keeps the store.

        The smallest disk in the cluster lowers it, even under an explicit quota.
        """
        disks = [peer.disk_bytes for peer in self._peers.values()]
        return min(self._configured_bytes, self._disk_bytes(), *disks)

    def _disk_bytes(self) -> int:
        usage = self._member.disk_space.usage
        return max(usage.quota_bytes, DISK_QUOTA_BYTES_MIN) if usage else UNLIMITED

    def _serve_query(self, body: bytes) -> Deferred[bytes]:
        disk = self._disk_bytes().to_bytes(8, "big") if body == _WITH_DISK else b""
        return succeed(self.own_bytes.to_bytes(8, "big") + disk)

    def query_peers(self) -> None:
        """Request the quotas of the other members. kvd 2.0 rejects this request."""
        configuration = self._member.status().raft.configuration
        peers = (configuration.voters | configuration.learners) - {
            self._member.member_id
        }
        self._peers = {peer: it for peer, it in self._peers.items() if peer in peers}
        for peer in sorted(peers - self._querying):
            self._querying.add(peer)
            response = self._member.call_peer(peer, _RPC, _WITH_DISK)
            response.addBoth(self._on_response, peer)

    def _on_response(self, response: object, peer: int) -> None:
        self._querying.remove(peer)
        if isinstance(response, bytes):
            own, disk = int.from_bytes(response[:8]), int.from_bytes(response[8:])
            self._peers[peer] = _PeerQuota(own, disk or UNLIMITED)
        elif peer in self._peers:  # The disk of a member that is down limits nobody.
            self._peers[peer] = self._peers[peer]._replace(disk_bytes=UNLIMITED)

    def bytes_of(self, member_id: int) -> int:
        """Return a peer's last reported quota, or else the one in force here."""
        peer = self._peers.get(member_id)
        return peer.own_bytes if peer else self.enforced_bytes

    def inherit(self, live_bytes: int) -> None:
        """Allow for the data that a healthy cluster holds when this member starts."""
        self._inherited_bytes = min(with_headroom(live_bytes), DEFAULT_QUOTA_BYTES)
        self._disk_peak_bytes = self._inherited_bytes

    def update(self, live_bytes: int, used_bytes: int) -> None:
        """
        Recalculate the limits, and log if the data no longer fits in them.

        :param used_bytes: the size of the live data and all history.
        """
        disk = self._disk_bytes()
        if live_bytes > disk and not self._is_disk_too_small:
            _log.warn(
                "the data exceeds the {mib} MiB that this member's disk is sure to "
                "sustain; enlarge the disk, or delete keys",
                mib=disk >> 20,
            )
        self._is_disk_too_small = live_bytes > disk
        if self._is_explicit:
            return
        if disk != UNLIMITED:
            self._fit_disk(disk, live_bytes, used_bytes)
        own = self.own_bytes
        if live_bytes < own:
            self._inherited_bytes = 0
        voters, peers = self._member.status().raft.configuration.voters, self._peers
        quotas = sorted([peers[it].own_bytes if it in peers else own for it in voters])
        of_majority = quotas[(len(quotas) - 1) // 2] if quotas else own
        enforced = max(own, of_majority, self._inherited_bytes)
        # A peer's explicit quota raises only one that the memory limit has lowered.
        if self._configured_bytes == DEFAULT_QUOTA_BYTES:
            enforced = min(enforced, DEFAULT_QUOTA_BYTES)
        self.enforced_bytes = enforced
        self._check_memory(live_bytes)

    def _fit_disk(self, disk_bytes: int, live_bytes: int, used_bytes: int) -> None:
        size = self._disk_peak_bytes = max(self._disk_peak_bytes, disk_bytes)
        if not self._is_disk_enforced:
            # Writes need not wait while the history of a larger quota is being freed.
            if live_bytes < size <= used_bytes:
                return
            self._is_disk_enforced = True
            if size < self._configured_bytes:
                _log.info(
                    "quota-backend-bytes: using {size} ({mib} MiB) to fit the disk",
                    size=size,
                    mib=size >> 20,
                )
        self.own_bytes = min(self._configured_bytes, size)

    def _check_memory(self, live_bytes: int) -> None:
        own = self._configured_bytes
        problem = ""
        if own < min(live_bytes, self.enforced_bytes):
            problem = (
                f"the data exceeds the {own >> 20} MiB that this member's memory "
                "allows; give it more memory, delete keys, or set quota-backend-bytes"
            )
        if problem and not self.problem:
            _log.error("not ready: {problem}", problem=problem)
        elif self.problem and not problem:
            _log.info("the data fits in this member's memory again")
        self.problem = problem
