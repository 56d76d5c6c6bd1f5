"""Records of the cluster's members."""

import hashlib
from collections.abc import Iterable
from enum import Enum

import attrs

from kvd.store.membership.feature_level import FIRST


@attrs.frozen
class MemberRecord:
    """
    The replicated attributes of one cluster member.

    :ivar name: empty until the member has started and published its attributes.
    :ivar client_urls: empty until the member has published its attributes. An embedded
        member may have none.
    :ivar learner: True for a non-voting member.
    :ivar stays_learner: True for a learner that only a client can promote. Other
        learners are promoted automatically once they have caught up.
    :ivar directory_id: the ID of its data directory, or 0 until it is published. See
        :class:`kvd.store.membership.directory_ids.DirectoryIds`.
    :ivar feature_level: the highest feature level that it supported at its last start.
    :ivar cluster_size: its ``cluster-size`` option, or 0 if it does not run autopilot.
    :ivar is_stopping: True if it has announced that it leaves, and not started since.
    :ivar is_read_replica: True for a learner that serves all client requests and is
        never promoted. It excludes ``stays_learner``.
    """

    member_id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    learner: bool = False
    directory_id: int = 0
    feature_level: int = FIRST
    stays_learner: bool = False
    cluster_size: int = 0
    is_stopping: bool = False
    is_read_replica: bool = False

    @property
    def has_run(self) -> bool:
        """
        True once the Raft log shows that a process has run with this member ID.

        From then on, the member may be promoted, and may not start with an empty disk.
        """
        # A member without client URLs publishes only its name and feature level.
        return bool(self.client_urls or (self.name and self.feature_level > FIRST))

    @property
    def is_permanent_learner(self) -> bool:
        """True for a learner that is never promoted automatically."""
        return self.stays_learner or self.is_read_replica


class RejectionReason(Enum):
    """
    The reasons why the state machine rejects a membership request.

    The comments give the HTTP status in the v2 API, which uses its own messages.
    """

    # The v2 API reports a duplicate member ID as HTTP 409.
    ID_EXISTS = "a member with this ID already exists"
    # The v2 API reports a duplicate peer URL as HTTP 409.
    PEER_URL_EXISTS = "another member has this peer URL"
    NOT_FOUND = "no such member"  # The v2 API reports an unknown member as HTTP 404.
    # The v2 API reports a removed member as HTTP 410.
    REMOVED = "this member ID was removed and cannot be reused"
    # The v2 API reports the removal of the last voter as HTTP 500.
    LAST_VOTER = "the cluster would have no voting members left"
    # The v2 API reports an undecodable request as HTTP 500.
    UNDECODABLE = "the request cannot be decoded"
    # This reason needs no v2 HTTP status, because only the v3 API adds learners.
    TOO_MANY_LEARNERS = "the cluster already has max-learners learners"
    # Only the v3 API can request a promotion.
    READ_REPLICA = "a read replica cannot be promoted"


@attrs.frozen
class RejectedChange:
    """The result of a rejected membership change, which had no effect."""

    reason: RejectionReason
    member_id: int


def derive_member_id(peer_urls: Iterable[str], token: str) -> int:
    """
    Derive a member ID from its peer URLs, as etcd does.

    :param token: the cluster token for an initial member. For a member that is added
        later, it is the Unix time of the addition in decimal seconds.
    """
    return _hash_to_id("".join([*sorted(peer_urls), token]).encode())


def derive_cluster_id(member_ids: Iterable[int]) -> int:
    """Derive the cluster ID from the IDs of the initial members, as etcd does."""
    return _hash_to_id(b"".join(id_.to_bytes(8, "big") for id_ in sorted(member_ids)))


def _hash_to_id(data: bytes) -> int:
    # SHA-1 is used only because etcd derives its IDs that way, not for security.
    digest = hashlib.sha1(data, usedforsecurity=False).digest()
    return int.from_bytes(digest[:8], "big")
