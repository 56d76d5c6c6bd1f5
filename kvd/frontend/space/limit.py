"""Decides which storage quota a member enforces."""

from __future__ import annotations

from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from kvd.config import DEFAULT_QUOTA_BYTES, Config
from kvd.replica.node.node import Node

_log: Final = Logger(__name__)

UNLIMITED: Final = 1 << 62
"""The size in bytes that stands for a disabled quota."""

_RPC: Final = "quota"


def with_headroom(live_bytes: int) -> int:
    """Return a size that leaves the given live data some space for history."""
    return live_bytes + live_bytes // 4


class QuotaLimit:
    """
    The quota in force, which can exceed the one that this member's memory allows.

    An explicit quota is always enforced. One that is derived from the memory limit must
    not stop a healthy cluster. It therefore yields to the quota that a majority of the
    voters have, and to the data that the cluster held when this member started.

    :ivar own_bytes: this member's explicit or derived quota, or :data:`UNLIMITED`.
    :ivar enforced_bytes: the quota in force, which is at least ``own_bytes``.
    :ivar is_derived: whether the memory limit has lowered the default quota.
    :ivar problem: why this member's memory is too small for the data, or empty.
    """

    def __init__(self, config: Config, member: Node) -> None:
        self._member: Final = member
        quota = config.storage_quota_bytes
        self.own_bytes: Final = UNLIMITED if quota < 0 else quota
        self.enforced_bytes = self.own_bytes
        self.is_derived: Final = (
            not config.quota_backend_bytes and quota < DEFAULT_QUOTA_BYTES
        )
        self.problem = ""
        self._inherited_bytes = 0
        self._peer_bytes: dict[int, int] = {}
        self._querying: Final[set[int]] = set()

    def start(self) -> None:
        """Start serving this member's quota to its peers."""
        self._member.register_peer_rpc(_RPC, self._serve_query)

    def _serve_query(self, _body: bytes) -> Deferred[bytes]:
        return succeed(self.own_bytes.to_bytes(8, "big"))

    def query_peers(self) -> None:
        """Request the quotas of the other members. kvd 2.0 rejects this request."""
        configuration = self._member.status().raft.configuration
        peers = (configuration.voters | configuration.learners) - {
            self._member.member_id
        }
        self._peer_bytes = {
            peer: size for peer, size in self._peer_bytes.items() if peer in peers
        }
        for peer in sorted(peers - self._querying):
            self._querying.add(peer)
            self._member.call_peer(peer, _RPC, b"").addBoth(self._on_response, peer)

    def _on_response(self, response: object, peer: int) -> None:
        self._querying.remove(peer)
        if isinstance(response, bytes):
            self._peer_bytes[peer] = int.from_bytes(response, "big")

    def bytes_of(self, member_id: int) -> int:
        """Return a peer's last reported quota, or else the one in force here."""
        return self._peer_bytes.get(member_id, self.enforced_bytes)

    def inherit(self, live_bytes: int) -> None:
        """Allow for the data that a healthy cluster holds when this member starts."""
        self._inherited_bytes = min(with_headroom(live_bytes), DEFAULT_QUOTA_BYTES)

    def update(self, live_bytes: int) -> None:
        """Recalculate a derived quota, and log if the data no longer fits in it."""
        if not self.is_derived:
            return
        own = self.own_bytes
        if live_bytes < own:
            self._inherited_bytes = 0
        voters = self._member.status().raft.configuration.voters
        quotas = sorted([self._peer_bytes.get(voter, own) for voter in voters] or [own])
        of_majority = quotas[(len(quotas) - 1) // 2]
        self.enforced_bytes = max(own, of_majority, self._inherited_bytes)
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
