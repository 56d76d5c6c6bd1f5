"""Records of the cluster's members."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from enum import Enum

import attrs

from kvd.store.membership.feature_level import FIRST


@attrs.frozen
class MemberRecord:
    """
    The record of one member.

    :ivar name: empty until it has started once and published itself.
    :ivar client_urls: empty until then.
    :ivar learner: true while it has no vote.
    :ivar stays_learner: true for a learner that gets its vote only when a client promotes it;
        others get theirs once they have caught up.
    :ivar directory_id: the id of its data folder, 0 until it has published itself; see
        :class:`kvd.store.membership.directory_ids.DirectoryIds`.
    :ivar feature_level: the highest feature level that it can apply, as published at its last
        start.
    """

    member_id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    learner: bool = False
    directory_id: int = 0
    feature_level: int = FIRST
    stays_learner: bool = False


class RejectionReason(Enum):
    """
    The reasons why a membership request is refused; the comments are the statuses of the v2
    API, which has words of its own for them.
    """

    ID_EXISTS = "a member with this ID already exists"  # 409
    PEER_URL_EXISTS = "another member has this peer URL"  # 409
    NOT_FOUND = "no such member"  # 404
    REMOVED = "this member ID was removed and cannot be reused"  # 410
    LAST_VOTER = "the cluster would have no voting members left"  # 500
    UNDECODABLE = "the request cannot be decoded"  # 500
    TOO_MANY_LEARNERS = "the cluster already has a learner"  # v3 only


@attrs.frozen
class RejectedChange:
    """A refused change, returned in place of a member when nothing was changed."""

    reason: RejectionReason
    member_id: int


def member_id_of(peer_urls: Iterable[str], token: str) -> int:
    """
    Compute the id of a member.

    :param token: the cluster's token for a founder; for a member that is added later, the
        time of that, as decimal seconds since 1970.
    """
    return _hash_to_id("".join([*sorted(peer_urls), token]).encode())


def cluster_id_of(member_ids: Iterable[int]) -> int:
    """The id of the cluster that these members found."""
    return _hash_to_id(b"".join(id_.to_bytes(8, "big") for id_ in sorted(member_ids)))


def _hash_to_id(data: bytes) -> int:
    # Not for security: etcd's ids are defined by this hash.
    digest = hashlib.sha1(data, usedforsecurity=False).digest()
    return int.from_bytes(digest[:8], "big")
